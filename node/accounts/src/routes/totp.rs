//! The second factor in the API: the request for a code at login, and the reset.

use actix_web::http::StatusCode;
use actix_web::web::{Data, Json};
use muster_actors::System;
use muster_actors::diagnostics::LoginAttempt;
use muster_api::addresses::PathAddress;
use muster_api::error::{ApiError, TotpChallenge};
use muster_api::rpc::query_all;
use muster_api::state::Shared;
use muster_api::{ApiResult, qr_code};
use muster_proto::accounts::AccountEnvironment;
use muster_proto::site::SiteId;
use muster_proto::{audit, uri};

use super::accounts;
use crate::totp::{self, EnrolmentLink, Outcome};

/// Checks the code of an administrator who has given the right password.
pub(super) async fn require(
    system: &System,
    attempt: &LoginAttempt<'_>,
    code: Option<&str>,
    site: Option<SiteId>,
) -> Result<(), ApiError> {
    let account = attempt.account;
    let key = totp::sealing_key(&system.options());
    let outcome = totp::check(
        &*system.storage(),
        &key,
        account,
        code,
        system.accounts().clocks(),
    )
    .await?;

    let audit_enrolment = |credential: &str, step: &str| {
        let peer = attempt.address;
        audit!(system.options(), site, credential, who = %account, %peer, "{step} of an authenticator app");
    };
    let ask =
        |text, challenge| Err(ApiError::new(StatusCode::UNAUTHORIZED, text).with_totp(challenge));
    let (status, reason) = match outcome {
        Outcome::Accepted => return Ok(()),
        Outcome::Enrolled => {
            audit_enrolment("one-time code", "enrolment");
            return Ok(());
        }
        Outcome::CodeMissing => {
            // Each login begins so, which is no failure for the login history. But this can also be
            // the only sign of a stolen password.
            let reason = "the password is right, but the one-time code is missing";
            crate::web_logins::audit(system, attempt, site, Some(reason));
            return ask(
                "enter the code from your authenticator app",
                TotpChallenge::default(),
            );
        }
        Outcome::Enrol(secret) => {
            audit_enrolment("enrolment link", "request for the secret");
            let link = format!(
                "otpauth://totp/Muster:{}?secret={secret}&issuer=Muster",
                uri::encode(account.as_str())
            );
            let challenge = TotpChallenge {
                secret: Some(secret),
                qr: qr_code::svg(&link, "QR code of this secret").map(String::from),
            };
            return ask(
                "add this secret to an authenticator app, and enter its code",
                challenge,
            );
        }
        Outcome::LinkMissing => (
            StatusCode::FORBIDDEN,
            "this account must first enrol an authenticator app, at a link from `muster user reset-totp`",
        ),
        Outcome::Wrong => (
            StatusCode::UNAUTHORIZED,
            "the code is wrong, or was used before",
        ),
        Outcome::RateLimited => (
            StatusCode::TOO_MANY_REQUESTS,
            "too many codes were wrong: please wait five minutes",
        ),
        Outcome::Conflict => (
            StatusCode::CONFLICT,
            "another login is in progress: please try the next code",
        ),
    };
    crate::web_logins::record_refusal(system, attempt, site, reason, true);
    Err(ApiError::new(status, reason))
}

pub(super) async fn reset(
    shared: Data<Shared>,
    PathAddress(jid): PathAddress,
) -> ApiResult<EnrolmentLink> {
    let (system, users) = accounts::users(&shared)?;
    let link = totp::reset(&users, &jid).await?;
    query_all(&system, &muster_api::requests::Logout).await;
    Ok(Json(link))
}
