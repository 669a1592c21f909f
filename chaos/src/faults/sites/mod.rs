//! The faults between sites, and the steps that they share.

mod calm;
mod cuts;
mod death;
mod long_cut;
mod loss;
mod moves;
mod outbox_full;
mod same_name;

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use rand::RngExt;

pub(crate) use outbox_full::{OUTBOX_FULL, SMALL_OUTBOX};

use super::{Fault, Injection};
use crate::history::{Hold, SiteHistory};
use crate::invariants::SITES_CONVERGE;
use muster_testbed::client::BlockingClient;
use muster_testbed::{SITE_NAMES, Testbed, Wan, why_not_linked, why_registries_differ};

/// The names of these faults begin with this text. They need a run with sites.
pub(super) const PREFIX: &str = "site-";

/// The faults that `mix` selects.
pub(super) const MIXED: &[Fault] = &[
    cuts::SHORT_CUT,
    cuts::CUT,
    cuts::ONE_WAY,
    cuts::PAIR,
    cuts::FLAP,
    long_cut::LONG_CUT,
    cuts::CUT_CRASH,
    death::CUT_RESTART,
    death::DEATH,
    moves::MOVE,
    moves::MOVE_CRASH,
    same_name::SAME_NAME,
    calm::CALM,
];

/// The faults that run only if they are named.
pub(super) const BY_NAME: &[Fault] = &[OUTBOX_FULL, loss::LOSS];

/// Durations in seconds, on both sides of the 15 s after which a link is down.
const SHORT: std::ops::Range<f64> = 5.0..11.0;
const LONG: std::ops::Range<f64> = 19.0..26.0;
/// The time limit for the delivery of a backlog, and then for right presence, occupant
/// lists and registries.
const CONVERGE_TIME_MAX: Duration = Duration::from_secs(60);
const POLL_SECONDS: f64 = 0.5;
/// A long wait prints its reason at this interval.
const REPORT_INTERVAL: Duration = Duration::from_secs(15);

