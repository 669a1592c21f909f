//! The secret of `[auth]`. Login tokens, the ids of devices and occupants, and encrypted keys in
//! the store depend on it.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::path::PathBuf;

use muster_actors::storage::restore_marker::fingerprint;
use muster_base::data_dir::write_private;
use muster_base::{secrets, setup};
use muster_cluster::Secret;
use muster_config::{Config, ServerSecret};

use super::{BackupError, refused};

/// The outcome of a restore for the secret of the backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The node had it already.
    Same,
    /// It is in this file now.
    Written(PathBuf),
    /// The node has another one.
    Kept,
}

/// The secret of this configuration. `None`: the node generates one at its first start.
pub(super) fn current(config: &Config) -> Result<Option<Vec<u8>>, BackupError> {
    let file = config.secret_file();
    if file == config.generated_secret_file() && matches!(file.try_exists(), Ok(false)) {
        return Ok(None);
    }
    setup::auth_secret(config).map(Some).map_err(refused)
}

/// The new content of the file that has the secret.
pub(super) struct Replacement {
    path: PathBuf,
    /// An existing file is changed in place. It keeps its owner, and its directory
    /// need not be writable.
    file: Option<File>,
    content: Vec<u8>,
    /// The fingerprint of the secret in that file.
    pub(super) replaced: Option<[u8; 32]>,
}

impl Replacement {
    /// Checks that the file can be changed, and writes nothing.
    pub(super) fn prepare(config: &Config, secret: &Secret) -> Result<Self, BackupError> {
        let path = config.secret_file();
        let current = current(config)?;
        // The keys of gossip stay, so the old cluster and the new one remain apart.
        let content = muster_fleet::credentials::server_secret::file_content(config, &secret.0)
            .map_err(refused)?;
        let file = current.map(|_| OpenOptions::new().write(true).open(&path)).transpose().map_err(|error| {
            refused(format!(
                "{} must get the secret of the backup, and cannot be written: {error}. Make it writable, or install \
                 the output of --print-secret yourself. With --keep-secret, users log in with their passwords again",
                path.display()
            ))
        })?;
        let old = file
            .as_ref()
            .map(|_| secrets::server_secret(config))
            .transpose()
            .map_err(refused)?;
        let new = ServerSecret::parse(&secret.0).map_err(refused)?;
        let replaced = old
            .filter(|old| !new.keys.contains(&old.keys[0]))
            .map(|old| fingerprint(&old.keys[0].0));
        Ok(Self {
            path,
            file,
            content,
            replaced,
        })
    }

    pub(super) fn write(self) -> Result<Outcome, BackupError> {
        let write = || -> io::Result<()> {
            let Some(mut file) = self.file.as_ref() else {
                self.path
                    .parent()
                    .map(std::fs::create_dir_all)
                    .transpose()?;
                return write_private(&self.path, &self.content);
            };
            file.write_all(&self.content)?;
            file.set_len(self.content.len() as u64)?;
            file.sync_all()
        };
        write().map_err(|error| {
            refused(format!(
                "{} cannot be written: {error}",
                self.path.display()
            ))
        })?;
        Ok(Outcome::Written(self.path))
    }
}
