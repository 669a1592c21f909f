//! The events of rooms.

use jid::{BareJid, Jid};
use serde_json::{Value, json};

use super::{EventKind, Receiver, journal, write};
use crate::entities::machine::{Env, Machine, Step};
use crate::entities::room::affiliations::Affiliation;
use crate::entities::room::occupants::{Occupant, Occupants};
use crate::entities::room::{Change, Room};
use crate::model::events::{backlog, message, occupancy, texts};
use crate::stanza::{Facts, Kind, MessageType, PresenceType, Stanza, StanzaError};
use crate::store::QueueState;

/// The state of the queues for a stanza to a room. The records of hosts count for the room itself.
pub(crate) fn queue_state(room: &Room, stanza: &Stanza, env: &Env<'_>) -> QueueState {
    use EventKind::{Affiliation, Joined, Left, RoomMessage, RoomPrivateMessage};
    let Some(from) = stanza
        .from
        .as_ref()
        .filter(|_| backlog::has_full(env.options))
    else {
        return QueueState::Normal;
    };
    let is_mediated =
        stanza.facts.contains(Facts::MUC_USER) && stanza.to.as_ref().is_some_and(Jid::is_bare);
    let takes = |it: &Receiver| match stanza.kind {
        Kind::Message(MessageType::Groupchat) => it.has_any(&[RoomMessage]) && it.takes(stanza),
        // An invitation can grant a membership.
        Kind::Message(_) if is_mediated => it.has_any(&[RoomPrivateMessage, Affiliation]),
        Kind::Message(_) => it.has_any(&[RoomPrivateMessage]) && it.takes(stanza),
        _ => it.has_any(&[Joined, Left, Affiliation, EventKind::Text]),
    };
    let filter = |it: &Receiver| it.covers(&room.address, env.options) && takes(it);
    let state =
        |sender: &Jid| backlog::state_of(sender.as_bare_str(), Some(stanza), env.options, filter);
    state(from).max(match room.sender(stanza) {
        Some(occupant) => copies_state(room, stanza, &occupant.jid, env),
        None if env.options.is_host_address(from) => state(&room.address),
        None => QueueState::Normal,
    })
}

/// The state of the queues for the events that occupants and members write about a message. They
/// see `shown` as its sender.
pub(crate) fn copies_state(room: &Room, stanza: &Stanza, shown: &Jid, env: &Env<'_>) -> QueueState {
    if !backlog::has_full(env.options) {
        return QueueState::Normal;
    }
    let is_private = stanza.kind != Kind::Message(MessageType::Groupchat);
    let filter = |it: &Receiver| {
        let covers = |address: &BareJid| it.covers(address, env.options);
        let is_recorded = is_private || it.journal_max.is_some() && !covers(&room.address);
        (it.has_any(&[EventKind::PushNeeded]) || it.has_any(&[EventKind::Message]) && is_recorded)
            && it.takes(stanza)
            && (room.occupants.iter().any(|one| covers(&one.user))
                || room.notified_members(env).into_iter().any(covers))
    };
    let state =
        |sender: &Jid| backlog::state_of(sender.as_str(), Some(stanza), env.options, filter);
    // A copy names the real sender to a user who may know it.
    let real = room.sender(stanza).map(|it| state(&it.shown().jid));
    state(shown).max(real.unwrap_or_default())
}

/// Writes an event of a room for the receivers that want it and pass `filter`.
pub(crate) fn emit(
    room: &mut Room,
    kind: EventKind,
    filter: impl Fn(&Receiver) -> bool,
    details: impl FnOnce(&Room) -> Value,
    step: &mut Step<'_, Room>,
) {
    if let Some(change) = write(
        kind,
        &room.address,
        &room.features,
        filter,
        || details(room),
        step,
    ) {
        room.commit(Change::Feature(change), step);
    }
}

