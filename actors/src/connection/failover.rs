//! Keeps the events of a connection in order while its session fails over.
//!
//! A socket runs on another thread than the change of the routing table, and learns of that change later. A new event would
//! reach the new owner before those that the dead owner did not confirm. So the socket only keeps new events until it repeats all.

use actix::Context;
use muster_cluster::Slot;

use super::Socket;
use super::registry::SocketRegistry;

/// The death of the owner of some slots. Both lists have an entry for each slot, or none before the first failover.
#[derive(Default)]
pub struct Failover {
    lost: Vec<bool>,
    /// The number of failovers of the slot up to this one, modulo 256.
    counts: Vec<u8>,
}

impl Failover {
    /// The following failover.
    pub(super) fn next(&self, lost: Vec<bool>) -> Self {
        let count = |(slot, is_lost): (usize, &bool)| self.count(slot).wrapping_add(u8::from(*is_lost));
        Self { counts: lost.iter().enumerate().map(count).collect(), lost }
    }

    fn count(&self, slot: usize) -> u8 {
        self.counts.get(slot).copied().unwrap_or_default()
    }
}

impl Socket {
    fn slot(&self) -> Option<usize> {
        Some(Slot::of(self.entity_address(self.stream.account()?).as_str().as_bytes()).0.into())
    }

    /// Ignores the failovers before the request for a session.
    pub(super) fn skip_earlier_failovers(&mut self) {
        let last = SocketRegistry::of(&self.context).last_failover(self.id.number);
        self.failovers = self.slot().map_or(0, |slot| last.count(slot));
    }

    /// Calls `send`, unless this socket has yet to handle a failover of its slot. No failover begins during the call.
    pub(super) fn unless_failing_over(&self, send: impl FnOnce()) {
        let last = SocketRegistry::of(&self.context).last_failover(self.id.number);
        if last.counts.is_empty() || self.slot().is_none_or(|slot| last.count(slot) == self.failovers) {
            send();
        }
    }

    /// The routing table has the new owners.
    pub(super) fn handle_failover(&mut self, failover: &Failover, ctx: &mut Context<Self>) {
        if let Some(slot) = self.slot().filter(|slot| failover.lost[*slot]) {
            self.failovers = failover.count(slot);
            self.owner_lost(ctx);
        }
    }
}
