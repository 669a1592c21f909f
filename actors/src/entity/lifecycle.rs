//! The states of an entity, and the ways in which it ends on this node.
//!
//! ```text
//! from the store      ─▶ Loading ───┐
//! from another owner  ─▶ Inherited ─┼─▶ Ready ─▶ Gone
//! from a passive one  ──────────────┘
//! ```

use std::collections::VecDeque;
use std::time::Duration;

use actix::{ActorContext, AsyncContext, Context};

use super::eviction::Eviction;
use super::handover::Departure;
use super::{Call, EntityActor, EntityKind};
use crate::runtime::mailbox::Envelope;

/// The state of an entity. The first two states keep the calls that arrive meanwhile.
pub(super) enum State<M: EntityKind> {
    /// The entity waits for the store.
    Loading(VecDeque<Envelope<Call>>),
    /// The machine comes from another owner. It waits for a lease and for the copies of its
    /// sockets. Then it repeats the pending effects of that owner before any call, because their
    /// receivers must get them first.
    Inherited(Box<M>, VecDeque<Envelope<Call>>),
    /// The machine takes steps.
    Ready(Box<M>),
    /// The entity has ended here. The actor only forwards the rest of its mailbox, after an
    /// [eviction](Exit::Eviction) has finished.
    Gone,
}

impl<M: EntityKind> State<M> {
    /// Ends the state `Loading`, and returns its calls. The caller sets the next state.
    /// `None`: the entity was discarded meanwhile.
    pub(super) fn end_loading(&mut self) -> Option<VecDeque<Envelope<Call>>> {
        debug_assert!(
            matches!(self, Self::Loading(_) | Self::Gone),
            "an entity with a machine never loads"
        );

        match std::mem::replace(self, Self::Gone) {
            Self::Loading(envelopes) => Some(envelopes),
            Self::Inherited(..) | Self::Ready(_) | Self::Gone => None,
        }
    }
}

/// The end that a ready entity has begun. It still takes steps meanwhile, unless it is evicted.
pub(super) enum Exit {
    None,
    /// The entity is [idle](super::idle), and waits for the revocation of its replicas.
    Idle,
    /// The entity [moves](super::handover) when its changes are committed and its queries are
    /// answered. [`EntityActor::try_leave`] has the further conditions: writes, revocations
    /// and room on the link.
    Handover(Box<Departure>),
    /// The machine is gone. The actor keeps its address and later inputs until its
    /// replicas are revoked.
    Eviction(Box<Eviction>),
}

impl Exit {
    pub(super) fn is_handover(&self) -> bool {
        matches!(self, Self::Handover(_))
    }

    pub(super) fn is_eviction(&self) -> bool {
        matches!(self, Self::Eviction(_))
    }
}

impl<M: EntityKind> EntityActor<M> {
    /// Removes the entity from the registry. Calls that came before are routed again; none
    /// can come afterwards.
    pub(super) fn retire(&mut self, ctx: &mut Context<Self>) {
        self.state = State::Gone;
        self.context
            .kinds
            .of::<M>()
            .retire(self.slot, &self.address, &self.mailbox);
        ctx.run_later(Duration::ZERO, |_, ctx| ctx.stop());
    }

    /// Ends an entity that was not loaded, and returns its calls for the caller to answer.
    ///
    /// If the mailbox has further calls, the entity keeps all calls and loads again. Otherwise
    /// newer calls could reach its successor first.
    /// The result is empty in that case.
    pub(super) fn retire_or_reload(
        &mut self,
        envelopes: VecDeque<Envelope<Call>>,
        ctx: &mut Context<Self>,
    ) -> VecDeque<Envelope<Call>> {
        if !self.context.kinds.of::<M>().try_retire(
            self.slot,
            &self.address,
            &self.mailbox,
            envelopes.len(),
        ) {
            self.state = State::Loading(envelopes);
            self.begin_loading(ctx);
            return VecDeque::new();
        }

        self.detach_writes();
        self.retire(ctx);
        envelopes
    }

    /// Ends an entity that has unfinished work. Its writes continue, and its waiting inputs go to
    /// the next entity at this address.
    pub(super) fn retire_and_forward(&mut self, ctx: &mut Context<Self>) {
        // A task waits for the unconfirmed writes, and confirms their inputs.
        self.detach_writes();
        self.retire(ctx);
        // The state is `Gone` now, so `dispatch` routes each input again.
        for call in self.inbox.take_all() {
            self.dispatch(call, ctx);
        }

        if std::mem::replace(&mut self.exit, Exit::None).is_handover() {
            self.report_left();
        }
    }
}
