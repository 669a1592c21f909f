//! Moderated Message Retraction (XEP-0425): a moderator retracts a message of another occupant.

use minidom::Element;
use muster_proto::hooks::{AddressKind, Answer, Feature, Hooks, RoomCx, Spec};
use muster_proto::machine::{Env, Out};
use muster_proto::ns;
use muster_proto::room::Room;
use muster_proto::room::admin::REASON_BYTES_MAX;
use muster_proto::room::archived::forgotten;
use muster_proto::stanza::{Condition, IqType, MessageType, Stanza, StanzaError};
use muster_proto::xml::{Build, el};

use super::{occupant_id, retraction};

/// XEP-0425.
pub struct Moderation;

/// The moderator, and the reason of the retraction.
struct ModerationDetails {
    id: u64,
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
        hooks.room_iq(IqType::Set, ns::MODERATE, "moderate", |cx, iq| moderate(cx, iq).into());
        hooks.room_iq(IqType::Set, ns::FASTEN, "apply-to", |cx, iq| moderate(cx, iq).into());
    }
}

fn moderate(cx: &mut RoomCx<'_, '_>, iq: &Stanza) -> Result<Answer, StanzaError> {
    let judgement = judge(cx, iq)?;
    let iq = iq.clone();
    cx.room.recall(judgement.id, cx.env, cx.out, move |room, found, env, out| {
        match found.and_then(|message| retract(room, &message, &judgement, env, out)) {
            Ok(()) => out.route(iq.result(None)),
            Err(error) => out.refuse(&iq, error),
        }
    });
    Ok(Answer::Later)
}

fn judge(cx: &RoomCx<'_, '_>, iq: &Stanza) -> Result<ModerationDetails, StanzaError> {
    let user = iq.from.as_ref().ok_or(Condition::BadRequest)?.to_bare();
    if !cx.room.is_moderator(iq, &user, cx.env) {
        return Err(Condition::Forbidden.text("Only moderators may retract messages of others."));
    }
    let (id, reason) = request(iq)?;
    if reason.as_ref().is_some_and(|reason| reason.len() > REASON_BYTES_MAX) {
        return Err(Condition::NotAcceptable.text("The reason is too long."));
    }
    let moderator = cx.room.sender(iq).map_or(cx.room.address.as_str(), |sender| sender.jid.as_str());
    let (moderator, occupant_id) = (moderator.to_owned(), occupant_id::of(cx.room, &user));
    Ok(ModerationDetails { id, moderator, occupant_id, reason })
}

/// The message and the reason, in this version of the specification or the one before.
fn request(iq: &Stanza) -> Result<(u64, Option<String>), StanzaError> {
    let is_former = iq.payload.as_ref().is_some_and(|payload| &*payload.ns == ns::FASTEN);
    let (id, request, reason, retract) = if is_former {
        let target = iq.child("apply-to", ns::FASTEN).ok_or(Condition::BadRequest)?;
        let request = target.get_child("moderate", ns::MODERATE_0).cloned();
        (target.attr("id").map(ToOwned::to_owned), request, ns::MODERATE_0, ns::RETRACT_0)
    } else {
        let request = iq.child("moderate", ns::MODERATE);
        let id = request.as_ref().and_then(|request| request.attr("id")).map(ToOwned::to_owned);
        (id, request, ns::MODERATE, ns::RETRACT)
    };
    let request = request.filter(|request| request.has_child("retract", retract));
    let request = request.ok_or_else(|| {
        Condition::FeatureNotImplemented.text("Moderators of this room can only retract messages.")
    })?;
    let id = id.and_then(|id| id.parse().ok()).ok_or_else(forgotten)?;
    Ok((id, request.get_child("reason", reason).map(Element::text)))
}

/// Tells everybody, and leaves a tombstone (§4).
fn retract(
    room: &mut Room,
    message: &Stanza,
    judgement: &ModerationDetails,
    env: &Env<'_>,
    out: &mut Out<Room>,
) -> Result<(), StanzaError> {
    let ModerationDetails { id, moderator, occupant_id, reason } = judgement;
    let reason_in = |ns| reason.as_ref().map(|reason| el("reason", ns).text_of(reason));
    let moderator_in = |ns| {
        let id = el("occupant-id", ns::OCCUPANT_ID).with("id", occupant_id);
        el("moderated", ns).with("by", moderator).child(id)
    };
    let add =
        |element: Element| element.child(moderator_in(ns::MODERATE)).children_of(reason_in(ns::RETRACT));
    let notice = format!("{:016x}", env.random);
    let retracted = add(retraction::retracted(Some(&notice), env.now));
    let tombstone = retraction::tombstone(message, &retracted).ok_or_else(forgotten)?;
    room.replace(*id, tombstone, out);
    let retract = add(el("retract", ns::RETRACT).with("id", id.to_string()));
    let former = moderator_in(ns::MODERATE_0)
        .child(el("retract", ns::RETRACT_0))
        .children_of(reason_in(ns::MODERATE_0));
    let former = el("apply-to", ns::FASTEN).with("id", id.to_string()).child(former);
    let message =
        Stanza::message(MessageType::Groupchat).with_from(room.address.clone()).with(&retract).with(&former);
    room.publish(message.with_id(&notice), None, env, out);
    Ok(())
}
