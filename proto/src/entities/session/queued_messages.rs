//! Messages that wait for the clients of an account, for administrators.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Resource, Session};
use crate::entities::machine::{Clocks, ClusterTime};
use crate::stanza::Kind;

/// Messages that a connected client has had for less than this time do not count.
const IN_FLIGHT: Duration = Duration::from_secs(10);

/// The messages that the clients of an account have not confirmed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueuedMessages {
    /// The account.
    pub jid: String,
    /// The number of messages that no client has confirmed.
    pub messages: u64,
    /// When the oldest was sent, in seconds since 1970.
    pub since: u64,
    /// Whether a client of the account is connected.
    pub connected: bool,
}

impl Session {
    /// The unacknowledged messages (XEP-0198) of clients that are disconnected or slow to
    /// acknowledge. `None`: there are none.
    ///
    /// The node calls this when it lists the accounts with waiting messages.
    pub fn queued_messages(&self, clocks: Clocks) -> Option<QueuedMessages> {
        let mut messages = 0;
        let mut since = clocks.now;

        // Only a client with stream management has a queue, oldest stanza first. A message counts
        // once for each client that has it queued.
        for managed in self.resources.queues() {
            let is_late = |at: ClusterTime| at.after(IN_FLIGHT) <= clocks.now;
            let late = managed
                .queue
                .iter()
                .take_while(|queued| !managed.is_attached() || is_late(queued.at));

            for queued in late.filter(|queued| matches!(queued.stanza.kind, Kind::Message(_))) {
                messages += 1;
                since = since.min(queued.at);
            }
        }

        (messages > 0).then(|| QueuedMessages {
            jid: self.address.to_string(),
            messages,
            since: clocks.date_of(since).0 / 1_000,
            connected: self.resources.iter().any(Resource::is_attached),
        })
    }
}
