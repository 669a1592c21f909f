//! Replicates an entity to the backup of its slot. Effects are released when the backup has the
//! changes that caused them.
//!
//! The first change sends a snapshot, and later changes are sent alone. Links keep messages in
//! order and lose none, so the replica equals the machine. A [`ReplicaSet`] decides which
//! changes are committed.
//!
//! A full link only delays commits. The owner commits alone if the slot has no backup node, or if
//! that node cannot take the snapshot at all, unless two copies are required.
//!
//! When the slot gets another backup, the previous one keeps its replica until the new
//! one is complete. An entity that is moving continues with its present backup, or else
//! with its next owner.
//!
//! The entity's actor calls these methods after its steps, and for the answers of the backup node.
//! Here the holder is the node that gets the changes. A *frame* is one message with changes. An
//! [unsent](crate::replication::unsent) change is either in a batch, whose effects wait for the
//! next frame, or deferred, so that nothing waits for it.
//!
//! The *delta* of a step has its handled input and its [pending effects](crate::delivery::tracker).
//!
//! A change is *committed*, and its effects may be released, when the backup node has confirmed it,
//! or when no replica that lacks it can take over. The log is *in sync* when the holder has
//! confirmed its snapshot, and no other node has a replica. A *former* holder gets no further
//! changes, and blocks all commits until its replica is revoked. `state` is the address, the
//! machine and the delivery tracker of the entity, from which a snapshot is made.

use std::sync::Arc;
use std::time::Duration;

use jid::BareJid;
use muster_cluster::{Encoded, Incarnation, Lsn, ReplicaSet, Role, Slot, reached};
use muster_proto::stanza::Condition;
use serde::Serialize;
use tokio::time::Instant;

use crate::context::NodeContext;
use crate::delivery::tracker::TrackerDelta;
use crate::kinds::EntityKind;
use crate::message::body::{DecodedBody, LogEntries, MachineRef};
use crate::message::{NodeMessage, ReplicaError};
use crate::replication::encoding::{self, Encoding};
use crate::replication::repair::MissingReplica;
use crate::replication::unsent::Unsent;
use crate::runtime::sabotage;

/// How long inputs are accepted while two copies are required and there is no backup.
const ALONE_TIME_MAX: Duration = Duration::from_secs(5);

/// The pause after a failed snapshot, as a multiple of the time that the snapshot took. A machine
/// that is too large for a link must not keep its thread busy.
const PAUSE_FACTOR: u32 = 50;

/// The replication state of one entity. `C` is the change type of its machine.
pub struct ReplicaSender<C> {
    log: ReplicaSet,
    /// The replica was lost and not replaced yet.
    missing: Option<Box<MissingReplica>>,
    /// The snapshot for the backup is being encoded.
    encoding: Option<Box<Encoding>>,
    failure: Option<Box<ReplicaFailure>>,
    /// The changes that the next frame to the holder will carry.
    unsent: Option<Box<Unsent<C>>>,
}

/// The state of an entity whose replica cannot be made. Few entities have this.
#[derive(Default)]
struct ReplicaFailure {
    /// Since when a required replica has been missing.
    alone_since: Option<Instant>,
    /// The last snapshot could not be sent, and none is made before this time.
    paused_until: Option<Instant>,
    /// That snapshot was too large, or the backup node could not read it. Waiting would not help.
    is_permanent: bool,
}

impl<C: Serialize> ReplicaSender<C> {
    /// No replica yet, except for those of previous owners and their backups.
    pub fn new(old_holders: Vec<Incarnation>) -> Self {
        Self {
            log: ReplicaSet::new(old_holders),
            missing: None,
            encoding: None,
            failure: None,
            unsent: None,
        }
    }

    /// The node that gets the changes.
    fn holder(&self) -> Option<Incarnation> {
        self.log.backup()
    }

    /// The node that should hold the replica.
    fn replica_holder(&self, context: &NodeContext, role: Role, slot: Slot) -> Option<Incarnation> {
        // A table look-up costs more than this check while there is no other node.
        if self.is_unreplicated(context) {
            return None;
        }

        let membership = &context.membership;
        if membership.owns(role, slot) {
            return membership.backup(role, slot);
        }

        // The slot has another owner in the table, so the entity is about to be handed over.
        let next_owner = || Some(membership.table().owner(role, slot)?.incarnation);
        let present = self.holder().filter(|node| !membership.is_dead(*node));
        present
            .or_else(next_owner)
            .filter(|node| *node != membership.me())
    }

