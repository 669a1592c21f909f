//! A node without a lease confirms no change. Other nodes may not hear of the change, and its store may have been replaced.
//!
//! The command line uses the API. Ad-hoc commands need no check, because an entity has no effects without a lease.

use actix_web::body::{BoxBody, MessageBody};
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::StatusCode;
use actix_web::middleware::{Next, from_fn};
use actix_web::web::Data;
use actix_web::{Error, ResponseError, Route};

use crate::api::ApiError;
use crate::state::Shared;

/// Lets a route begin and confirm a change only while the node has a lease.
pub(crate) fn with_lease(route: Route) -> Route {
    route.wrap(from_fn(check))
}

async fn check(
    request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<BoxBody>, Error> {
    let system = request.app_data::<Data<Shared>>().and_then(|shared| shared.system());
    let Some(system) = system.filter(|_| !request.method().is_safe()) else {
        return Ok(next.call(request).await?.map_into_boxed_body());
    };
    if let Err(why) = system.await_lease().await {
        let refusal = ApiError::unavailable(format!("nothing was changed; use another node ({why})"));
        return Ok(request.into_response(refusal.error_response()));
    }
    let response = next.call(request).await?.map_into_boxed_body();
    if response.status().as_u16() < 400
        && let Err(why) = system.await_lease().await
    {
        let text = format!("the change is not confirmed; repeat it at another node ({why})");
        return Ok(response.into_response(ApiError::new(StatusCode::GATEWAY_TIMEOUT, text).error_response()));
    }
    Ok(response)
}
