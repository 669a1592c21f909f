//! The last runs of `muster backup`. The store has this list, so every node can show
//! whether backups are made.

use std::collections::HashSet;
use std::path::PathBuf;
use std::time::Duration;

use muster_actors::storage::{self, StartError, Storage};
use muster_base::audit_log;
use muster_config::Config;
use muster_proto::accounts::stored::CREDENTIALS;
use muster_proto::archive::{ARCHIVE, HISTORY};
use muster_proto::store::{CLUSTER, StoreError, table};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{DATED_NAME, Summary};

table! {
    /// The history of this cluster. A restored store begins a new one.
    pub BACKUP_RUNS: Document<History> = "backup-runs", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip, backup: false
}

/// The number of runs in the list.
const RUNS_MAX: usize = 50;
/// The time for which the command waits for the store.
const RECORD_TIME_MAX: Duration = Duration::from_secs(10);

/// The age at which a run without an end counts as failed, in milliseconds.
const RUN_MILLIS_MAX: u64 = 24 * 3_600 * 1_000;
/// A part of a path with so many digits is a date, such as `270120` or `2027-01-20`.
const DATE_DIGITS_MIN: usize = 6;

/// The last runs of `muster backup`.
#[derive(Clone, Serialize, Deserialize)]
pub struct History {
    /// The start of the history, in milliseconds since 1970. The first backup is
    /// due a while after it.
    pub(super) since: u64,
    /// The runs, newest first. They include the last complete one and the
    /// `failures`, however many runs have followed.
    pub runs: Vec<BackupRun>,
    /// For each destination, the first run that has begun since one has ended. A killed run
    /// leaves only this entry.
    #[serde(default)]
    unfinished: Vec<BackupRun>,
}

impl History {
    /// A history that starts now.
    pub(super) fn empty() -> Self {
        Self {
            since: muster_actors::now().0,
            runs: Vec::new(),
            unfinished: Vec::new(),
        }
    }

    /// The newest run that has not failed.
    pub(super) fn last_complete(&self) -> Option<&BackupRun> {
        self.runs.iter().find(|run| run.error.is_none())
    }

    /// The last run of each destination, if it has failed and nobody has dismissed it.
    pub(super) fn failures(&self) -> Vec<&BackupRun> {
        let mut seen = HashSet::new();
        let killed = self.unfinished.iter().filter(|run| run.is_abandoned());
        let last = killed
            .chain(&self.runs)
            .filter(|run| seen.insert(run.destination()));
        last.filter(|run| run.error.is_some() && !run.dismissed)
            .collect()
    }

    /// Ends the reports of all present failures.
    pub fn without_failures(mut self) -> Self {
        self.unfinished.retain(|run| !run.is_abandoned());
        for run in &mut self.runs {
            run.dismissed = run.error.is_some();
        }
        self
    }

    /// Notes the beginning of a run.
    fn with_unfinished(mut self, run: &BackupRun) -> Self {
        let destination = run.destination();
        if !self
            .unfinished
            .iter()
            .any(|it| it.destination() == destination)
        {
            self.unfinished.insert(0, run.clone());
            self.unfinished.truncate(RUNS_MAX);
        }
        self
    }

    /// Adds a run that has ended, unless a repeated write has added it already.
    fn with(mut self, run: &BackupRun) -> Self {
        let destination = run.destination();
        self.unfinished.retain(|it| it.destination() != destination);
        if !self.runs.contains(run) {
            self.runs.insert(0, run.clone());
        }

        if self.runs.len() > RUNS_MAX {
            let failures = self.failures();
            let is_among =
                |run: &BackupRun, runs: &[&BackupRun]| runs.iter().any(|it| std::ptr::eq(*it, run));
            let complete = Vec::from_iter(self.last_complete());
            // The oldest run goes. It is a reported failure only if all others are, too.
            let surplus = self
                .runs
                .iter()
                .enumerate()
                .rev()
                .min_by_key(|(_, run)| (is_among(run, &complete), is_among(run, &failures)));
            if let Some((at, _)) = surplus {
                self.runs.remove(at);
            }
        }
        self
    }
}

