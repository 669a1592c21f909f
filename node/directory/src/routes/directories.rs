//! The synchronisation of domains with their LDAP directories.

use actix_web::http::StatusCode;
use actix_web::web::{Data, Json, Path, ReqData};
use muster_api::caller::Caller;
use muster_api::error::ApiError;
use muster_api::state::Shared;
use muster_api::{ApiResult, WithStatus, system};
use muster_proto::authorization::Target;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::status::DirectoryStatus;

#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct DirectoryList {
    pub directories: Vec<DirectoryStatus>,
}

#[derive(Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct PassRequest {
    /// Whether the pass also reads the profiles and compares the groups of unchanged entries.
    pub full: bool,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct RemovalConfirmation {
    /// The `id` of the mass removal in the report.
    pub id: u32,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct AcceptedPass {
    /// The node that runs the pass.
    pub node: String,
    /// The pass has ended when the `handled_request` of that node reaches this number.
    pub request: u64,
}

type Accepted = Result<WithStatus<AcceptedPass, 202>, ApiError>;

pub(super) async fn list(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
) -> ApiResult<DirectoryList> {
    let mut directories =
        crate::status::status(&system(&shared)?, &shared.stored_domains, "").await;
    directories.retain(|status| caller.may(Target::Domain(&status.domain)));
    Ok(Json(DirectoryList { directories }))
}

async fn status(
    caller: &Caller,
    shared: &Shared,
    domain: &str,
) -> Result<DirectoryStatus, ApiError> {
    let name = jid::BareJid::new(domain)
        .map_err(|error| ApiError::bad_request(format!("{domain:?} is not a domain: {error}")))?;
    caller.require(Target::Domain(name.as_str()))?;
    let found = crate::status::status(&system(shared)?, &shared.stored_domains, name.as_str())
        .await
        .pop();
    found.ok_or_else(|| {
        ApiError::not_found(format!(
            "{name} is not an active domain with [domain.accounts.ldap]"
        ))
    })
}

pub(super) async fn show(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    domain: Path<String>,
) -> ApiResult<DirectoryStatus> {
    Ok(Json(status(&caller, &shared, &domain).await?))
}

async fn request_pass(shared: &Shared, domain: &str, is_full: bool) -> Accepted {
    let why = "no node synchronises this domain now; please try again in some seconds";
    let accepted = crate::status::request_pass(&system(shared)?, domain, is_full).await;
    let (node, request) =
        accepted.ok_or_else(|| ApiError::new(StatusCode::SERVICE_UNAVAILABLE, why))?;
    Ok(WithStatus(AcceptedPass { node, request }))
}

pub(super) async fn synchronise(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    domain: Path<String>,
    request: Json<PassRequest>,
) -> Accepted {
    request_pass(
        &shared,
        &status(&caller, &shared, &domain).await?.domain,
        request.full,
    )
    .await
}

pub(super) async fn confirm(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    domain: Path<String>,
    confirmation: Json<RemovalConfirmation>,
) -> Accepted {
    let DirectoryStatus { domain, report, .. } = status(&caller, &shared, &domain).await?;
    let Some(hold) = report.hold.filter(|hold| hold.id == confirmation.id) else {
        let why = "this mass removal has grown or ended; read the status again";
        return Err(ApiError::new(StatusCode::CONFLICT, why));
    };
    caller.record_change(format!("confirm a mass removal: {hold}"));
    muster_sync::confirm(&system(&shared)?.accounts(), &domain, hold.id).await?;
    request_pass(&shared, &domain, false).await
}
