//! Replicates an entity to the backup of its slot. Effects are released when the backup has the changes that caused
//! them.
//!
//! The first change sends a snapshot, and later changes are sent alone. Links keep messages in order and lose none, so
//! the replica equals the machine. Without a reachable backup a change is committed at once, unless two copies are
//! required.
//!
//! When the slot gets another backup, the previous one keeps its replica until the new one is complete. An entity that
//! is moving continues with its present backup.

use std::sync::Arc;
use std::time::Duration;

use jid::BareJid;
use muster_cluster::{CommitIndex, Encoded, Lsn, Role, Slot};
use muster_proto::stanza::Condition;
use tokio::time::Instant;

use crate::context::NodeContext;
use crate::kinds::EntityKind;
use crate::replication::encoding::{self, Encoding};
use crate::replication::journal::JournalDelta;
use crate::replication::repair::MissingReplica;
use crate::sabotage;
use crate::transport::body::{DecodedBody, MachineRef};
use crate::transport::message::{NodeMessage, ReplicaError};

/// How long inputs are accepted while two copies are required and there is no backup.
const ALONE_TIME_MAX: Duration = Duration::from_secs(5);

/// The pause after a failed snapshot, as a multiple of the time that the snapshot took. A machine that is too large for a link
/// must not keep its thread busy.
const PAUSE_TIMES: u32 = 50;

/// The replication state of one entity.
pub struct ReplicaSender {
    log: CommitIndex,
    /// The incarnation of the node that holds the replica.
    at: Option<u64>,
    /// Whether the replica is complete.
    is_whole: bool,
    /// Nodes that keep, or may keep, an older replica until the new one is complete.
    formers: Vec<u64>,
    /// The number of the last change in the last snapshot.
    whole: Lsn,
    /// The replica was lost and not replaced yet.
    lack: Option<MissingReplica>,
    /// The snapshot for the backup is being encoded.
    encoding: Option<Box<Encoding>>,
    trouble: Option<Box<ReplicaFailure>>,
}

/// The state of an entity whose replica cannot be made. Few entities have this.
#[derive(Default)]
struct ReplicaFailure {
    /// Since when a required replica has been missing.
    alone_since: Option<Instant>,
    /// The last snapshot could not be sent, and none is made before this time.
    paused_until: Option<Instant>,
}

impl ReplicaSender {
    /// No replica yet, except for those of previous owners and their backups.
    pub fn new(formers: Vec<u64>) -> Self {
        Self {
            log: CommitIndex::default(),
            at: None,
            is_whole: false,
            formers,
            whole: Lsn(0),
            lack: None,
            encoding: None,
            trouble: None,
        }
    }

    /// The node that should hold the replica.
    fn replica_holder(&self, context: &NodeContext, role: Role, slot: u16) -> Option<u64> {
        // A table look-up costs more than this check while there is no other node.
        if self.is_unwatched(context) {
            return None;
        }
        if context.owns(role, Slot(slot)) { context.backup(role, slot) } else { self.at }
    }

    /// Whether no node has a replica or could have one. Then changes need not be recorded. If a node joins before they
    /// are committed, it gets a snapshot.
    pub fn is_unwatched(&self, context: &NodeContext) -> bool {
        self.at.is_none() && context.is_alone()
    }

    /// The number of the last change.
    pub fn appended(&self) -> Lsn {
        self.log.appended()
    }

    /// The machine has changed: sends the changes or a snapshot. Returns the number of the last change.
    pub fn append<M: EntityKind>(
        &mut self,
        context: &Arc<NodeContext>,
        slot: u16,
        copied: MachineRef<'_, M>,
        changes: Vec<M::Change>,
        delta: JournalDelta,
    ) -> Lsn {
        // Changes that were committed with one copy stay committed. The new changes wait for the second copy.
        let committed = self.log.committed();
        // Changes that are not recorded count as one.
        let lsn = self.log.append(u64::try_from(changes.len()).unwrap_or(u64::MAX).max(1));
        match (self.replica_holder(context, M::ROLE, slot), self.at) {
            (None, _) => self.alone(context, committed),
            (Some(backup), Some(at)) if backup == at => {
                self.tell(context, slot, backup, copied, (lsn, changes, delta), committed);
            }
            (Some(backup), at) => {
                if at.is_some() {
                    self.lack(context, M::ROLE, slot);
                }
                self.copy(context, slot, backup, copied, committed);
            }
        }
        lsn
    }

    /// Sends a change of the journal to the backup, if there is one.
    pub fn delta<M: EntityKind>(
        &mut self,
        context: &Arc<NodeContext>,
        slot: u16,
        copied: MachineRef<'_, M>,
        delta: JournalDelta,
    ) {
        let Some(at) = self.at.filter(|at| self.replica_holder(context, M::ROLE, slot) == Some(*at)) else {
            return;
        };
        let lsn = self.log.appended();
        self.tell(context, slot, at, copied, (lsn, vec![], delta), self.log.committed());
    }

