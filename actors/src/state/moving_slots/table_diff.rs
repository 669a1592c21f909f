//! The differences between two tables, as one node needs them.

use muster_cluster::map::{HashMap, HashSet};
use muster_cluster::{Member, Role, RoutingTable, Slot, State};

use super::{SLOTS, SlotKey};

/// The source of a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SlotSource {
    /// The node that has the machines, or replicas of them.
    pub(crate) from: u64,
    /// The backup of the node that has the machines.
    pub(crate) backup: Option<u64>,
    /// Whether the source was the owner. Then it has received messages for the slot and forwards them.
    pub(crate) is_owner: bool,
}

impl SlotSource {
    /// An owner hands over its machines. Its backup has replicas.
    pub(crate) fn owner(from: u64, backup: Option<u64>) -> Self {
        Self { from, backup, is_owner: true }
    }

    /// The backup of a dead owner hands over its replicas.
    pub(crate) fn replica_holder(from: u64) -> Self {
        Self { from, backup: None, is_owner: false }
    }
}

/// The differences for this node.
#[derive(Default)]
pub(crate) struct TableDiff {
    pub(crate) arriving: Vec<(SlotKey, SlotSource)>,
    pub(crate) leaving: HashMap<SlotKey, u64>,
    /// The slots that any live node hands over, each with that node.
    pub(crate) moved: Vec<(SlotKey, u64)>,
    /// Slots of dead owners that this node takes over as their backup.
    pub(crate) taken: HashSet<SlotKey>,
    /// Slots whose backup this node becomes, and the nodes that have replicas.
    pub(crate) replica_sources: Vec<(SlotKey, u64)>,
    /// Slots of dead owners. Their sockets must attach again.
    pub(crate) owner_died: HashSet<SlotKey>,
    /// Slots whose owner and backup died. Nothing of them is left.
    pub(crate) state_lost: HashSet<SlotKey>,
    /// This node gets slots that had no owner, as at the start of the whole cluster.
    pub(crate) starts_empty: bool,
    pub(crate) dead: HashSet<u64>,
    alive: HashSet<u64>,
    owned: HashSet<SlotKey>,
}

impl TableDiff {
    pub(crate) fn between(old: &RoutingTable, new: &RoutingTable, me: u64) -> Self {
        let members = |table: &RoutingTable| -> HashSet<u64> {
            let is_there = |member: &&Member| member.state != State::Down;
            table.view().members.iter().filter(is_there).map(|member| member.incarnation.0).collect()
        };
        let alive = members(new);
        // If this node itself was removed, [`muster_cluster::Liveness`] reports it.
        let dead = members(old).into_iter().filter(|node| *node != me && !alive.contains(node)).collect();
        let mut diff = Self { alive, dead, ..Self::default() };
        for role in Role::ALL {
            for slot in 0..SLOTS {
                diff.compare_slot((role, slot), [old, new], me);
            }
        }
        diff
    }

    fn compare_slot(&mut self, slot_key: SlotKey, tables: [&RoutingTable; 2], me: u64) {
        let (role, slot) = (slot_key.0, Slot(slot_key.1));
        let node = |member: Option<&Member>| member.map(|member| member.incarnation.0);
        let [before, after] = tables.map(|table| node(table.owner(role, slot)));
        let [had_copies, has_copies] = tables.map(|table| node(table.backup(role, slot)));
        if after == Some(me) {
            self.owned.insert(slot_key);
            self.starts_empty |= before.is_none();
        }
        let Some(before) = before else { return };
        let is_other = |node: &u64| *node != me && self.alive.contains(node);
        let holder = had_copies.filter(is_other);
        if has_copies == Some(me) && (had_copies != Some(me) || after != Some(before)) {
            // An owner that leaves has the newest state. If the owner stays, its previous backup has replicas.
            let from = if after == Some(before) { holder } else { Some(before).filter(is_other).or(holder) };
            self.replica_sources.extend(from.map(|from| (slot_key, from)));
        }
        if after == Some(before) {
            return;
        }
        if after.is_some() && self.alive.contains(&before) {
            self.moved.push((slot_key, before));
        }
        if !self.alive.contains(&before) {
            self.owner_died.insert(slot_key);
            if !had_copies.is_some_and(|holder| self.alive.contains(&holder)) {
                self.state_lost.insert(slot_key);
            }
            if after == Some(me) {
                match holder {
                    Some(from) => self.arriving.push((slot_key, SlotSource::replica_holder(from))),
                    None => drop(self.taken.insert(slot_key)),
                }
            }
        } else if after == Some(me) {
            self.arriving.push((slot_key, SlotSource::owner(before, holder)));
        } else if let (true, Some(after)) = (before == me, after) {
            self.leaving.insert(slot_key, after);
        }
    }

