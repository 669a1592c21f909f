//! Imports and restores: their progress, and the requests that start and cancel them.

use actix_web::http::StatusCode;
use actix_web::web::{Data, Json, Path, ReqData};
use jid::BareJid;
use muster_api::caller::Caller;
use muster_api::error::ApiError;
use muster_api::state::Shared;
use muster_api::{ApiResult, Done, WithStatus, system};
use muster_proto::authorization::Target;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::import_requests::sources::{self, ImportSource};
use crate::import_requests::{self, ImportKind, ImportRequest, ImportRequestError, ImportWork};
use crate::imports::{self, ImportStatus};

/// The number of addresses that one request can choose.
const ADDRESSES_MAX: usize = 1_000;

/// The result of a handler that stores a request. A node runs it later.
type Accepted = Result<WithStatus<ImportRequest, 202>, ApiError>;

#[derive(Serialize, ToSchema)]
pub(super) struct ImportList {
    imports: Vec<ImportStatus>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct ImportSourceList {
    /// The sources, newest first.
    sources: Vec<ImportSource>,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct LatestImportRequest {
    /// Null if there was no request, or its result was dismissed.
    pub request: Option<ImportRequest>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewImport {
    /// The name of a file or a directory in `admin.import_directory`.
    source: String,
    /// Import only these domains, accounts and rooms, at most 1,000. Default: all
    /// domains that are served.
    #[serde(default)]
    only: Vec<String>,
    /// Write nothing, and report what an import would do.
    #[serde(default)]
    dry_run: bool,
    /// The domain of an ejabberd database that names none.
    domain: Option<String>,
    /// Import what can be read of a damaged source. Accounts can be incomplete then.
    #[serde(default)]
    allow_damaged: bool,
    /// Succeed although accounts or rooms lose the data that the report marks as lost.
    #[serde(default)]
    accept_data_loss: bool,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewRestore {
    /// The name of a backup in `admin.import_directory`.
    source: String,
    /// The accounts, rooms and domains that return: at least one, and at most 1,000.
    only: Vec<String>,
    /// Write nothing, and report what would return.
    #[serde(default)]
    dry_run: bool,
}

impl From<ImportRequestError> for ApiError {
    fn from(error: ImportRequestError) -> Self {
        match error {
            ImportRequestError::Invalid(text) => Self::bad_request(text),
            ImportRequestError::Unknown(text) => Self::not_found(text),
            ImportRequestError::Conflict(text) => Self::new(StatusCode::CONFLICT, text),
            ImportRequestError::Store(error) => error.into(),
        }
    }
}

pub(super) async fn list(caller: ReqData<Caller>, shared: Data<Shared>) -> ApiResult<ImportList> {
    let imports = imports::list(&system(&shared)?, |domain| {
        caller.may(Target::Domain(domain))
    })
    .await?;
    Ok(Json(ImportList { imports }))
}

pub(super) async fn list_sources(shared: Data<Shared>) -> ApiResult<ImportSourceList> {
    Ok(Json(ImportSourceList {
        sources: sources::list(&shared.settings.config()).await?,
    }))
}

pub(super) async fn start(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    new: Json<NewImport>,
) -> Accepted {
    let NewImport {
        source,
        only,
        dry_run,
        domain,
        allow_damaged,
        accept_data_loss,
    } = new.into_inner();
    let domain = domain
        .as_deref()
        .map(parse)
        .transpose()?
        .map(|it| it.to_string());
    let work = ImportWork {
        kind: ImportKind::Import,
        source,
        only,
        dry_run,
        domain,
        allow_damaged,
        accept_data_loss,
    };
    submit(&caller, &shared, work).await
}

pub(super) async fn restore(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    new: Json<NewRestore>,
) -> Accepted {
    let NewRestore {
        source,
        only,
        dry_run,
    } = new.into_inner();
    let work = ImportWork {
        kind: ImportKind::Restore,
        source,
        only,
        dry_run,
        ..ImportWork::default()
    };
    submit(&caller, &shared, work).await
}

pub(super) async fn cancel(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    domain: Path<String>,
) -> Accepted {
    let domain = parse(&domain)?;
    caller.record(domain.clone());
    Ok(WithStatus(
        import_requests::cancel(&system(&shared)?, domain.as_str(), caller.name()).await?,
    ))
}

pub(super) async fn show_request(shared: Data<Shared>) -> ApiResult<LatestImportRequest> {
    Ok(Json(LatestImportRequest {
        request: import_requests::latest(&system(&shared)?).await?,
    }))
}

pub(super) async fn stop_request(shared: Data<Shared>) -> ApiResult {
    import_requests::stop(&system(&shared)?).await?;
    Ok(Json(Done {}))
}

async fn submit(caller: &Caller, shared: &Shared, mut work: ImportWork) -> Accepted {
    if work.only.len() > ADDRESSES_MAX {
        return Err(ApiError::bad_request(format!(
            "a request can name {ADDRESSES_MAX} addresses at most"
        )));
    }
    for name in &mut work.only {
        let address = parse(name)?;
        *name = address.to_string();
        caller.record(address);
    }

    sources::path_of(&shared.settings.config(), &work).await?;
    caller.record_change(format!(
        "{}from {}",
        if work.dry_run { "dry run " } else { "" },
        work.source
    ));
    Ok(WithStatus(
        import_requests::submit(&system(shared)?, work, caller.name()).await?,
    ))
}

fn parse(address: &str) -> Result<BareJid, ApiError> {
    BareJid::new(address)
        .map_err(|error| ApiError::bad_request(format!("{address:?} is no address: {error}")))
}
