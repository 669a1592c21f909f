//! `/password/TOKEN`: the page of a one-time link, at which a user chooses a password. Viewing the
//! page does not use the link up.

use actix_web::http::StatusCode;
use actix_web::http::header::{HeaderValue, REFERRER_POLICY};
use actix_web::web::{Data, Form, Path};
use actix_web::{HttpRequest, HttpResponse};
use jid::BareJid;
use maud::{Html, html};
use muster_accounts::users::Users;
use muster_accounts::{password_links, totp};
use muster_actors::System;
use muster_api::forwarding::calling_site;
use muster_api::sessions::SessionToken;
use muster_api::state::Shared;
use muster_config::Service;
use muster_http::listener::{self, HttpListener};
use muster_proto::accounts::registration;
use muster_proto::site::SiteId;
use muster_proto::{audit, sasl};
use serde::{Deserialize, Serialize};

use super::home_page::HomePage;
use super::invite::apps;
use super::language::Language;
use super::page::{alert, bold, private, starting};
use super::submission::{self, Submission, Submitted};

/// The form that the user submits.
#[derive(Serialize, Deserialize)]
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
    /// As `Done`, with the token of a link for the enrolment of one-time codes.
    MayEnrol(String),
}

impl HomePage for View {
    fn account(request: &HttpRequest, _: &System, _: &str) -> Option<BareJid> {
        Some(SessionToken::parse(request.match_info().get("token")?)?.account)
    }

    fn render(
        self,
        request: &HttpRequest,
        system: &System,
        listener: &HttpListener,
    ) -> HttpResponse {
        let language = Language::of(request);
        let Some(account) = Self::account(request, system, "") else {
            return invalid(language);
        };
        match self {
            Self::Form => form(language, system, &account, StatusCode::OK, None),
            Self::Refused(problem) => form(
                language,
                system,
                &account,
                StatusCode::BAD_REQUEST,
                Some(&problem),
            ),
            Self::Unconfirmed => {
                let problem = "The server could not confirm the change. Please try again. \
                               If this link is then no longer valid, try to log in with the new password.";
                form(
                    language,
                    system,
                    &account,
                    StatusCode::SERVICE_UNAVAILABLE,
                    Some(problem),
                )
            }
            Self::Done => done(request, system, listener, &account, "/admin"),
            Self::MayEnrol(token) => match SessionToken::parse(&token) {
                Some(token) => done(
                    request,
                    system,
                    listener,
                    &account,
                    &totp::enrolment_path(&token),
                ),
                None => invalid(language),
            },
            Self::Invalid => invalid(language),
            Self::Unavailable => {
                let body = html! {
                    h1 { (language.text("The link cannot be checked")) }
                    (alert(language, "The database is unavailable. Please try again later."))
                };
                respond(language, StatusCode::SERVICE_UNAVAILABLE, &body)
            }
        }
    }
}

/// The page with the form.
pub(super) async fn page(
    request: HttpRequest,
    shared: Data<Shared>,
    text: Path<String>,
) -> HttpResponse {
    let Some(system) = shared.system() else {
        return starting(&request);
    };
    find(&system, &text)
        .await
        .err()
        .unwrap_or(View::Form)
        .respond(&request, &system)
}

/// Sets the password.
pub(super) async fn set(
    request: HttpRequest,
    shared: Data<Shared>,
    text: Path<String>,
    form: Form<Submitted<PasswordForm>>,
) -> HttpResponse {
    let Some(system) = shared.system() else {
        return starting(&request);
    };
    let submission = Submission::of(&request, &system, &form);
    let token = match find(&system, &text).await {
        Ok(token) => token,
        Err(view) => {
            let view = submission.earlier_result().await.unwrap_or(view);
            return view.respond(&request, &system);
        }
    };
    if let Err(problem) = check(&system, &token.account, &form.fields.password) {
        return View::Refused(problem).respond(&request, &system);
    }

    // The change has its own task. Otherwise a client that disconnects could stop it halfway,
    // before the audit log.
    let (node, from) = (system.clone(), calling_site(&request));
    let change = actix_rt::spawn(async move {
        let change = redeem(&node, &token, &form.fields.password, from);
        submission.once(change).await
    });
    let (Ok(view) | Err(view)) = change.await.unwrap_or(Err(View::Unconfirmed));
    view.respond(&request, &system)
}

/// Uses a link up. `from` has passed the request on.
async fn redeem(
    system: &System,
    token: &SessionToken,
    password: &str,
    from: Option<SiteId>,
) -> Result<View, View> {
    let outcome = password_links::redeem(&Users::of_node(system), token, password).await;
    let account = &token.account;
    let confirmed = matches!(outcome, Ok(true));
    audit!(system.options(), from, "password link", %account, confirmed, "use of a password link");

    match outcome {
        Ok(true) => Ok(after_change(system, account.clone()).await),
        Ok(false) => Err(View::Invalid),
        Err(_) => Err(View::Unconfirmed),
    }
}

