//! The move of an account or a room to another site: its stored progress, and the data that it copies.
//!
//! The old home performs the steps. Each step can be repeated, so another node continues after a crash.

use base64::{Engine, engine::general_purpose::STANDARD};
use jid::BareJid;
use serde::{Deserialize, Serialize};

use super::{HomeRecord, HomeState};
use crate::site::SiteId;
use crate::store::{Collection, FieldRange, Key, Page, Query, Reply, Write, collection};

/// The number of fields or entries that one query reads.
pub const ROWS_PER_PAGE: usize = 128;

const DOCUMENTS: [Collection; 5] = [
    collection::ARCHIVE_SIZE,
    collection::VCARD,
    collection::ROOM,
    collection::TOTP,
    collection::CREDENTIALS,
];
const LOGS: [Collection; 4] =
    [collection::ARCHIVE, collection::HISTORY, collection::OFFLINE, collection::MOVED_ROOM];
const MAPS: [Collection; 11] = [
    collection::ARCHIVE_IDS,
    collection::PUBSUB,
    collection::ROSTER,
    collection::REQUESTS,
    collection::PRIVATE,
    collection::FEATURES,
    collection::AFFILIATIONS,
    collection::IMPORTED,
    collection::INVITATIONS,
    collection::DASHBOARD_SESSIONS,
    collection::TOKENS,
];
/// The maps of a domain that have a field for the address.
const INDEXES: [Collection; 7] = [
    collection::ACCOUNTS,
    collection::DISABLED,
    collection::WAITING,
    collection::SLEEPING,
    collection::DIRECTORY,
    collection::ROOMS,
    collection::ROOM_OCCUPANTS,
];

/// The steps of a move, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MoveStep {
    /// The other sites hold new stanzas. The home handles those that they have sent before.
    Draining,
    /// The home holds new stanzas, too, and ends the streams of an account.
    Stopping,
    /// The entity cannot be loaded any more. The occupants of a room are stored.
    Saving,
    /// The data is sent to the new home. The move can be cancelled up to here.
    Copying,
    /// The record names the new home. The old home removes its data.
    Cleaning,
    /// The address stays. The other site removes what it has received.
    Cancelling,
    /// The home delivers the stanzas that it has held. This step is only reported, and never stored.
    Releasing,
}

/// An unfinished move, at the old home.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// The new home.
    pub to: SiteId,
    /// The present step.
    pub step: MoveStep,
    /// The new home has confirmed the data up to here.
    #[serde(default)]
    pub position: Position,
    /// Why the last attempt of the step has failed.
    #[serde(default)]
    pub problem: Option<String>,
}

/// A position in the data of an address.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The index in [`Part::all`].
    pub part: usize,
    /// The last copied field or id of that part. Empty at its beginning.
    pub after: String,
    /// The number of all copied documents, fields and entries.
    pub rows: u64,
}

/// The copy that a site receives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct IncomingCopy {
    /// The version of the record during the copy.
    pub version: u64,
    /// No more data of this copy is accepted.
    pub is_complete: bool,
}

impl IncomingCopy {
    /// Whether this is the complete copy of a move that began at this record of the old home, or later.
    pub fn follows(self, old: HomeRecord) -> bool {
        // A discarded copy has the version of its cancellation.
        self.is_complete
            && (self.version > old.version || self.version == old.version && old.state == HomeState::Copying)
    }
}

/// The state of a move, for administrators.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveStatus {
    /// The present home.
    pub home: SiteId,
    /// The home after the move. `None`: no move is in progress.
    pub to: Option<SiteId>,
    /// The present step.
    pub step: Option<MoveStep>,
    /// See [`Position::rows`].
    pub rows: u64,
    /// See [`Move::problem`].
    pub problem: Option<String>,
}

/// One stored record of an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part {
    /// A document.
    Document(Key),
    /// A map.
    Map(Key),
    /// A log. The copy keeps its ids.
    Log(Key),
    /// A map that rooms of each site also write. It is copied, but never removed.
    SharedMap(Key),
    /// One field in a map of the domain.
    Field(Key, String),
}

impl Part {
    /// Everything that moves with an account or a room. Credentials and tokens come late, because a login can still change them.
    ///
    /// Uploaded files, their index, and the indexes that other entities write stay at the site that has written them.
    pub fn all(address: &BareJid) -> Vec<Self> {
        let key = |name| Key::new(name, address.as_str());
        let field = |name| Self::Field(Key::new(name, address.domain().as_str()), address.to_string());
        let mut parts = Vec::from(LOGS.map(key).map(Self::Log));
        parts.push(Self::SharedMap(key(collection::MEMBERSHIPS)));
        parts.extend(MAPS.map(key).map(Self::Map));
        parts.extend(DOCUMENTS.map(key).map(Self::Document));
        parts.extend(INDEXES.map(field));
        parts
    }

