//! The end of a node. A node without a successor hands its entities over to the store: see
//! [`crate::state::stops`].
//!
//! Nodes that stop together pass each [`Stage`] together, and each stores its own slots. So no
//! input is on its way when the entities are stored. If a wait ends early, the snapshots are still
//! as good as replicas: senders repeat what is unconfirmed. Only the entities of a moving slot can
//! be missing then. Such a stop stores the messages of its replicas, and ends with an
//! [`IncompleteStop`].

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use muster_cluster::{Epoch, Incarnation, Liveness, Member, TransitionError};
use muster_proto::site::SiteId;
use muster_proto::store::{CLUSTER, StoreError, Write};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::System;
use super::close_queue::STEP;
use super::leaving::Progress;
use crate::connection::registry::SocketRegistry;
use crate::context::NodeContext;
use crate::message::call::Call;
use crate::requests::Request;
use crate::state::lifecycle::Stage;
use crate::state::moving_slots::Redundancy;
use crate::state::stops::{
    SNAPSHOTS, STOPS, STORE, SnapshotName, Stop, encode_header, fenced_batch, has_entity,
    partition_name,
};
use crate::storage::{Batch, Retry};

/// A stop waits so long for a handover or for another node, unless these make progress.
const STALL_TIME_MAX: Duration = Duration::from_secs(15);
/// The same for the work of entities. The HTTP API and other sites can add new work at any time.
const WORK_TIME_MAX: Duration = Duration::from_secs(5);
/// All waits before [`Stage::Frozen`] together take at most this time, unless a handover
/// still makes progress.
const SETTLE_TIME_MAX: Duration = Duration::from_secs(25);
/// A stop waits so long for the store, which can be in a failover.
const STORE_TIME_MAX: Duration = Duration::from_secs(60);
/// All entities must be without work so many times in a row. In each round, a stanza advances by at
/// least one mailbox.
const QUIET_ROUNDS: usize = 6;
/// A batch ends at this number of snapshots.
const BATCH_SNAPSHOTS_MAX: usize = 256;
/// A batch also ends when it has reached this number of bytes.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// The number of batches that wait for the store.
const PENDING_BATCHES_MAX: usize = 8;

/// The reason why a stop has not saved all sessions and rooms of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IncompleteStop {
    /// A write has failed or has exceeded its time limit.
    #[error("the store has not confirmed all writes")]
    Store,
    /// A time limit or a second signal has ended the wait for moving slots.
    #[error("a handover was not finished")]
    Handover,
    /// An entity has not produced its snapshot.
    #[error("a session or room has no snapshot")]
    Entity,
    /// The slots of the node have other owners.
    #[error("the other nodes have removed this node")]
    Removed,
    /// The node still has entities, and could not change the view. The other nodes
    /// can be stopping, too.
    #[error("no other node has confirmed that it takes over")]
    NoSuccessor,
}

/// Asks how far the stop of a node has come.
#[derive(Serialize, Deserialize)]
pub(super) struct StopProgress;

impl Request for StopProgress {
    const NAME: &'static str = "stop-progress";
    const TIME_MAX: Duration = Duration::from_secs(2);
    type State = NodeContext;
    type Response = PeerProgress;

    async fn answer(self, context: Arc<NodeContext>, _: SiteId) -> Result<PeerProgress, String> {
        let stops = &context.lifecycle.stops;
        let slots = moving_slots(&context);
        let running = SocketRegistry::of(&context).count() + entities(&context);
        let unwritten = stops.unwritten.lock();

        Ok(PeerProgress {
            stage: context.lifecycle.stage_number(),
            work: slots + running + unwritten.len() + stops.writing.load(Ordering::Relaxed),
            handover_epoch: (slots > 0).then(|| context.membership.epoch()),
        })
    }
}

/// The state of another node's stop.
#[derive(Serialize, Deserialize)]
pub(super) struct PeerProgress {
    /// The [number](Stage::number) of its stage.
    stage: u8,
    /// Its connections, moving slots and entities that are not stored.
    work: usize,
    /// The epoch of its applied view, while its slots move.
    handover_epoch: Option<Epoch>,
}

fn entities(context: &NodeContext) -> usize {
    context.kinds.iter().map(|registry| registry.count()).sum()
}

/// The number of slots that move to or from this node. A view that is not applied yet
/// counts as one more.
fn moving_slots(context: &NodeContext) -> usize {
    let is_behind = context
        .cluster()
        .is_some_and(|it| it.table().epoch() > context.membership.epoch());
    context.handovers.arriving_count() + context.handovers.leaving_count() + usize::from(is_behind)
}

