//! The usage of each domain in each month, for invoices: active accounts, messages, and the bytes
//! of archives and files.
//!
//! The module `ledger` stores what the nodes count, `sampling` measures the bytes, `report` reads
//! both, and `expiry` removes old months. The records belong to the cluster and not to the domain,
//! so they outlive the removal of a domain.

mod expiry;
mod ledger;
mod month;
mod report;
mod sampling;

use std::sync::Arc;

use muster_actors::System;
use muster_proto::machine::Timestamp;
use muster_proto::options::Options;
use muster_proto::store::{CLUSTER, Store, StoreError, table};
use muster_tenant_state::domains::StoredDomains;
use serde::{Deserialize, Serialize};

pub use ledger::Ledger;
pub use month::{InvalidMonth, Month};
pub use report::{Selection, UsageRow, UsageRows, csv, months, read};
pub(crate) use sampling::measure;
pub use sampling::{MeasuredPage, StoragePage};

table! {
    /// The months that have records. The value says whether the month is closed: its active
    /// accounts are only a number then.
    pub USAGE_MONTHS: Map<str, bool> = "usage-months", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip;
    /// The tenants that have records in a month, by [`Tenant::id`].
    pub USAGE_TENANTS: Map<str, ()> = "usage-tenants", Codec::EMPTY,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip, flags: [Paged];
    /// The messages of a [`Record`], by the id of the node that has counted them. Only that
    /// node writes its field.
    USAGE_MESSAGES: Map<str, u64> = "usage-messages", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip;
    /// A hash of each active account of a [`Record`], until its month is closed.
    USAGE_ACTIVE: Map<str, ()> = "usage-active", Codec::EMPTY,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip;
    /// The other figures of a [`Record`].
    pub USAGE_SUMMARY: Document<Summary> = "usage-summary", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip;
}

/// A domain between its addition and its removal. A later domain with the same name
/// is another tenant.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Tenant {
    domain: String,
    /// The time of the addition, in milliseconds since 1970. It is 0 for a domain of the
    /// configuration file.
    added: u64,
}

impl Tenant {
    /// The present holder of a name. `None`: the domain is not hosted.
    pub fn of(name: &str, options: &Options, stored: &StoredDomains) -> Option<Self> {
        let added = if options.domain(name)?.is_stored {
            stored.record(name)?.created
        } else {
            0
        };
        Some(Self {
            domain: name.to_owned(),
            added,
        })
    }

    /// The name of the tenant in the store, and in the counts of `muster_diagnosis::top`.
    pub fn id(&self) -> String {
        format!("{}/{}", self.domain, self.added)
    }

    fn from_id(id: &str) -> Option<Self> {
        let (domain, added) = id.split_once('/')?;
        Some(Self {
            domain: domain.to_owned(),
            added: added.parse().ok()?,
        })
    }
}

/// The usage of one tenant in one month.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Record {
    month: Month,
    tenant: Tenant,
}

/// The record owner in [`USAGE_TENANTS`].
fn owner_of_month(month: Month) -> String {
    format!("usage/{month}")
}

impl Record {
    /// The record owner in the tables of its figures.
    fn owner(&self) -> String {
        format!("usage/{}/{}", self.month, self.tenant.id())
    }

    /// Adds the record to the lists. This precedes its first figure, so that reports and the
    /// expiry find each figure.
    async fn list(&self, store: &impl Store) -> Result<(), StoreError> {
        let owner = owner_of_month(self.month);
        let id = self.tenant.id();
        if USAGE_TENANTS.contains(&owner, &id).read(store).await? {
            return Ok(());
        }

        store
            .write(vec![USAGE_MONTHS.set(
                CLUSTER,
                &self.month.to_string(),
                &false,
            )])
            .await?;
        store.write(vec![USAGE_TENANTS.set(&owner, &id, &())]).await
    }
}

/// The stored data of a domain.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct StoredBytes {
    archives: u64,
    files: u64,
}

/// The figures of a `Record` that single tasks write.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Summary {
    /// The largest samples of the month.
    peak: StoredBytes,
    /// The end of the last sample. `None`: the month has no sample.
    sampled_at: Option<Timestamp>,
    /// Set when the month is closed.
    active_accounts: Option<u64>,
}

/// The parts of a node that count and store the usage.
#[derive(Clone)]
pub struct UsageRecorder {
    /// The actors.
    pub system: System,
    /// The usage on its way to the store.
    pub ledger: Arc<Ledger>,
    /// The domains that were added at run time.
    pub domains: Arc<StoredDomains>,
    /// The id of this node.
    pub node: String,
}

impl UsageRecorder {
    /// Starts the tasks that store, sample and expire the usage.
    pub fn start(&self) {
        ledger::start(self.clone());
        sampling::start(&self.system, self.domains.clone());
        expiry::start(self.system.clone());
    }
}
