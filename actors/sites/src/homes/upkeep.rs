//! Runs the checks that are due: releases unused names, forgets old removals, and completes
//! interrupted changes.
//!
//! The owner of an address's slot runs its checks, because it knows whether a
//! temporary room exists.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::try_join_all;
use futures_util::{StreamExt, stream};
use jid::BareJid;
use muster_actors::now;
use muster_actors::requests::{Request, SiteSenders};
use muster_actors::tasks::{Next, report_progress};
use muster_proto::accounts;
use muster_proto::invitations::RESERVATIONS;
use muster_proto::machine::Timestamp;
use muster_proto::maintenance::Mark;
use muster_proto::room::Room;
use muster_proto::site::SiteId;
use muster_proto::site::homes::decisions::{self, RETRY, Upkeep, Usage};
use muster_proto::site::homes::stored::{
    self, Check, Decision, HOME, HOME_CHECKS, HomeChanges, StoredHome,
};
use muster_proto::site::homes::{HomeEntry, HomeRecord, HomeState};
use muster_proto::site::trust::Senders;
use muster_proto::store::CLUSTER;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::Homes;
use crate::error::HomeError;

const INTERVAL: Duration = Duration::from_secs(5);
/// The task counts as failing for this time after a failed check, because the steps before its
/// repetition prove nothing.
const FAILURE_TIME: Duration = RETRY.saturating_mul(2);
const CHECKS_PER_PAGE: usize = 256;
const CHECKS_AT_ONCE: usize = 16;
/// The time that a node has to remove a decision.
pub(super) const REMOVAL_TIME_MAX: Duration = Duration::from_secs(60);

/// All sites have confirmed this removal long ago, so they forget its record.
#[derive(Serialize, Deserialize)]
pub(crate) struct ForgetRecord(HomeEntry);

impl Request for ForgetRecord {
    const NAME: &'static str = "forget-home";
    const SENDERS: SiteSenders<Self> = Some(|_| Senders::Checked);
    type State = Homes;
    type Response = ();

    async fn answer(self, homes: Arc<Homes>, from: SiteId) -> Result<(), String> {
        homes.homes_loaded().await;
        let options = &homes.options.load();
        let address = &self.0.address;

        // Without its record, an administrator of a branch would count as one of the primary site.
        if !options.trusts(from)
            && (options.home_record(address).is_some() || options.has_role(address))
        {
            return Ok(());
        }

        Ok(homes.forget_record(self.0).await?)
    }
}

/// Runs the checks while the node runs.
pub(super) fn start(homes: Arc<Homes>) {
    let mut last_failure = None;
    homes
        .tasks
        .clone()
        .every("home-checks", INTERVAL, async move || {
            if homes.is_loaded.load(Ordering::Acquire) && homes.knows_homes() {
                // Checks that need another site fail during each cut, which has its own alert.
                let error = homes.run_due_checks().await?.filter(|_| !homes.is_cut());
                if let Some(error) = error {
                    last_failure = Some((
                        Instant::now(),
                        format!("the check of a name has failed: {error}"),
                    ));
                }
            }

            Ok(match &last_failure {
                Some((at, error)) if at.elapsed() < FAILURE_TIME => {
                    Next::Retry(INTERVAL, error.clone())
                }
                _ => Next::Interval,
            })
        });
}

impl Homes {
    /// Runs the due checks of the addresses whose slots this node owns. Returns the error of the
    /// last check that has failed.
    async fn run_due_checks(self: &Arc<Self>) -> Result<Option<HomeError>, HomeError> {
        let start = now();
        let mut pages = HOME_CHECKS.pages(CLUSTER, CHECKS_PER_PAGE);
        let mut failure = None;

        while let Some(checks) = pages.next_names(&*self.storage).await? {
            let own = checks
                .iter()
                .filter(|Check(due, address)| *due <= start && self.holds_address(address));
            let mut results = stream::iter(own)
                .map(|check| self.run_check(check))
                .buffer_unordered(CHECKS_AT_ONCE);
            while let Some(result) = results.next().await {
                failure = result.err().or(failure);
                report_progress();
            }

            if checks.last().is_some_and(|Check(due, _)| *due > start) {
                break;
            }
        }
        Ok(failure)
    }

    /// Runs one check. After an error, the store still has a check of the name.
    async fn run_check(
        self: &Arc<Self>,
        check @ Check(_, address): &Check,
    ) -> Result<(), HomeError> {
        let checked = self.check_name(address).await;
        let next = checked.as_ref().copied().unwrap_or_else(|error| {
            tracing::debug!(jid = %self.accounts.redacted(address), %error, "the check of a name will be repeated");
            Some(now().after(RETRY))
        });

        let done = HOME_CHECKS.remove(CLUSTER, check);
        let writes = [done]
            .into_iter()
            .chain(next.map(|next| stored::check(address, next)))
            .collect();
        self.write_unfenced(writes).await?;
        checked.map(drop)
    }

