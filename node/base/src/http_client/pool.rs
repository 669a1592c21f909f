//! The connections of a client.

use std::collections::{BTreeMap, HashSet};
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use http1::header::CONTENT_LENGTH;
use http1::request::Parts;
use http1::{HeaderMap, Method};
use native_tls::{Certificate, TlsConnector};
use parking_lot::Mutex;
use reqwest::{Body, Client, Response, redirect};
use tokio::sync::OnceCell;
use tokio::task::spawn_blocking;
use tokio::time::Instant;
use url::{Origin, Url};

use super::addresses::Resolver;
use super::answer::HEAD_BYTES_MAX;
use super::{Limits, errors};

/// The value of the header `User-Agent`.
pub(super) const SOFTWARE: &str = "Muster";
/// The number of TLS connectors that are kept for further clients.
const CONNECTORS_MAX: usize = 16;
/// The number of hosts to which a pool keeps idle connections.
const HOSTS_MAX: usize = 32;
/// The idle connections to one host.
const IDLE_MAX: usize = 32;
/// The time for which an idle HTTP/1 connection stays open.
const IDLE_TIME_MAX: Duration = Duration::from_secs(15);
/// The interval of the pings of HTTP/2. They keep firewalls from forgetting an idle connection.
const PING_INTERVAL: Duration = Duration::from_secs(60);
/// The time limit for the answer to a ping.
const PING_TIME_MAX: Duration = Duration::from_secs(5);
/// The pause after an HTTP/2 connection could not be made. Requests fail at once meanwhile.
const FAILURE_PAUSE: Duration = Duration::from_secs(1);

/// How a pool connects.
#[derive(Clone)]
pub(super) struct Settings {
    pub(super) limits: Limits,
    /// The certificate authorities that replace those of the system, as PEM text.
    pub(super) ca: Option<Arc<[u8]>>,
    /// Whether the service is a program on this machine.
    pub(super) is_local: bool,
    pub(super) socket: Option<Arc<Path>>,
    /// Whether the proxies of the environment apply.
    pub(super) uses_proxy: bool,
    pub(super) resolver: Resolver,
    pub(super) is_http2: bool,
    pub(super) tls: Arc<OnceCell<TlsConnector>>,
}

impl Settings {
    pub(super) fn new(limits: Limits) -> Self {
        Self {
            limits,
            ca: None,
            is_local: false,
            socket: None,
            uses_proxy: false,
            resolver: Resolver::default(),
            is_http2: false,
            tls: Arc::default(),
        }
    }

    /// Whether a request needs neither TLS nor a pool.
    pub(super) fn is_plain_and_local(&self, url: &Url) -> bool {
        self.is_local && !self.is_http2 && url.scheme() == "http"
    }

    /// OpenSSL reads all certificate authorities of the system for each connector, even if `ca`
    /// replaces them. So clients with equal settings share one.
    pub(super) async fn tls(&self) -> io::Result<&TlsConnector> {
        type Key = (Option<Arc<[u8]>>, bool);
        static SHARED: tokio::sync::Mutex<BTreeMap<Key, TlsConnector>> =
            tokio::sync::Mutex::const_new(BTreeMap::new());

        let create = || async {
            let key = (self.ca.clone(), self.is_http2);
            let mut shared = SHARED.lock().await;
            if let Some(known) = shared.get(&key) {
                return Ok(known.clone());
            }

            let (ca, is_http2) = key.clone();
            let new = spawn_blocking(move || connector(ca.as_deref(), is_http2)).await??;
            if shared.len() >= CONNECTORS_MAX {
                shared.pop_last();
            }
            shared.insert(key, new.clone());
            Ok(new)
        };
        self.tls.get_or_try_init(create).await
    }

    fn client(&self, tls: &TlsConnector) -> io::Result<Client> {
        let mut builder = Client::builder()
            .tls_backend_preconfigured(tls.clone())
            .dns_resolver(self.resolver.clone())
            .redirect(redirect::Policy::none())
            .user_agent(SOFTWARE)
            .connect_timeout(self.limits.time_max)
            .pool_max_idle_per_host(self.limits.requests_max.min(IDLE_MAX));
        if !self.uses_proxy {
            builder = builder.no_proxy();
        }
        if let Some(path) = &self.socket {
            builder = builder.unix_socket(path.clone());
        }

        let builder = if self.is_http2 {
            builder
                .http2_prior_knowledge()
                .http2_max_header_list_size(HEAD_BYTES_MAX as u32)
                .http2_keep_alive_interval(PING_INTERVAL)
                .http2_keep_alive_timeout(PING_TIME_MAX)
                .http2_keep_alive_while_idle(true)
                .pool_idle_timeout(None)
        } else {
            builder.http1_only().pool_idle_timeout(IDLE_TIME_MAX)
        };
        builder.build().map_err(errors::to_io)
    }
}

