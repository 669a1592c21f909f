//! The home registry in the store.
//!
//! - The *index* has all records. A record is the name of a field, so an older version cannot
//!   overwrite a newer one.
//! - A [`Decision`] is the last change that this site has made to a record. It is written by
//!   compare-and-set, before the index.
//! - Each node appends the records that it writes to its own log. The other nodes
//!   follow these logs.
//! - A *check* is a reminder to look at an address again, for example to release its name.

use std::fmt;

use jid::BareJid;
use serde::{Deserialize, Serialize};

use super::moves::{IncomingCopy, Move};
use super::registry::bucket_of;
use super::{HomeEntry, HomeRecord, HomeState};
use crate::base::time::Timestamp;
use crate::model::topology::{SiteId, SiteTable};
use crate::store::{
    CLUSTER, Field, FieldRange, Pages, Query, Reply, Select, StoreError, Write, table,
};

table! {
    /// The records of one bucket.
    HOMES: Map<HomeEntry, ()> = "homes", Codec::EMPTY,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip;
    /// The last change of the home record by this site.
    pub HOME: Document<Decision> = "home", Codec::JSON,
    owner: Address, removal: Keep, moved: No, readers: None, damaged: Fail;
    /// The records that a node has written recently. [`HomeChanges::owner`] names its log.
    pub HOME_CHANGES: Log<HomeChanges> = "home-changes", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip;
    /// The ends of these logs, by the name of their writer.
    pub HOME_WRITERS: Map<str, LogEnd> = "home-writers", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip;
    /// The checks, with the earliest first.
    pub HOME_CHECKS: Map<Check, ()> = "home-checks", Codec::EMPTY,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip;
    /// How complete the registry is.
    pub HOME_PROGRESS: Document<Progress> = "home-progress", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip;
}

/// The times of checks are multiples of this number of milliseconds, so that repeated
/// reminders become one.
const CHECK_STEP: u64 = 5_000;
const STATES: [(HomeState, &str); 5] = [
    (HomeState::Releasing, "releasing"),
    (HomeState::Active, "active"),
    (HomeState::Moving, "moving"),
    (HomeState::Copying, "copying"),
    (HomeState::Removed, "removed"),
];

fn index(bucket: u8) -> String {
    format!("{CLUSTER}/{bucket}")
}

/// The record owner of the part of the index that has this address.
pub fn index_of(address: &BareJid) -> String {
    index(bucket_of(address.as_str()))
}

/// The records of one bucket, in pages of `limit`.
pub fn pages(bucket: u8, limit: usize) -> Pages<HomeEntry, ()> {
    HOMES.pages(index(bucket), limit)
}

/// Some records of one bucket whose addresses begin with the prefix.
pub fn with_prefix(bucket: u8, prefix: &str, limit: usize) -> Select<Vec<HomeEntry>> {
    HOMES.names(
        index(bucket),
        FieldRange {
            prefix: prefix.to_owned(),
            limit,
            ..FieldRange::default()
        },
    )
}

impl fmt::Display for HomeEntry {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let HomeRecord {
            version,
            home,
            state,
        } = self.record;
        let state = STATES
            .iter()
            .find(|(it, _)| *it == state)
            .map_or("", |(_, name)| name);
        let kind = if self.is_room { "room" } else { "account" };
        write!(out, "{}\n{version} {} {state} {kind}", self.address, home.0)
    }
}

impl Field for HomeEntry {
    fn decode(name: String) -> Result<Self, String> {
        Self::from_field(&name).ok_or(name)
    }
}

impl HomeEntry {
    fn from_field(field: &str) -> Option<Self> {
        let (address, rest) = field.split_once('\n')?;
        let mut words = rest.split(' ');
        let version = words.next()?.parse().ok()?;
        let home = SiteId(words.next()?.parse().ok()?);
        let state = words.next()?;
        let record = HomeRecord {
            version,
            home,
            state: STATES.iter().find(|(_, it)| *it == state)?.0,
        };
        Some(Self {
            address: BareJid::stored(address).ok()?,
            is_room: words.next()? == "room",
            record,
        })
    }

