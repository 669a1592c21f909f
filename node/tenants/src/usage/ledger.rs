//! Stores the messages and the active accounts that this node has counted.
//!
//! A node writes its sum for the whole month, and not an increment. Active accounts are a set. So a
//! repeated write doubles nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use data_encoding::HEXLOWER;
use futures_util::future::try_join_all;
use jid::BareJid;
use muster_actors::diagnostics::CountedUsage;
use muster_actors::tasks::Next;
use muster_actors::{AccountService, PageRange, System};
use muster_proto::accounts::AccountEnvironment;
use muster_proto::share::{GUESTS, Share};
use muster_proto::store::{Store, StoreError};
use muster_tenant_state::domains::StoredDomains;
use parking_lot::Mutex;

use super::{Month, Record, Tenant, USAGE_ACTIVE, USAGE_MESSAGES, UsageRecorder};

/// The interval between two writes. A crash loses the counts of this time.
const INTERVAL: Duration = Duration::from_secs(60);
/// A node that stops waits so long for its last write.
const STOP_TIME_MAX: Duration = Duration::from_secs(5);
/// The number of records that are written at once.
const AT_ONCE: usize = 32;
/// The number of accounts in one request to the store.
const BATCH: usize = 500;
/// The length of the hash of an account.
const HASH_BYTES: usize = 16;

/// The counts of this node on their way to the store.
#[derive(Default)]
pub struct Ledger {
    /// Counts that have their tenant, and wait for the next write.
    collected: Mutex<Vec<(Record, CountedUsage)>>,
    /// The lock keeps the writes of the task and of a stop in order.
    tallies: tokio::sync::Mutex<BTreeMap<Record, Tally>>,
}

/// The share of this node in one record. It changes only after the store has confirmed a write.
#[derive(Default)]
struct Tally {
    /// The value of this node's field. `None`: this process has not read the value that earlier
    /// processes have left.
    stored_messages: Option<u64>,
    new_messages: u64,
    new_accounts: BTreeSet<BareJid>,
}

/// Stores the counts as long as the node runs.
pub(super) fn start(recorder: UsageRecorder) {
    recorder.system.usage_counters().start();

    let mut scanned_month = None;
    recorder
        .system
        .tasks()
        .clone()
        .every("usage", INTERVAL, async move || {
            recorder.store_counts().await?;

            let month = Month::now();
            if scanned_month != Some(month) {
                recorder.store_online_accounts(month).await?;
                scanned_month = Some(month);
            }
            Ok(Next::Interval)
        });
}

impl Ledger {
    /// Takes the counts of the actors, and assigns them to the present holders of their domains.
    /// The removal of a domain calls it on each node, because the holder is unknown afterwards.
    pub(crate) fn collect(&self, system: &System, domains: &StoredDomains) {
        let options = system.options();
        let with_record = |usage: CountedUsage| {
            let tenant = Tenant::of(&usage.domain, &options, domains)?;
            Some((
                Record {
                    month: Month::of(usage.day),
                    tenant,
                },
                usage,
            ))
        };
        self.collected.lock().extend(
            system
                .usage_counters()
                .take()
                .into_iter()
                .filter_map(with_record),
        );
    }
}

impl UsageRecorder {
    /// Stores the last counts of a node that stops. It logs a failure.
    pub async fn finish(&self) {
        let error = match tokio::time::timeout(STOP_TIME_MAX, self.store_counts()).await {
            Ok(Ok(())) => return,
            Ok(Err(error)) => error.to_string(),
            Err(_) => "the store has not answered in time".to_owned(),
        };
        tracing::warn!(
            error,
            "the last usage of this node was not stored; invoices will lack it"
        );
    }

    async fn store_counts(&self) -> Result<(), StoreError> {
        let ledger = &self.ledger;
        let mut tallies = ledger.tallies.lock().await;
        // While the store fails, new counts stay with the actors, where they have a limit.
        self.store_tallies(&mut tallies).await?;

        ledger.collect(&self.system, &self.domains);
        let collected = std::mem::take(&mut *ledger.collected.lock());
        for (record, usage) in collected {
            let tally = tallies.entry(record).or_default();
            tally.new_messages += usage.messages;
            tally.new_accounts.extend(usage.accounts);
        }
        self.store_tallies(&mut tallies).await?;

        let month = Month::now();
        tallies.retain(|record, _| record.month == month);
        Ok(())
    }