    /// Whether no node has a replica or could have one. Then changes need not be recorded. If a
    /// node joins before they are committed, it gets a snapshot.
    pub fn is_unreplicated(&self, context: &NodeContext) -> bool {
        self.holder().is_none() && context.membership.is_alone()
    }

    /// The number of the last change.
    pub fn appended(&self) -> Lsn {
        self.log.appended()
    }

    /// The place for deferred changes. `None`: it is full, or the backup has not
    /// confirmed its snapshot.
    pub(crate) fn room_to_defer(&mut self) -> Option<&mut Unsent<C>> {
        self.log
            .is_in_sync()
            .then(|| &mut **self.unsent.get_or_insert_default())
            .filter(|unsent| !unsent.is_full())
    }

    /// Notes for the next frame that the pending effects of that number are safe.
    pub fn defer_done(&mut self, number: u32) {
        if self.holder().is_some() {
            self.unsent.get_or_insert_default().done.push(number);
        }
    }

    /// The number of steps whose effects are safe, but still pending at the backup.
    pub fn unsent_done(&self) -> usize {
        self.unsent.as_ref().map_or(0, |unsent| unsent.done.len())
    }

    /// Whether no snapshot is due, and no timer must send a frame.
    pub fn is_at_rest(&self) -> bool {
        let has_frame = self.unsent_done() > 0 || self.has_batch() || self.is_stale();
        self.missing.is_none() && self.log.is_quiet() && !has_frame
    }

    /// Whether effects wait for changes that were not sent yet.
    pub fn has_batch(&self) -> bool {
        self.unsent
            .as_ref()
            .is_some_and(|unsent| unsent.has_batch())
    }

    /// Numbers the deferred changes and `count` further ones. Returns the last number.
    fn extend_log(&mut self, count: usize) -> Lsn {
        let deferred = self
            .unsent
            .as_mut()
            .map_or(0, |unsent| unsent.count_deferred());
        self.log
            .append(u64::try_from(deferred + count).unwrap_or(u64::MAX))
    }

    /// Whether the backup has not confirmed all numbered changes.
    pub fn is_in_flight(&self) -> bool {
        self.log.committed() < self.log.appended()
    }

    /// Moves the changes and the pending effects of a step to the batch, if they may wait there.
    fn batch<M: EntityKind<Change = C>>(
        &mut self,
        changes: &mut Vec<C>,
        delta: &mut TrackerDelta,
    ) -> bool {
        // `delta.copies` changes the list of sockets whose nodes keep deferred changes, and a
        // batch has no place for it. `pending_earlier` can have requests that this step has
        // opened. A later step of the batch could close one, and a replica removes entries
        // before it adds any.
        if !self.log.is_in_sync() || delta.copies.is_some() || !delta.pending_earlier.is_empty() {
            return false;
        }

        // A change without a size must be sent at once. That is the default for a kind of entity.
        let Some(bytes) = changes.iter().map(M::batch_bytes).sum::<Option<usize>>() else {
            return false;
        };
        let bytes = bytes
            + delta
                .pending
                .as_ref()
                .map_or(0, muster_cluster::encoded_len);

        let unsent = self.unsent.get_or_insert_default();
        let fits = unsent.batch(changes, delta.seen, bytes);
        unsent.pending.extend(delta.pending.take_if(|_| fits));
        fits
    }

