//! The metrics of this crate, with their descriptions.

use std::sync::LazyLock;

use metrics::{Counter, Unit, counter, describe_counter, describe_gauge, gauge};
use muster_cluster::Load;
use muster_proto::BareJid;
use muster_proto::machine::{BudgetExcess, ExpiredEntries};
use muster_proto::session::Session;
use muster_proto::stanza::Kind;

use crate::context::NodeContext;

/// Registers the description of each metric.
pub fn describe() {
    crate::storage::measured::describe();
    crate::federation::peer_metrics::describe();
    crate::push_failures::describe();
    describe_gauge!("muster_connections", Unit::Count, "Client connections of this node.");
    describe_gauge!("muster_accounts", Unit::Count, "Accounts in use whose owner is this node.");
    describe_gauge!(
        "muster_sessions",
        Unit::Count,
        "Client sessions of the accounts whose owner is this node, including those that wait to be resumed."
    );
    describe_gauge!(
        "muster_sleeping_devices",
        Unit::Count,
        "Devices that stay in their rooms without a session, of the accounts whose owner is this node."
    );
    describe_gauge!("muster_entities", Unit::Count, "Entities whose owner is this node, by kind.");
    describe_gauge!("muster_rooms", Unit::Count, "Rooms in use whose owner is this node.");
    describe_gauge!(
        "muster_copies",
        Unit::Count,
        "Replicas of sessions and rooms that this node keeps for other nodes."
    );
    describe_counter!(
        "muster_copies_failed_total",
        Unit::Count,
        "Replicas that could not be sent; the entity has no replica until its next change."
    );
    describe_gauge!(
        "muster_deliveries_unconfirmed",
        Unit::Count,
        "Deliveries to other nodes that are not confirmed to be safe there."
    );
    describe_counter!(
        "muster_deliveries_known_total",
        Unit::Count,
        "Duplicate deliveries that were dropped after a failover."
    );
    describe_gauge!(
        "muster_under_replicated_slots",
        Unit::Count,
        "Slots of this node with a session or room whose replica is lost and not rebuilt yet."
    );
    describe_gauge!("muster_slots_arriving", Unit::Count, "Slots that are moving to this node.");
    describe_gauge!("muster_slots_leaving", Unit::Count, "Slots that are moving from this node.");
    describe_gauge!("muster_epoch", Unit::Count, "Epoch of the view that this node has applied.");
    describe_counter!(
        "muster_stanzas_total",
        Unit::Count,
        "Stanzas that clients of this node sent, by kind."
    );
    describe_log_ins();
    describe_counter!(
        "muster_read_waits_total",
        Unit::Count,
        "Times that a connection was not read at once, by reason (see docs/operations.md)."
    );
    describe_counter!(
        "muster_rooms_delayed_total",
        Unit::Count,
        "Times that a room delayed its input because links were congested."
    );
    describe_counter!(
        "muster_bursts_slowed_total",
        Unit::Count,
        "Times that bursts of clients and busy rooms were slowed down, because a node had a backlog."
    );
    describe_limits();
}

/// Registers the metrics of refused requests and of faults.
fn describe_limits() {
    describe_counter!(
        "muster_over_budget_total",
        Unit::Count,
        "Stanzas of accounts over a rate limit, by its setting and whether they were delayed or refused."
    );
    describe_counter!(
        "muster_archive_removed_total",
        Unit::Count,
        "Messages removed from archives that exceeded a limit."
    );
    describe_counter!(
        "muster_archive_removed_bytes_total",
        Unit::Bytes,
        "Bytes removed from archives that exceeded a limit."
    );
    describe_counter!(
        "muster_stanzas_over_limit_total",
        Unit::Count,
        "Stanzas refused for their size, depth or expansion, by direction."
    );
    describe_counter!(
        "muster_slow_clients_total",
        Unit::Count,
        "Clients disconnected because they did not read."
    );
    describe_counter!(
        "muster_refused_total",
        Unit::Count,
        "Stanzas refused because their owner could not take them, by condition."
    );
    describe_counter!("muster_dropped_total", Unit::Count, "Items dropped on purpose, by kind.");
    describe_counter!(
        "muster_poison_refused_total",
        Unit::Count,
        "Possible poison messages that were refused, by reason."
    );
    describe_counter!(
        "muster_panics_total",
        Unit::Count,
        "Steps that panicked: each is a bug; please report it."
    );
}

