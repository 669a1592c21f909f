//! The support bundle of the cluster. The archive is a member of a JSON object, because only JSON
//! passes between sites.

use actix_web::http::StatusCode;
use actix_web::web::{Data, Json, ReqData};
use muster_api::ApiResult;
use muster_api::caller::Caller;
use muster_api::error::ApiError;
use muster_api::state::Shared;

use crate::state::Diagnosis;
use crate::support_bundle::{self, BundleError, NodeSources, SupportBundle};

/// A starting node answers too, because its warnings say why it waits.
pub(super) async fn collect(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    diagnosis: Data<Diagnosis>,
) -> ApiResult<SupportBundle> {
    caller.record_change("download of a support bundle".into());

    let system = shared.system();
    let sources = NodeSources {
        system: system.as_ref(),
        tasks: &shared.tasks,
        diagnosis: &diagnosis,
        certificates: &shared.certificates,
        domains: &shared.stored_domains,
    };

    support_bundle::collect(&sources)
        .await
        .map(Json)
        .map_err(|error| {
            let status = match error {
                BundleError::Busy => StatusCode::TOO_MANY_REQUESTS,
                BundleError::Archive(_) => StatusCode::INTERNAL_SERVER_ERROR,
            };
            ApiError::new(status, error.to_string())
        })
}
