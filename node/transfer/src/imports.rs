//! The progress of imports and restores. Their commands store it, so each node can show it.

use muster_actors::{System, now};
use muster_base::findings::{Check, Finding, Severity, stored_findings};
use muster_import_writer::jobs::{JOBS, Job, MAINTAINED};
use muster_proto::store::{CLUSTER, StoreError};
use serde::Serialize;
use utoipa::ToSchema;

use super::import_requests;

/// The number of domains that get a warning of their own.
const WARNINGS_MAX: usize = 20;

/// An import or a restore that has not finished in one domain.
#[derive(Serialize, ToSchema)]
pub struct ImportStatus {
    /// The domain.
    pub domain: String,
    /// `import`, `restore`, or the `cancellation` of one of them.
    pub kind: String,
    /// Whether a command works on it.
    pub state: ImportState,
    /// The part of its source that the command has handled, from 0 to 100.
    pub percent: u8,
    /// The number of accounts, rooms and publish-subscribe nodes of the domain that
    /// are out of service.
    pub addresses: u64,
    /// The start of the first run, in seconds since 1970.
    pub since: u64,
    /// The advice for the operator after an interruption. It is empty while the command runs.
    pub fix: String,
}

/// `interrupted`: the command has failed, or has not reported for 30 seconds.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub enum ImportState {
    Running,
    Interrupted,
}

/// The unfinished imports and restores of the chosen domains, sorted by domain.
///
/// # Errors
/// The store has failed.
pub async fn list(
    system: &System,
    is_chosen: impl Fn(&str) -> bool,
) -> Result<Vec<ImportStatus>, StoreError> {
    let store = system.accounts();
    let jobs = JOBS.all(CLUSTER).read(&store).await?;

    let mut all = Vec::new();
    for (domain, job) in jobs.into_iter().filter(|(domain, _)| is_chosen(domain)) {
        let addresses = MAINTAINED.count(&domain).read(&store).await?;
        all.push(status(domain, &job, addresses));
    }
    Ok(all)
}

fn status(domain: String, job: &Job, addresses: u64) -> ImportStatus {
    let is_running = job.is_running(now());
    ImportStatus {
        kind: job.kind.name().to_owned(),
        state: if is_running {
            ImportState::Running
        } else {
            ImportState::Interrupted
        },
        percent: job.percent,
        addresses,
        since: job.started.0 / 1_000,
        fix: if is_running {
            String::new()
        } else {
            format!("{}.", job.kind.advice(&domain))
        },
        domain,
    }
}

/// A warning for each interrupted import or restore, and for a failed request.
pub async fn warnings(system: &System) -> Vec<Finding> {
    let read = async {
        let mut warnings = findings(list(system, |_| true).await?);
        warnings.extend(
            import_requests::latest(system)
                .await?
                .and_then(import_requests::warning),
        );
        Ok(warnings)
    };
    stored_findings(Check::Store, "imports and restores", read).await
}

fn findings(all: Vec<ImportStatus>) -> Vec<Finding> {
    let warning = |ImportStatus {
                       domain,
                       kind,
                       addresses,
                       fix,
                       ..
                   }| {
        let what = format!(
            "The {kind} in {domain} was interrupted. Accounts and rooms out of service: {addresses}."
        );
        Check::Store.finding(Severity::Error, what, fix)
    };
    all.into_iter()
        .filter(|it| it.state == ImportState::Interrupted)
        .take(WARNINGS_MAX)
        .map(warning)
        .collect()
}
