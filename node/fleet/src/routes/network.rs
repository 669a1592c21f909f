//! Cuts and heals the links between the sites of a development cluster (`muster up --sites`).

use actix_web::http::StatusCode;
use actix_web::web::{Data, Json, Path};
use muster_api::error::ApiError;
use muster_api::state::Shared;
use muster_api::{ApiResult, Done};
use muster_demo::network::Network;
use serde::Serialize;
use utoipa::ToSchema;

/// The state of the simulated network.
#[derive(Serialize, ToSchema)]
pub(super) struct NetworkCuts {
    /// The pairs of sites between which no bytes flow.
    #[schema(value_type = Vec<Vec<String>>)]
    cuts: Vec<[String; 2]>,
}

fn network(shared: &Shared) -> Result<Network, ApiError> {
    shared
        .access
        .cluster_directory
        .as_deref()
        .and_then(Network::of_site)
        .ok_or_else(|| {
            ApiError::not_found("only a cluster of `muster up --sites` cuts and heals its links")
        })
}

pub(super) async fn show(shared: Data<Shared>) -> ApiResult<NetworkCuts> {
    Ok(Json(NetworkCuts {
        cuts: network(&shared)?.cuts(),
    }))
}

pub(super) async fn act(shared: Data<Shared>, path: Path<(String, String, String)>) -> ApiResult {
    let network = network(&shared)?;
    let (one, other, action) = path.into_inner();
    let failed = |error: std::io::Error| ApiError::new(StatusCode::CONFLICT, error.to_string());
    if !network
        .layout()
        .map_err(failed)?
        .links
        .iter()
        .any(|link| link.from == one && link.to == other)
    {
        return Err(ApiError::not_found(format!(
            "there is no link between {one} and {other}"
        )));
    }
    if !matches!(&*action, "cut" | "heal") {
        return Err(ApiError::not_found(format!(
            "a link cannot {action:?}: cut or heal"
        )));
    }
    network
        .set_cut(&one, &other, action == "cut")
        .map_err(failed)?;
    Ok(Json(Done {}))
}
