//! Moderated Message Retraction (XEP-0425): a moderator retracts a message of another occupant.

use std::collections::BTreeMap;

use memchr::memmem;
use minidom::Element;
use muster_proto::authorization::Requester;
use muster_proto::hooks::{
    AddressKind, Feature, Hooks, IqAnswer, RoomCx, RoomFilter, Spec, Verdict,
};
use muster_proto::ns;
use muster_proto::room::admin::REASON_BYTES_MAX;
use muster_proto::room::archived::no_such_message;
use muster_proto::stanza::{Condition, IqType, Kind, MessageType, Stanza, StanzaError};
use muster_proto::xml::{Build, el};

use super::retraction::in_rooms;
use super::retraction::room_search::{self, Entry, Target};
use super::retraction::versions::Version;
use super::{occupant_id, retraction};

/// XEP-0425.
pub struct Moderation;

/// The moderator, and the reason of the retraction.
struct ModerationDetails {
    moderator: String,
    occupant_id: String,
    reason: Option<String>,
}

impl Feature for Moderation {
    fn spec(&self) -> Spec {
        Spec::xep("XEP-0425", "0.3.0", "Moderated Message Retraction")
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.announce(AddressKind::Room, &[ns::MODERATE, ns::MODERATE_0]);
        hooks.room_iq(IqType::Set, ns::MODERATE, "moderate", |cx, iq| {
            moderate(cx, iq).into()
        });
        hooks.room_iq(IqType::Set, ns::FASTEN, "apply-to", |cx, iq| {
            moderate(cx, iq).into()
        });
        hooks.room_filter(RoomFilter::Incoming, |_, stanza| refuse_forged(stanza));
    }
}

/// Only the room announces moderation and makes tombstones (§5). This holds for all messages that
/// it relays, also invitations.
fn refuse_forged(stanza: &Stanza) -> Verdict {
    // XML can spell a namespace in many ways, but not the name of an element.
    let has = |name: &str| memmem::find(&stanza.inner, name.as_bytes()).is_some();
    let is_message = matches!(stanza.kind, Kind::Message(kind) if kind != MessageType::Error);
    if is_message && (has("moderate") || has("retracted")) && is_forged(&stanza.to_element()) {
        Verdict::Refuse(
            Condition::Forbidden.text("Only the room can say that a message was removed."),
        )
    } else {
        Verdict::Pass
    }
}

/// Checks all descendants, and all versions of the namespaces.
fn is_forged(element: &Element) -> bool {
    let is_related =
        |it: String| it.starts_with("urn:xmpp:message-") || it.starts_with("urn:xmpp:fasten:");
    matches!(element.name(), "moderate" | "moderated" | "retracted") && is_related(element.ns())
        || element.children().any(is_forged)
}

fn moderate(cx: &mut RoomCx<'_, '_>, iq: &Stanza) -> Result<IqAnswer, StanzaError> {
    let user = Requester::of(iq.from.as_ref().ok_or(Condition::BadRequest)?);
    if !cx.room.is_moderator(iq, &user, cx.step) {
        return Err(Condition::Forbidden.text("Only moderators may retract messages of others."));
    }
    let (id, reason) = request(iq)?;
    if reason
        .as_ref()
        .is_some_and(|reason| reason.len() > REASON_BYTES_MAX)
    {
        return Err(Condition::NotAcceptable.text("The reason is too long."));
    }
    let moderator = cx
        .room
        .sender(iq)
        .map_or(cx.room.address.as_str(), |sender| sender.jid.as_str());
    let details = ModerationDetails {
        moderator: moderator.to_owned(),
        occupant_id: occupant_id::of(cx.room, &user),
        reason,
    };
    cx.room.budget.may_search(iq, cx.step)?;
    let iq = iq.clone();
    let until = cx.room.newest_message_id();
    room_search::find(
        cx,
        Target {
            id,
            until,
            author: None,
            requester: user.account.into(),
        },
        move |cx, found| match found
            .and_then(|(named, versions)| retract(cx, named, versions, &details))
        {
            Ok(()) => cx.step.route(iq.result(None)),
            Err(error) => cx.step.refuse(&iq, error),
        },
    );
    Ok(IqAnswer::Deferred)
}

