//! One server of a directory: its pools of connections, and whether it answers.

use std::net::ToSocketAddrs;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use muster_metrics::Outage;
use native_tls::TlsConnector;
use parking_lot::{Mutex, MutexGuard};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use url::Url;

use crate::connection::{Connection, Page, Refusal, Search};
use crate::{Error, Settings};

muster_metrics::declare! {
    Counter muster_directory_queries_total(domain, server):
        "Searches and binds of logins, and probes; by domain and server.";
    Histogram muster_directory_query_seconds(domain, server): "The duration of answered queries; by domain and server.";
    Counter muster_directory_errors_total(domain, server):
        "Queries that an LDAP server failed or was too slow for; by domain and server. Wrong passwords do not count.";
    Gauge muster_directory_server_up(domain, server):
        "1 if the last probe of an LDAP server succeeded, else 0; by domain and server.";
}

/// An unused connection is replaced after this time, because firewalls forget connections
/// without closing them.
const IDLE_TIME_MAX: Duration = Duration::from_secs(60);
/// The time between two probes of a server that answers.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// The time between two probes of a server that has failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// A server that has left a bind unanswered is the last choice for binds during this time. Its
/// probes are searches, which may still work.
const BIND_AVOIDANCE_TIME: Duration = Duration::from_secs(300);

/// An operation that can be repeated on another connection or server.
pub(crate) trait Operation: Sync {
    type Output: Send;
    /// Whether the operation changes the identity of its connection. Such connections never search.
    const BINDS: bool;

    fn run(
        &self,
        connection: &mut Connection,
    ) -> impl Future<Output = Result<Self::Output, Error>> + Send;
}

impl Operation for Search<'_> {
    type Output = Page;
    const BINDS: bool = false;

    async fn run(&self, connection: &mut Connection) -> Result<Page, Error> {
        connection.search(self, None).await
    }
}

/// The check of a password.
pub(crate) struct Bind<'a> {
    pub(crate) dn: &'a str,
    pub(crate) password: &'a str,
    /// A server has got the password, and has neither answered nor closed the connection.
    pub(crate) is_unanswered: AtomicBool,
}

impl Operation for Bind<'_> {
    type Output = Result<(), Refusal>;
    const BINDS: bool = true;

    async fn run(&self, connection: &mut Connection) -> Result<Self::Output, Error> {
        self.is_unanswered.store(true, Ordering::Relaxed);
        let answer = connection.bind(self.dn, self.password).await;
        self.is_unanswered.store(false, Ordering::Relaxed);
        answer
    }
}

/// Connections for one purpose. Each serves one operation at a time.
struct Pool {
    permits: Semaphore,
    idle: Mutex<Vec<(Connection, Instant)>>,
}

impl Pool {
    fn new(connections_max: usize) -> Self {
        Self {
            permits: Semaphore::new(connections_max),
            idle: Mutex::default(),
        }
    }

    /// The unused connections that are young enough.
    fn idle(&self) -> MutexGuard<'_, Vec<(Connection, Instant)>> {
        let mut idle = self.idle.lock();
        idle.retain(|(_, since)| since.elapsed() < IDLE_TIME_MAX);
        idle
    }
}

/// A server.
pub(crate) struct Server {
    pub(crate) url: Url,
    domain: String,
    settings: Arc<Settings>,
    tls: TlsConnector,
    searches: Pool,
    binds: Pool,
    is_up: AtomicBool,
    /// When the server last left a bind unanswered.
    pub(crate) bind_unanswered_at: Mutex<Option<Instant>>,
    /// Only a monitored server logs its outages, because only probes are sure to see their end.
    outage: OnceLock<Outage>,
    /// Held during a DNS lookup. A timeout cannot end a lookup, so a slow name server could
    /// otherwise take all blocking threads.
    lookup: Arc<tokio::sync::Mutex<()>>,
}

impl Server {
    pub(crate) fn new(domain: &str, url: Url, settings: Arc<Settings>, tls: TlsConnector) -> Self {
        let [searches, binds] = [(); 2].map(|()| Pool::new(settings.connections_max));
        Self {
            url,
            domain: domain.to_owned(),
            settings,
            tls,
            searches,
            binds,
            is_up: AtomicBool::new(true),
            bind_unanswered_at: Mutex::default(),
            outage: OnceLock::new(),
            lookup: Arc::default(),
        }
    }

    /// Whether the last operation succeeded.
    pub(crate) fn is_up(&self) -> bool {
        self.is_up.load(Ordering::Relaxed)
    }

    /// Whether other servers are preferred for binds.
    pub(crate) fn is_avoided_for_binds(&self) -> bool {
        let unanswered_at = *self.bind_unanswered_at.lock();
        unanswered_at.is_some_and(|at| at.elapsed() < BIND_AVOIDANCE_TIME)
    }

    /// Opens a connection outside the pools. It is not bound.
    pub(crate) async fn open(&self) -> Result<Connection, Error> {
        let tcp = self
            .connect()
            .await
            .map_err(|error| Error::Connect(error.to_string()))?;
        Connection::open(tcp, &self.url, &self.settings, &self.tls).await
    }

