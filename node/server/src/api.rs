//! Joins the routes of all subjects to one API.

#[cfg(test)]
mod tests;

use actix_web::web::Json;
use muster_api::permission::PUBLIC;
use muster_api::{ApiResult, Operation, openapi, operations};
use serde_json::Value;

static OWN: &[Operation] = operations! {
    /// This document.
    get "/openapi.json" PUBLIC => show_document as openapi::show;
};

/// The routes of all subjects.
pub(crate) fn all() -> impl Iterator<Item = &'static Operation> {
    let subjects = [
        OWN,
        muster_accounts::routes::OPERATIONS,
        muster_acme::routes::OPERATIONS,
        muster_diagnosis::routes::OPERATIONS,
        muster_directory::routes::OPERATIONS,
        muster_fleet::routes::OPERATIONS,
        muster_messages::routes::OPERATIONS,
        muster_outbound::routes::OPERATIONS,
        muster_rooms::routes::OPERATIONS,
        muster_tenants::routes::OPERATIONS,
        muster_transfer::routes::OPERATIONS,
    ];
    subjects.into_iter().flatten()
}

/// The OpenAPI document.
pub fn document() -> utoipa::openapi::OpenApi {
    openapi::document(all())
}

async fn show_document() -> ApiResult<Value> {
    Ok(Json(serde_json::json!(document())))
}
