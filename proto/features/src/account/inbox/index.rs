//! The stored index of an account's chats. It derives from the archive, and a refresh reads only
//! the entries after its cursor.
//!
//! A refresh collects the updates of many reads. One batch then stores the changed chats together
//! with the cursor and the totals. So each message counts once, also after a failover. A read
//! position that the archive does not show waits in [`PENDING`] for the next refresh.

use std::collections::BTreeMap;
use std::fmt::{self, Debug, Formatter};
use std::sync::{Arc, Weak};

use jid::{BareJid, Jid};
use muster_proto::archive::ARCHIVE;
use muster_proto::codecs;
use muster_proto::hooks::Cx;
use muster_proto::stanza::{Condition, ErrorType, StanzaError};
use muster_proto::store::{FieldRange, Page, Select, Write, table};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::conversation::{Conversation, Update, UpdateKind, hash};
use super::{is_room, peer_of, positions, query};

table! {
    /// The cursor and the totals. Without them, as after a restore, a refresh
    /// builds the index again.
    TOTALS: Document<Totals> = "conversation-totals", Codec::JSON,
    owner: Account, removal: Erase, moved: Yes, readers: None, damaged: Skip, backup: false, flags: [WithArchives];
    /// The chats, by peer.
    pub(super) CHATS: Map<str, Chat> = "conversations", Codec::JSON,
    owner: Account, removal: Erase, moved: Yes, readers: None, damaged: Skip, flags: [WithArchives];
    /// The order of the chats. A field is [`ALL`] or [`UNREAD`], and a [`sort_key`].
    pub(super) ORDER: Map<str, ()> = "conversation-order", Codec::EMPTY,
    owner: Account, removal: Erase, moved: Yes, readers: None, damaged: Skip, backup: false, flags: [WithArchives, Paged];
    /// Updates for the next refresh, with their peers. Applying one twice has no effect.
    PENDING: Map<str, (Jid, Update)> = "conversation-updates", Codec::JSON,
    owner: Account, removal: Erase, moved: Yes, readers: None, damaged: Skip, flags: [WithArchives];
    /// The id of the last read message in each room.
    ROOM_POSITIONS: Document<BTreeMap<BareJid, u64>> = "read-positions", Codec::JSON,
    owner: Account, removal: Erase, moved: Yes, readers: None, damaged: Skip, flags: [WithArchives]
}

/// The prefixes in [`ORDER`] of all chats, and of those with unread messages.
pub(super) const ALL: &str = "a";
pub(super) const UNREAD: &str = "u";
/// The number of entries in one read.
const BATCH: usize = 256;
/// The batches that a refresh reads or writes for a request, and for any other reason. An entity
/// cannot move meanwhile. The next refresh continues.
pub(super) const REQUEST_BATCHES_MAX: u32 = 512;
pub(super) const BACKGROUND_BATCHES_MAX: u32 = 8;
/// A refresh stores its updates when it has this number, or when their peers take this size.
const UPDATES_MAX: usize = 131_072;
const PEERS_BYTES_MAX: usize = 512 * 1024;
/// The size of a peer without its address.
const PEER_BYTES: usize = 32;
/// With more unread messages the stored chats are large, so a refresh changes few at a time.
const UNREAD_IN_MEMORY_MAX: u64 = 1_000_000;
/// The number of callers that can wait for the next refresh. Further ones get an error.
const WAITING_MAX: usize = 256;
/// An account keeps the newest read positions of rooms up to this size, which suffices for
/// about 30,000 rooms.
const ROOM_POSITIONS_BYTES_MAX: usize = 2 * 1024 * 1024;
/// The stored size of a read position without the address of its room.
const POSITION_BYTES: usize = 20;

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Totals {
    /// A random number for each build of the index. Only the read position of a chat
    /// outlasts its generation.
    generation: u64,
    /// The number of stored batches.
    version: u64,
    /// The index includes the archive up to this id.
    cursor: u64,
    pub conversations: u64,
    pub unread_conversations: u64,
    pub unread_messages: u64,
}

