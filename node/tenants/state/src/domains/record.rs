//! The stored form of the domains that were added at run time, and the log of their changes.
//!
//! Each change writes the record and one entry of the log in one batch. So one query tells a node
//! whether it is up to date.

use std::collections::{BTreeMap, BTreeSet};

use muster_actors::storage::Storage;
use muster_certificates::{RenewalRequest, RenewalStatus};
use muster_proto::accounts::SuspensionReason;
use muster_proto::domains::{DOMAIN_CHANGES, DOMAINS, DomainState, changed_names};
use muster_proto::store::{CLUSTER, Codec, Page, StoreError, Write};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The number of changes that the log keeps. A node that has missed more reads all records.
const CHANGES_KEPT: u64 = 256;
/// The number of records in one query.
const PAGE_SIZE: usize = 512;

/// A domain in the store. Secrets are encrypted, and then encoded in base64.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DomainRecord {
    /// When the domain was added, in milliseconds since 1970. A later domain with this
    /// name has another time.
    pub created: u64,
    /// Whether the domain is served.
    pub state: DomainState,
    /// Why an administrator has suspended the domain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<SuspensionReason>,
    /// Whether a caller with only the scope `domains` has suspended the domain, and so may resume it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_for_billing: bool,
    /// The keys of a `[[domain]]`, without the name, the secrets and the certificate.
    pub settings: Map<String, Value>,
    /// The secrets of the sources of accounts, by source and key, such as `ldap.password`.
    pub secrets: BTreeMap<String, String>,
    /// The secret with the uploaded chain and its private key.
    pub uploaded: Option<String>,
    /// The secret with the certificate from ACME, and the time of its order.
    pub issued: Option<(String, u64)>,
    /// The result of the last order of a certificate.
    pub renewal: RenewalStatus,
    /// An administrator's request for an order.
    pub request: RenewalRequest,
    /// Whether this record stands for a stored value that cannot be decoded.
    #[serde(skip)]
    pub is_damaged: bool,
}

/// The last entry of the log that a node has read. Its value has a random number, so a rewritten
/// log does not match it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Position(Option<(u64, Vec<u8>)>);

/// The records that have changed since a position.
pub(super) struct Changes {
    pub(super) position: Position,
    /// The new records by name. `None`: the domain is gone.
    pub(super) records: BTreeMap<String, Option<DomainRecord>>,
    /// Whether `records` has all domains.
    pub(super) is_complete: bool,
}

impl Position {
    /// The writes of the next change. The caller holds the lock of the domains.
    ///
    /// # Errors
    /// The record is damaged, and the change is no removal. It would replace the
    /// settings with defaults.
    pub(super) fn writes(
        &self,
        name: &str,
        record: Option<&DomainRecord>,
    ) -> Result<Vec<Write>, StoreError> {
        if record.is_some_and(|record| record.is_damaged && record.state != DomainState::Removing) {
            return Err(StoreError::Damaged(DOMAINS.name));
        }
        let id = self.0.as_ref().map_or(1, |(id, _)| id + 1);
        Ok(vec![
            DOMAINS
                .with(Codec::JSON)
                .set_or_remove(CLUSTER, name, record),
            DOMAIN_CHANGES.append(CLUSTER, id, &Some((name.to_owned(), rand::random()))),
            DOMAIN_CHANGES.trim(CLUSTER, id.saturating_sub(CHANGES_KEPT)),
        ])
    }
}

/// Reads the changes after a position. Without a position, it reads all records.
pub(super) async fn read(
    storage: &dyn Storage,
    known: Option<&Position>,
) -> Result<Changes, StoreError> {
    let log = |page| DOMAIN_CHANGES.raw().page(CLUSTER, page).read(storage);
    if let Some(Position(known)) = known {
        let after = known.as_ref().map(|(id, _)| id.saturating_sub(1));
        let entries = log(Page {
            after,
            limit: PAGE_SIZE,
            ..Page::default()
        })
        .await?;
        if entries.first() == known.as_ref()
            && let Some(names) = changed_names(entries.iter().skip(1))
        {
            let records = read_records(storage, names).await?;
            return Ok(Changes {
                position: Position(entries.last().cloned()),
                records,
                is_complete: false,
            });
        }
    }
    // The position is read first, so the records are at least as new.
    let position = Position(
        log(Page {
            limit: 1,
            newest: true,
            ..Page::default()
        })
        .await?
        .pop(),
    );
    let mut records = BTreeMap::new();
    let mut pages = DOMAINS.pages(CLUSTER, PAGE_SIZE);
    while let Some(page) = pages.next(storage).await? {
        records.extend(page.into_iter().map(decode));
    }
    Ok(Changes {
        position,
        records,
        is_complete: true,
    })
}

/// The records of these names. `None`: there is no such domain.
pub(super) async fn read_records(
    storage: &dyn Storage,
    names: BTreeSet<String>,
) -> Result<BTreeMap<String, Option<DomainRecord>>, StoreError> {
    let mut records: BTreeMap<_, _> = names.iter().map(|name| (name.clone(), None)).collect();
    records.extend(
        DOMAINS
            .get_many(CLUSTER, names)
            .read(storage)
            .await?
            .into_iter()
            .map(decode),
    );
    Ok(records)
}

/// A damaged record keeps its name and its data, and serves no user.
fn decode((name, json): (String, Vec<u8>)) -> (String, Option<DomainRecord>) {
    let damaged = |_| {
        Some(DomainRecord {
            state: DomainState::Suspended,
            is_damaged: true,
            ..DomainRecord::default()
        })
    };
    let record = DOMAINS
        .with(Codec::JSON)
        .decode_value(CLUSTER, &name, json)
        .unwrap_or_else(damaged);
    (name, record)
}

#[cfg(test)]
mod tests {
    use muster_actors::storage::{Batch, Memory};

    use super::*;

    #[tokio::test]
    async fn a_reader_gets_only_the_changes_unless_it_has_missed_too_many() {
        let storage = Memory::default();
        let change = async |name: &str, record: Option<&DomainRecord>| {
            let position = read(&storage, None).await.unwrap().position;
            storage
                .write(Batch::unfenced(position.writes(name, record).unwrap()))
                .await
                .unwrap();
        };
        let record = DomainRecord::default();
        let empty = read(&storage, None).await.unwrap().position;
        change("a.example", Some(&record)).await;
        let first = read(&storage, Some(&empty)).await.unwrap();
        assert_eq!(first.records.len(), 1);
        assert!(
            read(&storage, Some(&first.position))
                .await
                .unwrap()
                .records
                .is_empty()
        );

        change("a.example", None).await;
        let second = read(&storage, Some(&first.position)).await.unwrap();
        assert_eq!(
            (second.is_complete, &second.records["a.example"]),
            (false, &None)
        );

        for _ in 0..CHANGES_KEPT {
            change("b.example", Some(&record)).await;
        }
        let late = read(&storage, Some(&second.position)).await.unwrap();
        assert!(late.is_complete && late.records.keys().eq(["b.example"]));
    }
}
