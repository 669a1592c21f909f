//! The provider that keeps accounts in the store. [`muster_proto::accounts::stored`] has its
//! queries and writes.

use std::mem::take;
use std::sync::Arc;

use async_trait::async_trait;
use jid::BareJid;
use muster_proto::accounts::{Change, Outcome, Selection, SuspensionReason, records, stored};
use muster_proto::sasl::upgrade::NewKeys;
use muster_proto::sasl::{self, Credentials, Hash};
use muster_proto::store::{FieldRange, Query, Reply, StoreError, Write};

use super::sources::common_hashes;
use super::{AccountSource, Accounts};
use crate::account_providers::key_derivation;
use crate::overload::ShareKey;
use crate::storage::Storage;

/// The accounts in a store: local ones, and those that mirror the users of sources.
pub struct StoredAccounts {
    pub(super) storage: Arc<dyn Storage>,
    sources: Vec<Arc<dyn AccountSource>>,
}

impl StoredAccounts {
    /// The provider of a domain that has sources.
    pub fn with_sources(
        storage: Arc<dyn Storage>,
        sources: Vec<Arc<dyn AccountSource>>,
    ) -> Arc<dyn Accounts> {
        Arc::new(Self { storage, sources })
    }

    pub(super) fn new(storage: Arc<dyn Storage>) -> Self {
        Self {
            storage,
            sources: Vec::new(),
        }
    }

    /// [`Accounts::exists`] and the replies to further queries, in one request.
    pub(super) async fn exists_with(
        &self,
        address: &BareJid,
        mut queries: Vec<Query>,
    ) -> Result<(Option<Credentials>, Vec<Reply>), StoreError> {
        queries.push(stored::look_up(address));
        let mut replies = self.storage.query_all(queries).await?;

        let account = replies
            .pop()
            .and_then(|reply| stored::account(address, &reply));
        Ok((account, replies))
    }

    pub(super) async fn apply(
        &self,
        address: &BareJid,
        change: Change<'_>,
        related: Vec<Write>,
    ) -> Outcome {
        stored::apply(&*self.storage, address, change, related).await
    }
}

#[async_trait]
impl Accounts for StoredAccounts {
    fn mechanisms(&self) -> &'static [Hash] {
        common_hashes(&self.sources)
    }

    fn sources(&self) -> &[Arc<dyn AccountSource>] {
        &self.sources
    }

    fn is_read_only(&self) -> bool {
        false
    }

    fn is_stored(&self) -> bool {
        true
    }

    async fn exists(&self, address: &BareJid) -> Result<Option<Credentials>, StoreError> {
        // Damaged credentials give a disabled account without keys here.
        // `scram_keys` fails for them.
        Ok(stored::account(
            address,
            &self.storage.query(stored::look_up(address)).await?,
        ))
    }

    async fn scram_keys(&self, address: &BareJid) -> Result<Option<Credentials>, StoreError> {
        records::credentials(address, self.storage.query(stored::look_up(address)).await?)
    }

    async fn verify_password(
        &self,
        address: &BareJid,
        password: &str,
        share: ShareKey,
    ) -> Result<bool, StoreError> {
        key_derivation::is_password(
            password,
            self.scram_keys(address).await?,
            sasl::ITERATIONS,
            share,
        )
        .await
    }

    async fn list(
        &self,
        domain: &str,
        selection: Selection,
        names: FieldRange,
    ) -> Result<Vec<String>, StoreError> {
        stored::list(selection)
            .names(domain, names)
            .read(&*self.storage)
            .await
    }

    async fn count(&self, domain: &str, selection: Selection) -> Result<u64, StoreError> {
        stored::list(selection)
            .count(domain)
            .read(&*self.storage)
            .await
    }

    async fn create(
        &self,
        address: &BareJid,
        new: &Credentials,
        related: &mut Vec<Write>,
    ) -> Outcome {
        self.apply(address, Change::Create(new), take(related))
            .await
    }

    async fn set_password(
        &self,
        address: &BareJid,
        new: &Credentials,
        old: &Credentials,
        related: &mut Vec<Write>,
    ) -> Outcome {
        self.apply(address, Change::SetPassword(new, old), take(related))
            .await
    }

    async fn add_keys(&self, address: &BareJid, keys: &NewKeys) -> Outcome {
        self.apply(address, Change::AddKeys(keys), vec![]).await
    }

    async fn disable(
        &self,
        address: &BareJid,
        reason: Option<&SuspensionReason>,
        related: &mut Vec<Write>,
    ) -> Outcome {
        self.apply(address, Change::Disable(reason), take(related))
            .await
    }

    async fn enable(&self, address: &BareJid, related: &mut Vec<Write>) -> Outcome {
        self.apply(address, Change::Enable, take(related)).await
    }

    async fn remove(&self, address: &BareJid, related: &mut Vec<Write>) -> Outcome {
        self.apply(address, Change::Remove, take(related)).await
    }
}
