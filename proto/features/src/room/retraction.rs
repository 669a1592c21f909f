//! Message Retraction (XEP-0424): the author of a message retracts it. The retraction is delivered
//! like any message. In archives and in the history of rooms a tombstone replaces the retracted
//! message. Its copies that wait for a client, a server or a component are deleted.
//!
//! An index of the ids that authors choose would cost a write for each message. So a retraction
//! reads its conversation backwards until it has found the original, and a budget paces these reads.

mod account_search;
mod by_administrator;
mod external_queues;
pub(crate) mod in_accounts;
pub(super) mod in_rooms;
mod pending;
mod queued_room_messages;
pub(super) mod room_search;
pub(crate) mod versions;

use minidom::Element;
use muster_proto::hooks::{
    AddressKind, Cx, Event, Feature, Filter, HookPoint, Hooks, Spec, Verdict,
};
use muster_proto::machine::Timestamp;
use muster_proto::stanza::{Condition, Facts, Stanza, StanzaError};
use muster_proto::xml::{Build, el};
use muster_proto::{datetime, ns};

pub(crate) use queued_room_messages::on_incoming as remove_queued_in_room;

/// XEP-0424.
pub struct Retraction;

impl Feature for Retraction {
    fn spec(&self) -> Spec {
        Spec::xep("XEP-0424", "0.4.2", "Message Retraction")
    }

    fn register(&self, hooks: &mut Hooks) {
        for place in [AddressKind::Host, AddressKind::Account, AddressKind::Room] {
            hooks.announce(place, &[ns::RETRACT, ns::RETRACT_TOMBSTONE]);
        }
        hooks.filter(Filter::FromClient, |cx, message| {
            in_accounts::refusal(cx, message).map_or(Verdict::Pass, Verdict::Refuse)
        });
        hooks.filter(Filter::ToAccount, on_incoming);
        hooks.on(HookPoint::Sent, on_sent);
        hooks.on(HookPoint::Timer, |cx, _| pending::on_timer(cx));
        hooks.state::<in_accounts::RetractedIds>();
        hooks.state::<in_accounts::RemovedIds>();
        hooks.state::<pending::PendingRetractions>();
        hooks.withhold(|session, stanza, _| in_accounts::is_withheld(session, stanza));
        hooks.find_retracted(external_queues::search);
        hooks.iq_set(
            AddressKind::Account,
            ns::INSPECTION,
            "remove",
            by_administrator::remove,
        );
        in_rooms::register(hooks);
    }
}

/// The element that says that a message was retracted, when, and by which message (§5).
pub fn retracted(by: Option<&str>, at: Timestamp) -> Element {
    el("retracted", ns::RETRACT)
        .with_some("id", by)
        .with("stamp", datetime::stamp(at))
}

/// The id that a message retracts, in this version of the specification or the one before. Other
/// messages are rarely parsed.
pub fn retracted_id(message: &Stanza) -> Option<String> {
    if !message.facts.intersects(Facts::RETRACT | Facts::AMENDMENT)
        || message.tags("retract").next().is_none()
    {
        return None;
    }
    let is_retraction = |child: &Element| {
        child.is("retract", ns::RETRACT)
            || child.is("apply-to", ns::FASTEN) && child.has_child("retract", ns::RETRACT_0)
    };
    Some(
        message
            .children()
            .into_iter()
            .find(is_retraction)?
            .attr("id")?
            .to_owned(),
    )
}

fn correction_refusal() -> StanzaError {
    Condition::NotAllowed.text("This message was removed, so you cannot correct it.")
}

fn on_incoming(cx: &mut Cx<'_, '_>, message: &mut Stanza) -> Verdict {
    // The archive has examined the messages that it took.
    if cx.delivery.archive_id.is_none()
        && let Some(error) = in_accounts::refusal(cx, message)
    {
        return Verdict::Refuse(error);
    }

    in_accounts::retract(cx, message);
    queued_room_messages::on_incoming(cx, message);
    Verdict::Pass
}

/// A message to the user's own account is handled when it arrives there.
fn on_sent(cx: &mut Cx<'_, '_>, event: &Event<'_>) {
    let Event::Sent(message) = event else { return };
    if message.to.as_ref().is_some_and(|to| !cx.session.is_own(to)) {
        in_accounts::retract(cx, message);
    }
}

#[cfg(test)]
mod external_tests;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod waiting_tests;
