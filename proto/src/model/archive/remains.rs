//! The messages that an archive still had at the removal of its account or room. A backup is older,
//! and can have the text of messages that were retracted, moderated or erased since.

use std::collections::BTreeSet;

use jid::BareJid;
use minidom::Element;
use serde::{Deserialize, Serialize};

use crate::base::datetime;
use crate::base::time::Timestamp;
use crate::ns;
use crate::stanza::{Kind, MessageType, Stanza};
use crate::store::{Log, Page, Select};
use crate::xml::{Build, el};

/// The number of entries in one read from the store.
const CHUNK: usize = 256;

/// The id and the XML of an archived message.
type Entry = (u64, Vec<u8>);

/// The state of an archive at a removal. The default excludes no message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Remains {
    /// The id of the oldest entry, or `u64::MAX` if the archive was empty.
    first: u64,
    /// The ids of the tombstones.
    tombstones: BTreeSet<u64>,
}

impl Remains {
    /// Whether the entry with this id was erased, or had expired.
    pub fn is_erased(&self, id: u64) -> bool {
        id < self.first
    }

    /// Whether the archive had lost the message with this id.
    pub fn lacks(&self, id: u64) -> bool {
        self.is_erased(id) || self.tombstones.contains(&id)
    }

    /// The tombstone that must replace a saved entry, if any. It keeps the ids that the server gave
    /// the message, and the author of a room message.
    pub fn tombstone(
        &self,
        owner: &BareJid,
        (id, xml): (u64, &[u8]),
        date: Timestamp,
    ) -> Option<Stanza> {
        if !self.tombstones.contains(&id) || is_tombstone(xml) {
            return None;
        }

        let mut message = Stanza::parse(xml).ok()?;
        let is_of_room = message.kind == Kind::Message(MessageType::Groupchat);
        let is_kept = |child: &&Element| {
            is_id_by(owner, child)
                || child.is("occupant-id", ns::OCCUPANT_ID)
                || is_of_room && child.is("x", ns::MUC_USER)
        };
        message.set_children(message.children().iter().filter(is_kept));
        Some(message.with(&el("retracted", ns::RETRACT).with("stamp", datetime::stamp(date))))
    }
}

/// Reads the [`Remains`] of an archive, page by page.
#[derive(Default)]
pub(crate) struct RemainsScan {
    pub(crate) remains: Remains,
    after: Option<u64>,
    is_complete: bool,
}

impl RemainsScan {
    /// The query for the next page. `None`: the scan is complete.
    pub(crate) fn next_page(
        &self,
        log: Log<Stanza>,
        owner: &BareJid,
    ) -> Option<Select<Vec<Entry>>> {
        let page = Page {
            after: self.after,
            limit: CHUNK,
            ..Page::default()
        };
        (!self.is_complete).then(|| log.raw().page(owner, page))
    }

    /// Adds the answer to that query.
    pub(crate) fn add(&mut self, entries: &[Entry]) {
        if self.after.is_none() {
            self.remains.first = entries.first().map_or(u64::MAX, |(id, _)| *id);
        }
        let tombstones = entries.iter().filter(|(_, xml)| is_tombstone(xml));
        self.remains.tombstones.extend(tombstones.map(|(id, _)| id));

        self.after = entries.last().map(|(id, _)| *id);
        self.is_complete = entries.len() < CHUNK;
    }
}

/// The id in the archive of `owner` that a copy of a message names.
pub fn id_of_copy(owner: &BareJid, message: &Stanza) -> Option<u64> {
    let children = message.children();
    let stamp = children.iter().rfind(|it| is_id_by(owner, it))?;
    stamp.attr("id")?.parse().ok()
}

fn is_id_by(owner: &BareJid, child: &Element) -> bool {
    child.is("stanza-id", ns::SID) && child.attr("by") == Some(owner.as_str())
}

/// A sender can add the mark to a message, so a message with a text is no tombstone.
pub(crate) fn is_tombstone(xml: &[u8]) -> bool {
    memchr::memmem::find(xml, b"retracted").is_some()
        && Stanza::parse(xml).is_ok_and(|it| {
            it.child("retracted", ns::RETRACT).is_some() && it.child("body", ns::CLIENT).is_none()
        })
}
