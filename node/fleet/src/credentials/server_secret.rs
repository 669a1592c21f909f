//! Writes the server secret to its file, which can also be the key file of the cluster.

use muster_base::secrets::invalid;
use muster_cluster::Secret;
use muster_config::{Config, KeyFile, ServerSecret};

use super::{CredentialError, files};

/// The content that the file of the server secret needs for this result of [`auth_secret`](muster_base::setup::auth_secret). Cluster
/// keys in that file stay.
///
/// # Errors
/// The secret is invalid, or the key file that holds it cannot be read.
pub fn file_content(config: &Config, secret: &[u8]) -> Result<Vec<u8>, CredentialError> {
    let path = config.secret_file();
    ServerSecret::parse(secret).map_err(|problem| invalid(config, &problem))?;
    if config.cluster.key_file.as_ref() != Some(&path) {
        return Ok(secret.to_vec());
    }
    let keys = KeyFile::read(&path).map_err(CredentialError::KeyFile)?;
    Ok(KeyFile {
        auth: Some(Secret(secret.to_vec())),
        ..keys
    }
    .text()
    .into())
}

/// Writes the server secret to its file.
///
/// # Errors
/// [`file_content`] fails, or the file cannot be written.
pub fn write_server_secret(config: &Config, secret: &[u8]) -> Result<(), CredentialError> {
    files::overwrite(&config.secret_file(), file_content(config, secret)?)
}
