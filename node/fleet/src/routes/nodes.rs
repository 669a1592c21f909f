//! Draining, returning and removing nodes.

use actix_web::http::StatusCode;
use actix_web::web::{Data, Json, Path};
use muster_api::error::ApiError;
use muster_api::state::Shared;
use muster_api::{ApiResult, Done, WithStatus, system};
use muster_cluster::{NodeId, TransitionError};
use serde::Serialize;
use utoipa::ToSchema;

use super::processes;

#[derive(Serialize, ToSchema)]
pub(super) struct DrainResult {
    drained: bool,
}

pub(super) async fn drain(shared: Data<Shared>) -> ApiResult<DrainResult> {
    let system = system(&shared)?;
    // The drain continues if its caller leaves. Otherwise the node would keep a part of its slots.
    let drain = actix_web::rt::spawn(async move {
        crate::drain::drain(&system, &shared.stored_domains.config.node).await
    });
    if drain.await.unwrap_or_default() {
        Ok(Json(DrainResult { drained: true }))
    } else {
        let why = "the drain was cancelled, or stalled for node.drain_seconds_max";
        Err(ApiError::new(StatusCode::GATEWAY_TIMEOUT, why))
    }
}

#[derive(Serialize, ToSchema)]
pub(super) struct RemovedNode {
    /// The secrets that the node still knows, each with the way to replace it.
    rotate: Vec<String>,
}

pub(super) async fn remove(shared: Data<Shared>, node: Path<String>) -> ApiResult<RemovedNode> {
    let node = NodeId::new(&node).map_err(|error| ApiError::bad_request(error.to_string()))?;
    match system(&shared)?.remove_node(&node).await {
        Ok(()) => Ok(Json(RemovedNode {
            rotate: crate::exposure::of_node(&shared.stored_domains),
        })),
        Err(error @ TransitionError::NoMember(_)) => Err(ApiError::not_found(error.to_string())),
        Err(error @ TransitionError::NotDown(_)) => {
            Err(ApiError::new(StatusCode::CONFLICT, error.to_string()))
        }
        Err(error) => {
            let why =
                format!("the removal is not confirmed ({error}); check the store, and try again");
            Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, why))
        }
    }
}

pub(super) async fn act(
    shared: Data<Shared>,
    path: Path<(String, String)>,
) -> Result<WithStatus<Done, 202>, ApiError> {
    let system = system(&shared)?;
    let (node, action) = path.into_inner();
    let is_draining = match action.as_str() {
        "drain" => true,
        "return" => false,
        "kill" | "start" => {
            let directory = shared.access.cluster_directory.as_deref().ok_or_else(|| {
                let why = "only a cluster of `muster up` kills and starts its nodes";
                ApiError::new(StatusCode::FORBIDDEN, why)
            })?;
            match action.as_str() {
                "kill" => processes::kill(directory, &node)?,
                _ => processes::start(directory, &node)?,
            }
            return Ok(WithStatus(Done {}));
        }
        _ => {
            return Err(ApiError::not_found(format!(
                "a node cannot {action:?}: drain, return, kill or start"
            )));
        }
    };
    let members = system.members();
    let member = members
        .iter()
        .find(|seen| seen.member.node.as_str() == node);
    let member =
        member.ok_or_else(|| ApiError::not_found(format!("there is no {node} in this cluster")))?;
    system
        .requests()
        .ask(
            member.member.incarnation,
            &crate::requests::SetDraining(is_draining),
        )
        .await?;
    Ok(WithStatus(Done {}))
}
