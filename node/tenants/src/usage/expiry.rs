//! Bounds the records of past months. Every step can be repeated, so a new owner of the
//! task begins again.

use std::time::Duration;

use muster_actors::tasks::Next;
use muster_actors::{AccountService, System};
use muster_proto::accounts::AccountEnvironment;
use muster_proto::store::{CLUSTER, Store, StoreError};

use super::{
    Month, Record, Summary, Tenant, USAGE_ACTIVE, USAGE_MESSAGES, USAGE_MONTHS, USAGE_SUMMARY,
    USAGE_TENANTS, owner_of_month,
};

const INTERVAL: Duration = Duration::from_secs(3_600);
/// The age in months at which a month is closed. Nodes still write to the previous month, for
/// example after an outage of the store.
const CLOSING_AGE: u32 = 2;
/// The number of past months that are kept.
const MONTHS_MAX: u32 = 24;
/// The number of tenants that one query lists.
const PAGE: usize = 500;

/// Closes and removes months as long as the node runs.
pub(super) fn start(system: System) {
    system
        .on_owner()
        .every("usage-expiry", INTERVAL, async move || {
            expire(&system.accounts()).await?;
            Ok(Next::Interval)
        });
}

async fn expire(host: &AccountService) -> Result<(), StoreError> {
    let present = Month::of(host.options().retention_clock.date(host.clocks()));

    for (name, is_closed) in USAGE_MONTHS.all(CLUSTER).read(host).await? {
        let Ok(month) = name.parse::<Month>() else {
            continue;
        };
        let age = present.since(month);
        if age > MONTHS_MAX {
            for_each_record(month, host, remove).await?;
            host.write(vec![USAGE_TENANTS.clear(owner_of_month(month))])
                .await?;
            host.write(vec![USAGE_MONTHS.remove(CLUSTER, &name)])
                .await?;
        } else if age >= CLOSING_AGE && !is_closed {
            for_each_record(month, host, close).await?;
            host.write(vec![USAGE_MONTHS.set(CLUSTER, &name, &true)])
                .await?;
        }
    }
    Ok(())
}

async fn for_each_record(
    month: Month,
    host: &AccountService,
    change: impl AsyncFn(&str, &AccountService) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let mut pages = USAGE_TENANTS.pages(owner_of_month(month), PAGE);
    while let Some(ids) = pages.next_names(host).await? {
        for tenant in ids.iter().filter_map(|id| Tenant::from_id(id)) {
            let owner = Record { month, tenant }.owner();
            host.paced(change(&owner, host)).await?;
        }
    }
    Ok(())
}

/// Replaces the set of active accounts by their number.
async fn close(owner: &str, host: &AccountService) -> Result<(), StoreError> {
    let count = USAGE_ACTIVE.count(owner).read(host).await?;
    // A repetition finds an empty set, and must keep the number.
    let set_count = |old: Option<&Summary>| {
        let mut summary = old.cloned().unwrap_or_default();
        summary.active_accounts = summary.active_accounts.max(Some(count));
        Ok::<_, StoreError>(Some(summary))
    };

    USAGE_SUMMARY.update(host, owner, set_count).await?;
    host.write(vec![USAGE_ACTIVE.clear(owner)]).await
}

async fn remove(owner: &str, host: &AccountService) -> Result<(), StoreError> {
    host.write(vec![
        USAGE_ACTIVE.clear(owner),
        USAGE_MESSAGES.clear(owner),
        USAGE_SUMMARY.clear(owner),
    ])
    .await
}
