//! A Redis master dies with acknowledged writes that its replica never received, and the
//! replica is promoted.

use muster_testbed::Store;
use muster_testbed::StoreServer;
use rand::RngExt;

use super::takeover::{Takeover, server_of};
use super::{Fault, Injection};

/// How long the replica is suspended before the master dies. Writes of this time are lost.
const LAG: std::ops::Range<f64> = 1.0..3.0;

pub(super) const STORE_FAILOVER: Fault = Fault {
    name: "store-failover",
    description: "Redis' master is killed (SIGKILL), and a replica that lacks its last writes takes over; then it follows that one",
    nodes_min: 1,
    stores: &[Store::Sentinel, Store::RedisCluster],
    injection,
};

fn injection(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    let takeover = Takeover::of(injection)?;
    let Takeover {
        master,
        replica,
        old,
        new,
    } = &takeover;
    server_of(injection, *replica)?.pause()?;
    server_of(injection, *master)?.disconnect_replicas()?;
    let shared = server_of(injection, *master)?.write_count()?;
    injection.step(format!(
        "{new} stands still: what {old} answers from now on it does not get"
    ));
    let seconds = injection.rng.random_range(LAG);
    injection.wait(seconds)?;
    let answered = server_of(injection, *master)?.write_count()?;
    server_of(injection, *master)?.kill()?;
    server_of(injection, *replica)?.heal()?;
    injection.step(format!("{old} is killed, {new} goes on"));
    takeover.wait(injection)?;
    let writes = answered.scripts - shared.scripts;
    let bytes = answered
        .bytes
        .saturating_sub(server_of(injection, *replica)?.offset_at_promotion()?);
    injection.step(format!(
        "{new} is the master, without the last {writes} writes ({bytes} bytes) of {old}"
    ));
    takeover.wake(injection)?;
    injection.step(format!("{old} is started again"));
    takeover.end(injection)
}