/// The epoch of the newest view, unless this incarnation of the node was removed.
fn epoch_as_member(context: &NodeContext, me: Incarnation) -> Option<Epoch> {
    let cluster = context.cluster()?;
    let table = cluster.table();
    let is_member = table.member_of(me).is_some_and(Member::is_active)
        && *cluster.liveness().borrow() == Liveness::Member;

    is_member.then(|| table.epoch())
}

/// Writes to one record of stops or snapshots, as the incarnation `me`.
///
/// All nodes share these records, so a node with a newer view can have raised the fence. The write
/// then waits for that view.
///
/// # Errors
/// [`StoreError::Stale`] means that the incarnation was removed.
pub(super) async fn write_as_member(
    context: &NodeContext,
    me: Incarnation,
    writes: Vec<Write>,
) -> Result<(), StoreError> {
    let Some(first) = writes.first() else {
        return Ok(());
    };

    let newest = || epoch_as_member(context, me).ok_or(StoreError::Stale);
    // Entities in the record's slot write with the applied epoch. A higher fence would refuse
    // their last writes.
    let mut epoch = newest()?.min(context.membership.epoch());

    loop {
        let batch = fenced_batch(&first.key().owner, epoch, writes.clone());
        // The write is repeated without a time limit while the store is unavailable.
        let batch = Batch {
            retry: Retry::UntilWritten { held_bytes: 0 },
            ..batch
        };
        match context.storage.write(batch).await {
            Err(StoreError::Stale) => {}
            written => return written,
        }

        let cluster = context.cluster().ok_or(StoreError::Stale)?;
        let mut tables = cluster.watch();
        let mut liveness = cluster.liveness();
        while newest()? <= epoch {
            let changed = tokio::select! {
                biased;
                changed = tables.changed() => changed,
                changed = liveness.changed() => changed,
            };
            changed.map_err(|_| StoreError::Stale)?;
        }
        epoch = newest()?;
    }
}

/// Divides snapshots into batches, each for one record.
fn batches(mut snapshots: Vec<(SnapshotName, Vec<u8>)>) -> Vec<Vec<Write>> {
    snapshots.sort_by_cached_key(|(name, _)| name.partition());
    let mut batches = Vec::<Vec<Write>>::new();
    let mut last = None;
    let mut bytes = 0;

    for (name, value) in snapshots {
        let partition = name.partition();
        let write = SNAPSHOTS.set(partition_name(partition), &name.field(), &value);
        let is_same = last.replace(partition) == Some(partition);
        match batches
            .last_mut()
            .filter(|it| is_same && it.len() < BATCH_SNAPSHOTS_MAX && bytes < BATCH_BYTES_MAX)
        {
            Some(batch) => batch.push(write),
            None => {
                bytes = 0;
                batches.push(vec![write]);
            }
        }
        bytes += value.len();
    }

    batches
}

impl System {
    /// Leaves the cluster and ends the threads. If no other node can take its slots, the node first
    /// stores its entities. Each wait has a time limit. When `hurry` completes, the node stores its
    /// entities without waiting for their work.
    ///
    /// # Errors
    /// Sessions or rooms can be lost, as in a crash. The node has ended nevertheless.
    pub async fn stop(&self, hurry: impl Future<Output = ()>) -> Result<(), IncompleteStop> {
        let lifecycle = &self.context.lifecycle;
        lifecycle.enter(Stage::Leaving);
        lifecycle.enter(Stage::Stopping);
        self.tasks().stop();

        // `None` means that no other node can take the slots. This node has not left then, and
        // stores its entities first.
        let (mut saved, left) = match self.cluster.leave_unless_last().await {
            Some(Err(error)) if entities(&self.context) > 0 => {
                (Err(IncompleteStop::NoSuccessor), Err(error))
            }
            Some(left) if self.may_have_last_copies() => (Err(IncompleteStop::Handover), left),
            Some(left) => (Ok(()), left),
            None => (self.store_entities(hurry).await, self.cluster.leave().await),
        };
        // The other nodes have removed this one during its drain, when it could have the last
        // copies of entities.
        if lifecycle.stops.has_lost_entities.load(Ordering::Relaxed) {
            saved = Err(IncompleteStop::Removed);
        }

        if let Err(reason) = saved {
            tracing::error!(
                %reason,
                "this node could not store all its sessions and rooms; as after a crash, clients log in again and \
                 read their archives"
            );
        }
        if let Err(error) = left {
            tracing::warn!(%error, "this node could not announce its stop; other nodes will report it as failed");
        }

        if timeout(STALL_TIME_MAX, self.context.storage.close())
            .await
            .is_err()
        {
            tracing::warn!("the store was not closed in time; its last writes can be missing");
        }

        // This marks the end as clean, so the next start does not count it as a crash.
        self.context.quarantine.close();
        self.kill();
        saved
    }

