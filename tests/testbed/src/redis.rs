//! A Redis server or a sentinel that the harness runs. Acknowledged writes survive the
//! death of its process.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use rustix::process::Signal;
use toml::{Table, Value};

use super::StoreServer;

const ANSWER_TIME_MAX: Duration = Duration::from_secs(2);

/// A redis-server.
pub struct Redis {
    /// The name of the server.
    pub name: String,
    /// Where it listens, also after it has been started again.
    pub address: SocketAddr,
    server: muster_dev::redis::Redis,
}

/// The number of writes that a server has received.
#[derive(Clone, Copy, Debug)]
pub struct WriteCount {
    /// The number of script calls. Nodes write only through scripts.
    pub scripts: u64,
    /// The replication offset in bytes.
    pub bytes: u64,
}

impl Redis {
    /// Starts a data server with these additional settings. A full synchronisation of a replica
    /// starts without delay.
    pub(super) fn start(directory: &Path, name: &str, settings: &str) -> anyhow::Result<Self> {
        Self::with_settings(
            directory,
            name,
            &format!("repl-diskless-sync-delay 0\n{settings}"),
        )
    }

    /// Starts a server or a sentinel.
    pub(super) fn with_settings(
        directory: &Path,
        name: &str,
        settings: &str,
    ) -> anyhow::Result<Self> {
        let mut server = muster_dev::redis::Redis::at(&directory.join(name), settings)?;
        server.start()?;
        Ok(Self {
            name: name.to_owned(),
            address: server.address,
            server,
        })
    }

    /// The `[storage]` section for nodes that use this server.
    pub(super) fn storage(&self) -> Table {
        let mut storage = Table::new();
        storage.insert("kind".into(), Value::String("redis".into()));
        storage.insert(
            "addresses".into(),
            Value::Array(vec![Value::String(self.address.to_string())]),
        );
        storage
    }

    /// Sends a command on a new connection, and returns its reply as text.
    ///
    /// # Errors
    /// It does not answer in time, or refuses.
    pub fn command(&self, words: &str) -> anyhow::Result<String> {
        let mut stream = TcpStream::connect_timeout(&self.address, ANSWER_TIME_MAX)?;
        stream.set_read_timeout(Some(ANSWER_TIME_MAX))?;
        stream.write_all(format!("{words}\r\n").as_bytes())?;
        let mut stream = BufReader::new(stream);
        let mut head = String::new();
        stream.read_line(&mut head)?;
        match head.trim_end().split_at_checked(1) {
            Some(("$", length)) => {
                let mut text = vec![0; length.parse()?];
                stream.read_exact(&mut text)?;
                Ok(String::from_utf8_lossy(&text).into_owned())
            }
            Some(("+" | ":", answer)) => Ok(answer.to_owned()),
            _ => bail!("{} answers {head:?} to {words}", self.name),
        }
    }

    /// A value from a section of the server's INFO: the rest of the line that begins with `begin`.
    ///
    /// # Errors The server does not answer in time, or has no such line.
    pub fn info(&self, section: &str, begin: &str) -> anyhow::Result<String> {
        let facts = self.command(&format!("INFO {section}"))?;
        let fact = facts.lines().find_map(|line| line.strip_prefix(begin));
        fact.map(str::to_owned)
            .with_context(|| format!("{} says nothing of {begin}", self.name))
    }

    /// Whether the server answers as a master.
    pub(super) fn is_master(&self) -> bool {
        self.info("replication", "role:")
            .is_ok_and(|role| role == "master")
    }

    /// Whether the server is a replica with a link to its master.
    pub(super) fn follows(&self) -> bool {
        self.info("replication", "master_link_status:")
            .is_ok_and(|link| link == "up")
    }

    /// Closes the replication links. Otherwise a suspended replica would later read the data that
    /// the kernel has kept for it.
    ///
    /// # Errors
    /// The server does not answer.
    pub fn disconnect_replicas(&self) -> anyhow::Result<()> {
        self.command("CLIENT KILL TYPE replica").map(drop)
    }

    /// The writes that a master has executed so far.
    ///
    /// # Errors
    /// The server does not answer.
    pub fn write_count(&self) -> anyhow::Result<WriteCount> {
        let stats = self.command("INFO commandstats")?;
        let calls = |name: &str| {
            let line = stats
                .lines()
                .find_map(|line| line.strip_prefix(name)?.strip_prefix(":calls="));
            line.map_or(Ok(0), |line| {
                line.split(',').next().unwrap_or_default().parse::<u64>()
            })
        };
        let scripts = calls("cmdstat_eval")? + calls("cmdstat_evalsha")?;
        Ok(WriteCount {
            scripts,
            bytes: self.info("replication", "master_repl_offset:")?.parse()?,
        })
    }

    /// The replication offset of the server at the time of its promotion.
    ///
    /// # Errors
    /// The server does not answer.
    pub fn offset_at_promotion(&self) -> anyhow::Result<u64> {
        let next: u64 = self.info("replication", "second_repl_offset:")?.parse()?;
        next.checked_sub(1).context("it has always been the master")
    }
}

impl StoreServer for Redis {
    fn kill(&mut self) -> anyhow::Result<()> {
        self.server.kill();
        Ok(())
    }

    fn pause(&mut self) -> anyhow::Result<()> {
        self.server.signal(Signal::STOP)
    }

    fn heal(&mut self) -> anyhow::Result<()> {
        self.server.start()
    }

    fn data(&self) -> PathBuf {
        self.server.directory.clone()
    }
}
