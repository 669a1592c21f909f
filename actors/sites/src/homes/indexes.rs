//! Data that one address keeps about an account of another site.
//!
//! Rooms, contacts and nodes write their indexes to their own store, so each site removes the
//! rights of a removed account itself. Only the list of an account's rooms is also sent to its
//! home, because its session reads that list.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use jid::BareJid;
use muster_actors::extension::{Completion, DeliveryContext};
use muster_actors::other_sites::SiteError;
use muster_proto::accounts::{self, references};
use muster_proto::machine::Timestamp;
use muster_proto::room::MEMBERSHIPS;
use muster_proto::site::trust::Senders;
use muster_proto::site::{Partition, SiteId};
use muster_proto::store::{Store, StoreError, Write};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::Homes;
use super::lost::ConfirmForgotten;
use crate::error::HomeError;
use crate::logs::{SiteNotice, partition_of};

/// The number of memberships in one notice.
const MEMBERSHIPS_PER_NOTICE_MAX: usize = 256;
/// The time limit for a site to confirm the removal of an account. The release of its name
/// is repeated later.
const FORGET_TIME_MAX: Duration = Duration::from_secs(5);

/// A room lists these accounts of the receiving site as members (`true`), or no longer does.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Memberships {
    room: BareJid,
    accounts: Vec<(BareJid, bool)>,
}

impl SiteNotice for Memberships {
    const NAME: &'static str = "memberships";
    type State = Homes;

    fn senders(&self) -> Senders<'_> {
        Senders::HomeOf(&self.room)
    }

    async fn apply(
        self,
        homes: Arc<Homes>,
        _: SiteId,
        _: Partition,
        fence: Write,
    ) -> Result<(), HomeError> {
        let write = |(account, is_member): (BareJid, bool)| {
            MEMBERSHIPS.set_or_remove(account, &self.room, is_member.then_some(&()))
        };
        let writes = [fence]
            .into_iter()
            .chain(self.accounts.into_iter().map(write))
            .collect();
        Ok(homes.providers.write(writes).await?)
    }
}

/// An account of the sending site was removed.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ForgetAccount {
    account: BareJid,
    removed_at: Timestamp,
    /// The version of its record in the home registry.
    version: u64,
}

impl SiteNotice for ForgetAccount {
    const NAME: &'static str = "forget-account";
    type State = Homes;

    fn senders(&self) -> Senders<'_> {
        Senders::HomeOf(&self.account)
    }

    async fn apply(
        self,
        homes: Arc<Homes>,
        _: SiteId,
        _: Partition,
        fence: Write,
    ) -> Result<(), HomeError> {
        let Self {
            account,
            removed_at,
            version,
        } = self;

        let service = homes.accounts.service();
        let forgotten =
            accounts::forget_removed(&service, &account, removed_at, version, Some(fence)).await;
        // Only one small write can fail, so each error counts as an outage. Without this notice, a
        // new account could get old rights.
        forgotten.map_err(|error| StoreError::Unavailable(error.to_string()).into())
    }
}

impl Homes {
    /// The other site that has the data of an account, also while the account moves.
    fn other_home(&self, account: &BareJid) -> Option<SiteId> {
        let sites = &self.options.sites;
        sites
            .is_enabled()
            .then(|| self.options.load().home(account))
            .filter(|home| *home != sites.me())
    }

    /// The other sites that need a change for an account. During a move the copy can lack it, and
    /// only the old home knows the new one.
    fn possible_homes(&self, account: &BareJid) -> Vec<SiteId> {
        match self
            .options
            .sites
            .table()
            .filter(|_| self.options.load().is_moving(account))
        {
            Some(table) => table.peers().map(|(site, _)| site).collect(),
            None => self.other_home(account).into_iter().collect(),
        }
    }

    /// Sends the memberships among these writes of a room to the homes of their accounts. `done`
    /// stays open until the logs have them.
    pub(crate) fn share_memberships(
        self: &Arc<Self>,
        room: &BareJid,
        writes: &[Write],
        done: &Completion,
    ) {
        let mut by_site = BTreeMap::<SiteId, Vec<(BareJid, bool)>>::new();
        for write in writes
            .iter()
            .filter(|write| write.key().collection == MEMBERSHIPS.name)
        {
            if let Ok(account) = BareJid::stored(&write.key().owner)
                && references::is_local(&account, &self.options)
            {
                for site in self.possible_homes(&account) {
                    let is_member = matches!(write, Write::SetField(..));
                    by_site
                        .entry(site)
                        .or_default()
                        .push((account.clone(), is_member));
                }
            }
        }

        for (site, accounts) in by_site {
            for some in accounts.chunks(MEMBERSHIPS_PER_NOTICE_MAX) {
                let notice = Memberships {
                    room: room.clone(),
                    accounts: some.to_vec(),
                };
                self.logs.notify_site(
                    site,
                    partition_of(room),
                    &notice,
                    DeliveryContext::new(done.clone(), None),
                );
            }
        }
    }

    /// Tells all other sites that an account was removed. Returns whether all logs have the notice.
    pub(crate) async fn announce_removal(
        self: &Arc<Self>,
        account: BareJid,
        removed_at: Timestamp,
    ) -> bool {
        if self.refresh_sites().await.is_err() {
            return false;
        }

        let Some(table) = self.options.sites.table() else {
            return true;
        };
        // An account without a record gets version 1 from the adoption.
        let version = self
            .options
            .sites
            .homes()
            .get(account.as_str())
            .map_or(1, |record| record.version);

        let partition = partition_of(&account);
        let notice = &ForgetAccount {
            account,
            removed_at,
            version,
        };
        let tell = |(site, _)| {
            self.logs.until_appended(move |done| {
                self.logs
                    .notify_site(site, partition, notice, DeliveryContext::new(done, None))
            })
        };

        join_all(table.peers().map(tell))
            .await
            .iter()
            .all(Result::is_ok)
    }

    /// Waits until all other sites have completed the removal of an account, and their earlier
    /// stanzas have arrived.
    ///
    /// Otherwise a new account of that name could get the stanzas of the old one, or
    /// lose its own rights.
    pub(crate) async fn await_forgotten(
        self: &Arc<Self>,
        account: &BareJid,
    ) -> Result<(), HomeError> {
        self.refresh_sites().await?;

        let Some(table) = self.options.sites.table() else {
            return Ok(());
        };
        for (site, _) in table.peers() {
            let name = table.name(site);
            let confirmed = async {
                let logged = timeout(
                    FORGET_TIME_MAX,
                    self.logs.await_confirmed(site, partition_of(account)),
                )
                .await;
                logged.map_err(|_| SiteError::Unreachable(name.to_owned()))??;

                let question = ConfirmForgotten {
                    account: account.clone(),
                    lost: None,
                };
                self.sites.ask(site, question).await
            };

            confirmed.await.map_err(|error| {
                HomeError::Busy(format!(
                    "The site {name} must first confirm the removal of the previous account of this name. {error}"
                ))
            })?;
        }
        Ok(())
    }
}
