//! A fault in progress: the cluster, the random decisions, and the record.

use std::sync::MutexGuard;
use std::time::Duration;

use rand::Rng;
use rand::rngs::StdRng;

use crate::history::{History, Incident, SharedHistory, Step, Violation};
use crate::interrupt;
use crate::testbed::{DOMAIN, Testbed};

/// Time limit for the cluster to recover.
const RECOVERY_TIME_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The usual duration of a fault.
const FAULT_SECONDS: std::ops::Range<f64> = 6.0..12.0;

/// A fault in progress.
pub struct Injection<'a> {
    /// The cluster.
    pub testbed: &'a mut Testbed,
    /// The source of all random decisions.
    pub rng: &'a mut StdRng,
    /// The duration of a long outage.
    pub outage_seconds: f64,
    shared_history: &'a SharedHistory,
    incident: usize,
}

impl<'a> Injection<'a> {
    /// Begins the record of a fault.
    pub(crate) fn begin(
        fault: &'static str,
        testbed: &'a mut Testbed,
        rng: &'a mut StdRng,
        shared_history: &'a SharedHistory,
        outage_seconds: f64,
    ) -> Self {
        let mut history = shared_history.write();
        let incident = history.incidents.len();
        history.incidents.push(Incident {
            fault,
            what: String::new(),
            from: shared_history.now(),
            healed: None,
            whole: None,
            nodes: Vec::new(),
            steps: Vec::new(),
        });
        drop(history);
        Self { testbed, rng, outage_seconds, shared_history, incident }
    }

    fn record(&self, change: impl FnOnce(&mut Incident, Duration)) {
        change(&mut self.shared_history.write().incidents[self.incident], self.shared_history.now());
    }

    /// Records a step. The first one is the description of the fault.
    pub fn step(&self, what: impl Into<String>) {
        let what = what.into();
        eprintln!("{:8.2}  {what}", self.shared_history.now().as_secs_f64());
        self.record(|incident, at| {
            if incident.what.is_empty() {
                // The fault begins with its first action, not with the choice of a node.
                (incident.what, incident.from) = (what.clone(), at);
            }
            incident.steps.push(Step { at, what });
        });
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
        if self.testbed.config.domain != DOMAIN {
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
        let others: Vec<_> = self.testbed.running().into_iter().filter(|node| *node != than).collect();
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

    /// Waits until every node is ready, agrees with all others, and moves no slots. Only then is the next fault a
    /// single one. A cluster that does not recover breaks a promise.
    ///
    /// # Errors
    /// The run was interrupted.
    pub fn wait_until_recovered(&mut self) -> anyhow::Result<()> {
        let deadline = self.shared_history.now() + RECOVERY_TIME_MAX;
        while let Some(why) = self.testbed.why_not_recovered() {
            if self.shared_history.now() > deadline {
                let what = format!("{} s after the last fault: {why}", RECOVERY_TIME_MAX.as_secs());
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
        let name = self.testbed.nodes[node].name.clone();
        if self.testbed.config.domain == DOMAIN {
            name
        } else {
            format!("{name} of {}", self.testbed.config.domain)
        }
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
