//! Logouts that the OpenID provider reports (OpenID Connect Back-Channel Logout).
//!
//! The end of one session at the provider ends the logins in browsers. The user's apps keep their
//! access only while a refresh token shows that the provider still accepts the user.

use std::collections::HashMap;

use futures_util::future::try_join_all;
use jid::BareJid;
use muster_actors::{AccountService, System};
use muster_proto::accounts::records::DASHBOARD_SESSIONS;
use muster_proto::accounts::{
    AccountEnvironment, AccountError, AccountQuery, Outcome, Selection, device_passwords, mirror,
};
use muster_proto::audit;
use muster_proto::sasl::Credentials;
use muster_proto::sasl::bearer::BearerError;
use muster_proto::store::{FieldRange, Store, StoreError};
use parking_lot::Mutex;

use super::refresh_tokens::{self, PAGE_SIZE, StoredToken, end_access, user_of};

type Account = (BareJid, Credentials);
/// The addresses of each user of a provider.
type Addresses = HashMap<String, Vec<BareJid>>;

/// The logouts of one node.
#[derive(Default)]
pub struct Logouts {
    /// The number of accounts and the users of each domain. A logout token does not name an account.
    cache: Mutex<HashMap<String, (u64, Addresses)>>,
    /// Held while the accounts of a domain are read.
    listing: tokio::sync::Mutex<()>,
}

impl Logouts {
    /// Carries out a logout token. Returns whether this site has its account.
    ///
    /// # Errors
    /// The token is invalid, or the provider or the store is unavailable.
    pub async fn run(
        &self,
        system: &System,
        domain: &str,
        token: &str,
    ) -> Result<bool, BearerError> {
        let sources = system.providers().sources(domain);
        let provider = sources.iter().find_map(|source| source.token_verifier());
        let provider = provider
            .ok_or_else(|| BearerError::Invalid("the domain has no OpenID provider".into()))?;
        let logout = provider.logout(token).await?;

        let host = &system.accounts();
        let is_checked = refresh_tokens::interval(system, domain).is_some();
        let ended = async {
            let accounts = self.find(host, domain, &logout.user).await?;
            for (address, account) in &accounts {
                if logout.is_of_one_session
                    && is_checked
                    && StoredToken::of(host, address).exists().await?
                {
                    end_browser_logins(host, address, account).await?;
                } else {
                    end_access(host, address, "logout").await?;
                }
            }
            Ok::<_, AccountError>(!accounts.is_empty())
        };
        Ok(ended.await?)
    }

    /// The accounts that are bound to this user of the provider. A renamed user has several.
    async fn find(
        &self,
        host: &AccountService,
        domain: &str,
        user: &str,
    ) -> Result<Vec<Account>, StoreError> {
        let count = AccountQuery::count(domain, Selection::All);
        let count = host.providers.select(count).await?;
        let found = self.cached(host, domain, user, count).await?;
        if !found.is_empty() {
            return Ok(found);
        }

        let _guard = self.listing.lock().await;
        let found = self.cached(host, domain, user, count).await?;
        if !found.is_empty() {
            return Ok(found);
        }

        let mut all = Addresses::new();
        let mut range = FieldRange {
            limit: PAGE_SIZE,
            ..FieldRange::default()
        };
        while let Some(page) = host.providers.next_page(domain, &mut range).await? {
            let accounts = try_join_all(page.iter().map(|it| mirror::read(host, it))).await?;
            for (address, account) in page.into_iter().zip(accounts) {
                if let Some(user) = account.as_ref().and_then(user_of) {
                    all.entry(user.to_owned()).or_default().push(address);
                }
            }
        }
        self.cache.lock().insert(domain.to_owned(), (count, all));
        self.cached(host, domain, user, count).await
    }

    /// The accounts that the cache has, if it was filled while the domain had `count` accounts.
    async fn cached(
        &self,
        host: &AccountService,
        domain: &str,
        user: &str,
        count: u64,
    ) -> Result<Vec<Account>, StoreError> {
        let known = self
            .cache
            .lock()
            .get(domain)
            .filter(|(then, _)| *then == count)
            .and_then(|(_, all)| all.get(user).cloned());

        let mut found = vec![];
        for address in known.unwrap_or_default() {
            let account = mirror::read(host, &address).await?;
            found.extend(
                account
                    .filter(|it| user_of(it) == Some(user))
                    .map(|it| (address, it)),
            );
        }
        Ok(found)
    }
}

/// Ends the sessions of the dashboard, the account page and the web chat.
async fn end_browser_logins(
    host: &AccountService,
    address: &BareJid,
    account: &Credentials,
) -> Outcome {
    host.write(vec![DASHBOARD_SESSIONS.clear(address)]).await?;

    for device in account.devices.iter().filter(|it| it.expires.is_some()) {
        match device_passwords::revoke(host, address, &device.id).await {
            // The store has recorded an unconfirmed revocation.
            Ok(()) | Err(AccountError::Unconfirmed) => {}
            Err(error) => return Err(error),
        }
    }
    audit!(host.options(), None, audit::SERVER, account = %address, "logout at the OpenID provider");
    Ok(())
}
