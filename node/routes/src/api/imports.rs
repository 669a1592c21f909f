//! The progress of imports and restores.

use actix_web::web::{Data, Json, ReqData};
use muster_admin::imports::{self, ImportStatus};
use muster_proto::authorization::Target;
use serde::Serialize;
use utoipa::ToSchema;

use super::caller::Caller;
use super::{ApiResult, system};
use crate::state::Shared;

#[derive(Serialize, ToSchema)]
pub(super) struct ImportList {
    imports: Vec<ImportStatus>,
}

pub(super) async fn list(caller: ReqData<Caller>, shared: Data<Shared>) -> ApiResult<ImportList> {
    let imports = imports::list(&system(&shared)?, |domain| caller.may(Target::Domain(domain))).await?;
    Ok(Json(ImportList { imports }))
}
