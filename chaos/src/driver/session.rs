//! The client's side of a managed session (XEP-0198): its unacknowledged stanzas, over any
//! number of connections.

use std::collections::VecDeque;
use std::time::Duration;

use muster_kit::protocol::{Unacked, WrongCount};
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
    /// The stanzas that were written in this session.
    written: Unacked<Entry>,
    /// The stanzas that wait for a connection.
    unwritten: VecDeque<Entry>,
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

impl Session {
    pub(super) fn new() -> Self {
        Self {
            state: SessionState::Closed,
            node: 0,
            previous_node: 0,
            id: None,
            previd: None,
            written: Unacked::default(),
            unwritten: VecDeque::new(),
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
        self.unwritten.push_back(Entry { stanza, message });
    }

    /// Returns the unwritten stanzas and marks them as written.
    pub(super) fn write(&mut self) -> impl Iterator<Item = (&[u8], Option<MessageId>)> {
        let from = self.written.len();
        self.written.extend(self.unwritten.drain(..));
        self.written
            .iter()
            .skip(from)
            .map(|entry| (entry.stanza.as_slice(), entry.message))
    }

    /// A new session begins. Stanzas that the old one had written are dropped, because the server
    /// may have handled them. The rest is sent in the new session.
    pub(super) fn begin(&mut self, session_id: SessionId, previd: Option<String>) {
        self.written = Unacked::default();
        (self.id, self.previd) = (Some(session_id), previd);
    }

    /// The client closes the session.
    pub(super) fn end(&mut self) {
        (self.id, self.previd, self.lost_at, self.asked_at) = (None, None, None, None);
        self.state = SessionState::Closed;
    }

    /// Handles an acknowledgement. Returns the newly acknowledged messages.
    pub(super) fn handled(&mut self, h: u32) -> Result<Vec<MessageId>, WrongCount> {
        let entries = self.written.acknowledge(h)?;
        Ok(entries.filter_map(|entry| entry.message).collect())
    }

    /// The session was resumed. Unhandled stanzas are sent again.
    pub(super) fn resend(&mut self) {
        let mut again = self.written.take();
        again.append(&mut self.unwritten);
        self.unwritten = again;
    }

    /// How many stanzas of this session were written.
    pub(super) fn sent(&self) -> u32 {
        self.written.sent()
    }

    /// How many the server has handled.
    pub(super) fn acked(&self) -> u32 {
        self.written.acked()
    }

    /// Whether the session has unacknowledged or unwritten stanzas.
    pub(super) fn has_unacked(&self) -> bool {
        self.unacked() > 0
    }

    /// How many stanzas are not acknowledged, or not written yet.
    pub(super) fn unacked(&self) -> usize {
        self.written.len() + self.unwritten.len()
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
        session.push(vec![b'y'], Some(5));
        session.resend();
        let again: Vec<_> = session.write().map(|(_, message)| message).collect();
        assert_eq!(again, [Some(2), Some(3), Some(4), Some(5)]);
        assert_eq!(
            (session.handled(6), session.has_unacked()),
            (Ok(vec![2, 3, 4, 5]), false)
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
