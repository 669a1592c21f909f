//! One request and its response, within the budget of the client. The handlers limit the
//! size of each body.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::net::{IpAddr, Ipv4Addr};
use std::pin::{Pin, pin};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use actix_http::error::PayloadError;
use actix_http::{BoxedPayloadStream, ConnectionType, Payload, Request};
use actix_web::body::{BodySize, BoxBody, MessageBody};
use actix_web::http::header::{CONTENT_LENGTH, TRANSFER_ENCODING};
use actix_web::http::{Method, StatusCode};
use actix_web::web::Bytes;
use actix_web::{HttpMessage, HttpRequest, HttpResponse};
use futures_util::{StreamExt, stream};
use muster_actors::{NetworkPermit, PermitHolder, Priority};
use tokio::time::{Instant, timeout, timeout_at};

use super::budget::{BodyKind, Memory, PERMIT_BYTES, REQUEST_BYTES, count_excess};
use super::clients::{Clients, EVICTED, Refusal};
use super::connection::{Demand, Phase};
use super::listener::header_text;

/// The time limit for a small body.
const TIME_MAX: Duration = Duration::from_secs(20);
/// The minimum transfer rate. Each such number of received bytes extends the timeout by one second.
const BYTES_PER_SECOND: u32 = 16 * 1024;
/// Files can be slower by this factor, because phones send them over slow networks. Their bytes
/// are as much cheaper.
const FILE_FACTOR: u32 = 16;
/// The minimum cost of one read or chunk of a body, in bytes.
const PART_BYTES_MIN: usize = 512;
/// The time for which a response waits for a small body that its handler has ignored. The
/// connection then stays usable.
const SKIP_TIME_MAX: Duration = Duration::from_millis(100);

/// The permits for the body of a request. The request owns them, because a handler can
/// outlive its connection.
type RequestMemory = Rc<RefCell<Memory>>;

/// Gives the permits of a request to a holder that keeps the body after the response.
pub(super) fn take_memory(request: &HttpRequest, holder: &PermitHolder) -> Memory {
    let memory = request
        .extensions()
        .get::<RequestMemory>()
        .map(|memory| memory.take())
        .unwrap_or_default();
    for permit in memory.iter() {
        permit.transfer(holder);
    }
    memory
}

/// The request has proved that it is from a user. Until its response is written, no new connection
/// replaces its connection.
pub fn protect_connection(request: &HttpRequest) {
    if let Some(demand) = request.conn_data::<Rc<Demand>>() {
        demand.holder.set_priority(Priority::Protected);
    }
}

/// Answers a request by `handler`, unless the client has exceeded a limit.
pub(super) async fn run(
    mut request: Request,
    kind: BodyKind,
    clients: Arc<Clients>,
    handler: impl AsyncFnOnce(Request) -> HttpResponse,
) -> HttpResponse<ResponseBody> {
    let demand = request
        .conn_data::<Rc<Demand>>()
        .cloned()
        .unwrap_or_default();
    let holder = &demand.holder;
    let is_get = request.method() == Method::GET;
    holder.set_priority(Priority::Anonymous);
    if kind == BodyKind::File {
        // The transfer of a file is no login.
        demand.turn.take();
    }
    let identified = clients.identify(request.head_mut(), holder);
    let body = RequestBody::attach(&mut request, kind, clients, demand.clone());
    let budget = &body.clients.budget;
    let head_bytes = demand.take_bytes();
    let mut permit = None;
    let mut memory = Memory::new();
    let answer = async {
        permit = identified?;
        if [CONTENT_LENGTH, TRANSFER_ENCODING]
            .iter()
            .all(|name| request.headers().contains_key(name))
        {
            body.left.set(None);
            return Err((
                StatusCode::BAD_REQUEST,
                "the request has Content-Length and Transfer-Encoding",
            ));
        }
        let mut handled = pin!(async {
            budget
                .charge(body.address, REQUEST_BYTES + head_bytes)
                .await?;
            let response = handler(request).await;
            body.finish().await.map(|()| response)
        });
        let response = match holder.run(&mut handled).await {
            Ok(response) => response,
            Err(Duration::ZERO) => Err(EVICTED),
            Err(grace_period) => timeout(grace_period, handled).await.unwrap_or(Err(EVICTED)),
        };
        let (head, content) = response?.into_parts();
        let content = content.try_into_bytes();
        // Built-in files take no memory. The response to a change is not refused here, because the
        // change has happened.
        if let Some(bytes) = content
            .as_ref()
            .ok()
            .filter(|bytes| is_get && bytes.is_unique())
        {
            budget.hold(
                (body.address, holder),
                BodyKind::Buffered,
                bytes.len(),
                &mut memory,
            )?;
        }
        Ok(head.set_body(content.map_or_else(|stream| stream, BoxBody::new)))
    };
    let refuse = |(status, why): Refusal| HttpResponse::build(status).body(format!("{why}\n"));
    answer
        .await
        .unwrap_or_else(refuse)
        .map_body(|head, content| {
            let is_complete = body.left.get() == Some(0);
            if !is_complete || holder.is_evicted() {
                head.set_connection_type(ConnectionType::Close);
            }
            demand.turn.take();
            demand.set(Phase::Handler);
            let next = if is_complete {
                Phase::Response
            } else {
                Phase::Closing
            };
            ResponseBody {
                content,
                unsent: Bytes::new(),
                request: body,
                next,
                _permit: permit,
                _memory: memory,
            }
        })
}

