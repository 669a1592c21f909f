//! The primary of PostgreSQL dies, and a standby that lacks the last writes is promoted.

use anyhow::Context;
use muster_testbed::{Store, StoreServer};
use rand::RngExt;

use super::{Fault, Injection};

/// The time for which the standby gets no writes, in seconds.
const LAG: std::ops::Range<f64> = 0.0..3.0;
/// The time until the standby is promoted, in seconds.
const NOTICED: std::ops::Range<f64> = 0.5..6.0;

pub(super) const STORE_PROMOTED: Fault = Fault {
    name: "store-promoted",
    description: "PostgreSQL's primary is killed (SIGKILL), and a standby that lacks its last writes is promoted; later the primary gets a new standby",
    nodes_min: 1,
    stores: &[Store::Postgres],
    injection,
};

fn injection(injection: &mut Injection<'_>) -> anyhow::Result<()> {
    server(injection)?.detach_standby()?;
    injection.step("the standby is stopped");
    let seconds = injection.rng.random_range(LAG);
    injection.wait(seconds)?;
    injection.step("the primary is killed");
    server(injection)?.kill()?;
    let seconds = injection.rng.random_range(NOTICED);
    injection.wait(seconds)?;
    server(injection)?.promote()?;
    injection.step("the standby is the primary");
    injection.wait_fault_duration()?;
    server(injection)?.add_standby()?;
    injection.step("the primary has a new standby");
    injection.healed();
    Ok(())
}

fn server<'s>(injection: &'s mut Injection<'_>) -> anyhow::Result<&'s mut Box<dyn StoreServer>> {
    injection
        .testbed
        .server
        .as_mut()
        .context("this cluster's store has no server")
}
