//! The interface of the store, as data: three shapes (document, map, log), queries and writes.
//!
//! A feature names a [`Collection`]. Backends do not know its meaning.

pub mod conversation;

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use muster_wire::byte_list;
use serde::{Deserialize, Deserializer, Serialize, de::Error};

/// A named set of records of one shape, one record for each owner.
pub type Collection = &'static str;

/// The key of a stored document, map or log.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Key {
    /// The collection.
    #[serde(deserialize_with = "deserialize_collection")]
    pub collection: Collection,
    /// The owner: a bare JID or a domain. Its slot decides where the data is stored and which node may write it.
    pub owner: Box<str>,
}

/// The maximum number of unknown collection names. They come from newer versions, and stay in memory for ever.
const UNKNOWN_COLLECTIONS_MAX: usize = 256;

/// Reads the name of a collection. An unknown name is interned, because writes from newer versions must still be executed.
fn deserialize_collection<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Collection, D::Error> {
    static NEWER: Mutex<Vec<Collection>> = Mutex::new(Vec::new());
    let name = String::deserialize(deserializer)?;
    if let Some(known) = collection::ALL.into_iter().find(|known| *known == name) {
        return Ok(known);
    }
    let mut newer = NEWER.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(known) = newer.iter().find(|known| **known == name) {
        return Ok(known);
    }
    if newer.len() >= UNKNOWN_COLLECTIONS_MAX {
        return Err(D::Error::custom("too many unknown collections"));
    }
    newer.push(name.leak());
    Ok(newer[newer.len() - 1])
}

impl Key {
    /// The key of the record that `owner` has in this collection.
    pub fn new(collection: Collection, owner: impl Into<Box<str>>) -> Self {
        Self { collection, owner: owner.into() }
    }

    /// The tag of an entry of this log. A store finds the entries with one tag without reading the others. Only archives of accounts
    /// have tags, one for each contact.
    pub fn tag(&self, entry: &[u8]) -> Option<u32> {
        (self.collection == collection::ARCHIVE).then(|| conversation::of_entry(&self.owner, entry))
    }
}

/// A query to the store. Answers arrive in the order of one owner's queries and writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Query {
    /// The value of a document.
    Document(Key),
    /// A field of a map, answered as [`Reply::Document`].
    Field(Key, String),
    /// Some fields of a map, answered as [`Reply::Map`]. A field that does not exist is missing there.
    Fields(Key, BTreeSet<String>),
    /// All fields of a map.
    Map(Key),
    /// Names of the fields of a map, answered as [`Reply::Map`] with empty values.
    Names(Key, FieldRange),
    /// Entries of a log.
    Page(Key, Page),
    /// Entries of a log with this tag ([`Key::tag`]), and those without one, which older versions have written. A store without an index
    /// of tags answers with all entries.
    Tagged(Key, Page, u32),
    /// The number of fields of a map or entries of a log.
    Count(Key),
    /// The size of some entries of a log. The store reads them all, so ask for a few thousand at once.
    Size(Key, Page),
}

/// A range of the entries of a log. The reply has them in ascending order of id, also if `newest` is set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// Only entries with a greater id.
    pub after: Option<u64>,
    /// Only entries with a smaller id.
    pub before: Option<u64>,
    /// The maximum number of results.
    pub limit: usize,
    /// Whether the limit keeps the newest entries instead of the oldest.
    pub newest: bool,
}

/// The size of some entries of a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    /// Their number.
    pub entries: u64,
    /// The bytes of their values.
    pub bytes: u64,
    /// The lowest id, or 0 if there are none.
    pub first: u64,
    /// The highest id, or 0 if there are none.
    pub last: u64,
}

impl Size {
    /// The size of these entries, in rising order of id. Each is an id and the bytes of its value.
    pub fn of(entries: impl IntoIterator<Item = (u64, usize)>) -> Self {
        entries.into_iter().fold(Self::default(), |size, (id, bytes)| Self {
            entries: size.entries + 1,
            bytes: size.bytes + bytes as u64,
            first: if size.entries == 0 { id } else { size.first },
            last: id,
        })
    }

    /// Adds the size of later entries.
    pub fn extend(&mut self, later: Self) {
        *self = Self {
            entries: self.entries + later.entries,
            bytes: self.bytes + later.bytes,
            first: if self.entries == 0 { later.first } else { self.first },
            last: self.last.max(later.last),
        };
    }
}

/// A range of the fields of a map, in the order of their names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FieldRange {
    /// Only names with this prefix.
    pub prefix: String,
    /// Only names that come after this one.
    pub after: String,
    /// The maximum number of results.
    pub limit: usize,
}