    /// Does the upkeep of one name: continues its move, renews or releases it, or forgets its
    /// removal. Returns the time of the next check, unless a decision has written one.
    async fn check_name(
        self: &Arc<Self>,
        address: &BareJid,
    ) -> Result<Option<Timestamp>, HomeError> {
        let found = self.decide(address, |_| None).await?;
        let me = self.options.sites.me();

        if self.has_move_work(address, &found).await? {
            self.wake_move(address);
            return Ok(Some(now().after(RETRY)));
        }
        if found.record().is_none() {
            return self.remove_decision(address, &found).await.map(|()| None);
        }
        if self.is_lost_in_recovery(address, &found).await? {
            self.remove_lost(address).await?;
            return Ok(Some(now().after(RETRY)));
        }

        let usage = self
            .usage_with_maintenance(address, found.is_room())
            .await?;
        let entry = |record| HomeEntry {
            address: address.clone(),
            is_room: found.is_room(),
            record,
        };

        match decisions::upkeep(&found, usage, me, self.is_cut(), now()) {
            Upkeep::Done => {}
            Upkeep::Wait(until) => return Ok(Some(until)),
            Upkeep::Renew => self.replace_record(address, &found, found.record()).await?,
            Upkeep::Release(removed) => self.release_unused(address, &found, removed).await?,
            Upkeep::Forget(removed) => {
                self.confirm_record(&entry(removed)).await?;
                let forget = |site| self.sites.ask(site, ForgetRecord(entry(removed)));
                try_join_all(self.other_sites().into_iter().map(forget)).await?;
                self.forget_record(entry(removed)).await?;
            }
        }
        Ok(None)
    }

    /// Whether an import or a restore has marked the address.
    pub(super) async fn is_in_maintenance(&self, address: &BareJid) -> Result<bool, HomeError> {
        Ok(Mark::select(address).read(&*self.storage).await?.is_some())
    }

    /// As [`Homes::usage_of`], but a maintenance needs its name too.
    async fn usage_with_maintenance(
        self: &Arc<Self>,
        address: &BareJid,
        is_room: bool,
    ) -> Result<Usage, HomeError> {
        // The command stores the address, and then removes the mark. So the mark is read first.
        if self.is_in_maintenance(address).await? {
            Ok(Usage::Temporary)
        } else {
            self.usage_of(address, is_room).await
        }
    }

    /// Whether the account or room is stored, is needed only for the moment, or is unused.
    pub(super) async fn usage_of(
        self: &Arc<Self>,
        address: &BareJid,
        is_room: bool,
    ) -> Result<Usage, HomeError> {
        let is_stored = if is_room {
            self.is_stored_room(address).await?
        } else {
            self.providers.exists(address).await?.is_some()
        };
        if is_stored {
            return Ok(Usage::Stored);
        }

        let is_needed = if is_room {
            let (_, slot) = self.router.slot_of(address);
            let is_running = self.kinds.of::<Room>().is_running(slot, address);
            is_running || !self.holds_address(address)
        } else {
            let reservation = RESERVATIONS.get(address.domain().as_str(), address.as_str());
            reservation
                .read(&*self.storage)
                .await?
                .is_some_and(|it| it.expires > now())
                || accounts::is_being_removed(&self.accounts.service(), address).await?
        };
        Ok(if is_needed {
            Usage::Temporary
        } else {
            Usage::Unused
        })
    }

    /// Releases a name that was unused after `seen` was read.
    ///
    /// A creation that has claimed the name before `seen` cannot write after this node has had the
    /// lock of the account. A later claim changes the decision, and so prevents the release.
    async fn release_unused(
        self: &Arc<Self>,
        address: &BareJid,
        seen: &StoredHome,
        removed: HomeRecord,
    ) -> Result<(), HomeError> {
        if !seen.is_room() {
            let locked =
                accounts::with_lock(&self.accounts.service(), address.as_str(), async |_| ()).await;
            locked.map_err(|error| HomeError::Busy(error.to_string()))?;
        }

        if self.usage_with_maintenance(address, seen.is_room()).await? != Usage::Unused {
            return Err(HomeError::busy("This name is in use again."));
        }
        self.replace_record(address, seen, Some(removed)).await
    }

