//! The sessions of this node whose clients do not take their messages, for administrators.

use muster_proto::session::{QueuedMessages, Session};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use super::connections::INSPECT_TIME_MAX;
use crate::system::System;

/// Keeps only the sessions with the most messages.
pub fn keep_longest(found: &mut Vec<QueuedMessages>, limit: usize) {
    found.sort_by(|one, other| {
        other
            .messages
            .cmp(&one.messages)
            .then_with(|| one.jid.cmp(&other.jid))
    });
    found.truncate(limit);
}

impl System {
    /// The sessions that this node owns and that have the most waiting messages, at most
    /// `limit`. It asks every session once, which takes about a microsecond for each. A busy
    /// session is left out.
    ///
    /// A *waiting* message is one that a disconnected or slow client has not acknowledged
    /// (XEP-0198). Each entry covers all sessions of one account.
    pub async fn longest_queues(&self, limit: usize) -> Vec<QueuedMessages> {
        let (found, mut reports) = mpsc::unbounded_channel();
        let clocks = self.context().clocks();

        // The channel closes when the last session has answered.
        self.context().inspect(
            |_| true,
            move |session: &Session| {
                if let Some(waiting) = session.queued_messages(clocks) {
                    // The receiver may have gone after the time limit.
                    let _ = found.send(waiting);
                }
            },
        );

        let deadline = Instant::now() + INSPECT_TIME_MAX;
        let mut longest = Vec::new();
        while let Ok(Some(waiting)) = timeout_at(deadline, reports.recv()).await {
            longest.push(waiting);
            if longest.len() >= 2 * limit.max(1) {
                keep_longest(&mut longest, limit);
            }
        }

        keep_longest(&mut longest, limit);
        longest
    }
}
