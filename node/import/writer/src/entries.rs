//! The three-way merge of a state that has many entries, such as the hats of a room.
//!
//! As one unit, such a state would take nothing from the old server after any change on Muster. So
//! the ledger has a digest of each entry, and the rules for units apply to entries.

use std::collections::BTreeMap;

use jid::BareJid;
use muster_cluster::hash64;
use muster_features::account::import::{Entries, EntryError};
use muster_proto::hooks::FEATURES;
use muster_proto::store::Write;
use serde::{Deserialize, Serialize};

use super::ledger::{self, CHANGED_ON_BOTH, Location, MAY_BE_DAMAGED};
use super::report::{Kind, Outcome};
use super::{Import, Result};

/// The entries that imports have merged into the state of an owner.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Merged {
    /// By the digest of an entry's key: the digests of its source's format and of its value.
    entries: BTreeMap<u64, (u16, u64)>,
    /// The stored values, as they were while only imports had changed them.
    pub places: Vec<(Location, u64)>,
}

/// The entries that the source has for an owner.
pub(super) struct Wanted<'a, E> {
    pub owner: &'a BareJid,
    /// The store has nothing of this owner.
    pub is_new: bool,
    pub kind: Kind,
    pub state: E,
    /// An entry could not be converted, so a missing entry may still exist on the old server.
    pub is_incomplete: bool,
}

/// Why an entry of the source has no effect.
enum Omission {
    /// Muster's version stays, for this reason.
    Kept(&'static str),
    /// The entry exceeds this limit.
    Lost(String),
}

/// A merge in memory.
struct Plan {
    merged: Merged,
    writes: Vec<Write>,
    outcomes: Vec<Outcome>,
    /// The names of the entries that have no effect.
    omissions: Vec<(String, Omission)>,
}

/// The entries of a state, by the digests of their keys. Each has the digest of its value.
fn digests<E: Entries>(state: &E) -> BTreeMap<u64, (E::Key, u64)> {
    let digest = |(key, value): (E::Key, String)| {
        let id = hash64(&serde_json::to_vec(&key).unwrap_or_default());
        (id, (key, hash64(value.as_bytes())))
    };
    state.entries().into_iter().map(digest).collect()
}

fn places(writes: &[Write], owner: &BareJid) -> BTreeMap<Location, u64> {
    let place = |write| Location::of(write, owner.as_str());
    writes.iter().filter_map(place).collect()
}

impl From<EntryError> for Omission {
    fn from(error: EntryError) -> Self {
        match error {
            EntryError::Dependency => Self::Kept(CHANGED_ON_BOTH),
            EntryError::Limit(text) => Self::Lost(text),
        }
    }
}

impl Plan {
    /// Notes the result for an entry. `imported` is its new record, or `None` after a removal.
    fn note(
        &mut self,
        (id, name): (u64, String),
        imported: Option<(u16, u64)>,
        result: std::result::Result<(), Omission>,
    ) {
        if let Err(omission) = result {
            return self.omissions.push((name, omission));
        }

        let entries = &mut self.merged.entries;
        let old = match imported {
            Some(imported) => entries.insert(id, imported),
            None => entries.remove(&id),
        };
        self.outcomes.push(match (old, imported) {
            (_, None) => Outcome::Removed,
            (None, _) => Outcome::New,
            _ => Outcome::Changed,
        });
    }
}

impl Import<'_> {
    /// Merges the entries of the source into the store, and counts them. Returns the writes, with
    /// that of the ledger. `veto` can give a reason against all new and changed entries.
    pub(super) async fn merge_entries<E: Entries>(
        &self,
        wanted: Wanted<'_, E>,
        earlier: Merged,
        veto: impl AsyncFn() -> Result<Option<&'static str>>,
    ) -> Result<Vec<Write>> {
        let Wanted { owner, kind, .. } = wanted;
        let source = digests(&wanted.state);
        let is_known = |(id, (_, digest)): (&u64, &(E::Key, u64))| {
            earlier.entries.get(id).is_some_and(|old| old.1 == *digest)
        };
        if source.len() == earlier.entries.len() && source.iter().all(is_known) {
            if !source.is_empty() {
                self.report.count(kind, Outcome::Unchanged, source.len());
            }
            return Ok(vec![]);
        }

        // Users can change the state until the maintenance begins, so the decision is repeated.
        let plan = loop {
            let may_write = self.target.may_write(owner);
            let (stored, veto) = if wanted.is_new {
                (Some(E::default()), None)
            } else {
                (self.stored_entries(owner).await?, veto().await?)
            };
            let Some(stored) = stored else {
                let reason = "The value in Muster's store is damaged.";
                self.report.lost(kind, owner, reason);
                return Ok(vec![]);
            };

            let plan = self.plan(&wanted, &source, &earlier, stored, veto);
            if may_write || plan.writes.is_empty() {
                break plan;
            }
            if !self.take_out_of_service(owner).await? {
                return Ok(vec![]);
            }
        };

        for outcome in plan.outcomes {
            self.report.count(kind, outcome, 1);
        }
        for (name, omission) in plan.omissions {
            let place = format_args!("{owner}, {name}");
            match omission {
                Omission::Kept(reason) => self.report.left_out(kind, 1, place, reason),
                Omission::Lost(reason) => self.report.lost(kind, place, &reason),
            }
        }
        Ok(plan.writes)
    }