    /// Stores a record with the present time, unless anything has changed since `seen`.
    pub(super) async fn replace_record(
        self: &Arc<Self>,
        address: &BareJid,
        seen: &StoredHome,
        record: Option<HomeRecord>,
    ) -> Result<(), HomeError> {
        if !seen.is_room() && record.is_some_and(|record| record.state == HomeState::Removed) {
            self.await_forgotten(address).await?;
        }

        let replace = |found: &StoredHome| {
            let is_same = found.decision == seen.decision && found.record() == seen.record();
            is_same.then(|| Decision {
                record,
                is_room: found.is_room(),
                used: now(),
                ..found.decision.clone()
            })
        };
        self.decide(address, replace).await.map(drop)
    }

    /// Frees the name of a purged account at once, if all sites can be reached. Otherwise a
    /// check does it later.
    ///
    /// The caller must not hold the lock of the account.
    pub(crate) async fn release_account(
        self: &Arc<Self>,
        address: &BareJid,
    ) -> Result<(), HomeError> {
        let found = self.read_home(address).await?;
        let me = self.options.sites.me();
        let own = found
            .record()
            .filter(|record| (record.home, record.state) == (me, HomeState::Active));
        let Some(removed) = own.map(|record| record.with_state(HomeState::Removed)) else {
            return Ok(());
        };

        if self.is_cut() || self.usage_with_maintenance(address, false).await? != Usage::Unused {
            return Ok(());
        }
        self.release_unused(address, &found, removed).await?;

        if self.read_home(address).await?.record() == Some(removed) {
            self.confirm_record(&HomeEntry {
                address: address.clone(),
                is_room: false,
                record: removed,
            })
            .await
        } else {
            Ok(())
        }
    }

    /// Removes the decision and the index entries of a name that was removed long ago. A
    /// newer record stays.
    async fn forget_record(self: &Arc<Self>, removed: HomeEntry) -> Result<(), HomeError> {
        let address = removed.address.clone();
        let found = self.read_home(&removed.address).await?;
        if found.record() > Some(removed.record) || removed.record.state != HomeState::Removed {
            return Ok(());
        }
        if found.decision.moving.is_some() {
            return Err(HomeError::busy(
                "The old home has not removed its data yet.",
            ));
        }

        // The decision goes first. Without the index, it would be published again.
        self.remove_decision(&address, &found).await?;
        let writes = found.listed.iter().map(HomeEntry::removal).collect();
        self.write_changes(
            HomeChanges {
                forgotten: vec![removed],
                ..HomeChanges::default()
            },
            writes,
        )
        .await
    }

    /// Removes a decision, unless it has changed since `seen`. A mark delays other
    /// changes meanwhile.
    async fn remove_decision(&self, address: &BareJid, seen: &StoredHome) -> Result<(), HomeError> {
        if seen.decision == Decision::default() {
            return Ok(());
        }

        let removing_until = now().after(REMOVAL_TIME_MAX);
        let nonce = muster_cluster::simulation::random();
        let mark = Decision {
            removing_until,
            nonce,
            ..Decision::default()
        };
        self.write_unfenced(vec![seen.swap(address, &mark)]).await?;

        if self.read_home(address).await?.decision != mark {
            return Err(HomeError::busy(
                "Another change of this name is in progress.",
            ));
        }
        Ok(self
            .write_unfenced(vec![HOME.require(address, &mark), HOME.clear(address)])
            .await?)
    }
}

#[cfg(test)]
mod tests {
    use muster_proto::accounts::LOCK;
    use muster_proto::machine::ClusterTime;
    use muster_proto::site::{Site, SiteTable};
    use muster_proto::store::StoreError;

    use super::*;

    #[test]
    fn a_paused_creation_cannot_write_after_the_release_of_its_name() {
        actix_rt::System::new().block_on(async {
            let local = crate::testing::node().await;
            let sites = vec![Site {
                name: "verona".into(),
                ..Site::default()
            }];
            local.options.sites.set_table(SiteTable {
                me: SiteId::PRIMARY,
                version: 1,
                sites,
            });
            let nurse = BareJid::new("nurse@capulet.lit").unwrap();
            let record = HomeRecord {
                version: 2,
                home: SiteId::PRIMARY,
                state: HomeState::Active,
            };
            let claim = Decision {
                record: Some(record),
                ..Decision::default()
            };
            let expired = (Timestamp(0), ClusterTime::from_millis(0), 1);
            let writes = vec![LOCK.put(&nurse, &expired), HOME.put(&nurse, &claim)];
            local.homes.write_unfenced(writes).await.unwrap();

            local.homes.check_name(&nurse).await.unwrap();

            assert_eq!(local.homes.record_in_use(&nurse), None);
            let late = vec![LOCK.require(&nurse, &expired), LOCK.clear(&nurse)];
            assert_eq!(
                local.homes.write_unfenced(late).await,
                Err(StoreError::Stale)
            );
        });
    }
}
