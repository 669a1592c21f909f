//! The replicas of one entity, as its owner knows them. This module is pure, and knows no clock.
//!
//! **Each replica has every committed change.** So a successor can promote any replica without
//! comparing versions. The owner keeps this true as Kafka's leader does for its in-sync replicas.
//! Before it commits without a replica, it *revokes* that replica: the holder confirms that it has
//! dropped the replica, or a view removes the holder.
//!
//! The owner's replication (`actors/src/replication/sender.rs`) keeps one set for each entity, and
//! sends the messages that the methods ask for. A *holder* is a node with a replica. A *snapshot*
//! is the entity's whole state, with which a replica begins.

use std::fmt;

use crate::Incarnation;

/// The number of a change of an entity at one owner, from 1. Zero means none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Lsn(pub u64);

impl fmt::Display for Lsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Numbers the changes of an entity, and decides which of them are committed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ReplicaSet {
    appended: Lsn,
    committed: Lsn,
    quorum: Quorum,
    /// The nodes that can have a replica, and get no further changes. Each of them
    /// blocks all commits.
    former: Vec<FormerHolder>,
}

/// The nodes that must have a change before its commit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Quorum {
    /// The owner has yet to send a snapshot, or to decide that it needs no backup node.
    #[default]
    Undecided,
    /// Only the owner, for the changes up to this one.
    Alone(Lsn),
    /// The owner and its backup node.
    Backup {
        node: Incarnation,
        /// The last change in the newest snapshot for that node.
        snapshot: Lsn,
        /// Whether the node has confirmed that snapshot.
        is_complete: bool,
        /// The last change that the node has confirmed.
        confirmed: Lsn,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct FormerHolder {
    node: Incarnation,
    /// Whether the node was asked to drop its replica.
    is_asked: bool,
}

impl ReplicaSet {
    /// The set of an entity that starts at this owner. These nodes keep replicas
    /// from earlier owners.
    pub fn new(holders: impl IntoIterator<Item = Incarnation>) -> Self {
        let former = holders
            .into_iter()
            .map(|node| FormerHolder {
                node,
                is_asked: false,
            })
            .collect();
        Self {
            former,
            ..Self::default()
        }
    }

    /// Appends that many changes, and returns the number of the last one.
    pub fn append(&mut self, count: u64) -> Lsn {
        self.appended.0 += count;
        self.appended
    }

    /// The last change.
    pub fn appended(&self) -> Lsn {
        self.appended
    }

    /// The last committed change. Its effects, and those of all earlier changes, may be released.
    pub fn committed(&self) -> Lsn {
        self.committed
    }

    /// The node that gets the changes.
    pub fn backup(&self) -> Option<Incarnation> {
        match self.quorum {
            Quorum::Backup { node, .. } => Some(node),
            Quorum::Undecided | Quorum::Alone(_) => None,
        }
    }

    /// All nodes that can have a replica.
    pub fn holders(&self) -> impl Iterator<Item = Incarnation> {
        self.former
            .iter()
            .map(|holder| holder.node)
            .chain(self.backup())
    }

    /// The last change in the snapshot that the backup node has not confirmed yet.
    pub fn unconfirmed_snapshot(&self) -> Option<Lsn> {
        match self.quorum {
            Quorum::Backup {
                snapshot,
                is_complete: false,
                ..
            } => Some(snapshot),
            _ => None,
        }
    }

    /// Whether the backup node has confirmed its snapshot, and no other node has a replica.
    pub fn is_in_sync(&self) -> bool {
        matches!(
            self.quorum,
            Quorum::Backup {
                is_complete: true,
                ..
            }
        ) && self.former.is_empty()
    }

    /// Whether no snapshot and no revocation is on its way. Only then may the entity move, because
    /// a late one would replace the replica of the next owner.
    pub fn is_quiet(&self) -> bool {
        self.unconfirmed_snapshot().is_none() && !self.former.iter().any(|holder| holder.is_asked)
    }

    /// The owner has sent a snapshot with all changes to that node, which is its
    /// backup node from now on.
    pub fn set_backup(&mut self, node: Incarnation) {
        self.retire_backup();

        // The snapshot replaces the old replica of the node.
        self.former
            .retain(|holder| holder.node != node || holder.is_asked);
        self.quorum = Quorum::Backup {
            node,
            snapshot: self.appended,
            is_complete: false,
            confirmed: Lsn(0),
        };
    }

    /// The backup node gets no further changes. It keeps its replica, so commits wait.
    pub fn retire_backup(&mut self) {
        if let Quorum::Backup { node, .. } = std::mem::take(&mut self.quorum) {
            self.former.push(FormerHolder {
                node,
                is_asked: false,
            });
        }
    }

    /// The changes so far need no second copy. Returns the nodes that the owner must ask to
    /// drop their replicas.
    #[must_use]
    pub fn commit_alone(&mut self) -> Vec<Incarnation> {
        self.retire_backup();
        self.quorum = Quorum::Alone(self.appended);
        self.commit();
        self.revoke()
    }

    /// That node has all changes up to `lsn`. Returns the nodes that the owner must ask to
    /// drop their replicas.
    #[must_use]
    pub fn confirm(&mut self, by: Incarnation, lsn: Lsn) -> Vec<Incarnation> {
        // A link keeps its order. So until a node has answered a revocation, it confirms
        // the revoked replica.
        let is_revoked = self.former.iter().any(|holder| holder.node == by);
        let Quorum::Backup {
            node,
            snapshot,
            is_complete,
            confirmed,
        } = &mut self.quorum
        else {
            return Vec::new();
        };
        if *node != by || is_revoked || !(self.committed..=self.appended).contains(&lsn) {
            return Vec::new();
        }

        *confirmed = lsn.max(*confirmed);
        *is_complete |= lsn >= *snapshot;
        self.commit();
        self.revoke()
    }

    /// Ends one revocation: that node has answered it, or a view has removed the node.
    ///
    /// The owner calls this once for each revocation, also if the node is removed while several are
    /// open. A removed node that was not asked yet stays listed until `confirm` or `commit_alone`
    /// returns it. The owner then sends no request, and calls this at once.
    pub fn revoked(&mut self, node: Incarnation) {
        if let Some(index) = self
            .former
            .iter()
            .position(|holder| holder.node == node && holder.is_asked)
        {
            self.former.remove(index);
            self.former.shrink_to_fit();
            self.commit();
        }
    }

    /// Returns the former holders that were not asked yet to drop their replicas, and
    /// marks them as asked.
    fn revoke(&mut self) -> Vec<Incarnation> {
        let mut nodes = Vec::new();
        for holder in self.former.iter_mut().filter(|holder| !holder.is_asked) {
            holder.is_asked = true;
            nodes.push(holder.node);
        }
        nodes
    }

    /// Commits the changes that the quorum has, unless a former holder may still have a replica.
    fn commit(&mut self) {
        if let Quorum::Alone(lsn) | Quorum::Backup { confirmed: lsn, .. } = self.quorum
            && self.former.is_empty()
        {
            debug_assert!(lsn <= self.appended, "only an appended change is committed");
            debug_assert!(
                !self.is_in_sync() || lsn >= self.committed,
                "a complete replica has every committed change"
            );
            self.committed = self.committed.max(lsn);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: Incarnation = Incarnation(1);
    const SECOND: Incarnation = Incarnation(2);

    /// The first node has five changes, and three more are unconfirmed.
    fn replicated() -> ReplicaSet {
        let mut set = ReplicaSet::default();
        set.append(5);
        set.set_backup(FIRST);
        set.append(3);
        assert_eq!(set.confirm(FIRST, Lsn(5)), []);
        set
    }

    #[test]
    fn without_replicas_a_change_is_committed_at_once() {
        let mut set = ReplicaSet::default();
        assert_eq!(set.append(2), Lsn(2));
        assert_eq!(set.commit_alone(), []);
        assert_eq!(set.committed(), Lsn(2));
    }

    #[test]
    fn a_change_waits_for_the_backup_node() {
        let mut set = replicated();
        for (node, lsn, committed) in [(SECOND, 8, 5), (FIRST, 7, 7), (FIRST, 6, 7)] {
            assert_eq!(set.confirm(node, Lsn(lsn)), []);
            assert_eq!(set.committed(), Lsn(committed));
        }
    }

    #[test]
    fn an_owner_commits_alone_only_after_the_revocation() {
        let mut set = replicated();
        assert_eq!(set.commit_alone(), [FIRST]);
        assert_eq!(set.committed(), Lsn(5));

        set.revoked(FIRST);
        assert_eq!(set.committed(), Lsn(8));
    }

    #[test]
    fn the_former_replica_stays_until_the_new_one_exists() {
        let mut set = replicated();
        set.set_backup(SECOND);
        assert_eq!(set.confirm(SECOND, Lsn(8)), [FIRST]);
        assert_eq!(set.committed(), Lsn(5));

        set.revoked(FIRST);
        assert_eq!(set.committed(), Lsn(8));
        assert!(set.is_in_sync());
    }
}