    async fn connect(&self) -> std::io::Result<TcpStream> {
        let port = self.url.port().unwrap_or(if self.url.scheme() == "ldaps" {
            636
        } else {
            389
        });
        let name = format!("{}:{port}", self.url.host_str().unwrap_or_default());
        let guard = self.lookup.clone().lock_owned().await;
        let (addresses, guard) =
            tokio::task::spawn_blocking(move || (name.to_socket_addrs(), guard)).await?;
        drop(guard);
        let tcp = TcpStream::connect(addresses?.as_slice()).await?;
        tcp.set_nodelay(true)?;
        Ok(tcp)
    }

    /// Opens a connection of the service account outside the pools.
    pub(crate) async fn open_for_searches(&self) -> Result<Connection, Error> {
        let mut connection = self.open().await?;
        connection.bind_service_account(&self.settings).await?;
        Ok(connection)
    }

    /// Runs an operation on a pooled connection. A connection that fails or is cancelled does not
    /// return to its pool.
    pub(crate) async fn run<O: Operation>(&self, operation: &O) -> Result<O::Output, Error> {
        let pool = if O::BINDS {
            &self.binds
        } else {
            &self.searches
        };
        let _permit = pool.permits.acquire().await.map_err(|_| Error::Busy)?;
        let mut pooled = pool.idle().pop().map(|(connection, _)| connection);
        loop {
            let is_pooled = pooled.is_some();
            let mut connection = match pooled.take() {
                Some(connection) => connection,
                None if O::BINDS => self.open().await?,
                None => self.open_for_searches().await?,
            };
            match operation.run(&mut connection).await {
                Ok(output) => {
                    pool.idle().push((connection, Instant::now()));
                    return Ok(output);
                }
                // The server may have restarted, or closed the connection while it was unused.
                Err(Error::Connection(_)) if is_pooled => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Limits the duration of an attempt.
    pub(crate) async fn timed<T>(
        &self,
        attempt: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let timeout = Error::Timeout(self.settings.timeout_seconds);
        tokio::time::timeout(self.settings.timeout(), attempt)
            .await
            .unwrap_or(Err(timeout))
    }

    /// Limits the duration of an attempt, and records its result.
    pub(crate) async fn attempt<T>(
        &self,
        attempt: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let started = Instant::now();
        let result = self.timed(attempt).await;
        muster_directory_queries_total(self.domain.clone(), self.url.to_string()).increment(1);
        match &result {
            Ok(_) => {
                muster_directory_query_seconds(self.domain.clone(), self.url.to_string())
                    .record(started.elapsed());
                self.is_up.store(true, Ordering::Relaxed);
                if let Some(seconds) = self.outage.get().and_then(Outage::ends) {
                    tracing::info!(domain = self.domain, server = %self.url, seconds, "a server of the directory answers again");
                }
            }
            // One name with too many entries says nothing about the server.
            Err(Error::TooManyEntries(_)) => {}
            Err(error) => self.fail(error),
        }
        result
    }

    /// Records a failure. Other servers are preferred until this one answers again.
    pub(crate) fn fail(&self, error: &dyn std::fmt::Display) {
        muster_directory_errors_total(self.domain.clone(), self.url.to_string()).increment(1);
        self.searches.idle().clear();
        self.binds.idle().clear();
        self.is_up.store(false, Ordering::Relaxed);
        if self.outage.get().is_some_and(Outage::begins) {
            tracing::warn!(domain = self.domain, server = %self.url, %error, "a server of the directory has failed");
        }
    }

    /// Reads the base of the users as the service account.
    pub(crate) async fn probe(&self) -> Result<(), Error> {
        // The attribute "1.1" requests no attributes (RFC 4511 §4.5.1.8).
        self.run(&Search::entry(&self.settings.user_base, vec!["1.1"]))
            .await
            .map(drop)
    }

    /// Probes a server until it is dropped. Its gauge then has no value, so that a removed
    /// server causes no alert.
    pub(crate) async fn monitor(server: Weak<Self>) {
        let Some((domain, url)) = server
            .upgrade()
            .map(|it| (it.domain.clone(), it.url.to_string()))
        else {
            return;
        };
        let gauge = muster_directory_server_up(domain.clone(), url.clone());
        muster_directory_errors_total(domain.clone(), url.clone()).increment(0);
        muster_directory_queries_total(domain, url).increment(0);
        while let Some(server) = server.upgrade() {
            server.outage.get_or_init(|| {
                Outage::of("directory", format!("{} {}", server.domain, server.url))
            });
            // A panic counts as a failed probe. The server of a tenant must not end this
            // task or the process.
            let probe = AssertUnwindSafe(server.attempt(server.probe())).catch_unwind();
            let is_up = matches!(probe.await, Ok(Ok(_)));
            gauge.set(u8::from(is_up));
            // This closes the connections that logins have not used for a while.
            drop(server.binds.idle());
            drop(server);
            tokio::time::sleep(if is_up {
                PROBE_INTERVAL
            } else {
                RETRY_INTERVAL
            })
            .await;
        }
        gauge.set(f64::NAN);
    }
}
