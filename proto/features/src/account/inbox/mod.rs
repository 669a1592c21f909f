//! Inbox (XEP-0430): a user's conversations with their unread counts, for clients, the API
//! and notifications.
//!
//! The archives are the only source of messages, so a message adds no write to its transaction.
//! Chats have a stored index (`index.rs`), and rooms count on request (`in_rooms.rs`). The feature
//! needs `archive.inbox`.

mod conversation;
mod in_rooms;
mod index;
mod list;
mod notices;
mod open_requests;
mod positions;
mod rooms;

use std::sync::Arc;

use jid::Jid;
use muster_proto::hooks::{AddressKind, Cx, Event, Feature, HookPoint, Hooks, Spec};
use muster_proto::machine::{Env, store_error};
use muster_proto::ns;
use muster_proto::pubsub::Nodes;
use muster_proto::session::Session;
use muster_proto::stanza::{Condition, Facts, Stanza, StanzaError};
use muster_proto::store::{Page, QueueState, Select};
use parking_lot::Mutex;

use conversation::UpdateKind;
use index::BACKGROUND_BATCHES_MAX;
pub(super) use index::{erasure_writes, on_erasure};
pub(super) use notices::on_member_copy;
pub(super) use rooms::{has_cached_count, on_room_message};

/// On average, one in this number of messages refreshes the index. So a request has
/// few entries to read.
const REFRESHED_EVERY: u64 = 32;

/// XEP-0430.
pub struct Inbox;

impl Feature for Inbox {
    fn spec(&self) -> Spec {
        Spec::xep("XEP-0430", "0.2.0", "Inbox")
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.iq_get(AddressKind::Account, ns::INBOX, "inbox", |cx, iq| {
            list::list(cx, iq).into()
        });
        hooks.iq_set(AddressKind::Account, ns::CONVERSATIONS, "read", |cx, iq| {
            positions::mark_read(cx, iq).into()
        });
        hooks.on(HookPoint::Sent, on_event);
        hooks.on(HookPoint::Delivered, on_event);
        hooks.state::<open_requests::OpenRequests>();
        hooks.on(HookPoint::Timer, |cx, _| open_requests::expire(cx));
        in_rooms::register(hooks);
        notices::register(hooks);
    }
}

fn on_event(cx: &mut Cx<'_, '_>, event: &Event<'_>) {
    match *event {
        _ if !is_enabled(cx) => {}
        _ if cx.delivery.archive_id.is_some() => refresh_sometimes(cx),
        Event::Sent(stanza) => positions::on_sent(cx, stanza),
        _ => {}
    }
}

/// Continues with the number of the user's unread messages in all chats and rooms,
/// usually in a later step.
///
/// `None`: the feature is off, the store or a room has failed, or the index is being built. A
/// failover loses the continuation.
pub fn unread_total(
    cx: &mut Cx<'_, '_>,
    then: impl FnOnce(&mut Cx<'_, '_>, Option<u32>) + Send + 'static,
) {
    if !is_enabled(cx) || cx.step.queue != QueueState::Normal {
        return then(cx, None);
    }
    index::refresh(cx, BACKGROUND_BATCHES_MAX, |cx, snapshot| {
        let Ok(snapshot) = snapshot else {
            return then(cx, None);
        };
        let in_chats = snapshot.totals.unread_messages;
        rooms::ask_all(cx, snapshot, true, move |cx, rooms| {
            let total = in_chats + rooms.entries.iter().map(|room| room.unread).sum::<u64>();
            then(cx, total.try_into().ok().filter(|_| !rooms.has_failed));
        });
    });
}

/// An administrator has removed the message with this id from the account's archive, so it does
/// not count any more.
pub fn on_removed(cx: &mut Cx<'_, '_>, id: u64, message: &Stanza) {
    if let Some(peer) = chat_of(cx, message) {
        notices::on_removed(cx, peer.as_str(), id, message);
        positions::record(cx, peer, id, UpdateKind::Removed);
    }
}

/// Stops counting a retracted message of the archive as unread.
pub fn forget_unread(cx: &mut Cx<'_, '_>, id: u64, message: &Stanza) {
    if let Some(peer) = chat_of(cx, message) {
        positions::record(cx, peer, id, UpdateKind::Removed);
    }
}

