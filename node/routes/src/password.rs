//! `/password/TOKEN`: the page of a one-time link, at which a user chooses a password. Viewing the page does not use the link up.

use actix_web::http::StatusCode;
use actix_web::http::header::{CACHE_CONTROL, HeaderValue, REFERRER_POLICY};
use actix_web::web::{Data, Form, Path};
use actix_web::{HttpRequest, HttpResponse};
use jid::BareJid;
use muster_actors::System;
use muster_proto::accounts::registration;
use muster_proto::audit;
use serde::{Deserialize, Serialize};

use super::forwarding::{HomePage, calling_site};
use super::invite::{APPS, starting};
use super::page::{escaped, html};
use super::state::Shared;
use muster_admin::password_links;
use muster_admin::sessions::SessionToken;
use muster_admin::users::Users;
use muster_config::Service;
use muster_http::listener::{self, HttpListener};

/// The form that the user submits.
#[derive(Deserialize)]
pub(super) struct PasswordForm {
    password: String,
}

/// The state of a link.
#[derive(Serialize, Deserialize)]
pub(super) enum View {
    Form,
    /// The reason why the password is not acceptable.
    Refused(String),
    Unconfirmed,
    Done,
    Invalid,
    Unavailable,
}

impl HomePage for View {
    fn account(request: &HttpRequest, _: &System, _: &str) -> Option<BareJid> {
        Some(SessionToken::parse(request.match_info().get("token")?)?.account)
    }

    fn render(self, request: &HttpRequest, system: &System, listener: &HttpListener) -> HttpResponse {
        let Some(account) = Self::account(request, system, "") else { return invalid() };
        match self {
            Self::Form => form(system, &account, StatusCode::OK, ""),
            Self::Refused(problem) => form(system, &account, StatusCode::BAD_REQUEST, &problem),
            Self::Unconfirmed => {
                let problem = "The server could not confirm the change. Please try again. \
                               If this link is then no longer valid, try to log in with the new password.";
                form(system, &account, StatusCode::SERVICE_UNAVAILABLE, problem)
            }
            Self::Done => done(request, system, listener, &account),
            Self::Invalid => invalid(),
            Self::Unavailable => respond(
                StatusCode::SERVICE_UNAVAILABLE,
                "<h1>The link cannot be checked</h1>\n<p>The database is unavailable. Please try again later.</p>\n",
            ),
        }
    }
}

/// The page with the form.
pub(super) async fn page(request: HttpRequest, shared: Data<Shared>, text: Path<String>) -> HttpResponse {
    let Some(system) = shared.system() else { return starting() };
    find(&system, &text).await.err().unwrap_or(View::Form).respond(&request, &system)
}

/// Sets the password.
pub(super) async fn set(
    request: HttpRequest,
    shared: Data<Shared>,
    text: Path<String>,
    filled: Form<PasswordForm>,
) -> HttpResponse {
    let Some(system) = shared.system() else { return starting() };
    let token = match find(&system, &text).await {
        Ok(token) => token,
        Err(view) => return view.respond(&request, &system),
    };
    if let Err(error) = registration::check(&filled.password, chars_min(&system, &token.account)) {
        return View::Refused(error.text.as_deref().unwrap_or_default().into()).respond(&request, &system);
    }
    let (users, from) = (Users::of_node(&system), calling_site(&request));
    // The change has its own task. Otherwise a client that disconnects could stop it halfway, before the audit log.
    let change = actix_rt::spawn(async move {
        let outcome = password_links::redeem(&users, &token, &filled.password).await;
        let (account, confirmed) = (&token.account, matches!(outcome, Ok(true)));
        audit!(shared.options(), from, "password link", %account, confirmed, "use of a password link");
        outcome
    });
    let view = match change.await {
        Ok(Ok(true)) => View::Done,
        Ok(Ok(false)) => View::Invalid,
        Ok(Err(_)) | Err(_) => View::Unconfirmed,
    };
    view.respond(&request, &system)
}

/// The token of a valid link, or the page that explains the refusal.
async fn find(system: &System, text: &str) -> Result<SessionToken, View> {
    let is_hosted = |token: &SessionToken| system.options().domain(token.account.domain().as_str()).is_some();
    let token = SessionToken::parse(text).filter(is_hosted).ok_or(View::Invalid)?;
    let is_valid = password_links::is_valid(&system.accounts(), &token, muster_actors::now()).await;
    is_valid.map_err(|_| View::Unavailable)?.then_some(token).ok_or(View::Invalid)
}

fn chars_min(system: &System, account: &BareJid) -> usize {
    system.options().domain(account.domain().as_str()).map_or(0, |domain| domain.password_chars_min)
}

fn form(system: &System, account: &BareJid, status: StatusCode, problem: &str) -> HttpResponse {
    let (chars_min, account, problem) =
        (chars_min(system, account), escaped(account.as_str()), escaped(problem));
    let body = format!(
        "<h1>Choose a password</h1>\n<p class=\"lead\">The new password logs out all devices of this account.</p>\n\
         <p class=\"problem\" role=\"alert\">{problem}</p>\n<form method=\"post\">\n\
         <label for=\"address\">Address</label>\n\
         <input id=\"address\" value=\"{account}\" readonly autocomplete=\"username\">\n\
         <label for=\"password\">New password ({chars_min} characters or more)</label>\n\
         <input id=\"password\" name=\"password\" type=\"password\" minlength=\"{chars_min}\" required autofocus \
         autocomplete=\"new-password\">\n<button>Set the password</button>\n</form>\n"
    );
    respond(status, &body)
}

fn done(request: &HttpRequest, system: &System, listener: &HttpListener, account: &BareJid) -> HttpResponse {
    let origin = match listener.serves(Service::Dashboard) {
        true => Some(String::new()),
        false => {
            let host = listener::host_name(listener::host(request.head())).filter(|host| !host.contains(':'));
            host.zip(listener.dashboard_port).map(|(host, port)| format!("https://{host}:{port}"))
        }
    };
    // Administrators should log in at their home.
    let has_link = system.options().has_role(account) && system.options().foreign_home(account).is_none();
    let link = |origin| format!(" <a class=\"button\" href=\"{origin}/admin\">Open the dashboard</a>");
    let dashboard = origin.filter(|_| has_link).map(link).unwrap_or_default();
    let body = format!(
        "<h1>Your password is set</h1>\n<p class=\"lead\">Log in as <b>{}</b>.</p>\n\
         <p><a class=\"button\" href=\"/chat\">Chat in this browser</a>{dashboard}</p>\n{APPS}",
        escaped(account.as_str())
    );
    respond(StatusCode::OK, &body)
}

fn invalid() -> HttpResponse {
    let body = "<h1>This link is not valid</h1>\n<p>It was used or replaced, or it is too old. \
                Please ask an administrator for a new one.</p>\n\
                <p>On the server, <code>muster user reset-link ADDRESS</code> creates a new link.</p>\n";
    respond(StatusCode::NOT_FOUND, body)
}

/// A page whose URL is a secret. Browsers must neither store it nor tell other sites about it.
fn respond(status: StatusCode, body: &str) -> HttpResponse {
    let mut response = html("Password", body);
    *response.status_mut() = status;
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response.headers_mut().insert(REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
    response
}
