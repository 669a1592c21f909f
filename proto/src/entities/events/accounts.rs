//! The events of accounts.

use jid::BareJid;
use serde_json::{Value, json};

use super::{EventKind, Receiver, journal, sessions, write};
use crate::entities::hooks::{Cx, Event};
use crate::entities::session::{Change, Session, attention};
use crate::model::author;
use crate::model::classify::{Wake, classify, ends_subscription};
use crate::model::events::backlog::{self, IS_OWN};
use crate::model::events::{message, occupancy, texts};
use crate::model::options::Options;
use crate::stanza::{IqType, Kind, MessageType, PresenceType, Stanza, StanzaError};
use crate::store::QueueState;

/// Whether a program gets this kind of event of the account.
pub fn is_wanted(cx: &Cx<'_, '_>, kind: EventKind) -> bool {
    is_wanted_by(cx, kind, |_| true)
}

/// As [`is_wanted`], among the receivers that pass `filter`.
pub fn is_wanted_by(cx: &Cx<'_, '_>, kind: EventKind, filter: impl Fn(&Receiver) -> bool) -> bool {
    cx.step
        .options
        .receivers
        .iter()
        .any(|it| filter(it) && it.wants(kind, &cx.session.address, cx.step.options))
}

/// Whether this message can cause an event at its receiver, if that account has no client.
pub(crate) fn is_wanted_offline(message: &Stanza, options: &Options) -> bool {
    let Some(to) = message
        .to
        .as_ref()
        .filter(|_| !options.receivers.is_empty())
    else {
        return false;
    };

    let account = to.to_bare();
    let may_wake = message.kind != Kind::Message(MessageType::Headline);
    options.receivers.iter().any(|it| {
        let wants = |kind| it.wants(kind, &account, options);
        may_wake && wants(EventKind::PushNeeded)
            || wants(EventKind::Message) && it.takes_received(message, options)
    })
}

/// Writes an event of the account for all receivers that want it.
pub fn emit(cx: &mut Cx<'_, '_>, kind: EventKind, details: impl FnOnce() -> Value) {
    emit_for(cx, kind, |_| true, details);
}

/// As [`emit`], for the receivers that pass `filter`.
pub fn emit_for(
    cx: &mut Cx<'_, '_>,
    kind: EventKind,
    filter: impl Fn(&Receiver) -> bool,
    details: impl FnOnce() -> Value,
) {
    if let Some(change) = write(
        kind,
        &cx.session.address,
        &cx.session.features,
        filter,
        details,
        cx.step,
    ) {
        cx.commit(Change::Feature(change));
    }
}

pub(super) fn on_event(cx: &mut Cx<'_, '_>, event: &Event<'_>) {
    let kind = match *event {
        Event::Sent(stanza) if matches!(stanza.kind, Kind::Message(_)) => {
            let id = cx.delivery.archive_id;
            return emit_for(
                cx,
                EventKind::MessageSent,
                |it| it.takes_sent(stanza),
                || message(stanza, id),
            );
        }
        Event::Sent(stanza) => {
            let (account, options) = (cx.session.address.clone(), cx.step.env.options);
            let filter = |it: &Receiver| it.takes_sent_text(stanza, &account, options);
            return emit_for(cx, EventKind::Text, filter, || texts::details(stanza));
        }
        Event::Delivered(stanza, clients) if cx.session.exists && !cx.delivery.is_refused => {
            on_received_text(cx, stanza, !clients.is_empty());
            return on_received(cx, stanza);
        }
        Event::Subscription(contact, before) => {
            let item = cx.session.roster.item(contact).unwrap_or_default();
            if before.map_or((false, false), |it| (it.to, it.from)) == (item.to, item.from) {
                return;
            }
            let details = json!({ "contact": contact.as_str(), "to": item.to, "from": item.from });
            return emit(cx, EventKind::Subscription, || details);
        }
        Event::Bound => EventKind::Connected,
        Event::Closed => EventKind::Disconnected,
        Event::Available(_) => EventKind::Available,
        Event::Unavailable(_) => EventKind::Unavailable,
        _ => return,
    };
    if let Some(client) = cx.sid.and_then(|sid| cx.session.resources.get(sid)) {
        let sid = client.sid;
        let name = client.jid.resource().as_str().to_owned();
        sessions::announce(cx, kind, sid, &name);
    }
}

/// Records the text of a presence or an IQ, if a client has got it or the account can keep it.
fn on_received_text(cx: &mut Cx<'_, '_>, stanza: &Stanza, is_delivered: bool) {
    let options = cx.step.env.options;
    let is_passed = match stanza.kind {
        Kind::Message(_) => false,
        // No full queue refuses these, so a flood of them must not be recorded.
        _ if ends_subscription(stanza) => admit_received(cx.session, stanza, options).is_ok(),
        Kind::Presence(PresenceType::Subscribe | PresenceType::Subscribed)
        | Kind::Iq(IqType::Set) => true,
        Kind::Presence(_) | Kind::Iq(_) => is_delivered,
    };
    if is_passed {
        let filter = |it: &Receiver| it.takes_received_text(stanza, options);
        emit_for(cx, EventKind::Text, filter, || texts::details(stanza));
    }
}

