//! Passes requests to the site that has their data.
//!
//! A forwarded request runs through the same routes as any other. It is never forwarded again.

use actix_http::{BoxedPayloadStream, Payload};
use actix_web::dev::ServiceRequest;
use actix_web::http::header::{CONTENT_LENGTH, HOST, USER_AGENT};
use actix_web::web::{self, Bytes, Data};
use actix_web::{HttpMessage, HttpRequest};
use futures_util::stream;
use muster_actors::System;
use muster_http::listener::{self, HttpListener};
use muster_proto::site::SiteId;

use super::reply::HttpReply;
use crate::ApiError;
use crate::site_calls::{Call, HttpCall, KnownCaller, Origin};

/// The headers that the API reads after the authentication.
const API_HEADERS: [&str; 2] = ["content-type", "idempotency-key"];
/// The headers that pages read. The page selects the only cookie.
const PAGE_HEADERS: [&str; 3] = ["content-type", "origin", "user-agent"];

/// Marks a request that another site has passed on.
#[derive(Clone)]
pub struct Forwarded(pub Option<KnownCaller>, pub SiteId);

/// The site that has passed this request on.
pub fn calling_site(request: &HttpRequest) -> Option<SiteId> {
    request
        .extensions()
        .get::<Forwarded>()
        .map(|forwarded| forwarded.1)
}

/// Whether another site has passed this request on.
pub fn is_forwarded(request: &HttpRequest) -> bool {
    request.extensions().contains::<Forwarded>()
}

/// The client of a request.
pub fn origin(request: &HttpRequest) -> Origin {
    Origin {
        address: request.peer_addr().map(|peer| peer.ip()),
        is_secure: request
            .app_data::<Data<HttpListener>>()
            .is_some_and(|listener| listener.is_secure),
        software: listener::header_text(request.headers(), USER_AGENT).map(str::to_owned),
        site: calling_site(request),
    }
}

/// The body of a request, from bytes in memory.
pub fn payload(bytes: Bytes) -> Payload {
    let payload: BoxedPayloadStream = Box::pin(stream::iter([Ok(bytes)]));
    Payload::Stream { payload }
}

/// Reads the body of a request. The handler can read it again.
pub async fn read_body(request: &mut ServiceRequest) -> Result<String, ApiError> {
    let stream = request
        .extract::<web::Payload>()
        .await
        .map_err(|error| ApiError::bad_request(error.to_string()))?;
    let bytes_max = crate::body_bytes_max(request.path().trim_start_matches(crate::PATH));
    let bytes = stream.to_bytes_limited(bytes_max).await;
    let bytes =
        bytes.map_err(|_| ApiError::bad_request(format!("the body may have {bytes_max} bytes")))?;
    let bytes = bytes.map_err(|error| ApiError::bad_request(error.to_string()))?;
    request.set_payload(payload(bytes.clone()));
    String::from_utf8(bytes.into()).map_err(|_| ApiError::bad_request("the body is not UTF-8"))
}

/// Gives a request another body.
pub(super) fn replace_body(request: &mut ServiceRequest, body: String) {
    request
        .headers_mut()
        .insert(CONTENT_LENGTH, body.len().into());
    request.set_payload(payload(body.into()));
}

/// The call that repeats a request at another site. Only a request to the API has a caller.
pub fn call(request: &HttpRequest, body: String, caller: Option<KnownCaller>) -> Call {
    let names: &[&str] = if caller.is_some() {
        &API_HEADERS
    } else {
        &PAGE_HEADERS
    };
    let passed = request
        .headers()
        .iter()
        .filter(|(name, _)| names.contains(&name.as_str()));
    let mut headers: Vec<_> = passed
        .filter_map(|(name, value)| Some((name.to_string(), value.to_str().ok()?.to_owned())))
        .collect();
    headers.extend(listener::host(request.head()).map(|host| (HOST.to_string(), host.to_owned())));
    let uri = request
        .uri()
        .path_and_query()
        .map(ToString::to_string)
        .unwrap_or_default();
    Call::Http(
        origin(request),
        HttpCall {
            method: request.method().to_string(),
            uri,
            headers,
            body,
            caller,
        },
    )
}

/// Sends a call whose result is an HTTP response. Fails with status 503 if the site
/// cannot be reached.
pub async fn send(system: &System, site: SiteId, call: &Call) -> Result<HttpReply, ApiError> {
    call.send(&system.accounts(), site)
        .await
        .map_err(ApiError::unavailable)
}