    /// Whether that node is a member.
    pub(crate) fn is_alive(&self, node: u64) -> bool {
        self.alive.contains(&node)
    }

    /// Whether this node takes over a slot from that owner.
    pub(crate) fn inherits(&self, role: Role, of: u64, slot: u16) -> bool {
        self.owned.contains(&(role, slot)) && !self.alive.contains(&of)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::table;

    #[test]
    fn a_node_that_joins_gets_its_slots_from_their_previous_owners() {
        let old = table(1, &[("a", 1, State::Up), ("b", 2, State::Up)]);
        let new = table(2, &[("a", 1, State::Up), ("b", 2, State::Up), ("c", 3, State::Up)]);
        let joined = TableDiff::between(&old, &new, 3);
        let (at_a, at_b) = (TableDiff::between(&old, &new, 1), TableDiff::between(&old, &new, 2));
        assert!(joined.owner_died.is_empty() && joined.dead.is_empty() && joined.leaving.is_empty());
        assert!(!joined.arriving.is_empty());
        for (slot_key, SlotSource { from, backup, .. }) in &joined.arriving {
            let source_node = if *from == 1 { &at_a } else { &at_b };
            assert_eq!(source_node.leaving.get(slot_key), Some(&3));
            assert_eq!(*backup, Some(3 - from), "its backup has copies if it dies on the way");
        }
        assert_eq!(joined.arriving.len(), at_a.leaving.len() + at_b.leaving.len());
    }

    #[test]
    fn a_node_that_dies_loses_its_slots_and_nothing_is_awaited() {
        let old = table(1, &[("a", 1, State::Up), ("b", 2, State::Up)]);
        let new = table(2, &[("a", 1, State::Up), ("b", 2, State::Down)]);
        let diff = TableDiff::between(&old, &new, 1);
        assert_eq!(diff.dead, HashSet::from_iter([2]));
        assert!(diff.arriving.is_empty() && diff.leaving.is_empty());
        assert!(!diff.owner_died.is_empty());
    }

    #[test]
    fn a_node_that_comes_back_under_its_name_was_dead_in_between() {
        let old = table(1, &[("a", 1, State::Up), ("b", 2, State::Up)]);
        let new = table(2, &[("a", 1, State::Up), ("b", 9, State::Joining)]);
        let diff = TableDiff::between(&old, &new, 1);
        assert_eq!(diff.dead, HashSet::from_iter([2]));
        assert!(!diff.owner_died.is_empty());
    }

    #[test]
    fn a_new_backup_knows_which_node_has_the_replicas() {
        let old = table(1, &[("a", 1, State::Up), ("b", 2, State::Up)]);
        let new = table(2, &[("a", 1, State::Up), ("b", 2, State::Up), ("c", 3, State::Up)]);
        let joined = TableDiff::between(&old, &new, 3);
        assert!(!joined.replica_sources.is_empty());
        for (slot_key, from) in &joined.replica_sources {
            let owner =
                |table: &RoutingTable| table.owner(slot_key.0, Slot(slot_key.1)).unwrap().incarnation.0;
            assert_eq!(owner(&old), owner(&new), "it is new, and so the second");
            assert_eq!(*from, 3 - owner(&new), "the one who was the backup");
        }
    }

    #[test]
    fn copies_outlive_an_owner_that_dies_as_another_joins() {
        let old = table(1, &[("a", 1, State::Up), ("b", 2, State::Up)]);
        let new = table(2, &[("a", 1, State::Up), ("b", 2, State::Down), ("c", 3, State::Up)]);
        let joined = TableDiff::between(&old, &new, 3);
        assert!(!joined.owner_died.is_empty() && joined.state_lost.is_empty());
        assert!(joined.arriving.iter().all(|(_, source)| source.from == 1));
        assert!(joined.taken.is_empty(), "it was no backup");
    }

    #[test]
    fn a_draining_node_gives_everything_away() {
        let old = table(1, &[("a", 1, State::Up), ("b", 2, State::Up)]);
        let new = table(2, &[("a", 1, State::Up), ("b", 2, State::Draining)]);
        let leaving = TableDiff::between(&old, &new, 2);
        assert_eq!(leaving.leaving.len(), TableDiff::between(&old, &new, 1).arriving.len());
        assert!(leaving.leaving.values().all(|to| *to == 1));
        assert!(leaving.owner_died.is_empty() && leaving.dead.is_empty());
    }
}
