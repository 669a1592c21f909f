//! Packs the machine of a quiet entity: see [`crate::packed`]. The machine loses nothing, and its timer keeps running.

use actix::Context;

use super::{EntityActor, EntityKind, State};
use crate::mailbox::later;
use crate::packed::{self, Packed, QUIET_TIME};

/// The state of the timer that packs the machine.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PackTimer {
    Off,
    /// The entity has been quiet since the timer was set.
    Quiet,
    Disturbed,
}

impl<M: EntityKind> EntityActor<M> {
    /// Notes a step, and packs the machine if no other step follows.
    pub(super) fn pack_later(&mut self, ctx: &mut Context<Self>) {
        if self.pack_timer != PackTimer::Off {
            self.pack_timer = PackTimer::Disturbed;
            return;
        }
        let State::Ready(machine) = &self.state else { return };
        // An idle entity without idempotency keys ends soon.
        if packed::is_candidate(machine.as_ref()) && (self.dedup_until.is_some() || !machine.is_idle()) {
            self.pack_timer = PackTimer::Quiet;
            later(ctx, QUIET_TIME, |owner: &mut Self, ctx: &mut Context<Self>| {
                let is_quiet = std::mem::replace(&mut owner.pack_timer, PackTimer::Off) == PackTimer::Quiet;
                if !is_quiet || owner.at_rest().is_none() {
                    owner.pack_later(ctx);
                } else if !owner.try_end(ctx) {
                    owner.pack(ctx);
                }
            });
        }
    }

    fn pack(&mut self, ctx: &mut Context<Self>) {
        let State::Ready(machine) = &mut self.state else { return };
        let Some(restore) = machine.take_transient(self.context.now()) else { return self.pack_later(ctx) };
        match packed::is_candidate(machine.as_ref()).then(|| Packed::new(machine.as_ref())).flatten() {
            Some(packed) => self.state = State::Packed(packed, restore),
            None => restore(machine.as_mut()),
        }
        self.journal.shrink();
    }

    /// Makes a packed machine ready.
    pub(super) fn unpack(&mut self) {
        if matches!(self.state, State::Packed(..))
            && let State::Packed(packed, restore) = std::mem::replace(&mut self.state, State::Gone)
        {
            let mut machine = packed.unpack();
            restore(machine.as_mut());
            self.state = State::Ready(machine);
        }
    }
}
