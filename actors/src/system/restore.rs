//! Restores the entities that the last nodes have stored at their stop: see
//! [`crate::state::stops`].
//!
//! The owner of a slot removes a snapshot from the store before it starts the entity, so no
//! snapshot is used twice. The entity continues as after a failover in which the nodes of all its
//! connections have died.
//!
//! While the store can have snapshots, each new slot of a node waits for a *pass*: one call of
//! `restore`. The snapshots are divided by slot into *partitions*, each one record in the store. A
//! *stop* is the record that a stopping node writes about itself.
//!
//! A waiting slot *starts* when the pass lets its handover continue. A stopping node that has
//! reached `Stage::Frozen` is storing its own entities, and restores none. The incarnation `me`
//! changes if this node is removed and joins again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use muster_cluster::map::HashSet;
use muster_cluster::{Epoch, Incarnation, Role, RoutingTable, State, reached};
use muster_metrics::Outage;
use muster_proto::machine::{Input, Timestamp};
use muster_proto::stanza::Stanza;
use muster_proto::store::{CLUSTER, StoreError};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use super::System;
use super::close_queue::STEP;
use super::stop::write_as_member;
use crate::context::NodeContext;
use crate::delivery::completion::DeliveryContext;
use crate::handover::from_store::has_draining_owner;
use crate::message::body::EntitySnapshot;
use crate::message::call::Call;
use crate::state::lifecycle::Stage;
use crate::state::moving_slots::SlotKey;
use crate::state::replicas::{EntityName, slot_of};
use crate::state::stops::{
    self, PARTITIONS, RESTORER_PREFIX, SNAPSHOTS, STOPS, SnapshotName, Stop, partition_name,
};

/// The interval at which a node reads the store while it can have snapshots.
const INTERVAL: Duration = Duration::from_secs(1);
/// The interval doubles up to this time while no slot waits and no view changes.
const INTERVAL_MAX: Duration = Duration::from_secs(60);
/// A pass waits so long for the lease of its node.
const LEASE_TIME_MAX: Duration = Duration::from_secs(3);
/// The number of snapshots in one query.
const PAGE_SIZE: usize = 256;
/// The number of partitions that a node reads at once.
const PARTITIONS_AT_ONCE: u16 = 8;

impl System {
    /// Starts the task that restores snapshots. It also runs during a stop, because slots can
    /// still arrive then.
    pub(super) fn start_restoring(&self) {
        let system = self.clone();
        let outage = Outage::of("snapshots", "");
        self.context.lifecycle.stops.expect_snapshots();
        self.tasks().serve("snapshots", async move || {
            let stops = &system.context.lifecycle.stops;
            let mut interval = INTERVAL;
            loop {
                // While the store can have snapshots, a pass runs at each interval. Otherwise it
                // runs only when `restore_due` is notified.
                let is_due = if stops.expects_snapshots.load(Ordering::Acquire) {
                    let notified = timeout(interval, stops.restore_due.notified()).await;
                    notified.is_ok()
                } else {
                    stops.restore_due.notified().await;
                    true
                };

                let result = system.restore().await;
                let is_idle = !is_due && system.context.handovers.arriving_count() == 0;
                interval = if is_idle {
                    INTERVAL_MAX.min(2 * interval)
                } else {
                    INTERVAL
                };

                let Err(error) = result else {
                    outage.ends();
                    continue;
                };
                stops.expects_snapshots.store(true, Ordering::Release);
                if outage.begins() {
                    tracing::warn!(%error, "this node cannot look for stored sessions and rooms; its new slots wait");
                }
            }
        });
    }

