//! Reads and changes records in the store, and tells the other nodes and the other sites.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{try_join, try_join_all};
use jid::BareJid;
use muster_actors::extension::DeliveryContext;
use muster_actors::now;
use muster_actors::requests::{Request, SiteSenders};
use muster_actors::storage::Batch;
use muster_cluster::{Epoch, Slot, simulation};
use muster_proto::machine::Timestamp;
use muster_proto::site::homes::decisions::RETRY;
use muster_proto::site::homes::moves::{Move, MoveStep};
use muster_proto::site::homes::stored::{self, Decision, HomeChanges, StoredHome};
use muster_proto::site::homes::{HomeEntry, HomeRecord, HomeState};
use muster_proto::site::trust::Senders;
use muster_proto::site::{Partition, SiteId};
use muster_proto::store::{StoreError, Write};
use serde::{Deserialize, Serialize};

use super::{Homes, POLL};
use crate::error::HomeError;
use crate::logs::SiteNotice;

/// The number of attempts to change a record that other nodes change at the same time.
const ATTEMPTS_MAX: usize = 20;
/// The time limit for the answer of another node.
const NODE_TIME_MAX: Duration = Duration::from_secs(3);

/// Tells a node of this site that the store has these changes.
#[derive(Serialize, Deserialize)]
pub(crate) struct HomesChanged(pub(super) HomeChanges);

impl Request for HomesChanged {
    const NAME: &'static str = "homes-changed";
    const TIME_MAX: Duration = NODE_TIME_MAX;
    type State = Homes;
    type Response = ();

    fn on_arrival(&self, homes: &Arc<Homes>) {
        homes.apply_home_changes(&self.0);
    }

    async fn answer(self, _: Arc<Homes>, _: SiteId) -> Result<(), String> {
        Ok(())
    }
}

/// Asks a node of this site for its epoch and the rooms in its memory.
#[derive(Serialize, Deserialize)]
pub(crate) struct ListRooms;

impl Request for ListRooms {
    const NAME: &'static str = "running-rooms";
    const TIME_MAX: Duration = NODE_TIME_MAX;
    type State = Homes;
    type Response = Option<(Epoch, Vec<BareJid>)>;

    async fn answer(
        self,
        homes: Arc<Homes>,
        _: SiteId,
    ) -> Result<Option<(Epoch, Vec<BareJid>)>, String> {
        Ok(homes.running_rooms())
    }
}

/// A step that each node of this site takes when a home changes. The response says
/// whether it has succeeded.
#[derive(Serialize, Deserialize)]
pub(crate) enum NodeRequest {
    /// See [`Homes::flush_routes`].
    FlushTo(SiteId),
    /// The node acts by this record and by the stored table of sites, and then flushes its
    /// routes to the home.
    Flush(HomeEntry),
    /// See [`Homes::pause_holding`].
    Pause(BareJid),
    /// The node forgets the entity and the cached credentials.
    Evict(HomeEntry),
    /// As `FlushTo`. It fails unless [`Homes::is_free_of_moves`].
    FinishMoves(SiteId),
}

impl Request for NodeRequest {
    const NAME: &'static str = "home-step";
    const TIME_MAX: Duration = NODE_TIME_MAX;
    type State = Homes;
    type Response = bool;

    async fn answer(self, homes: Arc<Homes>, _: SiteId) -> Result<bool, String> {
        Ok(match self {
            Self::FlushTo(site) => homes.flush_routes(site).await,
            Self::Flush(entry) => {
                homes.learn_record(&entry);
                homes.expect_pause(&entry.address);
                // The copy has the memberships before the flush. Later ones must go to all sites,
                // including a new one.
                homes.refresh_sites().await.is_ok() && homes.flush_routes(entry.record.home).await
            }
            Self::FinishMoves(site) => homes.is_free_of_moves() && homes.flush_routes(site).await,
            Self::Pause(address) => homes.pause_holding(&address).await,
            Self::Evict(entry) => {
                let has_ended = homes.evict(&entry).await;
                homes.providers.evict(&entry.address);
                has_ended
            }
        })
    }
}

/// A record for another site. The request returns when all nodes there know it.
#[derive(Serialize, Deserialize)]
pub(crate) struct NewRecord(pub(super) HomeEntry);

impl SiteNotice for NewRecord {
    const NAME: &'static str = "home";
    type State = Homes;

    fn senders(&self) -> Senders<'_> {
        Senders::Checked
    }

    async fn apply(
        self,
        homes: Arc<Homes>,
        from: SiteId,
        _: Partition,
        _: Write,
    ) -> Result<(), HomeError> {
        homes.keep_records(from, vec![self.0]).await.map(drop)
    }
}

