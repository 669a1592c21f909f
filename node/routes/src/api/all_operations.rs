//! Joins the routes of all subjects to one API.

#[cfg(test)]
mod tests;

use actix_web::web::Json;
use serde_json::Value;

use super::permission::PUBLIC;
use super::{ApiResult, Operation, openapi, operations};

static OWN: &[Operation] = operations! {
    /// This document.
    get "/openapi.json" PUBLIC => show_document as openapi::show;
};

/// The routes of all subjects.
pub(crate) fn all() -> impl Iterator<Item = &'static Operation> {
    let subjects = [
        OWN,
        super::account_operations::OPERATIONS,
        super::acme_operations::OPERATIONS,
        super::diagnosis_operations::OPERATIONS,
        super::directory_operations::OPERATIONS,
        super::fleet_operations::OPERATIONS,
        super::message_operations::OPERATIONS,
        super::outbound_operations::OPERATIONS,
        super::room_operations::OPERATIONS,
        super::tenant_operations::OPERATIONS,
        super::transfer_operations::OPERATIONS,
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