    /// Restores the slots that wait for their snapshots, and starts them.
    pub(super) async fn restore(&self) -> Result<(), StoreError> {
        let context = &self.context;
        let state = &self.context.lifecycle.stops;
        let _guard = state.restoring.lock().await;
        let table = context.membership.table();
        let me = context.membership.me();
        // A node does not apply all views before its first one, so it first waits to be a member.
        if context.lifecycle.has_reached(Stage::Frozen) || table.member_of(me).is_none() {
            return Ok(());
        }

        let slots = context.handovers.awaiting_snapshots();
        if !slots.is_empty() {
            // A node of a site can have missed changes of homes while it was joining. It must know
            // them before it starts entities.
            super::sites::read_site_changes(context).await;
        }

        let records = read_stops(context, table.epoch()).await?;
        let stops = records
            .iter()
            .filter_map(|(field, stop)| Some((Incarnation(field.parse().ok()?), stop.clone())));
        // Beside the stops, the table has one field for each *restorer*: a node that has begun
        // to remove snapshots.
        let restorers = records.iter().filter_map(|(field, _)| {
            field
                .strip_prefix(RESTORER_PREFIX)?
                .parse()
                .ok()
                .map(Incarnation)
        });

        let restore = Restore {
            context,
            me,
            slots,
            stops: Arc::new(stops.collect()),
            restorers: restorers.collect(),
        };
        let have_ended = restore.stops.keys().all(|node| has_ended(&table, *node));

        let mut counts = Counts::default();
        if !restore.stops.is_empty() {
            state.expects_snapshots.store(true, Ordering::Release);
            restore.continue_time();
            // A node that has not joined has no slots.
            let state = table.member_of(me).map(|member| member.state);
            if restore.slots.is_empty() && !matches!(state, Some(State::Up | State::Draining)) {
                return Ok(());
            }
            restore.prepare(&table).await?;
            counts = restore.read_partitions().await?;
        }

        if counts.restored > 0 {
            tracing::info!(
                count = counts.restored,
                "this node has restored sessions and rooms from the store"
            );
            // A domain can have become inactive while the cluster was stopped.
            self.close_inactive_domains();
        }
        if counts.unused > 0 {
            tracing::warn!(
                count = counts.unused,
                "stored sessions and rooms are outdated, or this version cannot read them; their messages are delivered, \
                 and their clients log in again"
            );
        }

        restore.start(|_| true);
        // When no snapshot is left and all stopping nodes have ended, the records
        // of the stop can go.
        if counts.remaining == 0 && have_ended {
            if !records.is_empty() {
                let fields = records
                    .into_iter()
                    .map(|(field, _)| field)
                    .chain([restore.restorer_field()]);
                let removals = fields.map(|field| STOPS.remove(CLUSTER, &field)).collect();
                match context
                    .storage
                    .write(stops::fenced_batch(CLUSTER, table.epoch(), removals))
                    .await
                {
                    // A stop can belong to a node of a newer view. The pass for that
                    // view decides again.
                    Err(StoreError::Stale) => return Ok(()),
                    removed => removed?,
                }
            }

            // A newer view, or a draining owner without a successor, can still bring snapshots. The
            // task then keeps looking.
            let is_needed =
                !context.membership.is_current_table(&table) || has_draining_owner(&table);
            state.expects_snapshots.store(is_needed, Ordering::Release);
        }
        Ok(())
    }
}

/// Reads the stops. Afterwards, a node that is no member in this epoch cannot add or complete one.
async fn read_stops(
    context: &NodeContext,
    epoch: Epoch,
) -> Result<Vec<(String, Stop)>, StoreError> {
    let fenced_epoch = &context.lifecycle.stops.fenced_epoch;
    if fenced_epoch.load(Ordering::Relaxed) < epoch.0 {
        stops::raise_fence(&*context.storage, CLUSTER, epoch).await?;
        fenced_epoch.store(epoch.0, Ordering::Relaxed);
    }

    STOPS.all(CLUSTER).read(&*context.storage).await
}

fn has_ended(table: &RoutingTable, node: Incarnation) -> bool {
    table
        .member_of(node)
        .is_none_or(|member| member.state == State::Down)
}

/// An entity that can continue, or else its undelivered messages.
type Decoded = (SnapshotName, Result<EntitySnapshot, Vec<Stanza>>);

/// The snapshots that one pass has found.
#[derive(Default)]
struct Counts {
    restored: usize,
    unused: usize,
    /// Those that stay in the store, for another node or a later pass.
    remaining: usize,
}

/// One pass over the snapshots.
struct Restore<'a> {
    context: &'a Arc<NodeContext>,
    me: Incarnation,
    /// The slots that waited before the pass began. Their previous owners have
    /// written all snapshots.
    slots: HashSet<SlotKey>,
    stops: Arc<BTreeMap<Incarnation, Stop>>,
    /// The nodes that have begun to remove the snapshots of these stops.
    restorers: Vec<Incarnation>,
}

