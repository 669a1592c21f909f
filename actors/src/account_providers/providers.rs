//! The single entry point for accounts. It selects the provider of the domain, and keeps the
//! credential cache current.
//!
//! A *provider* keeps the accounts of a domain, and is usually the store. The store also
//! [mirrors](muster_proto::accounts::mirror) the users of each
//! [source](crate::account_providers::AccountSource). A `share` names a client's domain and
//! network, so that queues can serve them in turn.

use std::collections::HashMap;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Either, try_join};
use jid::BareJid;
use muster_proto::accounts::stored::ACCOUNTS;
use muster_proto::accounts::{
    AccountError, AccountQuery, Capabilities, Change, Outcome, Selection, stored,
};
use muster_proto::lists;
use muster_proto::machine::Read;
use muster_proto::sasl::{Credentials, tokens::TOKENS};
use muster_proto::store::{FieldRange, Query, Reply, Select, Store, StoreError, Write};
use parking_lot::RwLock;

use super::Accounts;
use super::cache::{CacheLimits, CredentialCache};
use super::missed_notices::MissedNotices;
use super::stored::StoredAccounts;
use crate::account_providers::key_derivation;
use crate::overload::{FairPermit, FairSemaphore, ShareKey};
use crate::storage::{Batch, Pending, Storage};

/// The providers of all domains, behind one credential cache. The methods fail with the
/// error of the provider.
pub struct AccountProviders {
    stored: Arc<StoredAccounts>,
    by_domain: RwLock<HashMap<String, Arc<dyn Accounts>>>,
    /// See [`AccountProviders::creation_permit`].
    creations: FairSemaphore,
    pub(crate) cache: CredentialCache,
    pub(crate) missed_notices: MissedNotices,
}

impl AccountProviders {
    /// The store provides the accounts of each domain that is not in `by_domain`.
    pub fn new(
        storage: Arc<dyn Storage>,
        by_domain: HashMap<String, Arc<dyn Accounts>>,
        limits: CacheLimits,
    ) -> Arc<Self> {
        Arc::new(Self {
            stored: Arc::new(StoredAccounts::new(storage)),
            by_domain: RwLock::new(by_domain),
            creations: FairSemaphore::new(usize::MAX, 1),
            cache: CredentialCache::new(limits),
            missed_notices: MissedNotices::default(),
        })
    }

    /// The store provides all accounts, and nothing is cached.
    pub fn of_store(storage: Arc<dyn Storage>) -> Arc<Self> {
        Self::new(storage, HashMap::new(), CacheLimits::default())
    }

    /// The store, which has all other data of the accounts.
    pub fn storage(&self) -> &dyn Storage {
        &*self.stored.storage
    }

    pub(crate) fn provider_of(&self, domain: &str) -> Arc<dyn Accounts> {
        let own = self.by_domain.read().get(domain).cloned();
        own.unwrap_or_else(|| self.stored.clone())
    }

    /// Replaces the provider of a domain. `None` selects the store. Running requests end
    /// with the old provider.
    pub fn replace(&self, domain: &str, provider: Option<Arc<dyn Accounts>>) {
        let mut by_domain = self.by_domain.write();
        match provider {
            Some(provider) => by_domain.insert(domain.to_owned(), provider),
            None => by_domain.remove(domain),
        };
    }

    /// Waits until this process creates no other account in the domain. So it competes only once
    /// for the lock of the quota.
    pub(crate) async fn creation_permit(&self, address: &BareJid) -> FairPermit {
        self.creations
            .acquire(address.domain().as_str().into())
            .await
    }

    /// The abilities of the provider of a domain.
    pub fn capabilities(&self, domain: &str) -> Capabilities {
        let provider = self.provider_of(domain);
        Capabilities {
            scram: provider.mechanisms(),
            has_sources: !provider.sources().is_empty(),
            has_directory: provider
                .sources()
                .iter()
                .any(|it| it.kind() == muster_proto::sasl::Source::Ldap),
            is_read_only: provider.is_read_only(),
            bearer: self.bearer_support(domain),
        }
    }

