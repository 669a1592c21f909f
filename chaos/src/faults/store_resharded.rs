//! Hash slots of a Redis Cluster move to another master with their keys, as when an
//! operator adds a shard.

use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use muster_testbed::Store;

use super::takeover::{Takeover, group_of};
use super::{Fault, Injection};

/// The hash slots that move, of 16,384.
const HASH_SLOTS: usize = 1_000;

pub(super) const STORE_RESHARDED: Fault = Fault {
    name: "store-resharded",
    description: "1,000 hash slots of a Redis Cluster moves to another master, and as many move back",
    nodes_min: 1,
    stores: &[Store::RedisCluster],
    injection,
};

fn injection(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    let one = Takeover::of(injection)?.master;
    let group = group_of(injection)?;
    let pairs = group.servers().len() / 2;
    let other = group
        .master((one / 2 + 1) % pairs)
        .context("a shard has no master")?;
    reshard(injection, one, other)?;
    injection.wait_fault_duration()?;
    reshard(injection, other, one)?;
    injection.healed();
    Ok(())
}

fn reshard(injection: &mut Injection<'_>, from: usize, to: usize) -> anyhow::Result<()> {
    let servers = group_of(injection)?.servers();
    let from = &servers[from];
    let to = &servers[to];
    let step = format!(
        "{HASH_SLOTS} hash slots move from {} to {}",
        from.name, to.name
    );
    let mut command = Command::new("redis-cli");
    command.args([
        "--cluster",
        "reshard",
        &from.address.to_string(),
        "--cluster-yes",
    ]);
    command.args([
        "--cluster-from",
        &from.command("CLUSTER MYID")?,
        "--cluster-to",
        &to.command("CLUSTER MYID")?,
    ]);
    command
        .args(["--cluster-slots", &HASH_SLOTS.to_string()])
        .stdin(Stdio::null());
    injection.step(step);
    let output = command
        .output()
        .context("redis-cli cannot be run: is it installed?")?;
    let text = String::from_utf8_lossy(&output.stdout);
    ensure!(
        output.status.success(),
        "the resharding failed: {}",
        text.lines().last().unwrap_or_default()
    );
    Ok(())
}