    /// Sends the changes of a step to the backup node, or a snapshot if that node has no replica.
    /// Returns the number of the last change.
    ///
    /// With `may_wait`, the changes can join a batch. The caller sends it with [`Self::flush`].
    pub fn append<M: EntityKind<Change = C>>(
        &mut self,
        context: &Arc<NodeContext>,
        slot: Slot,
        state: MachineRef<'_, M>,
        mut changes: Vec<C>,
        mut delta: TrackerDelta,
        may_wait: bool,
    ) -> Lsn {
        let (address, ..) = state;
        // `changes` is empty if the step has not recorded them (see `is_unreplicated`), or if
        // the entry only removes the store writes of an earlier step from the tracker. Both
        // count as one change.
        let lsn = self.extend_log(changes.len().max(1));

        // The node that should hold the replica, and the node that gets the changes now.
        match (self.replica_holder(context, M::ROLE, slot), self.holder()) {
            (None, _) => self.drop_backup::<M>(context, address),
            (Some(backup), Some(at)) if backup == at => {
                let is_batched = may_wait && self.batch::<M>(&mut changes, &mut delta);
                if !is_batched {
                    let entries = LogEntries {
                        lsn: lsn.0,
                        changes,
                        delta,
                    };
                    self.send_changes(context, slot, backup, state, entries);
                }
            }
            (Some(backup), at) => {
                if at.is_some() {
                    self.mark_missing::<M>(context, slot, address);
                }
                self.send_snapshot(context, slot, backup, state);
            }
        }
        lsn
    }

    /// Sends everything that waits for a frame to the backup, if there is one.
    pub fn flush<M: EntityKind<Change = C>>(
        &mut self,
        context: &Arc<NodeContext>,
        slot: Slot,
        state: MachineRef<'_, M>,
    ) {
        if self.has_batch() {
            // A new backup gets the batch as part of a snapshot.
            self.refresh(context, slot, state);
        }

        if self.unsent.is_none() {
            return;
        }
        // If another node should hold the replica now, its snapshot will contain the changes.
        let Some(at) = self
            .holder()
            .filter(|at| self.replica_holder(context, M::ROLE, slot) == Some(*at))
        else {
            return;
        };

        let entries = LogEntries {
            lsn: self.extend_log(0).0,
            changes: vec![],
            delta: TrackerDelta::default(),
        };
        self.send_changes(context, slot, at, state, entries);
    }

    /// Tells the backup node which pending effects are safe. Timers of the entity call this.
    /// Deferred changes stay here if nothing needs them yet, so the backup need not answer.
    pub fn flush_done<M: EntityKind<Change = C>>(
        &mut self,
        context: &Arc<NodeContext>,
        slot: Slot,
        state: MachineRef<'_, M>,
    ) {
        // `can_wait`: all unsent changes are deferred ones, and the replica is not stale. Then
        // the frame carries only `done`, the numbers of the safe effects, and the changes are
        // put back afterwards.
        let Some(mut deferred) = self.unsent.take_if(|unsent| unsent.can_wait()) else {
            return self.flush(context, slot, state);
        };

        self.unsent.get_or_insert_default().done = std::mem::take(&mut deferred.done);
        self.flush(context, slot, state);
        // Otherwise the next snapshot contains the changes.
        if self.log.is_in_sync() {
            deferred.done = self
                .unsent
                .take()
                .map(|unsent| unsent.done)
                .unwrap_or_default();
            self.unsent = Some(deferred);
        }
    }

    /// Whether the replica keeps too many acknowledged stanzas, or lacks too many keys.
    pub fn is_stale(&self) -> bool {
        self.unsent.as_ref().is_some_and(|unsent| unsent.is_stale())
    }

    /// Sends changes to the backup. A node of an older version that does not know them gets
    /// a snapshot instead.
    fn send_changes<M: EntityKind<Change = C>>(
        &mut self,
        context: &Arc<NodeContext>,
        slot: Slot,
        at: Incarnation,
        state: MachineRef<'_, M>,
        entries: LogEntries<M::Change>,
    ) {
        debug_assert_eq!(self.holder(), Some(at), "only the holder gets changes");

        let LogEntries {
            lsn,
            mut changes,
            mut delta,
        } = entries;
        let (address, ..) = state;
        if let Some(unsent) = self.unsent.take() {
            unsent.prepend_to(&mut changes, &mut delta);
        }

        let message = NodeMessage::Changes {
            epoch: context.membership.epoch(),
            lsn,
            kind: M::ID,
            body: DecodedBody::default(),
        };
        let body = (address, changes, delta);

        // These changes must not overtake the snapshot that is being encoded.
        if let Some(encoding) = &mut self.encoding {
            if !encoding.hold(context.encode(at, message, &body)) {
                self.fail::<M>(context, slot, address);
            }
            return;
        }

        match context.send_with(at, message, &body) {
            Ok(()) => {}
            // The link reports this if the version of the other node cannot decode the message.
            Err(Condition::FeatureNotImplemented) => self.send_snapshot(context, slot, at, state),
            Err(_) => self.fail::<M>(context, slot, address),
        }
    }

