//! The table of owners by which this node acts, and the place of this node in it. Nodes are named
//! by their [incarnations](muster_cluster::Incarnation).
//!
//! Each slot has an owner for each [role](muster_cluster::Role).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::ArcSwap;
use muster_cluster::{Epoch, Incarnation, Member, Role, RoutingTable, Slot, State};

/// The members of the cluster and their slots, as this node has applied them.
pub struct Membership {
    table: ArcSwap<RoutingTable>,
    /// See [`Membership::is_alone`].
    alone: AtomicBool,
    me: AtomicU64,
}

impl Default for Membership {
    fn default() -> Self {
        Self {
            table: ArcSwap::default(),
            alone: AtomicBool::new(true),
            me: AtomicU64::new(0),
        }
    }
}

/// The slot whose owner does the background work for a name, such as that of a domain.
pub fn slot_of_name(name: &str) -> (Role, Slot) {
    (Role::Sessions, Slot::of(name.as_bytes()))
}

/// The members of a table that are up or draining, without the node `me`.
pub fn active_others(table: &RoutingTable, me: Incarnation) -> Vec<Incarnation> {
    let active = table
        .view()
        .members
        .iter()
        .filter(|member| member.is_active());
    active
        .map(|member| member.incarnation)
        .filter(|node| *node != me)
        .collect()
}

impl Membership {
    /// This node's incarnation.
    pub fn me(&self) -> Incarnation {
        Incarnation(self.me.load(Ordering::Acquire))
    }

    /// Sets the incarnation after the node has joined again.
    pub fn set_me(&self, incarnation: Incarnation) {
        self.me.store(incarnation.0, Ordering::Release);
    }

    /// The current table of owners.
    pub fn table(&self) -> Arc<RoutingTable> {
        self.table.load_full()
    }

    /// Replaces the table of owners.
    pub fn set_table(&self, table: Arc<RoutingTable>) {
        let others = |member: &Member| member.incarnation != self.me();
        self.alone
            .store(!table.view().members.iter().any(others), Ordering::Release);
        self.table.store(table);
    }

    /// Whether this node is the only member, including members that are down. Then no replica is
    /// needed, and no message can arrive twice.
    pub fn is_alone(&self) -> bool {
        self.alone.load(Ordering::Acquire)
    }

    /// Whether `table` is still the current table.
    pub fn is_current_table(&self, table: &Arc<RoutingTable>) -> bool {
        Arc::ptr_eq(table, &self.table.load())
    }

    /// The epoch of the current table.
    pub fn epoch(&self) -> Epoch {
        self.table.load().epoch()
    }

    /// The node that keeps the replicas of a slot that this node owns, if there is one.
    pub fn backup(&self, role: Role, slot: Slot) -> Option<Incarnation> {
        if self.is_alone() {
            return None;
        }

        let backup = self
            .table
            .load()
            .backup(role, slot)
            .map(|member| member.incarnation);
        backup.filter(|backup| *backup != self.me())
    }

    /// Whether this node owns a slot by its current table.
    pub fn owns(&self, role: Role, slot: Slot) -> bool {
        self.table()
            .owner(role, slot)
            .is_some_and(|owner| owner.incarnation == self.me())
    }

    /// The node that does the background work for a name.
    pub fn owner_of_name(&self, name: &str) -> Option<Incarnation> {
        let (role, slot) = slot_of_name(name);
        self.table
            .load()
            .owner(role, slot)
            .map(|owner| owner.incarnation)
    }

    /// The same for one partition of that work. The partitions go round-robin to the nodes,
    /// beginning at the owner of the name.
    ///
    /// With a hash for each of a few partitions, one node could keep half of them while
    /// the cluster grows.
    ///
    /// Only members that are up, have the role for sessions and have a weight above zero take part.
    /// `None`: the name has no owner among them.
    pub fn owner_of_partition(&self, name: &str, partition: u8) -> Option<Incarnation> {
        let table = self.table.load();
        let (role, slot) = slot_of_name(name);
        let owner = table.owner(role, slot)?;

        let is_eligible =
            |it: &&Member| it.state == State::Up && it.roles.contains(role.flag()) && it.can_own();
        let nodes = table.view().members.iter().filter(is_eligible);
        let first = nodes.clone().position(|it| it.node == owner.node)?;

        nodes
            .cycle()
            .nth(first + usize::from(partition))
            .map(|it| it.incarnation)
    }

    /// The other members that are up or draining.
    pub fn active_others(&self) -> Vec<Incarnation> {
        active_others(&self.table.load(), self.me())
    }

    /// The other members that are not down.
    pub fn others(&self) -> Vec<Incarnation> {
        let is_there =
            |member: &&Member| member.state != State::Down && member.incarnation != self.me();
        self.table()
            .view()
            .members
            .iter()
            .filter(is_there)
            .map(|member| member.incarnation)
            .collect()
    }

    /// Whether that node is *dead*: the current table lists it as down, or no longer lists it.
    pub fn is_dead(&self, node: Incarnation) -> bool {
        self.table()
            .member_of(node)
            .is_none_or(|member| member.state == State::Down)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    #[test]
    fn the_nodes_that_are_up_share_the_partitions_of_each_name_evenly() {
        let membership = Membership::default();
        let mut members = vec![
            ("a", 1, State::Down),
            ("b", 2, State::Draining),
            ("c", 3, State::Joining),
        ];
        for (node, incarnation) in ["d", "e", "f", "g", "h", "i", "j", "k", "l"]
            .into_iter()
            .zip(4..)
        {
            members.push((node, incarnation, State::Up));
            membership.set_table(testing::table(incarnation, &members).into());
            for name in ["w", "app", "journal"] {
                let owners = Vec::from_iter(
                    (0..8).map(|it| membership.owner_of_partition(name, it).unwrap()),
                );
                let counts = owners
                    .iter()
                    .map(|owner| owners.iter().filter(|it| *it == owner).count());
                assert_eq!(
                    counts.max(),
                    Some(8_usize.div_ceil(members.len() - 3)),
                    "{owners:?}"
                );
                assert!(
                    owners.iter().all(|owner| *owner > Incarnation(3)),
                    "{owners:?}"
                );
            }
        }
    }
}
