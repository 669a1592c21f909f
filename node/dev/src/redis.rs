//! A private Redis server or sentinel on a free loopback port. Acknowledged writes survive the
//! death of its process.

use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use rustix::process::Signal;
use tempfile::TempDir;

use crate::child::Process;
use crate::free_address;
use crate::up::files::write_secret;

/// The settings of every server that holds data.
const PERSISTENCE: &str =
    "appendonly yes\nappendfsync everysec\nsave \"\"\nmaxmemory-policy noeviction\n";

/// A server and its files. Dropping it kills the process of [`Redis::start`].
pub struct Redis {
    /// The address, which stays the same after a restart.
    pub address: SocketAddr,
    /// The directory with the configuration, the data and the log.
    pub directory: PathBuf,
    is_sentinel: bool,
    process: Option<Process>,
    temporary: Option<TempDir>,
}

impl Redis {
    /// A stopped server with these lines of `redis.conf`. `sentinel monitor` makes it a sentinel.
    /// Ctrl-C does not reach its process.
    ///
    /// # Errors
    /// The directory or `redis.conf` cannot be written, or no port is free.
    pub fn at(directory: &Path, settings: &str) -> Result<Self> {
        std::fs::create_dir_all(directory)
            .with_context(|| format!("{} cannot be created", directory.display()))?;
        let address = free_address()?;
        let is_sentinel = settings.contains("sentinel monitor");
        let persistence = if is_sentinel { "" } else { PERSISTENCE };
        let text = format!(
            "bind 127.0.0.1\nport {}\n{persistence}{settings}\n",
            address.port()
        );
        write_secret(&directory.join("redis.conf"), text.as_bytes())?;
        Ok(Self {
            address,
            directory: directory.into(),
            is_sentinel,
            process: None,
            temporary: None,
        })
    }

    /// A stopped server for a test. Ctrl-C ends it, and dropping it deletes its files.
    ///
    /// # Errors
    /// The directory or `redis.conf` cannot be written, or no port is free.
    pub fn temporary(settings: &str) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let server = Self::at(directory.path(), settings)?;
        Ok(Self {
            temporary: Some(directory),
            ..server
        })
    }

    /// The command that runs the server in the foreground.
    pub fn command(&self) -> Command {
        let mut command = Command::new("redis-server");
        command
            .arg("redis.conf")
            .args(self.is_sentinel.then_some("--sentinel"))
            .current_dir(&self.directory);
        if self.temporary.is_none() {
            command.process_group(0);
        }
        command
    }

    /// Continues or starts the server, and blocks until it listens. It may still load its data. The
    /// error has its log.
    ///
    /// # Errors
    /// The server cannot be started or continued, or does not listen in time.
    pub fn start(&mut self) -> Result<()> {
        if self.process.is_some() {
            return self.signal(Signal::CONT);
        }
        let command = self.command();
        let log = self.directory.join("log");
        self.process
            .insert(Process::start(command, &log)?)
            .wait_until_listening(self.address, &log)
    }

    /// Signals the process, if the server runs.
    ///
    /// # Errors
    /// The system has refused the signal.
    pub fn signal(&mut self, signal: Signal) -> Result<()> {
        self.process
            .as_mut()
            .map_or(Ok(()), |process| process.signal(signal))
    }

    /// Kills the process, and waits for its end.
    pub fn kill(&mut self) {
        self.process = None;
    }

    /// The id of the process, if the server runs.
    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Process::pid)
    }
}
