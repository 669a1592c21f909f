//! HTTP/2 (RFC 9113) for clients that choose it in the TLS handshake. WebSockets stay on HTTP/1.1.
//!
//! The `h2` crate implements the protocol. This file limits the cost of a connection. The adapter of actix-web sets no
//! limits for streams and headers, and continues to work for streams that the client has reset (CVE-2023-44487).

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use actix_http::error::PayloadError;
use actix_http::{BoxedPayloadStream, Payload, Request};
use actix_service::Service;
use actix_web::Error;
use actix_web::body::{BodySize, MessageBody};
use actix_web::dev::ServiceResponse;
use actix_web::http::header::{CONTENT_LENGTH, DATE, Date, HOST, HeaderValue, TryIntoHeaderValue};
use actix_web::http::{Method, StatusCode};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{self, FuturesUnordered};
use h2::server::{Builder, SendResponse};
use h2::{RecvStream, SendStream};
use tokio::time::timeout;

use super::connection::Connection;

/// The maximum number of concurrent requests on one connection. Browsers send about ten.
const STREAMS_MAX: u32 = 64;
/// The number of streams that a client may reset before the node has accepted them. One more closes the connection.
const RESETS_MAX: usize = 32;
/// The size of the headers of one request, in bytes. Each header counts 32 bytes more than its text (RFC 9113 §6.5.2).
const HEAD_BYTES_MAX: u32 = 32 * 1024;
/// The bytes of request bodies that a connection can have in transit. An upload sends this much in each round trip.
const WINDOW_BYTES: u32 = 256 * 1024;
/// The time limit for the first frames of a connection.
const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(2);
/// A connection without requests ends after this time.
const IDLE_TIME_MAX: Duration = Duration::from_secs(30);
/// The time limit for a client to read one part of a response.
const READING_TIME_MAX: Duration = Duration::from_secs(30);

/// Whether the client has chosen HTTP/2.
pub(super) fn is_chosen(protocol: Option<&[u8]>) -> bool {
    protocol == Some(b"h2")
}

/// Answers the requests of a connection until it ends.
///
/// # Errors
/// The client broke the protocol or a limit.
pub(super) async fn serve<S, B>(connection: Connection, peer: Option<SocketAddr>, pages: &S) -> io::Result<()>
where
    S: Service<Request, Response = ServiceResponse<B>, Error = Error>,
    B: MessageBody,
{
    let mut builder = Builder::new();
    builder.max_concurrent_streams(STREAMS_MAX).max_header_list_size(HEAD_BYTES_MAX);
    builder.max_concurrent_reset_streams(RESETS_MAX).max_pending_accept_reset_streams(RESETS_MAX);
    builder.initial_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES);
    let handshake = builder.handshake::<_, Bytes>(connection);
    let mut streams = timeout(HANDSHAKE_TIME_MAX, handshake).await?.map_err(io::Error::other)?;
    let (mut answers, mut is_ending) = (FuturesUnordered::new(), false);
    loop {
        let next = poll_fn(|cx| {
            while let Poll::Ready(Some(())) = answers.poll_next_unpin(cx) {}
            // A reset stream no longer counts for the protocol, but its handler may still be running.
            match answers.len() < STREAMS_MAX as usize {
                true => streams.poll_accept(cx),
                false => streams.poll_closed(cx).map(|closed| closed.err().map(Err)),
            }
        });
        match timeout(IDLE_TIME_MAX, next).await {
            Ok(Some(accepted)) => {
                let (request, respond) = accepted.map_err(io::Error::other)?;
                answers.push(answer(request, respond, peer, pages));
            }
            Ok(None) => return Ok(()),
            Err(_) if !answers.is_empty() => {}
            Err(_) if is_ending => return Ok(()),
            // The connection closes after the client has received GOAWAY.
            Err(_) => {
                streams.graceful_shutdown();
                is_ending = true;
            }
        }
    }
}

