//! The record of what an import has written for one owner, and the three-way merge with it.
//!
//! Data is merged in *units*, such as one contact or one node. The ledger has a digest of each
//! value of a unit. A unit that the source has changed is written only if the store still has the
//! imported values. Otherwise a user has changed it here.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::try_join_all;
use jid::BareJid;
use muster_cluster::hash64;
use muster_proto::imported::IMPORTED;
use muster_proto::store::catalogue::{self, Table};
use muster_proto::store::{Codec, Select, Write, table};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::entries::Merged;
use super::report::{Kind, Outcome};
use super::{Import, Result};

table! {
    /// The imported addresses of a domain or a service.
    pub IMPORTS: Map<BareJid, Listing> = "imports", Codec::JSON,
    owner: Domain, removal: Keep, moved: No, readers: None, damaged: Skip;
}

/// The sections of a ledger. Each is one field of [`IMPORTED`].
pub(super) const DATA: &str = muster_proto::imported::DATA_SECTION;
pub(super) const ENTRIES: &str = muster_proto::imported::ENTRIES_SECTION;
pub(super) const CONTACTS: &str = "contacts";
pub(super) const NODES: &str = "nodes";
pub(super) const OFFLINE: &str = "offline";
/// The rooms of an account's subscriptions, or the imported history of a room with subscribers.
pub(super) const SUBSCRIPTIONS: &str = "subscriptions";

pub(super) const MAY_BE_DAMAGED: &str =
    "The source lacks it, but has unreadable records. It stays, unless you add --remove-missing.";
pub(super) const CHANGED_ON_BOTH: &str =
    "It was changed on Muster and on the old server. Muster's version stays.";

/// The place of a value: its collection, its owner unless that is the owner of the
/// ledger, and its position.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Location(pub String, String, pub Position);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(untagged)]
pub(super) enum Position {
    Document,
    Entry(u64),
    Field(String),
}

/// A unit as it was written: its kind, the digest of the format of its source, and the
/// digest of each value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Unit(Kind, u16, pub Vec<(Location, u64)>);

/// The units of one section, by name.
pub(super) type Section = BTreeMap<String, Unit>;

/// The units that the source has for one section.
#[derive(Default)]
pub(super) struct Units {
    wanted: BTreeMap<String, (Kind, Vec<Write>)>,
    /// The units that stay as an earlier run has left them.
    kept: BTreeSet<String>,
    /// The units that replace whatever the store has.
    forced: BTreeSet<String>,
    /// By the name of a unit: another unit that ends when it changes, and the write for that.
    dependents: BTreeMap<String, (String, Write)>,
    /// A unit could not be converted, so a missing unit may still exist on the old server.
    pub is_incomplete: bool,
}

/// The entry of an imported address in [`IMPORTS`].
#[derive(Serialize, Deserialize)]
pub struct Listing {
    /// The format of the source.
    pub format: String,
    /// The time of the first import, in milliseconds since 1970.
    pub at: u64,
    /// The series of checkpoints whose messages the address has: see `resumption`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub series: Option<u64>,
}

/// The stored sections of one owner.
pub(super) struct Ledger {
    owner: String,
    pub sections: BTreeMap<String, Vec<u8>>,
}

impl Ledger {
    pub fn select(owner: &str) -> Select<Self> {
        let owner = owner.to_owned();
        IMPORTED.all(&owner).map(|sections| Self {
            owner,
            sections: BTreeMap::from_iter(sections),
        })
    }

    /// The values that imports have written, with their digests.
    ///
    /// # Errors
    /// A stored section cannot be decoded.
    pub fn places(&self) -> Result<BTreeMap<Location, u64>> {
        let merged = self.get::<Merged>(ENTRIES)?.unwrap_or_default();
        let mut places = BTreeMap::from_iter(merged.places);
        for name in [DATA, CONTACTS, NODES, OFFLINE, SUBSCRIPTIONS] {
            places.extend(
                self.get::<Section>(name)?
                    .unwrap_or_default()
                    .into_values()
                    .flat_map(|unit| unit.2),
            );
        }
        Ok(places)
    }

    /// The section with this name, if the ledger has it.
    ///
    /// # Errors
    /// The stored section cannot be decoded.
    pub fn get<T: Serialize + DeserializeOwned + 'static>(&self, name: &str) -> Result<Option<T>> {
        let Some(json) = self.sections.get(name) else {
            return Ok(None);
        };
        Ok(IMPORTED
            .with(Codec::JSON)
            .decode_value(&self.owner, &name, json.clone())?)
    }
}

/// The write of one field of a ledger.
pub(super) fn write<T: Serialize + DeserializeOwned + 'static>(
    owner: &str,
    field: &str,
    value: &T,
) -> Write {
    IMPORTED.with(Codec::JSON).set(owner, field, value)
}