impl Totals {
    /// Adds a conversation with this number of unread messages. With the sign -1, removes it.
    pub fn add(&mut self, unread: u64, sign: i64) {
        self.conversations = self.conversations.saturating_add_signed(sign);
        self.unread_conversations = self
            .unread_conversations
            .saturating_add_signed(sign * i64::from(unread > 0));
        self.unread_messages = self
            .unread_messages
            .saturating_add_signed(sign * unread as i64);
    }
}

/// A conversation, with the generation and the version of the [`Totals`] that were stored with it.
#[derive(Serialize, Deserialize)]
pub(super) struct Chat {
    generation: u64,
    version: u64,
    pub conversation: Conversation,
}

/// The result of a refresh.
#[derive(Clone, Default)]
pub(super) struct Snapshot {
    pub totals: Totals,
    pub room_positions: BTreeMap<BareJid, u64>,
}

/// A text that sorts conversations from old to new. Clients get it as a cursor.
pub(super) fn sort_key(last: u64, peer: &str) -> String {
    format!("{last:016}-{peer}")
}

/// The parts of a [`sort_key`].
pub(super) fn split_key(key: &str) -> Option<(u64, &str)> {
    let (last, peer) = key.split_once('-')?;
    Some((last.parse().ok()?, peer))
}

/// The writes that accompany the erasure of an account's archive.
pub(crate) fn erasure_writes(account: &BareJid) -> [Write; 4] {
    [
        TOTALS.clear(account),
        CHATS.clear(account),
        ORDER.clear(account),
        PENDING.clear(account),
    ]
}

/// The number of erasures of the archive. The updates that a refresh has collected end with them.
#[derive(Clone, Debug, Default)]
struct Erasures(u64);

fn erasures(cx: &Cx<'_, '_>) -> u64 {
    let erasures = cx.session.transient_ref().get::<Erasures>();
    erasures.map_or(0, |it| it.0)
}

/// Ends a running refresh, because the account erases its archive.
pub(crate) fn on_erasure(cx: &mut Cx<'_, '_>) {
    cx.session.transient().value::<Erasures>().0 += 1;
}

/// The write that gives the next refresh an update by the user.
pub(super) fn pending_write(account: &BareJid, peer: Jid, id: u64, kind: UpdateKind) -> Write {
    let name = format!("{id} {kind:?} {peer}");
    PENDING.set(
        account,
        &name,
        &(
            peer,
            Update {
                id,
                author: hash(account.as_str()),
                kind,
            },
        ),
    )
}

/// Lets the next refresh build an inconsistent index again. Returns the error for
/// the present request.
pub(super) fn discard(cx: &mut Cx<'_, '_>) -> StanzaError {
    cx.step.persist(vec![TOTALS.clear(&cx.session.address)]);
    busy()
}

pub(super) fn busy() -> StanzaError {
    let text = "The list of conversations is being updated. Please try again.";
    Condition::ResourceConstraint
        .text(text)
        .of_type(ErrorType::Wait)
}

/// The number of batches for which a caller waits, and its continuation.
type Caller = (
    u32,
    Box<dyn FnOnce(&mut Cx<'_, '_>, Result<Snapshot, StanzaError>) + Send>,
);

/// The callers that wait for the next refresh. The running refresh owns them.
#[derive(Clone, Default)]
struct Waiting(Weak<Mutex<Vec<Caller>>>);

impl Debug for Waiting {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        formatter.write_str("Waiting")
    }
}

/// Continues when the index includes all earlier messages and read positions. An account runs one
/// refresh at a time.
pub(super) fn refresh(
    cx: &mut Cx<'_, '_>,
    batches_max: u32,
    then: impl FnOnce(&mut Cx<'_, '_>, Result<Snapshot, StanzaError>) + Send + 'static,
) {
    match cx.session.transient().value::<Waiting>().0.upgrade() {
        Some(waiting) if waiting.lock().len() >= WAITING_MAX => then(cx, Err(busy())),
        Some(waiting) => waiting.lock().push((batches_max, Box::new(then))),
        None => Refresh::start(cx, vec![(batches_max, Box::new(then))]),
    }
}

/// The updates that are not stored yet.
#[derive(Default)]
struct Updates {
    by_peer: BTreeMap<String, Vec<Update>>,
    count: usize,
    peers_bytes: usize,
}