    /// The write that adds this record to the index.
    pub fn write(&self) -> Write {
        HOMES.set(index(bucket_of(self.address.as_str())), self, &())
    }

    /// The write that removes this version from the index.
    pub fn removal(&self) -> Write {
        HOMES.remove(index(bucket_of(self.address.as_str())), self)
    }

    /// The same address with another record.
    pub fn with(&self, record: HomeRecord) -> Self {
        Self {
            record,
            ..self.clone()
        }
    }
}

/// The write that gives an address a home in a store that no node uses yet. Every site needs it.
pub fn seed(address: &BareJid, is_room: bool, home: SiteId) -> Write {
    let record = HomeRecord {
        version: 1,
        home,
        state: HomeState::Active,
    };
    HomeEntry {
        address: address.clone(),
        is_room,
        record,
    }
    .write()
}

/// The last change that this site has made to the record of an address, and its unfinished
/// work. Stored as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decision {
    /// The record. The index can have a newer one from another site.
    #[serde(deserialize_with = "Option::deserialize")]
    pub record: Option<HomeRecord>,
    /// Whether the address is a room.
    pub is_room: bool,
    /// When the name was last known to be needed, or when it was released.
    pub used: Timestamp,
    /// The document is about to be removed. No change may replace it before this time.
    pub removing_until: Timestamp,
    /// The unfinished move from this site.
    #[serde(deserialize_with = "Option::deserialize")]
    pub moving: Option<Move>,
    /// The last copy that this site has received.
    pub incoming: IncomingCopy,
    /// The sum of [`state_bytes`](crate::site::move_data::Row::state_bytes) in an unfinished copy
    /// from a branch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub incoming_bytes: Option<usize>,
    /// This site was recovered from before a move to it. The address waits for the replayed copy at
    /// least until this time. Only a decision that resets this field ends the wait.
    pub awaits_copy_until: Timestamp,
    /// The version of the record for which this site has removed the rights of an account
    /// of a removed site.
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
    /// The queries whose answers [`StoredHome::read`] takes.
    pub fn queries(address: &BareJid) -> [Query; 2] {
        let versions = FieldRange {
            prefix: format!("{address}\n"),
            after: String::new(),
            limit: 1_000,
        };
        [
            HOME.get(address).query,
            HOMES
                .names(index(bucket_of(address.as_str())), versions)
                .query,
        ]
    }

    /// Reads the answers to [`StoredHome::queries`].
    ///
    /// # Errors
    /// A value is damaged. The name must not count as free.
    pub fn read(address: &BareJid, decision: Reply, listed: Reply) -> Result<Self, StoreError> {
        let document = decision.document().map(<[u8]>::to_vec);
        let damaged =
            |name: String| HOMES.report_damage(&index(bucket_of(address.as_str())), &name);
        let listed = listed
            .into_map()?
            .into_iter()
            .map(|(name, _)| HomeEntry::decode(name).map_err(damaged));
        let decision = HOME.decode(address.as_str(), decision)?.unwrap_or_default();
        Ok(Self {
            decision,
            listed: listed.collect::<Result<_, _>>()?,
            document,
        })
    }

    /// The valid record.
    pub fn record(&self) -> Option<HomeRecord> {
        self.listed
            .iter()
            .map(|entry| entry.record)
            .max()
            .max(self.decision.record)
    }

    /// Whether the address is a room.
    pub fn is_room(&self) -> bool {
        self.listed
            .first()
            .map_or(self.decision.is_room, |entry| entry.is_room)
    }

    /// Whether this site is the home, and still waits for the data: see
    /// [`Decision::awaits_copy_until`].
    pub fn awaits_copy(&self, me: SiteId) -> bool {
        self.decision.awaits_copy_until != Timestamp::default()
            && self
                .record()
                .is_some_and(|it| it.home == me && it.state != HomeState::Removed)
    }

    /// The decided record, if the index does not have it yet. Then the other
    /// sites can lack it, too.
    pub fn unpublished(&self) -> Option<HomeRecord> {
        self.decision
            .record
            .filter(|record| self.listed.iter().all(|entry| entry.record < *record))
    }

    /// The condition that the decision has not changed. `None`: the store has no decision.
    pub fn condition(&self, address: &BareJid) -> Option<Write> {
        self.document
            .clone()
            .map(|document| Write::Require(HOME.key(address), document))
    }

    /// The compare-and-set that replaces the decision.
    pub fn swap(&self, address: &BareJid, decision: &Decision) -> Write {
        Write::swap(
            HOME.key(address),
            self.document.clone(),
            HOME.encode(decision),
        )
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

    /// The owner of one log in [`HOME_CHANGES`].
    pub fn owner(writer: &str) -> String {
        format!("{CLUSTER}/{writer}")
    }

    /// The writes that append these changes to a log. `end` is advanced.
    pub fn append(&self, writer: &str, end: &mut LogEnd, now: Timestamp) -> [Write; 3] {
        *end = LogEnd {
            records: end.records + (self.kept.len() + self.forgotten.len()) as u64,
            at: now,
        };
        [
            HOME_CHANGES.append(Self::owner(writer), end.records, self),
            HOME_CHANGES.trim(
                Self::owner(writer),
                end.records.saturating_sub(Self::KEPT_MAX),
            ),
            HOME_WRITERS.set(CLUSTER, writer, end),
        ]
    }
}

