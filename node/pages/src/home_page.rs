//! Pages whose data comes from the home of an account, and changes that a page confirms.

use actix_web::body::BoxBody;
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::header::COOKIE;
use actix_web::middleware::{Next, from_fn};
use actix_web::web::Data;
use actix_web::{Error, HttpRequest, HttpResponse, ResponseError, Route};
use jid::BareJid;
use muster_actors::System;
use muster_api::ApiError;
use muster_api::forwarding::{call, is_forwarded, read_body, send};
use muster_api::lease::{self, LeaseError};
use muster_api::reply::invalid_answer;
use muster_api::site_calls::{Call, other_home};
use muster_api::state::Shared;
use muster_http::listener::HttpListener;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::page::unavailable;

/// The data of a page. The home of an account computes it, and the site that the browser
/// has asked renders it.
pub(super) trait HomePage: Serialize + DeserializeOwned + 'static {
    /// The account of a request with this body.
    fn account(request: &HttpRequest, system: &System, body: &str) -> Option<BareJid>;

    /// The cookie that the home of this account may see, as `name=value`.
    fn cookie(_: &HttpRequest, _: &BareJid) -> Option<String> {
        None
    }

    /// Whether the home of this account may answer the request with this data.
    fn is_allowed(&self, _: &HttpRequest, _: &BareJid) -> bool {
        true
    }

    /// The response for the browser. Each value can come from a hostile site.
    fn render(
        self,
        request: &HttpRequest,
        system: &System,
        listener: &HttpListener,
    ) -> HttpResponse;

    /// The response of a handler: the data for another site, or else the page.
    fn respond(self, request: &HttpRequest, system: &System) -> HttpResponse {
        match request
            .app_data::<Data<HttpListener>>()
            .filter(|_| !is_forwarded(request))
        {
            Some(listener) => self.render(request, system, listener),
            None => HttpResponse::Ok().json(self),
        }
    }
}

/// Lets the home of an account answer the requests for a page.
pub(super) fn at_home<P: HomePage>(route: Route) -> Route {
    with_lease(route).wrap(from_fn(page_at_home::<P>))
}

/// The call that asks the home of an account for the data of a page.
pub(super) fn page_call<P: HomePage>(
    request: &HttpRequest,
    body: String,
    account: &BareJid,
) -> Call {
    let mut call = call(request, body, None);
    if let Call::Http(_, call) = &mut call {
        call.headers
            .extend(P::cookie(request, account).map(|cookie| (COOKIE.to_string(), cookie)));
    }
    call
}

/// The data of a page from the home of its account. `None`: this site answers.
async fn ask_home<P: HomePage>(
    request: &HttpRequest,
    system: &System,
    body: String,
) -> Result<Option<P>, ApiError> {
    let Some(account) = P::account(request, system, &body) else {
        return Ok(None);
    };
    let Some(home) = other_home(&system.options(), &account)? else {
        return Ok(None);
    };
    let page: P = send(system, home, &page_call::<P>(request, body, &account))
        .await?
        .page()?;
    if page.is_allowed(request, &account) {
        Ok(Some(page))
    } else {
        Err(invalid_answer())
    }
}

async fn page_at_home<P: HomePage>(
    mut request: ServiceRequest,
    next: Next<BoxBody>,
) -> Result<ServiceResponse<BoxBody>, Error> {
    let system = request
        .app_data::<Data<Shared>>()
        .and_then(|shared| shared.system());
    let system =
        system.filter(|it| it.options().sites.is_enabled() && !is_forwarded(request.request()));
    if let Some(system) = system {
        let body = read_body(&mut request).await?;
        let response = match ask_home::<P>(request.request(), &system, body).await {
            Ok(None) => return next.call(request).await,
            Ok(Some(page)) => page.respond(request.request(), &system),
            Err(error) => unavailable(request.request(), &error),
        };
        return Ok(request.into_response(response));
    }
    next.call(request).await
}

/// Lets the form of a page begin and confirm a change only while the node has a lease.
pub(super) fn with_lease(route: Route) -> Route {
    lease::with_lease(route, lease_refusal)
}

/// A user cannot choose a node, so the text names none. Another site gets only that text.
fn lease_refusal(request: &HttpRequest, error: LeaseError) -> HttpResponse {
    let text = match error {
        LeaseError::Before(_) => "Nothing was changed. Please try again later.",
        LeaseError::After(_) => "This change may or may not be saved. Please try again later.",
    };

    let error = ApiError::new(error.status(), text);
    if is_forwarded(request) {
        error.error_response()
    } else {
        unavailable(request, &error)
    }
}
