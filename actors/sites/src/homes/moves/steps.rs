//! The task that advances the move of one address at this site.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use jid::BareJid;
use muster_actors::extension::{Call, DeliveryContext, EntityRegistry, Inspector};
use muster_actors::requests::{Request, SiteSenders};
use muster_actors::sabotage;
use muster_backoff::Backoff;
use muster_cluster::{Slot, simulation};
use muster_proto::accounts::has_access_order;
use muster_proto::machine::Order;
use muster_proto::room::Room;
use muster_proto::session::Session;
use muster_proto::site::homes::moves::{Move, MoveStep};
use muster_proto::site::homes::stored::{Decision, StoredHome};
use muster_proto::site::homes::{HomeEntry, HomeRecord, HomeState};
use muster_proto::site::trust::Senders;
use muster_proto::site::{Partition, SiteId};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

use crate::error::HomeError;
use crate::homes::records::{NodeRequest, partition_of};
use crate::homes::{Homes, POLL, running};

// queue: Steps of a move between sites | one for each address | – | {RETRY} | –

/// The pause before a failed step is repeated.
const RETRY: Backoff = Backoff::millis(1_000, 5_000);
/// One attempt waits this long for an entity to finish its work.
const REST_TIME_MAX: Duration = Duration::from_secs(10);
/// The clients of a moving account have this long to acknowledge their last stanzas.
const ACK_TIME_MAX: Duration = Duration::from_secs(2);

/// The marker of a move. The asked site holds new stanzas for the address, and answers when the
/// home has all earlier ones.
#[derive(Serialize, Deserialize)]
pub(crate) struct DrainLogs(HomeEntry);

impl Request for DrainLogs {
    const NAME: &'static str = "move-marker";
    const TIME_MAX: Duration = Duration::from_secs(20);
    const SENDERS: SiteSenders<Self> = Some(|_| Senders::Checked);
    type State = Homes;
    type Response = ();

    async fn answer(self, homes: Arc<Homes>, from: SiteId) -> Result<(), String> {
        let found = homes
            .read_home(&self.0.address)
            .await
            .map_err(HomeError::from)?;
        if found.decision.moving.is_some() {
            return Err("The previous home has not finished the previous move.".into());
        }

        if !homes.keep_records(from, vec![self.0.clone()]).await? {
            return Err(homes.refuse_site(from, Self::NAME));
        }
        Ok(homes.ask_all_nodes(&NodeRequest::Flush(self.0)).await?)
    }
}

impl Homes {
    /// Starts the task for an address, if this node owns its slot. A running task looks at
    /// the address again.
    pub(in crate::homes) fn wake_move(self: &Arc<Self>, address: &BareJid) {
        if !self.holds_address(address) || self.moves.lock().insert(address.clone(), true).is_some()
        {
            return;
        }

        let node = Arc::downgrade(self);
        let address = address.clone();
        let work = async move || {
            let mut failures = 0;
            while let Some(homes) = running(&node) {
                {
                    let mut tasks = homes.moves.lock();
                    if tasks.insert(address.clone(), false) != Some(true)
                        || !homes.holds_address(&address)
                    {
                        tasks.remove(&address);
                        return;
                    }
                }

                let advanced = homes.advance_move(&address).await;
                if advanced != Ok(false) {
                    homes.moves.lock().insert(address.clone(), true);
                }

                if let Err(error) = advanced {
                    homes.note_problem(&address, error).await;
                    sleep(RETRY.pause(failures, simulation::random())).await;
                    failures += 1;
                } else {
                    failures = 0;
                }
            }
        };

        let tasks = self.tasks.clone();
        self.executors[0].run(move || tasks.serve("site-move", work));
    }

