//! Finds all versions of a message in the archive of a room: the original and its
//! corrections (XEP-0308).
//!
//! A correction names an earlier message of its author. Some clients name the original, others the
//! previous correction. The archive has no index of these references, so the search reads back to
//! the original and then forward to the newest message.

use std::collections::{BTreeMap, VecDeque};

use jid::Jid;
use memchr::memmem;
use minidom::Element;
use muster_proto::archive::{HISTORY, imported, reading_points};
use muster_proto::hooks::RoomCx;
use muster_proto::machine::store_error;
use muster_proto::room::Room;
use muster_proto::room::archived::{Entries, no_such_message};
use muster_proto::stanza::{Stanza, StanzaError};
use muster_proto::store::Page;
use muster_proto::xml::{Build, el};
use muster_proto::{codecs, ns};

/// The namespace of corrections.
const CORRECT: &str = "urn:xmpp:message-correct:0";
/// Messages that are read at once.
const PAGE_SIZE: usize = 125;
/// Reads in each direction: 20,000 messages.
const READS_MAX: u32 = 160;

/// One archived message, without its content.
pub struct Version {
    /// The id in the archive.
    pub id: u64,
    /// The id that clients know. It differs for an imported message.
    pub stanza_id: String,
    /// The ids by which a correction can name it, each as a [`reference()`].
    pub names: Vec<String>,
    /// The message that it corrects, as a [`reference()`].
    pub corrects: Option<String>,
    /// The parts that its tombstone keeps. `None`: the message is a tombstone already, or a
    /// notice of the room.
    pub tombstone_base: Option<Stanza>,
}

/// The message that a user wants to remove.
#[derive(Clone)]
pub struct Target {
    /// Its id in the archive. Recent messages are also found by the ids that their
    /// authors gave them.
    pub id: String,
    /// The [`author`] that the message must have, unless a moderator asks.
    pub author: Option<String>,
    /// The user whose rate limit is charged for the search.
    pub requester: Jid,
}

/// The id in the archive of the named message, and all its versions, oldest first.
pub type SearchResult = Result<(u64, Vec<Version>), StanzaError>;
type Continuation = Box<dyn FnOnce(&mut RoomCx<'_, '_>, SearchResult) + Send>;

/// Identifies the author of a message across nicknames: the occupant id, or the name under
/// which the server wrote.
pub fn author(message: &Element) -> &str {
    let id = message
        .get_child("occupant-id", ns::OCCUPANT_ID)
        .and_then(|id| id.attr("id"));
    id.or(message.attr("from")).unwrap_or_default()
}

/// A hash of a message id and its author. Other authors can use the same id.
pub fn reference(room: &Room, author: &str, id: &str) -> String {
    room.digest(format!("{author}\n{id}").as_bytes())
}

/// The id that a correction names.
pub fn corrected(message: &Element) -> Option<&str> {
    message.get_child("replace", CORRECT)?.attr("id")
}

/// The ids that the author gave to a message.
fn own_ids(message: &Element) -> impl Iterator<Item = &str> {
    let origin = message
        .get_child("origin-id", ns::SID)
        .and_then(|id| id.attr("id"));
    message
        .attr("id")
        .into_iter()
        .chain(origin.filter(|id| message.attr("id") != Some(id)))
}

impl Version {
    fn of(room: &Room, id: u64, message: &Element) -> Self {
        let refer = |id: &str| reference(room, author(message), id);
        let is_ours = |child: &&Element| {
            child.is("stanza-id", ns::SID) && child.attr("by") == Some(room.address.as_str())
        };
        let stanza_id = message
            .children()
            .find(is_ours)
            .and_then(|child| child.attr("id"));
        let stanza_id = stanza_id.map_or_else(|| id.to_string(), str::to_owned);
        let names = own_ids(message)
            .map(refer)
            .chain([refer(&stanza_id)])
            .collect();
        Self {
            id,
            stanza_id,
            names,
            corrects: corrected(message).map(refer),
            tombstone_base: tombstone_base(room, message),
        }
    }
}

