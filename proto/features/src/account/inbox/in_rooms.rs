//! A room counts the unread messages of a user from the end of its archive. All users whom the
//! delivery rules treat alike share one summary of that end.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use jid::Jid;
use muster_proto::archive::{self, Archiving, HISTORY};
use muster_proto::hooks::{Hooks, IqAnswer, RoomCx, RoomHookPoint};
use muster_proto::machine::{ClusterTime, Env, Step};
use muster_proto::room::Room;
use muster_proto::stanza::{Condition, IqType, Stanza, StanzaError};
use muster_proto::store::Page;
use muster_proto::xml::{Build, el};
use muster_proto::{author, codecs, ns};
use parking_lot::Mutex;

use super::conversation::{Conversation, Hash, Update, UpdateKind, hash};
use super::index::busy;

/// The count of a room stops at this number.
const UNREAD_MAX: usize = 100;
/// A scan ends after this number of entries, because a room can also archive markers and reactions.
const SCANNED_MAX: usize = 2_000;
/// The number of requests that can wait for a scan. Further ones get an error.
const WAITING_MAX: usize = 10_000;
/// A room reads its archive again after this time, because retention and
/// administrators remove messages.
const CACHE_LIFETIME: Duration = Duration::from_secs(60);

/// See [`Room::reader_class`].
type Class = (u64, u64);

/// The summary of each class that has asked recently.
#[derive(Clone, Debug, Default)]
struct Summaries(BTreeMap<Class, Summary>);

/// A message, a correction or a tombstone.
#[derive(Clone, Copy, Debug)]
struct Entry {
    update: Update,
    /// A wall hides it from the class, except from its author.
    is_hidden: bool,
    /// The date in milliseconds.
    at: u64,
    /// The [`covering`] addresses of the author in the room, and of the real author.
    occupant: [Hash; 3],
    real: [Hash; 3],
    was_anonymous: bool,
}

/// The blocks of a subscriber: the end of each, by the hash of its address and its start.
struct Blocks(BTreeMap<(Hash, u64), u64>);

impl Blocks {
    fn parse(text: &str) -> Self {
        let block = |text: &str| {
            let (address, time) = text.split_once(',')?;
            let (start, end) = time.split_once(',')?;
            Some((
                (address.parse().ok()?, start.parse().ok()?),
                end.parse().ok()?,
            ))
        };
        Self(text.split(' ').filter_map(block).collect())
    }

    /// Whether one of the addresses was blocked at that date.
    fn cover(&self, addresses: [Hash; 3], at: u64) -> bool {
        addresses.into_iter().any(|address| {
            let mut begun = self.0.range((address, 0)..=(address, at));
            begun.next_back().is_some_and(|(_, end)| at < *end)
        })
    }
}

/// The hashes of the addresses whose block covers this one: the full one, the bare one, the domain.
fn covering(address: &str) -> [Hash; 3] {
    let bare = address.split_once('/').map_or(address, |it| it.0);
    let domain = bare.split_once('@').map_or(bare, |it| it.1);
    [address, bare, domain].map(hash)
}

/// The end of the archive.
#[derive(Clone, Debug, Default)]
struct Summary {
    /// Newest first.
    updates: Vec<Entry>,
    /// The summary includes the archive up to this id.
    cursor: u64,
    /// `None`: the archive has changed before the cursor.
    valid_until: Option<ClusterTime>,
    /// The requests that wait for the next scan. The running scan owns them.
    waiting: Weak<Mutex<Vec<Stanza>>>,
}

impl Summary {
    /// The summary of a class. A new one removes those that have expired.
    fn of(class: Class, room: &mut Room, now: ClusterTime) -> &mut Self {
        let all = &mut room.transient.value::<Summaries>().0;
        if !all.contains_key(&class) {
            all.retain(|_, it| it.is_valid(now) || it.waiting.strong_count() > 0);
        }
        all.entry(class).or_default()
    }

    fn is_valid(&self, now: ClusterTime) -> bool {
        self.valid_until.is_some_and(|until| until > now)
    }
}

