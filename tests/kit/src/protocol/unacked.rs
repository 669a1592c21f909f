//! The stanzas that a client has sent in a managed session (XEP-0198 §4).

use std::collections::VecDeque;
use std::collections::vec_deque::{Drain, Iter};
use std::fmt;

/// The sent stanzas that the server has not acknowledged, oldest first. A client repeats them after
/// a resumption. `T` is a stanza, with whatever the client wants to remember about it.
#[derive(Debug)]
pub struct Unacked<T> {
    acked: u32,
    stanzas: VecDeque<T>,
}

/// An impossible acknowledgement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WrongCount {
    /// The count is lower than the previous one.
    Falls {
        /// The previous count.
        from: u32,
        /// The new count.
        to: u32,
    },
    /// The count includes stanzas that the client has not sent.
    Exceeds {
        /// The number of sent stanzas.
        sent: u32,
        /// The new count.
        h: u32,
    },
}

impl<T> Default for Unacked<T> {
    fn default() -> Self {
        Self {
            acked: 0,
            stanzas: VecDeque::new(),
        }
    }
}

impl<T> Unacked<T> {
    /// Keeps a stanza that the client sends.
    pub fn push(&mut self, stanza: T) {
        self.stanzas.push_back(stanza);
    }

    /// Handles the count of `<a/>` or `<resumed/>`. Removes and returns the stanzas that it covers.
    ///
    /// # Errors
    /// The count is impossible. The queue then stays as it is.
    pub fn acknowledge(&mut self, h: u32) -> Result<Drain<'_, T>, WrongCount> {
        let covered = h.wrapping_sub(self.acked) as usize;
        if covered <= self.stanzas.len() {
            self.acked = h;
            Ok(self.stanzas.drain(..covered))
        } else if h < self.acked {
            Err(WrongCount::Falls {
                from: self.acked,
                to: h,
            })
        } else {
            Err(WrongCount::Exceeds {
                sent: self.sent(),
                h,
            })
        }
    }

    /// The number of acknowledged stanzas, modulo 2³².
    pub fn acked(&self) -> u32 {
        self.acked
    }

    /// The number of sent stanzas, modulo 2³².
    pub fn sent(&self) -> u32 {
        self.acked.wrapping_add(self.stanzas.len() as u32)
    }

    /// The number of unacknowledged stanzas.
    pub fn len(&self) -> usize {
        self.stanzas.len()
    }

    /// Whether the server has acknowledged all stanzas.
    pub fn is_empty(&self) -> bool {
        self.stanzas.is_empty()
    }

    /// The stanzas to repeat after a resumption.
    pub fn iter(&self) -> Iter<'_, T> {
        self.stanzas.iter()
    }

    /// Removes and returns all unacknowledged stanzas, which then no longer count as sent.
    pub fn take(&mut self) -> VecDeque<T> {
        std::mem::take(&mut self.stanzas)
    }
}

impl<T> Extend<T> for Unacked<T> {
    fn extend<I: IntoIterator<Item = T>>(&mut self, stanzas: I) {
        self.stanzas.extend(stanzas);
    }
}

impl fmt::Display for WrongCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Falls { from, to } => write!(f, "h fell from {from} to {to}"),
            Self::Exceeds { sent, h } => write!(f, "h is {h}, but only {sent} stanzas were sent"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A queue with the stanzas `a`, `b` and `c`, after `acked` earlier ones.
    fn three_after(acked: u32) -> Unacked<char> {
        let stanzas = "abc".chars().collect();
        Unacked { acked, stanzas }
    }

    fn covered(unacked: &mut Unacked<char>, h: u32) -> Result<String, WrongCount> {
        unacked.acknowledge(h).map(Iterator::collect)
    }

    #[test]
    fn only_unacknowledged_stanzas_are_repeated() {
        let mut unacked = three_after(0);
        assert_eq!(covered(&mut unacked, 2).unwrap(), "ab");
        assert_eq!(covered(&mut unacked, 2).unwrap(), "");
        unacked.push('d');
        assert_eq!(unacked.iter().collect::<String>(), "cd");
        assert_eq!((unacked.acked(), unacked.sent()), (2, 4));
    }

    #[test]
    fn an_impossible_count_changes_nothing() {
        let mut unacked = three_after(2);
        assert_eq!(
            covered(&mut unacked, 1),
            Err(WrongCount::Falls { from: 2, to: 1 })
        );
        for h in [6, u32::MAX] {
            assert_eq!(
                covered(&mut unacked, h),
                Err(WrongCount::Exceeds { sent: 5, h })
            );
        }
        assert_eq!(covered(&mut unacked, 5).unwrap(), "abc");
    }

    #[test]
    fn counts_wrap_around() {
        let mut unacked = three_after(u32::MAX);
        assert_eq!(unacked.sent(), 2);
        assert_eq!(covered(&mut unacked, 1).unwrap(), "ab");
    }

    #[test]
    fn taken_stanzas_do_not_count_as_sent() {
        let mut unacked = three_after(2);
        assert_eq!(unacked.take(), ['a', 'b', 'c']);
        assert_eq!((unacked.sent(), unacked.is_empty()), (2, true));
    }
}
