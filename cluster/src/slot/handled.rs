//! The numbers of one sender that a receiver has handled. This module is pure, and knows no clock.
//!
//! Each message names the watermark of its sender, as `PROTOCOL.md` explains. The receiver keeps
//! each number until a watermark has passed it. So a late message is never taken for a duplicate.
//!
//! An entity's delivery tracker keeps such a set for a sender, to recognise inputs that are
//! repeated after a failover. The *window* is a bitmap of the 64 numbers below the highest one.
//! The *backlog* exists only while the watermark lies below the window. Without a backlog, all
//! numbers below the window count as handled.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

/// So many numbers below the highest one need no further memory.
const WINDOW: u32 = u64::BITS;
/// The limit of blocks below the window. Beyond it the numbers of the oldest block
/// count as new again.
const BLOCKS_MAX: usize = 4_096;

/// A set of numbers, which wrap around.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HandledNumbers {
    highest: u32,
    /// One bit for each number of the window. The lowest bit stands for `highest - 1`.
    window: u64,
    /// `None`: the watermark has reached the window.
    backlog: Option<Box<Backlog>>,
}

/// All handled numbers from the watermark on, while the sender has many unconfirmed messages.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Backlog {
    watermark: u32,
    /// In ascending order.
    blocks: VecDeque<Block>,
}

/// One bit for each of [`WINDOW`] consecutive numbers.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Block {
    first: u32,
    bits: u64,
}

/// Compares serial numbers (RFC 1982 §3.2). Stream management has its own `is_ahead`, because
/// `proto` and this crate do not import each other.
fn precedes(number: u32, other: u32) -> bool {
    (other.wrapping_sub(number) as i32) > 0
}

impl HandledNumbers {
    /// The set after the first message.
    pub fn new(number: u32, watermark: u32) -> Self {
        let mut set = Self {
            highest: number,
            window: 0,
            backlog: None,
        };
        if precedes(watermark, number.wrapping_sub(WINDOW)) {
            set.begin_backlog(watermark);
        }
        set
    }

    /// Whether the message of this number was handled.
    pub fn contains(&self, number: u32) -> bool {
        match self.highest.wrapping_sub(number) {
            0 => true,
            distance @ 1..=WINDOW => self.window & 1 << (distance - 1) != 0,
            _ if !precedes(number, self.highest) => false,
            _ => self
                .backlog
                .as_ref()
                .is_none_or(|backlog| backlog.contains(number)),
        }
    }

    /// Whether the set lacks this number, and has a later one.
    pub fn has_skipped(&self, number: u32) -> bool {
        precedes(number, self.highest) && !self.contains(number)
    }

    /// Whether the set has no record of this number, because the sender has confirmed it.
    pub fn is_confirmed(&self, number: u32) -> bool {
        precedes(
            number,
            self.backlog
                .as_ref()
                .map_or(self.highest.wrapping_sub(WINDOW), |it| it.watermark),
        )
    }

    /// Whether this number is the only one that the set has recorded.
    pub fn has_only(&self, number: u32) -> bool {
        *self == Self::new(number, number)
    }

    /// Adds the number of a message. Returns whether it is new.
    pub fn insert(&mut self, number: u32, watermark: u32) -> bool {
        debug_assert!(
            !precedes(number, watermark),
            "a message does not confirm itself"
        );
        if self.contains(number) {
            return false;
        }

        let distance = self.highest.wrapping_sub(number);
        if !precedes(number, self.highest) {
            self.advance(number, watermark);
        } else if distance <= WINDOW {
            self.window |= 1 << (distance - 1);
        }

        if let Some(backlog) = &mut self.backlog {
            backlog.insert(number);
            backlog.raise(watermark);
            if !precedes(backlog.watermark, self.highest.wrapping_sub(WINDOW)) {
                self.backlog = None;
            }
        }

        true
    }

    /// Moves the window to a new highest number.
    fn advance(&mut self, number: u32, watermark: u32) {
        if self.backlog.is_none() && precedes(watermark, number.wrapping_sub(WINDOW)) {
            self.begin_backlog(self.highest.wrapping_sub(WINDOW));
        }

        let distance = number.wrapping_sub(self.highest);
        self.window = (self.window << 1 | 1).unbounded_shl(distance - 1);
        self.highest = number;
    }

    /// Begins a backlog at this watermark, with the numbers that the window has now.
    fn begin_backlog(&mut self, watermark: u32) {
        // An account has hundreds of backlogs after a storm of logins, and most of them never
        // get a second block.
        let mut backlog = Box::new(Backlog {
            watermark,
            blocks: VecDeque::with_capacity(1),
        });

        let numbers = (0..=WINDOW)
            .rev()
            .map(|distance| self.highest.wrapping_sub(distance));
        for number in numbers.filter(|number| self.contains(*number)) {
            backlog.insert(number);
        }
        self.backlog = Some(backlog);
    }
}

impl Backlog {
    /// The index of the block with this number, or the place for that block.
    fn find(&self, number: u32) -> Result<usize, usize> {
        let first = number - number % WINDOW;
        self.blocks
            .binary_search_by_key(&0, |block| block.first.wrapping_sub(first) as i32)
    }

    fn contains(&self, number: u32) -> bool {
        precedes(number, self.watermark)
            || self
                .find(number)
                .is_ok_and(|index| self.blocks[index].bits & 1 << (number % WINDOW) != 0)
    }

    fn insert(&mut self, number: u32) {
        let bit = 1 << (number % WINDOW);
        match self.find(number) {
            Ok(index) => self.blocks[index].bits |= bit,
            Err(index) => self.blocks.insert(
                index,
                Block {
                    first: number - number % WINDOW,
                    bits: bit,
                },
            ),
        }

        if self.blocks.len() > BLOCKS_MAX {
            self.blocks.pop_front();
        }
    }

    /// Raises the watermark, and drops the blocks that lie completely below it.
    fn raise(&mut self, watermark: u32) {
        if precedes(self.watermark, watermark) {
            self.watermark = watermark;
            while self
                .blocks
                .pop_front_if(|block| precedes(block.first | (WINDOW - 1), watermark))
                .is_some()
            {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unconfirmed_number_stays_new_however_many_overtake_it() {
        for late in [7, u32::MAX - 500] {
            let later = || (1..10_000).map(|it| late.wrapping_add(3 * it));
            let mut set = HandledNumbers::new(late - 1, late - 1);
            assert!(later().all(|number| set.insert(number, late)));

            assert!(
                later().all(|number| set.contains(number) && !set.contains(number.wrapping_add(1)))
            );
            assert!(set.contains(late - 1) && set.insert(late, late) && !set.insert(late, late));
        }
    }

    #[test]
    fn the_watermark_frees_the_memory() {
        let mut set = HandledNumbers::new(1_000, 1);
        assert!(!set.contains(5));

        assert!(set.insert(1_001, 1_001));
        assert!(set.contains(5) && set.backlog.is_none());
    }

    #[test]
    fn a_full_set_takes_no_new_number_for_a_duplicate() {
        let mut set = HandledNumbers::new(2, 1);
        assert!((1..10_000).all(|it| set.insert(100 * it, 1)));

        assert!(!set.contains(1));
        assert_eq!(set.backlog.unwrap().blocks.len(), BLOCKS_MAX);
    }
}
