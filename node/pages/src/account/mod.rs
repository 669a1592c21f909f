//! `/account`: the page on which a user manages the main password and device passwords, and
//! downloads their data.
//!
//! Its sessions are stored like those of the dashboard, but do not open it. Only the main password
//! and single sign-on begin one.

pub mod export;
#[cfg(test)]
mod tests;
mod view;

use std::net::IpAddr;

use actix_web::body::BoxBody;
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::header::USER_AGENT;
use actix_web::http::{Method, StatusCode};
use actix_web::middleware::{Next, from_fn};
use actix_web::web::{self, Data, Form, Query, ServiceConfig};
use actix_web::{Error, HttpMessage, HttpRequest, HttpResponse, ResponseError};
use jid::BareJid;
use muster_accounts::users::Users;
use muster_accounts::{account_rates, own_account};
use muster_actors::diagnostics::LoginAttempt;
use muster_actors::{System, now};
use muster_api::ApiError;
use muster_api::cookies::host_cookie;
use muster_api::forwarding::{calling_site, read_body};
use muster_api::reply::session_of;
use muster_api::sessions::{SESSION_SECONDS, SessionToken, Validity};
use muster_api::state::Shared;
use muster_http::listener::{self, HttpListener};
use muster_proto::accounts::{AccountError, device_passwords};
use muster_proto::audit;
use muster_proto::sasl::Credentials;
use muster_proto::sasl::device_passwords::{NAME_CHARS_MAX, has_form};
use muster_proto::site::SiteId;
use muster_proto::store::StoreError;
use serde::{Deserialize, Serialize};

use self::view::{Device, Notice, Overview, Typed};
use super::home_page::{HomePage, at_home};
use super::language::Language;
use super::page::{starting, unavailable};
use super::password;
use super::sso::{self, DomainQuery, is_same_secret, redirect};
use super::submission::{Submission, Submitted};
use crate::Pages;

/// The path of the page.
pub(super) const PATH: &str = "/account";
const COOKIE: &str = "muster-account";

pub(super) fn routes(app: &mut ServiceConfig) {
    app.route(PATH, at_home::<View>(super::page::route().to(page)));
    let forms = at_home::<View>(web::post().to(submit));
    app.route(PATH, forms.wrap(from_fn(keep_typed)));
    app.service(web::redirect(format!("{PATH}/"), PATH));
}

/// Keeps the typed names of a request for its page, whose other data can come from another site.
async fn keep_typed(
    mut request: ServiceRequest,
    next: Next<BoxBody>,
) -> Result<ServiceResponse<BoxBody>, Error> {
    let body = read_body(&mut request).await?;
    let typed: Typed = serde_urlencoded::from_str(&body).unwrap_or_default();
    request.extensions_mut().insert(typed);

    next.call(request).await
}

/// The result of a request.
#[derive(Serialize, Deserialize)]
enum View {
    Login(Notice),
    Account(Overview, Notice),
    /// The user may download their data now.
    Export,
    /// The token of the new session.
    LoggedIn(String),
    LoggedOut,
}

impl HomePage for View {
    /// The account that a request logs in to, or else that of its session.
    fn account(request: &HttpRequest, system: &System, body: &str) -> Option<BareJid> {
        let field =
            |name: &str| url::form_urlencoded::parse(body.as_bytes()).find(|(key, _)| key == name);
        let Some((_, name)) = field("jid") else {
            return Some(token(request, request.app_data::<Data<HttpListener>>()?)?.account);
        };
        let query = Query::<DomainQuery>::from_query(request.query_string()).ok()?;
        named_account(request, system, query.domain.as_deref(), name.trim())
    }

    fn cookie(request: &HttpRequest, account: &BareJid) -> Option<String> {
        let listener = request.app_data::<Data<HttpListener>>()?;
        let token = token(request, listener).filter(|token| token.account == *account)?;
        Some(
            host_cookie(listener, COOKIE, token.to_string(), 0)
                .stripped()
                .to_string(),
        )
    }

