//! Applies the operator's [delivery rules](muster_proto::rules) to the stanzas of accounts and rooms.

use muster_proto::hooks::{Cx, Feature, Filter, Hooks, RoomFilter, Spec, Verdict};
use muster_proto::rules::{Traffic, of_incoming, of_outgoing, of_room};
use muster_proto::stanza::Stanza;

use super::sleep;

/// The filters of the delivery rules. They run before blocking, which removes the anonymous authors of a stanza.
pub struct DeliveryRules;

impl Feature for DeliveryRules {
    fn spec(&self) -> Spec {
        Spec { name: "delivery-rules", version: "1", title: "Delivery Rules" }
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.filter(Filter::FromClient, |cx, it| of_outgoing(cx.session, it, cx.step).enforce(it, cx.step));
        hooks.filter(Filter::ToAccount, incoming);
        hooks.room_filter(RoomFilter::Incoming, |cx, it| of_room(cx.room, it, cx.step).enforce(it, cx.step));
    }
}

fn incoming(cx: &mut Cx<'_, '_>, stanza: &mut Stanza) -> Verdict {
    let mut decision = of_incoming(cx.session, stanza, cx.step);
    // The room of a sleeping device is no stranger, although no client is in it.
    if decision.stopped_by().is_some_and(|rule| rule.contact == Some(false))
        && let Some(traffic) = Traffic::of(stanza, cx.step.options)
        && sleep::is_of_room(cx.session, traffic.from)
    {
        decision = traffic.decide(cx.step.options);
    }
    decision.enforce(stanza, cx.step)
}