/// Records the text of a presence or an IQ before the room handles it. A new nickname is a text.
///
/// # Errors
/// `resource-constraint`: the sender's share is overfull. An occupant can always leave, but then
/// without a text.
pub(crate) fn on_stanza(
    room: &mut Room,
    stanza: &mut Stanza,
    step: &mut Step<'_, Room>,
) -> Result<(), StanzaError> {
    let options = step.env.options;
    let is_wanted = |it: &Receiver| it.wants(EventKind::Text, &room.address, options);
    let is_available = stanza.kind == Kind::Presence(PresenceType::Available);
    // A stranger must not start a chain for each address of the service.
    let may_create = || {
        let host = |from: &Jid| options.host(from.domain().as_str());
        is_available && stanza.from.as_ref().and_then(host).is_some()
    };
    if !options.receivers.iter().any(is_wanted) || !(room.exists() || may_create()) {
        return Ok(());
    }

    let is_message = matches!(stanza.kind, Kind::Message(_));
    let is_renamed = |it: &Occupant| stanza.to.as_ref().is_some_and(|to| *to != it.jid);
    let has_text = if is_message {
        stanza.facts.only_chat_state() && texts::has_text(stanza)
    } else {
        is_available && room.sender(stanza).is_some_and(is_renamed)
            || texts::passes_text(stanza, stanza.to.as_ref())
    };
    if !has_text {
        return Ok(());
    }

    if queue_state(room, stanza, step) == QueueState::Overfull {
        if stanza.kind != Kind::Presence(PresenceType::Unavailable) {
            return Err(journal::refusal());
        }
        stanza.set_children([]);
    } else if !is_message {
        let details = |_: &Room| texts::details(stanza);
        emit(room, EventKind::Text, |_| true, details, step);
    }
    Ok(())
}

/// Writes the event of a message as occupants get it. Only a private message has a `recipient`.
pub(crate) fn on_message(
    room: &mut Room,
    said: &Stanza,
    archive_id: Option<u64>,
    recipient: Option<&BareJid>,
    step: &mut Step<'_, Room>,
) {
    let kind = if recipient.is_some() {
        EventKind::RoomPrivateMessage
    } else {
        EventKind::RoomMessage
    };
    let details = |room: &Room| {
        let mut details = message(said, archive_id);
        details["sender"] = json!(room.author_of(said).map(|author| author.user.as_str()));
        details["to"] = json!(recipient.map(|user| user.as_str()));
        details
    };
    emit(room, kind, |it| it.takes(said), details, step);
}

/// Writes the event of an invitation, or of its refusal, that the room sends for this user.
pub(crate) fn on_invitation(
    room: &mut Room,
    sent: &Stanza,
    sender: &Jid,
    step: &mut Step<'_, Room>,
) {
    let details = |_: &Room| {
        let mut details = message(sent, None);
        details["sender"] = sender.as_bare_str().into();
        details
    };
    emit(room, EventKind::RoomPrivateMessage, |_| true, details, step);
}

/// Writes the event of a new affiliation. `by` is the user who has changed it.
pub(crate) fn on_affiliation(
    room: &mut Room,
    user: &BareJid,
    affiliation: Affiliation,
    by: Option<&BareJid>,
    step: &mut Step<'_, Room>,
) {
    let sender = by.map(|it| it.as_str());
    let details = |_: &Room| json!({ "user": user.as_str(), "affiliation": affiliation.name(), "sender": sender });
    emit(room, EventKind::Affiliation, |_| true, details, step);
}

/// The events of a change that is not applied yet.
pub(crate) fn of_change(change: &Change, occupants: &Occupants) -> Vec<(EventKind, Value)> {
    let left = |occupant: &Occupant| {
        Vec::from_iter(
            occupant
                .sessions
                .iter()
                .map(|it| (EventKind::Left, occupancy(&occupant.jid, &it.jid))),
        )
    };
    match change {
        Change::Entered(occupant) => {
            let new = occupant
                .sessions
                .iter()
                .filter(|it| occupants.by_session(&it.jid).is_none());
            new.map(|it| (EventKind::Joined, occupancy(&occupant.jid, &it.jid)))
                .collect()
        }
        Change::Left(client) => Vec::from_iter(
            occupants
                .by_session(client)
                .map(|it| (EventKind::Left, occupancy(&it.jid, client))),
        ),
        Change::Destroyed => occupants.iter().flat_map(left).collect(),
        _ => vec![],
    }
}
