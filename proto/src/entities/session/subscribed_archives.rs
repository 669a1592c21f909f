//! The messages of [subscribed rooms](super::subscribed_rooms) in the user's own archive. A query
//! merges them by their ids with the entries of the account.
//!
//! Each room first gives a few messages. Only the rooms whose messages can still belong to the page
//! are asked again, so a page costs little more than one request to each room.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use jid::{BareJid, Jid};
use parking_lot::Mutex;

use super::Session;
use crate::entities::archive::{Entries, Merged, room_unavailable};
use crate::entities::hooks::Responder;
use crate::entities::machine::{Env, Step, Then};
use crate::model::archive::imported;
use crate::model::mucsub::{self, Batch, Read};
use crate::model::site::Location;
use crate::ns;
use crate::stanza::{IqType, Stanza, StanzaError};
use crate::store::Page;

/// The number of rooms that one query asks at a time.
const ROOMS_AT_ONCE: usize = 32;
/// The smallest number of messages in a request.
const MESSAGES_MIN: usize = 4;
/// The time limit for the answer of a room.
const ROOM_TIMEOUT: Duration = Duration::from_secs(10);

/// A page that is being merged.
struct Merge {
    page: Page,
    entries: Entries,
    /// The rooms that can have further messages, each with its next request.
    rooms: Vec<(BareJid, Read)>,
    /// The rooms that a repeated query would probably lack too.
    missing: BTreeSet<BareJid>,
    has_failed: bool,
    then: Then<Session, Result<Merged, StanzaError>>,
}

impl Merge {
    /// Drops the entries and the rooms that lie behind a full page. Entries of two archives can
    /// have the same id, and stay together.
    fn trim(&mut self) {
        let Page { limit, newest, .. } = self.page;
        let rank = |id: u64| if newest { !id } else { id };
        self.entries.sort_by_key(|(id, _)| rank(*id));

        let last = self.entries.get(limit.saturating_sub(1));
        if let Some(last) = last.map(|(id, _)| rank(*id)) {
            self.entries.retain(|(id, _)| rank(*id) <= last);
            self.rooms.retain(|(_, read)| {
                let reached = if newest { read.before } else { read.after };
                reached.is_none_or(|id| rank(id) < last)
            });
        }
    }

    /// Asks the next rooms, or ends the merge.
    fn run(mut self, session: &mut Session, step: &mut Step<'_, Session>) {
        // An incomplete page would make the client skip messages for good.
        if self.has_failed {
            return (self.then)(session, Err(room_unavailable()), step);
        }

        self.trim();
        if self.rooms.is_empty() {
            self.entries.sort_by_key(|(id, _)| *id);
            return (self.then)(session, Ok((self.entries, self.missing)), step);
        }

        let count = self.rooms.len().min(ROOMS_AT_ONCE);
        let rooms: Vec<_> = self.rooms.drain(..count).collect();
        session.charge_work(count as u64, step);
        let merge = Arc::new(Mutex::new(self));
        for (room, read) in rooms {
            let merge = merge.clone();
            let request = mucsub::pack("read", &read);
            let to = Jid::from(room.clone());
            let then = move |session: &mut Session,
                             answer: Option<&Stanza>,
                             step: &mut Step<'_, Session>| {
                merge.lock().add((room, read), answer, session, step);
                Self::run_if_last(merge, session, step);
            };
            session.request_within(ROOM_TIMEOUT, IqType::Get, to, &request, step, then);
        }
        Self::run_if_last(merge, session, step);
    }

    fn run_if_last(merge: Arc<Mutex<Self>>, session: &mut Session, step: &mut Step<'_, Session>) {
        if let Some(merge) = Arc::into_inner(merge) {
            merge.into_inner().run(session, step);
        }
    }

    /// Handles an error or a missing answer. A room that is gone or forbidden has no messages.
    fn fail(&mut self, room: BareJid, answer: Option<&Stanza>, env: &Env<'_>) {
        let error = answer.and_then(|it| it.child("error", ns::CLIENT));
        let has = |name: &str| {
            error
                .as_ref()
                .is_some_and(|it| it.has_child(name, ns::STANZAS))
        };
        if has("item-not-found") || has("forbidden") {
            return;
        }

        let is_temporary = error.is_none_or(|it| it.attr("type") == Some("wait"));
        match env.options.location(&room) {
            _ if !is_temporary => {}
            // The link can stay cut for hours, and the other rooms there would time out too.
            site @ Location::At(_) => {
                let is_there = |it: &mut (BareJid, Read)| env.options.location(&it.0) == site;
                let others = self.rooms.extract_if(.., is_there);
                self.missing.extend(others.map(|it| it.0));
            }
            Location::Here | Location::Moving => self.has_failed = true,
        }
        self.missing.insert(room);
    }

    /// Takes the answer of a room.
    fn add(
        &mut self,
        (room, mut read): (BareJid, Read),
        answer: Option<&Stanza>,
        session: &Session,
        env: &Env<'_>,
    ) {
        let Some(batch) = answer.and_then(|it| mucsub::unpack::<Batch>(it, "batch")) else {
            return self.fail(room, answer, env);
        };

        for message in batch.messages {
            let wrapper = Stanza::parse(message.xml.as_bytes()).ok();
            let wrapper = wrapper.filter(|it| !env.features.withholds(session, it, env));
            if let Some(mut wrapper) = wrapper {
                let id = message.id;
                imported::mark(
                    &mut wrapper,
                    &session.address,
                    id,
                    &id.to_string(),
                    message.at,
                );
                self.entries.push((id, wrapper.to_xml()));
            }
        }

        if batch.next.is_some() {
            if read.newest {
                read.before = batch.next;
            } else {
                read.after = batch.next;
            }
            read.limit = (read.limit * 2).min(self.page.limit);
            self.rooms.push((room, read));
        }
    }
}

impl Session {
    /// The rooms whose messages can match a query.
    pub(super) fn archived_rooms(
        &self,
        with: Option<&Jid>,
        after: Option<u64>,
        env: &Env<'_>,
    ) -> Vec<BareJid> {
        let rooms = self.room_records().filter(|(room, record)| {
            with.is_none_or(|with| with.as_str() == room.as_str())
                && after.is_none_or(|after| !record.ends_by(after))
                && env.options.conference(room.domain().as_str()).is_some()
                && !env.features.hides_presence(self, room)
        });
        rooms.map(|(room, _)| room.clone()).collect()
    }

    /// Merges the messages of these rooms into a page of the account's own entries.
    pub(super) fn merge_rooms(
        &mut self,
        rooms: Vec<BareJid>,
        (page, entries): (Page, Entries),
        step: &mut Step<'_, Self>,
        then: Then<Self, Result<Merged, StanzaError>>,
    ) {
        let share = 2 * page.limit / rooms.len().max(1);
        let read = Read {
            limit: share.max(MESSAGES_MIN).min(page.limit),
            ..Read::of(&page)
        };
        let merge = Merge {
            page,
            entries,
            rooms: rooms.into_iter().map(|it| (it, read.clone())).collect(),
            missing: BTreeSet::new(),
            has_failed: false,
            then,
        };
        merge.run(self, step);
    }
}
