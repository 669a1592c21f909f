//! Encrypts private keys and other secrets before they are written to the store.
//!
//! Each kind of sealed record needs a line in `reseal` of `node/fleet/src/rotation/mod.rs`.
//! Otherwise a rotation makes it unreadable.

use futures_util::future::try_join_all;
use muster_actors::System;
use muster_actors::storage::{Batch, Storage};
use muster_proto::options::Options;
use muster_proto::secret::{LiveSecret, derive};
use muster_proto::store::catalogue::Table;
use muster_proto::store::{Document, FieldRange, StoreError};
use openssl::symm::{Cipher, decrypt_aead, encrypt_aead};

const NONCE_BYTES: usize = 12;
const TAG_BYTES: usize = 16;

/// Derives a key from a server secret.
type Derivation = Box<dyn Fn(&[u8]) -> [u8; 32] + Send + Sync>;

/// The key ring for one purpose. It follows the rotations of the server secret.
pub struct SealingKey {
    secret: LiveSecret<Vec<u8>>,
    derive: Derivation,
}

impl SealingKey {
    /// The key that the server secret gives for one purpose.
    pub fn new(options: &Options, purpose: &'static str) -> Self {
        Self::with_derivation(options, Box::new(move |secret| derive(secret, purpose)))
    }

    /// The key that `derive` computes from the server secret.
    pub fn with_derivation(options: &Options, derive: Derivation) -> Self {
        Self {
            secret: options.server_secret.clone(),
            derive,
        }
    }

    /// AES-256-GCM: the nonce, the tag, and the ciphertext. Only the same `label`
    /// decrypts the result.
    ///
    /// # Errors
    /// The server secret is not loaded, or OpenSSL has failed.
    pub fn encrypt(&self, label: &str, clear: &[u8]) -> Result<Vec<u8>, StoreError> {
        let secret = self.secret.current();
        if secret.is_empty() {
            return Err(StoreError::Failed("the server secret is not loaded".into()));
        }
        let nonce = rand::random::<[u8; NONCE_BYTES]>();
        let mut tag = [0; TAG_BYTES];
        encrypt_aead(
            Cipher::aes_256_gcm(),
            &(self.derive)(&secret),
            Some(&nonce),
            label.as_bytes(),
            clear,
            &mut tag,
        )
        .map(|ciphertext| [&nonce[..], &tag, &ciphertext].concat())
        .map_err(|error| StoreError::Failed(error.to_string()))
    }

    /// Reads the result of [`SealingKey::encrypt`]. `None`: the key or the label differs, or
    /// the data is damaged.
    pub fn decrypt(&self, label: &str, encrypted: &[u8]) -> Option<Vec<u8>> {
        self.open(label, encrypted).map(|(_, clear)| clear)
    }

    /// The position of the fitting key in the ring, and the clear text.
    fn open(&self, label: &str, encrypted: &[u8]) -> Option<(usize, Vec<u8>)> {
        let (nonce, rest) = encrypted.split_at_checked(NONCE_BYTES)?;
        let (tag, ciphertext) = rest.split_at_checked(TAG_BYTES)?;
        self.secret
            .accepted()
            .iter()
            .enumerate()
            .find_map(|(position, secret)| {
                let key = (self.derive)(secret);
                let clear = decrypt_aead(
                    Cipher::aes_256_gcm(),
                    &key,
                    Some(nonce),
                    label.as_bytes(),
                    ciphertext,
                    tag,
                );
                Some((position, clear.ok()?))
            })
    }

    /// Encrypts a record with the key in use. `None`: the record has that key already, or
    /// no key decrypts it.
    pub fn reseal(&self, label: &str, encrypted: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let outdated = self
            .open(label, encrypted)
            .filter(|(position, _)| *position > 0);
        outdated
            .map(|(_, clear)| self.encrypt(label, &clear))
            .transpose()
    }

    /// Reseals a document, or one field of a map. Returns the number of outdated records: 0 or 1.
    /// Only a document is safe from a concurrent write.
    pub async fn reseal_stored(
        &self,
        storage: &dyn Storage,
        table: &'static Table,
        owner: &str,
        field: Option<&str>,
        label: &str,
    ) -> Result<usize, StoreError> {
        let Some(field) = field else {
            let mut is_outdated = false;
            let reseal = |old: Option<&Vec<u8>>| {
                old.map_or(Ok(None), |old| self.reseal(label, old))
                    .inspect(|new| is_outdated |= new.is_some())
            };
            table.document().update(storage, owner, reseal).await?;
            return Ok(is_outdated.into());
        };
        let Some(old) = table.map().get(owner, field).read(storage).await? else {
            return Ok(0);
        };
        let Some(new) = self.reseal(label, &old)? else {
            return Ok(0);
        };
        storage
            .write(Batch::unfenced(vec![table.map().set(owner, field, &new)]))
            .await
            .map(|()| 1)
    }

    /// Reseals one document of each account. The label of a document is the address of its account.
    ///
    /// # Errors
    /// The store has failed, or a record cannot be sealed again.
    pub async fn reseal_accounts(
        &self,
        system: &System,
        documents: Document<Vec<u8>>,
    ) -> Result<usize, StoreError> {
        /// The number of concurrent queries.
        const PAGE_SIZE: usize = 128;
        let storage = system.storage();
        let mut outdated = 0;
        for domain in system.options().domains.iter() {
            let mut range = FieldRange {
                limit: PAGE_SIZE,
                ..FieldRange::default()
            };
            while let Some(page) = system
                .providers()
                .next_page(&domain.name, &mut range)
                .await?
            {
                let all = page.iter().map(|it| {
                    self.reseal_stored(&*storage, documents.table, it.as_str(), None, it.as_str())
                });
                outdated += try_join_all(all).await?.into_iter().sum::<usize>();
            }
        }
        Ok(outdated)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_secret_and_label_decrypt_a_record() {
        let key = |byte: u8| {
            SealingKey::new(
                &Options {
                    server_secret: vec![byte].into(),
                    ..Options::default()
                },
                "test",
            )
        };
        let encrypted = key(1).encrypt("a.example", b"private").unwrap();
        assert!(!encrypted.windows(7).any(|part| part == b"private"));
        assert_eq!(key(1).decrypt("a.example", &encrypted).unwrap(), b"private");
        assert_eq!(key(2).decrypt("a.example", &encrypted), None);
        assert_eq!(key(1).decrypt("b.example", &encrypted), None);
        assert_eq!(key(1).decrypt("a.example", &encrypted[..20]), None);
    }
}