impl Updates {
    fn push(&mut self, peer: &str, update: Update) {
        self.count += 1;
        if let Some(updates) = self.by_peer.get_mut(peer) {
            return updates.push(update);
        }
        self.peers_bytes += peer.len() + PEER_BYTES;
        self.by_peer.insert(peer.to_owned(), vec![update]);
    }

    fn is_full(&self, totals: &Totals) -> bool {
        self.count >= UPDATES_MAX
            || self.peers_bytes >= PEERS_BYTES_MAX
            || self.by_peer.len() >= BATCH && totals.unread_messages > UNREAD_IN_MEMORY_MAX
    }
}

#[derive(Default)]
struct Refresh {
    callers: Vec<Caller>,
    waiting: Arc<Mutex<Vec<Caller>>>,
    batches_left: u32,
    snapshot: Snapshot,
    pending: Vec<(String, (Jid, Update))>,
    /// The id of the last entry that this refresh reads.
    end: u64,
    updates: Updates,
    /// The value of [`Erasures`] at the start.
    erasures: u64,
}

type Next = fn(Refresh, &mut Cx<'_, '_>);

impl Refresh {
    fn start(cx: &mut Cx<'_, '_>, callers: Vec<Caller>) {
        let Some(batches_left) = callers.iter().map(|caller| caller.0).max() else {
            return;
        };
        let refresh = Self {
            callers,
            batches_left,
            erasures: erasures(cx),
            ..Self::default()
        };
        *cx.session.transient().value() = Waiting(Arc::downgrade(&refresh.waiting));
        refresh.read(
            TOTALS.get(&cx.session.address),
            cx,
            |mut refresh, totals, cx| {
                refresh.snapshot.totals = totals.unwrap_or(Totals {
                    generation: cx.step.random,
                    ..Totals::default()
                });
                if totals.is_some() {
                    return refresh.read_pending(cx);
                }
                refresh.read(
                    positions::published(cx.session),
                    cx,
                    |refresh, mut writes, cx| {
                        writes.push(ORDER.clear(&cx.session.address));
                        refresh.write(writes, cx, Self::read_pending);
                    },
                );
            },
        );
    }

    /// Reads the pending updates before it sets the end, so the index has their
    /// messages when they apply.
    fn read_pending(self, cx: &mut Cx<'_, '_>) {
        self.read(
            PENDING.all(&cx.session.address),
            cx,
            |mut refresh, pending, cx| {
                (refresh.pending, refresh.end) = (pending, cx.session.last_archive_id);
                // The cursor must not pass an entry whose write is being repeated.
                cx.step.persist_then(vec![], |session, step| {
                    refresh.read_archive(&mut Cx::of_account(session, step))
                });
            },
        );
    }

    fn read_archive(self, cx: &mut Cx<'_, '_>) {
        let cursor = self.snapshot.totals.cursor;
        if cursor >= self.end {
            return self.apply_pending(cx);
        }
        let page = Page {
            after: Some(cursor),
            before: Some(self.end + 1),
            limit: BATCH,
            newest: false,
        };
        self.read(
            ARCHIVE.raw().page(&cx.session.address, page),
            cx,
            |mut refresh, entries, cx| {
                refresh.snapshot.totals.cursor =
                    entries.get(BATCH - 1).map_or(refresh.end, |(id, _)| *id);
                for (peer, update) in entries
                    .iter()
                    .filter_map(|(id, xml)| update_of(cx, *id, xml))
                {
                    refresh.updates.push(peer.as_str(), update);
                }

                let totals = &refresh.snapshot.totals;
                let is_last = totals.cursor >= refresh.end || refresh.batches_left == 1;
                if is_last || refresh.updates.is_full(totals) {
                    return refresh.apply(vec![], cx, Self::read_archive);
                }
                refresh.batches_left -= 1;
                refresh.read_archive(cx);
            },
        );
    }

