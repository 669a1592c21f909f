//! Message Carbons (XEP-0280): every device of a user sees both sides of all conversations.
//!
//! A message to another user is copied when the client sends it. A message that arrives is
//! copied when it is delivered, also one from the user's own address. So no client gets both a
//! message and its copy.

use bytes::Bytes;
use muster_proto::archive;
use muster_proto::classify::{Content, classify};
use muster_proto::hooks::{
    AddressKind, Cx, Event, Feature, HookPoint, Hooks, IqAnswer, Spec, State,
};
use muster_proto::machine::SessionId;
use muster_proto::ns;
use muster_proto::options::Options;
use muster_proto::session::Resource;
use muster_proto::stanza::{Condition, Facts, Kind, MessageType, Stanza};
use serde::{Deserialize, Serialize};

use super::client_state::is_inactive;
use crate::is_own;

/// XEP-0280.
pub struct Carbons;

/// Whether a client wants copies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WantsCopies(bool);

impl State for WantsCopies {
    type Change = bool;
    const NAME: &'static str = "carbons";

    fn apply(&mut self, wants: bool) {
        self.0 = wants;
    }
}

/// Which side of a conversation a copy shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Direction {
    Sent,
    Received,
}

impl Feature for Carbons {
    fn spec(&self) -> Spec {
        Spec {
            name: "XEP-0280",
            version: "1.0.1",
            title: "Message Carbons",
        }
    }

    fn register(&self, hooks: &mut Hooks) {
        for place in [AddressKind::Host, AddressKind::Account] {
            hooks.announce(place, &[ns::CARBONS, ns::CARBONS_RULES]);
        }
        hooks.state::<WantsCopies>();
        hooks.iq_set(AddressKind::Account, ns::CARBONS, "enable", |cx, iq| {
            set_enabled(cx, iq, true)
        });
        hooks.iq_set(AddressKind::Account, ns::CARBONS, "disable", |cx, iq| {
            set_enabled(cx, iq, false)
        });
        hooks.on_inline_bind(ns::CARBONS, "enable", |cx, _| {
            if let Some(sid) = cx.sid {
                cx.change_client::<WantsCopies>(sid, &true);
            }
            None
        });
        hooks.on(HookPoint::Sent, on_sent);
        hooks.on(HookPoint::Delivered, on_delivered);
    }
}

/// A request without effect is not an error (§10.1).
fn set_enabled(cx: &mut Cx<'_, '_>, iq: &Stanza, on: bool) -> IqAnswer {
    let Some(sid) = cx.sid.filter(|_| is_own(cx, iq)) else {
        return IqAnswer::Error(Condition::NotAllowed.into());
    };
    cx.change_client::<WantsCopies>(sid, &on);
    IqAnswer::Result(None)
}

/// A client has sent a message to another user.
fn on_sent(cx: &mut Cx<'_, '_>, event: &Event<'_>) {
    let Event::Sent(stanza) = event else { return };
    let is_to_self = stanza.to.as_ref().is_none_or(|to| cx.session.is_own(to));
    if !is_to_self && is_eligible(stanza, Direction::Sent, cx.step.options) {
        copy(cx, stanza, &[], Direction::Sent, cx.sid);
    }
}

/// A message has arrived.
fn on_delivered(cx: &mut Cx<'_, '_>, event: &Event<'_>) {
    let Event::Delivered(stanza, recipients) = *event else {
        return;
    };
    let side = if is_own(cx, stanza) {
        Direction::Sent
    } else {
        Direction::Received
    };
    if !was_refused(stanza, recipients) && is_eligible(stanza, side, cx.step.options) {
        copy(cx, stanza, recipients, side, cx.sid);
    }
}

