//! `/http-bind`: XMPP over BOSH (XEP-0124, XEP-0206), for clients that have only HTTP.
//!
//! A session exists only on the node that created it, and ends with that node. It exchanges whole
//! elements with its stream through a pipe (`Framing::Elements`).

mod body;
mod session;

use std::collections::HashMap;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use actix_web::http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    ACCESS_CONTROL_MAX_AGE, CONTENT_LENGTH, CONTENT_TYPE, ORIGIN, VARY,
};
use actix_web::http::{Method, StatusCode};
use actix_web::web::{self, Data, Payload, ServiceConfig};
use actix_web::{HttpRequest, HttpResponse, HttpResponseBuilder, guard};
use data_encoding::HEXLOWER;
use futures_util::StreamExt;
use muster_actors::{AcceptedStream, KeyedSemaphore, LoginTurn, PermitHolder};
use muster_cluster::simulation::Pipe;
use muster_config::paths;
use muster_proto::options::Limits;
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};
use tokio::sync::{mpsc, oneshot};

use super::budget::xml_cost;
use super::connection::Demand;
use super::listener::{HttpListener, header_text};
use super::{Backend, exchange};
use body::Body;
use session::{BoshSession, Request};

// queue: Requests of a BOSH session | {QUEUED_REQUESTS_MAX} | by `rid` | – | Further requests wait in their connections.

/// The standard path of the endpoint.
pub const PATH: &str = paths::BOSH;
/// The time for which a browser may reuse the answer to a preflight request, in seconds. The
/// default is five. The node still checks the origin of each request.
const PREFLIGHT_SECONDS: u32 = 7_200;
/// The capacity of the pipe between a session and its stream in each direction, in bytes.
const PIPE_BYTES: usize = 16 * 1024;
/// The capacity of a session's request queue.
const QUEUED_REQUESTS_MAX: usize = 8;
/// The maximum size of a request before login, in bytes. Afterwards a request can have one stanza
/// of maximum size in addition.
const SMALL_BYTES_MAX: usize = 64 * 1024;
/// The start of a request, in bytes. The node parses it for anybody, because it names the session.
const START_BYTES: usize = 1024;
/// The session does not exist, or has ended.
const NO_SESSION: Error = Error::Terminal("item-not-found");
/// The body is malformed.
const BAD_REQUEST: Error = Error::Terminal("bad-request");
/// The client has exceeded a limit.
const POLICY_VIOLATION: Error = Error::Terminal("policy-violation");

/// Why a request does not reach a session.
enum Error {
    /// A terminal binding condition (XEP-0124 §17.2).
    Terminal(&'static str),
    /// This node takes no new sessions.
    NotServing,
    /// The body is too large.
    TooLarge,
    /// The client's address or network sends too much.
    RateLimited,
}

/// The queue of a session, the holder of the memory for its bodies, and whether its client
/// has authenticated.
type Entry = (mpsc::Sender<Request>, PermitHolder, Arc<AtomicBool>);

/// The sessions of a listener, by id.
pub(super) struct Sessions {
    entries: Mutex<HashMap<String, Entry>>,
    /// Counts the open requests of authenticated sessions by their address.
    users: KeyedSemaphore<IpAddr>,
}

impl Default for Sessions {
    fn default() -> Self {
        Self {
            entries: Mutex::default(),
            users: KeyedSemaphore::new(usize::MAX, usize::MAX),
        }
    }
}

impl Sessions {
    fn all(&self) -> MutexGuard<'_, HashMap<String, Entry>> {
        self.entries.lock()
    }

    /// Whether the start of this request names an authenticated session.
    fn is_from_user(&self, bytes: &[u8], limits: &Limits) -> Result<bool, Error> {
        let tag = Body::parse_tag(&bytes[..bytes.len().min(START_BYTES)], limits);
        let Some(sid) = tag.as_ref().and_then(|tag| tag.attribute("sid")) else {
            return Ok(false);
        };

        let sessions = self.all();
        let (.., is_authenticated) = sessions.get(sid).ok_or(NO_SESSION)?;
        Ok(is_authenticated.load(Ordering::Relaxed))
    }

    /// Whether an authenticated session has an open request from this address.
    pub(super) fn has_user_at(&self, address: IpAddr) -> bool {
        self.users.is_held(&address)
    }
}