    fn apply_pending(self, cx: &mut Cx<'_, '_>) {
        self.read(
            ROOM_POSITIONS.get(&cx.session.address),
            cx,
            |mut refresh, rooms, cx| {
                let mut rooms = rooms.unwrap_or_default();
                let mut writes = vec![];
                for (name, (peer, update)) in std::mem::take(&mut refresh.pending) {
                    writes.push(PENDING.remove(&cx.session.address, &name));
                    if is_room(&peer, cx.step) {
                        let position = rooms.entry(peer.into_bare()).or_default();
                        *position = update.id.max(*position);
                    } else {
                        refresh.updates.push(peer.as_str(), update);
                    }
                }
                if refresh.updates.count < writes.len() {
                    let mut sorted = Vec::from_iter(rooms);
                    sorted.sort_by_key(|(_, id)| *id);
                    let mut bytes = 0;
                    let fits = |(room, _): &(BareJid, u64)| {
                        bytes += room.as_str().len() + POSITION_BYTES;
                        bytes <= ROOM_POSITIONS_BYTES_MAX
                    };
                    rooms = sorted.into_iter().rev().take_while(fits).collect();
                    writes.push(ROOM_POSITIONS.put(&cx.session.address, &rooms));
                }
                refresh.snapshot.room_positions = rooms;
                if writes.is_empty() {
                    refresh.remove_expired(1, cx)
                } else {
                    refresh.apply(writes, cx, |refresh, cx| refresh.remove_expired(1, cx))
                }
            },
        );
    }

    /// Removes those of the `limit` oldest chats whose last message the archive does
    /// not have any more.
    fn remove_expired(self, limit: usize, cx: &mut Cx<'_, '_>) {
        let first = ARCHIVE.size(
            &cx.session.address,
            Page {
                limit: 1,
                ..Page::default()
            },
        );
        self.read(first, cx, move |refresh, oldest, cx| {
            let range = FieldRange {
                prefix: ALL.into(),
                limit,
                ..FieldRange::default()
            };
            refresh.read(
                ORDER.names(&cx.session.address, range),
                cx,
                move |mut refresh, names, cx| {
                    let mut writes = vec![];
                    for name in &names {
                        let key = name.strip_prefix(ALL).and_then(split_key);
                        if let Some((id, peer)) =
                            key.filter(|(id, _)| oldest.entries == 0 || *id < oldest.first)
                        {
                            refresh.updates.push(
                                peer,
                                Update {
                                    id,
                                    author: 0,
                                    kind: UpdateKind::Expired,
                                },
                            );
                            writes.push(ORDER.remove(&cx.session.address, name));
                        }
                    }
                    if writes.is_empty() {
                        refresh.finish(Ok(()), cx)
                    } else {
                        refresh.apply(writes, cx, |refresh, cx| refresh.remove_expired(BATCH, cx))
                    }
                },
            );
        });
    }

    /// Applies the collected updates to their chats, and stores the result in one batch with
    /// `writes`.
    fn apply(self, writes: Vec<Write>, cx: &mut Cx<'_, '_>, next: Next) {
        if self.updates.by_peer.len() <= BATCH {
            return self.read_chats(writes, cx, next);
        }

        // The first build of an index need not look for each of its many chats.
        let count = CHATS.count(&cx.session.address);
        self.read(count, cx, move |refresh, count, cx| match count {
            0 => refresh.write_chats(BTreeMap::new(), writes, cx, next),
            _ => refresh.read_chats(writes, cx, next),
        });
    }

    fn read_chats(self, writes: Vec<Write>, cx: &mut Cx<'_, '_>, next: Next) {
        let chats = CHATS.get_many(&cx.session.address, self.updates.by_peer.keys());
        self.read(chats, cx, move |refresh, chats, cx| {
            refresh.write_chats(BTreeMap::from_iter(chats), writes, cx, next);
        });
    }

    fn write_chats(
        mut self,
        mut stored: BTreeMap<String, Chat>,
        mut writes: Vec<Write>,
        cx: &mut Cx<'_, '_>,
        next: Next,
    ) {
        let totals = &mut self.snapshot.totals;
        // A batch of the former owner has reached the store after this refresh has read the totals.
        let is_newer =
            |chat: &Chat| chat.generation == totals.generation && chat.version > totals.version;
        if stored.values().any(is_newer) {
            return self.finish(Err(discard(cx)), cx);
        }

        totals.version += 1;
        let account = &cx.session.address;
        for (peer, updates) in std::mem::take(&mut self.updates).by_peer {
            let chat = stored.remove(&peer);
            writes.extend(update_chat(account, &peer, chat, updates, totals));
        }
        self.write(writes, cx, next);
    }