/// The head of a message and the elements that the room has added. A retraction loses its text, but
/// still names its target (§6).
fn tombstone_base(room: &Room, message: &Element) -> Option<Stanza> {
    let is_room = |address: Option<&str>| address == Some(room.address.as_str());
    let retract = message.get_child("retract", ns::RETRACT);
    if message.has_child("retracted", ns::RETRACT)
        || retract.is_some() && is_room(message.attr("from"))
    {
        return None;
    }
    let is_added = |child: &&Element| {
        child.is("stanza-id", ns::SID) && is_room(child.attr("by"))
            || child.is("occupant-id", ns::OCCUPANT_ID)
            || child.is("x", ns::MUC_USER)
    };
    let target = retract.and_then(|retract| retract.attr("id")?.parse::<u64>().ok());
    let retract = target.map(|id| el("retract", ns::RETRACT).with("id", id.to_string()));
    let mut remains = Stanza::from_element(message).ok()?;
    remains.set_children(message.children().filter(is_added).chain(&retract));
    Some(remains)
}

/// Continues with all versions of a message. For a recent message this needs no store.
pub fn find(
    cx: &mut RoomCx<'_, '_>,
    target: Target,
    then: impl FnOnce(&mut RoomCx<'_, '_>, SearchResult) + Send + 'static,
) {
    let id = target
        .id
        .parse::<u64>()
        .ok()
        .filter(|id| *id <= cx.room.newest_message_id());
    if id.is_some() || !cx.room.is_persistent() || by_own_id(cx.room, &target).is_some() {
        return find_entry(cx, id, target, then);
    }
    // An imported message has the id that the old server gave it.
    let query = imported::ARCHIVE_IDS.get(&cx.room.address, &target.id);
    cx.step.query(query, move |room, reply, step| {
        let cx = &mut RoomCx { room, step };
        match reply {
            Ok(Some((id, _))) => find_entry(cx, Some(id), target, then),
            Ok(None) => then(cx, Err(no_such_message())),
            Err(error) => then(cx, Err(store_error(&error))),
        }
    });
}

/// As [`find`], for a target whose entry is known.
fn find_entry(
    cx: &mut RoomCx<'_, '_>,
    id: Option<u64>,
    target: Target,
    then: impl FnOnce(&mut RoomCx<'_, '_>, SearchResult) + Send + 'static,
) {
    let start = move |cx: &mut RoomCx<'_, '_>, entries: Result<Entries, StanzaError>| {
        let named = entries.and_then(|mut entries| {
            let entry = entries.pop().filter(|(found, _)| Some(*found) == id);
            let archived = entry.and_then(|(id, xml)| {
                Some((id, codecs::element(&HISTORY, &cx.room.address, id, &xml)?))
            });
            let is_allowed = |(_, message): &(u64, Element)| {
                target
                    .author
                    .as_ref()
                    .is_none_or(|it| it == author(message))
            };
            archived
                .or_else(|| by_own_id(cx.room, &target))
                .filter(is_allowed)
                .ok_or_else(no_such_message)
        });
        let (id, message) = match named {
            Ok(named) => named,
            Err(error) => return then(cx, Err(error)),
        };
        let search = Search {
            requester: target.requester,
            author: author(&message).to_owned(),
            target_id: id,
            messages: [Version::of(cx.room, id, &message)].into(),
            read_range: (id, id),
            reads_left: (READS_MAX, READS_MAX),
            then: Box::new(then),
        };
        search.run(cx);
    };
    let Some(id) = id else {
        return start(cx, Ok(vec![]));
    };
    let page = Page {
        after: id.checked_sub(1),
        limit: 1,
        ..Page::default()
    };
    cx.room.read_archive(page, cx.step, |room, entries, step| {
        start(&mut RoomCx { room, step }, entries)
    });
}

