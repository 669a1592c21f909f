//! Accounts that were lost with a removed site, or in a recovery. Each site removes their rights,
//! before their names are used again.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::try_join_all;
use jid::BareJid;
use muster_actors::requests::{Request, SiteSenders};
use muster_actors::tasks::{Next, report_progress};
use muster_proto::accounts;
use muster_proto::site::SiteId;
use muster_proto::site::homes::decisions::Usage;
use muster_proto::site::homes::stored::{self, Decision, Progress, StoredHome};
use muster_proto::site::homes::{HomeEntry, HomeRecord, HomeState};
use muster_proto::site::trust::Senders;
use serde::{Deserialize, Serialize};

use super::Homes;
use super::records::NodeRequest;
use crate::error::HomeError;

/// The interval at which a node looks for removed sites in its table.
const INTERVAL: Duration = Duration::from_secs(1);
const RECORDS_PER_PAGE: usize = 1_000;

/// Fails while a removed account still has rights at the asked site, or the asking site lacks
/// stanzas that these rights have caused.
#[derive(Serialize, Deserialize)]
pub(crate) struct ConfirmForgotten {
    pub(crate) account: BareJid,
    /// The record of the account, if its home was removed. No notice has announced such a removal.
    pub(crate) lost: Option<HomeRecord>,
}

impl Request for ConfirmForgotten {
    const NAME: &'static str = "confirm-forgotten";
    const SENDERS: SiteSenders<Self> = Some(|_| Senders::Checked);
    type State = Homes;
    type Response = ();

    async fn answer(self, homes: Arc<Homes>, from: SiteId) -> Result<(), String> {
        if let Some(record) = self.lost {
            let is_known = homes
                .options
                .sites
                .homes()
                .get(self.account.as_str())
                .is_some();
            let is_lost = is_known && homes.record_in_use(&self.account).is_none();
            if !is_lost && !homes.options.load().trusts(from) {
                return Err(homes.refuse_site(from, Self::NAME));
            }
            homes.forget_lost(&self.account, record).await?;
        }

        let is_open = accounts::is_being_forgotten(&homes.accounts.service(), &self.account).await;
        if is_open.map_err(HomeError::from)? {
            return Err(
                "The rights of the previous account of this name are still being removed.".into(),
            );
        }

        let domain = self.account.domain().as_str();
        if !homes.options.sites.is_primary() && !homes.copy.copy_now(domain.into()).await {
            return Err("The groups and roles of the primary site are not copied yet.".into());
        }

        Ok(homes.ask_all_nodes(&NodeRequest::FlushTo(from)).await?)
    }
}

/// Removes the rights of lost accounts, once for each removed site. [`ConfirmForgotten`] covers an
/// account that a node has missed.
pub(super) fn start(homes: Arc<Homes>) {
    let mut done = Vec::<SiteId>::new();
    homes
        .tasks
        .clone()
        .every("lost-accounts", INTERVAL, async move || {
            let mut outcome = Ok(Next::Interval);
            let Some(table) = homes.options.sites.table() else {
                return outcome;
            };

            // A recovered site can have the record of an account that has left the removed site.
            let is_complete = homes.progress.lock().is_complete(&table);
            if !is_complete || !homes.is_loaded.load(Ordering::Acquire) {
                return outcome;
            }

            for (id, site) in (0..=u8::MAX)
                .zip(table.sites.iter())
                .map(|(id, site)| (SiteId(id), site))
            {
                if site.is_removed
                    && !done.contains(&id)
                    && homes.options.sites.homes().counts(id).accounts > 0
                {
                    match homes.forget_accounts_of(id).await {
                        Ok(()) => done.push(id),
                        Err(error) => outcome = Err(error.into()),
                    }
                }
            }
            outcome
        });
}