/// The message and the reason, in this version of the specification or the one before.
fn request(iq: &Stanza) -> Result<(String, Option<String>), StanzaError> {
    let is_former = iq
        .payload
        .as_ref()
        .is_some_and(|payload| &*payload.ns == ns::FASTEN);
    let (id, request, reason, retract) = if is_former {
        let target = iq
            .child("apply-to", ns::FASTEN)
            .ok_or(Condition::BadRequest)?;
        let request = target.get_child("moderate", ns::MODERATE_0).cloned();
        (
            target.attr("id").map(ToOwned::to_owned),
            request,
            ns::MODERATE_0,
            ns::RETRACT_0,
        )
    } else {
        let request = iq.child("moderate", ns::MODERATE);
        let id = request
            .as_ref()
            .and_then(|request| request.attr("id"))
            .map(ToOwned::to_owned);
        (id, request, ns::MODERATE, ns::RETRACT)
    };
    let request = request.filter(|request| request.has_child("retract", retract));
    let request = request.ok_or_else(|| {
        Condition::FeatureNotImplemented.text("Moderators of this room can only retract messages.")
    })?;
    let id = id.filter(|id| !id.is_empty()).ok_or_else(no_such_message)?;
    Ok((id, request.get_child("reason", reason).map(Element::text)))
}

/// Writes tombstones (§4), and notifies the occupants (§3.1).
fn retract(
    cx: &mut RoomCx<'_, '_>,
    named: u64,
    versions: Vec<Version<Entry>>,
    details: &ModerationDetails,
) -> Result<(), StanzaError> {
    let ModerationDetails {
        moderator,
        occupant_id,
        reason,
    } = details;
    let reason_in = |ns| {
        reason
            .as_ref()
            .map(|reason| el("reason", ns).text_of(reason))
    };
    let moderator_in = |ns| {
        let id = el("occupant-id", ns::OCCUPANT_ID).with("id", occupant_id);
        el("moderated", ns).with("by", moderator).child(id)
    };
    let add = |element: Element| {
        element
            .child(moderator_in(ns::MODERATE))
            .children_of(reason_in(ns::RETRACT))
    };
    let random = cx.step.random;
    let notice = |number: usize| format!("{random:016x}-{number}");
    let known: BTreeMap<_, _> = versions
        .iter()
        .map(|it| (it.links.position, it.data.stanza_id.clone()))
        .collect();
    let removed = in_rooms::remove(
        cx,
        versions,
        &add(retraction::retracted(Some(&notice(0)), cx.step.date)),
    );
    // Clients know a corrected message by the id of the original, or by that of its last version.
    let (Some(first), Some(last)) = (removed.first(), removed.last()) else {
        return Err(no_such_message());
    };
    let mut others = vec![*first, *last];
    others.dedup();
    others.retain(|id| *id != named);
    for (number, id) in [named].into_iter().chain(others).enumerate() {
        let id = known.get(&id).cloned().unwrap_or_else(|| id.to_string());
        let retract = add(el("retract", ns::RETRACT).with("id", &id));
        let former = moderator_in(ns::MODERATE_0)
            .child(el("retract", ns::RETRACT_0))
            .children_of(reason_in(ns::MODERATE_0));
        let former = el("apply-to", ns::FASTEN).with("id", id).child(former);
        let message = Stanza::message(MessageType::Groupchat).with_from(cx.room.address.clone());
        cx.room.publish(
            message
                .with(&retract)
                .with(&former)
                .with_id(&notice(number)),
            None,
            cx.step,
        );
    }
    Ok(())
}
