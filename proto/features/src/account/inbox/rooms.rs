//! Rooms as conversations. An account stores only its read positions, and asks each
//! room for the count.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use jid::{BareJid, Jid};
use minidom::Element;
use muster_proto::hooks::{Cx, Responder};
use muster_proto::machine::ClusterTime;
use muster_proto::ns;
use muster_proto::room::MEMBERSHIPS;
use muster_proto::session::Session;
use muster_proto::stanza::{Condition, ErrorType, IqType, Stanza, StanzaError};
use muster_proto::xml::{Build, el};

use super::conversation::hash;
use super::index::Snapshot;
use super::list::Entry;
use super::{Join, is_room, item_ids, query};
use crate::account::{blocking, sleep};

/// The number of rooms that one list asks at a time.
const CONCURRENT_MAX: usize = 64;
/// After this time, a list asks no further rooms and is incomplete.
const ALL_ROOMS_TIMEOUT: Duration = Duration::from_secs(6);
/// The time limit for the answer of a room.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The time for which notifications use the answer of a room that has sent the account nothing.
const CACHE_LIFETIME: Duration = Duration::from_secs(60);

/// `Ok(None)`: the room has no message that the user may read.
type RoomAnswer = Result<Option<Entry>, StanzaError>;

/// The answers of rooms, by room and with the read position of the request.
#[derive(Clone, Debug, Default)]
struct Cache {
    until: Option<ClusterTime>,
    answers: BTreeMap<BareJid, (u64, RoomAnswer)>,
    /// The number of room messages so far. An answer can lack a message that has arrived
    /// since its request.
    messages: u64,
}

/// The rooms of a user that have messages.
#[derive(Default)]
pub(super) struct Rooms {
    pub entries: Vec<Entry>,
    /// A room has not answered, or the memberships could not be read.
    pub has_failed: bool,
    /// The number of answers, including those without a message.
    pub count: u64,
    /// The rooms that are not asked yet, with their read positions.
    waiting: VecDeque<(BareJid, u64)>,
}

impl Rooms {
    fn add(&mut self, answer: RoomAnswer) {
        self.count += 1;
        self.has_failed |= answer.is_err();
        self.entries.extend(answer.ok().flatten());
    }
}

/// A room has sent a message, so its cached count is out of date.
pub(in crate::account) fn on_room_message(cx: &mut Cx<'_, '_>, message: &Stanza) {
    if let (Some(cache), Some(from)) = (cx.session.transient().existing::<Cache>(), &message.from) {
        cache.answers.remove(&from.to_bare());
        cache.messages += 1;
    }
}

/// Whether [`on_room_message`] must see the next message of this room.
pub(in crate::account) fn has_cached_count(session: &Session, room: &BareJid) -> bool {
    session
        .transient_ref()
        .get::<Cache>()
        .is_some_and(|cache| cache.answers.contains_key(room))
}

/// The rooms of this server that the user belongs to. Strangers can grant memberships,
/// so these come last.
fn candidates(cx: &Cx<'_, '_>, memberships: Vec<BareJid>) -> Vec<BareJid> {
    let session = &*cx.session;
    let mut seen = BTreeSet::new();
    let entered = session
        .resources
        .iter()
        .flat_map(|client| &client.directed)
        .map(Jid::to_bare);
    entered
        .chain(sleep::rooms(session).cloned())
        .chain(session.subscribed_rooms().map(|(room, _)| room.clone()))
        .chain(cx.step.options.groups.rooms_of(&session.address))
        .chain(item_ids(session, ns::BOOKMARKS).filter_map(|id| id.parse().ok()))
        .chain(memberships)
        .filter(|room| is_room(room, cx.step) && !session.hides_presence(room, cx.step))
        .filter(|room| seen.insert(room.clone()))
        .collect()
}