    /// See [`Accounts::exists`]. The cache answers while the provider is unavailable.
    ///
    /// # Errors
    /// The provider failed, and the cache cannot answer in its place.
    pub async fn exists(&self, address: &BareJid) -> Result<Option<Credentials>, StoreError> {
        let provider = self.provider_of(address.domain().as_str());
        self.cache
            .read(address.as_str(), provider.exists(address), can_serve_login)
            .await
    }

    /// Whether an account [exists](Self::exists) and is not disabled.
    ///
    /// # Errors
    /// As [`Self::exists`].
    pub async fn is_enabled(&self, address: &BareJid) -> Result<bool, StoreError> {
        Ok(self.exists(address).await?.is_some_and(|it| !it.disabled))
    }

    /// The answer to [`AccountQuery::Exists`], followed by the replies to queries of the
    /// store about the same account. An entity loads its account with this, so that the store
    /// gets only one request.
    pub(crate) async fn read_account(
        &self,
        address: &BareJid,
        queries: Vec<Query>,
    ) -> Result<Vec<Reply>, StoreError> {
        let (found, mut replies) = if self.provider_of(address.domain().as_str()).is_stored() {
            let revision = self.cache.revision();
            let (found, replies) = self.stored.exists_with(address, queries).await?;
            self.cache
                .record(address.as_str(), found.as_ref(), revision, can_serve_login);
            (found, replies)
        } else {
            try_join(self.exists(address), self.storage().query_all(queries)).await?
        };

        replies.insert(0, state_reply(found));
        Ok(replies)
    }

    /// See [`Accounts::scram_keys`]. The cache answers while the provider is unavailable.
    ///
    /// # Errors
    /// The provider failed, and the cache cannot answer in its place.
    pub async fn scram_keys(&self, address: &BareJid) -> Result<Option<Credentials>, StoreError> {
        let provider = self.provider_of(address.domain().as_str());
        self.cache
            .read(address.as_str(), provider.scram_keys(address), |_| true)
            .await
    }

    /// As [`AccountProviders::exists`]. This bypasses the cache, so that long lists do not
    /// displace active accounts.
    ///
    /// # Errors
    /// The provider failed.
    pub async fn uncached(&self, address: &BareJid) -> Result<Option<Credentials>, StoreError> {
        self.provider_of(address.domain().as_str())
            .exists(address)
            .await
    }

    /// Whether the account is disabled, without the cache.
    ///
    /// # Errors
    /// The provider failed.
    pub async fn is_disabled(&self, address: &BareJid) -> Result<bool, StoreError> {
        Ok(self
            .uncached(address)
            .await?
            .is_some_and(|found| found.disabled))
    }

    /// See [`Accounts::verify_password`]. An empty password is wrong, because LDAP would accept it
    /// (RFC 4513 §5.1.2).
    pub(crate) async fn verify_password(
        &self,
        address: &BareJid,
        password: &str,
        share: ShareKey,
    ) -> Result<bool, StoreError> {
        Ok(!password.is_empty()
            && self
                .provider_of(address.domain().as_str())
                .verify_password(address, password, share)
                .await?)
    }

    /// The credentials of an account if it exists, and whether this is its password. An unknown
    /// account costs `iterations` of PBKDF2.
    pub(crate) async fn check_password(
        &self,
        address: &BareJid,
        password: &str,
        iterations: u32,
        share: ShareKey,
    ) -> Result<(Option<Credentials>, bool), StoreError> {
        let found = self.scram_keys(address).await?;
        // Another provider than the store checks the password if the account has no keys. Otherwise
        // this node compares it. An unknown account takes the usual path of its domain, so
        // timing reveals nothing.
        let domain = address.domain().as_str();
        let has_own_check = !self.provider_of(domain).is_stored();
        let is_right = if has_own_check && self.capabilities(domain).verifies(found.as_ref()) {
            self.verify_password(address, password, share).await?
        } else {
            key_derivation::is_password(password, found.clone(), iterations, share).await?
        };
        Ok((found, is_right))
    }