/// The routes of the endpoint: its standard path, and the further paths of the listener.
pub fn routes(app: &mut ServiceConfig, listener: &HttpListener, backend: Arc<dyn Backend>) {
    let endpoint = |pattern: &str| {
        web::resource(pattern)
            .route(web::post().to(request))
            .route(web::method(Method::OPTIONS).to(options))
    };
    app.app_data(Data::from(backend)).service(endpoint(PATH));

    let listed = listener.settings.bosh_paths.clone();
    if listed.is_empty() {
        return;
    }
    let is_further_path = guard::fn_guard(move |context| {
        let head = context.head();
        let path = head.uri.path();
        let is_start_page = path == "/" && [Method::GET, Method::HEAD].contains(&head.method);
        !is_start_page && paths::covers(&listed, path)
    });
    app.service(endpoint("/{path:.*}").guard(is_further_path));
}

/// Handles a request. The response can be delayed up to the client's `wait` time.
async fn request(
    request: HttpRequest,
    payload: Payload,
    listener: Data<HttpListener>,
    backend: Data<dyn Backend>,
) -> HttpResponse {
    let Some(mut response) = response(&request, &listener) else {
        return HttpResponse::Forbidden().finish();
    };

    let (status, condition) = match answer(&request, payload, &listener, &**backend).await {
        Ok(body) => return response.body(body),
        Err(Error::Terminal(condition)) => (StatusCode::OK, condition),
        // With this status, a proxy tries another node.
        Err(Error::NotServing) => (StatusCode::SERVICE_UNAVAILABLE, "system-shutdown"),
        Err(Error::TooLarge) => (StatusCode::PAYLOAD_TOO_LARGE, "policy-violation"),
        // The session continues, and the client may repeat its request (XEP-0124 §17.1).
        Err(Error::RateLimited) => return response.status(StatusCode::TOO_MANY_REQUESTS).finish(),
    };
    response
        .status(status)
        .body(body::terminate(Some(condition)))
}

/// Passes a request to its session, and returns the body of the response.
async fn answer(
    request: &HttpRequest,
    payload: Payload,
    listener: &Data<HttpListener>,
    backend: &dyn Backend,
) -> Result<String, Error> {
    let body = read(request, payload, listener, backend).await?;

    let turn = request
        .conn_data::<Rc<Demand>>()
        .and_then(|demand| demand.turn.take());
    let turn = turn.filter(|_| body.attribute("sid").is_none());
    let entry = body
        .attribute("sid")
        .map(|sid| listener.sessions.all().get(sid).cloned());
    let is_user = entry
        .iter()
        .flatten()
        .any(|(.., is_authenticated)| is_authenticated.load(Ordering::Relaxed));
    if is_user {
        exchange::protect_connection(request);
    }
    let _user = request
        .peer_addr()
        .filter(|_| is_user)
        .and_then(|peer| listener.sessions.users.try_acquire(peer.ip()));
    let (session, holder, _) = match entry {
        Some(entry) => entry.ok_or(NO_SESSION)?,
        None => open(request, &body, listener, backend, turn)?,
    };

    let (reply, answered) = oneshot::channel();
    let memory = exchange::take_memory(request, &holder);
    session
        .send(Request {
            body,
            memory,
            reply,
        })
        .await
        .map_err(|_| NO_SESSION)?;
    answered.await.map_err(|_| NO_SESSION)
}

/// Reads the body of a request.
async fn read(
    request: &HttpRequest,
    payload: Payload,
    listener: &HttpListener,
    backend: &dyn Backend,
) -> Result<Body, Error> {
    let options = backend.options();
    let limits = &options.limits;
    let bytes = receive(request, payload, listener, limits).await?;
    let peer = request.peer_addr().ok_or(Error::NotServing)?;
    let parse = || Body::parse(&bytes, limits).ok_or(BAD_REQUEST);

    // The limits of a session see only valid requests, so the client's address
    // pays for the parsing.
    if bytes.len() <= START_BYTES || listener.sessions.is_from_user(&bytes, limits)? {
        listener
            .clients
            .budget
            .charge(peer.ip(), xml_cost(bytes.len()))
            .await
            .map_err(|_| Error::RateLimited)?;
        return parse();
    }

    // Before a login, the parsing of a larger request counts for the budget of logins.
    let system = backend.system().ok_or(Error::NotServing)?;
    let turn = system
        .admission_queue()
        .acquire_for_request(peer.ip(), bytes.len())
        .await;
    let mut turn = turn.map_err(|_| POLICY_VIOLATION)?;
    turn.run(listener.settings.threads, async { parse() }).await
}

