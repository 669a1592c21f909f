//! The last runs of `muster backup`. The store has this list, so every node can show whether backups are made.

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
    /// The runs, newest first.
    pub BACKUP_RUNS: Document<Vec<BackupRun>> = "backup-runs", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip, backup: false
}

/// The number of runs in the list.
const RUNS_MAX: usize = 50;
/// The time for which the command waits for the store.
const RECORD_TIME_MAX: Duration = Duration::from_secs(10);

/// One run of `muster backup`.
#[derive(Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct BackupRun {
    /// The end of the run, in milliseconds since 1970.
    at: u64,
    /// The node whose configuration the command has used.
    node: String,
    /// The path on that machine, or `-` for standard output.
    file: String,
    /// The number of saved accounts.
    accounts: u64,
    /// The number of saved messages of archives.
    messages: u64,
    /// The number of saved uploads.
    uploads: u64,
    /// The reason of a failure. Null if the backup is complete.
    error: Option<String>,
}

/// Adds a run to the list and to the audit log.
///
/// # Errors
/// The store cannot be written.
pub async fn record(config: &Config, file: String, outcome: Result<&Summary, String>) -> Result<(), String> {
    let summary = outcome.as_ref().ok();
    let count = |name: &str| summary.and_then(|it| it.records.get(name)).copied().unwrap_or(0);
    let run = BackupRun {
        at: muster_actors::now().0,
        node: config.node.id.clone(),
        file,
        accounts: count(CREDENTIALS.name),
        messages: count(ARCHIVE.name) + count(HISTORY.name),
        uploads: summary.map_or(0, |it| it.files),
        // An error can quote a signed URL of the bucket.
        error: outcome.err().map(|error| muster_runtime::log::without_url_secrets(&error)),
    };
    let add = |old: Option<&Vec<BackupRun>>| {
        let others = old.into_iter().flatten().filter(|other| **other != run);
        Ok::<_, StoreError>(Some([&run].into_iter().chain(others).take(RUNS_MAX).cloned().collect()))
    };
    let write = async {
        let store = storage::open(&config.storage).await.map_err(|error| error.to_string())?;
        let written = BACKUP_RUNS.update(&*store, CLUSTER, add).await;
        let audited = muster_runtime::audit_log::record_command(config, &*store, "backup", &run.file).await;
        store.close().await;
        written.and(audited).map_err(|error| error.to_string())
    };
    tokio::time::timeout(RECORD_TIME_MAX, write).await.map_err(|_| "the store does not answer".to_owned())?
}
