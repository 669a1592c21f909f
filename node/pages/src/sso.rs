//! `/sso`: login at the domain's OpenID provider, for the web chat, the dashboard
//! and the account page.
//!
//! A cookie holds the whole login in progress. State, nonce and code verifier are derived from
//! that cookie with the secret of the cluster. So any node can finish the login, and only in the
//! browser that began it.

use actix_web::cookie::Cookie;
use actix_web::http::StatusCode;
use actix_web::http::header::LOCATION;
use actix_web::web::{Data, Form, Path, Query};
use actix_web::{HttpRequest, HttpResponse, ResponseError};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures_util::future::join_all;
use maud::html;
use muster_actors::diagnostics::LoginAttempt;
use muster_actors::{CodeFlow, ShareKey, System, now};
use muster_api::cookies::{host_cookie, read_cookie};
use muster_api::reply::session_of;
use muster_api::site_calls::{Call, Origin, other_home};
use muster_api::state::Shared;
use muster_api::{ApiError, forwarding};
use muster_config::Service;
use muster_http::listener::{self, HttpListener};
use muster_identity::refresh_tokens;
use muster_proto::accounts::single_sign_on::Identity;
use muster_proto::sasl::bearer::BearerError;
use muster_proto::sasl::{Hash, Source};
use muster_proto::uri;
use serde::{Deserialize, Serialize};

use super::account::{self, confidential_peer};
use super::chat_login;
use super::language::{Language, as_sentence};
use super::page::{alert, private, starting};
use crate::Pages;

/// The path to which a provider sends the browser back. Each domain, and so each provider, has its
/// own (RFC 9700 §4.4.2.2).
pub(super) const CALLBACK_PATH: &str = "/sso/callback/{domain}";
/// The time that a user has for the login at the provider, in seconds.
const FLOW_SECONDS: u32 = 600;
/// The number of characters of the state that name its cookie. Logins in several tabs
/// have separate cookies.
const COOKIE_ID_CHARS: usize = 8;

/// The page that a login opens. No request can name another one.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Page {
    /// The web chat.
    Chat,
    /// The dashboard.
    Admin,
    /// The account page.
    Account,
}

impl Page {
    fn path_and_service(self) -> (&'static str, Service) {
        match self {
            Self::Chat => ("/chat", Service::Chat),
            Self::Admin => ("/admin", Service::Dashboard),
            Self::Account => (account::PATH, Service::Chat),
        }
    }
}

/// A login in progress: the content of the cookie.
#[derive(Serialize, Deserialize)]
struct Flow {
    domain: String,
    page: Page,
    redirect_uri: String,
    /// In milliseconds since 1970.
    expires: u64,
    random: String,
}

impl Flow {
    /// The URL of the page at which the login began.
    fn page_url(&self, system: &System) -> String {
        page_url(system, self.page.path_and_service().0, &self.domain)
    }

    fn parameters(&self, secret: &[u8; 32]) -> CodeFlow {
        let json = serde_json::to_string(self).expect("a flow is plain data");
        let derive = |what: &str| {
            URL_SAFE_NO_PAD
                .encode(Hash::Sha256.hmac(secret, format!("sso {what} {json}").as_bytes()))
        };
        let redirect_uri = self.redirect_uri.clone();
        CodeFlow {
            redirect_uri,
            state: derive("state"),
            nonce: derive("nonce"),
            code_verifier: derive("verifier"),
        }
    }

    /// The flow of this browser that has this state.
    fn find(
        request: &HttpRequest,
        listener: &HttpListener,
        state: &str,
        secret: &[u8; 32],
    ) -> Option<Self> {
        let cookie = read_cookie(request, cookie(listener, state, String::new(), 0).name())?;
        let flow: Self =
            serde_json::from_slice(&URL_SAFE_NO_PAD.decode(cookie.value()).ok()?).ok()?;
        (is_same_secret(&flow.parameters(secret).state, state) && now().0 < flow.expires)
            .then_some(flow)
    }
}

/// Compares two secrets in constant time.
pub(super) fn is_same_secret(own: &str, presented: &str) -> bool {
    own.len() == presented.len() && openssl::memcmp::eq(own.as_bytes(), presented.as_bytes())
}

fn cookie(listener: &HttpListener, state: &str, value: String, seconds: u32) -> Cookie<'static> {
    let id: String = state
        .chars()
        .filter(char::is_ascii_alphanumeric)
        .take(COOKIE_ID_CHARS)
        .collect();
    host_cookie(listener, &format!("muster-sso-{id}"), value, seconds)
}

/// The query of a page that can name its domain.
#[derive(Deserialize)]
pub(super) struct DomainQuery {
    pub(super) domain: Option<String>,
}

