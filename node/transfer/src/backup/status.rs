//! Reports failed and overdue backups to Health and in metrics. Health also reports a backup that
//! lacks uploaded files.
//!
//! `muster backup` runs outside the nodes, so no supervisor sees it. Each node reads the
//! [`History`] from the store instead. A run that never starts leaves no entry there. It is
//! noticed when the backup becomes overdue.

use std::sync::Arc;
use std::time::Duration;

use muster_actors::System;
use muster_actors::tasks::Next;
use muster_base::findings::{Check, Finding, Severity, stored_findings};
use muster_proto::datetime;
use muster_proto::machine::Timestamp;
use muster_proto::store::{CLUSTER, StoreError};
use muster_tenant_state::settings::StoredSettings;

use super::history::{BACKUP_RUNS, BackupRun, History};

/// The interval at which a node updates its metrics.
const INTERVAL: Duration = Duration::from_secs(10);
const DAY: Duration = Duration::from_secs(86_400);
/// The percentage of missing uploads from which Health warns. The operator has accepted their
/// loss, so a few need no warning.
const MISSING_PERCENT_MIN: u64 = 10;

muster_metrics::declare! {
    Gauge muster_backup_failed(): "1 if the last run of `muster backup` to any destination has failed, else 0.";
    Gauge muster_backup_overdue(): "1 if no backup was completed within admin.backup_days_max, else 0.";
    Gauge muster_backup_last_success_seconds(): "Time of the last complete backup, since 1970. 0 if none is recorded.";
}

/// The last run of each destination, if it has failed. `days_max` is `admin.backup_days_max`, and 0
/// turns this report off.
pub fn failed_runs(history: &History, days_max: u16) -> Vec<&BackupRun> {
    match days_max {
        0 => Vec::new(),
        _ => history.failures(),
    }
}

/// Whether the last complete backup is older than `admin.backup_days_max`. Without one, the age of
/// the history counts.
pub fn is_overdue(history: &History, days_max: u16) -> bool {
    let last = history.last_complete().map_or(history.since, |run| run.at);
    let age = Duration::from_millis(muster_actors::now().0.saturating_sub(last));
    days_max > 0 && age > DAY * u32::from(days_max)
}

/// The last complete run, if it lacks many of the uploads that the store lists.
pub fn run_without_uploads(history: &History, days_max: u16) -> Option<&BackupRun> {
    let run = history
        .last_complete()
        .filter(|run| run.uploads_missing > 0 && days_max > 0)?;
    let listed = run.uploads + run.uploads_missing;
    (run.uploads_missing * 100 >= listed * MISSING_PERCENT_MIN).then_some(run)
}

/// Starts the history if the store has none, and keeps the metrics up to date while the node runs.
pub fn watch(system: System, settings: Arc<StoredSettings>) {
    system
        .tasks()
        .clone()
        .every("backup-status", INTERVAL, async move || {
            let start =
                |old: Option<&History>| Ok::<_, StoreError>(old.is_none().then(History::empty));
            let history = BACKUP_RUNS
                .update(&system.accounts(), CLUSTER, start)
                .await?;
            let history = history.unwrap_or_else(History::empty);

            let days_max = settings.config().admin.backup_days_max;
            let last_success =
                Duration::from_millis(history.last_complete().map_or(0, |run| run.at));
            muster_backup_failed().set(u8::from(!failed_runs(&history, days_max).is_empty()));
            muster_backup_overdue().set(u8::from(is_overdue(&history, days_max)));
            muster_backup_last_success_seconds().set(last_success.as_secs_f64().floor());
            Ok(Next::Interval)
        });
}

/// The warnings for the health page. They come from the store, so they end as soon as a
/// backup is complete.
pub async fn warnings(system: &System, settings: &StoredSettings) -> Vec<Finding> {
    let read = async {
        let history = BACKUP_RUNS.get(CLUSTER).read(&system.accounts()).await?;
        let days_max = settings.config().admin.backup_days_max;
        Ok(history
            .map(|history| findings(&history, days_max))
            .unwrap_or_default())
    };
    stored_findings(Check::Backups, "the backups", read).await
}

fn findings(history: &History, days_max: u16) -> Vec<Finding> {
    let stamp = |at: u64| datetime::stamp(Timestamp(at - at % 1_000));
    let mut findings = Vec::new();

    for run in failed_runs(history, days_max) {
        let what = format!(
            "The last backup to {}, on {} at {}, has failed: {}.",
            if run.file == "-" {
                "standard output"
            } else {
                &run.file
            },
            run.node,
            stamp(run.at),
            run.error.as_deref().unwrap_or_default()
        );
        let fix = "Remove the cause, and run the same `muster backup` again. If you no longer use that destination, \
                   run `muster backup dismiss`.";
        findings.push(Check::Backups.finding(Severity::Error, what, fix));
    }

    if let Some(run) = run_without_uploads(history, days_max) {
        let what = format!(
            "The last backup, on {} at {}, lacks {} of {} uploaded files.",
            run.node,
            stamp(run.at),
            run.uploads_missing,
            run.uploads + run.uploads_missing
        );
        let fix = "If these files should exist, check [upload] on that node, and its mount or the rights of its key. \
                   Then run `muster backup` again.";
        findings.push(Check::Backups.finding(Severity::Warning, what, fix));
    }

    if is_overdue(history, days_max) {
        let what = match history.last_complete() {
            Some(run) => format!(
                "A backup is overdue. The last complete one ended at {}.",
                stamp(run.at)
            ),
            None => format!(
                "A backup is overdue. None was completed since {}.",
                stamp(history.since)
            ),
        };
        let fix = "Check the job that runs `muster backup`. If you make backups less often or with other tools, change \
                   admin.backup_days_max: see docs/backup.md#watch-your-backups.";
        findings.push(Check::Backups.finding(Severity::Warning, what, fix));
    }
    findings
}
