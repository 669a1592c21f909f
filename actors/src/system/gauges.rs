//! The gauges of the actors.

use muster_cluster::Load;
use muster_proto::session::Session;

use crate::context::NodeContext;

muster_metrics::declare! {
    Gauge muster_connections(): "Client connections of this node.";
    Gauge muster_sessions():
        "Client sessions of the accounts whose owner is this node, including those that wait to be resumed.";
    Gauge muster_sleeping_devices():
        "Devices that stay in their rooms without a session, of the accounts whose owner is this node.";
    Gauge muster_entities(kind): "Entities whose owner is this node, by kind.";
    Gauge muster_rooms(): "Rooms in use whose owner is this node.";
    Gauge muster_groups_oversized(): "Shared groups that share no contacts because they have too many members.";
    Gauge muster_replicas(): "Replicas of sessions and rooms that this node keeps for other nodes.";
    Gauge muster_deliveries_unconfirmed(): "Deliveries to other nodes that are not confirmed to be safe there.";
    Gauge muster_under_replicated_slots():
        "Slots of this node with a session or room whose replica is lost and not rebuilt yet.";
    Gauge muster_slots_arriving(): "Slots that are moving to this node.";
    Gauge muster_slots_leaving(): "Slots that are moving from this node.";
    Gauge muster_epoch(): "Epoch of the view that this node has applied.";
    Gauge muster_load():
        "The used share of this node's CPU time, plus the seconds that work waits. Below 1, the rest is headroom.";
    Gauge muster_users_delay_seconds():
        "How long the work of users waits at this node, at its busier peers, or for the store. Backups slow down with it.";
    Gauge muster_logins_waiting(): "Logins that wait for their admission or for a busy cluster, without networks that rarely log in.";
}

/// Sets the gauges.
#[allow(clippy::cast_precision_loss)] // gauges are floating point
pub(super) fn set(context: &NodeContext, load: Load) {
    muster_connections().set(load.connections as f64);
    muster_sessions().set(load.sessions as f64);
    muster_sleeping_devices().set(context.kinds.of::<Session>().sleeping_devices() as f64);
    muster_rooms().set(load.rooms as f64);
    muster_groups_oversized().set(context.group_reloads.oversized() as f64);

    let mut replicas = 0;
    for registry in context.kinds.iter() {
        muster_entities(registry.kind.name).set(registry.count() as f64);
        replicas += registry.replicas.count();
    }
    muster_replicas().set(replicas as f64);

    muster_deliveries_unconfirmed().set(context.deliveries.count() as f64);
    muster_under_replicated_slots().set(load.lacking as f64);
    muster_slots_arriving().set(context.handovers.arriving_count() as f64);
    muster_slots_leaving().set(context.handovers.leaving_count() as f64);
    muster_logins_waiting().set(load.waiting_logins as f64);
    muster_load().set(load.level());
    muster_users_delay_seconds().set(
        context
            .overload
            .users_delay(&*context.storage)
            .as_secs_f64(),
    );
    muster_epoch().set(context.membership.epoch().0 as f64);
}
