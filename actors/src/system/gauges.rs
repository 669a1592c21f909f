//! The gauges of the actors.

use metrics::gauge;
use muster_cluster::Load;
use muster_proto::session::Session;

use crate::context::NodeContext;

/// Sets the gauges.
#[allow(clippy::cast_precision_loss)] // gauges are floating point
pub(super) fn set(context: &NodeContext, load: Load) {
    gauge!("muster_connections").set(load.connections as f64);
    gauge!("muster_accounts").set(context.kinds.of::<Session>().count() as f64);
    gauge!("muster_sessions").set(load.sessions as f64);
    gauge!("muster_sleeping_devices").set(context.kinds.of::<Session>().sleeping_devices() as f64);
    gauge!("muster_rooms").set(load.rooms as f64);
    let groups = context.group_reloads.totals();
    gauge!("muster_groups").set(groups.groups as f64);
    gauge!("muster_groups_oversized").set(groups.oversized as f64);
    gauge!("muster_group_memberships").set(groups.memberships as f64);
    let mut replicas = 0;
    for registry in context.kinds.iter() {
        gauge!("muster_entities", "kind" => registry.kind.name).set(registry.count() as f64);
        replicas += registry.replicas.count();
    }
    gauge!("muster_copies").set(replicas as f64);
    gauge!("muster_deliveries_unconfirmed").set(context.deliveries.count() as f64);
    gauge!("muster_under_replicated_slots").set(load.lacking as f64);
    gauge!("muster_slots_arriving").set(context.handovers.arriving_count() as f64);
    gauge!("muster_slots_leaving").set(context.handovers.leaving_count() as f64);
    gauge!("muster_logins_waiting").set(context.overload.login_admission.waiting() as f64);
    gauge!("muster_epoch").set(context.membership.epoch() as f64);
}
