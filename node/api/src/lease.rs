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

use crate::ApiError;
use crate::state::Shared;

/// When the node has lacked its lease, and why.
#[derive(Clone, Copy)]
pub enum LeaseError {
    /// Nothing was changed.
    Before(&'static str),
    /// The change may be saved.
    After(&'static str),
}

impl LeaseError {
    /// The status of the response.
    pub fn status(self) -> StatusCode {
        match self {
            Self::Before(_) => StatusCode::SERVICE_UNAVAILABLE,
            Self::After(_) => StatusCode::GATEWAY_TIMEOUT,
        }
    }
}

/// Gives the response to a request without a lease.
type Refuse = fn(&HttpRequest, LeaseError) -> HttpResponse;

/// Lets a route begin and confirm a change only while the node has a lease.
pub fn with_lease(route: Route, refuse: Refuse) -> Route {
    route.wrap(from_fn(move |request, next| check(request, next, refuse)))
}

async fn check(
    request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
    refuse: Refuse,
) -> Result<ServiceResponse<BoxBody>, Error> {
    let system = request
        .app_data::<Data<Shared>>()
        .and_then(|shared| shared.system());
    let Some(system) = system.filter(|_| !request.method().is_safe()) else {
        return Ok(next.call(request).await?.map_into_boxed_body());
    };
    if let Err(why) = system.await_lease().await {
        let refusal = refuse(request.request(), LeaseError::Before(why));
        return Ok(request.into_response(refusal));
    }

    let response = next.call(request).await?.map_into_boxed_body();
    if response.status().as_u16() < 400
        && let Err(why) = system.await_lease().await
    {
        let refusal = refuse(response.request(), LeaseError::After(why));
        return Ok(response.into_response(refusal));
    }
    Ok(response)
}

/// The refusal of the API.
pub(crate) fn api_refusal(_: &HttpRequest, error: LeaseError) -> HttpResponse {
    let text = match error {
        LeaseError::Before(why) => format!("nothing was changed; use another node ({why})"),
        LeaseError::After(why) => {
            format!("the change is not confirmed; repeat it at another node ({why})")
        }
    };
    ApiError::new(error.status(), text).error_response()
}
