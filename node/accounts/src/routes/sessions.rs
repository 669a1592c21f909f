//! Login to the dashboard with an administrator's account, and logout.

use actix_web::cookie::Cookie;
use actix_web::http::StatusCode;
use actix_web::web::{Data, Json, ReqData};
use actix_web::{CustomizeResponder, HttpRequest, Responder};
use jid::BareJid;
use muster_actors::diagnostics::{LoginAttempt, LoginResult, RATE_LIMITED};
use muster_actors::{ShareKey, System, now};
use muster_api::caller::{Caller, Credential};
use muster_api::cookies::{cookie, require_dashboard};
use muster_api::error::ApiError;
use muster_api::guards::require_active;
use muster_api::permission::DASHBOARD;
use muster_api::rpc::query_all;
use muster_api::sessions::{SESSION_SECONDS, SessionToken};
use muster_api::site_calls::{Call, Origin, other_home};
use muster_api::state::Shared;
use muster_api::{ApiResult, Done, forwarding, reply};
use muster_config::Service;
use muster_http::HttpListener;
use muster_proto::authorization::{Scope, Target};
use muster_proto::events::EventKind;
use muster_proto::sasl::{Credentials, Failure, Refusal};
use muster_proto::site::SiteId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The result of a handler that sets the cookie.
type WithCookie<T> = Result<CustomizeResponder<Json<T>>, ApiError>;

