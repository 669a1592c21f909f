//! The check of a user's password, for a program that has its own login form.

use std::net::{IpAddr, Ipv4Addr};

use actix_web::HttpRequest;
use actix_web::web::{Data, Json, ReqData};
use muster_actors::diagnostics::{LoginAttempt, LoginResult, RATE_LIMITED};
use muster_actors::{LoginSource, Secret, ShareKey};
use muster_api::addresses::PathAddress;
use muster_api::caller::Caller;
use muster_api::state::Shared;
use muster_api::{ApiResult, forwarding};
use muster_proto::sasl::Failure;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::accounts::users;
use super::sessions::{too_many_failures, unchecked};

/// A password to check.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct PasswordCheck {
    /// The password, in clear text.
    password: String,
    /// The IP address of the user who has entered it. With it, the failures of one stranger do not
    /// block the checks for other users.
    #[schema(value_type = Option<String>)]
    client_address: Option<IpAddr>,
}

/// The result of the check of a password.
#[derive(Serialize, ToSchema)]
pub(super) struct PasswordVerdict {
    /// Whether the user can log in with this password now.
    accepted: bool,
    /// Why a user with the correct password has no access, in words for that user. Null for a wrong
    /// password and for an unknown account.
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
    let domain = account.domain().as_str();
    let audit = |outcome: &str| {
        caller.record_change(match check.client_address {
            Some(address) => format!("password {outcome} from {address}"),
            None => format!("password {outcome}"),
        });
    };
    let verdict = |accepted, reason| {
        audit(if accepted { "accepted" } else { "refused" });
        Ok(Json(PasswordVerdict { accepted, reason }))
    };
    if let Some(text) = system.options().refusal_before_login(domain) {
        return verdict(false, Some(text));
    }

    // The Unix socket has no address.
    let peer = forwarding::origin(&request).address;
    let peer = peer.unwrap_or(Ipv4Addr::LOCALHOST.into());
    let record_failure = |reason: &str, exists| {
        let attempt = LoginAttempt {
            account: &account,
            address: check.client_address.unwrap_or(peer),
            transport: "API",
            mechanism: "password check",
            client: Some(caller.name()),
        };
        system.record_login(&attempt, LoginResult::Failed { reason, exists });
    };

    // One token can serve several tenants, and each of them gets its own limit.
    let program = format!("{} {} {domain}", caller.site.0, caller.verified_name());
    let source = LoginSource::of_program(&program, check.client_address);
    let secret = Secret::Password(account.clone());
    let Some(mut attempt) = system.try_login_attempt(source, &secret) else {
        audit("not checked");
        record_failure(RATE_LIMITED, false);
        return Err(too_many_failures());
    };

    // The caller's own address chooses the share, so invented addresses get no further turns.
    let share = ShareKey::of_network(domain, peer);
    let checked = system
        .accounts()
        .check_password(&account, &check.password, system.iterations(), share)
        .await;
    match checked {
        Ok(found) => {
            attempt.is_failure = false;
            let reason = found
                .explanation()
                .or_else(|| system.options().explanation(domain));
            verdict(reason.is_none(), reason)
        }
        Err(outage) if outage.failure == Failure::TemporaryAuthFailure => {
            attempt.is_failure = false;
            audit("not checked");
            record_failure(&outage.reason, false);
            Err(unchecked())
        }
        // Status 401 would tell the program that its own token is wrong.
        Err(refusal) => {
            attempt.is_failure = refusal.explanation.is_none();
            record_failure(&refusal.reason, !refusal.is_unknown_account);
            verdict(false, refusal.explanation)
        }
    }
}
