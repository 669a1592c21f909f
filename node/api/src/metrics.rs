//! Counts and times the requests to the API. No label depends on the text of a request.

use std::time::Instant;

use actix_web::Error;
use actix_web::body::MessageBody;
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::middleware::Next;

muster_metrics::declare! {
    Counter muster_api_requests_total(status = ["2xx", "3xx", "4xx", "5xx"]):
        "Answered requests to the HTTP API, by the class of their status.";
    Histogram muster_api_request_seconds(): "The time until the response to a request to the HTTP API begins.";
}

/// Records a request when it has its response.
pub(crate) async fn record<B: MessageBody>(
    request: ServiceRequest,
    next: Next<B>,
) -> Result<ServiceResponse<B>, Error> {
    let began = Instant::now();
    let result = next.call(request).await;

    let status = match &result {
        Ok(response) => response.status(),
        Err(error) => error.as_response_error().status_code(),
    };
    let class = match status.as_u16() {
        ..300 => "2xx",
        300..400 => "3xx",
        400..500 => "4xx",
        _ => "5xx",
    };
    muster_api_requests_total(class).increment(1);
    muster_api_request_seconds().record(began.elapsed());
    result
}