/// Records what a room confirms to an ended session, although no client gets that presence.
pub(crate) fn on_stale_presence(cx: &mut Cx<'_, '_>, presence: &Stanza) {
    if cx.session.exists && admit_received(cx.session, presence, cx.step.options).is_ok() {
        on_received(cx, presence);
    }
}

/// Writes the event of an arrived stanza. A feature calls this if it passes the content
/// on in another form.
pub fn on_received(cx: &mut Cx<'_, '_>, stanza: &Stanza) {
    let (Some(from), Some(to)) = (&stanza.from, &stanza.to) else {
        return;
    };
    let options = cx.step.env.options;
    let delivery = cx.delivery;
    let filter = |it: &Receiver| {
        it.takes_received(stanza, options) && (it.journal_max.is_some() || !delivery.is_later_copy)
    };
    let is_own = stanza.kind == Kind::Message(MessageType::Groupchat)
        && options.receivers.iter().any(filter)
        && cx
            .session
            .resources
            .iter()
            .any(|client| client.directed.contains(from));
    match stanza.kind {
        Kind::Message(_) => emit_for(cx, EventKind::Message, filter, || {
            let mut details = message(stanza, delivery.archive_id);
            author::known(stanza).inspect(|it| details["sender"] = it.as_str().into());
            details[IS_OWN] = is_own.into();
            details
        }),
        Kind::Presence(PresenceType::Available) => {
            emit_for(cx, EventKind::Joined, filter, || occupancy(from, to))
        }
        Kind::Presence(PresenceType::Unavailable) => {
            emit_for(cx, EventKind::Left, filter, || occupancy(from, to))
        }
        Kind::Presence(_) | Kind::Iq(_) => {}
    }
}

/// Whether the queues can take the events of a new session. A sender whose share is only full can
/// still log in and read.
pub(crate) fn admits_login(account: &BareJid, options: &Options) -> bool {
    let kinds = [EventKind::Connected, EventKind::Disconnected];
    let takes = |it: &Receiver| it.has_any(&kinds) && it.covers(account, options);
    backlog::state_of(account.as_str(), None, options, takes) < QueueState::Overfull
}

/// Checks that the queues can take a stanza that an account sends.
///
/// # Errors
/// `resource-constraint`: a share is full.
pub fn admit_sent(
    session: &Session,
    stanza: &Stanza,
    options: &Options,
) -> Result<(), StanzaError> {
    if !backlog::has_full(options) {
        return Ok(());
    }
    let takes = |it: &Receiver| {
        it.covers(&session.address, options)
            && (it.takes_sent(stanza) || it.takes_sent_text(stanza, &session.address, options))
    };
    let own = backlog::state_of(session.address.as_str(), Some(stanza), options, takes);
    // A room of another server knows no shares. So the account stops a flood before the occupants
    // must refuse its copies.
    let room = stanza.to.as_ref().filter(|to| {
        stanza.kind == Kind::Message(MessageType::Groupchat)
            && options.host(to.domain().as_str()).is_none()
    });
    let takes = |it: &Receiver| {
        (it.journal_max.is_some() || it.has_any(&[EventKind::PushNeeded]))
            && it.covers(&session.address, options)
            && it.takes(stanza)
    };
    let directed = session.resources.iter().flat_map(|client| &client.directed);
    let nicks = directed.filter(|it| room.is_some_and(|room| room.as_str() == it.as_bare_str()));
    let state = nicks
        .map(|it| backlog::state_of(it.as_str(), Some(stanza), options, takes))
        .fold(own, Ord::max);
    let is_full = room.is_some_and(|it| {
        backlog::is_author_full(&session.address, it.as_bare_str(), options, takes)
    });
    if is_full || state >= QueueState::Full {
        Err(journal::refusal())
    } else {
        Ok(())
    }
}

/// As [`admit_sent`], for a stanza that arrives. Authors cannot repeat errors and the stanzas of
/// rooms, so these fit into a full queue.
pub(crate) fn admit_received(
    session: &Session,
    stanza: &Stanza,
    options: &Options,
) -> Result<(), StanzaError> {
    let Some(from) = stanza.from.as_ref().filter(|_| backlog::has_full(options)) else {
        return Ok(());
    };
    let is_of_room = options.conference(from.domain().as_str()).is_some();
    let is_admitted =
        is_of_room && stanza.kind == Kind::Message(MessageType::Groupchat) && options.is_here(from);
    let takes = |it: &Receiver| {
        let wants = |kind| it.wants(kind, &session.address, options);
        wants(EventKind::Message) && it.takes_received(stanza, options)
            || wants(EventKind::Text) && it.takes_received_text(stanza, options)
            || wants(EventKind::PushNeeded)
                && !is_admitted
                && attention::wake(classify(stanza), session) != Wake::No
    };
    // A refusal must not reveal an anonymous author.
    let author = author::known(stanza);
    let state = backlog::state_of(
        author.as_ref().unwrap_or(from).as_str(),
        Some(stanza),
        options,
        takes,
    );
    let limit = match stanza.kind {
        _ if is_of_room => QueueState::Overfull,
        Kind::Message(MessageType::Chat | MessageType::Normal | MessageType::Headline) => {
            QueueState::Full
        }
        _ => QueueState::Overfull,
    };
    if state >= limit {
        Err(journal::refusal())
    } else {
        Ok(())
    }
}