    async fn store_tallies(&self, tallies: &mut BTreeMap<Record, Tally>) -> Result<(), StoreError> {
        let host = self.system.accounts();
        let mut changed = Vec::from_iter(tallies.iter_mut().filter(|(_, tally)| tally.has_news()));
        for some in changed.chunks_mut(AT_ONCE) {
            try_join_all(
                some.iter_mut()
                    .map(|(record, tally)| tally.store(record, &self.node, &host)),
            )
            .await?;
        }
        Ok(())
    }

    /// Stores the accounts that are online at this node. A session can last a whole month without a
    /// login or a logout.
    async fn store_online_accounts(&self, month: Month) -> Result<(), StoreError> {
        let host = self.system.accounts();
        let options = self.system.options();
        let tenants = options
            .domains
            .iter()
            .filter_map(|it| Tenant::of(&it.name, &options, &self.domains));

        for tenant in Vec::from_iter(tenants) {
            let mut range = PageRange {
                limit: BATCH,
                domains: vec![tenant.domain.clone()],
                ..PageRange::default()
            };
            let record = Record { month, tenant };
            while let addresses = self.system.online_addresses(&range)
                && let Some(last) = addresses.last()
            {
                range.after = last.to_string();
                record.list(&host).await?;
                host.paced(store_accounts(&record, &addresses, &host))
                    .await?;
            }
        }
        Ok(())
    }
}

impl Tally {
    fn has_news(&self) -> bool {
        self.new_messages > 0 || !self.new_accounts.is_empty()
    }

    async fn store(
        &mut self,
        record: &Record,
        node: &str,
        host: &AccountService,
    ) -> Result<(), StoreError> {
        let stored = match self.stored_messages {
            Some(stored) => stored,
            None => {
                record.list(host).await?;
                let stored = USAGE_MESSAGES.get(record.owner(), node).read(host).await?;
                *self.stored_messages.insert(stored.unwrap_or(0))
            }
        };

        if self.new_messages > 0 {
            let sum = stored + self.new_messages;
            host.write(vec![USAGE_MESSAGES.set(record.owner(), node, &sum)])
                .await?;
            self.stored_messages = Some(sum);
            self.new_messages = 0;
        }

        while !self.new_accounts.is_empty() {
            let batch = Vec::from_iter(self.new_accounts.iter().take(BATCH).cloned());
            store_accounts(record, &batch, host).await?;
            for account in &batch {
                self.new_accounts.remove(account);
            }
        }
        Ok(())
    }
}

/// The field of an account. It outlives the account, so it does not show the address, and
/// differs in each month.
fn account_hash(month: Month, account: &BareJid) -> String {
    let digest = openssl::sha::sha256(format!("{month} {account}").as_bytes());
    HEXLOWER.encode(&digest[..HASH_BYTES])
}

/// An account can have a name of the same form as that of a guest, so its provider decides.
async fn is_guest(address: &BareJid, host: &AccountService) -> bool {
    let has_name_of_guest = Share::of(address.as_str(), host.options()).domain == GUESTS;
    has_name_of_guest && !matches!(host.exists(address).await, Ok(Some(_)))
}

/// Adds the accounts that the record lacks. So only the first session of an account in a
/// month causes a write.
async fn store_accounts(
    record: &Record,
    addresses: &[BareJid],
    host: &AccountService,
) -> Result<(), StoreError> {
    let mut hashes = BTreeSet::new();
    for address in addresses {
        if !is_guest(address, host).await {
            hashes.insert(account_hash(record.month, address));
        }
    }

    let owner = record.owner();
    let known = USAGE_ACTIVE.get_many(&owner, &hashes).read(host).await?;
    for (hash, ()) in known {
        hashes.remove(&hash);
    }
    if hashes.is_empty() {
        return Ok(());
    }
    host.write(
        hashes
            .iter()
            .map(|hash| USAGE_ACTIVE.set(&owner, hash, &()))
            .collect(),
    )
    .await
}
