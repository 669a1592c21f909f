//! The server of the store is killed and started again with its data.

use muster_testbed::Store;

use super::{Fault, Injection};

pub(super) const STORE_KILLED: Fault = Fault {
    name: "store-killed",
    description: "the server of the store is killed (SIGKILL), and started again some seconds later",
    nodes_min: 1,
    stores: &[Store::Redis, Store::RedisCluster, Store::Postgres],
    injection: |injection| during(injection, |injection| injection.wait_fault_duration()),
};

/// Runs `meanwhile` while the store is dead.
pub(super) fn during(
    injection: &mut Injection<'_>,
    meanwhile: impl FnOnce(&mut Injection<'_>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    injection.step("the store is killed");
    if let Some(server) = &mut injection.testbed.server {
        server.kill()?;
    }
    meanwhile(injection)?;
    injection.step("the store is started again");
    if let Some(server) = &mut injection.testbed.server {
        server.heal()?;
    }
    injection.healed();
    Ok(())
}