impl Request for NewRecord {
    const NAME: &'static str = "confirm-home";
    const SENDERS: SiteSenders<Self> = Some(|_| Senders::Checked);
    type State = Homes;
    type Response = ();

    async fn answer(self, homes: Arc<Homes>, from: SiteId) -> Result<(), String> {
        let is_kept = homes.keep_records(from, vec![self.0]).await?;
        is_kept
            .then_some(())
            .ok_or_else(|| homes.refuse_site(from, <Self as Request>::NAME))
    }
}

/// The log that has the stanzas of an address.
pub(super) fn partition_of(address: &BareJid) -> Partition {
    Partition::of_slot(Slot::of(address.as_str().as_bytes()))
}

impl Homes {
    pub(super) async fn write_unfenced(&self, writes: Vec<Write>) -> Result<(), StoreError> {
        self.storage.write(Batch::unfenced(writes)).await
    }

    pub(super) async fn read_home(&self, address: &BareJid) -> Result<StoredHome, StoreError> {
        let [decision, listed] =
            StoredHome::queries(address).map(|query| self.storage.query(query));
        let (decision, listed) = try_join(decision, listed).await?;
        StoredHome::read(address, decision, listed)
    }

    /// Replaces the decision about an address, unless `decide` returns none. Returns what is
    /// stored afterwards.
    ///
    /// `decide` runs again if another change came first. A new record is published. After a crash,
    /// the check that is written with the decision publishes it.
    pub(super) fn decide(
        self: &Arc<Self>,
        address: &BareJid,
        decide: impl FnMut(&StoredHome) -> Option<Decision>,
    ) -> impl Future<Output = Result<StoredHome, HomeError>> {
        self.decide_if(None, address, decide)
    }

    /// As [`Homes::decide`]. The store refuses the decision unless the condition holds.
    pub(super) async fn decide_if(
        self: &Arc<Self>,
        condition: Option<Write>,
        address: &BareJid,
        mut decide: impl FnMut(&StoredHome) -> Option<Decision>,
    ) -> Result<StoredHome, HomeError> {
        let mut found = self.read_home(address).await?;
        let mut nonce = None;

        for _ in 0..ATTEMPTS_MAX {
            // If the stored decision has the nonce of this call, the last write has succeeded.
            let wanted = if nonce == Some(found.decision.nonce) {
                None
            } else {
                decide(&found)
            };
            let Some(decision) = wanted else {
                return self.publish(address, found).await;
            };

            if found
                .decision
                .removing_until
                .is_pending(now(), super::upkeep::REMOVAL_TIME_MAX)
            {
                tokio::time::sleep(POLL).await;
            } else {
                let decision = Decision {
                    nonce: simulation::random(),
                    ..decision
                };
                nonce = Some(decision.nonce);
                let check = stored::check(address, now().after(RETRY));
                let writes = [found.swap(address, &decision), check];
                self.write_unfenced(condition.iter().cloned().chain(writes).collect())
                    .await?;
            }

            found = self.read_home(address).await?;
        }

        Err(HomeError::busy(
            "Another change of this name is in progress.",
        ))
    }

    /// Sends an unpublished record to the other sites, and then adds it to the index. This node
    /// knows the record afterwards.
    async fn publish(
        self: &Arc<Self>,
        address: &BareJid,
        found: StoredHome,
    ) -> Result<StoredHome, HomeError> {
        for entry in found.listed.iter() {
            self.learn_record(entry);
        }

        if let Some(record) = found.unpublished() {
            let entry = HomeEntry {
                address: address.clone(),
                is_room: found.decision.is_room,
                record,
            };
            self.announce_record(&entry).await?;
            self.store_records(vec![entry]).await?;
        }
        Ok(found)
    }

    /// Appends a record to the logs for all other sites, in front of the later
    /// stanzas of its address.
    pub(super) async fn announce_record(
        self: &Arc<Self>,
        entry: &HomeEntry,
    ) -> Result<(), HomeError> {
        self.notify_sites(
            &self.other_sites(),
            partition_of(&entry.address),
            &NewRecord(entry.clone()),
        )
        .await
    }

    /// Appends a notice to one log for each of these sites, and waits until it is stored.
    pub(super) async fn notify_sites<N: SiteNotice>(
        self: &Arc<Self>,
        sites: &[SiteId],
        partition: Partition,
        notice: &N,
    ) -> Result<(), HomeError> {
        let stored = self.logs.until_appended(|completion| {
            for site in sites {
                self.logs.notify_site(
                    *site,
                    partition,
                    notice,
                    DeliveryContext::new(completion.clone(), None),
                );
            }
            completion.settle();
        });
        stored
            .await
            .map_err(|_| HomeError::busy("The log for another site could not be written."))
    }

