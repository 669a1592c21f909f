//! The checks of `muster doctor` and of the health page.

use actix_web::http::StatusCode;
use actix_web::web::{Data, Json};
use futures_util::future::{OptionFuture, join};
use jid::BareJid;
use muster_api::error::ApiError;
use muster_api::state::Shared;
use muster_api::{ApiResult, system};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::doctor::{self, Doctor, Report};

#[derive(Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct CheckOptions {
    /// The domain of another server, which is pinged by federation.
    pub remote: Option<String>,
}

pub(super) async fn show(shared: Data<Shared>, doctor: Data<Doctor>) -> ApiResult<Report> {
    let system = system(&shared)?;
    // A caller that disconnects must not end the run, or each of its requests would
    // start the probes again.
    let report = actix_rt::spawn(async move { doctor.report(&system, false).await });
    report
        .await
        .map(Json)
        .map_err(|error| ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))
}

pub(super) async fn run(
    shared: Data<Shared>,
    doctor: Data<Doctor>,
    options: Json<CheckOptions>,
) -> ApiResult<Report> {
    let system = system(&shared)?;
    let remote = options.remote.as_deref().map(|name| {
        let domain = BareJid::new(name)
            .ok()
            .filter(|domain| domain.node().is_none());
        domain.ok_or_else(|| ApiError::bad_request(format!("{name:?} is not the name of a domain")))
    });
    let ping = OptionFuture::from(
        remote
            .transpose()?
            .map(|domain| doctor::ping(&system, domain)),
    );
    let (mut report, ping) = join(doctor.report(&system, true), ping).await;
    report.extend(ping);
    Ok(Json(report))
}