/// The peer of a direct message, if the account has a list of conversations.
fn chat_of(cx: &Cx<'_, '_>, message: &Stanza) -> Option<Jid> {
    peer_of(cx, message).filter(|peer| is_enabled(cx) && !is_room(peer, cx.step))
}

fn is_enabled(cx: &Cx<'_, '_>) -> bool {
    cx.step.options.inbox && cx.session.exists && !cx.session.anonymous
}

fn refresh_sometimes(cx: &mut Cx<'_, '_>) {
    if cx.step.random < u64::MAX / REFRESHED_EVERY && cx.step.queue == QueueState::Normal {
        index::refresh(cx, BACKGROUND_BATCHES_MAX, |_, _| {});
    }
}

/// Only the user's clients and the API may ask. Strangers do not learn whether the account exists.
fn check_request(cx: &Cx<'_, '_>, iq: &Stanza) -> Result<(), StanzaError> {
    if cx.sid.is_none()
        && !iq
            .from
            .as_ref()
            .is_some_and(|from| cx.step.options.is_host_address(from))
    {
        return Err(Condition::Forbidden.text("Only the user can read these conversations."));
    }
    let text =
        "The list of conversations needs the setting archive.inbox and a registered account.";
    if is_enabled(cx) {
        Ok(())
    } else {
        Err(Condition::ServiceUnavailable.text(text))
    }
}

/// Whether the address is that of a room of this server.
fn is_room(address: &Jid, env: &Env<'_>) -> bool {
    address.is_bare()
        && address.node().is_some()
        && env.options.conference(address.domain().as_str()).is_some()
}

/// The address of a message's conversation. It is bare, except for a private message in a
/// room (XEP-0490 §4.1).
fn peer_of(cx: &Cx<'_, '_>, message: &Stanza) -> Option<Jid> {
    let peer = message
        .from
        .as_ref()
        .filter(|from| !cx.session.is_own(from))
        .or(message.to.as_ref())?;
    let is_occupant = is_room(&peer.to_bare(), cx.step)
        || message.facts.intersects(Facts::MUC_USER | Facts::OCCUPANT)
            && cx.step.options.domain(peer.domain().as_str()).is_none();
    Some(if is_occupant {
        peer.clone()
    } else {
        peer.to_bare().into()
    })
}

/// The ids of the items of a personal eventing node.
pub(super) fn item_ids<'a>(session: &'a Session, node: &'a str) -> impl Iterator<Item = &'a str> {
    let node = session
        .features
        .get::<Nodes>()
        .and_then(|nodes| nodes.get(node));
    node.into_iter()
        .flat_map(|node| &node.items)
        .map(|item| item.id.as_str())
}

/// The page with one entry of an archive.
fn only(id: u64) -> Page {
    Page {
        after: id.checked_sub(1),
        before: Some(id + 1),
        limit: 1,
        newest: false,
    }
}

fn query<T: 'static>(
    select: Select<T>,
    cx: &mut Cx<'_, '_>,
    then: impl FnOnce(&mut Cx<'_, '_>, Result<T, StanzaError>) + Send + 'static,
) {
    cx.step.query(select, |session, reply, step| {
        then(
            &mut Cx::of_account(session, step),
            reply.map_err(|error| store_error(&error)),
        );
    });
}

type OnJoined<T> = Box<dyn FnOnce(&mut Cx<'_, '_>, T) + Send>;

/// The common result of concurrent operations. Each operation has one reference, and the
/// last one continues.
struct Join<T>(Mutex<(T, OnJoined<T>)>);

impl<T> Join<T> {
    fn new(result: T, then: impl FnOnce(&mut Cx<'_, '_>, T) + Send + 'static) -> Arc<Self> {
        Arc::new(Self(Mutex::new((result, Box::new(then)))))
    }

    fn finish(self: Arc<Self>, cx: &mut Cx<'_, '_>, add: impl FnOnce(&mut T)) {
        add(&mut self.0.lock().0);
        if let Some((result, then)) = Arc::into_inner(self).map(|join| join.0.into_inner()) {
            then(cx, result);
        }
    }
}

#[cfg(test)]
mod tests;
