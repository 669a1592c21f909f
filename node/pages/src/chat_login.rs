//! The credentials of the web chat after single sign-on: a device password that expires.
//!
//! The page must log in at another node when its own node dies. An access token would
//! have expired by then.

use std::time::Duration;

use actix_web::web::{Data, Json};
use actix_web::{HttpRequest, HttpResponse};
use jid::BareJid;
use maud::html;
use muster_actors::System;
use muster_actors::diagnostics::LoginAttempt;
use muster_api::ApiError;
use muster_api::state::Shared;
use muster_http::HttpListener;
use muster_proto::accounts::device_passwords;
use muster_proto::sasl::Credentials;
use muster_proto::site::SiteId;
use serde::{Deserialize, Serialize};

use super::home_page::HomePage;
use super::language::Language;
use super::page::{private, starting};

/// The time after which the chat needs a new login at the provider. An open session continues.
const LIFETIME: Duration = Duration::from_secs(24 * 3_600);
/// The name of the device that such a password is for.
pub(super) const DEVICE_NAME: &str = "Web chat";

/// Creates a device password for the chat.
pub(super) async fn begin_session(
    system: &System,
    attempt: &LoginAttempt<'_>,
    found: &Credentials,
    site: Option<SiteId>,
) -> Result<String, ApiError> {
    let host = system.accounts();
    let password = host
        .create_device_password(attempt.account, found, DEVICE_NAME.into(), Some(LIFETIME))
        .await
        .map_err(crate::account::refusal)?;
    muster_accounts::web_logins::record_success(system, attempt, site);
    Ok(password)
}

/// The page whose script passes a device password to the chat.
pub(super) fn open(language: Language, account: &BareJid, password: &str) -> HttpResponse {
    let body = html! {
        p { (language.text("The chat opens. It needs JavaScript.")) }
        script src="/chat/welcome.js" data-jid=(account.as_str()) data-password=(password)
            data-sso="true" {}
    };
    private(
        language,
        language.text("Chat"),
        actix_web::http::StatusCode::OK,
        &body,
    )
}

/// The credentials that a page gives up.
#[derive(Deserialize)]
pub(super) struct Logout {
    jid: String,
    password: String,
}

/// The result of [`log_out`].
#[derive(Serialize, Deserialize)]
pub(super) struct LoggedOut;

impl HomePage for LoggedOut {
    fn account(_: &HttpRequest, _: &System, body: &str) -> Option<BareJid> {
        BareJid::new(&serde_json::from_str::<Logout>(body).ok()?.jid).ok()
    }

    fn render(self, _: &HttpRequest, _: &System, _: &HttpListener) -> HttpResponse {
        HttpResponse::NoContent().finish()
    }
}

/// `/chat/logout`: revokes the device password of a page. The answer does not show whether the
/// password was right.
pub(super) async fn log_out(
    request: HttpRequest,
    shared: Data<Shared>,
    logout: Json<Logout>,
) -> Result<HttpResponse, ApiError> {
    let Some(system) = shared.system() else {
        return Ok(starting(&request));
    };
    let account =
        BareJid::new(&logout.jid).map_err(|_| ApiError::bad_request("jid is not an address"))?;
    let devices = system
        .providers()
        .exists(&account)
        .await?
        .map(|found| found.devices)
        .unwrap_or_default();
    if let Some(device) = devices
        .into_iter()
        .find(|it| it.expires.is_some() && it.matches(&logout.password))
    {
        let host = system.accounts();
        // The revocation has its own task, because the page may close at once.
        let revoked =
            actix_rt::spawn(
                async move { device_passwords::revoke(&host, &account, &device.id).await },
            );
        revoked
            .await
            .unwrap_or(Ok(()))
            .map_err(crate::account::refusal)?;
    }
    Ok(LoggedOut.respond(&request, &system))
}