    /// The write that removes the part.
    pub fn removal(self) -> Option<Write> {
        match self {
            Self::Document(key) | Self::Map(key) | Self::Log(key) => Some(Write::Remove(key)),
            Self::Field(key, name) => Some(Write::RemoveField(key, name)),
            Self::SharedMap(_) => None,
        }
    }

    /// The query whose answer shows whether a copy is complete: see [`Part::size`].
    pub fn size_query(self) -> Option<Query> {
        match self {
            Self::Map(key) | Self::Log(key) => Some(Query::Count(key)),
            Self::SharedMap(_) => None,
            part => Some(part.query("")),
        }
    }

    /// The number of fields or entries, or the size of a value.
    pub fn size(reply: &Reply) -> u64 {
        match reply {
            Reply::Count(count) => *count,
            Reply::Document(Some(value)) => value.len() as u64 + 1,
            _ => 0,
        }
    }

    /// The query for the page after this field or id. For a map it gives only the names.
    pub fn query(&self, after: &str) -> Query {
        let limit = ROWS_PER_PAGE;
        match self.clone() {
            Self::Document(key) => Query::Document(key),
            Self::Field(key, name) => Query::Field(key, name),
            Self::Log(key) => Query::Page(key, Page { after: after.parse().ok(), limit, ..Page::default() }),
            Self::Map(key) | Self::SharedMap(key) => {
                Query::Names(key, FieldRange { after: after.to_owned(), limit, ..FieldRange::default() })
            }
        }
    }

    /// The collection that names this part between sites.
    pub fn collection(&self) -> Collection {
        let (Self::Document(key)
        | Self::Map(key)
        | Self::Log(key)
        | Self::SharedMap(key)
        | Self::Field(key, _)) = self;
        key.collection
    }

    /// The write of a row of this part. `None`: the row is malformed.
    pub fn write(&self, row: &Row) -> Option<Write> {
        let value = STANDARD.decode(&row.value).ok()?;
        Some(match self.clone() {
            Self::Document(key) => Write::Put(key, value),
            Self::Field(key, name) => Write::SetField(key, name, value),
            Self::Log(key) => Write::Append(key, row.name.parse().ok()?, value),
            Self::Map(key) | Self::SharedMap(key) => Write::SetField(key, row.name.clone(), value),
        })
    }
}

/// A document, a field or an entry, as it crosses the link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    /// See [`Part::collection`].
    pub collection: String,
    /// The name of the field, or the id of the entry.
    pub name: String,
    /// The value in Base64.
    pub value: String,
}

impl Row {
    /// The rows in an answer of the store.
    pub fn all(part: &Part, reply: Reply) -> Vec<Self> {
        let row = |name, value: Vec<u8>| Self {
            collection: part.collection().into(),
            name,
            value: STANDARD.encode(value),
        };
        match reply {
            Reply::Document(value) => value.into_iter().map(|value| row(String::new(), value)).collect(),
            Reply::Map(fields) => fields.into_iter().map(|(name, value)| row(name, value)).collect(),
            Reply::Page(entries) => {
                entries.into_iter().map(|(id, value)| row(id.to_string(), value)).collect()
            }
            Reply::Done | Reply::Count(_) | Reply::Size(_) => vec![],
        }
    }

    /// The approximate size as JSON, in bytes.
    pub fn bytes(&self) -> usize {
        self.value.len() + 2 * self.name.len() + 64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_copy_of_the_last_move_follows_a_record() {
        let follows = |version, is_complete, state| {
            IncomingCopy { version, is_complete }.follows(HomeRecord { version: 5, home: SiteId(1), state })
        };
        assert!(follows(5, true, HomeState::Copying) && follows(7, true, HomeState::Active));
        assert!(!follows(5, false, HomeState::Copying) && !follows(3, true, HomeState::Active));
        assert!(!follows(5, true, HomeState::Active), "the copy was discarded");
    }

    #[test]
    fn every_collection_of_an_account_moves_or_is_known_to_stay() {
        let moved: Vec<_> =
            Part::all(&BareJid::new("juliet@capulet.lit").unwrap()).iter().map(Part::collection).collect();
        let staying = [collection::PERSISTENT_ROOMS, collection::PUBSUB_USAGE];
        for name in collection::OF_ACCOUNT.into_iter().filter(|name| !name.starts_with("site-")) {
            assert_ne!(moved.contains(&name), staying.contains(&name), "{name}");
        }
    }
}
