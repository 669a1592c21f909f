//! The messages of [subscribed rooms](super::subscribed_rooms) that no client has confirmed. The
//! account drops them, and reads them in the room again. So it keeps no text that the room could
//! remove meanwhile, and an occupant's messages do not end with its session.
//!
//! So a room keeps the messages of an ended subscription until the account *releases* it, when no
//! message can return any more.

use std::collections::{BTreeMap, BTreeSet};

use jid::BareJid;
use serde::{Deserialize, Serialize};

use super::offline::OFFLINE;
use super::subscribed_rooms::{Ids, SubscribedRoom};
use super::withdrawal::has_joined;
use super::{Change, Resource, Session};
use crate::base::codecs;
use crate::entities::hooks::{FeatureChange, State};
use crate::entities::machine::{Machine, SessionId, Step};
use crate::entities::sm_queue::UnackedStanza;
use crate::model::archive;
use crate::model::classify::classify;
use crate::stanza::{Facts, Kind, MessageType, Stanza};
use crate::store::Page;

/// The number of offline messages that an erasure reads at a time.
const ERASED_AT_ONCE: usize = 256;

/// The wrappers in the offline store, by their ids there. Each has its room, and the ids from the
/// message before it up to its own. If a crash loses this state, the wrappers return to their rooms
/// at the next delivery.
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

/// The rooms that the account releases when its clients have confirmed their messages.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Releasing(BTreeSet<BareJid>);

impl State for Releasing {
    /// `true` adds the room, and `false` removes it.
    type Change = (BareJid, bool);
    const NAME: &'static str = "rooms-releasing";
    const IS_TRANSIENT: bool = true;

    fn apply(&mut self, (room, is_added): Self::Change) {
        if is_added {
            self.0.insert(room);
        } else {
            self.0.remove(&room);
        }
    }
}

fn is_from(stanza: &Stanza, room: &BareJid) -> bool {
    let from = stanza.from.as_ref();
    from.is_some_and(|it| it.as_bare_str() == room.as_str())
}

impl Session {
    pub(super) fn set_releasing(
        &mut self,
        room: &BareJid,
        is_added: bool,
        step: &mut Step<'_, Self>,
    ) {
        let change = FeatureChange::new::<Releasing>(&(room.clone(), is_added));
        self.commit(Change::Feature(change), step);
    }

    /// Releases the rooms whose messages can no longer return. Each step ends with this call.
    pub(super) fn release_rooms(&mut self, step: &mut Step<'_, Self>) {
        // After a crash, any offline message can be a wrapper.
        let all = self.features.get::<Releasing>();
        let Some(Releasing(rooms)) = all.filter(|_| self.offline.is_empty()) else {
            return;
        };

        let rooms = rooms.iter();
        let due = rooms.filter(|room| self.queued_messages_of(room).next().is_none());
        for room in due.cloned().collect::<Vec<_>>() {
            self.set_releasing(&room, false, step);
            if let Some(id) = self
                .room_record(&room)
                .and_then(SubscribedRoom::due_release)
            {
                self.release_room(&room, id, step);
            }
        }
    }

    /// The ids of a room's messages that clients have not acknowledged.
    fn queued_messages_of(&self, room: &BareJid) -> impl Iterator<Item = u64> {
        let queued = self.resources.queues().flat_map(|it| &it.queue);
        let queued = queued.filter(move |it| is_from(&it.stanza, room));
        queued.filter_map(|it| Some(self.room_message(&it.stanza)?.1))
    }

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

    /// Removes and returns the records that `selects` picks by their offline id and their place.
    pub(super) fn forget_wrappers(
        &mut self,
        selects: impl Fn(u64, &(BareJid, Ids)) -> bool,
        step: &mut Step<'_, Self>,
    ) -> BTreeMap<u64, (BareJid, Ids)> {
        let all = self.features.get::<StoredWrappers>();
        let all = all.into_iter().flat_map(|it| &it.0);
        let selected = all.filter(|(id, it)| selects(**id, it));
        let selected: BTreeMap<_, _> = selected.map(|(id, it)| (*id, it.clone())).collect();

        if !selected.is_empty() {
            let ids = selected.keys().copied().collect();
            self.change_wrappers(&WrapperChange::Forgotten(ids), step);
        }
        selected
    }

    /// Erases the wrappers of a room in the offline store. `is_of_room` recognises those that have no
    /// record.
    pub fn erase_stored_wrappers(
        &mut self,
        room: &BareJid,
        is_of_room: fn(&BareJid, &Stanza) -> bool,
        step: &mut Step<'_, Self>,
    ) {
        let erased = self.forget_wrappers(|_, (of, _)| of == room, step);
        self.remove_offline(erased.into_keys(), step);

        if self.room_record(room).is_some() && !self.offline.is_empty() {
            let page = Page {
                before: Some(self.offline.id_last() + 1),
                limit: ERASED_AT_ONCE,
                ..Page::default()
            };
            self.erase_from_page(room.clone(), page, is_of_room, step);
        }
    }

