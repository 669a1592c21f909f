//! Timeouts for the bodies of requests. The handlers limit their sizes.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use actix_http::error::PayloadError;
use actix_http::{BoxedPayloadStream, Payload};
use actix_web::Error;
use actix_web::body::{BodySize, BoxBody, MessageBody};
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::middleware::Next;
use actix_web::web::{Bytes, Data};
use futures_util::stream::{self, Stream as _};
use tokio::time::{Instant, timeout_at};

use super::Site;

/// The time limit for a small body.
const TIME_MAX: Duration = Duration::from_secs(20);
/// The minimum transfer rate. Each such number of received bytes extends the timeout by one second.
const BYTES_PER_SECOND: u64 = 16 * 1024;
/// The minimum transfer rate of uploaded files, which phones also send over slow networks.
const FILE_BYTES_PER_SECOND: u64 = 1024;

type Body = Rc<RefCell<Payload>>;

/// Refuses a body that comes too slowly, and closes the connection if a body was not read to its end.
pub(super) async fn limit<B: MessageBody + 'static>(
    request: ServiceRequest,
    next: Next<B>,
) -> Result<ServiceResponse<BoxBody>, Error> {
    let (request, payload) = request.into_parts();
    if matches!(payload, Payload::None) {
        let response = next.call(ServiceRequest::from_parts(request, payload)).await?;
        return Ok(response.map_into_boxed_body());
    }
    let body = Rc::new(RefCell::new(payload));
    let is_file = request.app_data::<Data<Site>>().is_some_and(|site| site.is_for_files(request.head()));
    let rate = if is_file { FILE_BYTES_PER_SECOND } else { BYTES_PER_SECOND };
    let payload = Payload::Stream { payload: with_timeout(body.clone(), rate) };
    let response = next.call(ServiceRequest::from_parts(request, payload)).await?;
    Ok(response.map_body(|_, response| BoxBody::new(Response { body: Box::pin(response), _request: body })))
}

/// A response body that keeps the request body alive. If the request body were dropped, actix-web would read the rest of a
/// chunked request without limit. If it is alive when the response is written, actix-web closes the connection.
struct Response<B> {
    body: Pin<Box<B>>,
    _request: Body,
}

impl<B: MessageBody> MessageBody for Response<B> {
    type Error = B::Error;

    fn size(&self) -> BodySize {
        self.body.size()
    }

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Self::Error>>> {
        self.get_mut().body.as_mut().poll_next(cx)
    }
}

fn with_timeout(body: Body, bytes_per_second: u64) -> BoxedPayloadStream {
    let begun = Instant::now();
    Box::pin(stream::unfold((body, 0), move |(body, bytes)| async move {
        let until = begun + TIME_MAX + Duration::from_secs(bytes / bytes_per_second);
        let part = poll_fn(|cx| Pin::new(&mut *body.borrow_mut()).poll_next(cx));
        let late = || Some(Err(PayloadError::Io(io::ErrorKind::TimedOut.into())));
        let part = timeout_at(until, part).await.unwrap_or_else(|_| late())?;
        let bytes = bytes + part.as_ref().map_or(0, |part| part.len() as u64);
        Some((part, (body, bytes)))
    }))
}
