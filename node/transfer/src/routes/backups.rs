//! The runs of `muster backup`. Each site has its own.

use actix_web::web::{Data, Json};
use muster_api::state::Shared;
use muster_api::{ApiResult, Done, system};
use muster_proto::store::{CLUSTER, StoreError};
use serde::Serialize;
use utoipa::ToSchema;

use crate::backup::history::{BACKUP_RUNS, BackupRun, History};
use crate::backup::status::{failed_runs, is_overdue, run_without_uploads};

#[derive(Serialize, ToSchema)]
pub(super) struct BackupList {
    /// The runs, newest first.
    backups: Vec<BackupRun>,
    /// The last run of each destination, if it has failed and was not dismissed.
    failures: Vec<BackupRun>,
    /// Whether no backup was completed within `admin.backup_days_max`.
    overdue: bool,
    /// Whether the last complete backup lacks at least a tenth of the uploaded files.
    lacks_uploads: bool,
}

pub(super) async fn list(shared: Data<Shared>) -> ApiResult<BackupList> {
    let history = BACKUP_RUNS
        .get(CLUSTER)
        .read(&system(&shared)?.accounts())
        .await?;
    let days_max = shared.settings.config().admin.backup_days_max;
    let overdue = history
        .as_ref()
        .is_some_and(|history| is_overdue(history, days_max));
    let lacks_uploads = history
        .as_ref()
        .is_some_and(|it| run_without_uploads(it, days_max).is_some());
    let failed = history.iter().flat_map(|it| failed_runs(it, days_max));
    let failures = failed.cloned().collect();
    let backups = history.map(|history| history.runs).unwrap_or_default();
    Ok(Json(BackupList {
        backups,
        failures,
        overdue,
        lacks_uploads,
    }))
}

pub(super) async fn dismiss_failures(shared: Data<Shared>) -> ApiResult {
    let dismiss =
        |old: Option<&History>| Ok::<_, StoreError>(old.cloned().map(History::without_failures));
    BACKUP_RUNS
        .update(&system(&shared)?.accounts(), CLUSTER, dismiss)
        .await?;
    Ok(Json(Done {}))
}
