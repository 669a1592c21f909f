//! The differences between two tables, as one node needs them.

use muster_cluster::map::{HashMap, HashSet};
use muster_cluster::{Member, Role, Slot, State, Table};

use super::{SLOTS, SlotKey};

/// The source of a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SlotSource {
    /// The node that has the machines, or replicas of them.
    pub(super) from: u64,
    /// The backup of the node that has the machines.
    pub(super) then: Option<u64>,
    /// Whether the source was the owner. Then it has received messages for the slot and forwards them.
    pub(super) is_owner: bool,
}

impl SlotSource {
    /// An owner hands over its machines. Its backup has replicas.
    pub(super) fn owner(from: u64, then: Option<u64>) -> Self {
        Self { from, then, is_owner: true }
    }

    /// The backup of a dead owner hands over its replicas.
    pub(super) fn replica_holder(from: u64) -> Self {
        Self { from, then: None, is_owner: false }
    }
}

/// The differences for this node.
#[derive(Default)]
pub(super) struct TableDiff {
    pub(super) arriving: Vec<(SlotKey, SlotSource)>,
    pub(super) leaving: HashMap<SlotKey, u64>,
    /// Slots of dead owners that this node takes over as their backup.
    pub(super) taken: HashSet<SlotKey>,
    /// Slots whose backup this node becomes, and the nodes that have replicas.
    pub(super) filling: Vec<(SlotKey, u64)>,
    /// Slots of dead owners. Their sockets must attach again.
    pub(super) lost: HashSet<SlotKey>,
    /// Slots whose owner and backup died. Nothing of them is left.
    pub(super) gone: HashSet<SlotKey>,
    pub(super) dead: HashSet<u64>,
    alive: HashSet<u64>,
    owned: HashSet<SlotKey>,
}

impl TableDiff {
    pub(super) fn between(old: &Table, new: &Table, me: u64) -> Self {
        let members = |table: &Table| -> HashSet<u64> {
            let is_there = |member: &&Member| member.state != State::Down;
            table.view().members.iter().filter(is_there).map(|member| member.incarnation.0).collect()
        };
        let alive = members(new);
        // If this node itself was removed, [`muster_cluster::Liveness`] reports it.
        let dead = members(old).into_iter().filter(|node| *node != me && !alive.contains(node)).collect();
        let mut difference = Self { alive, dead, ..Self::default() };
        for role in Role::ALL {
            for slot in 0..SLOTS {
                difference.look_at((role, slot), [old, new], me);
            }
        }
        difference
    }

    fn look_at(&mut self, place: SlotKey, tables: [&Table; 2], me: u64) {
        let (role, slot) = (place.0, Slot(place.1));
        let node = |member: Option<&Member>| member.map(|member| member.incarnation.0);
        let [before, after] = tables.map(|table| node(table.owner(role, slot)));
        let [had_copies, has_copies] = tables.map(|table| node(table.backup(role, slot)));
        if after == Some(me) {
            self.owned.insert(place);
        }
        let Some(before) = before else { return };
        let is_other = |node: &u64| *node != me && self.alive.contains(node);
        let keeper = had_copies.filter(is_other);
        if has_copies == Some(me) && (had_copies != Some(me) || after != Some(before)) {
            // An owner that leaves has the newest state. If the owner stays, its previous backup has replicas.
            let from = if after == Some(before) { keeper } else { Some(before).filter(is_other).or(keeper) };
            self.filling.extend(from.map(|from| (place, from)));
        }
        if after == Some(before) {
            return;
        }
        if !self.alive.contains(&before) {
            self.lost.insert(place);
            if !had_copies.is_some_and(|keeper| self.alive.contains(&keeper)) {
                self.gone.insert(place);
            }
            if after == Some(me) {
                match keeper {
                    Some(from) => self.arriving.push((place, SlotSource::replica_holder(from))),
                    None => drop(self.taken.insert(place)),
                }
            }
        } else if after == Some(me) {
            self.arriving.push((place, SlotSource::owner(before, keeper)));
        } else if let (true, Some(after)) = (before == me, after) {
            self.leaving.insert(place, after);
        }
    }

    /// Whether that node is a member.
    pub(super) fn is_alive(&self, node: u64) -> bool {
        self.alive.contains(&node)
    }

    /// Whether this node takes over a slot from that owner.
    pub(super) fn inherits(&self, role: Role, of: u64, slot: u16) -> bool {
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
        assert!(joined.lost.is_empty() && joined.dead.is_empty() && joined.leaving.is_empty());
        assert!(!joined.arriving.is_empty());
        for (place, SlotSource { from, then, .. }) in &joined.arriving {
            let giver = if *from == 1 { &at_a } else { &at_b };
            assert_eq!(giver.leaving.get(place), Some(&3));
            assert_eq!(*then, Some(3 - from), "its backup has copies if it dies on the way");
        }
        assert_eq!(joined.arriving.len(), at_a.leaving.len() + at_b.leaving.len());
    }

    #[test]
    fn a_node_that_dies_loses_its_slots_and_nothing_is_awaited() {
        let old = table(1, &[("a", 1, State::Up), ("b", 2, State::Up)]);
        let new = table(2, &[("a", 1, State::Up), ("b", 2, State::Down)]);
        let difference = TableDiff::between(&old, &new, 1);
        assert_eq!(difference.dead, HashSet::from_iter([2]));
        assert!(difference.arriving.is_empty() && difference.leaving.is_empty());
        assert!(!difference.lost.is_empty());
    }

    #[test]
    fn a_node_that_comes_back_under_its_name_was_dead_in_between() {
        let old = table(1, &[("a", 1, State::Up), ("b", 2, State::Up)]);
        let new = table(2, &[("a", 1, State::Up), ("b", 9, State::Joining)]);
        let difference = TableDiff::between(&old, &new, 1);
        assert_eq!(difference.dead, HashSet::from_iter([2]));
        assert!(!difference.lost.is_empty());
    }

    #[test]
    fn a_new_backup_knows_which_node_has_the_replicas() {
        let old = table(1, &[("a", 1, State::Up), ("b", 2, State::Up)]);
        let new = table(2, &[("a", 1, State::Up), ("b", 2, State::Up), ("c", 3, State::Up)]);
        let joined = TableDiff::between(&old, &new, 3);
        assert!(!joined.filling.is_empty());
        for (place, from) in &joined.filling {
            let owner = |table: &Table| table.owner(place.0, Slot(place.1)).unwrap().incarnation.0;
            assert_eq!(owner(&old), owner(&new), "it is new, and so the second");
            assert_eq!(*from, 3 - owner(&new), "the one who was the backup");
        }
    }

    #[test]
    fn copies_outlive_an_owner_that_dies_as_another_joins() {
        let old = table(1, &[("a", 1, State::Up), ("b", 2, State::Up)]);
        let new = table(2, &[("a", 1, State::Up), ("b", 2, State::Down), ("c", 3, State::Up)]);
        let joined = TableDiff::between(&old, &new, 3);
        assert!(!joined.lost.is_empty() && joined.gone.is_empty());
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
        assert!(leaving.lost.is_empty() && leaving.dead.is_empty());
    }
}