    fn is_allowed(&self, request: &HttpRequest, account: &BareJid) -> bool {
        let is_own_form =
            request.method() == Method::POST && !listener::is_cross_origin(request.head());
        let has_session = Self::cookie(request, account).is_some();
        match self {
            Self::Login(_) => true,
            Self::Account(..) => has_session,
            Self::LoggedIn(token) => is_own_form && session_of(account, token).is_ok(),
            Self::LoggedOut | Self::Export => is_own_form && has_session,
        }
    }

    fn render(
        self,
        request: &HttpRequest,
        system: &System,
        listener: &HttpListener,
    ) -> HttpResponse {
        let language = Language::of(request);
        let typed: Typed = request.extensions().get().cloned().unwrap_or_default();
        let login = |notice| {
            let domain = Query::<DomainQuery>::from_query(request.query_string())
                .ok()
                .and_then(|it| it.0.domain);
            view::login(
                language,
                &sso::domains_with_provider(request, system, domain.as_deref()),
                &notice,
                &typed,
            )
        };
        match (self, token(request, listener)) {
            (Self::Login(notice), _) => login(notice),
            (Self::LoggedIn(token), _) => open(listener, token),
            (Self::Account(overview, notice), Some(token)) => view::account(
                language,
                &token,
                &overview,
                password::chars_min(system, &token.account),
                &notice,
                &typed,
            ),
            (Self::Export, Some(token)) => {
                let shared = request.app_data::<Data<Shared>>();
                let Some((shared, pages)) = shared.zip(request.app_data::<Data<Pages>>()) else {
                    return starting(request);
                };
                let download = export::download(shared.clone(), pages, system.clone(), token);
                download.unwrap_or_else(|error| unavailable(request, &error))
            }
            (Self::LoggedOut, Some(token)) => {
                let url = sso::page_url(system, PATH, token.account.domain().as_str());
                redirect(&url, host_cookie(listener, COOKIE, String::new(), 0))
            }
            (_, None) => login(Notice::None),
        }
    }
}

/// The account with the address or the user name that a user has typed.
fn named_account(
    request: &HttpRequest,
    system: &System,
    domain: Option<&str>,
    name: &str,
) -> Option<BareJid> {
    match sso::page_domains(request, system, domain)
        .first()
        .filter(|_| !name.contains('@'))
    {
        Some(domain) => BareJid::of(name, domain).ok(),
        None => BareJid::strict(name).ok(),
    }
}

/// The token in the cookie of a request.
fn token(request: &HttpRequest, listener: &HttpListener) -> Option<SessionToken> {
    let cookie = muster_api::cookies::read_cookie(
        request,
        host_cookie(listener, COOKIE, String::new(), 0).name(),
    )?;
    SessionToken::parse(cookie.value()).map(SessionToken::for_account_page)
}

/// A submitted form.
#[derive(Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "lowercase")]
enum Action {
    Login {
        jid: String,
        password: String,
    },
    Create {
        csrf: String,
        name: String,
    },
    Revoke {
        csrf: String,
        id: String,
    },
    Password {
        csrf: String,
        current: String,
        password: String,
    },
    Export {
        csrf: String,
    },
    Logout {
        csrf: String,
    },
}

/// A request for the page.
struct Visit {
    request: HttpRequest,
    shared: Data<Shared>,
    listener: Data<HttpListener>,
    system: System,
    /// The domain that the query names.
    domain: Option<String>,
}

/// The address of the client, if its connection is encrypted or does not leave this machine.
pub(super) fn confidential_peer(request: &HttpRequest, listener: &HttpListener) -> Option<IpAddr> {
    request
        .peer_addr()
        .map(|peer| peer.ip())
        .filter(|peer| listener.is_secure || peer.is_loopback())
}

/// A login with a password on this page, for the login history.
fn attempt<'a>(
    request: &'a HttpRequest,
    account: &'a BareJid,
    address: IpAddr,
) -> LoginAttempt<'a> {
    let client = listener::header_text(request.headers(), USER_AGENT);
    LoginAttempt {
        account,
        address,
        transport: "account page",
        mechanism: "password",
        client,
    }
}

