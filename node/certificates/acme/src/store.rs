//! The records of ACME in the store. Private keys are encrypted with a key that is derived from the
//! secret of the server.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_actors::System;
use muster_actors::storage::{Batch, Storage};
use muster_base::sealing::SealingKey;
use muster_certificates::{Names, RenewalRequest, RenewalStatus};
use muster_cluster::Incarnation;
use muster_proto::store::{Codec, StoreError, Write, table};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

table! {
    /// The ACME certificate of a domain and the state of its renewal. Two other owners hold the
    /// accounts and the challenges.
    pub CERTIFICATES: Map<str, Vec<u8>> = "certificates", Codec::BYTES,
    owner: Domain, removal: Keep, moved: No, readers: All, damaged: Skip;
}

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

/// The names that one node needs. Nodes can have different host names.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct NodeNames {
    /// The incarnation that has written the record. It shows that the running process uses ACME.
    pub(super) incarnation: Incarnation,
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
    pub(super) key: SealingKey,
}

/// Whether a field is an open challenge, or describes a running node.
pub fn is_of_processes(owner: &str, field: &str) -> bool {
    owner == CHALLENGES || field.starts_with(NODE)
}

pub(super) fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).unwrap_or_default()
}

fn from_json<T: DeserializeOwned>(owner: &str, field: &str, bytes: &[u8]) -> Option<T> {
    serde_json::from_slice(bytes)
        .map_err(|_| CERTIFICATES.report_damage(owner, field))
        .ok()
}

/// The answer to the challenge with this token (RFC 8555 §8.3), if the challenge
/// is open at any site.
///
/// # Errors
/// The store has failed, or the other sites could not be asked.
pub async fn key_authorization(
    system: &System,
    token: &str,
) -> Result<Option<Vec<u8>>, StoreError> {
    /// Anybody can request a challenge, so only few requests at once reach the other sites.
    static LOOKUPS: Semaphore = Semaphore::const_new(8);
    let own = CERTIFICATES
        .get(CHALLENGES, token)
        .read(&*system.storage())
        .await?;
    if own.is_some() || !system.options().sites.is_enabled() {
        return Ok(own);
    }
    let _permit = LOOKUPS.acquire().await;
    system
        .gather(CERTIFICATES.get(CHALLENGES, token).query.into())
        .await?
        .reply
        .into_document()
}

/// Asks the node that renews to try now.
///
/// # Errors
/// The store has failed.
pub async fn request_renewal(
    storage: &dyn Storage,
    domain: &str,
    request: RenewalRequest,
) -> Result<(), StoreError> {
    storage
        .write(Batch::unfenced(vec![
            CERTIFICATES
                .with(Codec::JSON)
                .set(domain, REQUEST, &request),
        ]))
        .await
}

/// Reseals the accounts, and the certificates of the configured domains. Returns the number
/// of outdated records.
///
/// # Errors
/// The store has failed, or a record cannot be sealed again.
pub async fn reseal(system: &System) -> Result<usize, StoreError> {
    let Store {
        storage,
        key: sealing,
    } = Store::new(system);
    let mut outdated = 0;
    for url in &CERTIFICATES.all_names(ACCOUNTS).read(&*storage).await? {
        outdated += sealing
            .reseal_stored(&*storage, CERTIFICATES.table, ACCOUNTS, Some(url), url)
            .await?;
    }
    for domain in system.options().domains.configured() {
        let name = jid::dns_name(&domain.name);
        outdated += sealing
            .reseal_stored(
                &*storage,
                CERTIFICATES.table,
                &name,
                Some(CERTIFICATE),
                &name,
            )
            .await?;
    }
    Ok(outdated)
}

impl Store {
    pub(super) fn new(system: &System) -> Self {
        Self {
            storage: system.storage(),
            key: SealingKey::new(&system.options(), "acme"),
        }
    }

    pub(super) async fn read(&self, domain: &str) -> Result<DomainRecords, StoreError> {
        let mut records = DomainRecords::default();
        for (name, value) in CERTIFICATES.all(domain).read(&*self.storage).await? {
            match name.as_str() {
                CERTIFICATE => records.certificate = Some(value),
                STATUS => records.status = from_json(domain, &name, &value).unwrap_or_default(),
                REQUEST => records.request = from_json(domain, &name, &value).unwrap_or_default(),
                _ => records.nodes.extend(
                    name.strip_prefix(NODE)
                        .map(str::to_owned)
                        .zip(from_json(domain, &name, &value)),
                ),
            }
        }
        Ok(records)
    }

    async fn write(&self, write: Write) -> Result<(), StoreError> {
        self.storage.write(Batch::unfenced(vec![write])).await
    }

    pub(super) async fn set(
        &self,
        owner: &str,
        field: &str,
        value: Vec<u8>,
    ) -> Result<(), StoreError> {
        self.write(CERTIFICATES.set(owner, field, &value)).await
    }

    pub(super) async fn remove(&self, owner: &str, field: &str) -> Result<(), StoreError> {
        self.write(CERTIFICATES.remove(owner, field)).await
    }

    /// The account at an authority. `None`: there is none that this node can decrypt.
    pub(super) async fn account<T: DeserializeOwned>(
        &self,
        directory: &str,
    ) -> Result<Option<T>, StoreError> {
        let encrypted = CERTIFICATES
            .get(ACCOUNTS, directory)
            .read(&*self.storage)
            .await?;
        Ok(encrypted.and_then(|encrypted| {
            from_json(
                ACCOUNTS,
                directory,
                &self.key.decrypt(directory, &encrypted)?,
            )
        }))
    }

    pub(super) async fn save_account(
        &self,
        directory: &str,
        account: &impl Serialize,
    ) -> Result<(), StoreError> {
        self.set(
            ACCOUNTS,
            directory,
            self.key.encrypt(directory, &to_json(account))?,
        )
        .await
    }

    pub(super) async fn remove_account(&self, directory: &str) -> Result<(), StoreError> {
        self.remove(ACCOUNTS, directory).await
    }

    pub(super) async fn open_challenge(&self, token: &str, answer: &str) -> Result<(), StoreError> {
        self.set(CHALLENGES, token, answer.into()).await
    }

    /// Removes all challenges, also those that a dead node has left.
    pub(super) async fn close_challenges(&self) -> Result<(), StoreError> {
        self.write(CERTIFICATES.clear(CHALLENGES)).await
    }
}