    /// Whether this site has work for a move of this address.
    pub(in crate::homes) async fn has_move_work(
        &self,
        address: &BareJid,
        found: &StoredHome,
    ) -> Result<bool, HomeError> {
        let state = found
            .record()
            .map(|record| (record.state, record.home == self.options.sites.me()));
        Ok(match state {
            _ if found.decision.moving.is_some() || found.awaits_copy(self.options.sites.me()) => {
                true
            }
            Some((HomeState::Releasing, _)) => true,
            Some((HomeState::Moving | HomeState::Copying, is_home))
                if self.options.load().is_moving(address) =>
            {
                is_home
            }
            _ => self.has_held(address).await?,
        })
    }

    /// Performs one step. Returns whether there was one.
    pub(super) async fn advance_move(
        self: &Arc<Self>,
        address: &BareJid,
    ) -> Result<bool, HomeError> {
        let found = self.decide(address, |_| None).await?;
        let table = self.table_of_sites()?;
        let entry = found.record().map(|record| HomeEntry {
            address: address.clone(),
            is_room: found.is_room(),
            record,
        });

        if let Some(entry) = entry.as_ref().filter(|_| found.awaits_copy(table.me)) {
            return self.abandon_copy(entry, &found).await.map(|()| true);
        }

        let in_use = entry.clone().filter(|entry| entry.record.is_in_use(&table));
        let state = in_use.as_ref().map(|entry| entry.record.state);
        let is_held = matches!(state, Some(HomeState::Moving | HomeState::Copying));
        if state == Some(HomeState::Releasing) || !is_held && self.has_held(address).await? {
            return self.release_held(address, in_use).await.map(|()| true);
        }

        let is_home = in_use
            .as_ref()
            .is_some_and(|entry| entry.record.home == table.me);
        let has_move = found.decision.moving.is_some() || is_held && is_home;
        let Some(entry) = entry.filter(|_| has_move) else {
            return Ok(false);
        };

        if !self.progress.lock().is_complete(&table) {
            return Err(HomeError::busy(
                "This site has not read the homes of all other sites since its recovery.",
            ));
        }

        let is_current = found.decision.record == Some(entry.record);
        match found.decision.moving.clone() {
            Some(Move {
                step: MoveStep::Cancelling,
                to,
                ..
            }) => {
                self.discard_copy(
                    &entry.with(found.decision.record.unwrap_or(entry.record)),
                    to,
                )
                .await?;
                self.set_move(address, &found, None, None).await?;
            }
            Some(moving) if is_current && moving.step <= MoveStep::Copying => {
                if table.peers().any(|(id, _)| id == moving.to) {
                    self.perform_step(&entry, &found, moving).await?
                } else {
                    drop(self.stop_move(address).await?)
                }
            }
            // After a recovery, the other sites can know a later step than this store.
            moving if is_home => {
                let record = is_held.then(|| entry.record.with_state(HomeState::Releasing));
                let moving = moving.map(|it| Move {
                    step: MoveStep::Cancelling,
                    ..it
                });
                self.set_move(address, &found, record, moving).await?;
            }
            _ => {
                // While this node pauses, another one can finish the move, and the
                // address can return.
                self.erase_copy(&entry, found.condition(address)).await?;
                self.set_move(address, &found, None, None).await?;
            }
        }
        Ok(true)
    }

