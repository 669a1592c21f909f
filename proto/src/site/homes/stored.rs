//! The home registry in the store.
//!
//! - The *index* has all records. A record is the name of a field, so an older version cannot overwrite a newer one.
//! - A [`Decision`] is the last change that this site has made to a record. It is written by compare-and-set, before the index.
//! - Each node appends the records that it writes to its own log. The other nodes follow these logs.
//! - A *check* is a reminder to look at an address again, for example to release its name.

use jid::BareJid;
use serde::{Deserialize, Serialize};

use super::moves::{IncomingCopy, Move};
use super::registry::bucket_of;
use super::{HomeEntry, HomeRecord, HomeState};
use crate::machine::Timestamp;
use crate::site::{SiteId, SiteTable};
use crate::store::{FieldRange, Key, Query, Reply, Write, collection};

/// The owner of the keys that exist once.
const OWNER: &str = "cluster";
/// The times of checks are multiples of this number of milliseconds, so that repeated reminders become one.
const CHECK_STEP: u64 = 5_000;
const STATES: [(HomeState, &str); 5] = [
    (HomeState::Releasing, "releasing"),
    (HomeState::Active, "active"),
    (HomeState::Moving, "moving"),
    (HomeState::Copying, "copying"),
    (HomeState::Removed, "removed"),
];

pub(crate) fn json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("plain structures are always JSON")
}

fn index(bucket: u8) -> Key {
    Key::new(collection::HOMES, format!("{OWNER}/{bucket}"))
}

/// The query for a page of one bucket, after this field. [`entries`] reads the answer.
pub fn page(bucket: u8, after: String, limit: usize) -> Query {
    Query::Names(index(bucket), FieldRange { after, limit, ..FieldRange::default() })
}

/// The query for some records of one bucket whose addresses begin with the prefix. [`entries`] reads the answer.
pub fn with_prefix(bucket: u8, prefix: &str, limit: usize) -> Query {
    Query::Names(index(bucket), FieldRange { prefix: prefix.to_owned(), limit, ..FieldRange::default() })
}

/// The records in fields of the index.
pub fn entries(fields: &[(String, Vec<u8>)]) -> Vec<HomeEntry> {
    fields.iter().filter_map(|(name, _)| HomeEntry::from_field(name)).collect()
}

impl HomeEntry {
    fn field(&self) -> String {
        let HomeRecord { version, home, state } = self.record;
        let state = STATES.iter().find(|(it, _)| *it == state).map_or("", |(_, name)| name);
        let kind = if self.is_room { "room" } else { "account" };
        format!("{}\n{version} {} {state} {kind}", self.address, home.0)
    }

    fn from_field(field: &str) -> Option<Self> {
        let (address, rest) = field.split_once('\n')?;
        let mut words = rest.split(' ');
        let (version, home) = (words.next()?.parse().ok()?, SiteId(words.next()?.parse().ok()?));
        let state = words.next()?;
        let record = HomeRecord { version, home, state: STATES.iter().find(|(_, it)| *it == state)?.0 };
        Some(Self { address: BareJid::stored(address).ok()?, is_room: words.next()? == "room", record })
    }

    /// The write that adds this record to the index.
    pub fn write(&self) -> Write {
        Write::SetField(index(bucket_of(self.address.as_str())), self.field(), vec![])
    }

    /// The write that removes this version from the index.
    pub fn removal(&self) -> Write {
        Write::RemoveField(index(bucket_of(self.address.as_str())), self.field())
    }

    /// The same address with another record.
    pub fn with(&self, record: HomeRecord) -> Self {
        Self { record, ..self.clone() }
    }
}

/// The write that gives an address a home in a store that no node uses yet. Every site needs it.
pub fn seed(address: &BareJid, is_room: bool, home: SiteId) -> Write {
    let record = HomeRecord { version: 1, home, state: HomeState::Active };
    HomeEntry { address: address.clone(), is_room, record }.write()
}

