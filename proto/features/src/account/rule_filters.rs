//! Applies the operator's [delivery rules](muster_proto::rules) to the stanzas of accounts and rooms.

use muster_proto::hooks::{Cx, Feature, Filter, Hooks, RoomFilter, Spec, Verdict};
use muster_proto::rules::{Decision, Traffic, of_incoming, of_outgoing, of_room};
use muster_proto::stanza::{Facts, Kind, MessageType, Stanza};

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
    remove_content_of_error(cx, stanza);
    let mut decision = of_incoming(cx.session, stanza, cx.step);
    // The room of a sleeping device is no stranger, although no client is in it.
    if stops_stranger(&decision)
        && let Some(traffic) = Traffic::of(stanza, cx.step.options)
        && sleep::is_of_room(cx.session, traffic.from)
    {
        decision = traffic.decide(cx.step.options);
    }
    decision.enforce(stanza, cx.step)
}

fn stops_stranger(decision: &Decision) -> bool {
    decision.stopped_by().is_some_and(|rule| rule.contact == Some(false))
}

/// An error can answer the user's own message, so it passes the rules against strangers. Its other children do not.
fn remove_content_of_error(cx: &Cx<'_, '_>, stanza: &mut Stanza) {
    if cx.step.options.rules.is_empty() || stanza.kind != Kind::Message(MessageType::Error) {
        return;
    }
    let mut message = stanza.clone();
    message.kind = Kind::Message(MessageType::Chat);
    let traffic = Traffic::of(&message, cx.step.options).filter(|it| !sleep::is_of_room(cx.session, it.from));
    if traffic.is_some_and(|it| stops_stranger(&cx.session.decide(it, cx.step))) {
        stanza.remove(Facts::BODY | Facts::SUBJECT | Facts::OTHER, |child| child.name() != "error");
    }
}