    /// Does the work of the move's current step at the old home, and stores the next step.
    ///
    /// The step of copying sends one round of data in each call. When all data is confirmed, it
    /// commits the move: the record then names the new home.
    async fn perform_step(
        self: &Arc<Self>,
        entry: &HomeEntry,
        found: &StoredHome,
        moving: Move,
    ) -> Result<(), HomeError> {
        let address = &entry.address;
        let record = entry.record;
        let next = |step| {
            Some(Move {
                step,
                problem: None,
                ..moving.clone()
            })
        };

        let (record, moving) = match moving.step {
            MoveStep::Draining => {
                self.drain_sites(entry).await?;
                (
                    Some(record.with_state(HomeState::Copying)),
                    next(MoveStep::Stopping),
                )
            }
            MoveStep::Stopping => {
                self.ask_all_nodes(&NodeRequest::Flush(entry.clone()))
                    .await?;
                if !entry.is_room {
                    // A client that does not answer in time gets its last messages again.
                    _ = timeout(ACK_TIME_MAX, self.await_client_acks(entry)).await;
                }
                self.bring_to_rest(entry).await?;
                (None, next(MoveStep::Saving))
            }
            MoveStep::Saving => {
                if let Some(json) = self.bring_to_rest(entry).await?.filter(|_| entry.is_room) {
                    self.store_moved_room(address, found, &json).await?;
                }
                (None, next(MoveStep::Copying))
            }
            _ => {
                if !self.evict(entry).await || !self.holds_address(address) {
                    return Err(HomeError::busy(
                        "A node can still have the account or room in memory.",
                    ));
                }

                if let Some(position) = self
                    .send_rows(entry, moving.to, moving.position.clone())
                    .await?
                {
                    let advanced = Move {
                        position,
                        problem: None,
                        ..moving
                    };
                    (None, Some(advanced))
                } else {
                    // The last stanzas from the old home must precede the first ones
                    // from the new home.
                    self.refresh_sites().await?;
                    let confirmed = |site| self.logs.await_confirmed(site, partition_of(address));
                    try_join_all(self.other_sites().into_iter().map(confirmed)).await?;

                    // A mark can follow the start of the move. At the new home, no
                    // command would remove it.
                    if self.is_in_maintenance(address).await? {
                        return self.stop_move(address).await.map(drop);
                    }
                    if !self.is_copy_complete(entry, moving.to).await? {
                        tracing::error!(jid = %self.accounts.redacted(address), "a move is cancelled, because the copy differs from the data");
                        return self.stop_move(address).await.map(drop);
                    }

                    self.note_left_files(address).await?;
                    let committed = HomeRecord {
                        home: moving.to,
                        ..record.with_state(HomeState::Releasing)
                    };
                    (Some(committed), next(MoveStep::Cleaning))
                }
            }
        };

        self.set_move(address, found, record, moving).await
    }

    /// Stores the progress of a move, unless the move has changed since `seen`. Without a new
    /// record, the old one stays.
    pub(in crate::homes) async fn set_move(
        self: &Arc<Self>,
        address: &BareJid,
        seen: &StoredHome,
        record: Option<HomeRecord>,
        moving: Option<Move>,
    ) -> Result<(), HomeError> {
        let replace = |found: &StoredHome| {
            let is_same =
                (found.record(), &found.decision.moving) == (seen.record(), &seen.decision.moving);
            let record = record.or(found.decision.record);
            let is_room = found.is_room();
            is_same.then(|| Decision {
                record,
                is_room,
                moving: moving.clone(),
                ..found.decision.clone()
            })
        };
        self.decide(address, replace).await.map(drop)
    }

    /// Stores why a step has failed, so that the status of the move shows it.
    async fn note_problem(self: &Arc<Self>, address: &BareJid, error: HomeError) {
        let problem = Some(error.to_string());
        let note = |found: &StoredHome| {
            let moving = found
                .decision
                .moving
                .clone()
                .filter(|it| it.problem != problem)?;
            Some(Decision {
                moving: Some(Move {
                    problem: problem.clone(),
                    ..moving
                }),
                ..found.decision.clone()
            })
        };

        let is_noted = self.decide(address, note).await.is_ok();
        tracing::debug!(jid = %self.accounts.redacted(address), %error, is_noted, "a step of a move will be repeated");
    }

    /// Waits until the other sites know this record, and its home has handled all earlier
    /// entries of their logs.
    pub(super) async fn drain_logs(&self, entry: &HomeEntry) -> Result<(), HomeError> {
        self.refresh_sites().await?;

        let drain = |site| self.sites.ask(site, DrainLogs(entry.clone()));
        try_join_all(self.other_sites().into_iter().map(drain)).await?;
        Ok(())
    }