impl Injection<'_> {
    fn wan(&self) -> anyhow::Result<Arc<Wan>> {
        self.testbed.wan.clone().context("the run has no sites")
    }

    fn site_count(&self) -> usize {
        self.others.len() + 1
    }

    fn testbeds(&self) -> Vec<&Testbed> {
        let mut all: Vec<&Testbed> = self
            .others
            .iter()
            .map(|other| &**other)
            .chain([&*self.testbed])
            .collect();
        all.sort_by_key(|testbed| testbed.site());
        all
    }

    /// Makes a site the one that `testbed` names.
    fn select_site(&mut self, site: usize) {
        if let Some(other) = self.others.iter_mut().find(|other| other.site() == site) {
            std::mem::swap(&mut self.testbed, other);
        }
    }

    /// A random site other than this one.
    fn another_site(&mut self, than: usize) -> usize {
        let count = self.site_count();
        (than + self.rng.random_range(1..count)) % count
    }

    /// A duration in seconds that is either too short for a link to be down, or long enough.
    fn short_or_long(&mut self) -> f64 {
        let range = if self.rng.random_bool(0.5) {
            SHORT
        } else {
            LONG
        };
        self.rng.random_range(range)
    }

    fn with_sites<T>(&self, change: impl FnOnce(&mut SiteHistory) -> T) -> T {
        change(self.history().sites.get_or_insert_default())
    }

    /// Both directions of all links of a site.
    fn links_of(&self, site: usize) -> Vec<(usize, usize)> {
        let others = (0..self.site_count()).filter(|other| *other != site);
        others
            .flat_map(|other| [(site, other), (other, site)])
            .collect()
    }

    /// Cuts a site off from all others.
    fn cut_off(&mut self, site: usize) -> anyhow::Result<()> {
        self.step(format!("{} is cut off", SITE_NAMES[site]));
        self.wan()?.set_cuts(&self.links_of(site));
        Ok(())
    }

    /// Opens all links, which removes the fault.
    fn end_cut(&mut self) -> anyhow::Result<()> {
        self.healed();
        self.step("all links are open");
        self.wan()?.set_cuts(&[]);
        Ok(())
    }

    /// Lets time pass in which only links are cut, or only the site `dead` is dead.
    fn hold(&mut self, seconds: f64, dead: Option<usize>) -> anyhow::Result<()> {
        let from = self.now();
        self.wait(seconds)?;
        self.record_hold(from, dead);
        Ok(())
    }

    fn record_hold(&self, from: Duration, dead: Option<usize>) {
        self.record(|incident, now| {
            incident.holds.push(Hold {
                time: from..now,
                dead,
            })
        });
    }

    /// The addresses of the accounts of a site that no traffic uses.
    fn spare_accounts(&self, site: usize) -> Vec<String> {
        self.with_sites(|sites| {
            let ids = sites
                .spare_accounts
                .clone()
                .filter(|id| sites.placements[*id].home == site);
            ids.map(|id| self.accounts.bare(id)).collect()
        })
    }

    /// Logs in with some spare accounts of a site, at its nodes in turn.
    fn log_in(&self, site: usize, count: usize) -> anyhow::Result<Vec<BlockingClient>> {
        let testbed = self.testbeds()[site];
        let nodes = testbed
            .running()
            .into_iter()
            .cycle()
            .map(|node| testbed.nodes[node].clients);
        let accounts = self.spare_accounts(site).into_iter().take(count);
        nodes
            .zip(accounts)
            .map(|(node, account)| BlockingClient::log_in(node, &account, &self.accounts.password))
            .collect()
    }

    /// Polls until `why_not` finds no reason. After the time limit it returns the last reason.
    fn poll(
        &mut self,
        time_max: Duration,
        mut why_not: impl FnMut(&mut Self) -> Option<String>,
    ) -> anyhow::Result<Option<String>> {
        let deadline = Instant::now() + time_max;
        let mut report_at = Instant::now() + REPORT_INTERVAL;
        loop {
            match why_not(self) {
                Some(why) if Instant::now() < deadline => {
                    if Instant::now() >= report_at {
                        report_at += REPORT_INTERVAL;
                        eprintln!("{:8.2}  waiting: {why}", self.now().as_secs_f64());
                    }
                    self.wait(POLL_SECONDS)?;
                }
                why => return Ok(why),
            }
        }
    }

    /// Ends a fault whose own clients or commands have failed. That is a broken promise, and
    /// the run continues.
    ///
    /// # Errors
    /// A process does not start.
    pub(crate) fn give_up(&mut self, error: &anyhow::Error) -> anyhow::Result<()> {
        self.record_violation("service-returns", format!("{error:#}"));
        self.with_sites(|sites| sites.is_paused = false);
        self.healed();
        self.testbed.heal()?;
        self.others.iter_mut().try_for_each(|other| other.heal())
    }

    /// Waits until all sites have recovered and delivered their backlogs, and then until all
    /// clients know the truth.
    ///
    /// # Errors
    /// The run was interrupted.
    pub(crate) fn wait_until_sites_converge(&mut self) -> anyhow::Result<()> {
        if self.testbed.wan.is_none() {
            return Ok(());
        }
        let time_max = CONVERGE_TIME_MAX + self.latency_max * 6;
        let latency_max = self.latency_max;
        let mut unhealthy: Vec<_> = (0..self.site_count()).collect();
        // A site that has recovered is not asked again, so that the timeouts of a busy
        // machine do not add up.
        let why_not_delivered = |injection: &mut Self| {
            while let Some(site) = unhealthy.last().copied() {
                injection.select_site(site);
                if let Some(why) = injection.testbed.why_not_recovered() {
                    return Some(format!("{}: {why}", SITE_NAMES[site]));
                }
                unhealthy.pop();
            }
            why_not_linked(&injection.testbeds(), latency_max / 2)
        };
        let selected = self.testbed.site();
        let why = self.poll(time_max, why_not_delivered)?;
        self.select_site(selected);
        if let Some(why) = why {
            self.record_violation(
                "becomes-whole",
                format!("{} s after the last fault: {why}", time_max.as_secs()),
            );
            return Ok(());
        }
        let why_not_right = |injection: &mut Self| {
            let why = injection
                .with_sites(|sites| sites.discrepancies.values().flatten().next().cloned());
            why.or_else(|| why_registries_differ(&injection.testbeds()))
        };
        if let Some(why) = self.poll(CONVERGE_TIME_MAX, why_not_right)? {
            self.record_violation(
                SITES_CONVERGE,
                format!("a minute after the backlog was delivered: {why}"),
            );
        }
        Ok(())
    }
}

/// A message with a body of this many random characters, which no compression shrinks by much.
fn large_message(to: &str, kind: &str, number: usize, bytes: usize) -> String {
    let mut random = vec![0; bytes / 4 * 3];
    rand::fill(&mut random[..]);
    let body = data_encoding::BASE64.encode(&random);
    format!("<message to='{to}' type='{kind}' id='large-{number}'><body>{body}</body></message>")
}

/// The number of a [`large_message`], or of the error that answers it.
fn large_number(stanza: &str) -> Option<usize> {
    muster_testbed::client::attribute(stanza.as_bytes(), "id")?
        .strip_prefix("large-")?
        .parse()
        .ok()
}