    /// The addresses of all accounts of a domain, sorted.
    ///
    /// # Errors
    /// The provider failed.
    pub async fn all(&self, domain: &str) -> Result<Vec<String>, StoreError> {
        let all = FieldRange {
            limit: usize::MAX,
            ..FieldRange::default()
        };
        self.provider_of(domain)
            .list(domain, Selection::All, all)
            .await
    }

    /// The next accounts of a domain, or `None` at the end. `range` advances.
    ///
    /// # Errors
    /// The provider failed.
    pub async fn next_page(
        &self,
        domain: &str,
        range: &mut FieldRange,
    ) -> Result<Option<Vec<BareJid>>, StoreError> {
        let page = self
            .provider_of(domain)
            .list(domain, Selection::All, range.clone())
            .await?;
        let Some(last) = page.last() else {
            return Ok(None);
        };

        range.after.clone_from(last);
        // A stored name that is no address is logged as damage, and skipped.
        let address =
            |name: &String| BareJid::stored(name).map_err(|_| ACCOUNTS.report_damage(domain, name));
        Ok(Some(page.iter().flat_map(address).collect()))
    }

    /// As [`AccountProviders::read`], and decodes the reply.
    ///
    /// # Errors
    /// The store or the provider failed, or a value is damaged.
    pub async fn select<T>(
        self: &Arc<Self>,
        select: Select<T, impl Into<Read>>,
    ) -> Result<T, StoreError> {
        (select.decode)(self.read(select.query.into()).await?)
    }

    /// Sends a query to the store or to a provider. The request starts at once, as with
    /// [`Storage::query`].
    ///
    /// # Errors
    /// The store or the provider failed.
    pub fn read(
        self: &Arc<Self>,
        read: Read,
    ) -> Either<Pending<Reply>, BoxFuture<'static, Result<Reply, StoreError>>> {
        let mut answer = match read {
            Read::Store(query) => return Either::Left(self.storage().query(query)),
            Read::Accounts(query) => {
                let providers = self.clone();
                async move { providers.answer(query).await }.boxed()
            }
            Read::List(query) => {
                let providers = self.clone();
                async move { query.answer(&*providers).await }.boxed()
            }
        };

