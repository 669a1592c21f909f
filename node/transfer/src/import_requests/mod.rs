//! Imports and restores that an administrator requests through the API, and that a node runs.
//!
//! The store has one request: the latest, with its result. The owner of a singleton task runs its
//! command as a child process (`runner`). So the work has the same code, lock and progress as on
//! the command line, and the next owner continues it.

mod runner;
pub mod sources;

use muster_actors::{System, now};
use muster_base::findings::{Check, Finding, Severity};
use muster_import_writer::jobs::JOBS;
use muster_proto::store::{CLUSTER, Select, StoreError, table};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub use self::runner::{RUN_VARIABLE, start};

table! {
    /// The latest request.
    REQUEST: Document<StoredRequest> = "import-request", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip, backup: false
}

/// The reason why a request is not accepted. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum ImportRequestError {
    /// The request is malformed.
    #[error("{0}")]
    Invalid(String),
    /// The source, the job or the request does not exist.
    #[error("{0}")]
    Unknown(String),
    /// The state of the cluster or of the import directory does not permit the request.
    #[error("{0}")]
    Conflict(String),
    /// The store has failed. The change may still be saved.
    #[error(transparent)]
    Store(#[from] StoreError),
}

type Result<T> = std::result::Result<T, ImportRequestError>;

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct StoredRequest {
    /// `None`: an administrator has dismissed the result.
    request: Option<ImportRequest>,
    /// The random number of the only run that may work on the request.
    run: Option<u64>,
}

/// The work that an administrator has requested.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct ImportWork {
    /// The command that the node runs.
    pub kind: ImportKind,
    /// The name of the source in the import directory. It is empty for a cancellation.
    pub source: String,
    /// The chosen domains, accounts and rooms. A cancellation has its domain here.
    pub only: Vec<String>,
    /// Whether nothing is written.
    pub dry_run: bool,
    /// The domain of an ejabberd database that names none.
    pub domain: Option<String>,
    /// Whether the readable part of a damaged source is imported.
    pub allow_damaged: bool,
    /// Whether the import succeeds although accounts or rooms lose data.
    #[serde(default)]
    #[schema(required = true)]
    pub accept_data_loss: bool,
}

/// `cancellation`: an unfinished import or restore is given up.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub enum ImportKind {
    #[default]
    Import,
    Restore,
    Cancellation,
}

/// `waiting`: no node has begun yet. `stopped`: an administrator has stopped the request.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub enum ImportRequestState {
    Waiting,
    Running,
    Complete,
    Failed,
    Stopped,
}

/// A request with its state and its result.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub struct ImportRequest {
    /// A random text that tells this request from later ones.
    id: String,
    /// The work that was requested.
    pub work: ImportWork,
    /// The administrator or the token that has sent the request.
    pub who: String,
    /// The time of the request, in milliseconds since 1970.
    at: u64,
    /// The state of the work.
    pub state: ImportRequestState,
    /// The node of the last run. Null before the first run.
    pub node: Option<String>,
    /// The number of runs. It rises when a node continues the work of another one.
    runs: u32,
    /// The text that the command has printed, once it has ended. The middle of a text above
    /// 32 KiB is left out.
    pub report: String,
    /// The reason of a failure. Null in all other states.
    pub error: Option<String>,
}

impl ImportKind {
    fn name(self) -> &'static str {
        match self {
            Self::Import => "import",
            Self::Restore => "restore",
            Self::Cancellation => "cancellation",
        }
    }
}

impl ImportRequest {
    fn is_unfinished(&self) -> bool {
        matches!(
            self.state,
            ImportRequestState::Waiting | ImportRequestState::Running
        )
    }
}

/// The query whether a run may still work. It may not after a stop, a later request, or the
/// takeover by another node.
pub fn is_current(run: u64) -> Select<bool> {
    REQUEST
        .get(CLUSTER)
        .map(move |stored| stored.is_some_and(|stored| stored.run == Some(run)))
}