impl Homes {
    /// Whether this site got the name before its recovery, and has neither the account nor a
    /// later removal of it.
    pub(super) async fn is_lost_in_recovery(
        self: &Arc<Self>,
        address: &BareJid,
        found: &StoredHome,
    ) -> Result<bool, HomeError> {
        let table = self.table_of_sites()?;
        // A generation is the time of the recovery in seconds. A version is the time of the
        // grant in milliseconds.
        let recovered_at = Progress::generation(&table).saturating_mul(1_000);
        let is_older = |it: HomeRecord| {
            (it.home, it.state) == (table.me, HomeState::Active) && it.version < recovered_at
        };
        let domain = self.options.domain(address.domain().as_str());

        Ok(!found.is_room()
            && found.record().is_some_and(is_older)
            && domain.is_some_and(|domain| !domain.provider.is_read_only)
            && self.usage_of(address, false).await? == Usage::Unused
            && accounts::removed_at(&self.accounts.service(), address).await? < Some(recovered_at))
    }

    /// Removes an account for which [`Homes::is_lost_in_recovery`] holds.
    pub(super) async fn remove_lost(self: &Arc<Self>, address: &BareJid) -> Result<(), HomeError> {
        let table = self.table_of_sites()?;
        // A site that was not read yet can know that the account has moved.
        if !self.progress.lock().is_complete(&table) {
            return Err(HomeError::busy(
                "This site is still preparing its home registry.",
            ));
        }

        let removed = Box::pin(accounts::remove_lost(&self.accounts.service(), address)).await;
        removed.map_err(|error| HomeError::Busy(error.to_string()))?;
        tracing::warn!(jid = %self.accounts.redacted(address), "the recovered store lacks an account, so its rights are removed");
        Ok(())
    }

    /// Waits until all sites know that a name is free, and have removed the rights
    /// of a lost account.
    pub(super) async fn confirm_release(
        self: &Arc<Self>,
        entry: &HomeEntry,
    ) -> Result<(), HomeError> {
        self.confirm_record(entry).await?;
        if !entry.is_room && entry.record.state != HomeState::Removed {
            let request = || ConfirmForgotten {
                account: entry.address.clone(),
                lost: Some(entry.record),
            };
            // The other sites copy the groups and roles that the primary site removes.
            self.sites.ask(SiteId::PRIMARY, request()).await?;

            let sites = self
                .other_sites()
                .into_iter()
                .chain([self.options.sites.me()]);
            let others = sites.filter(|site| *site != SiteId::PRIMARY);
            try_join_all(others.map(|site| self.sites.ask(site, request()))).await?;
        }
        Ok(())
    }

    /// Removes the rights of those accounts of a removed site whose slots this node owns.
    async fn forget_accounts_of(self: &Arc<Self>, site: SiteId) -> Result<(), HomeError> {
        // An account in another state can have completed a move.
        let is_lost = |it: &HomeEntry| {
            !it.is_room && (it.record.home, it.record.state) == (site, HomeState::Active)
        };

        for bucket in 0..=u8::MAX {
            let mut pages = stored::pages(bucket, RECORDS_PER_PAGE);
            while let Some(entries) = pages.next_names(&*self.storage).await? {
                for entry in entries {
                    if is_lost(&entry) && self.holds_address(&entry.address) {
                        self.forget_lost(&entry.address, entry.record).await?;
                    }
                    report_progress();
                }
            }
        }
        Ok(())
    }

    /// Begins to remove the rights of a lost account, unless that was done before or the name
    /// has a newer record.
    async fn forget_lost(
        self: &Arc<Self>,
        account: &BareJid,
        record: HomeRecord,
    ) -> Result<(), HomeError> {
        let found = self.read_home(account).await?;
        let version = record.version;
        if found.decision.forgotten_version >= version
            || found.record().is_some_and(|it| it.version > version)
        {
            return Ok(());
        }

        let begun = Box::pin(accounts::forget_lost(
            &self.accounts.service(),
            account,
            version,
        ))
        .await;
        begun.map_err(|error| HomeError::Busy(error.to_string()))?;

        let note = |found: &StoredHome| {
            Some(Decision {
                forgotten_version: version,
                ..found.decision.clone()
            })
        };
        self.decide(account, note).await.map(drop)
    }
}