    /// Sends changes to the backup. A node of an older version that does not know them gets a snapshot instead.
    fn tell<M: EntityKind>(
        &mut self,
        context: &Arc<NodeContext>,
        slot: u16,
        at: u64,
        copied: MachineRef<'_, M>,
        (lsn, changes, delta): (Lsn, Vec<M::Change>, JournalDelta),
        committed: Lsn,
    ) {
        let message = NodeMessage::Changes {
            epoch: context.epoch(),
            lsn: lsn.0,
            kind: M::ID,
            body: DecodedBody::default(),
        };
        let body = (copied.0, changes, delta);
        if let Some(encoding) = &mut self.encoding {
            if !encoding.hold(context.encode(at, message, &body)) {
                self.fail(context, M::ROLE, slot, committed);
            }
            return;
        }
        match context.send_with(at, message, &body) {
            Ok(()) => {}
            Err(Condition::FeatureNotImplemented) => self.copy(context, slot, at, copied, committed),
            Err(_) => self.fail(context, M::ROLE, slot, committed),
        }
    }

    /// Sends a snapshot to the slot's backup, if the backup has no replica.
    pub fn refresh<M: EntityKind>(
        &mut self,
        context: &Arc<NodeContext>,
        slot: u16,
        copied: MachineRef<'_, M>,
    ) {
        match self.replica_holder(context, M::ROLE, slot) {
            Some(backup) if self.at == Some(backup) => {}
            Some(backup) => {
                self.lack(context, M::ROLE, slot);
                self.copy(context, slot, backup, copied, self.log.committed());
            }
            None => self.alone(context, self.log.committed()),
        }
    }

    /// Whether the slot's backup was not sent a snapshot yet.
    pub fn is_behind(&self, context: &NodeContext, role: Role, slot: u16) -> bool {
        let keeper = self.replica_holder(context, role, slot);
        keeper.is_some() && keeper != self.at
    }

    /// Marks the entity as lacking a replica, until it has one or needs none.
    pub fn lack(&mut self, context: &Arc<NodeContext>, role: Role, slot: u16) {
        self.lack.get_or_insert_with(|| MissingReplica::new(context, role, slot));
    }

    fn copy<M: EntityKind>(
        &mut self,
        context: &Arc<NodeContext>,
        slot: u16,
        backup: u64,
        copied: MachineRef<'_, M>,
        committed: Lsn,
    ) {
        self.copy_by(context, slot, backup, copied, committed, encoding::is_needed(copied.1, slot));
    }

    /// Sends a snapshot. It is encoded on another thread if `in_background` is set.
    fn copy_by<M: EntityKind>(
        &mut self,
        context: &Arc<NodeContext>,
        slot: u16,
        backup: u64,
        copied: MachineRef<'_, M>,
        committed: Lsn,
        apart: bool,
    ) {
        let (lsn, began) = (self.log.appended(), Instant::now());
        let paused_until = self.trouble.as_ref().and_then(|trouble| trouble.paused_until);
        if paused_until.is_some_and(|until| until > began) {
            return self.fail(context, M::ROLE, slot, committed);
        }
        let snapshot = NodeMessage::Snapshot {
            epoch: context.epoch(),
            lsn: lsn.0,
            kind: M::ID,
            body: DecodedBody::default(),
        };
        let mut begun = None;
        if apart {
            begun = Some(Box::new(Encoding::begin(context, backup, snapshot, copied)));
        } else if context.send_with(backup, snapshot, &copied).is_err() {
            return self.pause(context, M::ROLE, slot, began, committed);
        }
        if self.at.is_none() {
            self.log.add_backup(committed);
        }
        self.leave_it();
        self.formers.retain(|former| *former != backup);
        (self.at, self.whole, self.trouble) = (Some(backup), lsn, None);
        self.encoding = begun;
        self.lack.iter_mut().for_each(|lack| lack.set_in_flight(true));
    }

    /// A large snapshot was encoded. It goes to the backup before all later changes.
    pub fn encoded<M: EntityKind>(
        &mut self,
        context: &Arc<NodeContext>,
        slot: u16,
        copied: MachineRef<'_, M>,
        number: u64,
        encoded: Result<Encoded, Condition>,
    ) {
        let encoding = self.encoding.take_if(|encoding| encoding.is(number));
        let (Some(encoding), Some(at)) = (encoding, self.at) else { return };
        // Other nodes assume that everything of former epochs has arrived.
        if encoding.epoch != context.epoch() {
            let committed = self.log.committed();
            return match self.replica_holder(context, M::ROLE, slot) {
                Some(backup) => self.copy(context, slot, backup, copied, committed),
                None => self.alone(context, committed),
            };
        }
        let (began, committed) = (encoding.began, self.log.committed());
        match encoded.and_then(|encoded| encoding.send(context, at, encoded)) {
            Ok(()) => {}
            // A node of an older version does not know one of the changes. No further change may be sent before the next
            // snapshot.
            Err(Condition::FeatureNotImplemented) => {
                self.copy_by(context, slot, at, copied, committed, false);
            }
            Err(_) => self.pause(context, M::ROLE, slot, began, committed),
        }
    }

