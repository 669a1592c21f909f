//! The replicated counters of the offline store of an account.

use serde::{Deserialize, Serialize};

use crate::entities::machine::Timestamp;

/// The state of the stored messages of an account.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offline {
    count: u64,
    id_last: u64,
    last_sent: u64,
    confirmed: u64,
    /// The number of messages that were sent and not all confirmed.
    unconfirmed_count: u64,
}

impl Offline {
    /// The state after a load that has found this number of messages, up to this id.
    pub(in crate::entities::session) fn stored(count: u64, id_last: u64) -> Self {
        Self {
            count,
            id_last,
            ..Self::default()
        }
    }

    /// The number of messages that were not delivered yet.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// The highest id so far.
    pub(in crate::entities::session) fn id_last(&self) -> u64 {
        self.id_last
    }

    /// Messages up to this id were sent to clients.
    pub(in crate::entities::session) fn last_sent(&self) -> u64 {
        self.last_sent
    }

    /// Messages up to this id are at a client: it has acknowledged them, or they were written
    /// to its connection.
    pub fn confirmed(&self) -> u64 {
        self.confirmed
    }

    /// The id for a new message. It is the date in microseconds, and always rises.
    pub(super) fn next_id(&self, date: Timestamp) -> u64 {
        (date.0 * 1_000).max(self.id_last + 1)
    }

    /// Counts a message that was stored with this id.
    pub(in crate::entities::session) fn add(&mut self, id: u64) {
        self.id_last = id;
        self.count += 1;
    }

    /// One message has left the store without a regular delivery.
    pub(in crate::entities::session) fn bypass(&mut self) {
        self.count = self.count.saturating_sub(1);
    }

    /// The account was removed, so no message waits. The ids continue to rise.
    pub(in crate::entities::session) fn forget_waiting(&mut self) {
        self.count = 0;
    }

    /// Marks this number of messages, up to this id, as sent.
    pub(in crate::entities::session) fn mark_sent(&mut self, count: u64, id: u64) {
        self.count = self.count.saturating_sub(count);
        // The same id again: there were fewer messages than counted.
        if id > self.last_sent {
            self.last_sent = id;
            self.unconfirmed_count += count;
        }
    }

    /// A client has the messages up to this id.
    pub(in crate::entities::session) fn confirm(&mut self, id: u64) {
        self.confirmed = self.confirmed.max(id.min(self.last_sent));
        if self.confirmed == self.last_sent {
            self.unconfirmed_count = 0;
        }
    }

    /// No client has the messages after this id: they wait again.
    pub(in crate::entities::session) fn requeue(&mut self, id: u64) {
        self.last_sent = id;
        self.count += std::mem::take(&mut self.unconfirmed_count);
    }

    /// Whether the store has no message for the account.
    pub fn is_empty(&self) -> bool {
        self.count == 0 && !self.is_unconfirmed()
    }

    /// Whether messages were sent that no client has confirmed.
    pub(in crate::entities::session) fn is_unconfirmed(&self) -> bool {
        self.confirmed < self.last_sent
    }
}
