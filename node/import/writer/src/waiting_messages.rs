//! The waiting messages that ejabberd keeps only in archives.
//!
//! With `use_mam_for_storage`, ejabberd's offline store gets the first message for an absent user,
//! and then only those that no archive takes. At the login, ejabberd adds the archived messages since
//! then. The database does not show that option. But without it, the offline store has these
//! messages itself, so the archive adds none.

use std::collections::HashSet;

use jid::{BareJid, Jid};
use muster_import::Offline;
use muster_proto::archive::id_in;
use muster_proto::archive::imported::{self, ARCHIVE_IDS};
use muster_proto::mucsub::{self, Node};
use muster_proto::room::import::ImportedRoom;
use muster_proto::stanza::{Kind, MessageType};
use muster_proto::store::Page;
use muster_proto::{Stanza, ns, xml};

use super::messages::{LAST, log_of};
use super::{Import, Result, convert};

/// The number of messages that are read at once.
const PAGE_SIZE: usize = 250;

/// Whether this is the note of a logout, which the first version of the option has stored.
pub(super) fn is_marker(message: &Stanza) -> bool {
    message.kind == Kind::Message(MessageType::Error)
        && message.id.as_deref() == Some("ActivityMarker")
}

/// The time since which archived messages wait for a user.
pub(super) struct Absence {
    /// The old id after which the messages in the account's archive wait.
    after: u64,
    /// The same for the archives of subscribed rooms. `None`: the offline store gets their messages.
    rooms_after: Option<u64>,
    /// The offline store shows that the account has an archive.
    has_archive: bool,
    /// The senders and the ids of the offline messages that name no id in the archive.
    unmarked: HashSet<(Jid, String)>,
}

impl Absence {
    /// Reads the offline store of an account. `None`: it is empty, or has several archived
    /// messages, so the option is off.
    pub fn of(account: &BareJid, stored: &[Offline]) -> Option<Self> {
        let times = stored.iter().filter_map(|it| u64::try_from(it.time?).ok());
        let oldest = times.min();
        let mut archived = None;
        let mut unmarked = HashSet::new();
        let mut has_room_messages = false;

        for message in stored
            .iter()
            .filter_map(|it| convert::message(&it.xml).ok())
        {
            let inner = mucsub::unwrap(&message);
            let in_room = inner.and_then(|it| id_in(&it, &it.from.as_ref()?.to_bare()));
            match id_in(&message, account) {
                Some(_) if archived.is_some() => return None,
                Some(id) => archived = Some((id, in_room.unwrap_or(id))),
                None => {
                    has_room_messages |= in_room.is_some();
                    unmarked.extend(sender_and_id(&message));
                }
            }
        }

        let (after, rooms_after) = archived.or(oldest.map(|time| (time, time)))?;
        Some(Self {
            after,
            rooms_after: (!has_room_messages).then_some(rooms_after),
            has_archive: archived.is_some(),
            unmarked,
        })
    }
}

fn sender_and_id(message: &Stanza) -> Option<(Jid, String)> {
    Some((message.from.clone()?, message.id.as_deref()?.to_owned()))
}

impl Import<'_> {
    /// Adds the messages that wait in archives to the offline messages of an account. The store must
    /// have all archives.
    pub(super) async fn with_archived_messages(
        &self,
        account: &BareJid,
        mut stored: Vec<Offline>,
    ) -> Result<Vec<Offline>> {
        let Some(absence) = Absence::of(account, &stored) else {
            return Ok(stored);
        };
        // Like ejabberd, the import takes the newest messages that fit.
        let limit = self.options().limits.offline_messages_max;
        let limit = limit.saturating_sub(stored.len());

        let mut waiting = self
            .imported_after(account, false, absence.after, limit)
            .await?;
        waiting.retain(|(_, message)| {
            message
                .from
                .as_ref()
                .is_some_and(|it| it.to_bare() != *account)
                && sender_and_id(message).is_none_or(|it| !absence.unmarked.contains(&it))
        });

        // With `user_mucsub_from_muc_archive`, the archive of a user includes the subscribed rooms.
        let rooms = self.rooms_without_copies(account)?;
        if let Some(after) = absence.rooms_after.filter(|_| !rooms.is_empty())
            && (absence.has_archive
                || self
                    .target
                    .read(ARCHIVE_IDS.contains(account, LAST))
                    .await?)
        {
            for room in rooms {
                for (id, mut message) in self.imported_after(&room, true, after, limit).await? {
                    // The entry has the real address of its author.
                    ImportedRoom::clean(&mut message, None, false);
                    let wrapper =
                        mucsub::wrap(&room, Node::Messages, &id.to_string(), &message.to_xml());
                    waiting.push((id, mucsub::addressed(&wrapper, account)));
                }
                waiting.sort_by_key(|(id, _)| *id);
                waiting.drain(..waiting.len().saturating_sub(limit));
            }
        }

        if !waiting.is_empty() {
            let owner = stored[0].owner.clone();
            stored.extend(waiting.into_iter().map(|(id, message)| Offline {
                owner: owner.clone(),
                time: i64::try_from(id).ok(),
                xml: String::from_utf8_lossy(&message.to_xml()).into_owned(),
            }));
            stored.sort_by_key(|it| it.time);
        }
        Ok(stored)
    }

    /// The newest `limit` imported messages of an archive whose old ids follow `after`, with those ids.
    async fn imported_after(
        &self,
        owner: &BareJid,
        is_room: bool,
        after: u64,
        limit: usize,
    ) -> Result<Vec<(u64, Stanza)>> {
        let mut found = Vec::new();
        let last = self.target.read(ARCHIVE_IDS.get(owner, LAST)).await?;
        let mut before = last.filter(|(id, _)| *id > after).map(|(id, _)| id + 1);

        // The id of an entry is never below its old id.
        while before.is_some() && found.len() < limit {
            let page = Page {
                after: Some(after),
                before,
                limit: PAGE_SIZE,
                newest: true,
            };
            let page = log_of(is_room).raw().page(owner, page);
            let entries = self.target.read(page).await?;
            before = entries
                .first()
                .map(|it| it.0)
                .filter(|_| entries.len() == PAGE_SIZE);

            let decode = |(id, bytes): &(u64, Vec<u8>)| {
                let mut element = xml::parse(bytes)?;
                let (name, _) = imported::identify(*id, Some(&mut element), owner.as_str());
                let old_id = name.parse().ok().filter(|it: &u64| *it > after)?;
                let is_removed = element.has_child("retracted", ns::RETRACT)
                    && !element.has_child("body", ns::CLIENT);
                (!is_removed).then_some((old_id, Stanza::from_element(&element).ok()?))
            };
            let messages = Vec::from_iter(entries.iter().rev().filter_map(decode));
            if messages.is_empty() {
                continue;
            }

            // Users of Muster can have written to the archive between two runs.
            let names = messages.iter().map(|(id, _)| id.to_string());
            let known = self.target.read(ARCHIVE_IDS.get_many(owner, names)).await?;
            let known: HashSet<u64> = known.iter().filter_map(|it| it.0.parse().ok()).collect();
            found.extend(messages.into_iter().filter(|it| known.contains(&it.0)));
        }

        found.truncate(limit);
        found.reverse();
        Ok(found)
    }
}
