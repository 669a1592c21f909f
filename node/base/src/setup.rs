//! Completes the options of the configuration with the secrets in its files.

use std::sync::Arc;

use jid::BareJid;
use muster_cluster::NodeIdError;
use muster_config::{Config, KeyFile, SecretError, read_exact_secret, receivers, trimmed};
use muster_proto::options::{Component, Options};
use muster_proto::upload::{Bucket, Upload};

use crate::secrets;

/// An error in the configuration, or in a file that has changed since the
/// configuration was checked.
#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    /// `node.id` is invalid.
    #[error("node.id: {0}")]
    NodeId(#[from] NodeIdError),
    /// A secret file cannot be used.
    #[error(transparent)]
    Secret(#[from] SecretError),
    /// A source of accounts cannot be used.
    #[error(transparent)]
    Source(Box<dyn std::error::Error + Send + Sync>),
    /// The content of a file with secrets cannot be used.
    #[error("{0}")]
    KeyFile(String),
    /// Another file cannot be read.
    #[error("{path} cannot be read: {error}", path = path.display())]
    Unreadable {
        /// The file.
        path: std::path::PathBuf,
        /// The error of the operating system.
        error: std::io::Error,
    },
}

/// The options of the actors, with the secrets of components and TURN servers.
pub fn options(config: &Config) -> Result<Options, SetupError> {
    let mut calls = config.calls.servers();
    if let Some((calls, file)) = calls.as_mut().zip(config.calls.secret_file.as_ref()) {
        calls.secret = Some(secrets::read(file)?.into());
    }
    Ok(Options {
        components: config
            .components
            .iter()
            .map(component)
            .collect::<Result<_, _>>()?,
        calls: calls.map(Arc::new),
        receivers: receivers(&config.webhooks, &config.redis_streams),
        ..config.options.clone()
    })
}

fn component(component: &muster_config::Component) -> Result<Component, SetupError> {
    Ok(Component {
        name: BareJid::new(&component.name)
            .map_or_else(|_| component.name.clone(), |jid| jid.to_string()),
        secret: secrets::read(&component.secret_file.clone().unwrap_or_else(|| "".into()))?.into(),
        rights: component.rights.clone(),
        unconfirmed: component.unconfirmed,
        partitions: component.partitions.unwrap_or(1),
        site: component.site.clone(),
    })
}

/// The options of uploads with their secrets: the key that signs slots, and the secret
/// key of the bucket.
///
/// # Errors
/// A secret cannot be read, or is invalid.
pub fn upload(config: &Config) -> Result<Option<Arc<Upload>>, SetupError> {
    secrets::load(config)?;
    Ok(config.options.upload.clone())
}

/// The bucket for uploads with its secret key, if one is configured.
///
/// # Errors
/// The secret key of the bucket cannot be read.
pub fn bucket(config: &Config) -> Result<Option<Bucket>, SetupError> {
    let bucket = config
        .options
        .upload
        .as_ref()
        .and_then(|upload| upload.bucket.clone());
    bucket
        .iter()
        .try_for_each(|bucket| secrets::load_access_key(config, bucket))?;
    Ok(bucket)
}

/// The server secret as `auth.secret_file` would have it. A rotation of the cluster key
/// does not change it.
///
/// # Errors
/// The file cannot be read, or all users can read it. Or it is the key file of the cluster, and is
/// invalid or lacks the line `auth`.
pub fn auth_secret(config: &Config) -> Result<Vec<u8>, SetupError> {
    let file = config.secret_file();
    if config.cluster.key_file.as_ref() != Some(&file) {
        return Ok(trimmed(read_exact_secret(&file)?));
    }
    let secret = KeyFile::read(&file)
        .map_err(SetupError::KeyFile)?
        .auth
        .map(|secret| secret.0);
    secret.ok_or_else(|| SetupError::KeyFile(format!("{} has no line \"auth\"", file.display())))
}
