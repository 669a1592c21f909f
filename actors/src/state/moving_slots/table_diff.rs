//! The differences between two tables, as one node needs them.
//!
//! A routing table names the owner and the backup node of each slot, for sessions and for rooms.
//! When a node applies a new table, it starts its handovers and failovers from this comparison.
//!
//! A node is *alive* if the new view lists it in any state other than down. Only members that are
//! up own slots in a table, but a draining member still hands over those that it had.

use std::collections::BTreeSet;

use muster_cluster::map::HashSet;
use muster_cluster::{Incarnation, Member, Role, RoutingTable, Slot, State};

use super::SlotKey;

/// A slot that this node owns by the new table, and not by the old one.
pub(crate) struct GainedSlot {
    pub(crate) slot_key: SlotKey,
    /// The owner by the old table.
    pub(crate) previous_owner: Option<Incarnation>,
    /// The backup node by the old table.
    pub(crate) previous_backup: Option<Incarnation>,
}

/// The differences for this node.
#[derive(Default)]
pub(crate) struct TableDiff {
    pub(crate) gained: Vec<GainedSlot>,
    /// The slots that this node hands over, each with its next owner.
    pub(crate) leaving: Vec<(SlotKey, Incarnation)>,
    /// The slots that any live node hands over, each with that node.
    pub(crate) moved: Vec<(SlotKey, Incarnation)>,
    /// Slots of dead owners. Their sockets must attach again.
    pub(crate) owner_died: Vec<SlotKey>,
    /// Slots whose owner and backup node died, or that no node can take over.
    /// Nothing of them is left.
    pub(crate) state_lost: HashSet<SlotKey>,
    pub(crate) dead: HashSet<Incarnation>,
    alive: BTreeSet<Incarnation>,
}

impl TableDiff {
    /// Compares two tables for the node `me`.
    pub(crate) fn between(old: &RoutingTable, new: &RoutingTable, me: Incarnation) -> Self {
        let members = |table: &RoutingTable| -> BTreeSet<Incarnation> {
            let is_there = |member: &&Member| member.state != State::Down;
            table
                .view()
                .members
                .iter()
                .filter(is_there)
                .map(|member| member.incarnation)
                .collect()
        };

        let alive = members(new);
        // If this node itself was removed, [`muster_cluster::Liveness`] reports it.
        let dead = members(old)
            .into_iter()
            .filter(|node| *node != me && !alive.contains(node))
            .collect();

        let mut diff = Self {
            alive,
            dead,
            ..Self::default()
        };

        for role in Role::ALL {
            for slot in Slot::all() {
                diff.compare_slot((role, slot), old, new, me);
            }
        }

        diff
    }

    /// Adds a slot whose owner has changed to the lists that it concerns.
    fn compare_slot(
        &mut self,
        slot_key: SlotKey,
        old: &RoutingTable,
        new: &RoutingTable,
        me: Incarnation,
    ) {
        let (role, slot) = slot_key;
        let node = |member: Option<&Member>| member.map(|member| member.incarnation);
        let previous_owner = node(old.owner(role, slot));
        let owner = node(new.owner(role, slot));
        if owner == previous_owner {
            return;
        }

        let previous_backup = node(old.backup(role, slot));
        if owner == Some(me) {
            self.gained.push(GainedSlot {
                slot_key,
                previous_owner,
                previous_backup,
            });
        }

        let Some(previous_owner) = previous_owner else {
            return;
        };
        if !self.is_alive(previous_owner) {
            // A draining owner stores its entities before it leaves.
            let was_up = old
                .owner(role, slot)
                .is_some_and(|member| member.state == State::Up);
            self.owner_died.push(slot_key);

            // With a backup node, the state is lost if that node has died too. Without one, it
            // counts as lost here only if the slot gets no new owner.
            let is_lost =
                previous_backup.map_or(was_up && owner.is_none(), |node| !self.is_alive(node));
            if is_lost {
                self.state_lost.insert(slot_key);
            }
        } else if let Some(owner) = owner {
            self.moved.push((slot_key, previous_owner));
            if previous_owner == me {
                self.leaving.push((slot_key, owner));
            }
        }
    }