    /// Whether the end of this node can lose an entity that runs here, or is on its
    /// way to another node.
    pub(super) fn may_have_last_copies(&self) -> bool {
        let handovers = &self.context.handovers;
        // `ReducedHere` means that entities of this node can lack a replica.
        handovers.with(|moves| moves.redundancy == Redundancy::ReducedHere)
            && entities(&self.context) + handovers.leaving_count() > 0
    }

    /// Hands the entities over to the store. Marks the stop as complete only if none is missing.
    async fn store_entities(&self, hurry: impl Future<Output = ()>) -> Result<(), IncompleteStop> {
        let context = &self.context;
        // A removed node discards its entities and joins as a new incarnation, which must not
        // complete this stop.
        let me = context.membership.me();

        context.lifecycle.enter(Stage::Draining);
        context.lifecycle.enter(Stage::Closing);
        SocketRegistry::of(context).close_all(&super::leaving::shutdown_error(), usize::MAX);

        // A view with a draining owner tells the other nodes to look for snapshots.
        let announced = async {
            while self.cluster.drain().await == Err(TransitionError::Timeout) {}
            self.write_stop(me, false).await
        };
        timeout(STORE_TIME_MAX, announced)
            .await
            .map_err(|_| IncompleteStop::Store)??;

        let is_settled = tokio::select! {
            biased;
            is_settled = self.settle() => is_settled,
            () = self.settle_deadline() => false,
            () = hurry => false,
        };
        let has_all_entities = is_settled || moving_slots(context) == 0;

        // The registries now take no further inputs. Each entity then adds its snapshot to
        // `stops.unwritten`, and ends.
        context.lifecycle.enter(Stage::Frozen);
        for registry in context.kinds.iter() {
            registry.freeze();
        }
        for registry in context.kinds.iter() {
            registry.call_each(|_| Some(Call::Leave(STORE)));
        }

        let count = self.write_snapshots(me).await?;
        if !has_all_entities {
            self.write_messages_of_replicas(me).await?;
        }
        self.write_stop(me, has_all_entities).await?;

        context.lifecycle.enter(Stage::Stored);

        // Otherwise this node could start again, and take slots whose snapshots
        // are not written yet.
        let storing = async || {
            self.work_of_peers(Stage::Closed.number()..Stage::Stored.number())
                .await
                .unwrap_or(0)
        };
        Progress::new(STORE_TIME_MAX)
            .wait_for_zero("other nodes that store sessions and rooms", storing)
            .await;

        if !has_all_entities {
            self.write_late_snapshots(me).await?;
            return Err(IncompleteStop::Handover);
        }
        tracing::info!(count, "this node has stored its sessions and rooms");
        Ok(())
    }

    /// Waits until no slot moves and no input is on its way. Returns `false` if slots still move.
    async fn settle(&self) -> bool {
        let slots = || moving_slots(&self.context);
        Progress::new(STALL_TIME_MAX)
            .wait_while("slots", slots)
            .await;

        // If the other nodes do not reach `Closed` in time, this node does not wait for
        // them again at `Quiet`.
        let has_peers = self.reach(Stage::Closed, true).await;
        Progress::new(WORK_TIME_MAX)
            .wait_for_zero("unfinished work", async || self.open_work().await)
            .await;
        self.reach(Stage::Quiet, has_peers).await;

        Progress::new(STALL_TIME_MAX)
            .wait_while("slots", slots)
            .await
    }

    /// Completes after [`SETTLE_TIME_MAX`]. An unfinished handover that has made progress
    /// gets that time again.
    async fn settle_deadline(&self) {
        let mut before = moving_slots(&self.context);
        loop {
            sleep(SETTLE_TIME_MAX).await;
            let count = moving_slots(&self.context);
            if !(1..before).contains(&count) {
                return;
            }
            before = count;
        }
    }

    /// Enters a stage. With `has_peers`, waits until the other draining nodes have entered it.
    /// Returns whether they have.
    async fn reach(&self, stage: Stage, has_peers: bool) -> bool {
        self.context.lifecycle.enter(stage);

        let remaining = async || {
            self.work_of_peers(0..stage.number())
                .await
                .unwrap_or(usize::MAX)
        };
        has_peers
            && Progress::new(STALL_TIME_MAX)
                .wait_for_zero("other nodes that stop", remaining)
                .await
    }