impl FieldRange {
    /// Whether a name lies in the range. The limit is ignored.
    pub fn contains(&self, name: &str) -> bool {
        name.starts_with(&self.prefix) && (self.after.is_empty() || name > self.after.as_str())
    }
}

/// An answer of the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// A write is durable.
    Done,
    /// A document or a field, if there is one.
    Document(Option<Vec<u8>>),
    /// Fields in order of their names.
    Map(Vec<(String, Vec<u8>)>),
    /// Entries in rising order of id.
    Page(Vec<(u64, Vec<u8>)>),
    /// A number.
    Count(u64),
    /// A size.
    Size(Size),
}

/// A change to the store. All are idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Write {
    /// Sets a document.
    Put(Key, #[serde(with = "byte_list")] Vec<u8>),
    /// Sets one field of a map.
    SetField(Key, String, #[serde(with = "byte_list")] Vec<u8>),
    /// Removes one field of a map.
    RemoveField(Key, String),
    /// Adds an entry to a log. Ids rise (microseconds since 1970, made unique by the owner) and stay below 2^53.
    Append(Key, u64, #[serde(with = "byte_list")] Vec<u8>),
    /// Removes the entries of a log up to and including this id.
    Trim(Key, u64),
    /// Removes one entry of a log.
    RemoveEntry(Key, u64),
    /// Removes a whole document, map or log.
    Remove(Key),
    /// Sets a document if it has the expected value. The other writes of the batch take effect in both cases.
    Swap(Box<Swap>),
}

/// An atomic compare-and-set of a document. The writer reads the document afterwards to learn the result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Swap {
    /// The document.
    pub key: Key,
    /// The value that the document must have. `None`: the document must not exist.
    pub expected: Option<Vec<u8>>,
    /// The new value.
    pub value: Vec<u8>,
}

impl Write {
    /// A compare-and-set: see [`Swap`].
    pub fn swap(key: Key, expected: Option<Vec<u8>>, value: Vec<u8>) -> Self {
        Self::Swap(Box::new(Swap { key, expected, value }))
    }

    /// The key that the write changes.
    pub fn key(&self) -> &Key {
        match self {
            Self::Put(key, _)
            | Self::SetField(key, ..)
            | Self::RemoveField(key, _)
            | Self::Append(key, ..)
            | Self::Trim(key, _)
            | Self::RemoveEntry(key, _)
            | Self::Remove(key) => key,
            Self::Swap(swap) => &swap.key,
        }
    }
}

impl Query {
    /// The key of the query.
    pub fn key(&self) -> &Key {
        match self {
            Self::Document(key)
            | Self::Field(key, _)
            | Self::Fields(key, _)
            | Self::Map(key)
            | Self::Names(key, _)
            | Self::Page(key, _)
            | Self::Tagged(key, ..)
            | Self::Size(key, _)
            | Self::Count(key) => key,
        }
    }
}

/// The reason why a request to the store failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The store cannot be reached, or its queue is full. Trying again later may help.
    #[error("the store is unavailable: {0}")]
    Unavailable(String),
    /// A newer owner of the slot has written. The writer is no longer the owner and must stop.
    #[error("the slot has a newer owner")]
    Stale,
    /// The store answered with an error.
    #[error("the store failed: {0}")]
    Failed(String),
}

/// The state of a queue of writes, from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum QueueState {
    /// The store accepts writes.
    #[default]
    Normal,
    /// The store does not accept writes, and the queue has room.
    Stalled,
    /// The queue has reached its limit. New messages are refused.
    Full,
    /// The queue has reached twice its limit. Everything that can cause a write is refused, except for leaving.
    Overfull,
}

/// The collections, with their shape, owner and content.
pub mod collection {
    use super::Collection;

