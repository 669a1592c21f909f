//! The homes of accounts and rooms, and their moves between sites.

use actix_web::http::StatusCode;
use actix_web::web::{Data, Json, Path};
use jid::BareJid;
use muster_actors::System;
use muster_actors::other_sites::SiteError;
use muster_api::addresses::GivenAddress;
use muster_api::error::ApiError;
use muster_api::state::Shared;
use muster_api::{ApiResult, system};
use muster_proto::site::homes::HomeState;
use muster_proto::site::homes::moves::MoveStatus;
use muster_sites::HasSite;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct NewMove {
    /// The name of the new home.
    pub site: String,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct AddressHome {
    /// The site that has the address now.
    pub home: String,
    /// The site that has it after the move. Null: no move is in progress.
    pub to: Option<String>,
    /// draining, stopping, saving, copying, cleaning, cancelling or releasing.
    pub step: Option<String>,
    /// The number of messages and other records that the new home has confirmed.
    pub copied: u64,
    /// Why the step has failed. It is repeated. Without a step: the home cannot be reached, so the
    /// answer is from the local registry.
    pub problem: Option<String>,
}

fn parse(system: &System, address: &GivenAddress) -> Result<BareJid, ApiError> {
    if !system.options().sites.is_enabled() {
        return Err(ApiError::new(
            StatusCode::CONFLICT,
            "this cluster is no site: see `muster site init`",
        ));
    }
    let parsed = address
        .parsed_bare()
        .ok()
        .filter(|address| address.node().is_some());
    parsed.ok_or_else(|| {
        ApiError::bad_request(format!(
            "{address:?} is not the address of an account or a room"
        ))
    })
}

fn report(system: &System, status: Result<MoveStatus, SiteError>) -> ApiResult<AddressHome> {
    let status = status.map_err(|error| match error {
        SiteError::Unreachable(_) => {
            ApiError::new(StatusCode::SERVICE_UNAVAILABLE, error.to_string())
        }
        SiteError::Unsupported(_) | SiteError::Failed(_) => {
            ApiError::new(StatusCode::CONFLICT, error.to_string())
        }
    })?;
    let table = system.options().sites.table();
    let name = |site| {
        table
            .as_ref()
            .map_or("unknown", |table| table.name(site))
            .to_owned()
    };
    let step = status
        .step
        .and_then(|step| Some(serde_json::to_value(step).ok()?.as_str()?.to_owned()));
    Ok(Json(AddressHome {
        home: name(status.home),
        to: status.to.map(name),
        step,
        copied: status.rows,
        problem: status.problem,
    }))
}

pub(super) async fn show(
    shared: Data<Shared>,
    address: Path<GivenAddress>,
) -> ApiResult<AddressHome> {
    let system = system(&shared)?;
    let address = parse(&system, &address)?;
    let status = system.site().homes.move_status(&address).await;
    let at_rest = system
        .options()
        .home_record(&address)
        .filter(|record| record.state == HomeState::Active);
    let status = match (status, at_rest) {
        (Err(error @ SiteError::Unreachable(_)), Some(record)) => Ok(MoveStatus {
            home: record.home,
            to: None,
            step: None,
            rows: 0,
            problem: Some(error.to_string()),
        }),
        (status, _) => status,
    };
    report(&system, status)
}

pub(super) async fn start(
    shared: Data<Shared>,
    address: Path<GivenAddress>,
    new: Json<NewMove>,
) -> ApiResult<AddressHome> {
    let system = system(&shared)?;
    let address = parse(&system, &address)?;
    let site = system
        .options()
        .sites
        .table()
        .and_then(|table| table.find(&new.site));
    let site = site.ok_or_else(|| {
        ApiError::bad_request(format!(
            "there is no site {:?}: see `muster site status`",
            new.site
        ))
    })?;
    // A caller that disconnects must not leave the account locked.
    let starting = system.clone();
    let started =
        actix_rt::spawn(async move { starting.site().homes.move_address(&address, site).await })
            .await;
    report(
        &system,
        started.unwrap_or_else(|error| Err(SiteError::Failed(error.to_string()))),
    )
}

pub(super) async fn cancel(
    shared: Data<Shared>,
    address: Path<GivenAddress>,
) -> ApiResult<AddressHome> {
    let system = system(&shared)?;
    report(
        &system,
        system
            .site()
            .homes
            .cancel_move(&parse(&system, &address)?)
            .await,
    )
}