/// Registers the metrics of logins.
fn describe_log_ins() {
    describe_counter!("muster_logins_total", Unit::Count, "Successful logins.");
    describe_counter!("muster_login_failures_total", Unit::Count, "Failed logins.");
    describe_counter!(
        "muster_logins_throttled_total",
        Unit::Count,
        "Logins refused by the rate limit for failed logins."
    );
    describe_counter!(
        "muster_connections_refused_total",
        Unit::Count,
        "Connections refused because their address has too many."
    );
    describe_counter!(
        "muster_registrations_total",
        Unit::Count,
        "Accounts created by in-band registration (XEP-0077)."
    );
    describe_counter!(
        "muster_registrations_refused_total",
        Unit::Count,
        "Registrations refused because their address has created too many accounts."
    );
    describe_counter!("muster_tls_failures_total", Unit::Count, "TLS handshakes with clients that failed.");
    describe_gauge!("muster_logins_waiting", Unit::Count, "Logins that wait in the queue.");
    describe_counter!(
        "muster_logins_refused_total",
        Unit::Count,
        "Logins refused because the queue was full."
    );
    describe_counter!(
        "muster_keys_recalled_total",
        Unit::Count,
        "Logins checked with cached keys because the store was unavailable."
    );
}

/// A client sent a stanza.
pub fn stanza(kind: Kind) {
    // The counters are looked up once, because a look-up costs more than the count.
    static COUNTERS: LazyLock<[Counter; 3]> = LazyLock::new(|| {
        ["message", "presence", "iq"].map(|kind| counter!("muster_stanzas_total", "kind" => kind))
    });
    let index = match kind {
        Kind::Message(_) => 0,
        Kind::Presence(_) => 1,
        Kind::Iq(_) => 2,
    };
    COUNTERS[index].increment(1);
}

/// An account is over one of its budgets.
pub fn over_budget(context: &NodeContext, excess: &BudgetExcess) {
    if excess.account.node().is_none() {
        return crate::federation::peer_metrics::limited(excess);
    }
    let what = if excess.is_refused { "refused" } else { "delayed" };
    counter!("muster_over_budget_total", "limit" => excess.limit, "what" => what).increment(1);
    if excess.is_logged {
        let (jid, limit) = (context.redacted(&excess.account), excess.limit);
        tracing::info!(%jid, limit, "an account exceeds a rate limit; its stanzas are refused for a while");
    }
}

/// An archive has lost entries because of its limits.
pub fn archive_expired(context: &NodeContext, expired: &ExpiredEntries) {
    let (messages, bytes) = (expired.size.entries, expired.size.bytes);
    counter!("muster_archive_removed_total").increment(messages);
    counter!("muster_archive_removed_bytes_total").increment(bytes);
    let Ok(jid) = BareJid::new(&expired.archive.owner) else { return };
    let jid = context.redacted(&jid);
    match expired.is_first_time {
        true => {
            tracing::info!(%jid, messages, bytes, "an archive has reached a limit; from now on it loses its oldest messages")
        }
        false => tracing::debug!(%jid, messages, bytes, "an archive has lost its oldest messages"),
    }
}

/// A connection was refused.
pub fn connection_refused() {
    counter!("muster_connections_refused_total").increment(1);
}

/// Sets the gauges.
#[allow(clippy::cast_precision_loss)] // gauges are floating point
pub fn gauges(context: &NodeContext, load: Load) {
    gauge!("muster_connections").set(load.connections as f64);
    gauge!("muster_accounts").set(context.kinds.of::<Session>().count() as f64);
    gauge!("muster_sessions").set(load.sessions as f64);
    gauge!("muster_sleeping_devices").set(context.kinds.of::<Session>().sleeping_devices() as f64);
    gauge!("muster_rooms").set(load.rooms as f64);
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
    gauge!("muster_logins_waiting").set(context.login_admission.waiting() as f64);
    gauge!("muster_epoch").set(context.epoch() as f64);
}