pub(super) fn register(hooks: &mut Hooks) {
    hooks.room_iq(IqType::Get, ns::CONVERSATIONS, "count", |cx, iq| {
        count(cx, iq).into()
    });
    for point in [
        RoomHookPoint::Replaced,
        RoomHookPoint::Configured,
        RoomHookPoint::Destroying,
    ] {
        hooks.on_room(point, |cx, _| {
            let all = cx.room.transient.existing::<Summaries>();
            for summary in all.into_iter().flat_map(|it| it.0.values_mut()) {
                summary.valid_until = None;
            }
        });
    }
}

fn count(cx: &mut RoomCx<'_, '_>, iq: &Stanza) -> Result<IqAnswer, StanzaError> {
    cx.room.may_read(iq, cx.step)?;
    let reader = iq.from.clone().ok_or(Condition::BadRequest)?;
    let class = cx.room.reader_class(&reader, cx.step);

    match Summary::of(class, cx.room, cx.step.now).waiting.upgrade() {
        Some(waiting) if waiting.lock().len() >= WAITING_MAX => return Err(busy()),
        Some(waiting) => waiting.lock().push(iq.clone()),
        None => Scan::start(class, reader, vec![iq.clone()], cx.room, cx.step),
    }
    Ok(IqAnswer::Deferred)
}

/// Reads the archive backwards, from its end to the cursor of the summary.
struct Scan {
    class: Class,
    /// Any reader of the class.
    reader: Jid,
    requests: Vec<Stanza>,
    waiting: Arc<Mutex<Vec<Stanza>>>,
    updates: Vec<Entry>,
    scanned: usize,
    /// The ids of the cursor and of the newest entry.
    range: (u64, u64),
}

impl Scan {
    fn start(
        class: Class,
        reader: Jid,
        requests: Vec<Stanza>,
        room: &mut Room,
        step: &mut Step<'_, Room>,
    ) {
        let end = room.newest_message_id();
        let summary = Summary::of(class, room, step.now);
        if !summary.is_valid(step.now) {
            *summary = Summary {
                valid_until: Some(step.now.after(CACHE_LIFETIME)),
                ..Summary::default()
            };
        }
        let scan = Self {
            class,
            reader,
            requests,
            waiting: Arc::default(),
            updates: vec![],
            scanned: 0,
            range: (summary.cursor, end),
        };
        summary.waiting = Arc::downgrade(&scan.waiting);
        scan.read_before(end + 1, room, step);
    }

    fn read_before(mut self, before: u64, room: &mut Room, step: &mut Step<'_, Room>) {
        let cursor = self.range.0;
        if before <= cursor + 1 || self.scanned >= SCANNED_MAX || needed(&self.updates).is_some() {
            return self.finish(Ok(()), room, step);
        }
        // The page includes the entry at the cursor, which ends the scan.
        let page = Page {
            after: cursor.checked_sub(1),
            before: Some(before),
            limit: UNREAD_MAX,
            newest: true,
        };
        room.read_archive(page, step, move |room, entries, step| match entries {
            Ok(entries) => {
                let new = entries.iter().rev().filter(|(id, _)| *id > cursor);
                let new = new.filter_map(|(id, xml)| entry_of(room, *id, xml, &self.reader, step));
                self.updates.extend(new);
                self.scanned += entries.len();
                self.read_before(entries.first().map_or(0, |(id, _)| *id), room, step);
            }
            Err(error) => self.finish(Err(error), room, step),
        });
    }

    fn finish(self, result: Result<(), StanzaError>, room: &mut Room, step: &mut Step<'_, Room>) {
        if result.is_ok() {
            let summary = Summary::of(self.class, room, step.now);
            summary.updates.splice(..0, self.updates);
            summary
                .updates
                .truncate(needed(&summary.updates).unwrap_or(SCANNED_MAX));
            summary.cursor = self.range.1;
        }
        for iq in self.requests {
            match result.clone().and_then(|()| room.may_read(&iq, step)) {
                Ok(()) => answer(iq, self.class, room, step),
                Err(error) => step.refuse(&iq, error),
            }
        }
        let waiting = std::mem::take(&mut *self.waiting.lock());
        if !waiting.is_empty() {
            Self::start(self.class, self.reader, waiting, room, step);
        }
    }
}

/// The number of updates that contain [`UNREAD_MAX`] visible messages, if there are so many.
fn needed(updates: &[Entry]) -> Option<usize> {
    let mut messages = updates
        .iter()
        .enumerate()
        .filter(|(_, it)| !it.is_hidden && matches!(it.update.kind, UpdateKind::Message(_)));
    messages.nth(UNREAD_MAX - 1).map(|(at, _)| at + 1)
}

