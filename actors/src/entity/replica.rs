//! Keeps the replica of an entity current between its steps.

use std::time::Duration;

use actix::Context;

use super::{EntityActor, EntityKind, State};
use crate::journal::JournalDelta;
use crate::mailbox::later;

/// Settled effects are reported to the backup with the next change, or after this time.
const DONE_WAIT: Duration = Duration::from_secs(1);

impl<M: EntityKind> EntityActor<M> {
    /// Pending effects are safe. The replica can forget them.
    pub(super) fn on_effects_safe(&mut self, number: u32, ctx: &mut Context<Self>) {
        self.journal.done(number);
        self.settle_repeated();
        self.done.push(number);
        if self.done.len() == 1 {
            later(ctx, DONE_WAIT, |owner, _| {
                let delta = JournalDelta { done: std::mem::take(&mut owner.done), ..JournalDelta::default() };
                if let (State::Ready(machine), false) = (&owner.state, delta.is_empty()) {
                    let state = (&owner.address, machine.as_ref(), &owner.journal);
                    owner.replica.send_delta(&owner.context, owner.slot, state, delta);
                }
            });
        }
    }

    /// Sends a snapshot to the slot's backup if the backup has no replica.
    pub(super) fn replicate(&mut self) {
        let State::Ready(machine) = &self.state else { return };
        let nobody_waits = self.held.is_empty();
        if machine.is_idle() && self.journal.is_empty() {
            // Nothing needs a replica, and the node that keeps one may be about to leave.
            if nobody_waits {
                self.replica.end::<M>(&self.context, &self.address);
            }
            return;
        }
        let state = (&self.address, machine.as_ref(), &self.journal);
        if self.leaving.is_some() {
            return self.replica.handle_deaths(&self.context, self.slot, state);
        }
        let may_wait = nobody_waits && self.replica.is_behind(&self.context, M::ROLE, self.slot);
        if may_wait && !self.context.repair.has_room() {
            self.replica.mark_missing(&self.context, M::ROLE, self.slot);
            return self.context.queue_snapshot(M::ID, self.address.clone());
        }
        self.replica.refresh(&self.context, self.slot, state);
    }
}
