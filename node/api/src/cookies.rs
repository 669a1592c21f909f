//! The cookies of browsers, and the session of the dashboard that one of them names.

use actix_web::HttpRequest;
use actix_web::cookie::{Cookie, SameSite, time};
use actix_web::http::StatusCode;
use actix_web::web::Data;
use muster_actors::now;
use muster_config::Service;
use muster_http::{HttpListener, listener};
use muster_proto::authorization::Scope;

use super::error::ApiError;
use super::permission::Permission;
use crate::sessions::{SessionToken, Validity};
use crate::site_calls::{Call, other_home};
use crate::state::Shared;

/// The name of the cookie, without its prefix.
pub(super) const COOKIE: &str = "muster-admin";

/// Refuses requests that do not come from the dashboard. Browsers send the cookie to all ports of a
/// host, and for all its pages.
pub fn require_dashboard(request: &HttpRequest) -> Result<(), ApiError> {
    if !request
        .app_data::<Data<HttpListener>>()
        .is_some_and(|listener| listener.serves(Service::Dashboard))
    {
        return Err(ApiError::new(
            StatusCode::UNAUTHORIZED,
            "this listener needs an API token",
        ));
    }
    if listener::is_cross_origin(request.head()) {
        return Err(ApiError::new(
            StatusCode::FORBIDDEN,
            "pages of other origins cannot use the dashboard",
        ));
    }
    Ok(())
}

/// The session of this browser, for an operation with this permission.
pub(super) async fn current(
    shared: &Shared,
    permission: Permission,
    request: &HttpRequest,
) -> Result<SessionToken, ApiError> {
    require_dashboard(request)?;
    let unauthorized = || ApiError::new(StatusCode::UNAUTHORIZED, "please log in");
    let token = request
        .app_data::<Data<HttpListener>>()
        .and_then(|listener| read_cookie(request, cookie(listener, String::new(), 0).name()))
        .and_then(|cookie| SessionToken::parse(cookie.value()))
        .ok_or_else(unauthorized)?;
    let system = shared.system().ok_or_else(ApiError::starting)?;
    let validity = match other_home(&system.options(), &token.account)? {
        None => {
            shared
                .sessions
                .check(system.providers(), &token, now())
                .await?
        }
        Some(_) if !system.options().has_role(&token.account) => Validity::Ended,
        Some(home) => {
            let checked = Call::CheckSession(token.to_string())
                .send(&system.accounts(), home)
                .await;
            checked.map_err(ApiError::unavailable)?
        }
    };
    match validity {
        Validity::Ended => Err(unauthorized()),
        Validity::Cached if !permission.admits(Scope::Read) => {
            let why = "the dashboard cannot make changes while the store is unavailable";
            Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, why))
        }
        Validity::Confirmed | Validity::Cached => Ok(token),
    }
}

/// The cookie of the dashboard with this value and lifetime.
pub fn cookie(listener: &HttpListener, value: String, seconds: u32) -> Cookie<'static> {
    let mut cookie = host_cookie(listener, COOKIE, value, seconds);
    cookie.set_same_site(SameSite::Strict);
    cookie
}

/// A cookie that the browser also sends when the provider redirects it. With TLS, no other host of
/// the domain can set it.
pub fn host_cookie(
    listener: &HttpListener,
    name: &str,
    value: String,
    seconds: u32,
) -> Cookie<'static> {
    Cookie::build(
        format!("{}{name}", if listener.is_secure { "__Host-" } else { "" }),
        value,
    )
    .path("/")
    .http_only(true)
    .secure(listener.is_secure)
    .same_site(SameSite::Lax)
    .max_age(time::Duration::seconds(seconds.into()))
    .finish()
}

/// The cookie with exactly this name. `HttpRequest::cookie` also accepts `%5F_Host-`, which
/// another host can set.
pub fn read_cookie<'a>(request: &'a HttpRequest, name: &str) -> Option<Cookie<'a>> {
    let headers = request
        .headers()
        .get_all("cookie")
        .filter_map(|it| std::str::from_utf8(it.as_bytes()).ok());
    let mut pairs = headers
        .flat_map(|header| header.split(';'))
        .map(str::trim_ascii);
    Cookie::parse_encoded(pairs.find(|pair| pair.split('=').next() == Some(name))?).ok()
}