/// Retractions and markers are left out, because the archive has tombstones and the
/// account has the position.
fn entry_of(room: &Room, id: u64, xml: &[u8], reader: &Jid, env: &Env<'_>) -> Option<Entry> {
    let message = codecs::examined(&HISTORY, &room.address, id, xml)?;
    let kind = UpdateKind::of(&message)
        .filter(|kind| !matches!(kind, UpdateKind::Retraction(_) | UpdateKind::Displayed(_)))?;
    let author = author_of(&message).unwrap_or_default();
    let update = Update {
        id,
        author: hash(author.split('/').next().unwrap_or_default()),
        kind,
    };
    let is_hidden = room.hides_message(|| message.child("x", ns::MUC_USER), reader, env);
    Some(Entry {
        update,
        is_hidden,
        at: archive::imported::date_of(id, xml, room.address.as_str()).0,
        occupant: covering(message.from.as_ref().map_or("", |it| it.as_str())),
        real: covering(&author),
        was_anonymous: message.tags("status").next().is_some(),
    })
}

/// The real author of an archived message. The room's own spelling needs no tree.
fn author_of(message: &Stanza) -> Option<Cow<'_, str>> {
    const BEFORE_ITEM: &[u8] = b"<x xmlns='http://jabber.org/protocol/muc#user'><item";

    let mut items = message.tags("item");
    let item = items.next()?;
    let is_usual = message.inner[..message.inner.len() - item.len()].ends_with(BEFORE_ITEM);
    if is_usual
        && items.next().is_none()
        && let Some(author) = archive::attribute(item, "jid")
    {
        return Some(author);
    }

    let x = message.child("x", ns::MUC_USER)?;
    Some(
        x.get_child("item", ns::MUC_USER)?
            .attr("jid")?
            .to_owned()
            .into(),
    )
}

fn answer(iq: Stanza, class: Class, room: &mut Room, step: &mut Step<'_, Room>) {
    let (Some(request), Some(from)) = (iq.child("count", ns::CONVERSATIONS), &iq.from) else {
        return;
    };
    let read = request
        .attr("read")
        .and_then(|id| id.parse().ok())
        .unwrap_or_default();
    let mut conversation = Conversation::with_position(read);
    let user = hash(from.as_bare_str());

    let blocks = Blocks::parse(request.attr("blocks").unwrap_or_default());
    // The count must not tell who has written under a nickname.
    let reveals = [false, true].map(|it| room.reveals_author(&from.to_bare(), it));
    let is_blocked = |it: &Entry| {
        blocks.cover(it.occupant, it.at)
            || reveals[usize::from(it.was_anonymous)] && blocks.cover(it.real, it.at)
    };
    let entries = Summary::of(class, room, step.now).updates.iter().rev();
    for entry in entries.filter(|it| it.update.author == user || !it.is_hidden && !is_blocked(it)) {
        conversation.apply(entry.update, user);
    }
    let id = conversation.shown;
    let counted = el("counted", ns::CONVERSATIONS)
        .with("last", conversation.last.to_string())
        .with("shown", id.to_string())
        .with("unread", conversation.unread().to_string());
    if id == 0 || request.attr("message").is_none() {
        return send_count(iq.result((id > 0).then_some(&counted)), room, step);
    }
    room.read_archive(super::only(id), step, move |room, entries, step| {
        let entry = match room.may_read(&iq, step).and(entries) {
            Ok(mut entries) => entries.pop(),
            Err(error) => return step.refuse(&iq, error),
        };
        let result = entry
            .and_then(|(_, xml)| codecs::element(&HISTORY, &room.address, id, &xml))
            .map(|mut message| {
                room.redact(&iq, &mut message, step);
                archive::result(room.address.as_str(), id, Some(message))
            });
        send_count(iq.result(Some(&counted.children_of(result))), room, step);
    });
}

fn send_count(mut result: Stanza, room: &Room, step: &mut Step<'_, Room>) {
    let inviter = result
        .to
        .as_ref()
        .and_then(|to| room.inviter_of(&to.to_bare(), step));
    for inviter in inviter.iter() {
        author::add_inviter(&mut result, inviter);
    }
    step.route(result);
}
