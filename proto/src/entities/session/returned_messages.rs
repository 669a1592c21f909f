//! The messages of [subscribed rooms](super::subscribed_rooms) that no client has confirmed. The
//! account drops them, and reads them in the room again. So it keeps no text that the room could
//! remove meanwhile, and an occupant's messages do not end with its session.

use std::collections::BTreeMap;

use jid::BareJid;
use serde::{Deserialize, Serialize};

use super::subscribed_rooms::Ids;
use super::{Change, Resource, Session};
use crate::entities::hooks::{FeatureChange, State};
use crate::entities::machine::{Machine, Step};
use crate::entities::sm_queue::UnackedStanza;
use crate::model::archive;
use crate::model::classify::classify;
use crate::stanza::{Kind, MessageType, Stanza};

/// The wrappers in the offline store, by their ids there. Each has its room, and the ids from the
/// message before it up to its own. If a crash loses this state, the wrappers stay in that store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredWrappers(BTreeMap<u64, (BareJid, Ids)>);

#[derive(Serialize, Deserialize)]
pub(super) enum WrapperChange {
    Stored(BareJid, Vec<(u64, Ids)>),
    Forgotten(Vec<u64>),
}

impl State for StoredWrappers {
    type Change = WrapperChange;
    const NAME: &'static str = "stored-wrappers";
    const IS_TRANSIENT: bool = true;

    fn apply(&mut self, change: WrapperChange) {
        match change {
            WrapperChange::Stored(room, all) => {
                let entries = all.into_iter().map(|(id, ids)| (id, (room.clone(), ids)));
                self.0.extend(entries);
            }
            WrapperChange::Forgotten(ids) => {
                for id in ids {
                    self.0.remove(&id);
                }
            }
        }
    }
}

impl Session {
    fn change_wrappers(&mut self, change: &WrapperChange, step: &mut Step<'_, Self>) {
        let change = FeatureChange::new::<StoredWrappers>(change);
        self.commit(Change::Feature(change), step);
    }

    /// Records the wrappers that this step has added to the offline store.
    pub(super) fn note_wrappers(
        &mut self,
        room: &BareJid,
        stored: Vec<(u64, Ids)>,
        step: &mut Step<'_, Self>,
    ) {
        if !stored.is_empty() {
            self.change_wrappers(&WrapperChange::Stored(room.clone(), stored), step);
        }
    }

    /// Removes and returns the records that `selects` picks by their offline id and their room.
    pub(super) fn forget_wrappers(
        &mut self,
        selects: impl Fn(u64, &BareJid) -> bool,
        step: &mut Step<'_, Self>,
    ) -> BTreeMap<u64, (BareJid, Ids)> {
        let all = self.features.get::<StoredWrappers>();
        let all = all.into_iter().flat_map(|it| &it.0);
        let selected = all.filter(|(id, it)| selects(**id, &it.0));
        let selected: BTreeMap<_, _> = selected.map(|(id, it)| (*id, it.clone())).collect();

        if !selected.is_empty() {
            let ids = selected.keys().copied().collect();
            self.change_wrappers(&WrapperChange::Forgotten(ids), step);
        }
        selected
    }

    /// Erases the wrappers that the account has read in this room and not yet delivered.
    pub fn erase_stored_wrappers(&mut self, room: &BareJid, step: &mut Step<'_, Self>) {
        let erased = self.forget_wrappers(|_, of| of == room, step);
        self.remove_offline(erased.into_keys(), step);
    }

    /// Forgets the confirmed wrappers. Returns the waiting ones to their rooms if no client takes
    /// messages. Each step ends with this call.
    pub(super) fn return_stored_wrappers(&mut self, step: &mut Step<'_, Self>) {
        let wrappers = self.features.get::<StoredWrappers>();
        let Some(&first) = wrappers.and_then(|it| it.0.keys().next()) else {
            return;
        };

        let confirmed = self.offline.confirmed();
        if first <= confirmed {
            self.forget_wrappers(|id, _| id <= confirmed, step);
        }
        if !self.takes_messages() {
            let sent = self.offline.last_sent();
            let waiting = self.forget_wrappers(|id, _| id > sent, step);
            // The store takes the writes in order, so a crash between them loses nothing.
            self.give_back(waiting.values().cloned(), step);
            self.remove_offline(waiting.into_keys(), step);
        }
    }

    /// Takes the messages that the user still needs out of the queue of an ended session, and
    /// returns them to their rooms.
    pub(super) fn return_to_rooms(
        &mut self,
        queue: &mut Vec<UnackedStanza>,
        step: &mut Step<'_, Self>,
    ) {
        if self.room_records().next().is_none() {
            return;
        }

        let mut needed = BTreeMap::<(BareJid, u64), bool>::new();
        queue.retain(|queued| {
            let message = self.room_message(&queued.stanza);
            let Some((room, id)) = message
                .filter(|(room, id)| self.room_record(room).is_some_and(|it| it.has_taken(*id)))
            else {
                return true;
            };
            let is_inside = |client: &Resource| {
                let mut rooms = client.directed.iter();
                rooms.any(|it| it.as_bare_str() == room.as_str())
            };
            let is_needed = match queued.stanza.kind {
                Kind::Message(MessageType::Groupchat) => !self.resources.iter().any(is_inside),
                _ => self.needs_redelivery(queued),
            };

            *needed.entry((room, id)).or_default() |= is_needed;
            !is_needed
        });

        // The needed messages of a room form one range, unless a client has one between them.
        let messages = Vec::from_iter(needed);
        let runs =
            messages.chunk_by(|(a, a_needed), (b, b_needed)| a.0 == b.0 && a_needed == b_needed);
        let ranges = runs.filter_map(|run| {
            let (((room, first), is_needed), ((_, last), _)) = (run.first()?, run.last()?);
            is_needed.then(|| (room.clone(), (first.saturating_sub(1), *last)))
        });
        self.give_back(ranges, step);
    }

    /// Makes the account read these messages again, with one write for each room.
    fn give_back(
        &mut self,
        ranges: impl Iterator<Item = (BareJid, Ids)>,
        step: &mut Step<'_, Self>,
    ) {
        let mut by_room = BTreeMap::<BareJid, Vec<Ids>>::new();
        for (room, ids) in ranges {
            by_room.entry(room).or_default().push(ids);
        }

        for (room, ranges) in by_room {
            let Some(mut record) = self.room_record(&room).cloned() else {
                continue;
            };
            let mut newest = 0;
            for ids in ranges {
                record.give_back(ids);
                newest = ids.1.max(newest);
            }
            self.set_room(&room, Some(record), step);
            self.note_missed(&room, newest, step);
        }
    }

    /// The room and the id, if this is a wrapper or an occupant's message from a subscribed room.
    pub(super) fn room_message(&self, stanza: &Stanza) -> Option<(BareJid, u64)> {
        let room = stanza.from.as_ref()?.to_bare();
        // The room of a former subscription can end at any time.
        self.room_record(&room).filter(|it| it.end.is_none())?;

        let id = match stanza.kind {
            // A new occupant's history is older than the position.
            Kind::Message(MessageType::Groupchat) if !classify(stanza).is_room_history() => {
                archive::id_in(stanza, &room)?
            }
            // An ordinary wrapper has another id in the account's archive.
            Kind::Message(MessageType::Normal) => archive::id_in(stanza, &self.address)
                .filter(|id| stanza.id.as_deref() == Some(&id.to_string()))?,
            _ => return None,
        };
        Some((room, id))
    }
}