#[derive(Deserialize, ToSchema)]
pub(super) struct LoginRequest {
    /// The address, or its part before the @.
    jid: String,
    password: String,
    /// The one-time code (TOTP), if the server requires one. To begin an enrolment: the part of its
    /// link after `#enrol=`.
    code: Option<String>,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct Session {
    name: String,
    scopes: Vec<String>,
    /// Whether the caller may see the nodes and all domains.
    cluster: bool,
    /// The value of the header `x-csrf-token` for every change; null for tokens.
    csrf: Option<String>,
    pub domains: Vec<String>,
    /// The services that host rooms.
    pub rooms: Vec<String>,
    /// The origins of other nodes.
    others: Vec<String>,
    /// Whether nodes can be killed and started here.
    development: bool,
    /// Whether a webhook can send password links. With sites it is true, because the home of
    /// each account decides.
    sends_password_links: bool,
    /// The name of this site, if the cluster is one.
    site: Option<String>,
    /// The names of all sites.
    sites: Vec<String>,
}

pub(super) async fn log_in(
    request: HttpRequest,
    shared: Data<Shared>,
    listener: Data<HttpListener>,
    login: Json<LoginRequest>,
) -> WithCookie<Session> {
    let peer = request.peer_addr().map(|peer| peer.ip());
    let peer = peer.filter(|peer| {
        listener.serves(Service::Dashboard) && (listener.is_secure || peer.is_loopback())
    });
    if peer.is_none() {
        let why =
            "passwords are not accepted here: the listener needs TLS and \"dashboard\" in serves";
        return Err(ApiError::new(StatusCode::FORBIDDEN, why));
    }
    require_dashboard(&request)?;
    let LoginRequest {
        jid,
        password,
        code,
    } = login.into_inner();
    let jid = match listener
        .domain_of(request.head())
        .or_else(|| shared.options().domains.first())
    {
        Some(domain) if !jid.contains('@') => format!("{jid}@{}", domain.name),
        _ => jid,
    };
    let account = BareJid::strict(&jid).map_err(|_| wrong_credentials())?;
    let system = shared.system().ok_or_else(ApiError::starting)?;
    let origin = forwarding::origin(&request);
    let token = match other_home(&system.options(), &account)? {
        None => log_in_here(&shared, &origin, &account, &password, code.as_deref()).await?,
        Some(home) => {
            let call = Call::LogIn(origin, account.clone(), password, code);
            reply::session_of(
                &account,
                &forwarding::send(&system, home, &call).await?.text()?,
            )?
        }
    };
    let cookie = session_cookie(&token, &listener);
    let caller = Caller::new(
        Credential::Session(token),
        None,
        DASHBOARD,
        shared.settings.options(),
    );
    Ok(Json(describe_session(&caller, &shared, &listener))
        .customize()
        .add_cookie(&cookie))
}

/// Checks the password of an account whose home is this site, and begins its session.
pub async fn log_in_here(
    shared: &Shared,
    origin: &Origin,
    account: &BareJid,
    password: &str,
    code: Option<&str>,
) -> Result<SessionToken, ApiError> {
    let address = origin.address.ok_or_else(wrong_credentials)?;
    let client = origin.software.as_deref();
    let attempt = LoginAttempt {
        account,
        address,
        transport: "dashboard",
        mechanism: "password",
        client,
    };
    let system = muster_api::system(shared)?;
    let credentials = authenticate(&system, &attempt, password, origin.site).await?;
    if shared.options().roles.totp_required && shared.options().has_role(account) {
        super::totp::require(&system, &attempt, code, origin.site).await?;
    }
    begin_session(shared, &attempt, &credentials, origin.site).await
}

/// Begins the session of an authenticated user, if the user has a role.
pub async fn begin_session(
    shared: &Shared,
    attempt: &LoginAttempt<'_>,
    credentials: &Credentials,
    site: Option<SiteId>,
) -> Result<SessionToken, ApiError> {
    let system = shared.system().ok_or_else(ApiError::starting)?;
    let account = attempt.account;
    require_active(
        &system.options(),
        account.domain().as_str(),
        StatusCode::FORBIDDEN,
    )?;
    let token = SessionToken::new(account.clone()).through(site);
    let caller = Caller::new(
        Credential::Session(token.clone()),
        None,
        DASHBOARD,
        shared.settings.options(),
    );
    if !caller.has_required_scope() {
        let reason = "the account is not an administrator";
        crate::web_logins::record_refusal(&system, attempt, site, reason, true);
        let why = format!(
            "the account {account} is not an administrator: name it in admins of [admin] or a [[domain]], or in [admin] viewers"
        );
        return Err(ApiError::new(StatusCode::FORBIDDEN, why));
    }
    shared
        .sessions
        .begin(&*system.storage(), &token, credentials, now())
        .await?;
    crate::web_logins::record_success(&system, attempt, site);
    Ok(token)
}

/// The cookie of a new session.
pub fn session_cookie(token: &SessionToken, listener: &HttpListener) -> Cookie<'static> {
    cookie(listener, token.to_string(), SESSION_SECONDS)
}

/// Ends the session of an account whose home is this site.
pub async fn end_session(shared: &Shared, session: &SessionToken) -> Result<(), ApiError> {
    let system = muster_api::system(shared)?;
    shared.sessions.end(&*system.storage(), session).await?;
    query_all(&system, &muster_api::requests::Logout).await;
    Ok(())
}