/// The credentials of the account, if this session of the account page is valid.
async fn credentials_of_session(
    shared: &Shared,
    system: &System,
    token: &SessionToken,
) -> Result<Option<Credentials>, ApiError> {
    // The account is read first. So a password that changes after the check of the session
    // also stops the change.
    let found = system
        .providers()
        .exists(&token.account)
        .await
        .map_err(store_failed)?;
    let validity = shared
        .sessions
        .check(system.providers(), token, now())
        .await
        .map_err(store_failed)?;
    let is_active = system
        .options()
        .unavailability(token.account.domain().as_str())
        .is_none();
    Ok(found.filter(|_| validity != Validity::Ended && is_active))
}

/// Begins the session of an authenticated user, and returns its token.
pub(super) async fn begin_session(
    shared: &Shared,
    attempt: &LoginAttempt<'_>,
    found: &Credentials,
    site: Option<SiteId>,
) -> Result<String, ApiError> {
    let system = shared.system().ok_or_else(ApiError::starting)?;
    let token = SessionToken::new(attempt.account.clone()).for_account_page();
    shared
        .sessions
        .begin(&*system.storage(), &token, found, now())
        .await
        .map_err(store_failed)?;
    muster_accounts::web_logins::record_success(&system, attempt, site);
    Ok(token.to_string())
}

/// Opens the page with the token of a new session.
pub(super) fn open(listener: &HttpListener, token: String) -> HttpResponse {
    redirect(PATH, host_cookie(listener, COOKIE, token, SESSION_SECONDS))
}

async fn page(
    request: HttpRequest,
    shared: Data<Shared>,
    listener: Data<HttpListener>,
    query: Query<DomainQuery>,
) -> HttpResponse {
    let Some(system) = shared.system() else {
        return starting(&request);
    };
    let visit = Visit {
        request,
        shared,
        listener,
        system,
        domain: query.into_inner().domain,
    };
    visit
        .show(Notice::None)
        .await
        .respond(&visit.request, &visit.system)
}

async fn submit(
    request: HttpRequest,
    (shared, listener): (Data<Shared>, Data<HttpListener>),
    query: Query<DomainQuery>,
    form: Form<Submitted<Action>>,
) -> HttpResponse {
    let Some(system) = shared.system() else {
        return starting(&request);
    };
    let visit = Visit {
        request,
        shared,
        listener,
        system,
        domain: query.into_inner().domain,
    };
    // A change has its own task. Otherwise a client that disconnects could stop it halfway,
    // before the audit log.
    let change = actix_rt::spawn(async move {
        let view = match visit.perform_once(form.into_inner()).await {
            Ok(view) => view,
            Err(error) => visit.show(problem(&error)).await,
        };
        view.respond(&visit.request, &visit.system)
    });
    change
        .await
        .unwrap_or_else(|_| HttpResponse::InternalServerError().finish())
}

impl Visit {
    /// The session of this browser with its account.
    async fn session(&self) -> Result<Option<(SessionToken, Credentials)>, ApiError> {
        let Some(token) = token(&self.request, &self.listener) else {
            return Ok(None);
        };
        let found = credentials_of_session(&self.shared, &self.system, &token).await?;
        Ok(found.map(|found| (token, found)))
    }

    async fn show(&self, notice: Notice) -> View {
        match self.session().await {
            Ok(Some((token, found))) => {
                let has_local_password =
                    own_account::has_local_password(&self.system.options(), &token.account, &found);
                let valid = found
                    .devices
                    .into_iter()
                    .filter(|device| device.is_valid(now()));
                let devices = valid.map(|it| Device {
                    id: it.id,
                    name: it.name,
                    created: it.created,
                    expires: it.expires,
                });
                View::Account(
                    Overview {
                        devices: devices.collect(),
                        has_local_password,
                    },
                    notice,
                )
            }
            Ok(None) => View::Login(notice),
            Err(error) => View::Login(problem(&error)),
        }
    }

    async fn perform_once(&self, form: Submitted<Action>) -> Result<View, ApiError> {
        let submission = Submission::of(&self.request, &self.system, &form);
        let action = form.fields;

        // Each login and each download must count towards its limit.
        let (Action::Create { csrf, .. }
        | Action::Revoke { csrf, .. }
        | Action::Password { csrf, .. }
        | Action::Logout { csrf }) = &action
        else {
            return self.perform(action).await;
        };
        if self.authorize(csrf).await.is_ok() {
            return submission.once(self.perform(action)).await;
        }

        // Without its session, the browser may only learn that its own request has ended it.
        match submission.earlier_result().await {
            Some(view @ (View::Login(Notice::PasswordChanged) | View::LoggedOut)) => Ok(view),
            _ => self.perform(action).await,
        }
    }

