//! A Redis master is suspended until its replica is promoted. When it continues, it still answers
//! as a master for a while.

use muster_testbed::Store;
use muster_testbed::StoreServer;

use super::takeover::{Takeover, server_of};
use super::{Fault, Injection};

pub(super) const STORE_HUNG: Fault = Fault {
    name: "store-hung",
    description: "Redis' master stands still (SIGSTOP), a replica takes over, and the former master goes on as if it were the master",
    nodes_min: 1,
    stores: &[Store::Sentinel, Store::RedisCluster],
    injection,
};

fn injection(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    let takeover = Takeover::of(injection)?;
    let Takeover {
        master, old, new, ..
    } = &takeover;
    server_of(injection, *master)?.pause()?;
    injection.step(format!("{old} stands still"));
    takeover.wait(injection)?;
    injection.step(format!("{new} is the master"));
    takeover.wake(injection)?;
    let believes = server_of(injection, *master)?
        .info("replication", "role:")
        .unwrap_or_default();
    injection.step(format!("{old} goes on as {believes}"));
    takeover.end(injection)
}
