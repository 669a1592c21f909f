//! Slots whose entities can be in the store, because their last owner has stopped without a successor.
//!
//! Such a slot waits like one in a handover, until this node has restored its snapshots. So no newer work precedes a snapshot.

use std::sync::atomic::Ordering;

use muster_cluster::{Role, RoutingTable, Slot, State};

use crate::context::NodeContext;

/// Whether members own slots that no other member can take. These members can store their entities at any time.
pub(crate) fn has_draining_owner(table: &RoutingTable) -> bool {
    // A draining member owns slots only if no member of its role is up, so one slot stands for all.
    let is_draining = |role| table.owner(role, Slot(0)).is_some_and(|owner| owner.state == State::Draining);
    Role::ALL.into_iter().any(is_draining)
}

/// Returns whether the slots that this table gives to this node must wait for their snapshots.
pub(super) fn expect(context: &NodeContext, new: &RoutingTable) -> bool {
    let stops = &context.lifecycle.stops;
    let is_expected = has_draining_owner(new) || stops.expects_snapshots.load(Ordering::Acquire);
    if is_expected {
        stops.expect_snapshots();
    }
    is_expected
}