    /// Sends a snapshot to the slot's backup, if the backup has no replica.
    /// If the slot has no backup node, the entity continues as `drop_backup` decides.
    pub fn refresh<M: EntityKind<Change = C>>(
        &mut self,
        context: &Arc<NodeContext>,
        slot: Slot,
        state: MachineRef<'_, M>,
    ) {
        let wanted = self.replica_holder(context, M::ROLE, slot);
        if wanted.is_none() || wanted != self.holder() {
            reached!("backup-dies-during-handover", if self.holder().is_some() && !context.membership.owns(M::ROLE, slot));
            self.replace(context, slot, state);
        }
    }

    /// Whether this node owns the slot, and has not sent a snapshot to its backup yet.
    pub fn is_behind(&self, context: &NodeContext, role: Role, slot: Slot) -> bool {
        let holder = self.replica_holder(context, role, slot);
        holder.is_some() && holder != self.holder() && context.membership.owns(role, slot)
    }

    /// Marks the entity as lacking a replica, until it has one or needs none.
    pub fn mark_missing<M: EntityKind>(
        &mut self,
        context: &Arc<NodeContext>,
        slot: Slot,
        address: &BareJid,
    ) {
        self.missing
            .get_or_insert_with(|| Box::new(MissingReplica::new::<M>(context, slot, address)));
    }

    /// Sends a snapshot. A large machine is encoded on another thread.
    fn send_snapshot<M: EntityKind<Change = C>>(
        &mut self,
        context: &Arc<NodeContext>,
        slot: Slot,
        backup: Incarnation,
        state: MachineRef<'_, M>,
    ) {
        let (_, machine, _) = state;
        let in_background = encoding::is_needed(machine, slot);
        self.send_snapshot_with(context, slot, backup, state, in_background);
    }

    /// Sends a snapshot. It is encoded on another thread if `in_background` is set.
    ///
    /// The node `backup` becomes the holder, and the previous holder becomes a former one.
    /// During the pause after a failed snapshot nothing is sent, and the entity only counts as
    /// lacking a replica.
    fn send_snapshot_with<M: EntityKind<Change = C>>(
        &mut self,
        context: &Arc<NodeContext>,
        slot: Slot,
        backup: Incarnation,
        state: MachineRef<'_, M>,
        in_background: bool,
    ) {
        let (address, ..) = state;
        let lsn = self.log.appended();
        let began = Instant::now();
        let paused_until = self
            .failure
            .as_ref()
            .and_then(|failure| failure.paused_until);
        if paused_until.is_some_and(|until| until > began) {
            return self.fail::<M>(context, slot, address);
        }

        let snapshot = NodeMessage::Snapshot {
            epoch: context.membership.epoch(),
            lsn: lsn.0,
            kind: M::ID,
            body: DecodedBody::default(),
        };

        let mut begun = None;
        if in_background {
            begun = Some(Box::new(Encoding::begin(context, backup, snapshot, state)));
        } else if let Err(condition) = context.send_with(backup, snapshot, &state) {
            return self.pause::<M>(context, slot, address, began, condition);
        }

        reached!("incomplete-replica-is-replaced", if self.log.unconfirmed_snapshot().is_some() && self.holder() != Some(backup));
        self.retire_holder();
        self.log.set_backup(backup);
        self.failure = None;
        self.encoding = begun;
        if let Some(missing) = &mut self.missing {
            missing.set_in_flight(true);
        }
    }

