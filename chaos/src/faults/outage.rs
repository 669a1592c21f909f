//! Outages of the store that outlast the timeouts of the server, alone and with the death of nodes.

use super::{Fault, Strike, crash, crash_all, disk_full, store_killed, store_locked};
use crate::site::Store;

const STORES: &[Store] = &[Store::Sqlite, Store::Redis, Store::Postgres];

pub(super) const STORE_OUTAGE: Fault = Fault {
    name: "store-outage",
    what: "the store is killed, or its SQLite file is locked, for --outage-seconds",
    nodes_min: 1,
    stores: STORES,
    strike: |strike| without_store(strike, |strike| strike.wait(strike.outage_seconds)),
};

pub(super) const DISK_OUTAGE: Fault = Fault {
    name: "disk-outage",
    what: "the disk is full for --outage-seconds",
    nodes_min: 1,
    stores: &[Store::Sqlite],
    strike: |strike| disk_full::during(strike, |strike| strike.wait(strike.outage_seconds)),
};

pub(super) const OUTAGE_CRASH: Fault = Fault {
    name: "outage-crash",
    what: "as store-outage; a node is killed and started again in the middle",
    nodes_min: 2,
    stores: STORES,
    strike: |strike| in_the_middle(strike, &crash::CRASH),
};

pub(super) const OUTAGE_CRASH_ALL: Fault = Fault {
    name: "outage-crash-all",
    what: "as store-outage; all nodes are killed and started again in the middle",
    nodes_min: 1,
    stores: STORES,
    strike: |strike| in_the_middle(strike, &crash_all::CRASH_ALL),
};

fn in_the_middle(strike: &mut Strike<'_>, fault: &Fault) -> anyhow::Result<()> {
    strike.mark_multiple();
    without_store(strike, |strike| {
        strike.wait(strike.outage_seconds / 2.0)?;
        (fault.strike)(strike)?;
        strike.wait(strike.outage_seconds / 2.0)
    })
}

fn without_store(
    strike: &mut Strike<'_>,
    meanwhile: impl FnOnce(&mut Strike<'_>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    match strike.site.order.store {
        Store::Sqlite => store_locked::during(strike, meanwhile),
        _ => store_killed::during(strike, meanwhile),
    }
}