/// The domains that a page serves: the one that its query or its host names, or else those of the
/// configuration file.
pub(super) fn page_domains(
    request: &HttpRequest,
    system: &System,
    named: Option<&str>,
) -> Vec<String> {
    let options = &*system.options();
    let host = listener::host_name(listener::host(request.head()));
    let host = host
        .and_then(|host| options.domains.at_web_host(&host))
        .filter(|domain| domain.is_stored);
    match named.and_then(|name| options.domain(name)).or(host) {
        Some(domain) => vec![domain.name.clone()],
        None => options
            .domains
            .configured()
            .map(|domain| domain.name.clone())
            .collect(),
    }
}

/// The URL of a page for the users of a domain. It names an added domain, which the login form may
/// not offer otherwise.
pub(super) fn page_url(system: &System, path: &str, domain: &str) -> String {
    match system.options().domain(domain) {
        Some(domain) if domain.is_stored => format!("{path}?domain={}", domain.name),
        _ => path.to_owned(),
    }
}

/// The domains of a page that have an OpenID provider.
pub(super) fn domains_with_provider(
    request: &HttpRequest,
    system: &System,
    named: Option<&str>,
) -> Vec<String> {
    let mut domains = page_domains(request, system, named);
    domains.retain(|domain| system.providers().discovery_url(domain).is_some());
    domains
}

/// `/sso/domains`: the domains for which a login form shows a button.
pub(super) async fn domains(
    request: HttpRequest,
    shared: Data<Shared>,
    query: Query<DomainQuery>,
) -> HttpResponse {
    let domains = shared
        .system()
        .map(|system| domains_with_provider(&request, &system, query.domain.as_deref()));
    HttpResponse::Ok()
        .insert_header(("cache-control", "no-store"))
        .json(domains.unwrap_or_default())
}

/// The query of [`begin`].
#[derive(Deserialize)]
pub(super) struct BeginQuery {
    page: Page,
    domain: Option<String>,
}

/// `/sso/login`: sends the browser to the provider.
pub(super) async fn begin(
    request: HttpRequest,
    shared: Data<Shared>,
    listener: Data<HttpListener>,
    query: Query<BeginQuery>,
) -> HttpResponse {
    let Some(system) = shared.system() else {
        return starting(&request);
    };
    let BeginQuery { page, domain } = query.into_inner();
    let domain = domain
        .or_else(|| {
            domains_with_provider(&request, &system, None)
                .into_iter()
                .next()
        })
        .unwrap_or_default();
    let sources = system.providers().sources(&domain);
    let verifier = sources
        .iter()
        .find_map(|source| source.token_verifier())
        .filter(|it| it.discovery_url().is_some());
    let is_served = listener.serves(page.path_and_service().1)
        && confidential_peer(&request, &listener).is_some();
    let Some((verifier, host)) = verifier
        .zip(listener::host(request.head()))
        .filter(|_| is_served)
    else {
        return problem(
            &request,
            StatusCode::NOT_FOUND,
            "This domain or this address has no single sign-on.",
            page.path_and_service().0,
        );
    };
    let path = CALLBACK_PATH.replace("{domain}", &uri::encode(&domain));
    let flow = Flow {
        domain,
        page,
        redirect_uri: format!(
            "{}://{host}{path}",
            if listener.is_secure { "https" } else { "http" }
        ),
        expires: now().0 + u64::from(FLOW_SECONDS) * 1_000,
        random: URL_SAFE_NO_PAD.encode(rand::random::<[u8; 32]>()),
    };
    let parameters = flow.parameters(&system.options().sasl_secret.current());
    match verifier.authorization_url(&parameters).await {
        Ok(url) => {
            let value =
                URL_SAFE_NO_PAD.encode(serde_json::to_vec(&flow).expect("a flow is plain data"));
            redirect(
                &url,
                cookie(&listener, &parameters.state, value, FLOW_SECONDS),
            )
        }
        Err(error) => failed(&request, &flow.domain, &flow.page_url(&system), &error),
    }
}

/// The response of the provider (RFC 6749 §4.1.2, RFC 9207).
#[derive(Deserialize)]
pub(super) struct CallbackQuery {
    #[serde(default)]
    state: String,
    code: Option<String>,
    iss: Option<String>,
}

