//! The common part of all faults in which a Redis replica becomes the master.

use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use muster_testbed::StoreServer;
use muster_testbed::{Redis, RedisGroup, partner};
use rand::RngExt;

use super::Injection;

/// How long the new master has no replica.
const ALONE: std::ops::Range<f64> = 1.0..5.0;
/// Sentinels that cannot agree retry after 10 s. They reconfigure a former master within 20 s.
const AGREEMENT_TIME_MAX: Duration = Duration::from_secs(60);

/// The two servers, by their numbers and names.
pub(super) struct Takeover {
    pub(super) master: usize,
    pub(super) replica: usize,
    pub(super) old: String,
    pub(super) new: String,
}

impl Takeover {
    /// A random master and its replica, as soon as the group has recovered from earlier faults.
    pub(super) fn of(injection: &mut Injection<'_>) -> anyhow::Result<Self> {
        wait_until(injection, "the Redis servers do not recover", |group| {
            group.is_healthy()
        })?;
        let pairs = group_of(injection)?.servers().len() / 2;
        let pair = injection.rng.random_range(0..pairs);
        let group = group_of(injection)?;
        let master = group
            .master(pair)
            .context("the Redis servers do not agree on a master")?;
        let replica = partner(master);
        let servers = group.servers();
        Ok(Self {
            master,
            replica,
            old: servers[master].name.clone(),
            new: servers[replica].name.clone(),
        })
    }

    /// Waits until the replica has taken over.
    pub(super) fn wait(&self, injection: &mut Injection<'_>) -> anyhow::Result<()> {
        let replica = self.replica;
        wait_until(injection, "the replica does not take over", |group| {
            group.master(replica / 2) == Some(replica)
        })
    }

    /// Leaves the new master without a replica for a while, then continues the former one.
    pub(super) fn wake(&self, injection: &mut Injection<'_>) -> anyhow::Result<()> {
        let seconds = injection.rng.random_range(ALONE);
        injection.wait(seconds)?;
        server_of(injection, self.master)?.heal()
    }

    /// Waits until the former master follows the new one.
    pub(super) fn end(&self, injection: &mut Injection<'_>) -> anyhow::Result<()> {
        wait_until(
            injection,
            "the former master does not follow the new one",
            |group| group.is_healthy(),
        )?;
        injection.step(format!("{} follows {}", self.old, self.new));
        injection.healed();
        Ok(())
    }
}

/// The masters and their replicas.
pub(super) fn group_of<'s>(
    injection: &'s mut Injection<'_>,
) -> anyhow::Result<&'s mut dyn RedisGroup> {
    let group = injection
        .testbed
        .server
        .as_mut()
        .and_then(|server| server.redis_group());
    group.context("this cluster's store has no Redis replicas")
}

/// One of these servers, by its number.
pub(super) fn server_of<'s>(
    injection: &'s mut Injection<'_>,
    number: usize,
) -> anyhow::Result<&'s mut Redis> {
    Ok(&mut group_of(injection)?.servers()[number])
}

fn wait_until(
    injection: &mut Injection<'_>,
    why: &str,
    is: impl Fn(&dyn RedisGroup) -> bool,
) -> anyhow::Result<()> {
    let deadline = Instant::now() + AGREEMENT_TIME_MAX;
    while !is(group_of(injection)?) {
        if Instant::now() > deadline {
            bail!("{why} within {} s", AGREEMENT_TIME_MAX.as_secs());
        }
        injection.wait(0.1)?;
    }
    Ok(())
}
