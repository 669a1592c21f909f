//! The events of rooms.

use jid::{BareJid, Jid};
use serde_json::{Value, json};

use super::{EventKind, Receiver, backlog, message, occupancy, write};
use crate::machine::{Machine, Step};
use crate::options::Options;
use crate::room::affiliations::Affiliation;
use crate::room::occupants::{Occupant, Occupants};
use crate::room::{Change, Room};
use crate::stanza::{Kind, Stanza};
use crate::store::QueueState;

/// The state of the webhooks for a stanza to a room. The records of hosts count for the room itself.
pub(crate) fn queue_state(room: &Room, stanza: &Stanza, options: &Options) -> QueueState {
    let takes = |it: &Receiver| match stanza.kind {
        Kind::Message(_) => it.journal_max.is_some() || it.takes(stanza),
        _ => it.has_any(&[EventKind::Joined, EventKind::Left, EventKind::Affiliation]),
    };
    let state = |sender: &Jid| backlog::queue_state(&room.address, (sender, stanza), options, takes);
    match (&stanza.from, stanza.kind) {
        (Some(from), Kind::Presence(_) | Kind::Iq(_)) if !options.is_host_address(from) => state(from),
        (Some(from), Kind::Message(_)) if from.node().is_some() => {
            // The accounts of occupants record the messages of a room outside their journal.
            let is_recorded = |it: &Receiver| {
                takes(it)
                    && !it.covers(&room.address, options)
                    && room.occupants.iter().any(|one| it.covers(&one.user, options))
            };
            let occupant = options.receivers.first().and_then(|_| room.occupants.by_session(from));
            let inside = occupant.map(|it| backlog::state_of(&it.jid, stanza, options, is_recorded));
            state(from).max(inside.unwrap_or_default())
        }
        (from, _) => from.as_ref().map(state).unwrap_or_default().max(state(&room.address)),
    }
}

/// Writes an event of a room for the receivers that want it and pass `filter`.
pub(crate) fn emit(
    room: &mut Room,
    kind: EventKind,
    filter: impl Fn(&Receiver) -> bool,
    details: impl FnOnce(&Room) -> Value,
    step: &mut Step<'_, Room>,
) {
    if let Some(change) = write(kind, (&room.address, &room.features), filter, || details(room), step) {
        room.commit(Change::Feature(change), step);
    }
}

/// Writes the event of a message as occupants get it. Only a private message has a `recipient`.
pub(crate) fn on_message(
    room: &mut Room,
    said: &Stanza,
    archive_id: Option<u64>,
    recipient: Option<&BareJid>,
    step: &mut Step<'_, Room>,
) {
    let kind = if recipient.is_some() { EventKind::RoomPrivateMessage } else { EventKind::RoomMessage };
    let details = |room: &Room| {
        let mut details = message(said, archive_id);
        details["sender"] = json!(room.author_of(said).map(|author| author.user.as_str()));
        details["to"] = json!(recipient.map(|user| user.as_str()));
        details
    };
    emit(room, kind, |it| it.takes(said), details, step);
}

/// Writes the event of an invitation, or of its refusal, that the room sends for this user.
pub(crate) fn on_invitation(room: &mut Room, sent: &Stanza, sender: &Jid, step: &mut Step<'_, Room>) {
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
    let details =
        |_: &Room| json!({ "user": user.as_str(), "affiliation": affiliation.name(), "sender": sender });
    emit(room, EventKind::Affiliation, |_| true, details, step);
}

/// The events of a change that is not applied yet.
pub(crate) fn of_change(change: &Change, occupants: &Occupants) -> Vec<(EventKind, Value)> {
    let left = |occupant: &Occupant| {
        Vec::from_iter(
            occupant.sessions.iter().map(|it| (EventKind::Left, occupancy(&occupant.jid, &it.jid))),
        )
    };
    match change {
        Change::Entered(occupant) => {
            let new = occupant.sessions.iter().filter(|it| occupants.by_session(&it.jid).is_none());
            new.map(|it| (EventKind::Joined, occupancy(&occupant.jid, &it.jid))).collect()
        }
        Change::Left(client) => Vec::from_iter(
            occupants.by_session(client).map(|it| (EventKind::Left, occupancy(&it.jid, client))),
        ),
        Change::Destroyed => occupants.iter().flat_map(left).collect(),
        _ => vec![],
    }
}