/// Asks all rooms of the user.
pub(super) fn ask_all(
    cx: &mut Cx<'_, '_>,
    snapshot: Snapshot,
    uses_cache: bool,
    then: impl FnOnce(&mut Cx<'_, '_>, Rooms) + Send + 'static,
) {
    query(
        MEMBERSHIPS.all_names(&cx.session.address),
        cx,
        move |cx, memberships| {
            let mut rooms = Rooms {
                has_failed: memberships.is_err(),
                ..Rooms::default()
            };
            let now = cx.step.now;
            let all = candidates(cx, memberships.unwrap_or_default());
            let cache = cx.session.transient().value::<Cache>();
            if !uses_cache || cache.until.is_none_or(|until| until <= now) {
                cache.until = Some(now.after(CACHE_LIFETIME));
                cache.answers = BTreeMap::new();
            }
            for room in all {
                let read = snapshot
                    .room_positions
                    .get(&room)
                    .copied()
                    .unwrap_or_default();
                match cache
                    .answers
                    .get(&room)
                    .filter(|(position, _)| *position == read)
                {
                    Some((_, answer)) => rooms.add(answer.clone()),
                    None => rooms.waiting.push_back((room, read)),
                }
            }
            let join = Join::new(rooms, then);
            let until = now.after(ALL_ROOMS_TIMEOUT);
            for _ in 0..CONCURRENT_MAX {
                ask_next(cx, join.clone(), uses_cache, until);
            }
            join.finish(cx, |_| {});
        },
    );
}

/// Asks the waiting rooms one after another, until none is left or the time is over.
fn ask_next(cx: &mut Cx<'_, '_>, join: Arc<Join<Rooms>>, uses_cache: bool, until: ClusterTime) {
    let next = join.0.lock().0.waiting.pop_front();
    let now = cx.step.now;
    let Some((room, read)) = next else {
        return join.finish(cx, |_| {});
    };
    if now >= until {
        return join.finish(cx, |rooms| rooms.has_failed = true);
    }
    let messages = cx.session.transient().value::<Cache>().messages;
    ask(cx, room.clone().into(), read, false, move |cx, answer| {
        // The account has too many open requests, so the next one would fail too.
        if answer.is_err() && cx.step.now == now {
            return join.finish(cx, |rooms| rooms.add(answer));
        }
        // A missing answer is cached too, so an unreachable room does not delay each notification.
        let cache = cx.session.transient().value::<Cache>();
        if uses_cache && (cache.messages == messages || answer.is_err()) {
            cache.answers.insert(room, (read, answer.clone()));
        }
        join.0.lock().0.add(answer);
        ask_next(cx, join, uses_cache, until);
    });
}

/// The blocks that a subscribed room applies to the count: a hash, a start and an end for each.
fn blocks(session: &Session, room: &Jid) -> Option<String> {
    if !session.gets_messages_of(&room.to_bare()) {
        return None;
    }

    let blocks: Vec<_> = blocking::blocked_times(session)
        .iter()
        .map(|(jid, time)| format!("{},{},{}", hash(jid.as_str()), time.start, time.end))
        .collect();
    (!blocks.is_empty()).then(|| blocks.join(" "))
}

/// Asks one room for its messages after the id `read`.
pub(super) fn ask(
    cx: &mut Cx<'_, '_>,
    room: Jid,
    read: u64,
    wants_message: bool,
    then: impl FnOnce(&mut Cx<'_, '_>, RoomAnswer) + Send + 'static,
) {
    let request = el("count", ns::CONVERSATIONS).with("read", read.to_string());
    let request = request.with_some("message", wants_message.then_some("true"));
    let request = request.with_some("blocks", blocks(cx.session, &room));
    let to = room.clone();
    cx.session.request_within(
        TIMEOUT,
        IqType::Get,
        to,
        &request,
        cx.step,
        move |session, answer, step| {
            let is_final = |it: &&Stanza| {
                it.child("error", ns::CLIENT)
                    .is_none_or(|it| it.attr("type") != Some("wait"))
            };
            let entry = match answer.filter(is_final) {
                Some(answer) => Ok(answer
                    .child("counted", ns::CONVERSATIONS)
                    .and_then(|it| entry_of(room, it))),
                None => Err(Condition::ResourceConstraint
                    .text("The room has not answered.")
                    .of_type(ErrorType::Wait)),
            };
            then(&mut Cx::of_account(session, step), entry);
        },
    );
}

fn entry_of(peer: Jid, mut answer: Element) -> Option<Entry> {
    let [last, shown, unread] =
        ["last", "shown", "unread"].map(|name| answer.attr(name)?.parse::<u64>().ok());
    let result = answer.remove_child("result", ns::MAM);
    Some(Entry {
        peer,
        last: last?,
        shown: shown?,
        unread: unread?,
        result,
    })
}