    /// The state of an owner. `None`: it is damaged.
    async fn stored_entries<E: Entries>(&self, owner: &BareJid) -> Result<Option<E>> {
        let json = self
            .target
            .read(FEATURES.raw().get(owner, E::FIELD))
            .await?;
        Ok(match json {
            Some(json) => serde_json::from_slice(&json).ok(),
            None => Some(E::default()),
        })
    }

    fn plan<E: Entries>(
        &self,
        wanted: &Wanted<'_, E>,
        source: &BTreeMap<u64, (E::Key, u64)>,
        earlier: &Merged,
        mut state: E,
        veto: Option<&'static str>,
    ) -> Plan {
        let owner = wanted.owner;
        let format = self.format();
        let may_remove = self.settings.removes_missing
            || !wanted.is_incomplete && self.is_complete(owner.as_str());
        let stored = digests(&state);
        let before = places(&state.writes(owner, self.options()), owner);
        let mut plan = Plan {
            merged: earlier.clone(),
            writes: vec![],
            outcomes: vec![],
            omissions: vec![],
        };

        // Removals come first, because they make room. An entry goes before those that it needs.
        let gone = earlier.entries.iter();
        let gone = gone.filter(|(id, old)| self.has_format(old.0) && !source.contains_key(id));
        let mut gone = Vec::from_iter(gone.map(|(id, old)| (stored.get(id), *id, old.1)));
        gone.sort();
        for (here, id, old) in gone.into_iter().rev() {
            let result = match here {
                None if !may_remove => continue,
                None => Ok(()),
                Some(_) if !may_remove => Err(Omission::Kept(MAY_BE_DAMAGED)),
                Some((key, digest)) if *digest == old => state.remove(key).map_err(Into::into),
                Some(_) => Err(Omission::Kept(CHANGED_ON_BOTH)),
            };
            let name = here.map(|(key, _)| E::describe(key)).unwrap_or_default();
            plan.note((id, name), None, result);
        }

        let mut source = Vec::from_iter(source.iter().map(|(id, entry)| (entry, *id)));
        source.sort();
        for ((key, new), id) in source {
            let old = earlier.entries.get(&id).map(|it| it.1);
            let here = stored.get(&id).map(|it| it.1);
            let result = match veto {
                _ if old == Some(*new) => {
                    plan.outcomes.push(Outcome::Unchanged);
                    continue;
                }
                _ if here == Some(*new) => Ok(()),
                _ if here != old => Err(Omission::Kept(CHANGED_ON_BOTH)),
                Some(reason) => Err(Omission::Kept(reason)),
                None => state.insert(key, &wanted.state).map_err(Into::into),
            };
            plan.note((id, E::describe(key)), Some((format, *new)), result);
        }

        if plan.merged != *earlier {
            self.add_writes(&mut plan, owner, &state, before);
        }
        plan
    }

    /// Completes a plan with the writes of its result. `before` has the present values.
    fn add_writes<E: Entries>(
        &self,
        plan: &mut Plan,
        owner: &BareJid,
        state: &E,
        before: BTreeMap<Location, u64>,
    ) {
        plan.writes = state.writes(owner, self.options());
        let after = places(&plan.writes, owner);
        let obsolete = before.keys().filter(|place| !after.contains_key(place));
        plan.writes
            .extend(obsolete.filter_map(|place| place.removal(owner.as_str())));

        // A change on Muster must still show afterwards, because it protects the owner from
        // its removal.
        if Vec::from_iter(before) == plan.merged.places {
            plan.merged.places = Vec::from_iter(after);
        }
        let record = ledger::write(owner.as_str(), ledger::ENTRIES, &plan.merged);
        plan.writes.push(record);
    }
}
