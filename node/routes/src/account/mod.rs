//! `/account`: the page on which a user creates, lists and revokes device passwords.
//!
//! Its sessions are stored like those of the dashboard, but do not open it. Only the main password and single sign-on begin one.

#[cfg(test)]
mod tests;
mod view;

use std::net::IpAddr;

use actix_web::http::header::USER_AGENT;
use actix_web::http::{Method, StatusCode};
use actix_web::web::{self, Data, Form, Query, ServiceConfig};
use actix_web::{HttpRequest, HttpResponse, ResponseError};
use jid::BareJid;
use muster_actors::diagnostics::{LoginAttempt, LoginResult};
use muster_actors::{System, now};
use muster_proto::accounts::{AccountError, device_passwords};
use muster_proto::audit;
use muster_proto::sasl::Credentials;
use muster_proto::sasl::device_passwords::{NAME_CHARS_MAX, has_form};
use serde::{Deserialize, Serialize};

use self::view::{Device, Notice};
use super::api::{self, ApiError};
use super::forwarding::{HomePage, at_home, calling_site};
use super::reply::session_of;
use super::sso::{self, DomainQuery, host_cookie, is_same_secret, redirect};
use super::state::Shared;
use muster_admin::sessions::{SESSION_SECONDS, SessionToken, Validity};
use muster_http::listener::{self, HttpListener};

/// The path of the page.
pub(super) const PATH: &str = "/account";
const COOKIE: &str = "muster-account";

pub(super) fn routes(app: &mut ServiceConfig) {
    app.route(PATH, at_home::<View>(super::page::route().to(page)));
    app.route(PATH, at_home::<View>(web::post().to(submit)));
    app.service(web::redirect(format!("{PATH}/"), PATH));
}

/// The result of a request.
#[derive(Serialize, Deserialize)]
enum View {
    Login(Notice),
    Devices(Vec<Device>, Notice),
    /// The token of the new session.
    LoggedIn(String),
    LoggedOut,
}

impl HomePage for View {
    /// The account that a request logs in to, or else that of its session.
    fn account(request: &HttpRequest, system: &System, body: &str) -> Option<BareJid> {
        let field = |name: &str| url::form_urlencoded::parse(body.as_bytes()).find(|(key, _)| key == name);
        let Some((_, name)) = field("jid") else {
            return Some(token(request, request.app_data::<Data<HttpListener>>()?)?.account);
        };
        let query = Query::<DomainQuery>::from_query(request.query_string()).ok()?;
        named_account(request, system, query.domain.as_deref(), name.trim())
    }

    fn cookie(request: &HttpRequest, account: &BareJid) -> Option<String> {
        let listener = request.app_data::<Data<HttpListener>>()?;
        let token = token(request, listener).filter(|token| token.account == *account)?;
        Some(host_cookie(listener, COOKIE, token.to_string(), 0).stripped().to_string())
    }

    fn is_allowed(&self, request: &HttpRequest, account: &BareJid) -> bool {
        let is_own_form = request.method() == Method::POST && !listener::is_cross_origin(request.head());
        let has_session = Self::cookie(request, account).is_some();
        match self {
            Self::Login(_) => true,
            Self::Devices(..) => has_session,
            Self::LoggedIn(token) => is_own_form && session_of(account, token).is_ok(),
            Self::LoggedOut => is_own_form && has_session,
        }
    }