/// Checks a password within the rate limits. Only administrators see the cause of a failure.
/// A user with the correct password learns why the account or the domain has no access.
/// The caller records a success, because the password is not the last check of a login.
pub async fn authenticate(
    system: &System,
    attempt: &LoginAttempt<'_>,
    password: &str,
    site: Option<SiteId>,
) -> Result<Credentials, ApiError> {
    let account = attempt.account;
    let peer = attempt.address;
    let domain = account.domain().as_str();
    if let Some(text) = system.options().refusal_before_login(domain) {
        return Err(ApiError::new(StatusCode::FORBIDDEN, text));
    }
    // The rate limit does not bound these failures, so they must not fill the audit log.
    let record = |reason: &str| {
        system.record_login(
            attempt,
            LoginResult::Failed {
                reason,
                exists: false,
            },
        )
    };
    let source = muster_actors::LoginSource::new(peer, site);
    let secret = muster_actors::Secret::Password(account.clone());
    let mut counted = system.login_attempt(source, &secret).await.ok_or_else(|| {
        record(RATE_LIMITED);
        too_many_failures()
    })?;
    let share = ShareKey::of_network(domain, peer);
    let checked = system
        .accounts()
        .log_in(account, password, system.iterations(), share)
        .await;
    if let Err(Refusal {
        failure: Failure::TemporaryAuthFailure,
        reason,
        ..
    }) = &checked
    {
        record(reason);
        counted.is_failure = false;
        return Err(unchecked());
    }
    let result = checked.and_then(|found| {
        match found
            .explanation()
            .or_else(|| system.options().explanation(domain))
        {
            Some(explanation) => Err(Refusal::explained(explanation)),
            None => Ok(found),
        }
    });
    let credentials = result.map_err(|refusal| {
        let exists = !refusal.is_unknown_account;
        crate::web_logins::record_refusal(system, attempt, site, &refusal.reason, exists);
        counted.is_failure &= refusal.explanation.is_none();
        let text = refusal
            .explanation
            .or_else(|| system.options().unavailability(domain));
        text.map_or_else(wrong_credentials, |text| {
            ApiError::new(StatusCode::FORBIDDEN, text)
        })
    })?;
    counted.is_failure = false;
    system.login_succeeded(source, account);
    Ok(credentials)
}

pub(super) fn too_many_failures() -> ApiError {
    ApiError::new(
        StatusCode::TOO_MANY_REQUESTS,
        "too many logins have failed: please wait a minute",
    )
}

pub(super) fn unchecked() -> ApiError {
    ApiError::unavailable(
        "the password cannot be checked now, because the store or the directory is unavailable: please try again later",
    )
}

fn wrong_credentials() -> ApiError {
    ApiError::new(
        StatusCode::UNAUTHORIZED,
        "the account or the password is wrong",
    )
}

fn describe_session(caller: &Caller, shared: &Shared, listener: &HttpListener) -> Session {
    let scopes = Scope::named().filter(|scope| caller.has_scope(*scope));
    Session {
        name: caller.name().to_owned(),
        scopes: scopes.map(|scope| scope.name().to_owned()).collect(),
        cluster: caller.has_scope_on(Scope::Read, Target::Cluster),
        csrf: caller.session().map(SessionToken::csrf),
        domains: caller.domains(),
        rooms: caller.conferences(),
        others: listener.peer_origins.clone(),
        development: shared.access.cluster_directory.is_some(),
        sends_password_links: can_send_links(shared),
        site: shared
            .options()
            .sites
            .table()
            .map(|table| table.name(table.me).to_owned()),
        sites: shared
            .options()
            .sites
            .table()
            .iter()
            .flat_map(|table| table.iter().map(|(id, _)| table.name(id).to_owned()))
            .collect(),
    }
}

pub(super) async fn show(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    listener: Data<HttpListener>,
) -> ApiResult<Session> {
    Ok(Json(describe_session(&caller, &shared, &listener)))
}

pub(super) async fn log_out(
    caller: ReqData<Caller>,
    shared: Data<Shared>,
    listener: Data<HttpListener>,
) -> WithCookie<Done> {
    if let Some(session) = caller.session() {
        let system = shared.system().ok_or_else(ApiError::starting)?;
        match other_home(&system.options(), &session.account)? {
            None => end_session(&shared, session).await?,
            Some(home) => {
                let ended = Call::EndSession(session.to_string())
                    .send::<()>(&system.accounts(), home)
                    .await;
                ended.map_err(ApiError::unavailable)?;
            }
        }
    }
    Ok(Json(Done {})
        .customize()
        .add_cookie(&cookie(&listener, String::new(), 0)))
}

/// Whether the password links of some account can be sent. The webhooks of other sites are unknown here.
fn can_send_links(shared: &Shared) -> bool {
    let options = shared.options();
    options.sites.is_enabled()
        || options
            .receivers
            .iter()
            .any(|it| it.kinds.contains(&EventKind::PasswordLink))
}
