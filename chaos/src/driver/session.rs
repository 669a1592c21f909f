//! The client's side of a managed session (XEP-0198): its unacknowledged stanzas, over any
//! number of connections.

use std::collections::VecDeque;
use std::time::Duration;

use muster_testbed::client::{Loss, ResumeState};

use crate::history::{MessageId, SessionId};

/// The state of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SessionState {
    /// The client is meant to be offline.
    Closed,
    /// The client has no connection, and reconnects at `next`.
    Disconnected { next: Duration },
    /// The client is connecting and logging in.
    LoggingIn { since: Duration },
    /// Online.
    Online,
}

struct Entry {
    stanza: Vec<u8>,
    message: Option<MessageId>,
}

/// The client's side of one account's session.
pub(super) struct Session {
    pub(super) state: SessionState,
    /// The node of the current or last connection attempt.
    pub(super) node: usize,
    /// The node that its last connection was at.
    pub(super) previous_node: usize,
    pub(super) id: Option<SessionId>,
    previd: Option<String>,
    queue: VecDeque<Entry>,
    /// The number of queued stanzas that were written in this session.
    written: usize,
    /// The number of stanzas that the server has acknowledged in this session.
    acked: u32,
    /// When the connection was lost, if it is.
    pub(super) lost_at: Option<Duration>,
    /// Why it was lost the last time.
    pub(super) last_loss: Loss,
    /// The nodes that the client has tried without success since then.
    pub(super) tried: Vec<String>,
    pub(super) asked_at: Option<Duration>,
    /// When the client last requested an acknowledgement.
    pub(super) last_ask: Duration,
    /// When the client last received bytes.
    pub(super) heard_at: Duration,
}

/// An impossible acknowledgement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WrongCount {
    /// The number is lower than the last one.
    Falls { from: u32, to: u32 },
    /// More than was sent.
    Exceeds { sent: u32, h: u32 },
}

impl Session {
    pub(super) fn new() -> Self {
        Self {
            state: SessionState::Closed,
            node: 0,
            previous_node: 0,
            id: None,
            previd: None,
            queue: VecDeque::new(),
            written: 0,
            acked: 0,
            lost_at: None,
            last_loss: Loss::other(""),
            tried: vec![],
            asked_at: None,
            last_ask: Duration::ZERO,
            heard_at: Duration::ZERO,
        }
    }

    /// The resumption request, if there is a session to resume.
    pub(super) fn resume_state(&self, taken: u32) -> Option<ResumeState> {
        self.previd
            .clone()
            .map(|previd| ResumeState { previd, h: taken })
    }

    /// Queues a stanza.
    pub(super) fn push(&mut self, stanza: Vec<u8>, message: Option<MessageId>) {
        self.queue.push_back(Entry { stanza, message });
    }

    /// Returns the unwritten stanzas and marks them as written.
    pub(super) fn write(&mut self) -> impl Iterator<Item = (&[u8], Option<MessageId>)> {
        let from = std::mem::replace(&mut self.written, self.queue.len());
        self.queue
            .iter()
            .skip(from)
            .map(|entry| (entry.stanza.as_slice(), entry.message))
    }

    /// A new session begins. Stanzas that the old one had written are dropped, because the server
    /// may have handled them. The rest is sent in the new session.
    pub(super) fn begin(&mut self, session_id: SessionId, previd: Option<String>) {
        self.queue.drain(..self.written);
        (self.id, self.previd, self.written, self.acked) = (Some(session_id), previd, 0, 0);
    }

    /// The client closes the session.
    pub(super) fn end(&mut self) {
        (self.id, self.previd, self.lost_at, self.asked_at) = (None, None, None, None);
        self.state = SessionState::Closed;
    }

    /// Handles an acknowledgement. Returns the newly acknowledged messages.
    pub(super) fn handled(&mut self, h: u32) -> Result<Vec<MessageId>, WrongCount> {
        let sent = self.sent();
        let more = h.wrapping_sub(self.acked);
        if more > u32::MAX / 2 {
            return Err(WrongCount::Falls {
                from: self.acked,
                to: h,
            });
        }
        let more = usize::try_from(more).unwrap_or(usize::MAX);
        if more > self.written {
            return Err(WrongCount::Exceeds { sent, h });
        }
        self.acked = h;
        self.written -= more;
        Ok(self
            .queue
            .drain(..more)
            .filter_map(|entry| entry.message)
            .collect())
    }

    /// The session was resumed. Unhandled stanzas are sent again.
    pub(super) fn resend(&mut self) {
        // The queue has only unacknowledged stanzas, so all of it is written again.
        self.written = 0;
    }

    /// How many stanzas of this session were written.
    pub(super) fn sent(&self) -> u32 {
        self.acked
            .wrapping_add(u32::try_from(self.written).unwrap_or(u32::MAX))
    }

    /// How many the server has handled.
    pub(super) fn acked(&self) -> u32 {
        self.acked
    }

    /// Whether the session has unacknowledged or unwritten stanzas.
    pub(super) fn has_unacked(&self) -> bool {
        !self.queue.is_empty()
    }

    /// How many stanzas are not acknowledged, or not written yet.
    pub(super) fn unacked(&self) -> usize {
        self.queue.len()
    }

    pub(super) fn is_online(&self) -> bool {
        self.state == SessionState::Online
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn session(stanzas: usize) -> Session {
        let mut session = Session::new();
        session.begin(0, Some("id".into()));
        for number in 0..stanzas {
            session.push(vec![b'x'], Some(number));
        }
        assert_eq!(session.write().count(), stanzas);
        session
    }

    #[test]
    fn acknowledged_stanzas_are_not_repeated() {
        let mut session = session(5);
        assert_eq!(session.handled(2), Ok(vec![0, 1]));
        session.resend();
        let again: Vec<_> = session.write().map(|(_, message)| message).collect();
        assert_eq!(again, [Some(2), Some(3), Some(4)]);
        assert_eq!(
            (session.handled(5), session.has_unacked()),
            (Ok(vec![2, 3, 4]), false)
        );
    }

    #[test]
    fn a_count_that_cannot_be_is_noticed() {
        let mut session = session(3);
        session.handled(2).unwrap();
        assert_eq!(
            session.handled(1),
            Err(WrongCount::Falls { from: 2, to: 1 })
        );
        assert_eq!(
            session.handled(4),
            Err(WrongCount::Exceeds { sent: 3, h: 4 })
        );
    }

    #[test]
    fn a_new_session_says_only_what_the_old_one_had_not_written() {
        let mut session = session(2);
        session.push(vec![b'y'], Some(7));
        session.begin(1, None);
        let said: Vec<_> = session.write().map(|(_, message)| message).collect();
        assert_eq!((said, session.sent()), (vec![Some(7)], 1));
    }
}
