//! The `[storage]` section: the store, and how nodes reach it. `muster.toml` in the root directory
//! explains each key.

use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_libpq::pem::FileError;
use serde::{Deserialize, Serialize};

use crate::error::StartError;

/// The store, and how nodes reach it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// The kind of store.
    pub kind: Kind,
    /// Bytes of requests that may wait. Beyond it senders are told to wait. Default 64 MiB.
    pub queue_bytes_max: usize,
    /// SQLite: the database file. Its directory must exist, be writable and be on a local disk (WAL
    /// needs shared memory).
    pub path: PathBuf,
    /// SQLite: the failures that an acknowledged write survives. Default `full`.
    pub synchronous: Synchronous,
    /// PostgreSQL: the servers, user and database. The node uses the server that accepts writes.
    /// The password belongs into `password_file`. Default
    /// `postgres://muster@127.0.0.1:5432/muster`.
    pub url: String,
    /// PostgreSQL: the connections for queries and writes, from 1 to 64. Fewer connections make
    /// larger groups of writes. Default 4.
    pub connections: usize,
    /// Redis: `host:port` of the server, of the sentinels, or of some nodes of the cluster.
    /// Default `127.0.0.1:6379`.
    pub addresses: Vec<String>,
    /// Redis: the kind of servers at these addresses. Default `standalone`, which
    /// detects a Redis Cluster.
    pub topology: Topology,
    /// Redis: the name of the master, with `topology = "sentinel"`. Default `mymaster`.
    pub sentinel_master: String,
    /// Redis: the database number; 0 with `topology = "cluster"`. Default 0.
    pub database: u32,
    /// Redis: the user of the login (ACL). Default none.
    pub username: Option<String>,
    /// Redis and PostgreSQL: a file that holds the password. Default none.
    pub password_file: Option<PathBuf>,
    /// Redis: the user of the login at the sentinels. Default none.
    pub sentinel_username: Option<String>,
    /// Redis: a file that holds the password of the sentinels. Default none.
    pub sentinel_password_file: Option<PathBuf>,
    /// Redis and PostgreSQL: whether connections are encrypted. Default: only those to PostgreSQL
    /// on another machine, or with `ca`.
    pub tls: Option<bool>,
    /// Redis and PostgreSQL: PEM file of the authorities that may issue the server's certificate.
    /// Default: those of the system.
    pub ca: Option<PathBuf>,
    /// Redis and PostgreSQL: PEM file of the client certificate, with its chain. Default none.
    pub certificate: Option<PathBuf>,
    /// Redis and PostgreSQL: PEM file of its private key. Default: the file of the certificate.
    pub key: Option<PathBuf>,
    /// Redis: the prefix of every key, so that several clusters can share a server. Default `m`.
    pub prefix: String,
    /// Redis: the number of replicas that must confirm a write before it is acknowledged
    /// (`WAIT`). Each group of writes then takes another round trip between servers. Default 0.
    pub replicas_min: u32,
    /// Whether nodes use a server, or a disk for SQLite, that can lose acknowledged writes.
    /// Default false.
    pub accept_data_loss: bool,
    /// Redis and PostgreSQL: milliseconds after which a waiting request expires, and an attempt is
    /// late. Default 5000.
    pub timeout_ms: u64,
    /// Redis and PostgreSQL: seconds for which acknowledged writes are kept. They are repeated if
    /// another server takes over without them. Default 10.
    pub recent_writes_seconds_max: u64,
    /// The limit of these writes in bytes, for each connection (a Redis Cluster has 16). Changes of
    /// access have this limit again. Default 16 MiB.
    pub recent_writes_bytes_max: usize,
    /// A store for message archives only, with the same keys. Default: archives lie in this store.
    pub archive: Option<Box<Config>>,
    /// The data that the operator gives up after a change of the configuration, by the names in
    /// the node's refusal. Default none.
    pub abandon: Vec<String>,
    /// Whether archived messages are written compressed: `compressed` of `[archive]`.
    #[serde(skip)]
    pub compresses_archives: bool,
    /// Whether the store creates its full-text index: `search` of `[archive]`.
    /// [`muster_store::Query::Search`] needs it.
    #[serde(skip)]
    pub indexes_archives: bool,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            kind: Kind::Sqlite,
            queue_bytes_max: 64 * 1024 * 1024,
            path: "/var/lib/muster/muster.db".into(),
            synchronous: Synchronous::Full,
            url: "postgres://muster@127.0.0.1:5432/muster".to_owned(),
            connections: 4,
            addresses: vec!["127.0.0.1:6379".to_owned()],
            topology: Topology::Standalone,
            sentinel_master: "mymaster".to_owned(),
            database: 0,
            username: None,
            password_file: None,
            sentinel_username: None,
            sentinel_password_file: None,
            tls: None,
            ca: None,
            certificate: None,
            key: None,
            prefix: "m".to_owned(),
            replicas_min: 0,
            accept_data_loss: false,
            timeout_ms: 5_000,
            recent_writes_seconds_max: 10,
            recent_writes_bytes_max: 16 * 1024 * 1024,
            archive: None,
            abandon: Vec::new(),
            compresses_archives: false,
            indexes_archives: false,
        }
    }
}

