//! Compresses the machine of a quiet entity: see [`crate::compressed`]. The machine loses nothing, and its timer keeps running.

use actix::Context;

use super::{EntityActor, EntityKind, State};
use crate::compressed::{self, Compressed, QUIET_TIME};
use crate::mailbox::later;

/// The state of the timer that compresses the machine.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CompressTimer {
    Off,
    /// The entity has been quiet since the timer was set.
    Quiet,
    Disturbed,
}

impl<M: EntityKind> EntityActor<M> {
    /// Notes a step, and compresses the machine if no other step follows.
    pub(super) fn compress_later(&mut self, ctx: &mut Context<Self>) {
        if self.compress_timer != CompressTimer::Off {
            self.compress_timer = CompressTimer::Disturbed;
            return;
        }
        let State::Ready(machine) = &self.state else { return };
        // An idle entity without idempotency keys ends soon.
        if compressed::is_candidate(machine.as_ref()) && (self.dedup_until.is_some() || !machine.is_idle()) {
            self.compress_timer = CompressTimer::Quiet;
            later(ctx, QUIET_TIME, |owner: &mut Self, ctx: &mut Context<Self>| {
                let is_quiet =
                    std::mem::replace(&mut owner.compress_timer, CompressTimer::Off) == CompressTimer::Quiet;
                if !is_quiet || owner.at_rest().is_none() {
                    owner.compress_later(ctx);
                } else if !owner.try_end(ctx) {
                    owner.compress(ctx);
                }
            });
        }
    }

    fn compress(&mut self, ctx: &mut Context<Self>) {
        let State::Ready(machine) = &mut self.state else { return };
        let Some(restore) = machine.take_transient(self.context.now()) else {
            return self.compress_later(ctx);
        };
        match compressed::is_candidate(machine.as_ref()).then(|| Compressed::new(machine.as_ref())).flatten()
        {
            Some(compressed) => self.state = State::Compressed(compressed, restore),
            None => restore(machine.as_mut()),
        }
        let time = self.context.store_outage.journal_time(self.context.now()).with_fanout(M::FANS_OUT);
        if let Some(wait) = self.journal.shrink(time)
            && !self.is_shrink_timer_set
        {
            self.is_shrink_timer_set = true;
            later(ctx, wait, |owner: &mut Self, ctx: &mut Context<Self>| {
                owner.is_shrink_timer_set = false;
                owner.compress_later(ctx);
            });
        }
    }

    /// Makes a compressed machine ready.
    pub(super) fn decompress(&mut self) {
        if matches!(self.state, State::Compressed(..))
            && let State::Compressed(compressed, restore) = std::mem::replace(&mut self.state, State::Gone)
        {
            let mut machine = compressed.decompress();
            restore(machine.as_mut());
            self.state = State::Ready(machine);
        }
    }
}
