//! The last runs of `muster backup`. The store has this list, so every node can show
//! whether backups are made.

use std::time::Duration;

use muster_actors::storage;
use muster_proto::accounts::stored::CREDENTIALS;
use muster_proto::archive::{ARCHIVE, HISTORY};
use muster_proto::store::{CLUSTER, StoreError, table};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Summary;
use muster_config::Config;

table! {
    /// The history of this cluster. A restored store begins a new one.
    pub BACKUP_RUNS: Document<History> = "backup-runs", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip, backup: false
}

/// The number of runs in the list.
const RUNS_MAX: usize = 50;
/// The time for which the command waits for the store.
const RECORD_TIME_MAX: Duration = Duration::from_secs(10);

/// The last runs of `muster backup`.
#[derive(Clone, Serialize, Deserialize)]
pub struct History {
    /// The start of the history, in milliseconds since 1970. The first backup is
    /// due a while after it.
    pub(super) since: u64,
    /// The runs, newest first. They include the last complete one, however many
    /// have failed after it.
    pub runs: Vec<BackupRun>,
}

impl History {
    /// A history that starts now.
    pub(super) fn empty() -> Self {
        Self {
            since: muster_actors::now().0,
            runs: Vec::new(),
        }
    }

    /// The newest run that has not failed.
    pub(super) fn last_complete(&self) -> Option<&BackupRun> {
        self.runs.iter().find(|run| run.error.is_none())
    }

    /// Adds a run, unless a repeated write has added it already.
    fn with(mut self, run: &BackupRun) -> Self {
        if !self.runs.contains(run) {
            self.runs.insert(0, run.clone());
        }
        if self.runs.len() > RUNS_MAX {
            let is_oldest_needed = self.last_complete() == self.runs.last();
            self.runs
                .remove(self.runs.len() - 1 - usize::from(is_oldest_needed));
        }
        self
    }
}

/// One run of `muster backup`.
#[derive(Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct BackupRun {
    /// The end of the run, in milliseconds since 1970.
    pub(super) at: u64,
    /// The node whose configuration the command has used.
    pub(super) node: String,
    /// The path on that machine, or `-` for standard output.
    file: String,
    /// The number of saved accounts.
    accounts: u64,
    /// The number of saved messages of archives.
    messages: u64,
    /// The number of saved uploads.
    pub(super) uploads: u64,
    /// The number of unexpired uploads whose file could not be read. Unused upload slots count too.
    /// It is 0 with `--no-files`.
    #[serde(default)]
    pub(super) uploads_missing: u64,
    /// The reason of a failure. Null if the backup is complete.
    pub(super) error: Option<String>,
}

/// Adds a run to the list and to the audit log.
///
/// # Errors
/// The store cannot be written.
pub async fn record(
    config: &Config,
    file: String,
    outcome: Result<&Summary, String>,
) -> Result<(), String> {
    let summary = outcome.as_ref().ok();
    let count = |name: &str| {
        summary
            .and_then(|it| it.records.get(name))
            .copied()
            .unwrap_or(0)
    };
    let run = BackupRun {
        at: muster_actors::now().0,
        node: config.node.id.clone(),
        file,
        accounts: count(CREDENTIALS.name),
        messages: count(ARCHIVE.name) + count(HISTORY.name),
        uploads: summary.map_or(0, |it| it.files),
        uploads_missing: summary.map_or(0, |it| it.files_missing),
        // An error can quote a signed URL of the bucket.
        error: outcome
            .err()
            .map(|error| muster_runtime::log::without_url_secrets(&error)),
    };
    let add = |old: Option<&History>| {
        Ok::<_, StoreError>(Some(old.cloned().unwrap_or_else(History::empty).with(&run)))
    };
    let write = async {
        let store = storage::open(&config.storage)
            .await
            .map_err(|error| error.to_string())?;
        let written = BACKUP_RUNS.update(&*store, CLUSTER, add).await;
        let audited =
            muster_runtime::audit_log::record_command(config, &*store, "backup", &run.file).await;
        store.close().await;
        written.and(audited).map_err(|error| error.to_string())
    };
    tokio::time::timeout(RECORD_TIME_MAX, write)
        .await
        .map_err(|_| "the store does not answer".to_owned())?
}
