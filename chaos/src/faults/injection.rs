//! A fault in progress: the cluster, the random decisions, and the record.

use std::sync::MutexGuard;
use std::time::Duration;

use anyhow::ensure;
use muster_testbed::client::{Accounts, BlockingClient};
use muster_testbed::interrupt;
use muster_testbed::{DOMAIN, SITE_NAMES, Testbed};
use rand::RngExt;
use rand::rngs::StdRng;

use crate::history::{History, Incident, SharedHistory, Step, Violation};

/// Time limit for the cluster to recover.
const RECOVERY_TIME_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The usual duration of a fault.
const FAULT_SECONDS: std::ops::Range<f64> = 6.0..12.0;

/// The settings of a run that faults need.
pub struct RunSettings {
    /// The duration of a long outage.
    pub outage_seconds: f64,
    /// The latency limit of the run. A high limit stands for a busy machine.
    pub latency_max: Duration,
    /// The CPU quota of each node in a run with overload, as a share of one core.
    pub share: Option<f64>,
    /// The accounts of the run.
    pub accounts: Accounts,
}

/// A fault in progress.
pub struct Injection<'a> {
    /// The cluster.
    pub testbed: &'a mut Testbed,
    /// The source of all random decisions.
    pub rng: &'a mut StdRng,
    /// The duration of a long outage.
    pub outage_seconds: f64,
    /// The other clusters of the run.
    pub(super) others: Vec<&'a mut Testbed>,
    pub(super) latency_max: Duration,
    pub(super) share: Option<f64>,
    pub(super) accounts: &'a Accounts,
    shared_history: &'a SharedHistory,
}

impl<'a> Injection<'a> {
    /// Prepares a fault in the cluster at this position.
    pub(crate) fn new(
        testbeds: &'a mut [Testbed],
        at: usize,
        rng: &'a mut StdRng,
        shared_history: &'a SharedHistory,
        settings: &'a RunSettings,
    ) -> Self {
        let mut others: Vec<_> = testbeds.iter_mut().collect();
        let RunSettings {
            outage_seconds,
            latency_max,
            share,
            ref accounts,
        } = *settings;
        Self {
            testbed: others.remove(at),
            others,
            rng,
            outage_seconds,
            latency_max,
            share,
            accounts,
            shared_history,
        }
    }

    /// Begins the record of a fault, and ends that of the previous one if it is open.
    pub(crate) fn begin_next(&self, fault: &'static str) {
        self.record(|incident, at| incident.whole = incident.whole.or(Some(at)));
        self.history().incidents.push(Incident {
            fault,
            from: self.now(),
            ..Incident::default()
        });
    }

    /// The time since the start of the run.
    pub(super) fn now(&self) -> Duration {
        self.shared_history.now()
    }

    /// Changes the record of the current fault.
    pub(super) fn record(&self, change: impl FnOnce(&mut Incident, Duration)) {
        if let Some(incident) = self.history().incidents.last_mut() {
            change(incident, self.now());
        }
    }

    /// Records a step. The first one is the description of the fault.
    pub fn step(&self, what: impl Into<String>) {
        let mut what = what.into();
        // A step of the store names no node, so it needs the name of the site.
        if self.testbed.config.site.is_some()
            && self.is_first_step()
            && !SITE_NAMES.iter().any(|name| what.contains(name))
        {
            what = format!("{}: {what}", SITE_NAMES[self.testbed.site()]);
        }
        eprintln!("{:8.2}  {what}", self.shared_history.now().as_secs_f64());
        self.record(|incident, at| {
            if incident.what.is_empty() {
                // The fault begins with its first action, not with the choice of a node.
                (incident.what, incident.from) = (what.clone(), at);
            }
            incident.steps.push(Step { at, what });
        });
    }

    fn is_first_step(&self) -> bool {
        self.history()
            .incidents
            .last()
            .is_some_and(|incident| incident.steps.is_empty())
    }

