//! Outages of the store that outlast the timeouts of the server, alone and with the death of nodes.

use muster_testbed::Store;

use super::{Fault, Injection, crash, crash_all, disk_full, store_killed, store_locked};

const STORES: &[Store] = &[
    Store::Sqlite,
    Store::Redis,
    Store::RedisCluster,
    Store::Postgres,
];

pub(super) const STORE_OUTAGE: Fault = Fault {
    name: "store-outage",
    description: "the store is killed, or its SQLite file is locked, for --outage-seconds",
    nodes_min: 1,
    stores: STORES,
    injection: |injection| {
        without_store(injection, |injection| {
            injection.wait(injection.outage_seconds)
        })
    },
};

pub(super) const DISK_OUTAGE: Fault = Fault {
    name: "disk-outage",
    description: "the disk is full for --outage-seconds",
    nodes_min: 1,
    stores: &[Store::Sqlite],
    injection: |injection| {
        disk_full::during(injection, |injection| {
            injection.wait(injection.outage_seconds)
        })
    },
};

pub(super) const OUTAGE_CRASH: Fault = Fault {
    name: "outage-crash",
    description: "as store-outage; a node is killed and started again in the middle",
    nodes_min: 2,
    stores: STORES,
    injection: |injection| in_the_middle(injection, &crash::CRASH),
};

pub(super) const OUTAGE_CRASH_ALL: Fault = Fault {
    name: "outage-crash-all",
    description: "as store-outage; all nodes are killed and started again in the middle",
    nodes_min: 1,
    stores: STORES,
    injection: |injection| in_the_middle(injection, &crash_all::CRASH_ALL),
};

fn in_the_middle(injection: &mut Injection<'_>, fault: &Fault) -> anyhow::Result<()> {
    injection.mark_multiple();
    without_store(injection, |injection| {
        injection.wait(injection.outage_seconds / 2.0)?;
        (fault.injection)(injection)?;
        injection.wait(injection.outage_seconds / 2.0)
    })
}

fn without_store(
    injection: &mut Injection<'_>,
    meanwhile: impl FnOnce(&mut Injection<'_>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    match injection.testbed.config.store {
        Store::Sqlite => store_locked::during(injection, meanwhile),
        _ => store_killed::during(injection, meanwhile),
    }
}
