//! The messages of [subscribed rooms](super::subscribed_rooms) in the user's own archive. A query
//! merges them by their ids with the entries of the account.
//!
//! For the first page, each room gives a few messages. The answers also show where the next message
//! of each room lies. A [`Cursor`] keeps that, so later pages ask only the rooms that can have a
//! message on them.
//!
//! A client continues behind the end of a page, and never returns for a message that the page has
//! left out. So a query fails while a room is unavailable. Only a lasting error omits the room.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use jid::{BareJid, Jid};
use parking_lot::Mutex;

use super::Session;
use crate::entities::archive::{Entries, Merged};
use crate::entities::hooks::Responder;
use crate::entities::machine::{Env, Step, Then};
use crate::model::archive::imported;
use crate::model::mucsub::{self, Batch, Read};
use crate::model::site::Location;
use crate::ns;
use crate::stanza::{Condition, ErrorType, IqType, Kind, Stanza, StanzaError};
use crate::store::Page;

/// The number of rooms that one query asks at a time. The open requests of an account suffice for
/// all queries that a client runs at once.
const ROOMS_AT_ONCE: usize = 16;
/// The smallest number of messages in a request.
const MESSAGES_MIN: usize = 4;
/// The time limit for the answer of a room.
const ROOM_TIMEOUT: Duration = Duration::from_secs(10);
/// The cursors of an account. A further one replaces the oldest.
const CURSORS_MAX: usize = 4;

/// The place of an id in the order of a page. The same function turns a rank into its id.
fn rank(page: &Page, id: u64) -> u64 {
    if page.newest { !id } else { id }
}

/// The rank behind which a page begins.
fn start(page: &Page) -> u64 {
    let bound = if page.newest { page.before } else { page.after };
    bound.map_or(0, |id| rank(page, id))
}

/// The answers of the rooms for one page. Without a cursor, the next page only costs more.
#[derive(Clone, Debug, Default)]
struct Cursor {
    newest: bool,
    /// The page has the ranks behind `start`, up to `last`.
    start: u64,
    last: u64,
    /// For each room, the rank up to which it has no message behind `start`.
    empty_until: BTreeMap<BareJid, u64>,
}

/// The cursors of unfinished queries, oldest first.
#[derive(Clone, Debug, Default)]
struct Cursors(Vec<Cursor>);

impl Cursors {
    /// Removes the cursor of the page that this page continues.
    fn take(&mut self, page: &Page) -> Option<Cursor> {
        let start = start(page);
        let precedes =
            |it: &Cursor| it.newest == page.newest && it.start < start && start <= it.last;
        Some(self.0.remove(self.0.iter().position(precedes)?))
    }

    fn add(&mut self, cursor: Cursor) {
        if self.0.len() == CURSORS_MAX {
            self.0.remove(0);
        }
        self.0.push(cursor);
    }
}

/// A room that can have further messages for a page.
struct Source {
    room: BareJid,
    /// The rank behind which the next request begins.
    reached: u64,
    /// The number of messages in the next request.
    limit: usize,
    /// Whether the room has given a message for this page.
    has_given: bool,
}

/// A page that is being merged.
struct Merge {
    page: Page,
    entries: Entries,
    /// The rooms that are asked next.
    due: Vec<Source>,
    /// The rooms whose messages begin later than the page, nearest first.
    later: Vec<Source>,
    /// See [`Cursor::empty_until`].
    empty_until: BTreeMap<BareJid, u64>,
    /// The rooms that a repeated query would probably lack too.
    missing: BTreeSet<BareJid>,
    has_failed: bool,
    then: Then<Session, Result<Merged, StanzaError>>,
}

impl Merge {
    /// Drops the entries and the rooms that lie behind a full page, and returns its last rank.
    /// Entries of two archives can have the same id, and stay together.
    fn trim(&mut self) -> Option<u64> {
        let page = &self.page;
        self.entries.sort_by_key(|(id, _)| rank(page, *id));
        let (id, _) = self.entries.get(page.limit.saturating_sub(1))?;
        let last = rank(page, *id);

        self.entries.retain(|(id, _)| rank(page, *id) <= last);
        self.due.retain(|it| it.reached < last);
        self.later.retain(|it| it.reached < last);
        Some(last)
    }

