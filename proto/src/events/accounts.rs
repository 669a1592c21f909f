//! The events of accounts.

use jid::{BareJid, Jid};
use serde_json::{Value, json};

use super::{EventKind, Receiver, backlog, journal, message, occupancy, of_operation, sessions, write};
use crate::accounts::{self, AccountEnvironment};
use crate::classify::{Content, classify};
use crate::hooks::{Cx, Event};
use crate::options::Options;
use crate::session::Change;
use crate::stanza::{Facts, Kind, MessageType, PresenceType, Stanza, StanzaError};
use crate::store::{QueueState, Write};

/// Whether a program gets this kind of event of the account.
pub fn is_wanted(cx: &Cx<'_, '_>, kind: EventKind) -> bool {
    cx.step.options.receivers.iter().any(|it| it.wants(kind, &cx.session.address, cx.step.options))
}

/// Writes an event of the account for all receivers that want it.
pub fn emit(cx: &mut Cx<'_, '_>, kind: EventKind, details: impl FnOnce() -> Value) {
    emit_for(cx, kind, |_| true, details);
}

fn emit_for(
    cx: &mut Cx<'_, '_>,
    kind: EventKind,
    filter: impl Fn(&Receiver) -> bool,
    details: impl FnOnce() -> Value,
) {
    if let Some(change) = write(kind, (&cx.session.address, &cx.session.features), filter, details, cx.step) {
        cx.commit(Change::Feature(change));
    }
}

