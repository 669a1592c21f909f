//! Applies a new retraction (XEP-0424) or moderation (XEP-0425) to the message that an earlier run
//! has imported.
//!
//! A later run does not read a replaced row again. `deleted_messages` finds the rows that ejabberd
//! has deleted.

use std::collections::BTreeMap;

use jid::{BareJid, Jid};
use minidom::Element;
use muster_features::room::retraction::{retracted, retracted_id};
use muster_proto::archive::imported::ARCHIVE_IDS;
use muster_proto::archive::{ARCHIVE, HISTORY, conversation};
use muster_proto::machine::Timestamp;
use muster_proto::store::{Page, Write};
use muster_proto::{Stanza, ns};

use super::{Import, Result};

/// The number of messages of a conversation that are read at once.
const PAGE_SIZE: usize = 250;

/// A retraction in an archive.
pub(super) struct Retraction {
    /// The id of the retracted message.
    target: String,
    /// The retraction, and the id of its entry.
    message: Stanza,
    position: u64,
    date: Timestamp,
}

impl Retraction {
    /// The retraction in this new entry of an archive, if it is one.
    pub fn of(message: &Stanza, position: u64, date: Timestamp) -> Option<Self> {
        Some(Self {
            target: retracted_id(message)?,
            message: message.clone(),
            position,
            date,
        })
    }

    /// The entry that replaces a message. It keeps the attributes and what the server has added.
    fn tombstone(&self, mut original: Stanza, owner: &BareJid) -> Option<Vec<u8>> {
        let children = original.children();
        if children.iter().any(|it| it.is("retracted", ns::RETRACT))
            || retracted_id(&original).is_some()
        {
            return None;
        }

        let is_added = |child: &&Element| {
            child.is("stanza-id", ns::SID) && child.attr("by") == Some(owner.as_str())
                || child.is("occupant-id", ns::OCCUPANT_ID)
                || child.is("x", ns::MUC_USER)
        };
        original.set_children(children.iter().filter(is_added));
        original.push(&retracted(self.message.id.as_deref(), self.date));
        Some(original.to_xml())
    }
}

/// Identifies the author of a message. The occupants of a room share its bare address.
fn author(message: &Stanza, is_occupant: bool) -> Option<String> {
    let from = message.from.as_ref()?;
    if !is_occupant {
        return Some(from.as_bare_str().to_owned());
    }
    let id = message.child("occupant-id", ns::OCCUPANT_ID);
    let id = id.as_ref().and_then(|it| it.attr("id"));
    Some(id.map_or_else(
        || from.to_string(),
        |id| format!("{}\t{id}", from.as_bare_str()),
    ))
}

/// The author of a message in the archive of an account.
fn chat_author(message: &Stanza, account: &BareJid) -> Option<String> {
    let is_received = message.from.as_ref()?.as_bare_str() != account.as_str();
    author(
        message,
        is_received && message.child("x", ns::MUC_USER).is_some(),
    )
}

impl Import<'_> {
    /// The writes of the tombstones for these retractions in one archive.
    pub(super) async fn tombstones(
        &self,
        owner: &BareJid,
        is_room: bool,
        retractions: &[Retraction],
    ) -> Result<Vec<Write>> {
        let mut writes = Vec::new();
        if retractions.is_empty() || self.options().is_held(owner) {
            return Ok(writes);
        }

        if is_room {
            for retraction in retractions {
                writes.extend(self.room_tombstone(owner, retraction).await?);
            }
            return Ok(writes);
        }

        let mut conversations = BTreeMap::<u32, Vec<&Retraction>>::new();
        for retraction in retractions {
            let parties = [&retraction.message.from, &retraction.message.to];
            let [from, to] = parties.map(|it| it.as_ref().map_or("", Jid::as_bare_str));
            let tag = conversation::between(owner.as_str(), from, to);
            conversations.entry(tag).or_default().push(retraction);
        }
        for (tag, open) in conversations {
            writes.extend(self.chat_tombstones(owner, tag, open).await?);
        }
        Ok(writes)
    }

    /// In a room, a retraction names the id in the archive. A moderation comes from the room itself.
    async fn room_tombstone(
        &self,
        room: &BareJid,
        retraction: &Retraction,
    ) -> Result<Option<Write>> {
        let known = ARCHIVE_IDS.get(room, retraction.target.as_str());
        let Some((id, _)) = self.target.read(known).await? else {
            return Ok(None);
        };
        let stored = self.target.entry(HISTORY.table, room.as_str(), id).await?;

        let is_moderation = retraction
            .message
            .from
            .as_ref()
            .is_some_and(|it| it.is_bare());
        let original = stored.and_then(|xml| Stanza::parse(&xml).ok());
        let original = original
            .filter(|it| is_moderation || author(it, true) == author(&retraction.message, true));
        let tombstone = original.and_then(|it| retraction.tombstone(it, room));
        Ok(tombstone.map(|xml| HISTORY.raw().append(room, id, &xml)))
    }

    /// In a chat, it names an id of the author, which no index has. So one search for all
    /// retractions reads the conversation backwards.
    async fn chat_tombstones(
        &self,
        account: &BareJid,
        tag: u32,
        mut open: Vec<&Retraction>,
    ) -> Result<Vec<Write>> {
        let mut writes = Vec::new();
        let mut before = open.iter().map(|it| it.position).max();
        while before.is_some() && !open.is_empty() {
            let page = Page {
                before,
                limit: PAGE_SIZE,
                newest: true,
                ..Page::default()
            };
            let page = ARCHIVE.raw().tagged(account, page, tag);
            let entries = self.target.read(page).await?;
            before = entries
                .first()
                .map(|it| it.0)
                .filter(|_| entries.len() == PAGE_SIZE);

            for (id, xml) in entries.iter().rev() {
                let Ok(original) = Stanza::parse(xml) else {
                    continue;
                };
                let origin = original.child("origin-id", ns::SID);
                let ids = [
                    original.id.as_deref(),
                    origin.as_ref().and_then(|it| it.attr("id")),
                ];
                let is_target = |it: &&Retraction| {
                    *id < it.position
                        && ids.contains(&Some(it.target.as_str()))
                        && chat_author(&original, account) == chat_author(&it.message, account)
                };
                if let Some(at) = open.iter().position(is_target) {
                    let tombstone = open.swap_remove(at).tombstone(original.clone(), account);
                    writes.extend(tombstone.map(|xml| ARCHIVE.raw().append(account, *id, &xml)));
                }
            }
        }
        Ok(writes)
    }
}
