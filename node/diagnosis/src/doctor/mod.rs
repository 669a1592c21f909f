//! The checks of `muster doctor` and of the health page: probes of DNS, ports, TURN, clocks, the
//! store, uploads and directories.
//!
//! The probes connect only to addresses that follow from the configuration. Passive warnings are in
//! [`super::health`].

mod certificates;
mod clocks;
mod directory;
mod dns;
mod network;
mod ports;
mod sites;
mod store;
mod turn;
mod uploads;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use futures_util::future::join_all;
use muster_actors::System;
use muster_base::findings::{Check, Finding, Severity};
use muster_certificates::{Certificates, now};
use muster_config::{AccountSources, Config, is_public_name};
use muster_tenant_state::domains::StoredDomains;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use utoipa::ToSchema;

pub(super) use clocks::reading;
use network::Network;
pub use ports::ping;
pub(super) use uploads::{Download, TestFile, answer_download};

/// The timeout of a check. All checks run at the same time.
const TIME_MAX: Duration = Duration::from_secs(12);
/// The time for which a report without problems is shown again.
const CACHE_TIME: Duration = Duration::from_secs(300);
/// The same for a report with problems.
const PROBLEM_CACHE_TIME: Duration = Duration::from_secs(60);

/// The results of all checks.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub struct Report {
    /// The node whose machine has run the checks.
    pub(crate) node: String,
    /// In seconds since 1970.
    pub(crate) at: u64,
    /// Sorted by check, the worst first.
    pub findings: Vec<Finding>,
}

impl Report {
    /// Adds findings, and keeps the order.
    pub fn extend(&mut self, findings: impl IntoIterator<Item = Finding>) {
        self.findings.extend(findings);
        self.findings
            .sort_by(|a, b| (a.check, a.level, &a.what).cmp(&(b.check, b.level, &b.what)));
        self.findings.dedup();
    }

    /// The number of findings of a level.
    pub fn count(&self, level: Severity) -> usize {
        self.findings
            .iter()
            .filter(|finding| finding.level == level)
            .count()
    }
}

/// Runs the checks of a node, one run at a time, and keeps the last report.
pub struct Doctor {
    certificates: Arc<Certificates>,
    domains: Arc<StoredDomains>,
    /// The last report, with the start of its run.
    last: Mutex<Option<(Instant, Report)>>,
}

impl Doctor {
    /// A doctor that has no report yet.
    pub fn new(certificates: Arc<Certificates>, domains: Arc<StoredDomains>) -> Self {
        Self {
            certificates,
            domains,
            last: Mutex::default(),
        }
    }

    /// The last report if it is recent, or else a new one. With `is_fresh`, the run must have
    /// started after this call.
    pub async fn report(&self, system: &System, is_fresh: bool) -> Report {
        let asked = Instant::now();
        let mut last = self.last.lock().await;
        if let Some((started, report)) = &*last {
            let has_problems = report.count(Severity::Error) + report.count(Severity::Warning) > 0;
            let time_max = if has_problems {
                PROBLEM_CACHE_TIME
            } else {
                CACHE_TIME
            };
            if *started >= asked || !is_fresh && started.elapsed() < time_max {
                return report.clone();
            }
        }
        let started = Instant::now();
        let report = run(
            &self.domains.settings.config(),
            &self.certificates,
            &self.domains.account_sources(),
            Some(system),
        )
        .await;
        last.insert((started, report)).1.clone()
    }
}

/// The state of one run.
struct Run<'a> {
    config: &'a Config,
    certificates: &'a Certificates,
    /// `None`: the node does not run.
    system: Option<&'a System>,
    network: Network,
    /// Whether the server is for development. Then it has no DNS records, and the probes
    /// go to its listeners.
    is_local: bool,
    findings: RefCell<Vec<Finding>>,
}

impl Run<'_> {
    fn add(&self, check: Check, level: Severity, what: impl Into<String>, fix: impl Into<String>) {
        self.findings
            .borrow_mut()
            .push(check.finding(level, what, fix));
    }

    fn pass(&self, check: Check, what: impl Into<String>) {
        self.add(check, Severity::Ok, what, "");
    }
}

/// Runs all checks. Without a `system`, it runs those that need no node.
pub async fn run(
    config: &Config,
    certificates: &Certificates,
    sources: &BTreeMap<String, AccountSources>,
    system: Option<&System>,
) -> Report {
    let mut report = Report {
        node: config.node.id.clone(),
        at: now(),
        findings: Vec::new(),
    };
    let network = match Network::new(config).await {
        Ok(network) => network,
        Err(error) => {
            let what = format!("The checks cannot start: {error}.");
            report.extend([Check::Cluster.finding(
                Severity::Error,
                what,
                "Check the file in federation.ca.",
            )]);
            return report;
        }
    };
    let is_public = config
        .options
        .domains
        .configured()
        .any(|domain| is_public_name(&domain.name));
    let is_local = config.admin.cluster_directory.is_some() || !is_public;
    let run = &Run {
        config,
        certificates,
        system,
        network,
        is_local,
        findings: RefCell::default(),
    };
    report.extend(system.and_then(|system| super::health::highest_load(&system.status())));
    certificates::check(run);
    let checks = [
        (
            Check::Ports,
            async { ports::check(run, dns::endpoints(run).await).await }.boxed_local(),
        ),
        (Check::Turn, turn::check(run).boxed_local()),
        (Check::Clocks, clocks::check(run).boxed_local()),
        (Check::Store, store::check(run).boxed_local()),
        (Check::Store, store::check_durability(run).boxed_local()),
        (
            Check::Directory,
            directory::check(run, sources).boxed_local(),
        ),
        (Check::Sites, sites::check(run).boxed_local()),
        (Check::Uploads, uploads::check(run).boxed_local()),
    ];
    let limited = checks.map(|(check, probes)| async move {
        if tokio::time::timeout(TIME_MAX, probes).await.is_err() {
            let what = format!(
                "Some probes did not end within {} seconds.",
                TIME_MAX.as_secs()
            );
            run.add(
                check,
                Severity::Warning,
                what,
                "Resolve the other findings, and check again.",
            );
        }
    });
    join_all(limited).await;
    report.extend(run.findings.take());
    report
}
