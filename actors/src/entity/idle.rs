//! Removes an idle entity from memory.

use std::time::Duration;

use actix::{ActorContext, AsyncContext, Context};
use muster_cluster::Slot;
use tokio::time::Instant;

use super::{EntityActor, EntityKind, State};

/// How long an idle entity stays in memory.
const LINGER: Duration = Duration::from_secs(10);

impl<M: EntityKind> EntityActor<M> {
    /// Ends the entity if it stays idle until no input can be repeated any more.
    pub(super) fn end_if_idle(&mut self, ctx: &mut Context<Self>) {
        if self.is_idle() && !self.lingering {
            self.lingering = true;
            let until = self.dedup_until.map(|until| until.saturating_duration_since(Instant::now()));
            ctx.run_later(until.unwrap_or_default().max(LINGER), |owner, ctx| {
                owner.lingering = false;
                if !owner.is_idle() || owner.open_requests > 0 || owner.leaving.is_some() {
                    return;
                }
                if owner
                    .dedup_until
                    .is_some_and(|until| until > Instant::now() || owner.context.store_outage.is_recent())
                {
                    return owner.after_step(ctx);
                }
                if owner.retire_if_quiet() {
                    owner.replica.end::<M>(&owner.context, &owner.address);
                    owner.state = State::Gone;
                    ctx.stop();
                } else {
                    owner.after_step(ctx);
                }
            });
        }
    }

    /// Replaces the entity with its summary, unless a call waits.
    fn retire_if_quiet(&self) -> bool {
        let State::Ready(machine) = &self.state else { return false };
        let (context, address) = (&self.context, &self.address);
        let summary = machine.sleep_summary(&context.features);
        let still_ours = || context.membership.owns(M::ROLE, Slot(self.slot));
        context.kinds.of::<M>().retire_if_quiet(self.slot, address, || summary.filter(|_| still_ours()))
    }

    /// Whether the entity can be removed from memory without a loss.
    fn is_idle(&mut self) -> bool {
        let State::Ready(machine) = &self.state else { return false };
        machine.is_idle() && self.writes.is_none() && self.journal.is_settled() && self.unacked.is_clear()
    }
}