impl Config {
    /// How long a write may wait for an unreachable store.
    pub const QUEUE_TIME_MAX: Duration = Duration::from_secs(30);

    /// This store and the store for archives, each with the name of its section.
    pub fn stores(&self) -> impl Iterator<Item = (&'static str, &Self)> {
        let archive = self.archive.as_deref().map(|it| ("storage.archive", it));
        std::iter::once(("storage", self)).chain(archive)
    }

    /// How long a request may wait in the queue, and then for its answer.
    pub fn timeout(&self) -> Duration {
        Duration::from_millis(self.timeout_ms)
    }

    /// How long an acknowledged write is kept.
    pub fn recent_writes_time(&self) -> Duration {
        Duration::from_secs(self.recent_writes_seconds_max)
    }

    /// The files for TLS, each with the name of its setting.
    pub fn tls_files(&self) -> impl Iterator<Item = (&'static str, &Path)> {
        let files = [
            ("ca", &self.ca),
            ("certificate", &self.certificate),
            ("key", &self.key),
        ];
        files
            .into_iter()
            .filter_map(|(setting, path)| Some((setting, path.as_deref()?)))
    }

    /// Adds the setting that names the file.
    pub(crate) fn file_error(&self, FileError { path, reason }: FileError) -> StartError {
        let setting = self
            .tls_files()
            .find(|it| it.1 == path)
            .map_or("url", |it| it.0);
        StartError::File {
            setting,
            path,
            reason,
        }
    }
}

/// The kind of store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// One file, shared by all nodes of one machine.
    Sqlite,
    /// A Redis that all nodes of all machines share.
    Redis,
    /// A PostgreSQL that all nodes of all machines share.
    Postgres,
    /// Memory of the process, for tests.
    #[serde(skip)]
    Memory,
}

/// The failures that an acknowledged write survives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Synchronous {
    /// The end of every process. A power failure may lose the last writes, but does
    /// not damage the file.
    Normal,
    /// A power failure, too. Each group of writes takes one `fsync`.
    #[default]
    Full,
}

/// The kind of Redis servers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Topology {
    /// One server.
    #[default]
    Standalone,
    /// A master and replicas, watched by sentinels.
    Sentinel,
    /// A Redis Cluster.
    Cluster,
}

/// Reads a password. Each new connection calls this, so a new password needs no restart.
pub(crate) fn read_password(
    setting: &'static str,
    path: Option<&Path>,
) -> Result<Option<String>, StartError> {
    let Some(path) = path else { return Ok(None) };

    let text = muster_text::read(path).map_err(|error| StartError::File {
        setting,
        path: path.to_path_buf(),
        reason: error.to_string(),
    })?;
    Ok(Some(text.trim_end_matches(['\r', '\n']).to_owned()))
}