/// The newest recent message that has this id from its author. An id that several authors have
/// used names nothing.
fn by_own_id(room: &Room, target: &Target) -> Option<(u64, Element)> {
    let may_have = |message: &Stanza| {
        message.id.as_deref() == Some(&target.id)
            || memmem::find(&message.inner, target.id.as_bytes()).is_some()
    };
    let recent = room
        .recent_messages()
        .rev()
        .filter(|entry| may_have(&entry.stanza));
    let mut found = recent
        .map(|entry| (entry.id, entry.stanza.to_element()))
        .filter(|(_, message)| {
            own_ids(message).any(|id| id == target.id)
                && target
                    .author
                    .as_ref()
                    .is_none_or(|it| it == author(message))
        });
    let newest = found.next()?;
    found
        .all(|(_, other)| author(&other) == author(&newest.1))
        .then_some(newest)
}

struct Search {
    requester: Jid,
    author: String,
    /// The id of the named message.
    target_id: u64,
    /// The author's messages that were read, oldest first.
    messages: VecDeque<Version>,
    /// The lowest and the highest id that were read.
    read_range: (u64, u64),
    /// The remaining reads of older and of newer messages.
    reads_left: (u32, u32),
    then: Continuation,
}

impl Search {
    /// For each message, the index of its first known version. The second value is that of
    /// the named message.
    fn originals(&self) -> (Vec<usize>, usize) {
        let mut by_name = BTreeMap::new();
        let mut originals = Vec::new();
        for (index, message) in self.messages.iter().enumerate() {
            let original = message
                .corrects
                .as_ref()
                .map_or(index, |name| *by_name.entry(name).or_insert(index));
            by_name.extend(message.names.iter().map(|name| (name, original)));
            originals.push(original);
        }
        let of_named = originals[self
            .messages
            .partition_point(|message| message.id < self.target_id)];
        (originals, of_named)
    }

    /// The newest messages are read last, so no correction arrives between the
    /// search and the removal.
    fn run(mut self, cx: &mut RoomCx<'_, '_>) {
        let newest = cx.room.newest_message_id();
        let mut page = Page {
            limit: PAGE_SIZE,
            ..Page::default()
        };
        if self.reads_left.0 > 0 && self.messages[self.originals().1].corrects.is_some() {
            self.reads_left.0 -= 1;
            (page.before, page.newest) = (Some(self.read_range.0), true);
        } else if self.reads_left.1 > 0 && self.read_range.1 < newest {
            self.reads_left = (0, self.reads_left.1 - 1);
            page.after = Some(self.read_range.1);
        } else {
            let (originals, wanted) = self.originals();
            let versions = self
                .messages
                .into_iter()
                .zip(originals)
                .filter(|(_, original)| *original == wanted);
            return (self.then)(
                cx,
                Ok((
                    self.target_id,
                    versions.map(|(version, _)| version).collect(),
                )),
            );
        }
        let is_older = page.newest;
        cx.room
            .read_archive(page, cx.step, move |room, entries, step| {
                let entries = match entries {
                    Ok(entries) => entries,
                    Err(error) => return (self.then)(&mut RoomCx { room, step }, Err(error)),
                };
                let bytes = entries.iter().map(|(_, xml)| xml.len()).sum();
                room.charge_reading(Some(&self.requester), reading_points(bytes), step);
                let may_be_own = entries
                    .iter()
                    .filter(|(_, xml)| memmem::find(xml, self.author.as_bytes()).is_some());
                let parsed = may_be_own.filter_map(|(id, xml)| {
                    Some((*id, codecs::element(&HISTORY, &room.address, id, xml)?))
                });
                let own = parsed.filter(|(_, message)| author(message) == self.author);
                let own: Vec<_> = own
                    .map(|(id, message)| Version::of(room, id, &message))
                    .collect();
                match (is_older, entries.first()) {
                    (true, None) => self.reads_left.0 = 0,
                    (true, Some((first, _))) => {
                        self.read_range.0 = *first;
                        for version in own.into_iter().rev() {
                            self.messages.push_front(version);
                        }
                    }
                    (false, _) => {
                        self.read_range.1 = entries.last().map_or(newest, |(last, _)| *last);
                        self.messages.extend(own);
                    }
                }
                self.run(&mut RoomCx { room, step });
            });
    }
}
