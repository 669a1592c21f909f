//! Keeps poison messages away from the machine of an entity: see [`crate::poison`].

use std::sync::Arc;

use actix::Context;
use jid::BareJid;

use super::{EntityActor, EntityKind, Input, UncommittedEffects, input};
use crate::context::NodeContext;
use crate::delivery::completion::DeliveryContext;
use crate::delivery::tracker::Item;
use crate::poison::Fingerprint;

/// Returns the input with its fingerprint. An input in quarantine is refused; then its
/// replacement is returned, if it needs one.
pub(super) fn check_quarantine(
    context: &Arc<NodeContext>,
    address: &BareJid,
    input: Input,
    mut delivery: DeliveryContext,
) -> Option<(Input, DeliveryContext)> {
    if !context.quarantine.is_recording() {
        return Some((input, delivery));
    }

    let fingerprint = input::fingerprint(address, &input);
    if !context.quarantine.contains(fingerprint) {
        delivery.fingerprint = fingerprint;
        return Some((input, delivery));
    }

    // The stanza of a socket has a replacement: an event that the machine gets in its place.
    // Other inputs have none.
    let Some(replacement) = context.refuse_quarantined(address, input, &delivery) else {
        delivery.completion.settle();
        return None;
    };
    Some((replacement, delivery))
}

/// The fingerprint of a pending effect. `place` is the number of its step in the tracker, and
/// its index in that step.
/// `None`: the quarantine is not recording.
pub(super) fn effect_fingerprint(
    context: &Arc<NodeContext>,
    address: &BareJid,
    item: &Item,
    place: (u32, usize),
) -> Option<Fingerprint> {
    context.quarantine.fingerprint(|| match item {
        Item::Route(stanza) | Item::Fanout(stanza, _) => Fingerprint::of_stanza(address, stanza),
        _ => Fingerprint::of_event(address, &place),
    })
}

/// Drops a pending effect that is in quarantine.
pub(super) fn refuse_effect(
    context: &Arc<NodeContext>,
    address: &BareJid,
    item: &Item,
    delivery: DeliveryContext,
) {
    match item {
        Item::Route(stanza) => context.refuse_poison(stanza, &delivery),
        Item::Fanout(stanza, _) => context.report_poison(stanza.from.as_ref(), Some(stanza)),
        _ => context.report_poison(Some(address), None),
    }
    delivery.completion.settle();
}

/// The context of a step that each new owner runs. `None`: that step is in quarantine.
pub(super) fn takeover_delivery(
    context: &Arc<NodeContext>,
    address: &BareJid,
    step: &str,
) -> Option<DeliveryContext> {
    let fingerprint = context
        .quarantine
        .fingerprint(|| Fingerprint::of_event(address, &step));
    if context.quarantine.contains(fingerprint) {
        context.report_poison(Some(address), None);
        return None;
    }

    Some(DeliveryContext {
        fingerprint,
        ..DeliveryContext::default()
    })
}

impl<M: EntityKind> EntityActor<M> {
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
}