/// The time and the address of a check.
#[derive(Clone, Debug)]
pub struct Check(pub Timestamp, pub BareJid);

impl fmt::Display for Check {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:016} {}", self.0.0, self.1)
    }
}

impl Field for Check {
    fn decode(name: String) -> Result<Self, String> {
        let read = |(due, address): (&str, &str)| {
            Some(Self(
                Timestamp(due.parse().ok()?),
                BareJid::stored(address).ok()?,
            ))
        };
        name.split_once(' ').and_then(read).ok_or(name)
    }
}

/// The write that makes this site look at an address soon after this time.
pub fn check(address: &BareJid, after: Timestamp) -> Write {
    let due = (after.0 / CHECK_STEP + 1) * CHECK_STEP;
    HOME_CHECKS.set(CLUSTER, &Check(Timestamp(due), address.clone()), &())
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
    /// The write of the document.
    pub fn write(&self) -> Write {
        HOME_PROGRESS.put(CLUSTER, self)
    }

    /// The generation of this site.
    pub fn generation(table: &SiteTable) -> u64 {
        table.get(table.me).map_or(0, |site| site.generation)
    }

    /// Whether this site has accounts or rooms without a record.
    pub fn is_adopting(&self, table: &SiteTable) -> bool {
        table.me == SiteId::PRIMARY && !self.is_adopted
    }

    /// The sites that can know grants which this site lacks. A new site needs the primary site, and
    /// a recovered site needs all.
    pub fn sources(&self, table: &SiteTable) -> Vec<SiteId> {
        let generation = Self::generation(table);
        let is_source = |id: &SiteId| {
            self.merged != Some(generation) && (generation > 0 || *id == SiteId::PRIMARY)
        };
        table.peers().map(|(id, _)| id).filter(is_source).collect()
    }

    /// Whether a name of this registrar that has no record is free.
    pub fn is_complete(&self, table: &SiteTable) -> bool {
        !self.is_adopting(table) && self.sources(table).is_empty()
    }

    /// Whether the site may run accounts and rooms. A recovered site must first learn
    /// which ones have moved.
    pub fn is_serving(&self, table: &SiteTable) -> bool {
        self.served >= Self::generation(table)
    }
}