/// One run of `muster backup`.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct BackupRun {
    /// The end of the run, in milliseconds since 1970.
    pub(super) at: u64,
    /// The node whose configuration the command has used.
    pub(super) node: String,
    /// The path on that machine, or `-` for standard output.
    pub(super) file: String,
    /// The number of saved accounts.
    accounts: u64,
    /// The number of saved messages of archives.
    messages: u64,
    /// The number of saved uploads.
    pub(super) uploads: u64,
    /// The number of finished uploads whose file was not found. It is 0 with `--no-files`.
    #[serde(default)]
    pub(super) uploads_missing: u64,
    /// The reason of a failure. Null if the backup is complete.
    pub(super) error: Option<String>,
    /// Whether an administrator has ended the report of this failure.
    #[serde(default)]
    dismissed: bool,
}

impl BackupRun {
    fn new(config: &Config, file: &str, error: Option<&str>) -> Self {
        Self {
            at: muster_actors::now().0,
            node: config.node.id.clone(),
            file: file.to_owned(),
            // An error can quote a signed URL of the bucket.
            error: error.map(muster_base::log::without_url_secrets),
            ..Self::default()
        }
    }

    /// The node and the path, which the runs of one job have in common. A dated backup belongs to
    /// its directory.
    fn destination(&self) -> (&str, PathBuf) {
        let mut path = PathBuf::from(without_dates(&self.file));
        if path.ends_with(without_dates(DATED_NAME)) {
            path.pop();
        }
        (&self.node, path)
    }

    /// Whether an unfinished run is too old to be still running.
    fn is_abandoned(&self) -> bool {
        muster_actors::now().0.saturating_sub(self.at) > RUN_MILLIS_MAX
    }
}

/// A path without the digits of its dates.
fn without_dates(path: &str) -> String {
    let is_of_date = |char: &char| char.is_ascii_digit() || "-_:T".contains(*char);
    let chars = Vec::from_iter(path.chars());
    let parts = chars.chunk_by(|a, b| is_of_date(a) && is_of_date(b));

    parts
        .flat_map(|part| {
            let is_date = part.iter().filter(|it| it.is_ascii_digit()).count() >= DATE_DIGITS_MIN;
            part.iter()
                .filter(move |it| !(is_date && it.is_ascii_digit()))
        })
        .collect()
}

/// Why a run cannot be added to the history.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// The store cannot be opened.
    #[error(transparent)]
    Open(#[from] StartError),
    /// The store has failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The time limit has passed.
    #[error("the store does not answer")]
    Timeout,
}

/// Adds the beginning of a run to the history and to the audit log, so that the backup has its own
/// entry.
///
/// # Errors
/// The store cannot be written.
pub async fn record_start(config: &Config, file: &str) -> Result<(), HistoryError> {
    let run = BackupRun::new(config, file, Some("it began then, and has not ended"));

    with_store(config, async |store| {
        audit_log::record_command(config, store, "backup", file).await?;
        update(store, |history| history.with_unfinished(&run)).await
    })
    .await
}

/// Adds the end of a run to the history. A run with an `error` has a `summary` if it has written
/// an incomplete backup.
///
/// # Errors
/// The store cannot be written.
pub async fn record_end(
    config: &Config,
    file: &str,
    summary: Option<&Summary>,
    error: Option<&str>,
) -> Result<(), HistoryError> {
    let count = |name: &str| {
        summary
            .and_then(|it| it.records.get(name))
            .copied()
            .unwrap_or(0)
    };
    let run = BackupRun {
        accounts: count(CREDENTIALS.name),
        messages: count(ARCHIVE.name) + count(HISTORY.name),
        uploads: summary.map_or(0, |it| it.files),
        uploads_missing: summary.map_or(0, |it| it.files_missing),
        ..BackupRun::new(config, file, error)
    };

    with_store(config, async |store| {
        update(store, |history| history.with(&run)).await
    })
    .await
}

