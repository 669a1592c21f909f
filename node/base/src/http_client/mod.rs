//! The client for all outgoing HTTP requests. It limits each answer, follows no redirect, and
//! decompresses nothing.
//!
//! A client belongs to one service, whose host and port the operator has chosen. Any *other host*
//! or port comes from a user or from an answer of that service. The client connects to such a host
//! only at addresses that the rules of federation allow.

mod addresses;
mod answer;
#[cfg(test)]
mod connection_tests;
mod errors;
mod local;
mod pool;
mod retry;
mod signature;
#[cfg(test)]
mod tests;
mod threads;

use std::io::{self, ErrorKind, Read};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use http_body_util::StreamBody;
use http1::Response;
use http1::request::{Builder, Parts};
use hyper::body::Frame;
use muster_actors::{FairPermit, FairSemaphore, ShareKey};
use muster_proto::federation::Federation;
use reqwest::Body;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout, timeout_at};
use url::Url;

use addresses::OtherHosts;
use answer::Answer;
pub use errors::reason_of;
use pool::{Pool, Settings};
pub use retry::{
    RETRY_AFTER_MAX, cause_of, is_temporary, is_temporary_status, repeat, retry_after, temporary,
};
pub use signature::signed_post;
use threads::Thread;

// queue: Requests to account services, OpenID providers and ACME | `requests_max` at once; one timeout of waiting | FIFO, the networks of clients in turn | once after a closed connection | The request fails unsent.

/// The size of the parts in which a streamed body passes between threads.
const PART_BYTES: usize = 256 * 1024;

/// A response whose body is not read yet. The time limit also applies to the body, and the
/// caller limits its size.
pub type Streamed = Response<Box<dyn Read>>;

/// The limits of one service.
#[derive(Clone, Copy)]
pub struct Limits {
    /// The time from the DNS lookup to the last byte of the body.
    pub time_max: Duration,
    /// The size of a body that is read whole.
    pub body_bytes_max: usize,
    /// The number of open requests.
    pub requests_max: usize,
}

/// The client of one service. Clones share connections and limits.
#[derive(Clone)]
pub struct HttpClient {
    /// The URL that the operator has chosen. Only its host and its port count.
    url: Option<Arc<Url>>,
    pool: Arc<Pool>,
    /// `None`: other hosts are refused.
    other_hosts: Option<Arc<OtherHosts>>,
    permits: Arc<FairSemaphore>,
    limits: Limits,
}

/// The extension of a response whose request was sent twice.
#[derive(Clone)]
pub struct Repeated;

/// The head of a request that a client may send.
struct Call {
    head: Parts,
    url: Url,
    pool: Arc<Pool>,
    /// `None`: the request goes to the configured host.
    other_hosts: Option<Arc<OtherHosts>>,
    limits: Limits,
}

impl HttpClient {
    /// A client for the host of `url`. It trusts the certificate authorities in `ca`, or else those
    /// of the system. With an empty `url` it reaches only [other hosts](Self::with_other_hosts).
    pub fn new(url: &str, ca: Option<&Path>, limits: Limits) -> Self {
        let ca = ca.map(|file| muster_text::read_bytes(file).unwrap_or_default());
        Self::trusting(url, ca.as_deref(), limits)
    }

    /// Like [`Self::new`], with the certificate authorities as PEM text.
    pub fn trusting(url: &str, ca: Option<&[u8]>, limits: Limits) -> Self {
        let settings = Settings {
            ca: ca.map(Arc::from),
            uses_proxy: true,
            ..Settings::new(limits)
        };
        Self::with_settings(url, settings)
    }

    /// A client for a program on this machine, without a proxy. With a Unix socket, `url` only
    /// fills the header `Host`.
    pub fn local(url: &str, socket: Option<&Path>, limits: Limits) -> Self {
        let settings = Settings {
            is_local: true,
            socket: socket.map(Arc::from),
            ..Settings::new(limits)
        };
        Self::with_settings(url, settings)
    }

    fn with_settings(url: &str, settings: Settings) -> Self {
        let limits = settings.limits;
        Self {
            url: url.parse().ok().map(Arc::new),
            pool: Pool::new(settings),
            other_hosts: None,
            permits: Arc::new(FairSemaphore::new(limits.requests_max, limits.requests_max)),
            limits,
        }
    }

    /// Permits other hosts, at the addresses that these rules allow.
    pub fn with_other_hosts(self, rules: &Federation) -> Self {
        Self {
            other_hosts: Some(Arc::new(OtherHosts::new(&self.pool.settings, rules))),
            ..self
        }
    }