impl Location {
    /// The place that a write sets, and the digest of its value.
    pub fn of(write: &Write, owner: &str) -> Option<(Self, u64)> {
        let (key, position, value) = match write {
            Write::Put(key, value) => (key, Position::Document, value),
            Write::SetField(key, field, value) => (key, Position::Field(field.clone()), value),
            Write::Append(key, id, value) => (key, Position::Entry(*id), value),
            _ => return None,
        };
        let other = if *key.owner == *owner { "" } else { &key.owner };
        let digest = if value.is_empty() { 0 } else { hash64(value) };
        Some((
            Self(key.collection.to_owned(), other.to_owned(), position),
            digest,
        ))
    }

    pub fn is_own(&self) -> bool {
        self.1.is_empty()
    }

    fn record<'a>(&'a self, owner: &'a str) -> Option<(&'static Table, &'a str)> {
        Some((
            catalogue::find(&self.0)?,
            if self.is_own() { owner } else { &self.1 },
        ))
    }

    pub fn removal(&self, owner: &str) -> Option<Write> {
        let (table, owner) = self.record(owner)?;
        Some(match &self.2 {
            Position::Document => table.document().clear(owner),
            Position::Entry(id) => table.log().remove(owner, *id),
            Position::Field(field) => table.map().remove(owner, field),
        })
    }
}

impl Unit {
    /// The unit of one write to a record of `owner`.
    pub fn of(kind: Kind, format: u16, write: &Write, owner: &BareJid) -> Self {
        let place = Location::of(write, owner.as_str());
        Self(kind.stored(), format, Vec::from_iter(place))
    }

    fn digest_at(&self, place: &Location) -> Option<u64> {
        self.2
            .binary_search_by(|(other, _)| other.cmp(place))
            .ok()
            .map(|at| self.2[at].1)
    }
}

fn unit_name(kind: Kind, name: impl std::fmt::Display) -> String {
    format!("{} {name}", kind.singular()).trim_end().to_owned()
}

/// Whether an earlier run has written this unit.
pub(super) fn has_unit(section: &Section, kind: Kind, name: &str) -> bool {
    section.contains_key(&unit_name(kind, name))
}

/// The names of the units of one kind that earlier runs have written.
pub(super) fn unit_names(section: &Section, kind: Kind) -> impl Iterator<Item = &str> {
    section
        .keys()
        .filter_map(move |name| name.strip_prefix(kind.singular())?.strip_prefix(' '))
}

impl Units {
    /// Adds a unit that also replaces a version of Muster. Its owner must be out of service.
    pub fn force(&mut self, kind: Kind, name: &str, writes: Vec<Write>) {
        self.forced.insert(unit_name(kind, name));
        self.add(kind, name, writes);
    }

    /// Ends `dependent` with the write `removal` if the merge changes or removes `unit`.
    pub fn remove_with(&mut self, unit: (Kind, &str), dependent: (Kind, &str), removal: Write) {
        let [unit, dependent] = [unit, dependent].map(|(kind, name)| unit_name(kind, name));
        self.dependents.insert(unit, (dependent, removal));
    }

    /// Neither writes nor removes a unit.
    pub fn keep(&mut self, kind: Kind, name: impl std::fmt::Display) {
        self.kept.insert(unit_name(kind, name));
    }

    /// Adds a unit. `name` is unique within its kind, and appears in the report.
    pub fn add(&mut self, kind: Kind, name: impl std::fmt::Display, writes: Vec<Write>) {
        if !writes.is_empty() {
            self.wanted.insert(unit_name(kind, name), (kind, writes));
        }
    }
}

