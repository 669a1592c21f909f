//! Connects to PostgreSQL: the settings, and the search for the primary.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use muster_libpq::{Connector, Host};
use parking_lot::{Mutex, RwLock};
use rand::seq::SliceRandom;
use tokio_postgres::config::{LoadBalanceHosts, TargetSessionAttrs};

use super::super::config::{Config, read_password};
use super::super::error::StartError;
use super::super::remote::worker::RETRY;
use super::connection::Connection;
use super::errors;
use super::tls;

/// The longest wait for a host before the next one is tried too.
const HEAD_START_MAX: Duration = Duration::from_secs(1);

/// A server, or several of which one is the primary.
pub(super) struct Server {
    connector: Connector,
    password_file: Option<PathBuf>,
    timeout: Duration,
    /// The identity of the newest session of a worker.
    pub(super) identity: RwLock<i64>,
    /// When a connection has last begun to check the workers of Citus.
    pub(super) checked_at: Mutex<Instant>,
    /// Whether Citus has distributed the tables.
    pub(super) is_distributed: bool,
    /// The connection on which all workers check [late](super::late) statements, and the time until
    /// which they use it. The first late statement opens it.
    pub(super) monitor: tokio::sync::Mutex<Option<(tokio::time::Instant, Connection)>>,
}

impl Server {
    /// Reads the settings, without connecting.
    ///
    /// # Errors
    /// A setting is invalid, or a file cannot be read.
    pub(super) fn new(config: &Config) -> Result<Self, StartError> {
        let mut connector = tls::connector(config)?;
        if let Some(password) = read_password("password_file", config.password_file.as_deref())? {
            connector.settings.password(password);
        }

        let timeout = config.timeout();
        // A lost machine does not refuse connections. It must not delay the error for long.
        let hosts = u32::try_from(connector.hosts.len()).unwrap_or(u32::MAX);
        connector
            .settings
            .load_balance_hosts(LoadBalanceHosts::Random)
            .connect_timeout(timeout / hosts)
            .tcp_user_timeout(timeout)
            .target_session_attrs(TargetSessionAttrs::ReadWrite);

        Ok(Self {
            connector,
            password_file: config.password_file.clone(),
            timeout,
            identity: RwLock::new(0),
            checked_at: Instant::now().into(),
            is_distributed: false,
            monitor: tokio::sync::Mutex::default(),
        })
    }

    /// The time after which a statement is late.
    pub(super) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Connects to the primary. A host that hangs accepts the connection and never answers, so each
    /// host gets only a head start. Their order is random, so a former primary that still takes
    /// writes cannot hide its successor.
    ///
    /// # Errors
    /// Each host has failed. A refused login is the preferred error, and then any other
    /// answer of a server.
    pub(super) async fn connect(&self) -> Result<Connection, tokio_postgres::Error> {
        let mut hosts = Vec::from_iter(&self.connector.hosts);
        hosts.shuffle(&mut rand::rng());

        let attempt = async |index: usize, pause| {
            tokio::time::sleep(pause).await;
            let settings = self.connector.settings.clone();
            (index, self.connect_with(hosts[index], settings).await)
        };

        let mut untried = 0..hosts.len();
        let mut attempts = FuturesUnordered::new();
        let mut failures = BTreeMap::new();
        let head_start = HEAD_START_MAX.min(self.timeout / 4);

        while failures.len() < hosts.len() {
            attempts.extend(untried.next().map(|index| attempt(index, Duration::ZERO)));
            let Ok(Some((index, outcome))) =
                tokio::time::timeout(head_start, attempts.next()).await
            else {
                continue;
            };
            match outcome {
                Ok(connection) => return Ok(connection),
                Err(error) => drop(failures.insert(index, error)),
            }
            // A standby can become the primary while another host hangs.
            attempts.push(attempt(index, RETRY.max));
        }

        let rank = |error: &tokio_postgres::Error| {
            (
                errors::is_login_refused(error),
                error.code().is_some(),
                muster_libpq::is_insecure(error),
            )
        };
        Err(failures
            .into_values()
            .max_by_key(rank)
            .expect("there is a host"))
    }

    /// `host:port` of each host, if the URL lists several.
    pub(super) fn listed_hosts(&self) -> Vec<String> {
        let hosts = &self.connector.hosts;
        hosts
            .iter()
            .filter(|_| hosts.len() > 1)
            .map(Host::to_string)
            .collect()
    }

    /// Connects to one of the [listed hosts](Self::listed_hosts), also if it is a standby.
    pub(super) async fn connect_to_host(
        &self,
        index: usize,
    ) -> Result<Connection, tokio_postgres::Error> {
        let mut settings = self.connector.settings.clone();
        settings.target_session_attrs(TargetSessionAttrs::Any);
        self.connect_with(&self.connector.hosts[index], settings)
            .await
    }

    /// Connects to a worker of Citus, with the user, the password and the TLS settings
    /// of the coordinator.
    pub(super) async fn connect_to_worker(
        &self,
        host: &str,
        port: u16,
        database: &str,
    ) -> Result<Connection, tokio_postgres::Error> {
        let host = Host {
            name: host.to_owned(),
            address: None,
            port,
        };
        let mut settings = self.connector.settings.clone();
        settings
            .dbname(database)
            .connect_timeout(self.timeout)
            .target_session_attrs(TargetSessionAttrs::Any);
        self.connect_with(&host, settings).await
    }

    /// Connects with these settings and the present content of the password file. An attempt that
    /// hangs is repeated, so the caller must limit the time.
    async fn connect_with(
        &self,
        host: &Host,
        mut settings: tokio_postgres::Config,
    ) -> Result<Connection, tokio_postgres::Error> {
        if let Ok(Some(password)) = read_password("password_file", self.password_file.as_deref()) {
            settings.password(password);
        }

        loop {
            // `connect_timeout` covers only TCP. A server can accept a connection and then hang.
            let attempt = Connection::open(&self.connector, host, settings.clone(), self.timeout);
            if let Ok(connected) = tokio::time::timeout(self.timeout * 2, attempt).await {
                return connected;
            }
        }
    }
}