    /// Waits until all other sites know this record, or a newer one.
    pub(super) async fn confirm_record(
        self: &Arc<Self>,
        entry: &HomeEntry,
    ) -> Result<(), HomeError> {
        self.refresh_sites().await?;

        let ask = |site| self.sites.ask(site, NewRecord(entry.clone()));
        try_join_all(self.other_sites().into_iter().map(ask)).await?;
        Ok(())
    }

    /// As [`Homes::store_records`], for the records that a site may send. Returns
    /// whether it may send all.
    ///
    /// A true record that is left out comes again from its home or its registrar.
    pub(super) async fn keep_records(
        self: &Arc<Self>,
        from: SiteId,
        mut kept: Vec<HomeEntry>,
    ) -> Result<bool, HomeError> {
        self.homes_loaded().await;
        let me = self.options.sites.me();
        let count = kept.len();
        kept.retain(|entry| {
            self.options.load().accepts_record(from, entry)
                || (self.is_recovering() && self.options.load().accepts_lost_record(entry))
        });
        let are_all = kept.len() == count;

        for HomeEntry {
            address, record, ..
        } in &mut kept
        {
            let known = self.options.sites.homes().get(address.as_str());
            let Some(known) =
                known.filter(|known| *known < *record && known.state != HomeState::Removed)
            else {
                continue;
            };

            // This site must first deliver what it has held.
            if known.state != HomeState::Active && record.state == HomeState::Active {
                record.state = HomeState::Releasing;
            }

            let has_arrived =
                known.home != me && record.home == me && record.state != HomeState::Removed;
            if has_arrived
                && self.record_in_use(address).is_some()
                && self.expect_copy(address, known).await?
                && record.state == HomeState::Active
            {
                record.state = HomeState::Releasing;
            }

            // A recovered site still has the data of an address that was moved or
            // removed meanwhile.
            if known.home == me && (record.home != me || record.state == HomeState::Removed) {
                let cleaning = Move {
                    to: record.home,
                    step: MoveStep::Cleaning,
                    position: Default::default(),
                    problem: None,
                };
                let clean = |found: &StoredHome| {
                    let is_home = found
                        .record()
                        .is_some_and(|it| it.home == me && it < *record);
                    is_home.then(|| Decision {
                        record: Some(*record),
                        is_room: found.is_room(),
                        moving: Some(cleaning.clone()),
                        ..found.decision.clone()
                    })
                };
                self.decide(address, clean).await?;
            }
        }

        self.store_records(kept).await.map(|()| are_all)
    }

    /// Notes that the data of an address that has moved here is missing, if it is. Only a
    /// recovered site can lack it.
    async fn expect_copy(
        self: &Arc<Self>,
        address: &BareJid,
        old: HomeRecord,
    ) -> Result<bool, HomeError> {
        let replay_period = Duration::from_secs(self.options.load().links.replay_seconds);
        let until = now().after(replay_period);

        let expect = |found: &StoredHome| {
            // Another node of this site can have stored the new record already.
            let is_new = found
                .record()
                .is_some_and(|it| it.home != self.options.sites.me());
            (is_new && !found.decision.incoming.follows(old)).then(|| Decision {
                awaits_copy_until: until,
                ..found.decision.clone()
            })
        };

        let found = self.decide(address, expect).await?;
        Ok(found.decision.awaits_copy_until != Timestamp::default())
    }

    /// Adds records to the index, unless it has newer ones. Returns when the nodes of
    /// this site know them.
    pub(super) fn store_records(
        self: &Arc<Self>,
        kept: Vec<HomeEntry>,
    ) -> impl Future<Output = Result<(), HomeError>> {
        self.store_records_with(kept, vec![])
    }

    /// As [`Homes::store_records`], in one batch with these writes.
    pub(super) async fn store_records_with(
        self: &Arc<Self>,
        kept: Vec<HomeEntry>,
        mut writes: Vec<Write>,
    ) -> Result<(), HomeError> {
        let me = self.options.sites.me();
        for entry in &kept {
            let known = self.options.sites.homes().get(entry.address.as_str());
            if known < Some(entry.record) {
                writes.push(entry.write());
                writes.extend(known.map(|known| entry.with(known).removal()));
                // Nothing may use the name here, if the answer to a claim was lost or this site was
                // recovered. Adopted records have version 1.
                let is_own = entry.record.home == me && entry.record.version > 1;
                if is_own || entry.record.state == HomeState::Releasing {
                    writes.push(stored::check(&entry.address, now().after(RETRY)));
                }
            }
        }

        let changes = HomeChanges {
            kept,
            ..HomeChanges::default()
        };
        self.write_changes(changes, writes).await
    }

