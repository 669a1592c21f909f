//! The message archives of accounts and rooms.

use actix_web::web::{Data, Json, Path};
use jid::BareJid;

use super::accounts::users;
use super::error::ApiError;
use super::rooms::room;
use super::{ApiResult, Done};
use crate::admin::archives::{ArchiveError, Archives};
use crate::http::state::Shared;

pub(super) async fn erase_of_account(shared: Data<Shared>, jid: Path<String>) -> ApiResult {
    let account = users(&shared)?.1.existing(&jid).await?;
    erase(&shared, &account).await
}

pub(super) async fn erase_of_room(shared: Data<Shared>, jid: Path<String>) -> ApiResult {
    erase(&shared, &room(&shared, &jid)?).await
}

async fn erase(shared: &Shared, address: &BareJid) -> ApiResult {
    let system = shared.system().ok_or_else(ApiError::starting)?;
    let (providers, domains) = (system.providers().clone(), system.options().domains.clone());
    match (Archives { storage: system.storage(), providers, domains }).erase(address.as_str()).await {
        Ok(()) => Ok(Json(Done {})),
        Err(ArchiveError::Store(error)) => Err(error.into()),
        Err(error) => Err(ApiError::bad_request(error.to_string())),
    }
}