/// An unreadable `ca` trusts nobody.
fn connector(ca: Option<&[u8]>, is_http2: bool) -> io::Result<TlsConnector> {
    let mut builder = TlsConnector::builder();
    builder.disable_built_in_roots(ca.is_some());
    let authorities = ca.and_then(|pem| Certificate::stack_from_pem(pem).ok());
    for authority in authorities.unwrap_or_default() {
        builder.add_root_certificate(authority);
    }
    if is_http2 {
        builder.request_alpns(&["h2"]);
    }
    builder.build().map_err(io::Error::other)
}

/// The headers to send.
pub(super) fn headers_of(head: &Parts, body: &Body) -> HeaderMap {
    let mut headers = head.headers.clone();
    // `hyper` states no length for an empty body, and S3 refuses such a request.
    if [Method::POST, Method::PUT].contains(&head.method) && body.as_bytes() == Some(&[]) {
        headers.insert(CONTENT_LENGTH, 0.into());
    }
    headers
}

pub(super) struct Pool {
    pub(super) settings: Settings,
    connections: Mutex<Option<Connections>>,
    /// Only for HTTP/2. The first request of a connection holds the lock.
    state: tokio::sync::Mutex<State>,
}

/// Dropping it closes each connection after its open requests.
struct Connections {
    client: Client,
    hosts: HashSet<Origin>,
    /// The beginning of the first request since the last response.
    silent_since: Option<Instant>,
}

/// The last known state of an HTTP/2 connection.
enum State {
    Unknown,
    Works,
    Failed(Instant, ErrorKind, String),
}

impl Pool {
    pub(super) fn new(settings: Settings) -> Arc<Self> {
        Arc::new(Self {
            settings,
            connections: Mutex::default(),
            state: State::Unknown.into(),
        })
    }

    /// Sends a request, and reads the head of its response.
    pub(super) async fn send(&self, head: &Parts, url: &Url, body: Body) -> io::Result<Response> {
        let tls = self.settings.tls().await?;
        if !self.settings.is_http2 {
            let (client, _) = self.client_for(url, tls)?;
            let response = self.send_with(&client, head, url, body).await;
            return response.map_err(errors::to_io);
        }

        // APNs allows one stream until it has seen a valid token, so a first request goes alone.
        let mut state = self.state.lock().await;
        if let State::Failed(at, kind, text) = &*state
            && at.elapsed() < FAILURE_PAUSE
        {
            return Err(io::Error::new(*kind, text.clone()));
        }
        let (client, is_new) = self.client_for(url, tls)?;
        let is_first = is_new || !matches!(*state, State::Works);
        if is_first {
            *state = State::Unknown;
        }
        let first = is_first.then_some(state);

        match self.send_with(&client, head, url, body).await {
            Ok(response) => {
                if let Some(mut state) = first {
                    *state = State::Works;
                }
                Ok(response)
            }
            Err(error) => {
                let is_connect = error.is_connect();
                let error = errors::to_io(error);
                let mut state = match first {
                    Some(state) => state,
                    None => self.state.lock().await,
                };
                *state = if is_connect {
                    State::Failed(Instant::now(), error.kind(), error.to_string())
                } else {
                    State::Unknown
                };
                Err(error)
            }
        }
    }

    async fn send_with(
        &self,
        client: &Client,
        head: &Parts,
        url: &Url,
        body: Body,
    ) -> reqwest::Result<Response> {
        let headers = headers_of(head, &body);
        let request = client.request(head.method.clone(), url.clone());
        let response = request.headers(headers).body(body).send().await?;
        if let Some(connections) = &mut *self.connections.lock() {
            connections.silent_since = None;
        }
        Ok(response)
    }

    /// Also returns whether the client is new.
    ///
    /// `reqwest` limits idle connections only for each host, and keeps an HTTP/2 connection that
    /// answers nothing but pings. So a new client replaces one with many hosts or without progress.
    fn client_for(&self, url: &Url, tls: &TlsConnector) -> io::Result<(Client, bool)> {
        let host = url.origin();
        let is_stalled = |since: Instant| since.elapsed() >= self.settings.limits.time_max;
        let mut current = self.connections.lock();
        let usable = current.take().filter(|it| {
            (it.hosts.len() < HOSTS_MAX || it.hosts.contains(&host))
                && !it.silent_since.is_some_and(is_stalled)
        });

        let is_new = usable.is_none();
        let connections = current.insert(match usable {
            Some(connections) => connections,
            None => Connections {
                client: self.settings.client(tls)?,
                hosts: HashSet::new(),
                silent_since: None,
            },
        });
        connections.hosts.insert(host);
        connections.silent_since.get_or_insert_with(Instant::now);
        Ok((connections.client.clone(), is_new))
    }
}
