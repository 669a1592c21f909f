//! The check of a user's password for a program that has its own login form.

use std::net::Ipv4Addr;

use actix_web::http::StatusCode;
use actix_web::web::{Data, Json, ReqData};
use actix_web::{HttpRequest, ResponseError};
use muster_actors::diagnostics::LoginAttempt;
use muster_api::addresses::PathAddress;
use muster_api::caller::Caller;
use muster_api::state::Shared;
use muster_api::{ApiResult, forwarding};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::accounts::users;
use super::sessions::authenticate;

/// A password to check.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct PasswordCheck {
    /// The password, in clear text.
    password: String,
}

/// The result of the check of a password.
#[derive(Serialize, ToSchema)]
pub(super) struct PasswordVerdict {
    /// Whether the user can log in with this password now.
    accepted: bool,
    /// Why the user cannot log in, in words for that user. A wrong password and an unknown account
    /// have the same text.
    reason: Option<String>,
}

pub(super) async fn check(
    request: HttpRequest,
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    PathAddress(jid): PathAddress,
    check: Json<PasswordCheck>,
) -> ApiResult<PasswordVerdict> {
    let (system, users) = users(&shared)?;
    let account = users.account(&jid)?;

    // The limits count the address of the caller. If a caller could name its user's address, it
    // could evade the limits, and use up those of strangers. The Unix socket has no address.
    let origin = forwarding::origin(&request);
    let attempt = LoginAttempt {
        account: &account,
        address: origin.address.unwrap_or(Ipv4Addr::LOCALHOST.into()),
        transport: "API",
        mechanism: "password",
        client: Some(caller.name()),
    };

    // Statuses 401 and 403 would tell the program that its own token is refused.
    let reason = match authenticate(&system, &attempt, &check.password, origin.site).await {
        Ok(_) => None,
        Err(refusal) => match refusal.status_code() {
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Some(refusal.to_string()),
            _ => return Err(refusal),
        },
    };

    let accepted = reason.is_none();
    let verdict = if accepted { "accepted" } else { "refused" };
    caller.record_change(format!("password {verdict}"));
    Ok(Json(PasswordVerdict { accepted, reason }))
}