/// The page after a change. The link has proved more than a password does, so an administrator
/// may now enrol.
async fn after_change(system: &System, account: BareJid) -> View {
    let options = system.options();
    if !options.roles.totp_required || !options.has_role(&account) {
        return View::Done;
    }

    // After a failure, the login tells the user how to get another link.
    let invited = totp::invite(&Users::of_node(system), account).await;
    invited.map_or(View::Done, |(token, _)| View::MayEnrol(token.to_string()))
}

/// The token of a valid link, or the page that explains the refusal.
async fn find(system: &System, text: &str) -> Result<SessionToken, View> {
    let is_hosted = |token: &SessionToken| {
        system
            .options()
            .domain(token.account.domain().as_str())
            .is_some()
    };
    let token = SessionToken::parse(text)
        .filter(is_hosted)
        .ok_or(View::Invalid)?;
    let is_valid = password_links::is_valid(&system.accounts(), &token, muster_actors::now()).await;
    is_valid
        .map_err(|_| View::Unavailable)?
        .then_some(token)
        .ok_or(View::Invalid)
}

/// The number of characters that a new password of this account needs.
pub(super) fn chars_min(system: &System, account: &BareJid) -> usize {
    system
        .options()
        .domain(account.domain().as_str())
        .map_or(0, |domain| domain.password_chars_min)
}

/// Whether an account can have this password. The error is an English text for the user.
pub(super) fn check(system: &System, account: &BareJid, password: &str) -> Result<(), String> {
    if sasl::prepare(password).is_err() {
        return Err("This password is empty, or contains characters that are not allowed.".into());
    }
    registration::check(password, chars_min(system, account))
        .map_err(|error| error.text.unwrap_or_default())
}

/// The label and the field for a new password.
pub(super) fn new_password_field(language: Language, chars_min: usize, has_focus: bool) -> Html {
    html! {
        label for="password" {
            (language.format("New password ({count} characters or more)", &[("count", &chars_min)]))
        }
        input id="password" name="password" type="password" minlength=(chars_min) required
            autofocus[has_focus] autocomplete="new-password";
    }
}

fn form(
    language: Language,
    system: &System,
    account: &BareJid,
    status: StatusCode,
    problem: Option<&str>,
) -> HttpResponse {
    let body = html! {
        h1 { (language.text("Choose a password")) }
        p class="lead" { (language.text("The new password logs out all devices of this account.")) }
        @if let Some(problem) = problem { (alert(language, problem)) }
        form method="post" {
            (submission::id_field())
            label for="address" { (language.text("Address")) }
            input id="address" value=(account.as_str()) readonly autocomplete="username";
            (new_password_field(language, chars_min(system, account), true))
            button { (language.text("Set the password")) }
        }
    };
    respond(language, status, &body)
}

fn done(
    request: &HttpRequest,
    system: &System,
    listener: &HttpListener,
    account: &BareJid,
    dashboard_path: &str,
) -> HttpResponse {
    let origin = if listener.serves(Service::Dashboard) {
        Some(String::new())
    } else {
        let host =
            listener::host_name(listener::host(request.head())).filter(|host| !host.contains(':'));
        host.zip(listener.dashboard_port)
            .map(|(host, port)| format!("https://{host}:{port}"))
    };
    // Administrators should log in at their home.
    let has_link =
        system.options().has_role(account) && system.options().foreign_home(account).is_none();
    let language = Language::of(request);
    let chat = super::chat::path_for(account);
    let address = bold(account.as_str());

    let body = html! {
        h1 { (language.text("Your password is set")) }
        p class="lead" { (language.format("Log in as {address}.", &[("address", &address)])) }
        p {
            a class="button" href=(chat) { (language.text("Chat in this browser")) }
            @if let Some(origin) = origin.filter(|_| has_link) {
                " "
                a class="button" href={ (origin) (dashboard_path) } {
                    (language.text("Open the dashboard"))
                }
            }
        }
        (apps())
    };
    respond(language, StatusCode::OK, &body)
}

fn invalid(language: Language) -> HttpResponse {
    let command = html! { code { "muster user reset-link ADDRESS" } };
    let body = html! {
        h1 { (language.text("This link is not valid")) }
        p {
            (language.text(
                "It was used or replaced, or it is too old. \
                 Please ask an administrator for a new one."
            ))
        }
        p {
            (language.format(
                "On the server, {command} creates a new link.",
                &[("command", &command)],
            ))
        }
    };
    respond(language, StatusCode::NOT_FOUND, &body)
}

/// A page whose URL is a secret, so the browser sends no referrer at all.
fn respond(language: Language, status: StatusCode, body: &Html) -> HttpResponse {
    let mut response = private(language, language.text("Password"), status, body);
    response
        .headers_mut()
        .insert(REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
    response
}