/// The write that declares a seeded registry complete, for a site of this generation.
pub fn seed_complete(generation: u64) -> Write {
    Progress { is_adopted: true, merged: Some(generation), served: generation }.write()
}

/// The last change that this site has made to the record of an address, and its unfinished work. Stored as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Decision {
    /// The record. The index can have a newer one from another site.
    pub record: Option<HomeRecord>,
    /// Whether the address is a room.
    pub is_room: bool,
    /// When the name was last known to be needed, or when it was released.
    pub used: Timestamp,
    /// The document is about to be removed. No change may replace it before this time.
    pub removing_until: Timestamp,
    /// The unfinished move from this site.
    pub moving: Option<Move>,
    /// The last copy that this site has received.
    pub incoming: IncomingCopy,
    /// This site was recovered from before a move to it. The address waits for the replayed copy until this time.
    pub awaits_copy_until: Timestamp,
    /// The version of the record for which this site has removed the rights of an account of a removed site.
    pub forgotten_version: u64,
    /// Random, so that a writer recognises its own change.
    pub nonce: u64,
}

/// Everything that the store has about the home of one address.
#[derive(Clone, Debug, Default)]
pub struct StoredHome {
    /// The decision of this site; the default if there is none.
    pub decision: Decision,
    /// The versions in the index.
    pub listed: Vec<HomeEntry>,
    /// The bytes of the decision, for a compare-and-set.
    document: Option<Vec<u8>>,
}

impl StoredHome {
    /// The key of the decision.
    pub fn key(address: &BareJid) -> Key {
        Key::new(collection::HOME, address.as_str())
    }

    /// The queries whose answers [`StoredHome::read`] takes.
    pub fn queries(address: &BareJid) -> [Query; 2] {
        let versions = FieldRange { prefix: format!("{address}\n"), after: String::new(), limit: 1_000 };
        [Query::Document(Self::key(address)), Query::Names(index(bucket_of(address.as_str())), versions)]
    }

    /// Reads the answers to [`StoredHome::queries`].
    pub fn read(decision: Reply, listed: Reply) -> Self {
        let document = if let Reply::Document(document) = decision { document } else { None };
        let decision = document.as_deref().and_then(|json| serde_json::from_slice(json).ok());
        let listed = if let Reply::Map(fields) = listed { entries(&fields) } else { vec![] };
        Self { decision: decision.unwrap_or_default(), listed, document }
    }

    /// The valid record.
    pub fn record(&self) -> Option<HomeRecord> {
        self.listed.iter().map(|entry| entry.record).max().max(self.decision.record)
    }

    /// Whether the address is a room.
    pub fn is_room(&self) -> bool {
        self.listed.first().map_or(self.decision.is_room, |entry| entry.is_room)
    }

    /// Whether this site is the home, and still waits for the data: see [`Decision::awaits_copy_until`].
    pub fn awaits_copy(&self, me: SiteId, now: Timestamp) -> bool {
        self.decision.awaits_copy_until > now
            && self.record().is_some_and(|it| it.home == me && it.state != HomeState::Removed)
    }

    /// The decided record, if the index does not have it yet. Then the other sites can lack it, too.
    pub fn unpublished(&self) -> Option<HomeRecord> {
        self.decision.record.filter(|record| self.listed.iter().all(|entry| entry.record < *record))
    }

    /// The compare-and-set that replaces the decision.
    pub fn swap(&self, address: &BareJid, decision: &Decision) -> Write {
        Write::swap(Self::key(address), self.document.clone(), json(decision))
    }
}

/// An entry of a node's log of changes, and the message that tells the other nodes of it. JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HomeChanges {
    /// New records.
    pub kept: Vec<HomeEntry>,
    /// Records of released names that no site needs any more.
    pub forgotten: Vec<HomeEntry>,
    /// New progress of the site.
    pub progress: Option<Progress>,
}