    /// Whether that node is a member.
    pub(crate) fn is_alive(&self, node: Incarnation) -> bool {
        self.alive.contains(&node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::table;

    #[test]
    fn a_node_that_joins_gets_its_slots_from_their_previous_owners() {
        let old = table(1, &[("a", 1, State::Up), ("b", 2, State::Up)]);
        let new = table(
            2,
            &[
                ("a", 1, State::Up),
                ("b", 2, State::Up),
                ("c", 3, State::Up),
            ],
        );
        let joined = TableDiff::between(&old, &new, Incarnation(3));
        let at_a = TableDiff::between(&old, &new, Incarnation(1));
        let at_b = TableDiff::between(&old, &new, Incarnation(2));
        assert!(
            joined.owner_died.is_empty() && joined.dead.is_empty() && joined.leaving.is_empty()
        );
        assert!(!joined.gained.is_empty());

        let given = [at_a, at_b].map(|diff| HashSet::from_iter(diff.leaving));
        for GainedSlot {
            slot_key,
            previous_owner,
            previous_backup,
        } in &joined.gained
        {
            let from = previous_owner.unwrap();
            assert!(given[from.0 as usize - 1].contains(&(*slot_key, Incarnation(3))));
            assert_eq!(*previous_backup, Some(Incarnation(3 - from.0)));
        }
        assert_eq!(joined.gained.len(), given[0].len() + given[1].len());
    }

    #[test]
    fn a_node_that_dies_loses_its_slots_without_a_handover() {
        let old = table(1, &[("a", 1, State::Up), ("b", 2, State::Up)]);
        let new = table(2, &[("a", 1, State::Up), ("b", 2, State::Down)]);
        let diff = TableDiff::between(&old, &new, Incarnation(1));
        assert_eq!(diff.dead, HashSet::from_iter([Incarnation(2)]));
        assert!(diff.moved.is_empty() && diff.leaving.is_empty());
        assert!(!diff.owner_died.is_empty());
    }

    #[test]
    fn a_node_that_comes_back_under_its_name_was_dead_in_between() {
        let old = table(1, &[("a", 1, State::Up), ("b", 2, State::Up)]);
        let new = table(2, &[("a", 1, State::Up), ("b", 9, State::Joining)]);
        let diff = TableDiff::between(&old, &new, Incarnation(1));
        assert_eq!(diff.dead, HashSet::from_iter([Incarnation(2)]));
        assert!(!diff.owner_died.is_empty());
    }

    #[test]
    fn copies_outlive_an_owner_that_dies_as_another_joins() {
        let old = table(1, &[("a", 1, State::Up), ("b", 2, State::Up)]);
        let new = table(
            2,
            &[
                ("a", 1, State::Up),
                ("b", 2, State::Down),
                ("c", 3, State::Up),
            ],
        );
        let joined = TableDiff::between(&old, &new, Incarnation(3));
        assert!(!joined.owner_died.is_empty() && joined.state_lost.is_empty());
    }

    #[test]
    fn a_draining_node_gives_everything_away() {
        let old = table(1, &[("a", 1, State::Up), ("b", 2, State::Up)]);
        let new = table(2, &[("a", 1, State::Up), ("b", 2, State::Draining)]);
        let leaving = TableDiff::between(&old, &new, Incarnation(2));
        assert_eq!(
            leaving.leaving.len(),
            TableDiff::between(&old, &new, Incarnation(1)).gained.len()
        );
        assert!(leaving.leaving.iter().all(|(_, to)| *to == Incarnation(1)));
        assert!(leaving.owner_died.is_empty() && leaving.dead.is_empty());
    }
}