/// `/sso/callback/DOMAIN`: logs the user in, and opens the page.
pub(super) async fn callback(
    request: HttpRequest,
    shared: Data<Shared>,
    listener: Data<HttpListener>,
    domain: Path<String>,
    query: Query<CallbackQuery>,
) -> HttpResponse {
    let Some(system) = shared.system() else {
        return starting(&request);
    };
    let flow = Flow::find(
        &request,
        &listener,
        &query.state,
        &system.options().sasl_secret.current(),
    );
    // A code that arrives at the path of one provider must not be sent to another provider.
    let flow = flow.filter(|flow| flow.domain == *domain);
    let Some(flow) = flow.filter(|flow| listener.serves(flow.page.path_and_service().1)) else {
        let text = "This login has expired, or it began in another browser. Please log in again.";
        return problem(&request, StatusCode::BAD_REQUEST, text, "/");
    };
    let used = cookie(&listener, &query.state, String::new(), 0);
    // The login has its own task. Otherwise a browser that leaves could stop the creation of
    // its account halfway.
    let login = actix_rt::spawn(async move {
        finish(&request, (&shared, &listener, &system), &flow, &query)
            .await
            .unwrap_or_else(|refused| refused)
    });
    let mut response = login
        .await
        .unwrap_or_else(|_| HttpResponse::InternalServerError().finish());
    _ = response.add_cookie(&used);
    response
}

async fn finish(
    request: &HttpRequest,
    (shared, listener, system): (&Shared, &HttpListener, &System),
    flow: &Flow,
    query: &CallbackQuery,
) -> Result<HttpResponse, HttpResponse> {
    let url = flow.page_url(system);
    let refuse = |status, text: &str| problem(request, status, text, &url);
    let sources = system.providers().sources(&flow.domain);
    let verifier = sources.iter().find_map(|source| source.token_verifier());
    let (Some(verifier), Some(peer), Some(code)) =
        (verifier, confidential_peer(request, listener), &query.code)
    else {
        return Err(refuse(
            StatusCode::FORBIDDEN,
            "The login was cancelled, or the login service has refused it.",
        ));
    };
    if let Some(text) = system
        .options()
        .domain(&flow.domain)
        .and_then(|domain| domain.unavailability())
    {
        return Err(refuse(StatusCode::FORBIDDEN, &text));
    }
    // The attempt counts against the address, because each one costs a request to the provider.
    let attempt = system
        .login_attempt(peer.into(), &muster_actors::Secret::Unnamed)
        .await;
    let mut attempt = attempt.ok_or_else(|| {
        refuse(
            StatusCode::TOO_MANY_REQUESTS,
            "Too many logins have failed. Please wait a minute.",
        )
    })?;
    let share = ShareKey::of_network(&flow.domain, peer);
    let user = verifier
        .redeem(
            &flow.parameters(&system.options().sasl_secret.current()),
            code,
            query.iss.as_deref(),
            share,
        )
        .await;
    attempt.is_failure = matches!(user, Err(BearerError::Invalid(_)));
    drop(attempt);
    let user = user.map_err(|error| failed(request, &flow.domain, &url, &error))?;
    let origin = forwarding::origin(request);
    let home = other_home(&system.options(), &user.account);
    // The first login of a user creates the account at this site.
    let has_home = system.options().foreign_home(&user.account).is_some();
    let account = user.account.clone();
    let secret = match home
        .map_err(|why| refuse(StatusCode::SERVICE_UNAVAILABLE, &why.to_string()))?
        .filter(|_| has_home)
    {
        None => begin_session(shared, system, &origin, &user, flow.page).await,
        Some(home) => {
            let call = Call::SignOn(origin, user, serde_json::json!(flow.page));
            forwarding::send(system, home, &call)
                .await
                .and_then(|reply| reply.text())
        }
    };
    let opened = secret.and_then(|secret| match flow.page {
        Page::Admin => Ok(redirect(
            &url,
            muster_accounts::routes::sessions::session_cookie(
                &session_of(&account, &secret)?,
                listener,
            ),
        )),
        Page::Account => Ok(account::open(
            listener,
            session_of(&account, &secret)?.to_string(),
        )),
        Page::Chat => Ok(chat_login::open(Language::of(request), &account, &secret)),
    });
    opened.map_err(|error| refuse(error.status_code(), &error.to_string()))
}

