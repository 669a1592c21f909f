//! The credentials of the cluster: tokens for new machines, and rotation.

use std::sync::Arc;

use actix_web::http::StatusCode;
use actix_web::web::{Data, Json, ReqData};
use muster_api::caller::Caller;
use muster_api::error::ApiError;
use muster_api::state::Shared;
use muster_api::{ApiResult, Created, Done, WithStatus, system};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::credentials::Credentials;
use crate::rotation::{self, RotationOptions, RotationResult};
use crate::state::Fleet;
use crate::{join, sites};

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewJoinToken {
    /// The lifetime, 1 to 1440. Default: 15.
    minutes: Option<u64>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct IssuedJoinToken {
    /// The argument of `muster join`.
    token: String,
    /// Seconds since 1970.
    expires: u64,
}

fn conflict(why: impl ToString) -> ApiError {
    ApiError::new(StatusCode::CONFLICT, why.to_string())
}

fn credentials(fleet: &Fleet) -> Result<&Arc<Credentials>, ApiError> {
    let why =
        "this is a stand-alone node. `muster cluster create` makes it the first node of a cluster";
    fleet.credentials.get().ok_or_else(|| conflict(why))
}

pub(super) async fn invite(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    fleet: Data<Fleet>,
    request: Json<NewJoinToken>,
) -> Created<IssuedJoinToken> {
    if caller.session().is_some() {
        return Err(caller.forbidden(
            "a join token gives all secrets, so it needs an API token with all scopes",
        ));
    }
    let system = system(&shared)?;
    let minutes = request.minutes.unwrap_or(join::MINUTES_DEFAULT);
    let token = join::create_token(
        &system,
        credentials(&fleet)?,
        minutes,
        caller.issuing_token(),
    )
    .await
    .map_err(conflict)?;
    Ok(WithStatus(IssuedJoinToken {
        token: token.to_string(),
        expires: token.proof.expires,
    }))
}

pub(super) async fn rotate(
    shared: Data<Shared>,
    fleet: Data<Fleet>,
    options: Json<RotationOptions>,
) -> ApiResult<RotationResult> {
    let system = system(&shared)?;
    if options.secret.is_some() {
        let rotated =
            rotation::rotate_secret(&system, &fleet, &shared.stored_domains, &options).await;
        return rotated.map(Json).map_err(conflict);
    }
    credentials(&fleet)?;
    rotation::rotate(&system, &options)
        .await
        .map(Json)
        .map_err(conflict)
}

pub(super) async fn rotate_sites(shared: Data<Shared>) -> ApiResult {
    sites::rotation::rotate(&system(&shared)?)
        .await
        .map(|()| Json(Done {}))
        .map_err(conflict)
}