    /// Stores changes of the index together with an entry of this node's log, and
    /// then tells all nodes.
    pub(super) async fn write_changes(
        self: &Arc<Self>,
        changes: HomeChanges,
        writes: Vec<Write>,
    ) -> Result<(), HomeError> {
        if !writes.is_empty() {
            // The write begins under the lock, so the store gets the entries in the order of their ids.
            let written = {
                let (writer, end) = &mut *self.log.lock();
                if writer.is_empty() || now().since(end.at) > super::follow::LOG_IDLE_MAX / 2 {
                    *writer = format!("{:016x}", simulation::random());
                    *end = Default::default();
                }

                let appended = changes.append(writer, end, now());
                let mut writes = Vec::from_iter(appended.into_iter().chain(writes));
                writes.sort_by_key(|write| !write.is_condition());
                self.storage.write(Batch::unfenced(writes))
            };
            written.await?;
        }

        self.apply_home_changes(&changes);
        self.tell_nodes(changes).await
    }

    /// Waits until each other active member knows these stored changes. A joining member that
    /// misses them reads them from the store.
    pub(super) async fn tell_nodes(&self, changes: HomeChanges) -> Result<(), HomeError> {
        let confirmed = self.requests.confirm(&HomesChanged(changes)).await;
        confirmed.map_err(|_| HomeError::busy("A node of this site has not confirmed the change."))
    }

    /// Applies stored changes to the registry in the memory of this node.
    pub(super) fn apply_home_changes(self: &Arc<Self>, changes: &HomeChanges) {
        let registry = self.options.sites.homes();
        for entry in changes.kept.iter() {
            self.learn_record(entry);
        }
        for entry in changes.forgotten.iter() {
            registry.forget(entry);
        }

        if let Some(progress) = changes.progress {
            self.set_progress(progress);
        }
    }

    /// Sends a request to all nodes of this site, and fails unless each has carried it out.
    pub(super) async fn ask_all_nodes(
        self: &Arc<Self>,
        request: &NodeRequest,
    ) -> Result<(), HomeError> {
        let answers = self.requests.ask_all(request).await;
        if answers.into_iter().all(|answer| answer == Ok(true)) {
            Ok(())
        } else {
            Err(HomeError::busy(
                "A node has not answered, or its log for another site has a backlog.",
            ))
        }
    }

    /// The record of an address in the memory of this node, if a site has the name.
    pub(super) fn record_in_use(&self, address: &BareJid) -> Option<HomeRecord> {
        let table = self.options.sites.table()?;
        self.options
            .sites
            .homes()
            .get(address.as_str())
            .filter(|record| record.is_in_use(&table))
    }
}

#[cfg(test)]
mod tests {
    use muster_cluster::State;
    use muster_proto::site::table::SITES;
    use muster_proto::site::{Site, SiteTable};
    use muster_proto::store::CLUSTER;

    use super::*;

    #[test]
    fn a_node_that_has_missed_a_new_site_learns_of_it_before_a_move_copies_data() {
        actix_rt::System::new().block_on(async {
            let local = crate::testing::site().await;
            let mut table = SiteTable::clone(&local.options.sites.table().unwrap());
            table.version += 1;
            table.sites.push(Site {
                name: "padua".into(),
                prefix: "padua-".into(),
                ..Site::default()
            });
            local
                .homes
                .write_unfenced(vec![SITES.put(CLUSTER, &table)])
                .await
                .unwrap();
            let address = BareJid::new("nurse@capulet.lit").unwrap();
            let record = HomeRecord {
                version: 2,
                home: SiteId::PRIMARY,
                state: HomeState::Copying,
            };

            let flush = NodeRequest::Flush(HomeEntry {
                address,
                is_room: false,
                record,
            });
            assert_eq!(
                flush.answer(local.homes.clone(), SiteId::PRIMARY).await,
                Ok(true)
            );

            assert_eq!(local.homes.other_sites(), [SiteId(1), SiteId(2)]);
        });
    }

    #[test]
    fn a_record_is_not_confirmed_while_an_active_member_is_silent() {
        for (state, is_confirmed) in [
            (State::Up, false),
            (State::Joining, true),
            (State::Down, true),
        ] {
            actix_rt::System::new().block_on(async {
                let local = crate::testing::site().await;
                let members = [("me", 7, State::Up), ("silent", 8, state)];
                local
                    .homes
                    .membership
                    .set_table(Arc::new(muster_actors::testing::table(2, &members)));
                let address = BareJid::new("nurse@capulet.lit").unwrap();
                let record = HomeRecord {
                    version: 2,
                    home: SiteId(1),
                    state: HomeState::Active,
                };
                let entry = HomeEntry {
                    address,
                    is_room: false,
                    record,
                };
                tokio::time::pause();

                assert_eq!(
                    local.homes.store_records(vec![entry]).await.is_ok(),
                    is_confirmed,
                    "{state:?}"
                );
            });
        }
    }
}
