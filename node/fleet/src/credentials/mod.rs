//! The credentials with which a node takes part in its cluster: the cluster key and the
//! certificate of its links.
//!
//! The files of `[cluster]` are the only copy. Renewals and rotations replace these files, and the
//! node reloads them.

pub mod authority;
pub mod files;
mod rotation;
pub mod server_secret;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::atomic::AtomicU64;

use muster_cluster::Keyring;
use muster_config::{Config, KeyFile};
use openssl::asn1::Asn1Time;
use openssl::x509::X509;

pub use authority::{Authority, PemPair};
pub use rotation::{Rotation, Step, Subject};

/// A node renews its certificate so many days before the expiry.
const RENEWAL_DAYS: u32 = 30;

/// Why credentials cannot be read or changed.
#[derive(Debug, thiserror::Error)]
pub enum CredentialError {
    /// A file cannot be read.
    #[error("{0} cannot be read: {1}")]
    Unreadable(PathBuf, std::io::Error),
    /// A file cannot be written.
    #[error(
        "{0} cannot be replaced: {1}. Move it into node.data, or change it yourself: see \"Rotation by files\" in docs/secrets.md"
    )]
    Unwritable(PathBuf, std::io::Error),
    /// The key file is invalid.
    #[error("{0}")]
    KeyFile(String),
    /// The node has no key to issue certificates.
    #[error(
        "cluster.ca_key is not set, so the node cannot issue certificates. Set it, or use the tool that has issued them: \
         see \"Certificates from elsewhere\" in docs/cluster.md"
    )]
    NoAuthority,
    /// `cluster.ca_key` belongs to no certificate in `cluster.ca`.
    #[error("cluster.ca_key belongs to no certificate in cluster.ca")]
    ForeignKey,
    /// A later rotation has begun.
    #[error("another rotation has begun, or the clocks of the nodes differ")]
    Superseded,
    /// The node has another server secret.
    #[error("it does not use the same server secret yet")]
    OtherSecret,
    /// A configured file cannot be used.
    #[error(transparent)]
    Setup(#[from] muster_base::setup::SetupError),
    /// OpenSSL has failed.
    #[error("a certificate or a key cannot be used: {0}")]
    OpenSsl(#[from] openssl::error::ErrorStack),
}

/// The credentials of a running node of a cluster.
pub struct Credentials {
    /// The configuration that names the files.
    pub config: Config,
    /// The keys that the node uses now.
    pub keyring: Keyring,
    /// The highest number of a rotation that the node has seen.
    rotation: AtomicU64,
}

impl Credentials {
    /// The credentials of a node that starts with these keys.
    pub fn new(config: &Config, keyring: Keyring) -> Self {
        Self {
            config: config.clone(),
            keyring,
            rotation: AtomicU64::new(0),
        }
    }

    /// Reloads the keys, and renews the certificate if it is due. Returns a description of each
    /// failure, which it also logs.
    pub fn maintain(&self) -> Vec<String> {
        let mut failures = Vec::new();
        if let Err(error) = self.reload_keys() {
            tracing::error!(%error, "the new cluster keys are not used; the old ones stay");
            failures.push(format!("the new cluster keys are not used: {error}"));
        }
        if let Err(error) = renew(&self.config) {
            failures.push(format!("the link certificate was not renewed: {error}"));
        }
        failures
    }

    /// Reads the certificate authority of the cluster.
    ///
    /// # Errors
    /// `cluster.ca` or `cluster.ca_key` is not set, cannot be read, or does not fit the other.
    pub fn authority(&self) -> Result<Authority, CredentialError> {
        authority(&self.config)
    }

    /// The key file. It has the secret of `[auth]` only if the node takes that secret from there.
    ///
    /// # Errors
    /// `cluster.key_file` is not set, or the file is unreadable or invalid.
    pub fn key_file(&self) -> Result<KeyFile, CredentialError> {
        let path = files::required(&self.config.cluster.key_file)?;
        let file = KeyFile::read(path).map_err(CredentialError::KeyFile)?;
        Ok(KeyFile {
            auth: file.auth.filter(|_| self.config.secret_file() == path),
            ..file
        })
    }

    fn reload_keys(&self) -> Result<(), CredentialError> {
        let file = self.key_file()?;
        let running = self.keyring.keys();
        if file.keys().eq(running.iter()) {
            return Ok(());
        }
        if !file.keys().any(|key| running.contains(key)) {
            let why = "cluster.key_file has none of the keys in use, so this node would lose contact with the others. \
                       See \"Rotation by files\" in docs/secrets.md";
            return Err(CredentialError::KeyFile(why.to_owned()));
        }
        self.keyring.replace(&file.keyring());
        let accepted: Vec<_> = file.accepted.iter().map(Keyring::fingerprint).collect();
        tracing::info!(
            primary = Keyring::fingerprint(&file.primary),
            ?accepted,
            "the cluster keys were reloaded"
        );
        Ok(())
    }
}

fn authority(config: &Config) -> Result<Authority, CredentialError> {
    let read = |path| files::read(files::required(path)?);
    Authority::parse(&read(&config.cluster.ca)?, &read(&config.cluster.ca_key)?)
}

/// Renews the certificate of a node with `cluster.ca_key`, if it expires soon or
/// has another issuer.
///
/// # Errors
/// A file cannot be read, used or replaced. The error is also logged.
pub fn renew(config: &Config) -> Result<(), CredentialError> {
    if config.cluster.ca_key.is_none() {
        return Ok(());
    }
    let attempt = || -> Result<(), CredentialError> {
        let current = X509::from_pem(&files::read(files::required(&config.cluster.certificate)?)?)?;
        let authority = authority(config)?;
        let is_ours = current
            .verify(&*authority.certificate.public_key()?)
            .unwrap_or(false);
        if !is_ours || current.not_after() < Asn1Time::days_from_now(RENEWAL_DAYS)? {
            files::replace_certificate(&config.cluster, &authority.issue(&config.node.id)?)?;
            tracing::info!("the link certificate was renewed");
        }
        Ok(())
    };
    attempt().inspect_err(|error| {
        tracing::error!(%error, "the link certificate was not renewed; the node tries again");
    })
}
