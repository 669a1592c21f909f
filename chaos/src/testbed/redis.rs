//! A Redis server or a sentinel that the harness runs. Acknowledged writes survive the death of its process.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use rustix::process::Signal;
use toml::{Table, Value};

use super::StoreServer;
use super::process::{Command, Process};

const START_TIME_MAX: Duration = Duration::from_secs(20);
const ANSWER_TIME_MAX: Duration = Duration::from_secs(2);

/// The settings of a server. A full synchronisation of a replica starts without delay.
const SERVER: &str = "appendonly yes\nappendfsync everysec\nsave \"\"\nrepl-diskless-sync-delay 0\n";

/// A redis-server.
pub struct Redis {
    /// The name of the server.
    pub name: String,
    /// Where it listens, also after it has been started again.
    pub address: SocketAddr,
    directory: PathBuf,
    sentinel: bool,
    process: Option<Process>,
    paused: bool,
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
    /// Starts a data server with these additional settings.
    pub(super) fn start(directory: &Path, name: &str, settings: &str) -> anyhow::Result<Self> {
        Self::new(directory, name, &format!("{SERVER}{settings}"), false)
    }

    /// Starts a sentinel.
    pub(super) fn sentinel(directory: &Path, name: &str, settings: &str) -> anyhow::Result<Self> {
        Self::new(directory, name, settings, true)
    }

    fn new(directory: &Path, name: &str, settings: &str, sentinel: bool) -> anyhow::Result<Self> {
        let directory = directory.join(name);
        std::fs::create_dir_all(&directory)?;
        let address = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?;
        // A file, because sentinels write changes of the configuration to it.
        let place =
            format!("bind {}\nport {}\ndir \"{}\"\n", address.ip(), address.port(), directory.display());
        std::fs::write(directory.join("conf"), place + settings)?;
        let mut redis =
            Self { name: name.to_owned(), address, directory, sentinel, process: None, paused: false };
        redis.heal()?;
        Ok(redis)
    }

    /// The `[storage]` section for nodes that use this server.
    pub(super) fn storage(&self) -> Table {
        let mut storage = Table::new();
        storage.insert("kind".into(), Value::String("redis".into()));
        storage.insert("addresses".into(), Value::Array(vec![Value::String(self.address.to_string())]));
        storage
    }

    /// Kills the server (SIGKILL).
    ///
    /// # Errors
    /// A system call fails.
    pub fn kill(&mut self) -> anyhow::Result<()> {
        self.paused = false;
        self.process.take().map_or(Ok(()), |mut process| process.kill())
    }

    /// Suspends the server (SIGSTOP).
    ///
    /// # Errors
    /// A system call fails.
    pub fn pause(&mut self) -> anyhow::Result<()> {
        self.paused = true;
        self.process.as_mut().map_or(Ok(()), |process| process.signal(Signal::STOP))
    }

    /// Continues or restarts the server, and waits until it answers.
    ///
    /// # Errors
    /// The server does not answer in time.
    pub fn heal(&mut self) -> anyhow::Result<()> {
        if let (Some(process), true) = (&mut self.process, self.paused) {
            self.paused = false;
            return process.signal(Signal::CONT);
        }
        if self.process.is_some() {
            return Ok(());
        }
        let mut command = Command::new("redis-server");
        command.arg(self.directory.join("conf")).args(self.sentinel.then_some("--sentinel"));
        self.process = Some(Process::start(command, &self.directory.join("log"))?);
        let deadline = Instant::now() + START_TIME_MAX;
        while TcpStream::connect(self.address).is_err() {
            if Instant::now() > deadline {
                bail!("{} does not answer: see {}", self.name, self.directory.join("log").display());
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(())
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
        fact.map(str::to_owned).with_context(|| format!("{} says nothing of {begin}", self.name))
    }

    /// Whether the server answers as a master.
    pub(super) fn is_master(&self) -> bool {
        self.info("replication", "role:").is_ok_and(|role| role == "master")
    }

    /// Whether the server is a replica with a link to its master.
    pub(super) fn follows(&self) -> bool {
        self.info("replication", "master_link_status:").is_ok_and(|link| link == "up")
    }

    /// Closes the replication links. Otherwise a suspended replica would later read the data that the kernel has kept for it.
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
            let line = stats.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(":calls="));
            line.map_or(Ok(0), |line| line.split(',').next().unwrap_or_default().parse::<u64>())
        };
        let scripts = calls("cmdstat_eval")? + calls("cmdstat_evalsha")?;
        Ok(WriteCount { scripts, bytes: self.info("replication", "master_repl_offset:")?.parse()? })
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
        Redis::kill(self)
    }

    fn pause(&mut self) -> anyhow::Result<()> {
        Redis::pause(self)
    }

    fn heal(&mut self) -> anyhow::Result<()> {
        Redis::heal(self)
    }

    fn data(&self) -> PathBuf {
        self.directory.clone()
    }
}
