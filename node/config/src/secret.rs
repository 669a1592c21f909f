//! Secrets are stored in files and never in the configuration. A file that other users can read is refused.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// The name of the secret that a node generates in its data directory.
pub(super) const GENERATED: &str = "server.secret";

/// The reason why a secret cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    /// The file cannot be read.
    #[error("{path} cannot be read: {error}", path = path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The error of the system.
        error: std::io::Error,
    },
    /// All users of the machine can read the file.
    #[error("{path} can be read by every user of this machine (mode {mode:o})", path = path.display())]
    Exposed {
        /// The file.
        path: PathBuf,
        /// Its permission bits.
        mode: u32,
    },
}

/// Reads a file that holds a secret.
///
/// # Errors
/// The file cannot be read, or all users can read it.
pub fn read_secret(path: &Path) -> Result<Vec<u8>, SecretError> {
    let unreadable = |error| SecretError::Unreadable { path: path.to_path_buf(), error };
    let mode = std::fs::metadata(path).map_err(unreadable)?.permissions().mode() & 0o777;
    if mode & 0o007 != 0 {
        return Err(SecretError::Exposed { path: path.to_path_buf(), mode });
    }
    std::fs::read(path).map_err(unreadable)
}

/// The advice that resolves an error.
pub(super) fn fix(error: &SecretError) -> String {
    match error {
        SecretError::Unreadable { .. } => "create it, or let the user that runs muster read it".into(),
        SecretError::Exposed { path, .. } => format!("run: chmod 600 {}", path.display()),
    }
}

/// Removes trailing line ends, which editors add to a file.
pub fn trimmed(mut secret: Vec<u8>) -> Vec<u8> {
    while secret.last().is_some_and(|byte| b"\r\n".contains(byte)) {
        secret.pop();
    }
    secret
}
