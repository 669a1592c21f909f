//! Applies the operator's [delivery rules](muster_proto::rules) to the stanzas of
//! accounts and rooms.

use jid::Jid;
use muster_proto::events::refusals::{enforce_at_account, enforce_at_room, record_at_account};
use muster_proto::hooks::{Cx, Feature, Filter, Hooks, RoomFilter, Spec, Verdict};
use muster_proto::rules::{Decision, Traffic, against_inviter, of_incoming, of_outgoing, of_room};
use muster_proto::session::strangers::Relation;
use muster_proto::stanza::{Facts, Kind, MessageType, Stanza};
use muster_proto::{author, ns};

use super::{blocking, inbox, sleep};

/// The filters of the delivery rules. They run before blocking, which removes the anonymous
/// authors of a stanza.
pub struct DeliveryRules;

impl Feature for DeliveryRules {
    fn spec(&self) -> Spec {
        Spec {
            name: "delivery-rules",
            version: "1",
            title: "Delivery Rules",
        }
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.filter(Filter::FromClient, |cx, it| {
            enforce_at_account(&of_outgoing(cx.session, it, cx.step), it, cx)
        });
        hooks.filter(Filter::ToAccount, incoming);
        hooks.filter(Filter::Subscribed, |cx, notice| {
            if author::take_inviter(notice).is_some_and(|it| is_unwanted(cx, notice, it)) {
                Verdict::Drop
            } else {
                Verdict::Pass
            }
        });
        hooks.room_filter(RoomFilter::Incoming, |cx, it| {
            enforce_at_room(&of_room(cx.room, it, cx.step), it, cx)
        });
    }
}

fn incoming(cx: &mut Cx<'_, '_>, stanza: &mut Stanza) -> Verdict {
    if let Some(inviter) = author::take_inviter(stanza)
        && is_unwanted(cx, stanza, inviter.clone())
    {
        cx.session.discard_room_messages(stanza, cx.step);
        end_stopped_subscription(cx, stanza, inviter);
        if !stanza.is_answer() {
            return Verdict::Drop;
        }
        stanza.set_children([]);
    }
    remove_content_of_error(cx, stanza);
    let mut decision = of_incoming(cx.session, stanza, cx.step);
    // The room of a sleeping device is no stranger, although no client is in it.
    if stops_stranger(&decision)
        && let Some(traffic) = Traffic::of(stanza, cx.step.options)
        && sleep::is_of_room(cx.session, traffic.from)
    {
        decision = traffic.decide(cx.step.options);
    }
    let verdict = enforce_at_account(&decision, stanza, cx);
    if verdict != Verdict::Pass && cx.session.admit_stopped_bounce(stanza, cx.step) {
        return Verdict::Pass;
    }
    verdict
}

/// Ends a subscription that would deliver nothing, because the rules stop its inviter whatever the
/// message says.
fn end_stopped_subscription(cx: &mut Cx<'_, '_>, stanza: &Stanza, inviter: Jid) {
    let room = stanza.from.as_ref().map(Jid::to_bare);
    let Some(room) = room.filter(|it| cx.session.subscribed_rooms().any(|(of, _)| of == it)) else {
        return;
    };

    let mut empty = stanza.clone();
    empty.set_children([]);
    if is_unwanted(cx, &empty, inviter) {
        cx.session.leave_room(&room, cx.step);
    }
}

/// A membership gives its inviter no further way to the user. Unless the user has chosen the room,
/// the inviter counts as the sender. A block stops only a new subscription.
fn is_unwanted(cx: &mut Cx<'_, '_>, stanza: &Stanza, inviter: Jid) -> bool {
    let (session, Some(from)) = (&*cx.session, &stanza.from) else {
        return false;
    };
    let is_blocked =
        blocking::is_blocked_sender(session, &inviter) && !session.has_accepted(stanza);
    let mut direct = stanza.clone().with_from(inviter);
    direct.kind = Kind::Message(MessageType::Chat);
    let decision = against_inviter(session, &direct, from, cx.step);
    let is_unwanted = (is_blocked || decision.is_some())
        && session.relation(Some(from)) != Relation::Room
        && !sleep::is_of_room(session, from)
        && !inbox::item_ids(session, ns::BOOKMARKS).any(|room| room == from.as_bare_str());
    for decision in decision.iter().filter(|_| is_unwanted) {
        record_at_account(decision, stanza, cx);
    }
    is_unwanted
}

fn stops_stranger(decision: &Decision) -> bool {
    decision
        .stopped_by()
        .is_some_and(|rule| rule.contact == Some(false))
}

/// An error can answer the user's own message, so it passes the rules against strangers. Its
/// other children do not.
fn remove_content_of_error(cx: &Cx<'_, '_>, stanza: &mut Stanza) {
    if cx.step.options.rules.is_empty() || stanza.kind != Kind::Message(MessageType::Error) {
        return;
    }
    let mut message = stanza.clone();
    message.kind = Kind::Message(MessageType::Chat);
    let traffic =
        Traffic::of(&message, cx.step.options).filter(|it| !sleep::is_of_room(cx.session, it.from));
    if traffic.is_some_and(|it| stops_stranger(&cx.session.decide(it, cx.step))) {
        stanza.remove(Facts::BODY | Facts::SUBJECT | Facts::OTHER, |child| {
            child.name() != "error"
        });
    }
}