    fn render(self, request: &HttpRequest, system: &System, listener: &HttpListener) -> HttpResponse {
        let login = |notice| {
            let domain =
                Query::<DomainQuery>::from_query(request.query_string()).ok().and_then(|it| it.0.domain);
            view::login(&sso::domains_with_provider(request, system, domain.as_deref()), &notice)
        };
        match (self, token(request, listener)) {
            (Self::Login(notice), _) => login(notice),
            (Self::LoggedIn(token), _) => open(listener, token),
            (Self::Devices(devices, notice), Some(token)) => view::devices(&token, &devices, &notice),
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
    match sso::page_domains(request, system, domain).first().filter(|_| !name.contains('@')) {
        Some(domain) => BareJid::of(name, domain).ok(),
        None => BareJid::strict(name).ok(),
    }
}

/// The token in the cookie of a request.
fn token(request: &HttpRequest, listener: &HttpListener) -> Option<SessionToken> {
    let cookie = sso::read_cookie(request, host_cookie(listener, COOKIE, String::new(), 0).name())?;
    SessionToken::parse(cookie.value()).map(SessionToken::for_account_page)
}

/// A submitted form.
#[derive(Deserialize)]
#[serde(tag = "action", rename_all = "lowercase")]
enum Action {
    Login { jid: String, password: String },
    Create { csrf: String, name: String },
    Revoke { csrf: String, id: String },
    Logout { csrf: String },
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
    request.peer_addr().map(|peer| peer.ip()).filter(|peer| listener.is_secure || peer.is_loopback())
}

/// A login with a password on this page, for the login history.
fn attempt<'a>(request: &'a HttpRequest, account: &'a BareJid, address: IpAddr) -> LoginAttempt<'a> {
    let client = listener::header_text(request.headers(), USER_AGENT);
    LoginAttempt { account, address, transport: "account page", mechanism: "password", client }
}

/// The text of an error as a sentence.
pub(super) fn sentence(error: &ApiError) -> String {
    let text = error.to_string();
    let mut chars = text.trim_end_matches('.').chars();
    chars.next().into_iter().flat_map(char::to_uppercase).chain(chars).chain(['.']).collect()
}

/// Begins the session of an authenticated user, and returns its token.
pub(super) async fn begin_session(
    shared: &Shared,
    attempt: &LoginAttempt<'_>,
    found: &Credentials,
) -> Result<String, ApiError> {
    let system = shared.system().ok_or_else(ApiError::starting)?;
    let token = SessionToken::new(attempt.account.clone()).for_account_page();
    shared.admin.sessions.begin(&*system.storage(), &token, found, now()).await?;
    system.record_login(attempt, LoginResult::Succeeded);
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
    let Some(system) = shared.system() else { return super::invite::starting() };
    let visit = Visit { request, shared, listener, system, domain: query.into_inner().domain };
    visit.show(Notice::None).await.respond(&visit.request, &visit.system)
}

async fn submit(
    request: HttpRequest,
    (shared, listener): (Data<Shared>, Data<HttpListener>),
    query: Query<DomainQuery>,
    form: Form<Action>,
) -> HttpResponse {
    let Some(system) = shared.system() else { return super::invite::starting() };
    let visit = Visit { request, shared, listener, system, domain: query.into_inner().domain };
    // A change has its own task. Otherwise a client that disconnects could stop it halfway, before the audit log.
    let change = actix_rt::spawn(async move {
        let view = match visit.perform(form.into_inner()).await {
            Ok(view) => view,
            Err(error) => visit.show(Notice::Problem(error.status_code().as_u16(), sentence(&error))).await,
        };
        view.respond(&visit.request, &visit.system)
    });
    change.await.unwrap_or_else(|_| HttpResponse::InternalServerError().finish())
}

impl Visit {
    /// The session of this browser with its account.
    async fn session(&self) -> Result<Option<(SessionToken, Credentials)>, ApiError> {
        let Some(token) = token(&self.request, &self.listener) else { return Ok(None) };
        // The account is read first. So a password that changes after the check of the session also stops the change.
        let found = self.system.providers().exists(&token.account).await?;
        let validity = self.shared.admin.sessions.check(self.system.providers(), &token, now()).await?;
        let is_valid = validity != Validity::Ended
            && self.system.options().unavailability(token.account.domain().as_str()).is_none();
        Ok(found.filter(|_| is_valid).map(|found| (token, found)))
    }

    async fn show(&self, notice: Notice) -> View {
        match self.session().await {
            Ok(Some((_, found))) => {
                let valid = found.devices.into_iter().filter(|device| device.is_valid(now()));
                let devices = valid.map(|it| Device {
                    id: it.id,
                    name: it.name,
                    created: it.created,
                    expires: it.expires,
                });
                View::Devices(devices.collect(), notice)
            }
            Ok(None) => View::Login(notice),
            Err(_) => {
                let text = "The database is unavailable. Please try again later.";
                View::Login(Notice::Problem(StatusCode::SERVICE_UNAVAILABLE.as_u16(), text.into()))
            }
        }
    }

    async fn perform(&self, action: Action) -> Result<View, ApiError> {
        // Another web site must not submit a form, also not the login to an account of its choice.
        if listener::is_cross_origin(self.request.head()) {
            return Err(foreign_request());
        }
        let (host, sessions) = (self.system.accounts(), &self.shared.admin.sessions);
        match action {
            Action::Login { jid, password } => self.log_in(jid.trim(), &password).await,
            Action::Create { csrf, name } => {
                let (token, found) = self.authorize(&csrf).await?;
                let options = &*self.system.options();
                if let Some(branch) = calling_site(&self.request).filter(|site| !options.trusts(*site))
                    && options.has_role(&token.account)
                {
                    return Err(ApiError::new(StatusCode::FORBIDDEN, options.site_refusal(branch)));
                }
                let name = check_name(name.trim(), &found)?;
                let password = host.create_device_password(&token.account, &found, name.clone(), None).await;
                self.audit(&token.account, "creation of a device password", password.is_ok());
                Ok(self.show(Notice::Created { name, password: password? }).await)
            }
            Action::Revoke { csrf, id } => {
                let (token, found) = self.authorize(&csrf).await?;
                let device = found.devices.into_iter().find(|device| device.id == id);
                let device =
                    device.ok_or_else(|| ApiError::not_found("this device password was revoked already"))?;
                let outcome = device_passwords::revoke(&host, &token.account, &id).await;
                self.audit(&token.account, "revocation of a device password", outcome.is_ok());
                outcome?;
                Ok(self.show(Notice::Revoked(device.name)).await)
            }
            Action::Logout { csrf } => {
                let (token, _) = self.authorize(&csrf).await?;
                sessions.end(&*self.system.storage(), &token).await?;
                Ok(View::LoggedOut)
            }
        }
    }

    async fn authorize(&self, csrf: &str) -> Result<(SessionToken, Credentials), ApiError> {
        let ended = || ApiError::new(StatusCode::UNAUTHORIZED, "your session has ended; please log in again");
        let (token, found) = self.session().await?.ok_or_else(ended)?;
        is_same_secret(&token.csrf(), csrf).then_some((token, found)).ok_or_else(foreign_request)
    }

    async fn log_in(&self, name: &str, password: &str) -> Result<View, ApiError> {
        let peer = confidential_peer(&self.request, &self.listener);
        let peer = peer.ok_or_else(|| {
            ApiError::new(StatusCode::FORBIDDEN, "this page accepts passwords only over TLS")
        })?;
        if has_form(password) {
            let text = "a device password cannot open this page; use your main password or single sign-on";
            return Err(ApiError::new(StatusCode::UNAUTHORIZED, text));
        }
        let account = named_account(&self.request, &self.system, self.domain.as_deref(), name);
        let account = account.ok_or_else(|| ApiError::bad_request("this is not a chat address"))?;
        let attempt = attempt(&self.request, &account, peer);
        let found = api::authenticate(&self.system, &attempt, password, calling_site(&self.request)).await?;
        begin_session(&self.shared, &attempt, &found).await.map(View::LoggedIn)
    }

    fn audit(&self, account: &BareJid, change: &str, confirmed: bool) {
        let peer = self.request.peer_addr().map(|peer| tracing::field::display(peer.ip()));
        let site = calling_site(&self.request);
        audit!(self.system.options(), site, "account page session", %account, change, confirmed, peer, "change of an account");
    }
}

/// A name must be unique. So a reload of the page does not create a second password.
fn check_name(name: &str, found: &Credentials) -> Result<String, ApiError> {
    if name.is_empty() || name.chars().count() > NAME_CHARS_MAX || name.contains(char::is_control) {
        return Err(ApiError::bad_request(format!(
            "please give the device a name of 1 to {NAME_CHARS_MAX} characters"
        )));
    }
    if found.devices.iter().any(|device| device.name == name && device.expires.is_none()) {
        let text = "a device of this name has a password already; revoke it, or choose another name";
        return Err(ApiError::new(StatusCode::CONFLICT, text));
    }
    Ok(name.to_owned())
}

fn foreign_request() -> ApiError {
    ApiError::new(StatusCode::FORBIDDEN, "the form did not come from this page; please try again")
}

impl From<AccountError> for ApiError {
    fn from(error: AccountError) -> Self {
        let status = match error {
            AccountError::TooManyDevices(_) => StatusCode::CONFLICT,
            AccountError::Unknown => StatusCode::UNAUTHORIZED,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self::new(status, error.to_string())
    }
}