    /// Locks the record of the run.
    pub(super) fn history(&self) -> MutexGuard<'_, History> {
        self.shared_history.write()
    }

    /// Records that this is more than a single fault, so sessions and rooms may be lost.
    pub(super) fn mark_multiple(&self) {
        self.history().has_multiple_faults = true;
    }

    /// Records that poison has ended a node.
    pub(super) fn poisoned(&self, node: usize) {
        self.record_affected(node);
        self.step(format!("{} has died", self.name(node)));
        self.history().poison_deaths.push(self.shared_history.now());
    }

    /// Records an affected node.
    pub fn record_affected(&self, node: usize) {
        // The diagrams show the first cluster.
        if self.testbed.config.domain != DOMAIN || self.testbed.site() != 0 {
            return;
        }
        self.record(|incident, _| incident.nodes.push(node));
    }

    /// Records that the fault was removed.
    pub fn healed(&self) {
        self.record(|incident, at| incident.healed = Some(at));
    }

    pub(crate) fn recovered(&self) {
        self.record(|incident, at| incident.whole = Some(at));
    }

    /// A random running node.
    pub fn victim(&mut self) -> usize {
        let running = self.testbed.running();
        running[self.rng.random_range(0..running.len())]
    }

    /// Another random running node.
    pub fn another(&mut self, than: usize) -> usize {
        let others: Vec<_> = self
            .testbed
            .running()
            .into_iter()
            .filter(|node| *node != than)
            .collect();
        others[self.rng.random_range(0..others.len())]
    }

    /// Records a broken promise.
    pub fn record_violation(&self, invariant: &'static str, what: String) {
        eprintln!("          {invariant}: {what}");
        self.shared_history.write().violations.push(Violation {
            at: self.shared_history.now(),
            invariant,
            what,
        });
    }

    /// Waits until every node is ready, agrees with all others, and moves no slots. Only then is
    /// the next fault a single one. A cluster that does not recover breaks a promise.
    ///
    /// # Errors
    /// The run was interrupted.
    pub fn wait_until_recovered(&mut self) -> anyhow::Result<()> {
        let deadline = self.shared_history.now() + RECOVERY_TIME_MAX;
        while let Some(why) = self.testbed.why_not_recovered() {
            if self.shared_history.now() > deadline {
                let what = format!(
                    "{} s after the last fault: {why}",
                    RECOVERY_TIME_MAX.as_secs()
                );
                self.record_violation("becomes-whole", what);
                break;
            }
            interrupt::sleep(POLL_INTERVAL)?;
        }
        Ok(())
    }

    /// The name of a node.
    #[must_use]
    pub fn name(&self, node: usize) -> String {
        self.testbed.node_name(node)
    }

    /// Logs in to an account at a node.
    pub(super) fn log_in_at_node(
        &self,
        node: usize,
        account: &str,
    ) -> anyhow::Result<BlockingClient> {
        BlockingClient::log_in(
            self.testbed.nodes[node].clients,
            account,
            &self.accounts.password,
        )
    }

    /// Creates an account with a resumable session. Such a session keeps its entity in
    /// memory after a failover.
    pub(super) fn create_session(
        &self,
        node: usize,
        account: &str,
    ) -> anyhow::Result<BlockingClient> {
        let status = self.testbed.nodes[node]
            .observer
            .create_account(account, &self.accounts.password)?;
        ensure!(
            (200..300).contains(&status),
            "the creation of {account} got the status {status}"
        );

        let mut client = self.log_in_at_node(node, account)?;
        client.send("<enable xmlns='urn:xmpp:sm:3' resume='true'/>")?;
        client.expect(|element| element.starts_with("<enabled"))?;
        Ok(client)
    }

    /// Lets the fault last for the usual time.
    ///
    /// # Errors
    /// The run was interrupted.
    pub fn wait_fault_duration(&mut self) -> anyhow::Result<()> {
        let seconds = self.rng.random_range(FAULT_SECONDS);
        self.wait(seconds)
    }

    /// Lets time pass.
    ///
    /// # Errors
    /// The run was interrupted.
    pub fn wait(&mut self, seconds: f64) -> anyhow::Result<()> {
        interrupt::sleep(Duration::from_secs_f64(seconds))
    }
}
