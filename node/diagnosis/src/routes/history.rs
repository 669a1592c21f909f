//! The audit log. Each site has its own.

use actix_web::web::{Data, Json, Query, ReqData};
use muster_api::caller::Caller;
use muster_api::paging::HistoryCursor;
use muster_api::state::Shared;
use muster_api::{ApiResult, system};
use muster_base::audit_log::{self, AuditPage};
use muster_proto::authorization::{Scope, Target};
use serde::Deserialize;
use utoipa::IntoParams;

#[derive(Deserialize, IntoParams)]
pub(super) struct AuditFilter {
    /// Only entries that contain each word of this text, such as an address, `refused` or
    /// `DELETE /tokens`.
    #[serde(default)]
    search: String,
}

pub(super) async fn audit(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    filter: Query<AuditFilter>,
    cursor: Query<HistoryCursor>,
) -> ApiResult<AuditPage> {
    let system = system(&shared)?;
    // The log has logins of users, which only their own site and the primary site may read.
    if let Some(why) =
        system
            .options()
            .site_limit(caller.principal(), Scope::Nodes, Target::Cluster)
    {
        return Err(caller.forbidden(&why));
    }
    audit_log::flush(&system).await;
    Ok(Json(
        audit_log::read(
            &system.accounts(),
            &filter.search,
            &cursor.after,
            cursor.limit(),
        )
        .await?,
    ))
}
