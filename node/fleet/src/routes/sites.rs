//! The membership and the status of sites.

use actix_web::http::StatusCode;
use actix_web::web::{Data, Json, Path, Query, ReqData};
use muster_actors::System;
use muster_api::caller::Caller;
use muster_api::error::ApiError;
use muster_api::state::Shared;
use muster_api::{ApiResult, Created, Done, WithStatus, system};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::sites::status::{self, SitesStatus};
use crate::sites::{self, RemovedSite, SiteDescription};
use crate::state::Fleet;

#[derive(Serialize, ToSchema)]
pub(super) struct IssuedSiteToken {
    /// The argument of `muster site join`.
    token: String,
    /// Seconds since 1970.
    expires: u64,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SiteJoin {
    /// The output of `muster site add`.
    token: String,
}

#[derive(Serialize, ToSchema)]
pub(super) struct JoinedSite {
    /// Unused local accounts of administrators that the join has removed. Administrators log in
    /// with their accounts at other sites.
    removed_accounts: Vec<String>,
}

#[derive(Deserialize, IntoParams)]
pub(super) struct SiteRemoval {
    /// Remove the site although it is the home of accounts or rooms. They are lost.
    force: Option<bool>,
}

fn conflict(why: impl ToString) -> ApiError {
    ApiError::new(StatusCode::CONFLICT, why.to_string())
}

/// The actors, for a caller that may change the membership.
fn authorised(caller: &Caller, shared: &Shared) -> Result<System, ApiError> {
    if caller.session().is_some() {
        return Err(caller.forbidden(
            "a site gets the shared secret, so this needs an API token with all scopes",
        ));
    }
    system(shared)
}

pub(super) async fn show(shared: Data<Shared>, fleet: Data<Fleet>) -> ApiResult<SitesStatus> {
    Ok(Json(status::status(&system(&shared)?, &fleet.site).await))
}

pub(super) async fn init(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    site: Json<SiteDescription>,
) -> ApiResult {
    sites::init(&authorised(&caller, &shared)?, &site)
        .await
        .map_err(conflict)?;
    Ok(Json(Done {}))
}

pub(super) async fn add(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    fleet: Data<Fleet>,
    site: Json<SiteDescription>,
) -> Created<IssuedSiteToken> {
    let (token, expires) = sites::add(
        &authorised(&caller, &shared)?,
        &fleet,
        &site,
        caller.issuing_token(),
    )
    .await
    .map_err(conflict)?;
    Ok(WithStatus(IssuedSiteToken { token, expires }))
}

pub(super) async fn join(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    request: Json<SiteJoin>,
) -> ApiResult<JoinedSite> {
    let system = authorised(&caller, &shared)?;
    // A caller that disconnects must not interrupt the join.
    let joined = actix_rt::spawn(async move {
        sites::join::join(&system, &shared.stored_domains.config.sites, &request.token).await
    });
    let removed_accounts = joined.await.map_err(conflict)?.map_err(conflict)?;
    Ok(Json(JoinedSite { removed_accounts }))
}

pub(super) async fn remove(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    name: Path<String>,
    options: Query<SiteRemoval>,
) -> ApiResult<RemovedSite> {
    let system = authorised(&caller, &shared)?;
    sites::remove(
        &system,
        &shared.stored_domains,
        &name,
        options.force == Some(true),
    )
    .await
    .map(Json)
    .map_err(conflict)
}