    async fn perform(&self, action: Action) -> Result<View, ApiError> {
        // Another web site must not submit a form, also not the login to an account of its choice.
        if listener::is_cross_origin(self.request.head()) {
            return Err(foreign_request());
        }
        let host = self.system.accounts();
        let sessions = &self.shared.sessions;
        match action {
            Action::Login { jid, password } => self.log_in(jid.trim(), &password).await,
            Action::Create { csrf, name } => {
                let (token, found) = self.authorize(&csrf).await?;
                self.require_trusted_site(&token.account)?;
                let name = check_name(name.trim(), &found)?;
                let password = host
                    .create_device_password(&token.account, &found, name.clone(), None)
                    .await;
                self.audit(
                    &token.account,
                    "creation of a device password",
                    password.is_ok(),
                );
                Ok(self
                    .show(Notice::Created {
                        name,
                        password: password.map_err(refusal)?,
                    })
                    .await)
            }
            Action::Revoke { csrf, id } => {
                let (token, found) = self.authorize(&csrf).await?;
                let device = found.devices.into_iter().find(|device| device.id == id);
                let device = device.ok_or_else(|| {
                    ApiError::not_found("This device password was revoked already.")
                })?;
                let outcome = device_passwords::revoke(&host, &token.account, &id).await;
                self.audit(
                    &token.account,
                    "revocation of a device password",
                    outcome.is_ok(),
                );
                outcome.map_err(refusal)?;
                Ok(self.show(Notice::Revoked(device.name)).await)
            }
            Action::Password {
                csrf,
                current,
                password,
            } => {
                let (token, found) = self.authorize(&csrf).await?;
                self.change_password(&token.account, &found, &current, &password)
                    .await
            }
            Action::Export { csrf } => {
                let (token, _) = self.authorize(&csrf).await?;
                if !account_rates::count_export(&host, &token.account)
                    .await
                    .map_err(store_failed)?
                {
                    let text =
                        "You have downloaded your data too often. Please try again in four hours.";
                    return Err(ApiError::new(StatusCode::TOO_MANY_REQUESTS, text));
                }
                self.audit(&token.account, "export of its data", true);
                Ok(View::Export)
            }
            Action::Logout { csrf } => {
                let (token, _) = self.authorize(&csrf).await?;
                sessions
                    .end(&*self.system.storage(), &token)
                    .await
                    .map_err(store_failed)?;
                Ok(View::LoggedOut)
            }
        }
    }

    async fn authorize(&self, csrf: &str) -> Result<(SessionToken, Credentials), ApiError> {
        let (token, found) = self.session().await?.ok_or_else(session_ended)?;
        is_same_secret(&token.csrf(), csrf)
            .then_some((token, found))
            .ok_or_else(foreign_request)
    }

    /// Refuses a branch that would get a new password of an account with a role.
    fn require_trusted_site(&self, account: &BareJid) -> Result<(), ApiError> {
        let options = self.system.options();
        match calling_site(&self.request)
            .filter(|site| !options.trusts(*site) && options.has_role(account))
        {
            Some(branch) => Err(ApiError::new(
                StatusCode::FORBIDDEN,
                options.site_refusal(branch),
            )),
            None => Ok(()),
        }
    }

    /// The address of the client, if it may send passwords.
    fn confidential_peer(&self) -> Result<IpAddr, ApiError> {
        let refusal = || {
            ApiError::new(
                StatusCode::FORBIDDEN,
                "This page accepts passwords only over TLS.",
            )
        };
        confidential_peer(&self.request, &self.listener).ok_or_else(refusal)
    }

