//! Finds all versions of a message in the archive of a room. The search reads backwards from the
//! newest message to the original, and then reads the messages that have arrived meanwhile.

use std::sync::Arc;

use jid::Jid;
use memchr::memmem;
use minidom::Element;
use muster_proto::archive::{HISTORY, imported, reading_points};
use muster_proto::hooks::RoomCx;
use muster_proto::machine::store_error;
use muster_proto::room::Room;
use muster_proto::room::archived::no_such_message;
use muster_proto::stanza::{Condition, ErrorType, Stanza, StanzaError};
use muster_proto::store::Page;
use muster_proto::xml::{Build, el};
use muster_proto::{codecs, ns};
use serde::{Deserialize, Serialize};

use super::versions::{self, Collector, Links, Version, corrected, own_ids};

/// Messages that are read at once.
const PAGE_SIZE: usize = 125;

/// One archived message, without its content.
pub struct Entry {
    /// The id that clients know. It differs for an imported message.
    pub stanza_id: String,
    /// The parts that its tombstone keeps. `None`: the message is a tombstone already, or a
    /// notice of the room.
    pub tombstone_base: Option<Stanza>,
}

/// The message that a user wants to remove.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    /// Its id in the archive, or an id that its author gave it. A moderator finds only recent
    /// messages by the latter.
    pub id: String,
    /// The highest id in the archive that it can have.
    pub until: u64,
    /// The [`author`] that the message must have, unless a moderator asks.
    pub author: Option<String>,
    /// The user whose rate limit is charged for the search.
    pub requester: Jid,
}

/// The id in the archive of the message that a moderator has named, and all versions, oldest first.
pub type SearchResult = Result<(u64, Vec<Version<Entry>>), StanzaError>;
type Continuation = Box<dyn FnOnce(&mut RoomCx<'_, '_>, SearchResult) + Send>;

/// Identifies the author of a message across nicknames: the occupant id, or the name under
/// which the server wrote.
pub fn author(message: &Element) -> &str {
    let id = message
        .get_child("occupant-id", ns::OCCUPANT_ID)
        .and_then(|id| id.attr("id"));
    id.or(message.attr("from")).unwrap_or_default()
}

/// The name of an id of this author. Other authors can use the same id.
pub fn name(room: &Room, author: &str, id: &str) -> String {
    room.digest(format!("{author}\n{id}").as_bytes())
}

fn stanza_id(room: &Room, id: u64, message: &Element) -> String {
    versions::stanza_id(message, room.address.as_str())
        .map_or_else(|| id.to_string(), str::to_owned)
}

fn links(room: &Room, id: u64, message: &Element) -> Links {
    let named = |id: &str| name(room, author(message), id);
    Links {
        position: id,
        names: own_ids(message)
            .map(named)
            .chain([named(&stanza_id(room, id, message))])
            .collect(),
        corrects: corrected(message).map(named),
    }
}