/// The end of one node's log of changes. JSON.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEnd {
    /// The number of records that the node has written. It is also the id of the last entry.
    pub records: u64,
    /// The time of the last entry.
    pub at: Timestamp,
}

impl HomeChanges {
    /// A log keeps this number of records. A node that has missed more reads the index again.
    pub const KEPT_MAX: u64 = 65_536;

    /// The key of the ends of all logs, by the name of their writer.
    pub fn ends_key() -> Key {
        Key::new(collection::HOME_WRITERS, OWNER)
    }

    /// The key of one log.
    pub fn log_key(writer: &str) -> Key {
        Key::new(collection::HOME_CHANGES, format!("{OWNER}/{writer}"))
    }

    /// The writes that append these changes to a log. `end` is advanced.
    pub fn append(&self, writer: &str, end: &mut LogEnd, now: Timestamp) -> [Write; 3] {
        *end = LogEnd { records: end.records + (self.kept.len() + self.forgotten.len()) as u64, at: now };
        [
            Write::Append(Self::log_key(writer), end.records, json(self)),
            Write::Trim(Self::log_key(writer), end.records.saturating_sub(Self::KEPT_MAX)),
            Write::SetField(Self::ends_key(), writer.to_owned(), json(end)),
        ]
    }
}

/// The key of the checks. The name of each field begins with its time, so the earliest come first.
pub fn checks_key() -> Key {
    Key::new(collection::HOME_CHECKS, OWNER)
}

/// The write that makes this site look at an address soon after this time.
pub fn check(address: &BareJid, after: Timestamp) -> Write {
    let due = (after.0 / CHECK_STEP + 1) * CHECK_STEP;
    Write::SetField(checks_key(), format!("{due:016} {address}"), vec![])
}

/// The time and the address of a check.
pub fn read_check(field: &str) -> Option<(Timestamp, BareJid)> {
    let (due, address) = field.split_once(' ')?;
    Some((Timestamp(due.parse().ok()?), BareJid::stored(address).ok()?))
}

/// How complete the registry of this site is. Stored as JSON.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Progress {
    /// The primary site has written records for the accounts and rooms that it had before.
    pub is_adopted: bool,
    /// The generation in which the site has merged the registries of all [`Progress::sources`].
    pub merged: Option<u64>,
    /// The generation in which the site has merged the registries of the reachable sites.
    pub served: u64,
}

impl Progress {
    /// The key of the document.
    pub fn key() -> Key {
        Key::new(collection::HOME_PROGRESS, OWNER)
    }

    /// Reads the document.
    pub fn read(reply: Reply) -> Self {
        let Reply::Document(Some(json)) = reply else { return Self::default() };
        serde_json::from_slice(&json).unwrap_or_default()
    }

    /// The write of the document.
    pub fn write(&self) -> Write {
        Write::Put(Self::key(), json(self))
    }

    /// The generation of this site.
    pub fn generation(table: &SiteTable) -> u64 {
        table.get(table.me).map_or(0, |site| site.generation)
    }

    /// Whether this site has accounts or rooms without a record.
    pub fn is_adopting(&self, table: &SiteTable) -> bool {
        table.me == SiteId::PRIMARY && !self.is_adopted
    }

    /// The sites that can know grants which this site lacks. A new site needs the primary site, and a recovered site needs all.
    pub fn sources(&self, table: &SiteTable) -> Vec<SiteId> {
        let generation = Self::generation(table);
        let is_source =
            |id: &SiteId| self.merged != Some(generation) && (generation > 0 || *id == SiteId::PRIMARY);
        table.peers().map(|(id, _)| id).filter(is_source).collect()
    }

    /// Whether a name of this registrar that has no record is free.
    pub fn is_complete(&self, table: &SiteTable) -> bool {
        !self.is_adopting(table) && self.sources(table).is_empty()
    }

    /// Whether the site may run accounts and rooms. A recovered site must first learn which ones have moved.
    pub fn is_serving(&self, table: &SiteTable) -> bool {
        self.served >= Self::generation(table)
    }
}