    /// The remaining work of the other draining nodes in these stages. `None`: a node has
    /// not answered in time.
    async fn work_of_peers(&self, stages: Range<u8>) -> Option<usize> {
        // A node in these stages counts at least 1, even without work, unless it waits for
        // the end of this node.
        let work = |peer: PeerProgress| {
            if stages.contains(&peer.stage) && !self.blocks(&peer) {
                1 + peer.work
            } else {
                0
            }
        };

        let sum = async {
            loop {
                let answers = self
                    .context
                    .requests
                    .ask_each(self.draining_peers(), &StopProgress)
                    .await;
                match answers
                    .into_iter()
                    .map(|answer| answer.map(work))
                    .sum::<Result<usize, _>>()
                {
                    Ok(sum) => return sum,
                    // A slow node answers later, and a dead one leaves the view.
                    Err(_) => sleep(STEP).await,
                }
            }
        };

        timeout(STALL_TIME_MAX, sum).await.ok()
    }

    /// Whether the handover of that node waits for the end of this one. A wait for that node
    /// would then be circular.
    ///
    /// A frozen node acknowledges no newer view, such as that of a node that has just joined.
    fn blocks(&self, peer: &PeerProgress) -> bool {
        self.context.lifecycle.has_reached(Stage::Frozen)
            && peer
                .handover_epoch
                .is_some_and(|epoch| epoch > self.context.membership.epoch())
    }

    /// The other nodes that own slots without a successor by the applied view, and
    /// have not left since.
    fn draining_peers(&self) -> Vec<Incarnation> {
        let table = self.cluster.table();
        let mut peers = self.last_owners();
        peers.retain(|node| table.member_of(*node).is_some_and(Member::is_active));
        peers
    }

    /// The other nodes that own slots without a successor, by the applied view.
    fn last_owners(&self) -> Vec<Incarnation> {
        let table = self.context.membership.table();
        let mut others = self.context.membership.others();
        others.retain(|node| {
            table.view().is_last_owner(*node)
                && table
                    .member_of(*node)
                    .is_some_and(|it| !self.is_other_up_member(it))
        });
        others
    }

    /// The number of entities with unfinished work, and of unconfirmed messages.
    async fn open_work(&self) -> usize {
        for _ in 0..QUIET_ROUNDS {
            let (sender, mut reports) = mpsc::unbounded_channel();
            // An entity answers only if it has unfinished work. Passive entities, which have no
            // actor, are not asked.
            for it in self.context.kinds.iter() {
                it.call_actors(|| Call::ReportWork(sender.clone()));
            }
            drop(sender);

            let mut count = 0;
            // The channel closes when the last entity has handled the call. One that
            // loads can take long.
            while let Ok(Some(())) = timeout(WORK_TIME_MAX, reports.recv()).await {
                count += 1;
            }

            // Each remaining sender belongs to an entity that has not handled the call in time.
            count += reports.sender_strong_count() + self.context.deliveries.count();
            if count > 0 {
                return count;
            }
        }
        0
    }

    /// Writes snapshots until no entity is left, and returns their number.
    async fn write_snapshots(&self, me: Incarnation) -> Result<usize, IncompleteStop> {
        let stops = &self.context.lifecycle.stops;
        let mut count = 0;
        let mut are_encoded = true;
        let mut outcome = Ok(());

        let write_some = async || {
            // A pass that has removed snapshots from the store still starts their entities.
            let restoring = usize::from(stops.restoring.try_lock().is_err());
            // An entity adds its snapshot before it leaves the registry.
            let running = restoring + entities(&self.context);
            let snapshots = {
                let mut unwritten = stops.unwritten.lock();
                stops.writing.store(unwritten.len(), Ordering::Relaxed);
                std::mem::take(&mut *unwritten)
            };

            count += snapshots.len();
            // An entity that could not be encoded leaves only a header with its
            // undelivered messages.
            are_encoded &= snapshots.iter().all(|(_, value)| has_entity(value));
            let mut batches = batches(snapshots).into_iter().peekable();
            while outcome.is_ok() && batches.peek().is_some() {
                let some = Vec::from_iter(batches.by_ref().take(PENDING_BATCHES_MAX));
                let written = some.iter().map(Vec::len).sum();
                outcome = join_all(some.into_iter().map(|it| self.write_in_time(me, it)))
                    .await
                    .into_iter()
                    .collect();
                stops.writing.fetch_sub(written, Ordering::Relaxed);
            }

            if outcome.is_err() { 0 } else { running }
        };
        let is_empty = Progress::new(STORE_TIME_MAX)
            .wait_for_zero("sessions and rooms", write_some)
            .await;

        outcome?;
        (is_empty && are_encoded)
            .then_some(count)
            .ok_or(IncompleteStop::Entity)
    }