pub(super) fn on_event(cx: &mut Cx<'_, '_>, event: &Event<'_>) {
    let kind = match *event {
        Event::Sent(stanza) => {
            let id = cx.delivery.archive_id;
            return emit_for(cx, EventKind::MessageSent, |it| it.takes_sent(stanza), || message(stanza, id));
        }
        Event::Delivered(stanza, _) if cx.session.exists && !cx.delivery.is_refused => {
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
    if let Some(client) = cx.sid.and_then(|sid| cx.session.resource(sid)) {
        let (sid, name) = (client.sid, client.jid.resource().as_str().to_owned());
        sessions::announce(cx, kind, sid, &name);
    }
}

/// Records what a room confirms to an ended session, although no client gets that presence.
pub(crate) fn on_stale_presence(cx: &mut Cx<'_, '_>, presence: &Stanza) {
    if cx.session.exists && admit_received(&cx.session.address, presence, cx.step.options).is_ok() {
        on_received(cx, presence);
    }
}

/// Writes the event of an arrived stanza. A feature calls this if it passes the content on in another form.
pub fn on_received(cx: &mut Cx<'_, '_>, stanza: &Stanza) {
    let (Some(from), Some(to)) = (&stanza.from, &stanza.to) else { return };
    let (options, delivery) = (cx.step.env.options, cx.delivery);
    let filter = |it: &Receiver| {
        it.takes_received(stanza, options) && (it.journal_max.is_some() || !delivery.is_later_copy)
    };
    match stanza.kind {
        Kind::Message(_) => emit_for(cx, EventKind::Message, filter, || {
            let mut details = message(stanza, delivery.archive_id);
            author_of(stanza, options).inspect(|it| details["sender"] = it.as_str().into());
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

/// The user for whom a service of this server has sent a message. The event counts for that user's share.
fn author_of(stanza: &Stanza, options: &Options) -> Option<Jid> {
    let mut known = stanza.facts.contains(Facts::AUTHOR).then(|| stanza.clone())?;
    // A refusal must not reveal an anonymous author.
    crate::author::expire(&mut known);
    crate::author::all(&known, options).pop()
}

impl Receiver {
    /// Only a journal has a message to a room twice: for its author and for the room.
    fn takes_sent(&self, stanza: &Stanza) -> bool {
        (self.journal_max.is_some() || stanza.kind != Kind::Message(MessageType::Groupchat))
            && self.takes(stanza)
    }

    /// Whether this presence of the account causes an event. The events of its reversal need no limit of their own.
    fn takes_presence(&self, stanza: &Stanza) -> bool {
        match stanza.kind {
            Kind::Presence(PresenceType::Available) if stanza.to.is_none() => {
                self.has_any(&[EventKind::Available, EventKind::Unavailable])
            }
            Kind::Presence(PresenceType::Subscribe | PresenceType::Subscribed) => {
                self.has_any(&[EventKind::Subscription])
            }
            _ => false,
        }
    }

    /// A journal has what an account gets from a room, unless the room writes to this journal itself.
    fn takes_received(&self, stanza: &Stanza, options: &Options) -> bool {
        let Some(from) = &stanza.from else { return false };
        let is_recorded_by_room = || {
            options.conference(from.domain().as_str()).is_some()
                && options.is_here(from)
                && self.covers(&from.to_bare(), options)
        };
        let is_journal = self.journal_max.is_some();
        match stanza.kind {
            Kind::Message(MessageType::Groupchat) => {
                is_journal && self.takes(stanza) && !is_recorded_by_room()
            }
            // A client cannot send from a bare address.
            Kind::Message(MessageType::Headline)
                if from.is_bare() && classify(stanza).content == Content::Event =>
            {
                false
            }
            Kind::Message(_) => self.takes(stanza),
            Kind::Presence(_) => is_journal && classify(stanza).is_self_presence() && !is_recorded_by_room(),
            Kind::Iq(_) => false,
        }
    }
}

/// Checks that the webhooks of an account can take a stanza that it sends.
///
/// # Errors
/// `resource-constraint`: a queue is full.
pub fn admit_sent(account: &BareJid, stanza: &Stanza, options: &Options) -> Result<(), StanzaError> {
    let takes = |it: &Receiver| it.takes_sent(stanza) || it.takes_presence(stanza);
    let state = backlog::queue_state(account, (account, stanza), options, takes);
    if state >= QueueState::Full { Err(journal::refusal()) } else { Ok(()) }
}

/// As [`admit_sent`], for a stanza that arrives. Authors cannot repeat errors and the stanzas of rooms, so these fit into a full queue.
pub(crate) fn admit_received(
    account: &BareJid,
    stanza: &Stanza,
    options: &Options,
) -> Result<(), StanzaError> {
    let Some(from) = stanza.from.as_ref().filter(|_| !options.receivers.is_empty()) else { return Ok(()) };
    let (author, takes) = (author_of(stanza, options), |it: &Receiver| it.takes_received(stanza, options));
    let state = backlog::queue_state(account, (author.as_ref().unwrap_or(from), stanza), options, takes);
    let limit = match stanza.kind {
        _ if state < QueueState::Full || options.conference(from.domain().as_str()).is_some() => {
            QueueState::Overfull
        }
        Kind::Message(MessageType::Chat | MessageType::Normal | MessageType::Headline) => QueueState::Full,
        _ => QueueState::Overfull,
    };
    if state >= limit { Err(journal::refusal()) } else { Ok(()) }
}

/// The writes of the event for a change of an account. They belong into the batch of the change.
pub fn account_change(
    host: &impl AccountEnvironment,
    account: &BareJid,
    change: accounts::Change<'_>,
) -> Vec<Write> {
    use accounts::Change::{AddKeys, Create, Disable, Mirror, Remove, SetLogins, SetPassword};
    let state = |is_disabled| if is_disabled { "disabled" } else { "enabled" };
    let change = match change {
        Create(_) | Mirror(_, None) => "created",
        SetPassword(..) => "password",
        Disable(is_disabled) => state(is_disabled),
        Mirror(new, Some(old)) if new.disabled != old.disabled => state(new.disabled),
        Remove => "removed",
        AddKeys(_) | SetLogins(..) | Mirror(..) => return vec![],
    };
    of_operation(host, EventKind::Account, account, || json!({ "change": change }))
}