impl Entry {
    fn new(room: &Room, id: u64, message: &Element) -> Self {
        Self {
            stanza_id: stanza_id(room, id, message),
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
    let then = Box::new(then);
    if let Some(id) = target.id.parse().ok().filter(|id| *id <= target.until) {
        return read_entry(cx, id, target, then);
    }
    if target.author.is_some() || !cx.room.is_persistent() || by_own_id(cx.room, &target).is_some()
    {
        return start(cx, None, target, then);
    }

    // An imported message has the id that the old server gave it.
    let query = imported::ARCHIVE_IDS.get(&cx.room.address, &target.id);
    cx.step.query(query, move |room, reply, step| {
        let cx = &mut RoomCx { room, step };
        match reply {
            Ok(Some((id, _))) => read_entry(cx, id, target, then),
            Ok(None) => then(cx, Err(no_such_message())),
            Err(error) => then(cx, Err(store_error(&error))),
        }
    });
}

fn read_entry(cx: &mut RoomCx<'_, '_>, id: u64, target: Target, then: Continuation) {
    let page = Page {
        after: id.checked_sub(1),
        limit: 1,
        ..Page::default()
    };
    cx.room
        .read_archive(page, cx.step, move |room, entries, step| {
            let cx = &mut RoomCx { room, step };
            let entry = match entries {
                Ok(mut entries) => entries.pop().filter(|(found, _)| *found == id),
                Err(error) => return then(cx, Err(error)),
            };
            let message =
                entry.and_then(|(_, xml)| codecs::element(&HISTORY, &cx.room.address, id, &xml));
            start(cx, message.map(|it| (id, it)), target, then);
        });
}

/// Starts the search. `entry` is the message that has the id of the target in the archive.
fn start(
    cx: &mut RoomCx<'_, '_>,
    entry: Option<(u64, Element)>,
    target: Target,
    then: Continuation,
) {
    let (author, id, until) = match (&target.author, entry) {
        (Some(own), Some((_, message))) if own != author(&message) => {
            let text = "This message was not retracted, because you are not its author.";
            return then(cx, Err(Condition::Forbidden.text(text)));
        }
        (Some(own), _) => (own.clone(), target.id, target.until),
        (None, entry) => match entry.or_else(|| by_own_id(cx.room, &target)) {
            Some((id, it)) => (author(&it).to_owned(), stanza_id(cx.room, id, &it), id),
            None => return then(cx, Err(no_such_message())),
        },
    };

    let newest = cx.room.newest_message_id();
    let search = Search {
        requester: target.requester,
        collector: Collector::new([(name(cx.room, &author, &id), until)]),
        author,
        named: until,
        before: Some(newest + 1),
        after: newest,
        running: Arc::default(),
        then,
    };
    search.run(cx);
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
        .filter(|(_, message)| own_ids(message).any(|id| id == target.id));
    let newest = found.next()?;
    found
        .all(|(_, other)| author(&other) == author(&newest.1))
        .then_some(newest)
}

struct Search {
    requester: Jid,
    author: String,
    /// The first value of the [`SearchResult`].
    named: u64,
    collector: Collector<Entry>,
    /// The next older messages precede this id. `None`: the search needs no older ones.
    before: Option<u64>,
    /// The next newer messages follow this id.
    after: u64,
    /// Marks the search as running, for the budget of the requester.
    running: Arc<()>,
    then: Continuation,
}

impl Search {
    /// The newest messages are read last, so no correction arrives between the
    /// search and the removal.
    fn run(mut self, cx: &mut RoomCx<'_, '_>) {
        let newest = cx.room.newest_message_id();
        if self.before.is_none() && self.after >= newest {
            return (self.then)(cx, Ok((self.named, self.collector.finish())));
        }
        let is_charged = !cx.step.options.is_host_address(&self.requester);
        if is_charged
            && !cx
                .room
                .budget
                .may_read_on(&self.requester, &self.running, cx.step)
        {
            let text = "This message was not removed, because you have searched this room too often. Please wait a minute.";
            let error = Condition::ResourceConstraint.text(text);
            return (self.then)(cx, Err(error.of_type(ErrorType::Wait)));
        }

        let page = Page {
            before: self.before,
            after: self.before.is_none().then_some(self.after),
            newest: self.before.is_some(),
            limit: PAGE_SIZE,
        };
        cx.room
            .read_archive(page, cx.step, move |room, entries, step| {
                let entries = match entries {
                    Ok(entries) => entries,
                    Err(error) => return (self.then)(&mut RoomCx { room, step }, Err(error)),
                };
                let bytes = entries.iter().map(|(_, xml)| xml.len()).sum();
                let payer = is_charged.then_some(&self.requester);
                room.budget
                    .charge_reading(payer, reading_points(bytes), step);

                self.examine(room, &entries, newest);
                self.run(&mut RoomCx { room, step });
            });
    }

    /// Takes one page. `newest` is the id of the room's last message when the read began.
    fn examine(&mut self, room: &Room, entries: &[(u64, Vec<u8>)], newest: u64) {
        let own = entries
            .iter()
            .filter(|(_, xml)| memmem::find(xml, self.author.as_bytes()).is_some())
            .filter_map(|(id, xml)| Some((*id, codecs::element(&HISTORY, &room.address, id, xml)?)))
            .filter(|(_, message)| author(message) == self.author);

        if self.before.is_none() {
            for (id, message) in own {
                self.collector
                    .add_newer(links(room, id, &message), Entry::new(room, id, &message));
            }
            self.after = entries.last().map_or(newest, |(last, _)| *last);
            return;
        }

        for (id, message) in own.rev() {
            self.collector
                .add_older(links(room, id, &message), || Entry::new(room, id, &message));
            if self.collector.is_complete() {
                break;
            }
        }
        let first = entries.first().map(|(id, _)| *id);
        self.before = first.filter(|_| !self.collector.is_complete());
    }
}