/// Answers a request, or stops when the client resets it.
async fn answer<S, B>(
    request: ::http::Request<RecvStream>,
    mut respond: SendResponse<Bytes>,
    peer: Option<SocketAddr>,
    pages: &S,
) where
    S: Service<Request, Response = ServiceResponse<B>, Error = Error>,
    B: MessageBody,
{
    let is_head = request.method() == Method::HEAD;
    let mut work = pin!(async {
        match read(request, peer) {
            Some(request) => {
                pages.call(request).await.map_err(|error| error.as_response_error().status_code())
            }
            None => Err(StatusCode::BAD_REQUEST),
        }
    });
    let response = poll_fn(|cx| match respond.poll_reset(cx) {
        Poll::Ready(_) => Poll::Ready(None),
        Poll::Pending => work.as_mut().poll(cx).map(Some),
    });
    // The error of a stream concerns only the client that has reset it.
    let _ = match response.await {
        None => return,
        Some(Ok(response)) => write(response, respond, is_head).await,
        Some(Err(status)) => {
            let mut refusal = ::http::Response::new(());
            *refusal.status_mut() = status;
            respond.send_response(refusal, true).map(drop)
        }
    };
}

/// Converts a request for actix-web. `None`: `:authority` is missing, or differs from `Host` (RFC 9113 §8.3.1).
fn read(request: ::http::Request<RecvStream>, peer: Option<SocketAddr>) -> Option<Request> {
    let (parts, body) = request.into_parts();
    let authority = parts.uri.authority()?.as_str();
    if parts.headers.get(HOST).is_some_and(|host| host.as_bytes() != authority.as_bytes()) {
        return None;
    }
    let body: BoxedPayloadStream = Box::pin(stream::unfold(body, |mut body| async move {
        let part = body.data().await?;
        let part = part.and_then(|part| body.flow_control().release_capacity(part.len()).map(|()| part));
        Some((part.map_err(|error| PayloadError::Io(io::Error::other(error))), body))
    }));
    let mut request = Request::with_payload(Payload::Stream { payload: body });
    let head = request.head_mut();
    head.method = parts.method;
    head.version = parts.version;
    head.headers = parts.headers.into();
    head.uri = parts.uri;
    head.peer_addr = peer;
    Some(request)
}

async fn write<B: MessageBody>(
    response: ServiceResponse<B>,
    mut respond: SendResponse<Bytes>,
    is_head: bool,
) -> Result<(), h2::Error> {
    let (response, body) = response.into_parts().1.into_parts();
    let mut head = ::http::Response::new(());
    *head.status_mut() = response.status();
    for (name, value) in response.headers() {
        // HTTP/2 forbids connection-specific headers (RFC 9113 §8.2.2).
        if !matches!(name.as_str(), "connection" | "transfer-encoding" | "upgrade" | "keep-alive") {
            head.headers_mut().append(name, value.clone());
        }
    }
    if let Ok(now) = Date::now().try_into_value() {
        head.headers_mut().insert(DATE, now);
    }
    if let BodySize::Sized(length) = body.size() {
        head.headers_mut().insert(CONTENT_LENGTH, HeaderValue::from(length));
    }
    let is_empty = is_head || body.size().is_eof();
    let mut stream = respond.send_response(head, is_empty)?;
    if is_empty {
        return Ok(());
    }
    let mut body = pin!(body);
    while let Some(part) = poll_fn(|cx| body.as_mut().poll_next(cx)).await {
        let Ok(part) = part else {
            stream.send_reset(h2::Reason::INTERNAL_ERROR);
            return Ok(());
        };
        if !send(&mut stream, part).await? {
            stream.send_reset(h2::Reason::CANCEL);
            return Ok(());
        }
    }
    stream.send_data(Bytes::new(), true)
}

/// Sends bytes under flow control. Returns `false` if the client stops reading.
async fn send(stream: &mut SendStream<Bytes>, mut part: Bytes) -> Result<bool, h2::Error> {
    while !part.is_empty() {
        stream.reserve_capacity(part.len());
        let capacity = poll_fn(|cx| stream.poll_capacity(cx));
        let Ok(Some(capacity)) = timeout(READING_TIME_MAX, capacity).await else { return Ok(false) };
        stream.send_data(part.split_to(capacity?.min(part.len())), false)?;
    }
    Ok(true)
}
