//! Slots whose entities can be in the store, because their last owner has stopped without a successor.
//!
//! Such a slot waits like one in a handover, until this node has restored its snapshots. So no newer work precedes a snapshot.

use std::sync::atomic::Ordering;

use muster_cluster::{Member, Role, RoutingTable, Slot, State};

use crate::context::NodeContext;
use crate::state::moving_slots::arrival::Arrival;
use crate::state::moving_slots::table_diff::TableDiff;

/// The state of the members that own the slots of a role. A draining member owns slots only if no member is up.
fn state_of_owners(table: &RoutingTable, role: Role) -> Option<State> {
    table.owner(role, Slot::of(&[])).map(|owner| owner.state)
}

/// Whether members own slots that no other member can take. These members can store their entities at any time.
pub(crate) fn has_draining_owner(table: &RoutingTable) -> bool {
    Role::ALL.into_iter().any(|role| state_of_owners(table, role) == Some(State::Draining))
}

/// Lets the new slots of this node wait, if the store can have snapshots.
pub(super) fn expect(context: &NodeContext, [old, new]: [&RoutingTable; 2], diff: &mut TableDiff) {
    let (stops, me) = (&context.lifecycle.stops, context.membership.me());
    if !has_draining_owner(new) && !stops.expects_snapshots.load(Ordering::Acquire) {
        return;
    }
    stops.expect_snapshots();
    let is_me = |owner: Option<&Member>| owner.is_some_and(|owner| owner.incarnation.0 == me);
    let mut arriving = context.handovers.arriving.lock();
    for role in Role::ALL {
        let may_be_stored = state_of_owners(old, role) == Some(State::Draining);
        for slot in Slot::all() {
            // The new owner reports the loss, when it knows which entities are in the store.
            let may_lack_state = may_be_stored && diff.state_lost.remove(&(role, slot.0));
            if is_me(new.owner(role, slot)) && !is_me(old.owner(role, slot)) {
                let arrival = arriving
                    .entry((role, slot.0))
                    .or_insert_with(|| Arrival::without_source(me, new.epoch()));
                arrival.needs_snapshots = true;
                arrival.may_lack_state |= may_lack_state;
            }
        }
    }
    context.handovers.arriving_count.store(arriving.len(), Ordering::Release);
}
