//! The certificate and the keys of a site. The store keeps them encrypted, so every node, standby
//! and backup has them.

use muster_actors::System;
use muster_actors::storage::Batch;
use muster_base::sealing::SealingKey;
use muster_proto::secret::derive;
use muster_proto::site::table::SITES;
use muster_proto::store::StoreError;
use muster_sites::SiteTls;
use openssl::error::ErrorStack;
use openssl::sha::sha256;
use serde::{Deserialize, Serialize};

use crate::credentials::authority::{new_key, text};
use crate::credentials::{Authority, CredentialError, PemPair};

/// The owner of the document, and the label of its encryption.
const OWNER: &str = "credentials";

/// Why the credentials of this site cannot be read, used or stored.
#[derive(Debug, thiserror::Error)]
pub enum SiteCredentialError {
    /// The site has no key to issue certificates.
    #[error("only the primary site has the certificate authority")]
    NoAuthority,
    /// The store has no credentials.
    #[error("the store has no certificate of this site: see \"Certificates\" in docs/sites.md")]
    Missing,
    /// The credentials cannot be decrypted.
    #[error(
        "the key of this site was stored with another secret. Restore the file of auth.secret_file, or see \
         \"Certificates\" in docs/sites.md"
    )]
    OtherSecret,
    /// OpenSSL refuses the credentials for links.
    #[error("the certificate of this site cannot be used: {0}")]
    Unusable(ErrorStack),
    /// The certificate authority or its key is unusable.
    #[error(transparent)]
    Authority(#[from] CredentialError),
    /// The document is malformed.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    /// The store has failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// The credentials of this site. Certificates and keys are PEM.
#[derive(Serialize, Deserialize)]
pub struct SiteCredentials {
    /// The certificate authority of all sites. During a rotation there are several.
    pub authority: String,
    /// Its key. Only the primary site has it.
    pub authority_key: Option<String>,
    /// The certificate and the key of this site.
    pub own: PemPair,
    /// The serial number of the own certificate.
    pub serial: u64,
    /// During a rotation: the serial number and the private key of the next certificate.
    pub next: Option<(u64, String)>,
}

fn sealing_key(system: &System) -> SealingKey {
    let derivation =
        |secret: &[u8]| sha256(&[b"site credentials ", &derive(secret, "sasl")[..]].concat());
    SealingKey::with_derivation(&system.options(), Box::new(derivation))
}

impl SiteCredentials {
    /// A new certificate authority, and the certificate of the primary site.
    ///
    /// # Errors
    /// OpenSSL has failed.
    pub fn generate(name: &str, serial: u64) -> Result<Self, ErrorStack> {
        let authority = Authority::generate()?;
        let key = new_key()?;
        let own = PemPair::new(&authority.sign_site(name, &key, serial)?, &key)?;
        let authority_key = Some(authority.to_pem()?.key);
        Ok(Self {
            authority: text(authority.certificate.to_pem()?),
            authority_key,
            own,
            serial,
            next: None,
        })
    }

    /// The certificate authority with its key.
    ///
    /// # Errors
    /// This is not the primary site, or the certificate authority and its key are unusable.
    pub fn signer(&self) -> Result<Authority, SiteCredentialError> {
        let key = self
            .authority_key
            .as_ref()
            .ok_or(SiteCredentialError::NoAuthority)?;
        Ok(Authority::parse(self.authority.as_bytes(), key.as_bytes())?)
    }

    /// The TLS contexts for links to other sites.
    ///
    /// # Errors
    /// The certificate, its key or the certificate authority is unusable.
    pub fn tls(&self) -> Result<SiteTls, SiteCredentialError> {
        SiteTls::new(&self.authority, &self.own.certificate, &self.own.key)
            .map_err(SiteCredentialError::Unusable)
    }

    /// Reads the credentials from the store.
    ///
    /// # Errors
    /// The store has failed or has no credentials, or they are malformed or were sealed
    /// with another secret.
    pub async fn load(system: &System) -> Result<Self, SiteCredentialError> {
        let stored = SITES.raw().get(OWNER).read(&*system.storage()).await;
        let sealed = stored?.ok_or(SiteCredentialError::Missing)?;
        let clear = sealing_key(system)
            .decrypt(OWNER, &sealed)
            .ok_or(SiteCredentialError::OtherSecret)?;
        Ok(serde_json::from_slice(&clear)?)
    }

    /// See `SealingKey::reseal_stored`.
    ///
    /// # Errors
    /// The store has failed, or a record cannot be sealed again.
    pub async fn reseal(system: &System) -> Result<usize, StoreError> {
        sealing_key(system)
            .reseal_stored(&*system.storage(), SITES.table, OWNER, None, OWNER)
            .await
    }

    /// Writes the credentials to the store.
    ///
    /// # Errors
    /// The credentials cannot be sealed, or the store has failed.
    pub async fn store(&self, system: &System) -> Result<(), SiteCredentialError> {
        let clear = serde_json::to_vec(self)?;
        let sealed = sealing_key(system).encrypt(OWNER, &clear)?;
        let write = SITES.raw().put(OWNER, &sealed);
        Ok(system.storage().write(Batch::unfenced(vec![write])).await?)
    }
}
