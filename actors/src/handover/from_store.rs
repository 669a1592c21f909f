//! Slots whose entities can be in the store, because their last owner has stopped
//! without a successor.
//!
//! Such a slot waits like one in a handover, until this node has restored its snapshots. So no
//! newer work precedes a snapshot. The first slots of a node of a site wait in the same way, until
//! it has read the changes that it has missed while joining.

use std::sync::atomic::Ordering;

use muster_cluster::{Member, Role, RoutingTable, Slot, State};

use crate::context::NodeContext;

/// Whether members own slots that no other member can take. These members can store their
/// entities at any time.
pub(crate) fn has_draining_owner(table: &RoutingTable) -> bool {
    // A draining member owns slots only if no member of its role is up, so one slot stands for all.
    let is_draining = |role| {
        table
            .owner(role, Slot(0))
            .is_some_and(|owner| owner.state == State::Draining)
    };
    Role::ALL.into_iter().any(is_draining)
}

/// Returns whether the slots that this table gives to this node must wait for the store.
///
/// Called for each new table. If they must wait, this also makes the node look for snapshots until
/// the store has none.
pub(super) fn expect(context: &NodeContext, old: &RoutingTable, new: &RoutingTable) -> bool {
    let stops = &context.lifecycle.stops;
    let was_active = old
        .member_of(context.membership.me())
        .is_some_and(Member::is_active);
    // A node that was still joining has missed the changes to the records about sites.
    if !was_active && context.options.sites.is_enabled() {
        stops.lacks_site_changes.store(true, Ordering::Release);
    }

    // The task that restores snapshots clears both flags: the first when it has read the changes,
    // and the second when the store has no snapshots.
    let is_expected = has_draining_owner(new)
        || stops.lacks_site_changes.load(Ordering::Acquire)
        || stops.expects_snapshots.load(Ordering::Acquire);
    if is_expected {
        stops.expect_snapshots();
    }
    is_expected
}