async fn update(
    store: &dyn Storage,
    change: impl Fn(History) -> History + Sync,
) -> Result<(), StoreError> {
    let change = |old: Option<&History>| {
        Ok::<_, StoreError>(Some(change(old.cloned().unwrap_or_else(History::empty))))
    };
    BACKUP_RUNS.update(store, CLUSTER, change).await.map(drop)
}

async fn with_store(
    config: &Config,
    write: impl AsyncFnOnce(&dyn Storage) -> Result<(), StoreError>,
) -> Result<(), HistoryError> {
    let write = async {
        let store = storage::open(&config.storage).await?;
        let written = write(&*store).await;
        store.close().await;
        Ok(written?)
    };
    tokio::time::timeout(RECORD_TIME_MAX, write)
        .await
        .map_err(|_| HistoryError::Timeout)?
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(node: &str, file: &str, error: Option<&str>) -> BackupRun {
        BackupRun {
            at: muster_actors::now().0,
            node: node.to_owned(),
            file: file.to_owned(),
            // Equal runs would count as one repeated write.
            accounts: rand::random(),
            error: error.map(str::to_owned),
            ..BackupRun::default()
        }
    }

    fn failed_files(history: &History) -> Vec<&str> {
        history.failures().iter().map(|run| &*run.file).collect()
    }

    #[test]
    fn only_a_backup_to_the_same_destination_ends_a_failure() {
        for (failed, node, complete, ends) in [
            ("/nas", "a", "/nas/muster-2027-01-20T030000Z.backup", true),
            ("/nas/", "a", "/nas/muster-2027-01-20T030000Z.backup", true),
            ("/nas/2027-01-19.bak", "a", "/nas/2027-01-20.bak", true),
            ("/nas/20270119/all", "a", "/nas/20270120/all", true),
            ("-", "a", "-", true),
            ("/nas/all", "b", "/nas/all", false),
            ("/nas/all", "a", "/nas/small", false),
            (
                "/disk1",
                "a",
                "/disk2/muster-2027-01-20T030000Z.backup",
                false,
            ),
            ("/192.168.1.10/all", "a", "/192.168.1.11/all", false),
            ("-", "a", "/nas/all", false),
        ] {
            let history = History::empty()
                .with(&run("a", failed, Some("no space")))
                .with(&run(node, complete, None));
            assert_eq!(history.failures().is_empty(), ends, "{failed}, {complete}");
        }
    }

    #[test]
    fn a_failure_outlasts_a_full_list_until_it_is_dismissed() {
        let mut history = History::empty().with(&run("a", "/weekly", Some("no space")));
        for _ in 0..2 * RUNS_MAX {
            history = history.with(&run("a", "/hourly", None));
        }
        assert_eq!(failed_files(&history), ["/weekly"]);
        assert_eq!(history.runs.len(), RUNS_MAX);

        let history = history.without_failures();
        assert!(history.failures().is_empty());
        let history = history.with(&run("a", "/weekly", Some("no space")));
        assert_eq!(failed_files(&history), ["/weekly"]);
    }

    #[test]
    fn a_job_that_is_killed_each_night_has_failed() {
        let tonight = run("a", "/nas", Some("unfinished"));
        assert!(
            History::empty()
                .with_unfinished(&tonight)
                .failures()
                .is_empty()
        );

        let earlier = BackupRun {
            at: tonight.at - RUN_MILLIS_MAX - 1,
            ..tonight.clone()
        };
        let history = History::empty()
            .with_unfinished(&earlier)
            .with_unfinished(&tonight)
            .with(&run("a", "/local", None));
        assert_eq!(failed_files(&history), ["/nas"]);
        assert!(history.clone().without_failures().failures().is_empty());
        assert!(history.with(&run("a", "/nas", None)).failures().is_empty());
    }
}