/// Begins the session of a user whom the provider has identified, and returns its token or
/// password. It runs at the user's home.
pub async fn begin_session(
    shared: &Shared,
    system: &System,
    origin: &Origin,
    user: &Identity,
    page: Page,
) -> Result<String, ApiError> {
    // Another site can name any user and any source here. This site must not let it speak for
    // users who never log in through an OpenID provider.
    let sources = system.providers().sources(user.account.domain().as_str());
    let has_provider = sources
        .iter()
        .filter_map(|source| source.token_verifier())
        .any(|verifier| verifier.discovery_url().is_some());
    if !has_provider || user.source == Source::Jwt {
        let text = "This domain or this address has no single sign-on.";
        return Err(ApiError::new(StatusCode::FORBIDDEN, text));
    }

    let peer = origin
        .address
        .ok_or_else(|| ApiError::new(StatusCode::FORBIDDEN, "the client has no address"))?;
    let attempt = LoginAttempt {
        account: &user.account,
        address: peer,
        transport: if page == Page::Admin {
            "dashboard"
        } else {
            "web page"
        },
        mechanism: muster_accounts::web_logins::OPENID_CONNECT,
        client: origin.software.as_deref(),
    };
    let share = ShareKey::of_network(user.account.domain().as_str(), peer);
    let found = match system.accounts().admit(user, share).await {
        Ok(found) => found,
        Err(error) => {
            muster_accounts::web_logins::record_refusal(
                system,
                &attempt,
                origin.site,
                &error.to_string(),
                false,
            );
            return Err(refusal(user.account.domain().as_str(), &error));
        }
    };
    if let Some(explanation) = found.explanation() {
        let reason = "the account is disabled";
        muster_accounts::web_logins::record_refusal(system, &attempt, origin.site, reason, true);
        return Err(ApiError::new(StatusCode::FORBIDDEN, explanation));
    }

    refresh_tokens::keep(&system.accounts(), user, &found).await?;
    match page {
        Page::Admin => Ok(muster_accounts::routes::sessions::begin_session(
            shared,
            &attempt,
            &found,
            origin.site,
        )
        .await?
        .to_string()),
        Page::Account => account::begin_session(shared, &attempt, &found, origin.site).await,
        Page::Chat => chat_login::begin_session(system, &attempt, &found, origin.site).await,
    }
}

/// The request of [`log_out`].
#[derive(Deserialize)]
pub(super) struct LogoutForm {
    logout_token: String,
}

/// `/sso/logout/DOMAIN`: the provider reports a logout (OpenID Connect Back-Channel Logout §2.5).
pub(super) async fn log_out(
    request: HttpRequest,
    shared: Data<Shared>,
    pages: Data<Pages>,
    domain: Path<String>,
    form: Form<LogoutForm>,
) -> HttpResponse {
    let Some(system) = shared.system() else {
        return starting(&request);
    };
    let (domain, token) = (domain.into_inner(), form.into_inner().logout_token);

    // The logout has its own task, because the provider may not wait for the answer.
    let logout = actix_rt::spawn(async move {
        let ended = match pages.logouts.run(&system, &domain, &token).await {
            Ok(false) => log_out_elsewhere(&system, &Call::Logout(domain.clone(), token)).await,
            ended => ended.map(drop),
        };
        ended.inspect_err(
            |error| tracing::info!(domain, reason = %error, "a back-channel logout failed"),
        )
    });

    let status = match logout.await {
        Ok(Ok(())) => StatusCode::OK,
        Ok(Err(BearerError::Invalid(_))) => StatusCode::BAD_REQUEST,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    HttpResponse::build(status)
        .insert_header(("cache-control", "no-store"))
        .finish()
}

/// Passes a logout to all other sites, because its token does not name the account.
async fn log_out_elsewhere(system: &System, call: &Call) -> Result<(), BearerError> {
    let host = system.accounts();
    let table = system.options().sites.table();
    let sites = table.iter().flat_map(|table| table.peers());

    let answers = join_all(sites.map(|(site, _)| call.send::<bool>(&host, site))).await;
    if answers.contains(&Ok(true)) {
        return Ok(());
    }
    let failure = answers.into_iter().find_map(Result::err);
    failure.map_or(Ok(()), |why| Err(BearerError::Unavailable(why)))
}

/// A redirect that sets a cookie.
pub(super) fn redirect(url: &str, cookie: Cookie<'_>) -> HttpResponse {
    let mut response = HttpResponse::SeeOther();
    response
        .insert_header(("cache-control", "no-store"))
        .insert_header(("referrer-policy", "no-referrer"));
    response
        .insert_header((LOCATION, url))
        .cookie(cookie)
        .finish()
}

/// The reason of an outage can name internal hosts, so only the log gets it.
fn refusal(domain: &str, error: &BearerError) -> ApiError {
    tracing::info!(domain, reason = %error, "single sign-on failed");
    let (status, text) = match error {
        BearerError::Unavailable(_) => {
            let text =
                "The login service or the database is unavailable. Please try again in a minute.";
            (StatusCode::SERVICE_UNAVAILABLE, text.to_owned())
        }
        _ => (
            StatusCode::FORBIDDEN,
            [
                "The server has refused the login.",
                &as_sentence(error),
                "Your administrator can help.",
            ]
            .join(" "),
        ),
    };
    ApiError::new(status, text)
}

fn failed(request: &HttpRequest, domain: &str, back: &str, error: &BearerError) -> HttpResponse {
    let error = refusal(domain, error);
    problem(request, error.status_code(), &error.to_string(), back)
}

fn problem(request: &HttpRequest, status: StatusCode, text: &str, back: &str) -> HttpResponse {
    let language = Language::of(request);
    let title = language.text("You are not logged in");
    let body = html! {
        h1 { (title) }
        (alert(language, text))
        p { a class="button" href=(back) { (language.text("Go back")) } }
    };
    private(language, title, status, &body)
}
