//! The sealed facts that the verification of a journal needs: the times without recording, and the
//! keys of earlier server secrets.

use std::collections::BTreeMap;

use jid::BareJid;
use muster_actors::storage::Storage;
use muster_base::sealing::SealingKey;
use muster_config::Config;
use muster_proto::events::Receiver;
use muster_proto::events::journal::SigningKey;
use muster_proto::options::Options;
use muster_proto::store::{StoreError, table};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

table! {
    /// Sealed JSON. Each record owner is also the label of its seal.
    pub JOURNAL_FACTS: Document<Vec<u8>> = "journal-facts", Codec::BYTES,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Fail;
}

/// The record owner of the [`Coverage`] of all journals, by name.
const COVERAGE: &str = "coverage";
/// The record owner of the earlier keys.
const KEYS: &str = "keys";
/// The number of pauses that are kept for a journal.
const PAUSES_MAX: usize = 10_000;

/// The history of a journal's addresses. Times are in milliseconds since 1970.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Coverage {
    /// All pauses after this time are known.
    pub since: u64,
    addresses: Vec<String>,
    /// The oldest first.
    pub pauses: Vec<Pause>,
}

/// A time in which the settings had taken an address out of a journal.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Pause {
    /// An account, a room, a domain or `*`.
    pub address: String,
    /// Its beginning.
    pub start: u64,
    /// `None`: the pause continues.
    pub end: Option<u64>,
}

impl Coverage {
    /// Whether the journal now has all records of this account, room, domain or `*`.
    pub fn covers(&self, address: &str, options: &Options) -> bool {
        let journal = Receiver {
            addresses: self.addresses.clone(),
            ..Receiver::default()
        };
        self.addresses.iter().any(|it| it == "*")
            || BareJid::new(address).is_ok_and(|address| journal.covers(&address, options))
    }

    /// Whether this history has all pauses since an earlier copy, which was saved at this time.
    pub fn continues(&self, earlier: &Self, saved_at: u64) -> bool {
        self.since == earlier.since || self.pauses.len() == PAUSES_MAX && self.since <= saved_at
    }

    fn set(&mut self, addresses: &[String], options: &Options, now: u64) {
        let before = std::mem::replace(&mut self.addresses, addresses.to_vec());
        let mut pauses = std::mem::take(&mut self.pauses);
        for pause in pauses
            .iter_mut()
            .filter(|it| it.end.is_none() && self.covers(&it.address, options))
        {
            pause.end = Some(now);
        }
        let removed = before.into_iter().filter(|it| !self.covers(it, options));
        pauses.extend(removed.map(|address| Pause {
            address,
            start: now,
            end: None,
        }));
        self.pauses = pauses;
        for forgotten in self
            .pauses
            .drain(..self.pauses.len().saturating_sub(PAUSES_MAX))
        {
            self.since = self.since.max(forgotten.end.unwrap_or(now));
        }
    }
}

fn sealing(options: &Options) -> SealingKey {
    SealingKey::new(options, "journal facts")
}

/// A damaged record counts as empty, and the verification of earlier records then fails.
fn open<T: DeserializeOwned + Default>(
    options: &Options,
    owner: &str,
    sealed: Option<&Vec<u8>>,
) -> T {
    sealed
        .and_then(|it| serde_json::from_slice(&sealing(options).decrypt(owner, it)?).ok())
        .unwrap_or_default()
}

async fn update<T: Serialize + DeserializeOwned + Default + Clone + PartialEq>(
    storage: &dyn Storage,
    options: &Options,
    owner: &str,
    change: impl Fn(&mut T),
) -> Result<(), StoreError> {
    let update = |sealed: Option<&Vec<u8>>| {
        let old: T = open(options, owner, sealed);
        let mut new = old.clone();
        change(&mut new);
        (new != old)
            .then(|| sealing(options).encrypt(owner, serde_json::json!(new).to_string().as_bytes()))
            .transpose()
    };
    JOURNAL_FACTS.update(storage, owner, update).await.map(drop)
}

/// Records the journals that this node uses. So a pause also shows if somebody has edited the
/// settings in the store.
pub(crate) async fn record(storage: &dyn Storage, config: &Config) -> Result<(), StoreError> {
    let mut journals = muster_config::receivers(&config.webhooks, &[]);
    let now = muster_actors::now().0;
    journals.retain(|it| it.journal_max.is_some());
    let change = |all: &mut BTreeMap<String, Coverage>| {
        for journal in &journals {
            all.entry(journal.name.clone()).or_insert(Coverage {
                since: now,
                ..Coverage::default()
            });
        }
        for (name, coverage) in all {
            let journal = journals.iter().find(|it| it.name == *name);
            coverage.set(
                journal.map_or(&[], |it| &it.addresses),
                &config.options,
                now,
            );
        }
    };
    update(storage, &config.options, COVERAGE, change).await
}

fn add_present_keys(options: &Options, keys: &mut Vec<SigningKey>) {
    let present = Vec::from_iter(
        options
            .server_secret
            .accepted()
            .iter()
            .map(|it| SigningKey::of(it)),
    );
    keys.retain(|key| !present.contains(key));
    keys.splice(..0, present);
}

/// The coverage of a journal, and all keys that can have signed its records.
///
/// # Errors
/// The store has failed.
pub async fn read(
    storage: &dyn Storage,
    options: &Options,
    journal: &str,
) -> Result<(Option<Coverage>, Vec<SigningKey>), StoreError> {
    let mut all: BTreeMap<String, _> = open(
        options,
        COVERAGE,
        JOURNAL_FACTS.get(COVERAGE).read(storage).await?.as_ref(),
    );
    let mut keys = open(
        options,
        KEYS,
        JOURNAL_FACTS.get(KEYS).read(storage).await?.as_ref(),
    );
    add_present_keys(options, &mut keys);
    Ok((all.remove(journal), keys))
}

/// Keeps the keys through a rotation of the server secret. Returns the number of records
/// that had an old seal.
///
/// # Errors
/// The store has failed, or a record cannot be sealed again.
pub async fn reseal(storage: &dyn Storage, options: &Options) -> Result<usize, StoreError> {
    // The key in use comes first, so each rotation changes the list and seals it again.
    update(storage, options, KEYS, |keys| {
        add_present_keys(options, keys)
    })
    .await?;
    sealing(options)
        .reseal_stored(storage, JOURNAL_FACTS.table, COVERAGE, None, COVERAGE)
        .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_full_list_of_pauses_can_begin_later_than_its_earlier_copy() {
        let coverage = |since, pauses| Coverage {
            since,
            addresses: vec![],
            pauses: vec![
                Pause {
                    address: "*".into(),
                    start: since,
                    end: None
                };
                pauses
            ],
        };
        for (since, pauses, continues) in [
            (5, 1, true),
            (6, 0, false),
            (10, 0, false),
            (9, PAUSES_MAX, true),
            (10, PAUSES_MAX, false),
        ] {
            assert_eq!(
                coverage(since, pauses).continues(&coverage(5, 1), 9),
                continues,
                "{since} {pauses}"
            );
        }
    }
}