    /// Uses only HTTP/2, on one lasting connection.
    pub fn with_http2(self) -> Self {
        let pool = Pool::new(Settings {
            is_http2: true,
            tls: Arc::default(),
            ..self.pool.settings.clone()
        });
        Self { pool, ..self }
    }

    /// Sends a request once, and reads its whole response. It first waits until fewer than
    /// [`Limits::requests_max`] requests are open.
    pub async fn send(&self, request: Builder, body: Vec<u8>) -> io::Result<Response<Vec<u8>>> {
        let _permit = self.permit(ShareKey::default()).await?;
        let call = self.call(request)?;
        call.thread().run(call.fetch(body.into())).await
    }

    /// Like [`Self::send`], but ignores the body of the response.
    pub async fn send_for_head(&self, request: Builder, body: Vec<u8>) -> io::Result<Response<()>> {
        let _permit = self.permit(ShareKey::default()).await?;
        let call = self.call(request)?;
        let thread = call.thread();
        let head = async { Ok(call.open(body.into()).await?.map(Answer::discard)) };
        thread.run(head).await
    }

    /// Like [`Self::send`], for a request that is safe to repeat.
    ///
    /// The request is repeated once if the service closes the connection, which it can do to an
    /// idle connection at any time.
    pub async fn exchange(&self, request: Builder, body: Vec<u8>) -> io::Result<Response<Vec<u8>>> {
        self.exchange_for(ShareKey::default(), request, body).await
    }

    /// Like [`Self::exchange`]. Waiting requests of different shares take turns.
    pub async fn exchange_for(
        &self,
        share: ShareKey,
        request: Builder,
        body: Vec<u8>,
    ) -> io::Result<Response<Vec<u8>>> {
        let _permit = self.permit(share).await?;
        let call = self.call(request)?;
        call.thread().run(call.exchange(body.into())).await
    }

    /// Runs blocking work within the limits of one request. Work that hangs neither delays the end
    /// of the node, nor takes a blocking thread of the caller's runtime.
    pub async fn spawn_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let permit = self.permit(ShareKey::default()).await?;
        let task = Thread::Configured.handle()?.spawn_blocking(move || {
            let _permit = permit;
            work()
        });
        Deadline::after(self.limits.time_max)
            .limit(async { task.await? })
            .await
    }

    /// The wait has a time limit of its own. With one limit for the wait and the request, each
    /// request in a long queue would begin too late for its answer.
    async fn permit(&self, share: ShareKey) -> io::Result<FairPermit> {
        timeout(self.limits.time_max, self.permits.acquire(share))
            .await
            .map_err(|_| io::Error::other("too many requests wait"))
    }

    /// Runs blocking requests on a shared thread. It fails at once if [`Limits::requests_max`]
    /// requests are open.
    pub fn try_run<T>(&self, work: impl FnOnce(&Self) -> io::Result<T>) -> io::Result<T> {
        let permit = self.permits.try_acquire(ShareKey::default());
        let _permit = permit.ok_or_else(|| io::Error::other("too many requests are open"))?;
        work(self)
    }

    /// Sends a request, and blocks until the whole response is read and checked.
    ///
    /// # Errors
    /// [`Self::open`] fails, the body cannot be read, or the body exceeds the limits.
    pub fn fetch(&self, request: Builder, body: &[u8]) -> io::Result<Response<Vec<u8>>> {
        let call = self.call(request)?;
        call.thread().block_on(call.fetch(body.to_vec().into()))
    }

    /// Sends a request, and blocks until the head of the response is read.
    ///
    /// # Errors
    /// The request is invalid or names a host that this client may not reach, or the
    /// connection has failed.
    pub fn open(&self, request: Builder, body: &[u8]) -> io::Result<Streamed> {
        let call = self.call(request)?;
        let thread = call.thread();
        let answer = thread.block_on(call.open(body.to_vec().into()))?;
        Ok(answer.map(|body| body.into_reader(thread)))
    }

    /// Like [`Self::open`], with a body that is not in memory.
    ///
    /// # Errors
    /// [`Self::open`] fails, or `body` cannot be read.
    pub fn upload(&self, request: Builder, body: &mut dyn Read) -> io::Result<Streamed> {
        let call = self.call(request)?;
        let thread = call.thread();
        let (parts, mut receiver) = mpsc::channel::<io::Result<Frame<Bytes>>>(1);
        let frames = StreamBody::new(stream::poll_fn(move |cx| receiver.poll_recv(cx)));
        let answer = thread.start(call.open(Body::wrap(frames)))?;

        let deadline = Deadline::after(self.limits.time_max);
        let pass = |parts: mpsc::Sender<_>, frame: io::Result<Frame<Bytes>>| {
            let sent = async move { parts.send(frame).await.map_err(io::Error::other) };
            thread.block_on(deadline.limit(sent))
        };
        loop {
            let mut part = Vec::new();
            match body.take(PART_BYTES as u64).read_to_end(&mut part) {
                Ok(0) => {
                    drop(parts);
                    break;
                }
                // If the service takes no more, its answer or its error has the cause.
                Ok(_) => {
                    if pass(parts.clone(), Ok(Frame::data(part.into()))).is_err() {
                        break;
                    }
                }
                Err(error) => {
                    // A body that only ends would look complete.
                    _ = pass(parts, Err(error.kind().into()));
                    return Err(error);
                }
            }
        }

        Ok(answer()?.map(|body| body.into_reader(thread)))
    }

    fn call(&self, request: Builder) -> io::Result<Call> {
        let (head, ()) = request.body(()).map_err(io::Error::other)?.into_parts();
        let url = Url::parse(&head.uri.to_string()).map_err(io::Error::other)?;

        let is_configured = self.url.as_ref().is_some_and(|own| {
            own.host() == url.host() && own.port_or_known_default() == url.port_or_known_default()
        });
        if !is_configured && self.other_hosts.is_none() {
            return Err(io::Error::other(
                "the URL does not name the configured host",
            ));
        }
        Ok(Call {
            head,
            url,
            pool: self.pool.clone(),
            other_hosts: self.other_hosts.clone().filter(|_| !is_configured),
            limits: self.limits,
        })
    }
}

