//! The server of the store is suspended: it accepts connections and does not answer.

use muster_testbed::Store;

use super::{Fault, Injection};

pub(super) const STORE_PAUSED: Fault = Fault {
    name: "store-paused",
    description: "the server of the store is suspended (SIGSTOP), and continues some seconds later",
    nodes_min: 1,
    stores: &[Store::Redis, Store::RedisCluster, Store::Postgres],
    injection,
};

fn injection(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    injection.step("the store is suspended");
    if let Some(server) = &mut injection.testbed.server {
        server.pause()?;
    }
    injection.wait_fault_duration()?;
    injection.step("the store continues");
    if let Some(server) = &mut injection.testbed.server {
        server.heal()?;
    }
    injection.healed();
    Ok(())
}