    /// Sets a new main password, which also ends this session. `found` are the
    /// credentials of the session.
    async fn change_password(
        &self,
        account: &BareJid,
        found: &Credentials,
        current: &str,
        new: &str,
    ) -> Result<View, ApiError> {
        let peer = self.confidential_peer()?;
        let options = self.system.options();
        self.require_trusted_site(account)?;
        if !own_account::has_local_password(&options, account, found) {
            return Err(refusal(AccountError::ReadOnly));
        }
        if options.roles.totp_required && options.has_role(account) {
            let text = "This change needs a one-time code. Please use the dashboard.";
            return Err(ApiError::new(StatusCode::FORBIDDEN, text));
        }
        password::check(&self.system, account, new).map_err(ApiError::bad_request)?;

        // A wrong password counts as a failed login, so a stolen session cannot
        // test passwords faster.
        let attempt = attempt(&self.request, account, peer);
        let checked = muster_accounts::routes::sessions::authenticate(
            &self.system,
            &attempt,
            current,
            calling_site(&self.request),
        )
        .await;
        checked.map_err(|error| match error.status_code() {
            StatusCode::UNAUTHORIZED => {
                ApiError::new(StatusCode::FORBIDDEN, "The current password is wrong.")
            }
            _ => error,
        })?;

        let outcome =
            own_account::change_password(&Users::of_node(&self.system), account, found, new).await;
        self.audit(account, "change of the password", outcome.is_ok());
        outcome.map_err(refusal)?;
        Ok(View::Login(Notice::PasswordChanged))
    }

    async fn log_in(&self, name: &str, password: &str) -> Result<View, ApiError> {
        let peer = self.confidential_peer()?;
        if has_form(password) {
            let text = "A device password cannot open this page. Use your main password or single sign-on.";
            return Err(ApiError::new(StatusCode::UNAUTHORIZED, text));
        }
        let account = named_account(&self.request, &self.system, self.domain.as_deref(), name);
        let account =
            account.ok_or_else(|| ApiError::bad_request("This is not a chat address."))?;
        let attempt = attempt(&self.request, &account, peer);
        let site = calling_site(&self.request);
        let found =
            muster_accounts::routes::sessions::authenticate(&self.system, &attempt, password, site)
                .await?;
        begin_session(&self.shared, &attempt, &found, site)
            .await
            .map(View::LoggedIn)
    }

    fn audit(&self, account: &BareJid, change: &str, confirmed: bool) {
        let peer = self
            .request
            .peer_addr()
            .map(|peer| tracing::field::display(peer.ip()));
        let site = calling_site(&self.request);
        audit!(self.system.options(), site, "account page session", %account, change, confirmed, peer, "change of an account");
    }
}

/// A name must be unique. So a reload of the page does not create a second password.
fn check_name(name: &str, found: &Credentials) -> Result<String, ApiError> {
    if name.is_empty() || name.chars().count() > NAME_CHARS_MAX || name.contains(char::is_control) {
        return Err(ApiError::bad_request(format!(
            "Please give the device a name of 1 to {NAME_CHARS_MAX} characters."
        )));
    }
    if found
        .devices
        .iter()
        .any(|device| device.name == name && device.expires.is_none())
    {
        let text =
            "A device of this name has a password already. Revoke it, or choose another name.";
        return Err(ApiError::new(StatusCode::CONFLICT, text));
    }
    Ok(name.to_owned())
}

fn foreign_request() -> ApiError {
    ApiError::new(
        StatusCode::FORBIDDEN,
        "The form did not come from this page. Please try again.",
    )
}

fn session_ended() -> ApiError {
    ApiError::new(
        StatusCode::UNAUTHORIZED,
        "Your session has ended. Please log in again.",
    )
}

/// The error of the store can name internal hosts, so the user does not get it.
fn store_failed(_: StoreError) -> ApiError {
    ApiError::unavailable("The database is unavailable. Please try again later.")
}

fn problem(error: &ApiError) -> Notice {
    Notice::Problem(error.status_code().as_u16(), error.to_string())
}

/// The error of a page for a failed change of an account.
pub(crate) fn refusal(error: AccountError) -> ApiError {
    let status = match error {
        AccountError::TooManyDevices(_) => StatusCode::CONFLICT,
        AccountError::Unknown => StatusCode::UNAUTHORIZED,
        AccountError::ReadOnly => StatusCode::CONFLICT,
        AccountError::Store(_) => {
            return ApiError::unavailable(
                "This change may or may not be saved. Please try again later.",
            );
        }
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    ApiError::new(status, error.to_string())
}
