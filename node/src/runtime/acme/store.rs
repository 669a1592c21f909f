//! The records of ACME in the store. Private keys are encrypted with a key that is derived from the secret of the server.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_actors::storage::{Batch, Storage};
use muster_proto::store::{Key, Query, Reply, StoreError, Write, collection};
use openssl::symm::{Cipher, decrypt_aead, encrypt_aead};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::runtime::certificates::{Names, RenewalStatus};

/// The owner of the accounts: one field for each directory URL.
const ACCOUNTS: &str = "acme";
/// The owner of the open challenges: one field for each token.
const CHALLENGES: &str = "acme-challenges";
/// The field of a domain with its certificate.
pub(super) const CERTIFICATE: &str = "certificate";
/// The field of a domain with its [`RenewalStatus`].
pub(super) const STATUS: &str = "status";
/// The field of a domain with its last [`RenewalRequest`].
const REQUEST: &str = "request";
/// The prefix of the fields of a domain with a [`NodeNames`].
pub(super) const NODE: &str = "node/";
const NONCE_BYTES: usize = 12;
const TAG_BYTES: usize = 16;

/// A request of an administrator to try now.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct RenewalRequest {
    /// A random number other than 0.
    pub(crate) id: u64,
    /// Whether a certificate that is complete and not due is replaced, too.
    pub(crate) force: bool,
}

/// The names that one node needs. Nodes can have different host names.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct NodeNames {
    /// The incarnation that has written the record. It shows that the running process uses ACME.
    pub(super) incarnation: u64,
    pub(super) names: Names,
}

/// The records of a domain.
#[derive(Default)]
pub(super) struct DomainRecords {
    /// The encrypted certificate.
    pub(super) certificate: Option<Vec<u8>>,
    pub(super) status: RenewalStatus,
    pub(super) request: RenewalRequest,
    pub(super) nodes: BTreeMap<String, NodeNames>,
}

/// Reads and writes the records.
pub(super) struct Store {
    pub(super) storage: Arc<dyn Storage>,
    /// The key of the encryption.
    pub(super) secret: [u8; 32],
}

fn key(owner: &str) -> Key {
    Key::new(collection::CERTIFICATES, owner)
}

/// Whether a field is an open challenge, or describes a running node.
pub(crate) fn is_of_processes(owner: &str, field: &str) -> bool {
    owner == CHALLENGES || field.starts_with(NODE)
}

pub(super) fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).unwrap_or_default()
}

fn from_json<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    serde_json::from_slice(bytes).ok()
}

async fn field(storage: &dyn Storage, owner: &str, name: &str) -> Result<Option<Vec<u8>>, StoreError> {
    match storage.query(Query::Field(key(owner), name.to_owned())).await? {
        Reply::Document(value) => Ok(value),
        _ => Ok(None),
    }
}

/// The answer to the challenge with this token (RFC 8555 §8.3), if the challenge is open.
pub(crate) async fn key_authorization(
    storage: &dyn Storage,
    token: &str,
) -> Result<Option<Vec<u8>>, StoreError> {
    field(storage, CHALLENGES, token).await
}

/// Asks the node that renews to try now.
pub(crate) async fn request_renewal(
    storage: &dyn Storage,
    domain: &str,
    request: RenewalRequest,
) -> Result<(), StoreError> {
    storage
        .write(Batch::unfenced(vec![Write::SetField(key(domain), REQUEST.to_owned(), to_json(&request))]))
        .await
}

impl Store {
    pub(super) async fn read(&self, domain: &str) -> Result<DomainRecords, StoreError> {
        let mut records = DomainRecords::default();
        let Reply::Map(fields) = self.storage.query(Query::Map(key(domain))).await? else {
            return Ok(records);
        };
        for (name, value) in fields {
            match name.as_str() {
                CERTIFICATE => records.certificate = Some(value),
                STATUS => records.status = from_json(&value).unwrap_or_default(),
                REQUEST => records.request = from_json(&value).unwrap_or_default(),
                _ => records.nodes.extend(name.strip_prefix(NODE).map(str::to_owned).zip(from_json(&value))),
            }
        }
        Ok(records)
    }