    fn erase_from_page(
        &self,
        room: BareJid,
        mut page: Page,
        is_of_room: fn(&BareJid, &Stanza) -> bool,
        step: &mut Step<'_, Self>,
    ) {
        let query = OFFLINE.raw().page(&self.address, page.clone());
        step.query(query, move |session, reply, step| {
            // After a failure, the next delivery still drops these wrappers.
            let entries = reply.unwrap_or_default();
            let is_erased = |(id, xml): &&(u64, Vec<u8>)| {
                let message = codecs::stanza(&OFFLINE, &session.address, id, xml);
                message.is_some_and(|it| is_of_room(&room, &it))
            };
            let erased: Vec<_> = entries.iter().filter(is_erased).map(|it| it.0).collect();
            session.remove_offline(erased.into_iter(), step);

            if entries.len() == page.limit {
                page.after = entries.last().map(|it| it.0);
                session.erase_from_page(room, page, is_of_room, step);
            }
        });
    }

    /// Deletes the unconfirmed wrappers of messages that a room has removed. The room sends no
    /// retraction to a former subscriber.
    pub(super) fn remove_wrappers(
        &mut self,
        room: &BareJid,
        ids: &[u64],
        step: &mut Step<'_, Self>,
    ) {
        let stored = self.forget_wrappers(|_, (of, (_, id))| of == room && ids.contains(id), step);
        self.remove_offline(stored.into_keys(), step);

        // A wrapper has the id of its message.
        let is_removed = |it: &Stanza| {
            let id = it.id.as_deref().and_then(|id| id.parse().ok());
            it.kind == Kind::Message(MessageType::Normal)
                && it.facts.contains(Facts::PUBSUB_EVENT)
                && is_from(it, room)
                && id.is_some_and(|id: u64| ids.contains(&id))
        };
        let queues = self.resources.queues();
        if queues
            .flat_map(|it| &it.queue)
            .any(|it| is_removed(&it.stanza))
        {
            self.erase_queued(is_removed, step);
        }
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
            let is_inside = |client: &Resource| has_joined(client, &room);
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

    /// A disconnected client is no longer in a room, and loses the room's messages in its queue. The
    /// subscriber still needs them, unless another client is in the room.
    pub(super) fn return_withdrawn(
        &mut self,
        sid: SessionId,
        room: &BareJid,
        step: &mut Step<'_, Self>,
    ) {
        let has_them = |it: &Resource| it.sid != sid && has_joined(it, room);
        let Some((_, managed)) = self.resources.managed(sid) else {
            return;
        };
        if self.room_record(room).is_none()
            || managed.is_attached()
            || self.resources.iter().any(has_them)
        {
            return;
        }

        let queued = managed.queue.iter().map(|it| &it.stanza);
        let plain = queued
            .filter(|it| it.kind == Kind::Message(MessageType::Groupchat) && is_from(it, room));
        let ids: Vec<_> = plain
            .filter_map(|it| Some(self.room_message(it)?.1))
            .collect();
        let range = ids.first().zip(ids.last());
        let range = range.map(|(first, last)| (room.clone(), (first.saturating_sub(1), *last)));
        self.give_back(range.into_iter(), step);
    }

    /// The place of a wrapper in its room, if it has this offline id and a crash has lost its record.
    pub(super) fn forgotten_wrapper(
        &self,
        offline_id: u64,
        message: &Stanza,
    ) -> Option<(BareJid, Ids)> {
        let known = self.features.get::<StoredWrappers>();
        if known.is_some_and(|it| it.0.contains_key(&offline_id)) || !self.is_taken_wrapper(message)
        {
            return None;
        }

        let (room, id) = self.room_message(message)?;
        Some((room, (id.saturating_sub(1), id)))
    }

    /// Whether this is a wrapper that the account has taken from a subscribed room. An imported one
    /// has no authors.
    pub fn is_taken_wrapper(&self, stanza: &Stanza) -> bool {
        stanza.kind == Kind::Message(MessageType::Normal)
            && stanza.facts.contains(Facts::PUBSUB_EVENT | Facts::AUTHOR)
            && self.room_message(stanza).is_some()
    }

    /// Makes the account read these messages again, with one write for each room.
    pub(super) fn give_back(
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
        // A released room can end at any time.
        self.room_record(&room).filter(|it| !it.is_finished())?;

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