    /// Stores the entities that have arrived after the first snapshots. Their senders have
    /// dropped their replicas.
    async fn write_late_snapshots(&self, me: Incarnation) -> Result<(), IncompleteStop> {
        self.context.lifecycle.enter(Stage::Ending);
        self.wait_for_executors().await;

        self.write_snapshots(me).await.map(drop)
    }

    /// Stores the undelivered messages of all replicas. A node keeps a replica of each entity that
    /// it has sent to its next owner.
    ///
    /// The rest of a replica's state must not continue, because its owner can still commit after
    /// this node has left.
    async fn write_messages_of_replicas(&self, me: Incarnation) -> Result<(), IncompleteStop> {
        let clocks = self.context.clocks();
        let mut headers = Vec::new();
        for registry in self.context.kinds.iter() {
            registry.replicas.for_each(|address, replica| {
                let undelivered = (registry.kind.undelivered)(&*replica.snapshot.machine, clocks);
                if !undelivered.is_empty() {
                    let name = SnapshotName {
                        kind: registry.kind.id,
                        address: address.clone(),
                        is_replica: true,
                    };
                    headers.push((name, encode_header(me, &undelivered)));
                }
            });
        }

        for batch in batches(headers) {
            self.write_in_time(me, batch).await?;
        }
        Ok(())
    }

    /// Stores the record of this node's stop. `is_complete` says that all its snapshots are stored.
    ///
    /// The nodes that restore the snapshots read the record (see `system/restore.rs`). They treat
    /// their slots as incomplete unless this node and all its `peers` have complete records. They
    /// continue the cluster time from `time`, and add the downtime since `date`.
    ///
    /// `invalidate_snapshots` sets `is_outdated` later, if a command replaces stored data.
    /// The sessions and rooms of this stop are then not restored, and only their waiting
    /// messages are delivered.
    async fn write_stop(&self, me: Incarnation, is_complete: bool) -> Result<(), IncompleteStop> {
        let clocks = self.context.clocks();
        let peers = self.last_owners();
        let stop = Stop {
            time: clocks.now,
            date: clocks.date,
            peers,
            is_complete,
            is_outdated: false,
        };

        self.write_in_time(me, vec![STOPS.set(CLUSTER, &me.to_string(), &stop)])
            .await
    }

    /// A write that exceeds the time limit takes effect before the next owner reads, or never.
    async fn write_in_time(
        &self,
        me: Incarnation,
        writes: Vec<Write>,
    ) -> Result<(), IncompleteStop> {
        match timeout(STORE_TIME_MAX, write_as_member(&self.context, me, writes)).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(StoreError::Stale)) => Err(IncompleteStop::Removed),
            Ok(Err(error)) => {
                tracing::warn!(%error, "the store has refused a write of the stop");
                Err(IncompleteStop::Store)
            }
            Err(_) => Err(IncompleteStop::Store),
        }
    }
}

#[cfg(test)]
mod tests {
    use jid::BareJid;

    use super::*;
    use crate::kinds::KindId;

    #[test]
    fn a_batch_has_one_record_and_a_limited_size() {
        let snapshot = |number: usize, bytes| {
            let address = BareJid::new(&format!("u{number}@capulet.lit")).unwrap();
            (
                SnapshotName {
                    kind: KindId(0),
                    address,
                    is_replica: false,
                },
                vec![0; bytes],
            )
        };
        let small = batches((0..20_000).map(|number| snapshot(number, 1)).collect());
        assert_eq!(small.iter().map(Vec::len).sum::<usize>(), 20_000);
        assert_eq!(small.iter().map(Vec::len).max(), Some(BATCH_SNAPSHOTS_MAX));
        assert!(
            small
                .iter()
                .all(|batch| batch.iter().all(|write| write.key() == batch[0].key()))
        );
        let large = batches((0..5).map(|_| snapshot(0, BATCH_BYTES_MAX / 2)).collect());
        assert_eq!(Vec::from_iter(large.iter().map(Vec::len)), [2, 2, 1]);
    }
}