/// The body of a request. The connection reads it only while the handler waits for it.
struct RequestBody {
    payload: RefCell<Payload>,
    kind: BodyKind,
    demand: Rc<Demand>,
    clients: Arc<Clients>,
    address: IpAddr,
    memory: Weak<RefCell<Memory>>,
    received: Cell<usize>,
    /// The bytes that have not arrived. `None`: the body is chunked and has not ended.
    left: Cell<Option<usize>>,
    /// The first read sets it.
    deadline: Cell<Option<Instant>>,
    refusal: Cell<Option<Refusal>>,
}

impl RequestBody {
    /// Replaces the payload of a request with a limited one.
    fn attach(
        request: &mut Request,
        kind: BodyKind,
        clients: Arc<Clients>,
        demand: Rc<Demand>,
    ) -> Rc<Self> {
        let payload = request.take_payload();
        let memory = RequestMemory::default();
        let length = match payload {
            Payload::None => Some(0),
            _ => header_text(request.headers(), CONTENT_LENGTH)
                .and_then(|text| text.trim().parse().ok()),
        };
        let body = Rc::new(Self {
            payload: RefCell::new(payload),
            kind,
            demand,
            clients,
            address: request
                .peer_addr()
                .map_or(Ipv4Addr::UNSPECIFIED.into(), |peer| peer.ip()),
            memory: Rc::downgrade(&memory),
            received: Cell::new(0),
            left: Cell::new(length),
            deadline: Cell::new(None),
            refusal: Cell::new(None),
        });
        request.extensions_mut().insert(memory);
        let parts = stream::try_unfold(body.clone(), |body| async move {
            let part = body
                .next_part()
                .await
                .inspect_err(|refusal| body.refusal.set(Some(*refusal)));
            part.map(|part| part.map(|part| (part, body)))
                .map_err(|_| PayloadError::Incomplete(None))
        });
        let payload: BoxedPayloadStream = Box::pin(parts);
        *request.payload() = Payload::Stream { payload };
        body
    }

    /// The next part, which can be empty. `None`: the body has ended.
    async fn next_part(&self) -> Result<Option<Bytes>, Refusal> {
        if self.left.get() == Some(0) {
            return Ok(None);
        }
        let deadline = self
            .deadline
            .get()
            .unwrap_or_else(|| Instant::now() + TIME_MAX);
        let polled = timeout_at(deadline, poll_fn(|cx| self.poll_part(cx)))
            .await
            .ok();
        let Some((part, read_bytes)) = polled.filter(|_| Instant::now() < deadline) else {
            count_excess("body_time");
            return Err((StatusCode::REQUEST_TIMEOUT, "the body arrives too slowly"));
        };
        let part = part.map_err(|_| {
            (
                StatusCode::BAD_REQUEST,
                "the body is incomplete or malformed",
            )
        })?;
        let length = part.as_ref().map_or(0, Bytes::len);
        self.received.set(self.received.get() + length);
        self.left.set(
            part.as_ref()
                .map_or(Some(0), |_| Some(self.left.get()?.saturating_sub(length))),
        );
        let budget = &self.clients.budget;
        if let Some(memory) = self.memory.upgrade() {
            let client = (self.address, &self.demand.holder);
            budget.hold(
                client,
                self.kind,
                self.received.get(),
                &mut memory.borrow_mut(),
            )?;
        }
        let factor = if self.kind == BodyKind::File {
            FILE_FACTOR
        } else {
            1
        };
        let cost = PART_BYTES_MIN.max(read_bytes / factor as usize);
        let delay = budget.charge(self.address, cost).await?;
        let earned = Duration::from_secs(length as u64) * factor / BYTES_PER_SECOND;
        self.deadline
            .set(Some(deadline + earned + delay.min(earned)));
        Ok(part)
    }

