//! The node's data directory: its lock, and the secrets that the node generates.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use data_encoding::HEXLOWER;
use muster_cluster::ProcessLock;
use muster_config::Config;

use crate::error::StartError;

/// The file with the ports of the running node, one on each line.
const PORTS: &str = "ports";

/// The data directory of a running node.
pub struct DataDir {
    directory: File,
    /// The lock on the directory. None: the file system has no locks.
    pub lock: Option<ProcessLock>,
}

impl DataDir {
    /// Creates and locks the directory, and writes a new admin token. Generates the node's
    /// secret if none exists.
    ///
    /// # Errors
    /// The directory or one of its files cannot be created.
    pub fn open(config: &Config) -> Result<Self, StartError> {
        Self::prepare(config).map_err(|error| StartError::Data {
            directory: config.node.data.clone(),
            error,
        })
    }

    fn prepare(config: &Config) -> io::Result<Self> {
        std::fs::create_dir_all(&config.node.data)?;
        let directory = File::open(&config.node.data)?;
        let is_held = match directory.try_lock() {
            Ok(()) => Some(true),
            Err(TryLockError::WouldBlock) => Some(false),
            Err(TryLockError::Error(_)) => None,
        };
        // A second process must not replace the token that programs use for the first.
        if is_held != Some(false) || !config.admin_token_file().try_exists()? {
            write_random(&config.admin_token_file())?;
            let ports = config
                .listeners
                .iter()
                .map(|it| format!("{}\n", it.address.port()));
            write_private(
                &config.node.data.join(PORTS),
                String::from_iter(ports).as_bytes(),
            )?;
        }
        let secret = config.generated_secret_file();
        if config.secret_file() == secret && !secret.try_exists()? {
            write_random(&secret)?;
            directory.sync_all()?;
        }
        let lock = lock_id(config)
            .zip(is_held)
            .map(|(id, is_held)| ProcessLock { id, is_held });
        Ok(Self { directory, lock })
    }
}

impl Drop for DataDir {
    fn drop(&mut self) {
        // A child process shares the descriptor between fork and exec, so closing alone
        // may keep the lock.
        let _ = self.directory.unlock();
    }
}

/// Tests the lock of the directory, for a command that starts no node. The lock
/// is released at once.
pub fn inspect_lock(config: &Config) -> Option<ProcessLock> {
    let is_held = File::open(&config.node.data).ok()?.try_lock().is_ok();
    Some(ProcessLock {
        id: lock_id(config)?,
        is_held,
    })
}

/// Whether a node runs in the directory, and may have this port. Its configuration can have
/// changed since its start.
pub fn is_port_of_running_node(config: &Config, port: u16) -> bool {
    let is_listed = |ports: String| ports.lines().any(|line| line.parse() == Ok(port));
    inspect_lock(config).is_some_and(|lock| !lock.is_held)
        && std::fs::read_to_string(config.node.data.join(PORTS))
            .ok()
            .is_none_or(is_listed)
}

/// Identifies the directory within the running kernel. A copy of the directory has another id.
fn lock_id(config: &Config) -> Option<String> {
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let directory = std::fs::metadata(&config.node.data).ok()?;
    Some(format!(
        "{}:{}:{}",
        boot.trim(),
        directory.dev(),
        directory.ino()
    ))
}

/// 256 random bits in hexadecimal.
pub fn random_secret() -> String {
    HEXLOWER.encode(&rand::random::<[u8; 32]>())
}

/// Writes a random secret to a file that only this user can read.
fn write_random(path: &Path) -> io::Result<()> {
    write_private(path, random_secret().as_bytes())
}

/// Creates or replaces a file that only this user can read.
///
/// # Errors
/// The file cannot be written or put in place.
pub fn write_private(path: &Path, content: &[u8]) -> io::Result<()> {
    // The file is written under another name and renamed, so that neither a reader nor a
    // restart finds half of it.
    let fresh = path.with_extension("new");
    let _ = std::fs::remove_file(&fresh);
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&fresh)?;
    file.write_all(content)?;
    file.sync_all()?;
    std::fs::rename(fresh, path)?;
    File::open(std::path::absolute(path)?.with_file_name(""))?.sync_all()
}

#[cfg(test)]
mod tests {
    use muster_config::Listener;

    use super::*;

    #[test]
    fn a_running_node_has_only_the_ports_of_its_start() {
        let folder = tempfile::tempdir().unwrap();
        let text = "[node]\nid = 'a'\n[[domain]]\nname = 'capulet.lit'";
        let mut config = Config::parse(&folder.path().join("muster.toml"), text, &[]).unwrap();
        let listener = |port| Listener {
            address: ([127, 0, 0, 1], port).into(),
            ..Listener::default()
        };
        (config.node.data, config.listeners) = (folder.path().into(), vec![listener(5222)]);
        let running = DataDir::open(&config).unwrap();
        config.listeners.push(listener(5998));
        assert_eq!(
            [5222, 5998].map(|port| is_port_of_running_node(&config, port)),
            [true, false]
        );
        drop(running);
        assert!(!is_port_of_running_node(&config, 5222));
    }
}
