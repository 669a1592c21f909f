//! Connects to PostgreSQL: the settings, TLS, and the search for the primary.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use openssl::ssl::{SslConnector, SslMethod};
use parking_lot::{Mutex, RwLock};
use postgres_openssl::MakeTlsConnector;
use tokio_postgres::config::{LoadBalanceHosts, SslMode, TargetSessionAttrs};

use super::super::config::{Config, read_password};
use super::super::error::StartError;
use super::connection::Connection;
use super::errors;
use super::late::Monitor;

/// A server, or several of which one is the primary.
pub(super) struct Server {
    settings: tokio_postgres::Config,
    password_file: Option<PathBuf>,
    tls: MakeTlsConnector,
    timeout: Duration,
    /// The identity of the newest session of a worker.
    pub(super) identity: RwLock<i64>,
    /// When a connection has last begun to check the workers of Citus.
    pub(super) checked_at: Mutex<Instant>,
    /// Whether Citus has distributed the tables.
    pub(super) is_distributed: bool,
    pub(super) monitor: Monitor,
}

impl Server {
    /// # Errors
    /// A setting is invalid, or a file cannot be read.
    pub(super) fn new(config: &Config) -> Result<Self, StartError> {
        let invalid = |error: tokio_postgres::Error| StartError::Url(errors::text(&error));
        let mut settings: tokio_postgres::Config = config.url.parse().map_err(invalid)?;
        if let Some(password) = read_password("password_file", config.password_file.as_deref())? {
            settings.password(password);
        }
        if config.tls {
            settings.ssl_mode(SslMode::Require);
        } else if settings.get_ssl_mode() == SslMode::Prefer {
            // `Prefer` would accept any certificate, or none.
            settings.ssl_mode(SslMode::Disable);
        }
        let timeout = config.timeout();
        // A machine that is lost or hangs does not refuse connections. It must not use up each attempt to find the primary.
        let hosts = u32::try_from(settings.get_hosts().len()).unwrap_or(u32::MAX).max(1);
        settings
            .load_balance_hosts(LoadBalanceHosts::Random)
            .connect_timeout(timeout / hosts)
            .tcp_user_timeout(timeout)
            .target_session_attrs(TargetSessionAttrs::ReadWrite);
        Ok(Self {
            settings,
            password_file: config.password_file.clone(),
            tls: connector(config)?,
            timeout,
            identity: RwLock::new(0),
            checked_at: Instant::now().into(),
            is_distributed: false,
            monitor: Monitor::default(),
        })
    }

    /// The time after which a statement is late.
    pub(super) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Connects to the primary.
    pub(super) async fn connect(&self) -> Result<Connection, tokio_postgres::Error> {
        self.connect_with(self.settings.clone()).await
    }

    /// Connects to a worker of Citus, with the user, the password and the TLS settings of the coordinator.
    pub(super) async fn connect_to_worker(
        &self,
        host: &str,
        port: u16,
        database: &str,
    ) -> Result<Connection, tokio_postgres::Error> {
        let mut settings = tokio_postgres::Config::new();
        settings.host(host).port(port).dbname(database).tcp_user_timeout(self.timeout);
        settings.ssl_mode(self.settings.get_ssl_mode()).channel_binding(self.settings.get_channel_binding());
        if let Some(user) = self.settings.get_user() {
            settings.user(user);
        }
        if let Some(password) = self.settings.get_password() {
            settings.password(password);
        }
        if let Some(options) = self.settings.get_options() {
            settings.options(options);
        }
        self.connect_with(settings).await
    }

    async fn connect_with(
        &self,
        mut settings: tokio_postgres::Config,
    ) -> Result<Connection, tokio_postgres::Error> {
        if let Ok(Some(password)) = read_password("password_file", self.password_file.as_deref()) {
            settings.password(password);
        }
        loop {
            // `connect_timeout` covers only TCP. After a server that accepts and then hangs, the next attempt has a new order.
            let attempt = Connection::open(settings.clone(), self.tls.clone(), self.timeout);
            if let Ok(connected) = tokio::time::timeout(self.timeout * 2, attempt).await {
                return connected;
            }
        }
    }
}

fn connector(config: &Config) -> Result<MakeTlsConnector, StartError> {
    let failed = |error: openssl::error::ErrorStack| StartError::Settings(error.to_string());
    let mut builder = SslConnector::builder(SslMethod::tls_client()).map_err(failed)?;
    if let Some(path) = &config.ca {
        builder
            .set_ca_file(path)
            .map_err(|error| StartError::Authority { path: path.clone(), reason: error.to_string() })?;
    }
    Ok(MakeTlsConnector::new(builder.build()))
}