        // A future does nothing until it is polled, so this poll starts the request.
        match (&mut answer).now_or_never() {
            Some(reply) => Either::Left(Pending::ready(reply)),
            None => Either::Right(answer),
        }
    }

    /// The exact number of accounts. [`AccountQuery::Count`] can be outdated, so a
    /// quota must not use it.
    pub(crate) async fn count(
        &self,
        domain: &str,
        selection: Selection,
    ) -> Result<u64, StoreError> {
        self.provider_of(domain).count(domain, selection).await
    }

    /// Answers a query about accounts in the form of a reply of the store.
    async fn answer(&self, query: AccountQuery) -> Result<Reply, StoreError> {
        Ok(match query {
            AccountQuery::Exists(address) => state_reply(self.exists(&address).await?),
            AccountQuery::List(domain, selection, names) => {
                let addresses = self
                    .provider_of(&domain)
                    .list(&domain, selection, names)
                    .await?;
                Reply::Map(
                    addresses
                        .into_iter()
                        .map(|address| (address, vec![]))
                        .collect(),
                )
            }
            AccountQuery::Count(domain, selection) => {
                // Only a long list has a stored count. It saves the scan of that list, but can be
                // outdated.
                match lists::stored_count(self, &stored::list(selection).key(&domain)).await? {
                    Some(count) => Reply::Count(count),
                    None => Reply::Count(self.count(&domain, selection).await?),
                }
            }
        })
    }

    /// Lets the provider make a change, and stores the `related` writes. All nodes remove the
    /// account from their caches.
    pub(crate) async fn change(
        &self,
        address: &BareJid,
        change: Change<'_>,
        mut related: Vec<Write>,
    ) -> Outcome {
        let provider = self.provider_of(address.domain().as_str());
        // The mirror of an external user and the device passwords are kept in the store, so even a
        // read-only provider allows these changes.
        if provider.is_read_only() && !matches!(change, Change::Mirror(..) | Change::SetLogins(..))
        {
            return Err(AccountError::ReadOnly);
        }

        // The account leaves this node's cache now. When the guard drops, it leaves the caches of
        // all nodes, also if the change has failed.
        let _invalidation = self.cache.invalidate(address.as_str());
        match change {
            Change::Create(new) => provider.create(address, new, &mut related).await?,
            Change::SetPassword(new, old) => {
                provider
                    .set_password(address, new, old, &mut related)
                    .await?
            }
            Change::AddKeys(keys) => provider.add_keys(address, keys).await?,
            Change::Disable(reason) => provider.disable(address, reason, &mut related).await?,
            Change::Enable => provider.enable(address, &mut related).await?,
            Change::Mirror(..) | Change::SetLogins(..) => {
                self.stored
                    .apply(address, change, std::mem::take(&mut related))
                    .await?
            }
            Change::Remove => provider.remove(address, &mut related).await?,
        }

        // A provider that writes to the store has taken these writes into its own batch.
        if !related.is_empty() {
            self.write(related).await?;
        }
        Ok(())
    }

    /// Writes data of an account, unless the store lacks its credentials. So a late write leaves no
    /// data of an account that was removed or has moved to another site.
    ///
    /// The task that stores the IP addresses of recent logins calls this, some time after each
    /// login. Local and mirrored accounts both have credentials in the store. For a provider that
    /// keeps its accounts elsewhere, which only tests have, nothing is written.
    ///
    /// # Errors
    /// The store failed. [`StoreError::Stale`]: the credentials have changed meanwhile.
    pub(crate) async fn write_if_stored(
        &self,
        address: &BareJid,
        mut writes: Vec<Write>,
    ) -> Result<(), StoreError> {
        let credentials = stored::CREDENTIALS.raw();
        let Some(found) = credentials.get(address).read(self).await? else {
            return Ok(());
        };

        // `require` makes the whole batch fail unless the credentials are still as they were read.
        writes.insert(0, credentials.require(address, &found));
        self.storage().write(Batch::unfenced(writes)).await
    }

    /// Removes the credentials of an account from this node's cache.
    pub fn evict(&self, account: &BareJid) {
        self.cache.evict(account.as_str());
    }
}

impl Store for AccountProviders {
    fn query(&self, query: Query) -> impl Future<Output = Result<Reply, StoreError>> {
        self.storage().query(query)
    }

    /// Writes to the store. The removal of a login token (XEP-0484) counts as a change of
    /// credentials, so that logins in progress on any node check their token again.
    async fn write(&self, writes: Vec<Write>) -> Result<(), StoreError> {
        let mut invalidations = Vec::new();
        for write in &writes {
            if matches!(write, Write::RemoveField(key, _) if key.collection == TOKENS.name) {
                invalidations.push(self.cache.invalidate(&write.key().owner));
            }
        }

        self.storage().write(Batch::unfenced(writes)).await
    }
}

/// An answer without keys can be incomplete, so it must not serve a later login. Mirrored
/// accounts never have keys.
fn can_serve_login(found: &Credentials) -> bool {
    found.has_keys() || found.external.is_some()
}

/// The answer to [`AccountQuery::Exists`]. It has no keys.
/// It also omits all other details, such as the passwords of devices.
fn state_reply(found: Option<Credentials>) -> Reply {
    let encode_state = |found: Credentials| {
        let state = Credentials {
            disabled: found.disabled,
            reason: found.reason,
            generation: found.generation,
            // A pause has its own explanation.
            external: found.external.filter(|it| it.is_paused()),
            ..Credentials::default()
        };
        serde_json::to_vec(&state).expect("the state of an account is plain data")
    };
    Reply::Document(found.map(encode_state))
}