impl Restore<'_> {
    fn restorer_field(&self) -> String {
        format!("{RESTORER_PREFIX}{}", self.me)
    }

    /// Fences the nodes that have ended during a stop or a restore, and records that this node
    /// removes snapshots.
    async fn prepare(&self, table: &RoutingTable) -> Result<(), StoreError> {
        let is_stored = |node| self.stops.get(node).is_some_and(|stop| stop.is_complete);
        let are_complete = self
            .stops
            .iter()
            .all(|(node, stop)| stop.peers.iter().chain([node]).all(is_stored));
        // A node that has ended without a complete stop can have left entities unwritten. A
        // restorer that has ended can have removed snapshots without starting their entities.
        let has_failed_writer = self
            .stops
            .keys()
            .chain(&self.restorers)
            .any(|node| has_ended(table, *node) && !is_stored(node));
        if has_failed_writer || !are_complete {
            for key in self.slots.iter() {
                self.mark_incomplete(*key);
            }
        }

        if has_failed_writer {
            let raise = async |partition| {
                stops::raise_fence(
                    &*self.context.storage,
                    &partition_name(partition),
                    table.epoch(),
                )
                .await
            };
            try_join_all((0..PARTITIONS).map(raise)).await?;
        }

        // The snapshots of a node stay in the store until that node has ended.
        let can_remove = self.stops.keys().any(|node| has_ended(table, *node));
        if can_remove && !self.restorers.contains(&self.me) {
            let write = STOPS.set(CLUSTER, &self.restorer_field(), &Stop::default());
            write_as_member(self.context, self.me, vec![write]).await?;
        }

        Ok(())
    }

    /// The deadlines in the snapshots need the cluster time of the stop. The first node adds the
    /// downtime by its wall clock.
    fn continue_time(&self) {
        let table = self.context.membership.table();
        // This node is the first if no other member is active. A later node gets the time from its
        // peers. It passes the date zero, with which `time_at` adds no downtime.
        let is_first = table
            .view()
            .members
            .iter()
            .all(|it| it.incarnation == self.me || !it.is_active());
        let date = if is_first {
            self.context.clocks().date
        } else {
            Timestamp(0)
        };

        let time = self
            .stops
            .values()
            .map(|stop| stop.time_at(date))
            .max()
            .unwrap_or_default();

        if let Some(cluster) = self.context.cluster() {
            cluster.advance_time(time.since_origin());
        }
    }

    fn owns(&self, (role, slot): SlotKey) -> bool {
        self.context.membership.me() == self.me && self.context.membership.owns(role, slot)
    }

    /// The slot of a snapshot. Any owner of sessions can deliver the messages of an unknown kind.
    fn slot_key(&self, name: &SnapshotName) -> SlotKey {
        (
            self.context
                .kinds
                .get(name.kind)
                .map_or(Role::Sessions, |it| it.kind.role),
            slot_of(&name.address),
        )
    }

    /// Whether this pass removes the field. A snapshot in a slot that has started is outdated.
    ///
    /// A field whose name cannot be parsed is removed by any node.
    fn takes(&self, field: &str) -> bool {
        SnapshotName::parse(field).is_none_or(|name| {
            let key = self.slot_key(&name);
            let (role, slot) = key;
            self.owns(key)
                && (self.slots.contains(&key) || !self.context.handovers.awaits(role, slot))
        })
    }

    /// Restores the snapshots of all partitions, [`PARTITIONS_AT_ONCE`] at a time.
    async fn read_partitions(&self) -> Result<Counts, StoreError> {
        let mut total = Counts::default();
        for first in (0..PARTITIONS).step_by(PARTITIONS_AT_ONCE.into()) {
            // The next owner of a slot reads its snapshots. So the first node of a cluster need
            // not restore them all.
            self.start(|key| !self.owns(key));
            for counts in
                join_all((first..first + PARTITIONS_AT_ONCE).map(|it| self.read_partition(it)))
                    .await
            {
                let Counts {
                    restored,
                    unused,
                    remaining,
                } = counts?;
                total.restored += restored;
                total.unused += unused;
                total.remaining += remaining;
            }
        }
        Ok(total)
    }

    /// Starts the entities of one partition that this pass takes. If a snapshot is unusable, only
    /// its messages are delivered.
    async fn read_partition(&self, partition: u16) -> Result<Counts, StoreError> {
        let owner = partition_name(partition);
        let mut pages = SNAPSHOTS.pages(&owner, PAGE_SIZE);
        let mut counts = Counts::default();
        let mut found = HashSet::default();
        let mut of_replicas = Vec::new();

        let is_replica =
            |field: &mut String| SnapshotName::parse(field).is_some_and(|name| name.is_replica);
        while let Some(mut fields) = pages.next_names(&*self.context.storage).await? {
            of_replicas.extend(fields.extract_if(.., is_replica));
            for (name, snapshot) in self.take_page(partition, &fields, &mut counts).await? {
                match snapshot.map(|snapshot| self.start_entity(&name, snapshot)) {
                    Ok(()) => counts.restored += 1,
                    Err(messages) => {
                        counts.unused += 1;
                        self.deliver(&name, messages);
                    }
                }
                found.insert((name.kind, name.address));
            }
        }

        // Replicas come last, because they only stand in for entities that have no snapshot.
        for fields in of_replicas.chunks(PAGE_SIZE) {
            // The field of a replica has only undelivered messages. So it always decodes as `Err`.
            for (name, header) in self.take_page(partition, fields, &mut counts).await? {
                if let Err(messages) = header
                    && self.is_lost(&name, &found)
                {
                    counts.unused += 1;
                    self.deliver(&name, messages);
                }
            }
        }
        Ok(counts)
    }

    /// Removes those of the fields from the store that this pass takes, and
    /// returns their snapshots.
    async fn take_page(
        &self,
        partition: u16,
        fields: &[String],
        counts: &mut Counts,
    ) -> Result<Vec<Decoded>, StoreError> {
        let owner = partition_name(partition);
        let own = fields.iter().filter(|field| self.takes(field));
        let mut values = SNAPSHOTS
            .get_many(&owner, own)
            .read(&*self.context.storage)
            .await?;

        if !values.is_empty() {
            self.wait_for_lease().await?;
        }

        // The slots can have moved during the read and the wait.
        values.retain(|(field, _)| self.takes(field));
        counts.remaining += fields.len() - values.len();
        if values.is_empty() {
            return Ok(Vec::new());
        }

        let removals = values
            .iter()
            .map(|(field, _)| SNAPSHOTS.remove(&owner, field))
            .collect();
        let decoded = self.decode(partition, values).await;
        write_as_member(self.context, self.me, removals).await?;
        Ok(decoded)
    }

    /// Whether the entity of a replica has neither a snapshot nor a running state. In a slot that
    /// has started, it can have continued.
    fn is_lost(&self, name: &SnapshotName, found: &HashSet<EntityName>) -> bool {
        let key = self.slot_key(name);
        let (_, slot) = key;
        let registry = self.context.kinds.get(name.kind);

        self.slots.contains(&key)
            && !found.contains(&(name.kind, name.address.clone()))
            && registry.is_some_and(|registry| !registry.is_running(slot, &name.address))
    }

    /// A node that is about to be removed leaves the snapshots to the next owner. A lease also
    /// lapses briefly while nodes join.
    async fn wait_for_lease(&self) -> Result<(), StoreError> {
        let until = Instant::now() + LEASE_TIME_MAX;
        while self.context.is_fenced() && Instant::now() < until {
            sleep(STEP).await;
        }
        if self.context.is_fenced() || self.context.lifecycle.has_reached(Stage::Frozen) {
            Err(StoreError::Unavailable(
                "this node has no lease, or is stopping".into(),
            ))
        } else {
            Ok(())
        }
    }

    /// Decodes a page on one of the threads of actors.
    ///
    /// A snapshot yields only its undelivered messages if its slot did not wait for this pass, or
    /// its address runs at another site now. The same holds if its stop is missing or outdated, or
    /// this version cannot read it. `stops::decode` gets `None` as the kind in the first two cases.
    async fn decode(&self, partition: u16, values: Vec<(String, Vec<u8>)>) -> Vec<Decoded> {
        let context = self.context;
        let stops = self.stops.clone();
        let with_kind = |(field, value): (String, Vec<u8>)| {
            let name = SnapshotName::parse(&field)?;
            let is_current = self.slots.contains(&self.slot_key(&name));
            let kind = context.kinds.get(name.kind).map(|registry| registry.kind);
            // Another site can have adopted the address meanwhile.
            let kind = kind.filter(|it| {
                is_current && (!it.has_home || context.options.load().is_here(&name.address))
            });
            Some((name, kind, value))
        };
        let values = Vec::from_iter(values.into_iter().filter_map(with_kind));

        let (sender, decoded) = oneshot::channel();
        context.executors[usize::from(partition) % context.executors.len()].run(move || {
            let is_valid =
                |node: Incarnation| stops.get(&node).is_some_and(|stop| !stop.is_outdated);
            let all = values
                .into_iter()
                .map(|(name, kind, value)| (name, stops::decode(&value, kind, is_valid)));
            // The task can have ended with its node.
            _ = sender.send(all.collect());
        });
        decoded.await.unwrap_or_default()
    }

    /// Starts an entity from its snapshot. The entity then learns that the nodes of its
    /// connections are gone.
    fn start_entity(
        &self,
        SnapshotName { kind, address, .. }: &SnapshotName,
        mut snapshot: EntitySnapshot,
    ) {
        // If this node was removed meanwhile, the next owner has found no snapshot and has
        // started without it.
        let registry = self
            .context
            .kinds
            .get(*kind)
            .filter(|_| self.context.membership.me() == self.me);
        let Some(registry) = registry else {
            return;
        };

        let slot = slot_of(address);
        reached!("entity-is-restored-from-store");
        if let Some(stopped_at) = self.stops.values().map(|stop| stop.time).max() {
            // The tracker forgets the idempotency keys of silent senders. The time in which no node
            // ran must not count as silence.
            snapshot
                .tracker
                .exclude_downtime(self.context.now().since(stopped_at));
        }

        let nodes = BTreeSet::from_iter(snapshot.machine.socket_nodes());
        registry.adopt(slot, address, snapshot);
        // `Resume` makes the entity repeat the effects that were pending at the stop.
        registry.call_if_running(slot, address, Call::Resume);
        for node in nodes {
            registry.call_if_running(
                slot,
                address,
                Call::Input(Input::NodeLost(node), DeliveryContext::default()),
            );
        }

        // The entity learns of the sessions and rooms that were lost while its slot waited. If the
        // slot has moved on meanwhile, the entity follows it.
        self.context
            .handover()
            .repeat_losses(registry, slot, address);
        self.context
            .handover()
            .forward_entity(registry, slot, address);
    }

    /// Delivers the messages of an entity that does not continue.
    ///
    /// If the slot waits for this pass, a new entity gets them here and then follows the slot.
    /// Another node would take them for new messages.
    fn deliver(&self, name: &SnapshotName, messages: Vec<Stanza>) {
        let context = self.context;
        let key = self.slot_key(name);
        let (_, slot) = key;
        self.mark_incomplete(key);

        let is_held = self.slots.contains(&key) && context.membership.me() == self.me;
        let registry = context.kinds.get(name.kind);
        for message in messages {
            let call = Call::Input(Input::Undelivered(message), DeliveryContext::default());
            match registry.filter(|_| is_held) {
                // Without checks (`None`) and without a test of ownership, the registry always
                // starts the entity, and does not refuse the call.
                Some(registry) => drop(registry.call(slot, &name.address, call, None, || true)),
                None => context.call(name.kind, &name.address, call),
            }
        }

        if let Some(registry) = registry.filter(|it| it.is_running(slot, &name.address)) {
            context
                .handover()
                .forward_entity(registry, slot, &name.address);
        }
    }

    /// Marks a slot that may have lost entities. Contacts and rooms will then learn which entities
    /// of the slot are lost.
    fn mark_incomplete(&self, key: SlotKey) {
        self.context
            .handovers
            .with_slot(key, |moving| moving.handover.suspect_loss());
    }

    /// Starts the selected slots, unless a later view has made them wait for a node again.
    fn start(&self, is_selected: impl Fn(SlotKey) -> bool) {
        let mut slots = self.context.handovers.awaiting_snapshots();
        slots.retain(|key| self.slots.contains(key) && is_selected(*key));
        self.context
            .handover()
            .snapshots_restored(slots.into_iter().collect());
    }
}
