//! Keeps the [events](crate::connection::unacked_events) of a connection in order while its session
//! fails over.
//!
//! A socket runs on another thread than the change of the routing table, and learns of that change
//! later. A new event would reach the new owner before those that the dead owner did not confirm.
//! So the socket only keeps new events until it repeats all.
//!
//! The registry counts the failovers of each slot, and each socket counts those that it has
//! handled. While the two numbers differ, the socket holds its events back.

use std::sync::atomic::{AtomicBool, Ordering};

use actix::Context;
use muster_cluster::{Slot, reached};

use super::Socket;
use super::registry::SocketRegistry;

/// The death of the owner of some slots. Both lists have an entry for each slot, or none before
/// the first failover.
#[derive(Default)]
pub struct Failover {
    pub(super) lost: Vec<bool>,
    /// The number of failovers of the slot up to this one, modulo 256.
    counts: Vec<u8>,
    /// The routing table has the new owners.
    pub(super) is_finished: AtomicBool,
}

impl Failover {
    /// The following failover.
    /// `lost` has a flag for each slot, which is set if its owner has died.
    pub(super) fn next(&self, lost: Vec<bool>) -> Self {
        let count =
            |(slot, is_lost): (Slot, &bool)| self.count(slot).wrapping_add(u8::from(*is_lost));
        Self {
            counts: Slot::all().zip(&lost).map(count).collect(),
            lost,
            is_finished: false.into(),
        }
    }

    fn count(&self, slot: Slot) -> u8 {
        self.counts.get(slot.index()).copied().unwrap_or_default()
    }
}

/// The number of failovers of its slot that a socket has handled or skipped, modulo 256.
#[derive(Default)]
pub(super) struct HandledFailovers(u8);

impl Socket {
    /// The slot of the connection's entity, once the peer has authenticated.
    fn slot(&self) -> Option<Slot> {
        Some(Slot::of(
            self.entity_address(self.stream.account()?)
                .as_str()
                .as_bytes(),
        ))
    }

    /// Registers for the failovers of the session's slot. Ignores those that have finished before
    /// the request for the session.
    pub(super) fn follow_failovers(&mut self) {
        let registry = SocketRegistry::of(&self.context);
        let Some(slot) = self.slot() else {
            return;
        };
        registry.set_slot(self.id.number, slot);

        let last = registry.last_failover(self.id.number);
        let is_running =
            last.lost.get(slot.index()) == Some(&true) && !last.is_finished.load(Ordering::Acquire);

        // A failover that is still running does not count as handled, so this
        // socket follows it too.
        self.failovers.0 = last.count(slot).wrapping_sub(is_running.into());
    }

    /// Repeats the events now if a failover holds them back. A socket that closes cannot wait.
    pub(super) fn release_events(&mut self) {
        let Some(slot) = self.slot() else { return };

        let count = SocketRegistry::of(&self.context)
            .last_failover(self.id.number)
            .count(slot);
        if std::mem::replace(&mut self.failovers.0, count) != count && self.attachment.has_session()
        {
            self.resend_kept();
        }
    }

    /// Calls `send`, unless this socket has yet to handle a failover of its slot. No failover
    /// begins during the call.
    pub(super) fn unless_failing_over(&self, send: impl FnOnce()) {
        let last = SocketRegistry::of(&self.context).last_failover(self.id.number);
        if last.counts.is_empty()
            || self
                .slot()
                .is_none_or(|slot| last.count(slot) == self.failovers.0)
        {
            send();
        }
    }

    /// Continues with the new owner, if the failover is the next one of this socket's slot.
    pub(super) fn handle_failover(&mut self, failover: &Failover, ctx: &mut Context<Self>) {
        let next = self.failovers.0.wrapping_add(1);
        if self.slot().is_some_and(|slot| failover.count(slot) == next) {
            reached!("socket-fails-over");
            self.failovers.0 = next;
            // This repeats the unconfirmed events, or the request for a session if that
            // has no answer yet.
            self.owner_lost(ctx);
        }
    }
}
