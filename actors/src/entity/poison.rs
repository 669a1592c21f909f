//! Keeps poison messages away from the machine of an entity: see [`crate::poison`].

use super::{EntityActor, EntityKind, Input, input};
use crate::delivery::completion::DeliveryContext;

impl<M: EntityKind> EntityActor<M> {
    /// Returns the input with its fingerprint. An input in quarantine is refused; then its replacement is returned, if it needs one.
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
        let Some(replacement) = self.context.refuse_quarantined(&self.address, input, &delivery) else {
            delivery.completion.settle();
            return None;
        };
        Some((replacement, delivery))
    }
}