impl Import<'_> {
    /// The stored section of an owner. A new owner has none.
    pub(super) async fn section<T: Default + Serialize + DeserializeOwned + 'static>(
        &self,
        owner: &BareJid,
        name: &str,
        is_new: bool,
    ) -> Result<T> {
        if is_new {
            return Ok(T::default());
        }
        Ok(self
            .target
            .read(IMPORTED.with(Codec::JSON).get(owner, name))
            .await?
            .unwrap_or_default())
    }

    /// The digest of the format of the source.
    pub(super) fn format(&self) -> u16 {
        hash64(self.formats[0].as_bytes()) as u16
    }

    /// Whether a format with this digest has the same data as that of the source.
    pub(super) fn has_format(&self, digest: u16) -> bool {
        let mut formats = self.formats.iter();
        formats.any(|it| hash64(it.as_bytes()) as u16 == digest)
    }

    /// The entry of an address that an import has brought.
    pub(super) async fn listing(&self, address: &BareJid) -> Result<Option<Listing>> {
        self.target
            .read(IMPORTS.get(address.domain().as_str(), address))
            .await
    }

    /// The write that lists an address as imported.
    pub(super) fn listing_write(&self, address: &BareJid) -> Write {
        let listing = Listing {
            format: self.formats[0].clone(),
            at: muster_actors::now().0,
            series: None,
        };
        IMPORTS.set(address.domain().as_str(), address, &listing)
    }

    /// The digest of the value that the store has now.
    pub(super) async fn stored_digest(&self, owner: &str, place: &Location) -> Result<Option<u64>> {
        let Some((table, owner)) = place.record(owner) else {
            return Ok(None);
        };
        let value = match &place.2 {
            Position::Document => self.target.read(table.document().get(owner)).await?,
            Position::Entry(id) => self.target.entry(table, owner, *id).await?,
            Position::Field(field) => self.target.read(table.map().get(owner, field)).await?,
        };
        Ok(value.map(|value| if value.is_empty() { 0 } else { hash64(&value) }))
    }

    /// Whether each value of a unit is as one of these versions has it. Indexes of other
    /// owners do not count.
    async fn is_untouched(&self, owner: &str, versions: [Option<&Unit>; 2]) -> Result<bool> {
        let places = versions
            .iter()
            .flatten()
            .flat_map(|unit| &unit.2)
            .map(|(place, _)| place);
        let places: Vec<_> = places.filter(|place| place.is_own()).collect();
        for places in places.chunks(16) {
            let stored =
                try_join_all(places.iter().map(|place| self.stored_digest(owner, place))).await?;
            let is_known = |(place, digest): (&&Location, Option<u64>)| {
                versions
                    .iter()
                    .any(|unit| unit.and_then(|unit| unit.digest_at(place)) == digest)
            };
            if !places.iter().zip(stored).all(is_known) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// As [`Import::is_untouched`], and the answer stays true, because the owner is
    /// out of service then.
    async fn may_replace(&self, owner: &BareJid, versions: [Option<&Unit>; 2]) -> Result<bool> {
        let is_out_of_service = self.target.may_write(owner)
            || (self.is_untouched(owner.as_str(), versions).await?
                && self.take_out_of_service(owner).await?);

        Ok(is_out_of_service && self.is_untouched(owner.as_str(), versions).await?)
    }

    /// Merges the units of the source into the store, and counts them. Returns the writes, with
    /// that of the ledger.
    ///
    /// `is_new`: the store has nothing of this owner. `label` names the owner in the report.
    pub(super) async fn merge(
        &self,
        (owner, label): (&BareJid, &str),
        (field, mut section): (&str, Section),
        mut units: Units,
        is_new: bool,
    ) -> Result<Vec<Write>> {
        let address = owner.as_str();
        let format = self.format();
        let may_remove =
            self.settings.removes_missing || !units.is_incomplete && self.is_complete(label);
        let is_gone = |(name, unit): &(&String, &Unit)| {
            self.has_format(unit.1)
                && !units.wanted.contains_key(*name)
                && !units.kept.contains(*name)
        };
        for (name, _) in section.iter().filter(|it| !may_remove && is_gone(it)) {
            self.report
                .detail(format_args!("removal of {name}"), label, MAY_BE_DAMAGED);
        }
        let gone = section.iter().filter(|it| may_remove && is_gone(it));
        let gone: Vec<_> = gone
            .map(|(name, unit)| (name.clone(), (unit.0, vec![])))
            .collect();
        let mut writes = vec![];
        let mut obsolete = BTreeSet::new();
        let mut has_changed = false;
        for (name, (kind, unit_writes)) in gone.into_iter().chain(units.wanted) {
            let places: BTreeMap<_, _> = unit_writes
                .iter()
                .filter_map(|it| Location::of(it, address))
                .collect();
            let new = (!places.is_empty())
                .then(|| Unit(kind.stored(), format, places.into_iter().collect()));
            let old = section.get(&name);
            let may_conflict = !is_new && !units.forced.contains(&name);
            let outcome = match (old, &new) {
                (Some(old), Some(new)) if old.2 == new.2 => Outcome::Unchanged,
                _ if may_conflict && !self.may_replace(owner, [old, new.as_ref()]).await? => {
                    self.report
                        .left_out(kind, 1, format_args!("{label}, {name}"), CHANGED_ON_BOTH);
                    continue;
                }
                (None, _) => Outcome::New,
                (_, None) => Outcome::Removed,
                _ => Outcome::Changed,
            };
            self.report.count(kind, outcome, 1);
            if outcome == Outcome::Unchanged {
                continue;
            }
            has_changed = true;
            writes.extend(unit_writes);
            if let Some((dependent, removal)) = units.dependents.remove(&name) {
                section.remove(&dependent);
                writes.push(removal);
            }
            let old = match new {
                Some(new) => section.insert(name, new),
                None => section.remove(&name),
            };
            obsolete.extend(
                old.into_iter()
                    .flat_map(|old| old.2)
                    .map(|(place, _)| place),
            );
        }
        for (place, _) in section.values().flat_map(|unit| &unit.2) {
            obsolete.remove(place);
        }
        writes.extend(obsolete.iter().filter_map(|place| place.removal(address)));
        writes.extend(has_changed.then(|| write(address, field, &section)));
        Ok(writes)
    }
}