    /// Document of an account: its credentials as JSON. An account exists when this does.
    pub const CREDENTIALS: Collection = "credentials";
    /// Map of a domain: one field per account (bare JID), value empty.
    pub const ACCOUNTS: Collection = "accounts";
    /// Map of a domain: one field per disabled account (bare JID), value empty.
    pub const DISABLED: Collection = "disabled";
    /// Map of an account: one field per contact (bare JID), value JSON.
    pub const ROSTER: Collection = "roster";
    /// Map of an account: pending inbound subscription requests, field = bare JID, value = the presence as XML.
    pub const REQUESTS: Collection = "requests";
    /// Log of an account: messages that wait for it, as XML.
    pub const OFFLINE: Collection = "offline";
    /// Map of a domain: one field per account with messages in [`OFFLINE`] (bare JID), value empty.
    pub const WAITING: Collection = "waiting";
    /// Map of a domain: one field per account with devices that stay in rooms (bare JID), value empty.
    pub const SLEEPING: Collection = "sleeping";
    /// Document of an account: its vCard as XML.
    pub const VCARD: Collection = "vcard";
    /// Map of an account: private XML (XEP-0049), field = name and namespace, value = the element.
    pub const PRIVATE: Collection = "private";
    /// Log of an account or a room: its messages, as XML.
    pub const ARCHIVE: Collection = "archive";
    /// Document of an account or a room: the size of its archive, JSON.
    pub const ARCHIVE_SIZE: Collection = "archive-size";
    /// Map of an account or a room: its imported messages, field = the id on the old server, value = the id of the entry.
    pub const ARCHIVE_IDS: Collection = "archive-ids";
    /// Map of an account, a room or a node: digests of what an import has written, field = section, value JSON.
    pub const IMPORTED: Collection = "imported";
    /// Map of a domain or a service: one field per imported address, value JSON. The owner `import` has the lock as a document.
    pub const IMPORTS: Collection = "imports";
    /// Map of a publish-subscribe service: its nodes, field = address of the node's entity, value JSON (name, title, access).
    pub const PUBSUB_NODES: Collection = "pubsub-nodes";
    /// Map of a bare JID: the nodes of services that name it, field as above, value JSON. The nodes write it.
    pub const PUBSUB_MEMBERSHIPS: Collection = "pubsub-memberships";
    /// Map of an account: the storage that each of its nodes at services takes, field as above, value JSON. The nodes write it.
    pub const PUBSUB_USAGE: Collection = "pubsub-usage";
    /// Map of an account or a node of a service: published items (XEP-0163), field = node, line feed, item; value = the payload as XML.
    pub const PUBSUB: Collection = "pubsub";
    /// Map of an account or a room: the state of features, one field per feature, value JSON.
    pub const FEATURES: Collection = "features";
    /// Map of an account: the secrets from which login tokens are derived (XEP-0484), one field per client, value JSON.
    pub const TOKENS: Collection = "tokens";
    /// Map of an account: its sessions of the dashboard, field = a hash of the cookie, value JSON. Every change of the
    /// password or of the account's state removes the map.
    pub const DASHBOARD_SESSIONS: Collection = "dashboard-sessions";
    /// Map of an account or a domain: its invitations (XEP-0401), field = the first part of the token, value JSON.
    pub const INVITATIONS: Collection = "invitations";
    /// Map of a domain: addresses that are reserved by invitations, field = bare JID, value JSON.
    pub const RESERVATIONS: Collection = "reservations";
    /// Map of a domain: the searchable data of users (XEP-0055), field = bare JID, value JSON.
    pub const DIRECTORY: Collection = "directory";
    /// Map of a domain: settings that administrators have changed at run time (XEP-0133), value JSON.
    pub const SETTINGS: Collection = "settings";
    /// Map of the owner `cluster`: the domains that were added at run time, field = name, value JSON.
    pub const DOMAINS: Collection = "domains";
    /// Log of the owner `cluster`: the names of the last changed [`DOMAINS`], as JSON. The ids count from 1.
    pub const DOMAIN_CHANGES: Collection = "domain-changes";
    /// Map of an account: one field per persistent room that counts for it (bare JID), value empty. Rooms write it.
    pub const PERSISTENT_ROOMS: Collection = "persistent-rooms";
    /// Map of a domain: the state of the synchronisation with its directory, and requests of administrators, value JSON.
    pub const SYNC_STATE: Collection = "sync-state";
    /// Map of a domain: what the synchronisation has stored for each user of the directory, field = bare JID, value JSON.
    pub const SYNC_USERS: Collection = "sync-users";
    /// Map of a domain: the same for each group of the directory, field = the id of the group, value JSON.
    pub const SYNC_GROUPS: Collection = "sync-groups";
    /// Map of a domain: accounts from the directory that the synchronisation must read again (bare JID), value empty.
    pub const SYNC_CHANGES: Collection = "sync-changes";
    /// The collections that are deleted with an account.
    pub const OF_ACCOUNT: [Collection; 16] = [
        CREDENTIALS,
        ROSTER,
        REQUESTS,
        OFFLINE,
        VCARD,
        PRIVATE,
        FEATURES,
        ARCHIVE,
        ARCHIVE_SIZE,
        ARCHIVE_IDS,
        IMPORTED,
        PUBSUB,
        TOKENS,
        INVITATIONS,
        PERSISTENT_ROOMS,
        PUBSUB_USAGE,
    ];
    /// Map of a domain: its shared groups, field = id, value JSON.
    pub const GROUPS: Collection = "groups";
    /// Map of a group (domain, slash, id): one field per member (bare JID), value = its name as text.
    pub const GROUP_MEMBERS: Collection = "group-members";
    /// Map of an account: one field per group that can have it as a member (id), value empty.
    pub const ACCOUNT_GROUPS: Collection = "account-groups";
    /// Map of a domain: one field per group (id), with a value that differs after each change.
    pub const GROUP_REVISIONS: Collection = "group-revisions";
    /// Map of the owner `cluster`: one field per domain with groups, with a value that differs after each change.
    pub const GROUP_DOMAINS: Collection = "group-domains";
    /// Map of a domain: unfinished operations on groups, field = id, line feed, random number; value = a time in milliseconds.
    pub const GROUP_CHANGES: Collection = "group-changes";
    /// Map of a conference domain: one field per persistent or public room (bare JID), value JSON (name, public).
    pub const ROOMS: Collection = "rooms";
    /// Map of a conference domain: the number of occupants of each occupied open room (bare JID), value JSON. Rooms write it.
    pub const ROOM_OCCUPANTS: Collection = "room-occupants";
    /// Document of a room: configuration, subject, JSON.
    pub const ROOM: Collection = "room";
    /// Map of a room: one field per affiliated bare JID, value JSON.
    pub const AFFILIATIONS: Collection = "affiliations";
    /// Map of an account: one field per persistent room that lists it as a member or more (bare JID), value empty. Rooms write it.
    pub const MEMBERSHIPS: Collection = "memberships";
    /// Log of a room: its recent messages, as XML.
    pub const HISTORY: Collection = "history";
    /// Map of a queue of a webhook: one field per event (address, time), value JSON.
    pub const EVENTS: Collection = "events";
    /// Map of a domain: its ACME certificate and the state of its renewal. The owners `acme` and `acme-challenges` hold the rest.
    pub const CERTIFICATES: Collection = "certificates";
    /// Document of an address or an invitation: the lock of an operation on accounts, JSON.
    pub const LOCK: Collection = "lock";
    /// Map of a domain: revocations that no session has confirmed, field = bare JID and device, value JSON.
    pub const REVOCATIONS: Collection = "revocations";
    /// Map of a domain: one field per account whose removal is not complete (bare JID), value empty.
    pub const REMOVALS: Collection = "removals";
    /// Map of an account: the rooms and accounts that give it a right, field = address, line feed, reason. These holders write it.
    pub const REFERENCES: Collection = "references";
    /// Document of the hash of a removed account's address: the time of the removal, in milliseconds since 1970.
    pub const TOMBSTONE: Collection = "tombstone";
    /// Log of an account: the paths of its uploaded files.
    pub const UPLOADS: Collection = "uploads";
    /// Map of a domain: files of removed accounts that must be deleted, field = due time and path, value empty.
    pub const DISCARDED_FILES: Collection = "discarded-files";
    /// Map of the owner `cluster`: one field per recent crash of a node, with hashes of the inputs in progress, value JSON.
    pub const CRASHES: Collection = "crashes";
    /// Document of the owner `cluster`: hashes of the tokens with which machines join, JSON.
    pub const JOIN_TOKENS: Collection = "join-tokens";
    /// Map of an administrator: the invitations made for other owners, field = owner, slash, id; value = the invitation as JSON.
    pub const ISSUED_INVITATIONS: Collection = "issued-invitations";
    /// All collections.
    pub const ALL: [Collection; 57] = [
        CREDENTIALS,
        DOMAINS,
        DOMAIN_CHANGES,
        ACCOUNTS,
        DISABLED,
        ROSTER,
        REQUESTS,
        OFFLINE,
        WAITING,
        SLEEPING,
        VCARD,
        PRIVATE,
        FEATURES,
        ARCHIVE,
        ARCHIVE_SIZE,
        ARCHIVE_IDS,
        IMPORTED,
        IMPORTS,
        PUBSUB,
        TOKENS,
        DASHBOARD_SESSIONS,
        INVITATIONS,
        RESERVATIONS,
        DIRECTORY,
        SETTINGS,
        SYNC_STATE,
        SYNC_USERS,
        SYNC_GROUPS,
        SYNC_CHANGES,
        GROUPS,
        GROUP_MEMBERS,
        ACCOUNT_GROUPS,
        GROUP_REVISIONS,
        GROUP_DOMAINS,
        GROUP_CHANGES,
        ROOMS,
        ROOM_OCCUPANTS,
        ROOM,
        AFFILIATIONS,
        MEMBERSHIPS,
        PERSISTENT_ROOMS,
        HISTORY,
        EVENTS,
        CERTIFICATES,
        LOCK,
        REVOCATIONS,
        REMOVALS,
        REFERENCES,
        TOMBSTONE,
        UPLOADS,
        DISCARDED_FILES,
        CRASHES,
        JOIN_TOKENS,
        ISSUED_INVITATIONS,
        PUBSUB_NODES,
        PUBSUB_MEMBERSHIPS,
        PUBSUB_USAGE,
    ];
}