    async fn write(&self, write: Write) -> Result<(), StoreError> {
        self.storage.write(Batch::unfenced(vec![write])).await
    }

    pub(super) async fn set(&self, owner: &str, field: &str, value: Vec<u8>) -> Result<(), StoreError> {
        self.write(Write::SetField(key(owner), field.to_owned(), value)).await
    }

    pub(super) async fn remove(&self, owner: &str, field: &str) -> Result<(), StoreError> {
        self.write(Write::RemoveField(key(owner), field.to_owned())).await
    }

    /// The account at an authority. `None`: there is none that this node can decrypt.
    pub(super) async fn account<T: DeserializeOwned>(
        &self,
        directory: &str,
    ) -> Result<Option<T>, StoreError> {
        let encrypted = field(&*self.storage, ACCOUNTS, directory).await?;
        Ok(encrypted.and_then(|encrypted| from_json(&self.decrypt(directory, &encrypted)?)))
    }

    pub(super) async fn save_account(
        &self,
        directory: &str,
        account: &impl Serialize,
    ) -> Result<(), StoreError> {
        self.set(ACCOUNTS, directory, self.encrypt(directory, &to_json(account))?).await
    }

    pub(super) async fn remove_account(&self, directory: &str) -> Result<(), StoreError> {
        self.remove(ACCOUNTS, directory).await
    }

    pub(super) async fn open_challenge(&self, token: &str, answer: &str) -> Result<(), StoreError> {
        self.set(CHALLENGES, token, answer.into()).await
    }

    /// Removes all challenges, also those that a dead node has left.
    pub(super) async fn close_challenges(&self) -> Result<(), StoreError> {
        self.write(Write::Remove(key(CHALLENGES))).await
    }

    /// AES-256-GCM: the nonce, the tag, and the ciphertext. Only the same `label` decrypts the result.
    pub(super) fn encrypt(&self, label: &str, clear: &[u8]) -> Result<Vec<u8>, StoreError> {
        let (nonce, mut tag) = (rand::random::<[u8; NONCE_BYTES]>(), [0; TAG_BYTES]);
        encrypt_aead(Cipher::aes_256_gcm(), &self.secret, Some(&nonce), label.as_bytes(), clear, &mut tag)
            .map(|ciphertext| [&nonce[..], &tag, &ciphertext].concat())
            .map_err(|error| StoreError::Failed(error.to_string()))
    }

    pub(super) fn decrypt(&self, label: &str, encrypted: &[u8]) -> Option<Vec<u8>> {
        let (nonce, rest) = encrypted.split_at_checked(NONCE_BYTES)?;
        let (tag, ciphertext) = rest.split_at_checked(TAG_BYTES)?;
        decrypt_aead(Cipher::aes_256_gcm(), &self.secret, Some(nonce), label.as_bytes(), ciphertext, tag).ok()
    }
}

#[cfg(test)]
mod tests {
    use muster_actors::storage::Memory;

    use super::*;

    #[test]
    fn only_the_same_secret_and_label_decrypt_a_record() {
        let store = |byte| Store { storage: Arc::new(Memory::default()), secret: [byte; 32] };
        let encrypted = store(1).encrypt("a.example", b"private").unwrap();
        assert!(!encrypted.windows(7).any(|part| part == b"private"));
        assert_eq!(store(1).decrypt("a.example", &encrypted).unwrap(), b"private");
        assert_eq!(store(2).decrypt("a.example", &encrypted), None);
        assert_eq!(store(1).decrypt("b.example", &encrypted), None);
        assert_eq!(store(1).decrypt("a.example", &encrypted[..20]), None);
    }
}