/// The latest request, unless its result was dismissed.
///
/// # Errors
/// The store has failed.
pub async fn latest(system: &System) -> std::result::Result<Option<ImportRequest>, StoreError> {
    Ok(REQUEST
        .get(CLUSTER)
        .read(&system.accounts())
        .await?
        .and_then(|stored| stored.request))
}

/// Stores the request for an import or a restore. The caller has found its source with
/// [`sources::path_of`].
///
/// # Errors
/// Another request is unfinished, or the store has failed.
pub async fn submit(system: &System, work: ImportWork, who: &str) -> Result<ImportRequest> {
    replace(system, work, who, false).await
}

/// Stores the request to give up the job of a domain. It stops the request that works on this job.
///
/// # Errors
/// The domain has no job, a request for other domains is unfinished, or the store has failed.
pub async fn cancel(system: &System, domain: &str, who: &str) -> Result<ImportRequest> {
    let Some(job) = JOBS.get(CLUSTER, domain).read(&system.accounts()).await? else {
        return Err(ImportRequestError::Unknown(format!(
            "{domain} has no unfinished import or restore"
        )));
    };

    let work = ImportWork {
        kind: ImportKind::Cancellation,
        only: vec![domain.to_owned()],
        ..ImportWork::default()
    };
    replace(system, work, who, job.is_running(now())).await
}

async fn replace(
    system: &System,
    work: ImportWork,
    who: &str,
    may_stop: bool,
) -> Result<ImportRequest> {
    let new = ImportRequest {
        id: format!("{:016x}", rand::random::<u64>()),
        work,
        who: who.to_owned(),
        at: now().0,
        state: ImportRequestState::Waiting,
        node: None,
        runs: 0,
        report: String::new(),
        error: None,
    };

    let change = |old: Option<&StoredRequest>| match old.and_then(|stored| stored.request.as_ref())
    {
        Some(old) if old.id == new.id => Ok(None),
        Some(old) if old.is_unfinished() && !may_stop => {
            Err(ImportRequestError::Conflict(format!(
                "the {} that {} has requested is unfinished. Wait until it ends, or stop it",
                old.work.kind.name(),
                old.who
            )))
        }
        _ => Ok(Some(StoredRequest {
            request: Some(new.clone()),
            run: None,
        })),
    };
    REQUEST.update(&system.accounts(), CLUSTER, change).await?;
    Ok(new)
}

/// Stops the latest request if it is unfinished, and dismisses its result otherwise.
///
/// The addresses of a stopped request stay in maintenance, as after an interrupted command.
///
/// # Errors
/// There is no request, or the store has failed.
pub async fn stop(system: &System) -> Result<()> {
    let unknown = || ImportRequestError::Unknown("no import or restore was requested".into());
    let seen = latest(system).await?.ok_or_else(unknown)?;

    // A request that has ended meanwhile keeps its result.
    let change = |old: Option<&StoredRequest>| {
        let is_same =
            |old: &&ImportRequest| old.id == seen.id && old.is_unfinished() == seen.is_unfinished();
        let Some(old) = old
            .and_then(|stored| stored.request.as_ref())
            .filter(is_same)
        else {
            return Ok::<_, StoreError>(None);
        };
        let stopped = || ImportRequest {
            state: ImportRequestState::Stopped,
            ..old.clone()
        };
        Ok(Some(StoredRequest {
            request: old.is_unfinished().then(stopped),
            run: None,
        }))
    };
    REQUEST.update(&system.accounts(), CLUSTER, change).await?;
    Ok(())
}

/// A warning if the latest request has failed. The refusal of a dry run is its
/// answer, and gives none.
pub(crate) fn warning(request: ImportRequest) -> Option<Finding> {
    if request.work.dry_run {
        return None;
    }

    let what = format!(
        "The requested {} has failed: {}",
        request.work.kind.name(),
        request.error?
    );
    let fix = "Remove the cause, and request it again. `muster import status` shows the report, and \
               `muster import stop` dismisses it.";
    Some(Check::Store.finding(Severity::Warning, what, fix))
}