    /// A snapshot could not be sent. The next one waits.
    fn pause(&mut self, context: &Arc<NodeContext>, role: Role, slot: u16, began: Instant, committed: Lsn) {
        metrics::counter!("muster_copies_failed_total").increment(1);
        self.trouble.get_or_insert_default().paused_until =
            Some(Instant::now() + began.elapsed() * PAUSE_TIMES);
        self.fail(context, role, slot, committed);
    }

    /// The slot's backup cannot be reached.
    fn fail(&mut self, context: &Arc<NodeContext>, role: Role, slot: u16, committed: Lsn) {
        self.alone(context, committed);
        self.lack(context, role, slot);
    }

    /// Only one copy is left. All changes are committed, unless two copies are required.
    fn alone(&mut self, context: &NodeContext, committed: Lsn) {
        self.leave_it();
        self.lack = None;
        if context.repair.copies_min > 1 {
            self.trouble.get_or_insert_default().alone_since.get_or_insert_with(Instant::now);
            self.log.add_backup(committed);
        } else {
            self.log.drop_backup();
        }
    }

    /// The last step panicked and may have changed the machine without sending the changes. The replica needs a new
    /// snapshot.
    pub fn require_snapshot(&mut self, context: &NodeContext) {
        self.alone(context, self.log.committed());
    }

    /// Whether changes have waited too long for a replica that cannot be made.
    pub fn is_replica_overdue(&self) -> bool {
        let alone_since = self.trouble.as_ref().and_then(|trouble| trouble.alone_since);
        alone_since.is_some_and(|since| since.elapsed() > ALONE_TIME_MAX)
    }

    /// The backup holds every change up to this one.
    pub fn backed<M: EntityKind>(
        &mut self,
        context: &Arc<NodeContext>,
        address: &BareJid,
        by: u64,
        lsn: Lsn,
    ) {
        if self.at == Some(by) {
            self.log.backed(lsn);
            if lsn >= self.whole {
                self.lack = None;
                self.is_whole = true;
                self.let_go::<M>(context, address);
            }
        }
    }

    /// That node lacks the replica or a change. The current backup gets a snapshot.
    pub fn lacking<M: EntityKind>(
        &mut self,
        context: &Arc<NodeContext>,
        slot: u16,
        copied: MachineRef<'_, M>,
        by: u64,
        (lsn, why): (Lsn, ReplicaError),
    ) {
        if self.at != Some(by) {
            return;
        }
        match why {
            // The snapshot that was sent since contains that change.
            ReplicaError::Changes if lsn <= self.whole && !self.is_whole => {}
            ReplicaError::Changes | ReplicaError::Outdated => self.replace(context, slot, copied),
            // The node could not decode another snapshot either. The repair tries again from time to time.
            ReplicaError::Unreadable => self.fail(context, M::ROLE, slot, self.log.committed()),
        }
    }

    /// The replica is lost. Another node gets a snapshot, if there is one.
    fn replace<M: EntityKind>(&mut self, context: &Arc<NodeContext>, slot: u16, copied: MachineRef<'_, M>) {
        match self.replica_holder(context, M::ROLE, slot).filter(|_| context.owns(M::ROLE, Slot(slot))) {
            Some(backup) => {
                self.lack(context, M::ROLE, slot);
                self.copy(context, slot, backup, copied, self.log.committed());
            }
            None => self.alone(context, self.log.committed()),
        }
    }

    /// The node that holds the replica may be dead. Then no confirmation is expected from it.
    pub fn handle_deaths<M: EntityKind>(
        &mut self,
        context: &Arc<NodeContext>,
        slot: u16,
        copied: MachineRef<'_, M>,
    ) {
        if self.at.is_some_and(|at| context.is_dead(at)) {
            self.replace(context, slot, copied);
        }
    }

    /// Whether a change and all earlier ones are committed.
    pub fn is_committed(&self, lsn: Lsn) -> bool {
        self.log.committed() >= lsn || sabotage::is_on(sabotage::ACKS_BEFORE_BACKUP)
    }

    /// The nodes that have, or may have, a replica.
    pub fn replica_holders(&self) -> Vec<u64> {
        self.formers.iter().copied().chain(self.at).collect()
    }

    /// The entity ends. No node needs its replica.
    pub fn end<M: EntityKind>(&mut self, context: &Arc<NodeContext>, address: &BareJid) {
        self.leave_it();
        self.lack = None;
        self.let_go::<M>(context, address);
    }

    fn let_go<M: EntityKind>(&mut self, context: &Arc<NodeContext>, address: &BareJid) {
        context.send_forget(std::mem::take(&mut self.formers), M::ID, address);
    }

    /// Another node, or none, will hold the replica. The present one keeps it until it is told to drop it.
    fn leave_it(&mut self) {
        self.is_whole = false;
        self.encoding = None;
        if let Some(at) = self.at.take().filter(|at| !self.formers.contains(at)) {
            self.formers.push(at);
        }
    }
}
