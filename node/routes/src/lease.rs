//! A node without a lease confirms no change. Other nodes may not hear of the change, and its store
//! may have been replaced.
//!
//! The command line uses the API. Ad-hoc commands need no check, because an entity has no
//! effects without a lease.

use actix_web::body::{BoxBody, MessageBody};
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::StatusCode;
use actix_web::middleware::{Next, from_fn};
use actix_web::web::Data;
use actix_web::{Error, HttpRequest, HttpResponse, ResponseError, Route};

use crate::api::{self, ApiError};
use crate::forwarding::is_forwarded;
use crate::page::unavailable;
use crate::state::Shared;

/// Lets a route begin and confirm a change only while the node has a lease.
pub(crate) fn with_lease(route: Route) -> Route {
    route.wrap(from_fn(check))
}

async fn check(
    request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<BoxBody>, Error> {
    let system = request
        .app_data::<Data<Shared>>()
        .and_then(|shared| shared.system());
    let Some(system) = system.filter(|_| !request.method().is_safe()) else {
        return Ok(next.call(request).await?.map_into_boxed_body());
    };
    if let Err(why) = system.await_lease().await {
        let for_api = format!("nothing was changed; use another node ({why})");
        let for_page = "Nothing was changed. Please try again later.";
        let refusal = refusal(
            request.request(),
            StatusCode::SERVICE_UNAVAILABLE,
            for_api,
            for_page,
        );
        return Ok(request.into_response(refusal));
    }
    let response = next.call(request).await?.map_into_boxed_body();
    if response.status().as_u16() < 400
        && let Err(why) = system.await_lease().await
    {
        let for_api = format!("the change is not confirmed; repeat it at another node ({why})");
        let for_page = "This change may or may not be saved. Please try again later.";
        let refusal = refusal(
            response.request(),
            StatusCode::GATEWAY_TIMEOUT,
            for_api,
            for_page,
        );
        return Ok(response.into_response(refusal));
    }
    Ok(response)
}

/// The error of the API, or a page for users, who cannot choose a node. Another site gets only the
/// text of that page.
fn refusal(
    request: &HttpRequest,
    status: StatusCode,
    for_api: String,
    for_page: &str,
) -> HttpResponse {
    if request.path().starts_with(api::PATH) {
        return ApiError::new(status, for_api).error_response();
    }
    let error = ApiError::new(status, for_page);
    if is_forwarded(request) {
        error.error_response()
    } else {
        unavailable(request, &error)
    }
}
