//! The token with which a cluster becomes a site, and its record in the store of the primary site.

use std::fmt;
use std::str::FromStr;

use muster_actors::storage::{Batch, Storage};
use muster_proto::site::Site;
use muster_proto::store::{Key, Query, Reply, Write, collection};
use openssl::sha::sha256;
use serde::{Deserialize, Serialize};

use super::describe;
use crate::admin::join::token::{SECRET_BYTES, with_checksum, without_checksum};
use crate::runtime::certificates::now;

/// The start of each token. Secret scanners can search for it.
const PREFIX: &str = "muster-site1.";

/// The permission for one cluster to become a site.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct SiteToken {
    /// SHA-256 of the certificate of the primary site.
    pub(super) certificate: [u8; 32],
    pub(super) secret: [u8; SECRET_BYTES],
    /// The name of the new site.
    pub(super) name: String,
    /// The name of the primary site.
    pub(super) primary: String,
    /// Its addresses.
    pub(super) addresses: Vec<String>,
}

impl fmt::Display for SiteToken {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = format!("{},{},{}", self.name, self.primary, self.addresses.join(","));
        write!(
            out,
            "{PREFIX}{}",
            with_checksum(&[&self.certificate[..], &self.secret, names.as_bytes()].concat())
        )
    }
}

impl FromStr for SiteToken {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        // A terminal may have broken the line.
        let text: String = text.split_whitespace().collect();
        let encoded = text.strip_prefix(PREFIX).ok_or(
            "this is not the token of a site. `muster site add` at the primary site prints one, which begins with muster-site1.",
        )?;
        decode(encoded)
            .ok_or("the token is damaged or incomplete. Copy it again from the output of `muster site add`")
    }
}

fn decode(encoded: &str) -> Option<SiteToken> {
    let bytes = without_checksum(encoded)?;
    let (&certificate, bytes) = bytes.split_first_chunk()?;
    let (&secret, bytes) = bytes.split_first_chunk()?;
    let mut names = std::str::from_utf8(bytes).ok()?.split(',').map(str::to_owned);
    Some(SiteToken {
        certificate,
        secret,
        name: names.next()?,
        primary: names.next()?,
        addresses: names.collect(),
    })
}

/// The record of the latest token for a name.
#[derive(Serialize, Deserialize)]
pub(super) struct TokenRecord {
    /// The entry that the site gets.
    pub(super) site: Site,
    /// SHA-256 of the secret.
    digest: [u8; 32],
    /// Seconds since 1970.
    expires: u64,
    /// The random number of the request that has used the token.
    used_by: Option<u64>,
}

impl TokenRecord {
    fn key(name: &str) -> Key {
        Key::new(collection::SITES, format!("token-{name}"))
    }

    fn bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    async fn read(storage: &dyn Storage, name: &str) -> Result<Option<Vec<u8>>, String> {
        let reply = storage.query(Query::Document(Self::key(name))).await.map_err(describe)?;
        Ok(if let Reply::Document(bytes) = reply { bytes } else { None })
    }

    /// Stores the record of a new token. It replaces an earlier token for the same name.
    pub(super) async fn issue(
        storage: &dyn Storage,
        site: Site,
        secret: &[u8],
        expires: u64,
    ) -> Result<(), String> {
        let record = Self { site, digest: sha256(secret), expires, used_by: None };
        let write = Write::Put(Self::key(&record.site.name), record.bytes());
        storage.write(Batch::unfenced(vec![write])).await.map_err(describe)
    }

    /// Makes the token for a name invalid.
    pub(super) async fn revoke(storage: &dyn Storage, name: &str) -> Result<(), String> {
        storage.write(Batch::unfenced(vec![Write::Remove(Self::key(name))])).await.map_err(describe)
    }

    /// The record of a valid token, and its stored bytes. The sender is not authenticated, so errors name no internal host.
    pub(super) async fn find(
        storage: &dyn Storage,
        name: &str,
        secret: &[u8],
    ) -> Result<(Self, Vec<u8>), String> {
        let read = Self::read(storage, name).await;
        let read = read.inspect_err(|error| tracing::debug!(%error, "the token of a site could not be read"));
        let bytes = read.map_err(|_| "the primary site cannot read its store. Please try again")?;
        let bytes = bytes.unwrap_or_default();
        let record = serde_json::from_slice::<Self>(&bytes).ok();
        let why = match record.filter(|record| openssl::memcmp::eq(&record.digest, &sha256(secret))) {
            None => "is unknown, or a newer one has replaced it",
            Some(Self { used_by: Some(_), .. }) => "was used already",
            Some(record) if record.expires <= now() => "has expired",
            Some(record) => return Ok((record, bytes)),
        };
        Err(format!("the token {why}. `muster site add` at the primary site prints a new one"))
    }

    /// Uses the token up. Of concurrent calls on any nodes, one succeeds.
    pub(super) async fn consume(&mut self, storage: &dyn Storage, stored: Vec<u8>) -> Result<(), String> {
        self.used_by = Some(rand::random());
        let write = Write::swap(Self::key(&self.site.name), Some(stored), self.bytes());
        storage.write(Batch::unfenced(vec![write])).await.map_err(describe)?;
        let is_ours = Self::read(storage, &self.site.name).await? == Some(self.bytes());
        if is_ours { Ok(()) } else { Err("the token was used already".into()) }
    }
}

#[cfg(test)]
mod tests {
    use muster_actors::storage::Memory;

    use super::*;

    #[tokio::test]
    async fn a_token_works_once_and_until_it_expires() {
        let (storage, site) = (Memory::default(), Site { name: "tokyo".into(), ..Site::default() });
        let find = async |secret: &[u8]| TokenRecord::find(&storage, "tokyo", secret).await;
        TokenRecord::issue(&storage, site.clone(), b"old", now()).await.unwrap();
        assert!(find(b"old").await.err().unwrap().contains("expired"));
        TokenRecord::issue(&storage, site, b"new", now() + 60).await.unwrap();
        assert!(find(b"old").await.err().unwrap().contains("unknown"));
        let (mut first, mut second) = (find(b"new").await.unwrap(), find(b"new").await.unwrap());
        assert_eq!(first.0.consume(&storage, first.1).await, Ok(()));
        assert!(second.0.consume(&storage, second.1).await.is_err());
        assert!(find(b"new").await.err().unwrap().contains("used"));
    }
}
