//! Keeps the replica of an entity current between its steps.

use std::time::Duration;

use actix::Context;
use muster_cluster::Lsn;

use super::{EntityActor, EntityKind, State};
use crate::journal::JournalDelta;
use crate::mailbox::later;

/// Settled effects are reported to the backup with the next change, or after this time.
const DONE_WAIT: Duration = Duration::from_secs(1);
/// A batch is sent with the next confirmation of the backup, or after this time. A full link can drop a confirmation.
const BATCH_WAIT_MAX: Duration = Duration::from_millis(10);

impl<M: EntityKind> EntityActor<M> {
    /// Pending effects are safe. The replica can forget them.
    pub(super) fn on_effects_safe(&mut self, number: u32, ctx: &mut Context<Self>) {
        self.journal.done(number);
        self.settle_repeated();
        self.replica.defer_done(number);
        if self.replica.unsent_done() == 1 {
            Self::flush_later(ctx, DONE_WAIT, |owner| owner.replica.unsent_done() > 0);
        }
    }

    /// Replicates the changes of a step. Returns the number that its effects wait for.
    pub(super) fn append(
        &mut self,
        changes: Vec<M::Change>,
        delta: JournalDelta,
        ctx: &mut Context<Self>,
    ) -> Lsn {
        if M::FANS_OUT {
            self.count_growth(&changes, &delta);
        }
        let State::Ready(machine) = &self.state else { return self.replica.appended() };
        let had_batch = self.replica.has_batch();
        let state = (&self.address, machine.as_ref(), &self.journal);
        let lsn = self.replica.append(&self.context, self.slot, state, changes, delta);
        if !had_batch && self.replica.has_batch() {
            Self::flush_later(ctx, BATCH_WAIT_MAX, |owner| owner.replica.has_batch());
        }
        lsn
    }

    /// Sends the unsent changes if effects wait for them.
    pub(super) fn send_batch(&mut self) {
        if self.replica.has_batch() {
            self.flush_changes();
        }
    }

    fn flush_changes(&mut self) {
        let State::Ready(machine) = &self.state else { return };
        let state = (&self.address, machine.as_ref(), &self.journal);
        self.replica.flush(&self.context, self.slot, state);
    }

    /// Sends the unsent changes after `wait`, if `is_due` holds then.
    fn flush_later(ctx: &mut Context<Self>, wait: Duration, is_due: fn(&Self) -> bool) {
        later(ctx, wait, move |owner: &mut Self, ctx: &mut Context<Self>| {
            if matches!(owner.state, State::Ready(_)) && is_due(owner) {
                owner.flush_changes();
                // If the backup is unreachable, the changes can be committed without it.
                owner.release(ctx);
                owner.after_step(ctx);
            }
        });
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
