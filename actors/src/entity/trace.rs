//! Shows the steps of an entity to the traces of administrators: see [`crate::diagnostics`].

use actix::Context;
use muster_proto::machine::{Input, Step};

use super::{EntityActor, EntityKind, State};
use crate::delivery::completion::DeliveryContext;
use crate::diagnostics::Observation;

impl<M: EntityKind> EntityActor<M> {
    /// Begins to observe the next step. Without a trace this is one atomic load.
    #[inline]
    pub(super) fn observe(&self, input: Option<&Input>) -> Option<Box<Observation>> {
        match &self.state {
            State::Ready(machine) if self.context.diagnostics.tracer.is_on() => Observation::begin(
                &self.context.diagnostics.tracer,
                machine.external_domain().unwrap_or(&self.address),
                input,
                input.and_then(super::input::stanza),
                |stanza| machine.blocks(stanza, &self.context.env(&self.context.options.load())),
                || machine.peers(),
            ),
            _ => None,
        }
    }

    /// Runs a step without an input, for example for a timer or an answer of the store.
    /// Returns `false` if the step has panicked, or if the entity has no running machine.
    pub(super) fn step(
        &mut self,
        ctx: &mut Context<Self>,
        delivery: DeliveryContext,
        run: impl FnOnce(&mut M, &mut Step<'_, M>),
    ) -> bool {
        let observation = self.observe(None);
        self.observed_step(ctx, delivery, observation, run)
    }
}