    /// Sends a large snapshot that another thread has encoded, and then the changes that
    /// have waited for it.
    /// `number` identifies the encoding. The result of one that was replaced meanwhile is ignored.
    pub fn encoded<M: EntityKind<Change = C>>(
        &mut self,
        context: &Arc<NodeContext>,
        slot: Slot,
        state: MachineRef<'_, M>,
        number: u64,
        encoded: Result<Encoded, Condition>,
    ) {
        let (address, ..) = state;
        debug_assert!(
            self.encoding.is_none() || self.holder().is_some(),
            "a snapshot is encoded only for a holder"
        );
        let encoding = self.encoding.take_if(|encoding| encoding.is(number));
        let (Some(encoding), Some(at)) = (encoding, self.holder()) else {
            return;
        };

        // Other nodes assume that everything of former epochs has arrived.
        if encoding.epoch != context.membership.epoch() {
            reached!("view-changes-during-snapshot");
            return match self.replica_holder(context, M::ROLE, slot) {
                Some(backup) => self.send_snapshot(context, slot, backup, state),
                None => self.drop_backup::<M>(context, address),
            };
        }

        let began = encoding.began;
        match encoded.and_then(|encoded| encoding.send(context, at, encoded)) {
            Ok(()) => {}
            // A node of an older version does not know one of the changes. No further change may be
            // sent before the next snapshot.
            Err(Condition::FeatureNotImplemented) => {
                self.send_snapshot_with(context, slot, at, state, false);
            }
            Err(condition) => self.pause::<M>(context, slot, address, began, condition),
        }
    }

    /// Records that a snapshot could not be sent, and sets the pause before the next one.
    fn pause<M: EntityKind>(
        &mut self,
        context: &Arc<NodeContext>,
        slot: Slot,
        address: &BareJid,
        began: Instant,
        condition: Condition,
    ) {
        crate::runtime::metrics::muster_replicas_failed_total().increment(1);

        let failure = self.failure.get_or_insert_default();
        failure.paused_until = Some(Instant::now() + began.elapsed() * PAUSE_FACTOR);
        // A full link and an unreachable node are temporary. Any other error would occur again.
        failure.is_permanent = !matches!(
            condition,
            Condition::ResourceConstraint | Condition::RecipientUnavailable
        );

        self.fail::<M>(context, slot, address);
    }

    /// Records that the backup node lacks a change. The next change or the repair sends a snapshot.
    ///
    /// Commits wait for that snapshot. Only after a permanent failure does the entity continue as
    /// if it had no backup node.
    pub fn fail<M: EntityKind>(
        &mut self,
        context: &Arc<NodeContext>,
        slot: Slot,
        address: &BareJid,
    ) {
        if self.is_unreplicated(context) {
            return self.drop_backup::<M>(context, address);
        }

        self.retire_holder();
        // Dropping the entry frees its place among the snapshots in flight. A new
        // entry is made below.
        self.missing = None;

        if self
            .failure
            .as_ref()
            .is_some_and(|failure| failure.is_permanent)
        {
            self.drop_backup::<M>(context, address);
        }

        self.mark_missing::<M>(context, slot, address);
    }

    /// Continues with one copy, unless two copies are required. In that case nothing is committed
    /// until a backup node exists, and the time for `is_replica_overdue` begins.
    fn drop_backup<M: EntityKind>(&mut self, context: &NodeContext, address: &BareJid) {
        if context.repair.copies_min == 1 {
            return self.revoke_all::<M>(context, address);
        }

        self.retire_holder();
        self.missing = None;
        self.failure
            .get_or_insert_default()
            .alone_since
            .get_or_insert_with(Instant::now);
    }

    /// Revokes all replicas. The changes so far are committed when none is left.
    pub fn revoke_all<M: EntityKind>(&mut self, context: &NodeContext, address: &BareJid) {
        self.retire_holder();
        self.missing = None;
        let holders = self.log.commit_alone();
        self.revoke::<M>(context, address, holders);
    }

    /// Asks these nodes to drop their replicas. A node that is no longer a member counts
    /// as revoked at once.
    fn revoke<M: EntityKind>(
        &mut self,
        context: &NodeContext,
        address: &BareJid,
        holders: Vec<Incarnation>,
    ) {
        for holder in holders {
            // `sabotage` breaks this rule on purpose in a test build. It is
            // always off in a release.
            if sabotage::is_on(sabotage::REPLICAS_STAY)
                || !context.revoke_replica(holder, M::ID, address)
            {
                self.log.revoked(holder);
            }
        }
    }

    /// Records that a node has dropped its replica, or that a view has removed the node.
    pub fn on_revoked(&mut self, holder: Incarnation) {
        self.log.revoked(holder);
    }