/// Receives the bytes of a body.
async fn receive(
    request: &HttpRequest,
    mut payload: Payload,
    listener: &HttpListener,
    limits: &Limits,
) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    let bytes_max = limits.stanza_bytes_max + SMALL_BYTES_MAX;
    let announced =
        header_text(request.headers(), CONTENT_LENGTH).and_then(|text| text.parse().ok());
    while bytes.len().max(announced.unwrap_or(0)) <= bytes_max {
        let Some(part) = payload.next().await else {
            return Ok(bytes);
        };
        let part = part.map_err(|_| BAD_REQUEST)?;
        let becomes_large =
            bytes.len() <= SMALL_BYTES_MAX && bytes.len() + part.len() > SMALL_BYTES_MAX;
        if becomes_large && !listener.sessions.is_from_user(&bytes, limits)? {
            break;
        }
        bytes.extend_from_slice(&part);
    }
    Err(Error::TooLarge)
}

/// Answers the preflight request of a browser, which precedes a request from a
/// page of another site.
async fn options(request: HttpRequest, listener: Data<HttpListener>) -> HttpResponse {
    match response(&request, &listener) {
        Some(mut response) => response
            .insert_header((ACCESS_CONTROL_ALLOW_METHODS, "POST"))
            .insert_header((ACCESS_CONTROL_ALLOW_HEADERS, "content-type"))
            .insert_header((ACCESS_CONTROL_MAX_AGE, PREFLIGHT_SECONDS))
            .finish(),
        None => HttpResponse::Forbidden().finish(),
    }
}

/// A response with CORS headers. `None`: the origin of the request is not allowed.
fn response(request: &HttpRequest, listener: &HttpListener) -> Option<HttpResponseBuilder> {
    if !listener.allows_origin(request.head()) {
        return None;
    }
    let mut response = HttpResponse::Ok();
    response
        .insert_header((CONTENT_TYPE, "text/xml; charset=utf-8"))
        .insert_header((VARY, "origin"));
    if let Some(origin) = header_text(request.headers(), ORIGIN) {
        response.insert_header((ACCESS_CONTROL_ALLOW_ORIGIN, origin));
    }
    Some(response)
}

/// Creates a session and its stream (XEP-0124 §7).
fn open(
    request: &HttpRequest,
    body: &Body,
    listener: &Data<HttpListener>,
    backend: &dyn Backend,
    turn: Option<Box<LoginTurn>>,
) -> Result<Entry, Error> {
    let admitted = listener.admit_stream(backend, request.peer_addr());
    let (system, mut admission) = admitted.map_err(|(status, _)| {
        if status == StatusCode::TOO_MANY_REQUESTS {
            POLICY_VIOLATION
        } else {
            Error::NotServing
        }
    })?;
    admission.login = turn;
    let mut id = [0; 16];
    openssl::rand::rand_bytes(&mut id).map_err(|_| Error::Terminal("internal-server-error"))?;
    let id = HEXLOWER.encode(&id);
    let session = BoshSession::new(id.clone(), body).ok_or(BAD_REQUEST)?;
    let (ours, theirs) = tokio::io::duplex(PIPE_BYTES);
    let alive = Arc::new(());
    let stream_end = StreamEnd {
        pipe: theirs,
        session: Arc::downgrade(&alive),
    };
    system.accept(
        AcceptedStream::Bosh(Box::new(stream_end)),
        admission,
        &listener.sockets,
    );
    let (request_sender, requests) = mpsc::channel(QUEUED_REQUESTS_MAX);
    let entry = (
        request_sender,
        session.holder.clone(),
        session.is_authenticated.clone(),
    );
    listener.sessions.all().insert(id.clone(), entry.clone());
    let listener = listener.clone();
    actix_rt::spawn(async move {
        session.run(requests, ours).await;
        listener.sessions.all().remove(&id);
        drop(alive);
    });
    Ok(entry)
}

/// The stream's end of the pipe.
struct StreamEnd {
    pipe: DuplexStream,
    session: std::sync::Weak<()>,
}

impl Pipe for StreamEnd {
    fn is_closed_by_peer(&self) -> bool {
        self.session.strong_count() == 0
    }
}

impl AsyncRead for StreamEnd {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.pipe).poll_read(cx, buffer)
    }
}

impl AsyncWrite for StreamEnd {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.pipe).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.pipe).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.pipe).poll_shutdown(cx)
    }
}
