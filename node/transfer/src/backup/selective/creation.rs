//! Stores the credentials of returning accounts, by which they exist again.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::try_join_all;
use jid::BareJid;
use muster_actors::discard_snapshot;
use muster_proto::accounts::records::TOTP;
use muster_proto::accounts::stored::{self, CREDENTIALS};
use muster_proto::accounts::{
    AccountEnvironment, AccountError, Change, Outcome, mirror, within_quota,
};
use muster_proto::events;
use muster_proto::store::{Store, Write};
use tokio::time::{Instant, sleep};

use super::Restore;
use super::access::Access;
use crate::backup::{BackupError, refused};

/// The time for which a creation waits for a lock. The lock of a dead process expires within a
/// minute.
const LOCK_WAIT_MAX: Duration = Duration::from_secs(120);
/// The pause between two attempts of that creation.
const LOCK_PAUSE: Duration = Duration::from_millis(100);

/// An account whose other records are stored.
pub(super) struct NewAccount<'a> {
    pub(super) address: &'a BareJid,
    pub(super) access: Access,
}

impl Restore<'_> {
    /// Creates accounts, with one batch for each domain.
    pub(super) async fn create_accounts(
        &self,
        accounts: Vec<NewAccount<'_>>,
    ) -> Result<(), BackupError> {
        if self.is_dry_run {
            return Ok(());
        }
        let mut by_domain = BTreeMap::<_, Vec<_>>::new();
        for account in accounts {
            let domain = account.address.domain().as_str();
            by_domain.entry(domain).or_default().push(account);
        }

        for (domain, accounts) in by_domain {
            let began = Instant::now();
            while let Err(error) = self.create_in_domain(domain, &accounts).await {
                // A killed run can have left the lock of the domain's quota. Each attempt waits
                // some seconds for it.
                if error != AccountError::Busy || began.elapsed() >= LOCK_WAIT_MAX {
                    let text = format!("the accounts of {domain} cannot be created: {error}");
                    return Err(refused(text));
                }
                sleep(LOCK_PAUSE).await;
            }
        }
        Ok(())
    }

    async fn create_in_domain(&self, domain: &str, accounts: &[NewAccount<'_>]) -> Outcome {
        let host = &self.target.host;
        let prepared = accounts.iter().map(|account| self.prepare(account));
        let writes = try_join_all(prepared).await?.into_iter().flatten();

        let count = stored::ACCOUNTS.count(domain).read(host);
        let create = async |condition: Option<Write>| {
            Ok(host
                .write(condition.into_iter().chain(writes).collect())
                .await?)
        };
        within_quota(host, domain, accounts.len() as u64, count, create).await?;

        // A compare-and-set reports no result.
        let check = async |account: &NewAccount<'_>| {
            let found = mirror::read(host, account.address).await?;
            let is_stored = found.as_ref() == Some(&account.access.credentials);
            is_stored.then_some(()).ok_or(AccountError::Exists)
        };
        try_join_all(accounts.iter().map(check)).await.map(drop)
    }

    /// The entries that an existing account lacks in the lists of its domain. A store with several
    /// servers writes them after the credentials, so an interrupted run can have left them out.
    pub(super) async fn missing_entries(
        &self,
        address: &BareJid,
    ) -> Result<Vec<Write>, BackupError> {
        let (domain, name) = (address.domain().as_str(), address.as_str());
        let is_listed = stored::ACCOUNTS.contains(domain, name);
        if self.target.read(is_listed).await? {
            return Ok(Vec::new());
        }

        let json = self.target.read(CREDENTIALS.raw().get(address)).await?;
        let Some(credentials) = json.map(|json| stored::decode(address, &json)) else {
            return Ok(Vec::new());
        };
        Ok(vec![
            stored::ACCOUNTS.set(domain, name, &()),
            stored::DISABLED.set_or_remove(domain, name, credentials.disabled.then_some(&())),
        ])
    }

    /// Checks the name of an account, and returns the writes that create it.
    async fn prepare(&self, account: &NewAccount<'_>) -> Result<Vec<Write>, AccountError> {
        let host = &self.target.host;
        let NewAccount { address, access } = account;
        host.claim_name(address).await?;
        // A snapshot from the last stop can belong to an earlier account of this name.
        discard_snapshot(host.providers.storage(), address).await?;

        let creation = Change::Mirror(&access.credentials, None);
        let external = access.credentials.external.as_ref();
        let mut writes = Vec::from_iter(access.totp.iter().map(|it| TOTP.put(*address, it)));
        writes.extend(mirror::change_notice(address, external));
        writes.extend(events::account_change(host, address, creation));
        writes.extend(stored::writes(address, creation, None)?);
        Ok(writes)
    }
}