    /// Asks the next rooms, or ends the merge.
    fn run(mut self, session: &mut Session, step: &mut Step<'_, Session>) {
        let last = self.trim();
        let sources = if self.due.is_empty() {
            &mut self.later
        } else {
            &mut self.due
        };
        let sources: Vec<_> = sources.drain(..sources.len().min(ROOMS_AT_ONCE)).collect();

        // A request would wait in the backlog for that site.
        let is_cut_off = |it: &Source| match step.options.location(&it.room) {
            Location::At(site) => step.options.sites.is_down(site),
            Location::Here | Location::Moving => false,
        };
        if self.has_failed || sources.iter().any(is_cut_off) {
            let text = "A room has not answered. Please repeat the query.";
            let error = Condition::ResourceConstraint.text(text);
            return (self.then)(session, Err(error.of_type(ErrorType::Wait)), step);
        }
        if sources.is_empty() {
            return self.finish(last, session, step);
        }

        session.charge_work(sources.len() as u64, step);
        let merge = Arc::new(Mutex::new(self));
        for source in sources {
            let merge = merge.clone();
            let request = mucsub::pack("read", &merge.lock().request(&source));
            let to = Jid::from(source.room.clone());
            let then = move |session: &mut Session,
                             answer: Option<&Stanza>,
                             step: &mut Step<'_, Session>| {
                merge.lock().add(source, answer, session, step);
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

    /// Ends the merge. `last` is the last rank of a full page, which another page can follow.
    fn finish(mut self, last: Option<u64>, session: &mut Session, step: &mut Step<'_, Session>) {
        // Queries for single rooms must not replace the cursors that save work.
        if let Some(last) = last.filter(|_| self.empty_until.len() > 1) {
            session.transient().value::<Cursors>().add(Cursor {
                newest: self.page.newest,
                start: start(&self.page),
                last,
                empty_until: self.empty_until,
            });
        }

        self.entries.sort_by_key(|(id, _)| *id);
        (self.then)(session, Ok((self.entries, self.missing)), step);
    }

    fn request(&self, source: &Source) -> Read {
        let mut read = Read::of(&self.page);
        let bound = Some(rank(&self.page, source.reached));
        if read.newest {
            read.before = bound;
        } else {
            read.after = bound;
        }
        read.limit = source.limit.min(read.limit);
        read
    }

    /// Handles a room that has given no batch. A room that is gone or forbidden has no messages.
    fn fail(&mut self, room: BareJid, answer: Option<&Stanza>) {
        // The user's block of an inviter has emptied the answer.
        if answer.is_some_and(|it| it.kind == Kind::Iq(IqType::Result)) {
            return;
        }

        let error = answer.and_then(|it| it.child("error", ns::CLIENT));
        let Some(error) = error.filter(|it| it.attr("type") != Some("wait")) else {
            self.has_failed = true;
            return;
        };
        let has = |name: &str| error.has_child(name, ns::STANZAS);
        if !has("item-not-found") && !has("forbidden") {
            self.missing.insert(room);
        }
    }

    /// The rank up to which an answer shows that its room has no messages.
    fn end_of_gap(&self, batch: &Batch) -> u64 {
        let page = &self.page;
        match (batch.messages.first(), batch.next) {
            (Some(first), _) => rank(page, first.id).saturating_sub(1),
            (None, Some(next)) => rank(page, next),
            (None, None) if page.newest => rank(page, page.after.unwrap_or(0)).saturating_sub(1),
            (None, None) => batch
                .end
                .min(page.before.unwrap_or(u64::MAX).saturating_sub(1)),
        }
    }

    /// Takes the answer of a room.
    fn add(&mut self, source: Source, answer: Option<&Stanza>, session: &Session, env: &Env<'_>) {
        let Some(batch) = answer.and_then(|it| mucsub::unpack::<Batch>(it, "batch")) else {
            return self.fail(source.room, answer);
        };

        if !source.has_given {
            let until = self.end_of_gap(&batch);
            self.empty_until.insert(source.room.clone(), until);
        }
        if let Some(next) = batch.next {
            self.due.push(Source {
                reached: rank(&self.page, next),
                limit: (source.limit * 2).min(self.page.limit),
                has_given: source.has_given || !batch.messages.is_empty(),
                ..source
            });
        }

        for message in batch.messages {
            let wrapper = Stanza::parse(message.xml.as_bytes()).ok();
            let wrapper =
                wrapper.filter(|it| !env.features.withheld_at(message.at, session, it, env));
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
        let start = start(&page);
        let cursors = self
            .transient()
            .existing::<Cursors>()
            .filter(|_| rooms.len() > 1);
        let cursor = cursors.and_then(|it| it.take(&page));
        let mut empty_until = cursor.unwrap_or_default().empty_until;
        empty_until.retain(|_, until| *until > start);

        let source = |room: BareJid| Source {
            reached: empty_until.get(&room).copied().unwrap_or(start),
            room,
            limit: MESSAGES_MIN,
            has_given: false,
        };
        let (mut due, mut later): (Vec<_>, Vec<_>) = rooms
            .into_iter()
            .map(source)
            .partition(|it| it.reached == start);
        later.sort_by_key(|it| it.reached);
        let share = 2 * page.limit / due.len().max(1);
        for source in &mut due {
            source.limit = share.max(MESSAGES_MIN);
        }

        let merge = Merge {
            page,
            entries,
            due,
            later,
            empty_until,
            missing: BTreeSet::new(),
            has_failed: false,
            then,
        };
        merge.run(self, step);
    }
}