    /// Drains the logs of the other sites. Fails while a change of the account's
    /// access is unconfirmed.
    async fn drain_sites(self: &Arc<Self>, entry: &HomeEntry) -> Result<(), HomeError> {
        if !sabotage::is_on(sabotage::SITE_MOVE_NO_MARKERS) {
            self.drain_logs(entry).await?;
        }

        // A session confirms a revocation or a change of state in the store of its own site.
        if has_access_order(&entry.address)
            .read(&*self.storage)
            .await?
        {
            Err(HomeError::busy(
                "The sessions of the account must first confirm a change of access.",
            ))
        } else {
            Ok(())
        }
    }

    /// Waits until a site has the stanzas that this node has routed before.
    pub(in crate::homes) async fn flush_routes(self: &Arc<Self>, site: SiteId) -> bool {
        join_all(self.executors.iter().map(|executor| executor.barrier())).await;
        site == self.options.sites.me()
            || try_join_all(
                Partition::all().map(|partition| self.logs.await_confirmed(site, partition)),
            )
            .await
            .is_ok()
    }

    fn registry_of(&self, entry: &HomeEntry) -> (&EntityRegistry, Slot) {
        let registry = if entry.is_room {
            self.kinds.of::<Room>()
        } else {
            self.kinds.of::<Session>()
        };
        (registry, self.router.slot_of(&entry.address).1)
    }

    /// Asks the connected clients of an account for acknowledgements, until they have
    /// acknowledged all stanzas.
    async fn await_client_acks(self: &Arc<Self>, entry: &HomeEntry) {
        let (registry, slot) = self.registry_of(entry);
        loop {
            let (answer, mut answered) = mpsc::channel(1);
            let inspect: Inspector = Arc::new(move |machine| {
                let requests = machine.downcast_ref().map(Session::ack_requests);
                _ = answer.try_send(requests.unwrap_or_default());
            });

            registry.call_if_running(slot, &entry.address, Call::Inspect(inspect));
            let requests = answered.recv().await.unwrap_or_default();
            if requests.is_empty() {
                return;
            }

            for (socket, request) in requests {
                self.router.send_to_socket(socket, request);
            }
            sleep(POLL).await;
        }
    }

    /// Ends the streams, and waits until the entity has no unfinished work. Returns the answer to
    /// [`Call::ReportRest`], if it runs.
    async fn bring_to_rest(
        self: &Arc<Self>,
        entry: &HomeEntry,
    ) -> Result<Option<Vec<u8>>, HomeError> {
        let (registry, slot) = self.registry_of(entry);
        let address = &entry.address;
        let until = Instant::now() + REST_TIME_MAX;

        while self.holds_address(address) && Instant::now() < until {
            if !registry.is_running(slot, address) {
                registry.forget_sleeping(slot, address);
                return Ok(None);
            }

            if !entry.is_room {
                let order = muster_proto::machine::Input::Order(Order::Relocate);
                registry.call_if_running(
                    slot,
                    address,
                    Call::Input(order, DeliveryContext::default()),
                );
            }

            let (answer, answered) = oneshot::channel();
            registry.call_if_running(slot, address, Call::ReportRest(answer));
            if let Ok(Ok(json)) = timeout(REST_TIME_MAX, answered).await {
                return json
                    .map(Some)
                    .map_err(|error| HomeError::Busy(error.to_string()));
            }
            sleep(POLL).await;
        }

        Err(HomeError::busy(
            "The account or room has not finished its work.",
        ))
    }

    /// Removes the entity of an address from the memory of this node. Returns whether it has ended,
    /// together with its replicas.
    pub(in crate::homes) async fn evict(&self, entry: &HomeEntry) -> bool {
        let (registry, slot) = self.registry_of(entry);
        // An arriving slot can still bring the entity.
        let (role, _) = self.router.slot_of(&entry.address);
        let is_arriving = self.handovers.awaits(role, slot);

        let (answer, ended) = oneshot::channel();
        registry.call_if_running(slot, &entry.address, Call::Evict);
        registry.call_if_running(slot, &entry.address, Call::ReportRest(answer));
        registry.forget_sleeping(slot, &entry.address);

        timeout(REST_TIME_MAX, ended).await.is_ok() && !is_arriving
    }
}