impl Call {
    fn thread(&self) -> Thread {
        if self.other_hosts.is_some() {
            Thread::OtherHosts
        } else {
            Thread::Configured
        }
    }

    /// The first request reads the certificate authorities, which is not the service's delay.
    async fn begin(&self) -> io::Result<Deadline> {
        if !self.pool.settings.is_plain_and_local(&self.url) {
            self.pool.settings.tls().await?;
        }
        Ok(Deadline::after(self.limits.time_max))
    }

    async fn attempt(&self, body: Body, deadline: Deadline) -> io::Result<Response<Answer>> {
        let response = async {
            let pool = match &self.other_hosts {
                Some(others) => others.pool_for(&self.url).await?,
                None => &*self.pool,
            };
            if pool.settings.is_plain_and_local(&self.url) {
                let socket = pool.settings.socket.as_deref();
                return local::send(socket, &self.head, &self.url, body).await;
            }
            Ok(pool.send(&self.head, &self.url, body).await?.into())
        };
        Answer::of(deadline.limit(response).await?, deadline)
    }

    async fn read(&self, body: Bytes, deadline: Deadline) -> io::Result<Response<Vec<u8>>> {
        let (head, answer) = self.attempt(body.into(), deadline).await?.into_parts();
        let body = answer.read_whole(self.limits.body_bytes_max).await?;
        Ok(Response::from_parts(head, body))
    }

    async fn open(self, body: Body) -> io::Result<Response<Answer>> {
        self.attempt(body, self.begin().await?).await
    }

    async fn fetch(self, body: Bytes) -> io::Result<Response<Vec<u8>>> {
        self.read(body, self.begin().await?).await
    }

    async fn exchange(self, body: Bytes) -> io::Result<Response<Vec<u8>>> {
        let deadline = self.begin().await?;
        match self.read(body.clone(), deadline).await {
            Err(error) if errors::is_closed(&error) => {
                let mut response = self.read(body, deadline).await?;
                response.extensions_mut().insert(Repeated);
                Ok(response)
            }
            outcome => outcome,
        }
    }
}

/// The end of the time limit of one request.
#[derive(Clone, Copy)]
struct Deadline {
    at: Instant,
    time_max: Duration,
}

impl Deadline {
    fn after(time_max: Duration) -> Self {
        Self {
            at: Instant::now() + time_max,
            time_max,
        }
    }

    async fn limit<T>(self, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        // `timeout_at` alone never ends a series of steps that are each ready at once.
        if Instant::now() < self.at
            && let Ok(outcome) = timeout_at(self.at, work).await
        {
            return outcome;
        }
        let seconds = self.time_max.as_secs_f32();
        let text = format!("timeout: no answer within {seconds} s");
        Err(io::Error::new(ErrorKind::TimedOut, text))
    }
}
