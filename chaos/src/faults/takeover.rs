//! The common part of all faults in which a Redis replica becomes the master.

use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use rand::Rng;

use super::Injection;
use crate::testbed::Sentinels;

/// How long the new master has no replica.
const ALONE: std::ops::Range<f64> = 1.0..5.0;
/// Sentinels that cannot agree retry after 10 s. They reconfigure a former master within 20 s.
const SENTINELS_TIME_MAX: Duration = Duration::from_secs(60);

/// The two servers, by their numbers and names.
pub(super) struct Takeover {
    pub(super) master: usize,
    pub(super) replica: usize,
    pub(super) old: String,
    pub(super) new: String,
}

impl Takeover {
    /// The present master and its replica.
    pub(super) fn of(injection: &mut Injection<'_>) -> anyhow::Result<Self> {
        let sentinels = sentinels_of(injection)?;
        let master = sentinels.master().context("the sentinels do not agree on a master")?;
        let name = |number: usize| sentinels.server(number).name.clone();
        Ok(Self { master, replica: 1 - master, old: name(master), new: name(1 - master) })
    }

    /// Waits until the replica has taken over.
    pub(super) fn wait(&self, injection: &mut Injection<'_>) -> anyhow::Result<()> {
        let replica = self.replica;
        wait_until(injection, "the replica does not take over", |sentinels| {
            sentinels.master() == Some(replica)
        })
    }

    /// Leaves the new master without a replica for a while, then continues the former one.
    pub(super) fn wake(&self, injection: &mut Injection<'_>) -> anyhow::Result<()> {
        let seconds = injection.rng.random_range(ALONE);
        injection.wait(seconds)?;
        sentinels_of(injection)?.wake(self.master)
    }

    /// Waits until the former master follows the new one.
    pub(super) fn end(&self, injection: &mut Injection<'_>) -> anyhow::Result<()> {
        wait_until(injection, "the former master does not follow the new one", Sentinels::is_healthy)?;
        injection.step(format!("{} follows {}", self.old, self.new));
        injection.healed();
        Ok(())
    }
}

/// The servers and their sentinels.
pub(super) fn sentinels_of<'s>(injection: &'s mut Injection<'_>) -> anyhow::Result<&'s mut Sentinels> {
    injection.testbed.sentinels.as_mut().context("this cluster's store has no sentinels")
}

fn wait_until(
    injection: &mut Injection<'_>,
    why: &str,
    is: impl Fn(&Sentinels) -> bool,
) -> anyhow::Result<()> {
    let deadline = Instant::now() + SENTINELS_TIME_MAX;
    while !is(sentinels_of(injection)?) {
        if Instant::now() > deadline {
            bail!("{why} within {} s", SENTINELS_TIME_MAX.as_secs());
        }
        injection.wait(0.1)?;
    }
    Ok(())
}