    fn read<T: 'static>(
        self,
        select: Select<T>,
        cx: &mut Cx<'_, '_>,
        then: impl FnOnce(Self, T, &mut Cx<'_, '_>) + Send + 'static,
    ) {
        query(select, cx, |cx, reply| self.resume(reply, cx, then));
    }

    fn write(mut self, mut writes: Vec<Write>, cx: &mut Cx<'_, '_>, next: Next) {
        self.batches_left -= 1;
        writes.push(TOTALS.put(&cx.session.address, &self.snapshot.totals));
        cx.step.store(writes, move |session, reply, step| {
            self.resume(
                reply,
                &mut Cx::of_account(session, step),
                |refresh, (), cx| next(refresh, cx),
            );
        });
    }

    fn resume<T>(
        self,
        reply: Result<T, StanzaError>,
        cx: &mut Cx<'_, '_>,
        then: impl FnOnce(Self, T, &mut Cx<'_, '_>),
    ) {
        match reply {
            _ if !cx.session.exists => self.finish(Err(Condition::ItemNotFound.into()), cx),
            Err(error) => self.finish(Err(error), cx),
            Ok(_) if self.batches_left == 0 || self.erasures != erasures(cx) => {
                self.finish(Err(busy()), cx)
            }
            Ok(value) => then(self, value, cx),
        }
    }

    fn finish(self, result: Result<(), StanzaError>, cx: &mut Cx<'_, '_>) {
        let result = result.map(|()| self.snapshot);
        for (_, then) in self.callers {
            then(cx, result.clone());
        }
        let waiting = std::mem::take(&mut *self.waiting.lock());
        Self::start(cx, waiting);
    }
}

/// The peer and the meaning of an entry of the account's archive.
fn update_of(cx: &Cx<'_, '_>, id: u64, xml: &[u8]) -> Option<(Jid, Update)> {
    let message = codecs::examined(&ARCHIVE, &cx.session.address, id, xml)?;
    let kind = UpdateKind::of(&message)?;
    let peer = peer_of(cx, &message).filter(|peer| !is_room(peer, cx.step))?;
    let author = hash(message.from.as_ref()?.as_bare_str());
    Some((peer, Update { id, author, kind }))
}

/// Applies updates to one chat and to the totals. Returns the writes of the chat and of its
/// places in [`ORDER`].
fn update_chat(
    account: &BareJid,
    peer: &str,
    stored: Option<Chat>,
    updates: Vec<Update>,
    totals: &mut Totals,
) -> Vec<Write> {
    let Totals {
        generation,
        version,
        ..
    } = *totals;
    let mut conversation = match stored {
        Some(chat) if chat.generation == generation => chat.conversation,
        Some(chat) => Conversation::with_position(chat.conversation.read),
        None => Conversation::default(),
    };
    let mut count = |conversation: &Conversation, sign| -> Vec<String> {
        if conversation.last == 0 {
            return vec![];
        }
        totals.add(conversation.unread(), sign);
        let prefixes = [ALL]
            .into_iter()
            .chain((conversation.unread() > 0).then_some(UNREAD));
        prefixes
            .map(|prefix| prefix.to_owned() + &sort_key(conversation.last, peer))
            .collect()
    };
    let old = count(&conversation, -1);
    let user = hash(account.as_str());
    for update in updates {
        conversation.apply(update, user);
    }
    let new = count(&conversation, 1);
    let chat = (conversation.last > 0 || conversation.read > 0).then_some(Chat {
        generation,
        version,
        conversation,
    });
    let removed = old
        .iter()
        .filter(|name| !new.contains(name))
        .map(|name| ORDER.remove(account, name));
    let added = new
        .iter()
        .filter(|name| !old.contains(name))
        .map(|name| ORDER.set(account, name, &()));
    removed
        .chain(added)
        .chain([CHATS.set_or_remove(account, peer, chat.as_ref())])
        .collect()
}