    /// Takes a part from the parser, or lets the connection read once. Also returns the number of
    /// bytes that were read.
    fn poll_part(
        &self,
        cx: &mut Context<'_>,
    ) -> Poll<(Result<Option<Bytes>, PayloadError>, usize)> {
        match (
            self.payload.borrow_mut().poll_next_unpin(cx),
            self.demand.take_bytes(),
        ) {
            (Poll::Ready(part), bytes) => Poll::Ready((part.transpose(), bytes)),
            (Poll::Pending, 0) => {
                self.demand.body.register(cx.waker());
                self.demand.set(match (self.kind, self.left.get()) {
                    (BodyKind::File, Some(left)) => Phase::File(left),
                    (_, left) => Phase::Body(left),
                });
                Poll::Pending
            }
            // The read contained only sizes or extensions of chunks.
            (Poll::Pending, bytes) => Poll::Ready((Ok(Some(Bytes::new())), bytes)),
        }
    }

    /// Skips a small rest of the body. Fails if the handler could not read the body.
    async fn finish(&self) -> Result<(), Refusal> {
        self.refusal.get().map_or(Ok(()), Err)?;
        if self
            .left
            .get()
            .is_some_and(|left| (1..PERMIT_BYTES).contains(&left))
        {
            // After a failure the connection is closed.
            let _ = timeout(SKIP_TIME_MAX, async {
                while let Ok(Some(_)) = self.next_part().await {}
            })
            .await;
        }
        Ok(())
    }
}

/// The body of a response. It yields small parts, because actix-http copies each part into the
/// buffer of the connection.
pub(super) struct ResponseBody {
    content: BoxBody,
    unsent: Bytes,
    /// actix-http would wait for the rest of a chunked body that was dropped.
    request: Rc<RequestBody>,
    next: Phase,
    /// Behind an HTTP proxy: the permit of the client.
    _permit: Option<NetworkPermit>,
    _memory: Memory,
}

impl MessageBody for ResponseBody {
    type Error = <BoxBody as MessageBody>::Error;

    fn size(&self) -> BodySize {
        self.content.size()
    }

    fn poll_next(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, Self::Error>>> {
        if self.unsent.is_empty() {
            match ready!(Pin::new(&mut self.content).poll_next(cx)) {
                Some(Ok(part)) => self.unsent = part,
                end => return Poll::Ready(end),
            }
        }
        let count = self.unsent.len().min(PERMIT_BYTES);
        Poll::Ready(Some(Ok(self.unsent.split_to(count))))
    }
}

impl Drop for ResponseBody {
    fn drop(&mut self) {
        self.request.demand.set(self.next);
    }
}

#[cfg(test)]
mod tests {
    use actix_web::http::header::X_FORWARDED_FOR;
    use muster_config::{Kind, Listener, ListenerTls};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_evicted_request_gets_its_response_or_status_503_after_the_grace_period() {
        let proxies = vec!["10.0.0.1/32".parse().unwrap()];
        let tls = Some(ListenerTls::Direct);
        let listener = Listener {
            kind: Kind::Http,
            tls,
            proxies,
            connections_max: Some(16),
            ..Listener::default()
        };
        let request = |network: u8| {
            let mut request = Request::new();
            request.head_mut().peer_addr = "10.0.0.1:1".parse().ok();
            request.headers_mut().insert(
                X_FORWARDED_FOR,
                format!("192.0.{network}.1").parse().unwrap(),
            );
            request
        };
        for (seconds, status) in [(1, 200), (3, 503)] {
            let clients = Arc::new(Clients::new(&listener));
            let others = PermitHolder::default();
            others.set_priority(Priority::Protected);
            let acquire = |network| {
                clients
                    .identify(request(network).head_mut(), &others)
                    .unwrap()
            };
            let _older = [1; 7].map(acquire);
            let handler = async |_| {
                let _newer = [2; 7].map(acquire);
                tokio::time::sleep(Duration::from_secs(seconds)).await;
                HttpResponse::Ok().finish()
            };
            let response = run(request(1), BodyKind::Buffered, clients.clone(), handler).await;
            assert_eq!(
                (response.status().as_u16(), response.head().keep_alive()),
                (status, false)
            );
        }
    }
}