/// The rules of §6.1, all of them (§6.2).
fn is_eligible(message: &Stanza, side: Direction, options: &Options) -> bool {
    let Kind::Message(kind) = message.kind else {
        return false;
    };
    let facts = message.facts;
    // A copy of a copy would let a stranger forge one, and an error for a copy goes no
    // further (§10.3, §12).
    if facts.intersects(Facts::PRIVATE | Facts::NO_COPY | Facts::CARBON) {
        return false;
    }
    // The room itself sends private messages to every resource that is in it.
    if side == Direction::Received && is_from_occupant(message, options) {
        return false;
    }
    let is_im = facts
        .intersects(Facts::CHAT_STATE | Facts::RECEIPT | Facts::RECEIPT_REQUEST | Facts::MARKER);
    let content = classify(message).content;
    match kind {
        MessageType::Groupchat => false,
        MessageType::Chat => true,
        MessageType::Normal => is_im || content.is_conversation(),
        MessageType::Headline => is_im || content == Content::Invitation,
        // An error repeats parts of its message. These parts show whether the message was eligible.
        MessageType::Error => facts.contains(Facts::BODY) || is_im,
    }
}

/// Whether the sender was told that no client got the message (RFC 6121 §8.5.2.2.1, §8.5.3.2.1).
/// Then no client must get a copy.
fn was_refused(message: &Stanza, recipients: &[SessionId]) -> bool {
    let to_resource = message
        .to
        .as_ref()
        .is_some_and(|to| to.resource().is_some());
    let cannot_wait = message.kind == Kind::Message(MessageType::Normal) && to_resource
        || message.facts.contains(Facts::NO_STORE);
    cannot_wait && recipients.is_empty()
}

/// Whether the message is a private message from an occupant of a room (XEP-0045 §7.5).
fn is_from_occupant(message: &Stanza, options: &Options) -> bool {
    let from = message
        .from
        .as_ref()
        .filter(|from| from.resource().is_some());
    from.is_some_and(|from| {
        message.facts.contains(Facts::MUC_USER)
            || options.conference(from.domain().as_str()).is_some()
    })
}

/// Sends copies to all clients with carbons, except the receivers of the message and its sender.
/// Inactive clients get no chat states (XEP-0352 §3).
fn copy(
    cx: &mut Cx<'_, '_>,
    message: &Stanza,
    recipients: &[SessionId],
    side: Direction,
    sender: Option<SessionId>,
) {
    let is_target = |client: &&Resource| {
        client
            .features
            .get::<WantsCopies>()
            .is_some_and(|wants| wants.0)
            && !recipients.contains(&client.sid)
            && sender != Some(client.sid)
            && !(is_inactive(client) && classify(message).content == Content::Typing)
    };
    let targets: Vec<_> = cx
        .session
        .resources
        .iter()
        .filter(is_target)
        .map(|client| client.sid)
        .collect();
    if targets.is_empty() {
        return;
    }
    // Wrapped once; the copies share the bytes.
    let mut carbon = Stanza::new(message.kind).with_from(cx.session.address.clone());
    carbon.trace = message.trace;
    carbon.facts = Facts::CARBON;
    carbon.inner = match (side, cx.delivery.archive_id) {
        // Only the user may see the id in the user's archive (XEP-0313 §3).
        (Direction::Sent, id @ Some(_)) => {
            let mut message = message.clone();
            archive::stamp(&mut message, &cx.session.address, id);
            wrap(&message, side)
        }
        _ => wrap(message, side),
    };
    for sid in targets {
        if let Some(resource) = cx.session.resources.get(sid) {
            let to = resource.jid.clone();
            cx.deliver(sid, carbon.clone().with_to(to));
        }
    }
}

/// The message inside `<forwarded/>` (XEP-0297) inside `<sent/>` or `<received/>`.
fn wrap(message: &Stanza, side: Direction) -> Bytes {
    let name = match side {
        Direction::Sent => "sent",
        Direction::Received => "received",
    };
    let start = [
        "<",
        name,
        " xmlns='",
        ns::CARBONS,
        "'><forwarded xmlns='",
        ns::FORWARD,
        "'>",
    ];
    let end = ["</forwarded></", name, ">"];

    let mut bytes = Vec::with_capacity(message.inner.len() + 384);
    bytes.extend_from_slice(start.concat().as_bytes());
    message.write_whole(&mut bytes);
    bytes.extend_from_slice(end.concat().as_bytes());
    bytes.into()
}

#[cfg(test)]
mod tests;
