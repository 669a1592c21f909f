//! The verdict on a run, as a page with pictures and as JSON.

mod charts;
mod figures;
mod markdown;
mod recovery;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use serde::Serialize;

use crate::history::{Disconnection, History, Incident};
use crate::invariants::{self, RunConditions};
use crate::trial::Plan;
use figures::FaultImpact;

/// The maximum number of violations of one invariant in the report. Further ones are only counted.
const REPORTED_MAX: usize = 50;
/// The maximum number of violations of one invariant that are printed.
const SHOWN_MAX: usize = 3;

#[derive(Serialize)]
struct Finding {
    invariant: &'static str,
    what: &'static str,
    source: &'static str,
    count: usize,
    violations: Vec<String>,
}

#[derive(Serialize)]
struct Report<'a> {
    plan: &'a Plan,
    held: bool,
    findings: &'a [Finding],
    messages: usize,
    acknowledged: usize,
    arrivals: usize,
    sessions_resumed: usize,
    sessions_lost: usize,
    /// The longest interruptions, longest first.
    longest: &'a [&'a Disconnection],
    felt: &'a BTreeMap<&'static str, FaultImpact>,
    incidents: &'a [Incident],
}

/// Checks all invariants, and writes report.md, report.json and charts into a directory. Returns
/// the names of the violated invariants.
///
/// # Errors
/// A file cannot be written.
pub fn judge_and_report(
    plan: &Plan,
    history: &History,
    out: &Path,
) -> anyhow::Result<Vec<&'static str>> {
    let findings = judge(plan, history);
    let impact = figures::impacts(history);
    let longest = figures::longest(history);
    let report = Report {
        plan,
        held: findings.iter().all(|finding| finding.count == 0),
        findings: &findings,
        messages: history.messages.len(),
        acknowledged: history
            .messages
            .iter()
            .filter(|message| message.acked_at.is_some())
            .count(),
        arrivals: history.receipts.len(),
        sessions_resumed: history.disconnections.len(),
        sessions_lost: history.failed_resumptions.len(),
        longest: &longest,
        felt: &impact,
        incidents: &history.incidents,
    };
    std::fs::write(
        out.join("report.json"),
        serde_json::to_string_pretty(&report)?,
    )?;
    std::fs::write(
        out.join("report.md"),
        markdown::page(plan, history, &findings, &impact, &longest),
    )?;
    std::fs::write(out.join("availability.svg"), charts::timeline(history))?;
    std::fs::write(out.join("resumption.svg"), charts::resumption(&impact))?;
    if history.overload.is_some() {
        std::fs::write(out.join("seconds.csv"), recovery::table(history))?;
        std::fs::write(out.join("recovery.svg"), recovery::picture(history))?;
    }
    print_summary(&report, out);
    Ok(findings
        .iter()
        .filter(|finding| finding.count > 0)
        .map(|finding| finding.invariant)
        .collect())
}

fn judge(plan: &Plan, history: &History) -> Vec<Finding> {
    let conditions = RunConditions {
        has_only_single_faults: !history.has_multiple_faults,
        latency_max: Duration::from_millis(plan.latency_ms_max),
    };
    let judge = |invariant: &invariants::Invariant| {
        let mut violations = (invariant.check)(history, &conditions);
        for (name, other) in &history.others {
            let found = (invariant.check)(other, &conditions);
            violations.extend(
                found
                    .into_iter()
                    .map(|violation| format!("{name}: {violation}")),
            );
        }
        let count = violations.len();
        violations.truncate(REPORTED_MAX);
        Finding {
            invariant: invariant.name,
            what: invariant.description,
            source: invariant.source,
            count,
            violations,
        }
    };
    let of_sites = invariants::OF_SITES
        .iter()
        .filter(|_| history.sites.is_some());
    let of_platform = invariants::OF_PLATFORM
        .iter()
        .filter(|_| history.final_state.platform.is_some());
    let of_overload = invariants::OF_OVERLOAD
        .iter()
        .filter(|_| history.overload.is_some());
    let of_provider = invariants::OF_PROVIDER
        .iter()
        .filter(|_| history.provider.is_some());
    of_sites
        .chain(of_overload)
        .chain(invariants::ALL)
        .chain(of_platform)
        .chain(of_provider)
        .map(judge)
        .collect()
}

fn print_summary(report: &Report<'_>, out: &Path) {
    for finding in report.findings.iter().filter(|finding| finding.count > 0) {
        eprintln!("BROKEN: {} ({} times)", finding.invariant, finding.count);
        for violation in finding.violations.iter().take(SHOWN_MAX) {
            eprintln!("    {violation}");
        }
    }
    eprintln!(
        "{}: {} messages, {} acknowledged, {} arrivals; {} sessions resumed, {} lost. See {}",
        if report.held { "held" } else { "NOT held" },
        report.messages,
        report.acknowledged,
        report.arrivals,
        report.sessions_resumed,
        report.sessions_lost,
        out.join("report.md").display()
    );
}
