//! Keeps poison messages away from the machine of an entity: see [`crate::poison`].

use actix::Context;

use super::{EntityActor, EntityKind, Input, UncommittedEffects, input};
use crate::delivery::completion::DeliveryContext;
use crate::delivery::tracker::Item;
use crate::poison::Fingerprint;

impl<M: EntityKind> EntityActor<M> {
    /// Returns the input with its fingerprint. An input in quarantine is refused; then its
    /// replacement is returned, if it needs one.
    pub(super) fn check_quarantine(
        &self,
        input: Input,
        mut delivery: DeliveryContext,
    ) -> Option<(Input, DeliveryContext)> {
        if !self.context.quarantine.is_active() {
            return Some((input, delivery));
        }

        let fingerprint = input::fingerprint(&self.address, &input);
        if !self.context.quarantine.contains(fingerprint) {
            delivery.fingerprint = fingerprint;
            return Some((input, delivery));
        }

        // The stanza of a socket has a replacement: an event that the machine gets in its place.
        // Other inputs have none.
        let Some(replacement) = self
            .context
            .refuse_quarantined(&self.address, input, &delivery)
        else {
            delivery.completion.settle();
            return None;
        };
        Some((replacement, delivery))
    }

    /// Performs the effects of one step, which count as work on its input.
    pub(super) fn perform_recorded(
        &mut self,
        held: UncommittedEffects<M>,
        ctx: &mut Context<Self>,
    ) {
        let fingerprint = held.delivery.fingerprint;
        let context = fingerprint.map(|_| self.context.clone());
        let _in_progress = context
            .as_ref()
            .and_then(|context| context.quarantine.record(fingerprint));
        self.perform_all(held, ctx);
    }

    /// The fingerprint of a pending effect. `place` is the number of its step in the tracker, and
    /// its index in that step.
    /// `None`: the quarantine is not active.
    pub(super) fn effect_fingerprint(
        &self,
        item: &Item,
        place: (u32, usize),
    ) -> Option<Fingerprint> {
        self.context.quarantine.fingerprint(|| match item {
            Item::Route(stanza) | Item::Fanout(stanza, _) => {
                Fingerprint::of_stanza(&self.address, stanza)
            }
            _ => Fingerprint::of_event(&self.address, &place),
        })
    }

    /// Drops a pending effect that is in quarantine.
    pub(super) fn refuse_effect(&self, item: &Item, delivery: DeliveryContext) {
        match item {
            Item::Route(stanza) => self.context.refuse_poison(stanza, &delivery),
            Item::Fanout(stanza, _) => self
                .context
                .report_poison(stanza.from.as_ref(), Some(stanza)),
            _ => self.context.report_poison(Some(&self.address), None),
        }
        delivery.completion.settle();
    }

    /// The context of a step that each new owner runs. `None`: that step is in quarantine.
    pub(super) fn takeover_delivery(&self, step: &str) -> Option<DeliveryContext> {
        let fingerprint = self
            .context
            .quarantine
            .fingerprint(|| Fingerprint::of_event(&self.address, &step));
        if self.context.quarantine.contains(fingerprint) {
            self.context.report_poison(Some(&self.address), None);
            return None;
        }

        Some(DeliveryContext {
            fingerprint,
            ..DeliveryContext::default()
        })
    }
}