    /// See [`ReplicaSet::is_quiet`].
    pub fn is_quiet(&self) -> bool {
        self.log.is_quiet()
    }

    /// Whether changes have waited too long for a replica that cannot be made.
    pub fn is_replica_overdue(&self) -> bool {
        let alone_since = self
            .failure
            .as_ref()
            .and_then(|failure| failure.alone_since);
        alone_since.is_some_and(|since| since.elapsed() > ALONE_TIME_MAX)
    }

    /// Records that the node `by` holds every change up to `lsn`, and revokes the replicas that
    /// this makes obsolete.
    pub fn on_ack<M: EntityKind<Change = C>>(
        &mut self,
        context: &Arc<NodeContext>,
        address: &BareJid,
        by: Incarnation,
        lsn: Lsn,
    ) {
        let former_holders = self.log.confirm(by, lsn);
        self.revoke::<M>(context, address, former_holders);

        if self.missing.is_some()
            && self.holder() == Some(by)
            && self.log.unconfirmed_snapshot().is_none()
        {
            self.missing = None;
        }
    }

    /// Handles the report that the node `by` lacks the replica or a change. The current
    /// backup gets a snapshot.
    pub fn on_nack<M: EntityKind<Change = C>>(
        &mut self,
        context: &Arc<NodeContext>,
        slot: Slot,
        state: MachineRef<'_, M>,
        by: Incarnation,
        lsn: Lsn,
        why: ReplicaError,
    ) {
        if self.holder() != Some(by) {
            return;
        }

        let (address, ..) = state;
        match why {
            // The snapshot that was sent since contains that change.
            ReplicaError::Changes
                if self
                    .log
                    .unconfirmed_snapshot()
                    .is_some_and(|snapshot| lsn <= snapshot) => {}
            // `Changes`: the node lacks a change, or cannot decode one. `Outdated`: it has refused
            // the snapshot because it keeps that of a later owner, or has dropped a replica from
            // this owner's earlier time.
            ReplicaError::Changes | ReplicaError::Outdated => self.replace(context, slot, state),
            // The node could not decode another snapshot either. The repair tries again
            // from time to time.
            ReplicaError::Unreadable => {
                self.failure.get_or_insert_default().is_permanent = true;
                self.fail::<M>(context, slot, address);
            }
        }
    }

    /// Replaces a lost replica. Another node gets a snapshot, if there is one.
    fn replace<M: EntityKind<Change = C>>(
        &mut self,
        context: &Arc<NodeContext>,
        slot: Slot,
        state: MachineRef<'_, M>,
    ) {
        let (address, ..) = state;

        match self.replica_holder(context, M::ROLE, slot) {
            // The next owner gets the whole entity soon, and no effect waits.
            Some(_) if !self.is_in_flight() && !context.membership.owns(M::ROLE, slot) => {
                self.retire_holder();
                self.missing = None;
            }
            Some(backup) => {
                self.mark_missing::<M>(context, slot, address);
                self.send_snapshot(context, slot, backup, state);
            }
            None => self.drop_backup::<M>(context, address),
        }
    }

    /// Whether a change and all earlier ones are committed.
    pub fn is_committed(&self, lsn: Lsn) -> bool {
        self.log.committed() >= lsn || sabotage::is_on(sabotage::ACKS_BEFORE_BACKUP)
    }

    /// The nodes that have, or may have, a replica.
    pub fn replica_holders(&self) -> Vec<Incarnation> {
        self.log.holders().collect()
    }

    /// Tells all holders to drop their replicas, without waiting for an answer. It is for an entity
    /// that ends at once.
    pub fn end<M: EntityKind<Change = C>>(
        &mut self,
        context: &Arc<NodeContext>,
        address: &BareJid,
    ) {
        self.retire_holder();
        self.missing = None;
        context.send_drop_replica(self.replica_holders(), M::ID, address);
    }

    /// Stops sending changes to the present backup node. That node keeps its replica
    /// until it is revoked.
    fn retire_holder(&mut self) {
        self.log.retire_backup();
        self.encoding = None;
        // The next snapshot contains these changes.
        self.unsent = None;
    }
}
