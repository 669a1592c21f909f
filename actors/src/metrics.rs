//! The metrics of this crate, with their descriptions.

use std::sync::LazyLock;

use metrics::{Counter, Unit, counter, describe_counter, describe_gauge};
use muster_proto::stanza::Kind;

/// The name and the description of each gauge.
#[rustfmt::skip]
const GAUGES: &[(&str, &str)] = &[
    ("muster_connections", "Client connections of this node."),
    ("muster_accounts", "Accounts in use whose owner is this node."),
    ("muster_sessions", "Client sessions of the accounts whose owner is this node, including those that wait to be resumed."),
    ("muster_sleeping_devices", "Devices that stay in their rooms without a session, of the accounts whose owner is this node."),
    ("muster_entities", "Entities whose owner is this node, by kind."),
    ("muster_rooms", "Rooms in use whose owner is this node."),
    ("muster_groups", "Shared groups that this node knows."),
    ("muster_groups_oversized", "Shared groups that share no contacts because they have too many members."),
    ("muster_group_memberships", "The sum of the members of the shared groups that this node knows."),
    ("muster_copies", "Replicas of sessions and rooms that this node keeps for other nodes."),
    ("muster_deliveries_unconfirmed", "Deliveries to other nodes that are not confirmed to be safe there."),
    ("muster_under_replicated_slots", "Slots of this node with a session or room whose replica is lost and not rebuilt yet."),
    ("muster_slots_arriving", "Slots that are moving to this node."),
    ("muster_slots_leaving", "Slots that are moving from this node."),
    ("muster_epoch", "Epoch of the view that this node has applied."),
    ("muster_logins_waiting", "Logins that wait in the queue."),
];

/// The name and the description of each counter.
#[rustfmt::skip]
const COUNTERS: &[(&str, &str)] = &[
    ("muster_copies_failed_total", "Replicas that could not be sent; the entity has no replica until its next change."),
    ("muster_deliveries_known_total", "Duplicate deliveries that were dropped after a failover."),
    ("muster_stanzas_total", "Stanzas that clients of this node sent, by kind."),
    ("muster_read_waits_total", "Times that a connection was not read at once, by reason (see docs/operations.md)."),
    ("muster_rooms_delayed_total", "Times that a room delayed its input because links were congested."),
    ("muster_bursts_slowed_total", "Times that bursts of clients and busy rooms were slowed down, because a node had a backlog."),
    (OVER_BUDGET, "Stanzas over a rate limit, delayed or refused, by its setting or room_passwords for wrong passwords of rooms."),
    ("muster_archive_removed_total", "Messages removed from archives that exceeded a limit."),
    ("muster_archive_removed_bytes_total", "Bytes removed from archives that exceeded a limit."),
    ("muster_stanzas_over_limit_total", "Stanzas refused for their size, depth or expansion, by direction."),
    ("muster_slow_clients_total", "Clients disconnected because they did not read."),
    ("muster_refused_total", "Stanzas refused because their owner could not take them, by condition."),
    ("muster_dropped_total", "Items dropped on purpose, by kind."),
    ("muster_poison_refused_total", "Possible poison messages that were refused, by reason."),
    ("muster_panics_total", "Steps that panicked: each is a bug; please report it."),
    ("muster_logins_total", "Successful logins."),
    ("muster_resumptions_total", "Sessions that clients have resumed on this node (XEP-0198)."),
    ("muster_site_relayed_streams_total", "Streams of clients that this node has relayed to the home site of their account."),
    ("muster_resumption_failures_total", "Attempts to resume a session that no longer exists."),
    ("muster_login_failures_total", "Failed logins."),
    ("muster_logins_throttled_total", "Logins refused by the rate limit for failed logins."),
    ("muster_connections_refused_total", "Connections refused because their address has too many."),
    ("muster_registrations_total", "Accounts created by in-band registration (XEP-0077)."),
    ("muster_registrations_refused_total", "Registrations refused because their address has created too many accounts."),
    ("muster_tls_failures_total", "TLS handshakes with clients that failed."),
    ("muster_logins_refused_total", "Logins refused because the queue was full."),
    ("muster_keys_recalled_total", "Logins checked with cached keys because the store was unavailable."),
];

/// The first label of each counter that has labels, with its known values. Other values appear with their first event.
#[rustfmt::skip]
const LABELS: &[(&str, &str, &[&str])] = &[
    ("muster_stanzas_total", "kind", &STANZA_KINDS),
    ("muster_read_waits_total", "reason", &WAIT_REASONS),
    ("muster_stanzas_over_limit_total", "direction", &["in", "out"]),
    ("muster_refused_total", "condition", &["resource-constraint", "internal-server-error", "feature-not-implemented"]),
    ("muster_poison_refused_total", "reason", &["repetitions", "quarantine"]),
    ("muster_dropped_total", "what", &[
        "acting", "answer", "awaited", "backed", "confirmed", "crash_log", "delivery", "diagnostics", "fanout", "forget",
        "keys_changed", "lacking", "lost_state", "parked", "queue_state", "said", "slots_moved", "to_socket", "unreadable",
    ]),
    (OVER_BUDGET, "limit", &[
        "sent_bytes_per_minute_max", "sent_bytes_per_day_max", "work_per_minute_max", "resume_queue_max",
        "room_sent_bytes_per_minute_max", "room_presences_per_minute_max",
    ]),
];
const STANZA_KINDS: [&str; 3] = ["message", "presence", "iq"];
pub(crate) const OVER_BUDGET: &str = "muster_over_budget_total";

/// The labels of `muster_read_waits_total`, in the order of `WaitReason`.
pub(crate) const WAIT_REASONS: [&str; 7] = [
    "login",
    "connection_rate_limit",
    "account_rate_limit",
    "session_backlog",
    "slow_reader",
    "burst",
    "node_overload",
];

/// Registers the description of each metric. All counters start at zero, so that an alert sees their first increase.
pub fn describe() {
    crate::storage::measured::describe();
    for &(name, help) in GAUGES {
        describe_gauge!(name, Unit::Count, help);
    }
    for &(name, help) in COUNTERS {
        let unit = if name.ends_with("_bytes_total") { Unit::Bytes } else { Unit::Count };
        describe_counter!(name, unit, help);
        let Some(&(_, label, values)) = LABELS.iter().find(|(labelled, ..)| *labelled == name) else {
            counter!(name).increment(0);
            continue;
        };
        for &value in values {
            if name == OVER_BUDGET {
                for what in ["delayed", "refused"] {
                    counter!(name, label => value, "what" => what).increment(0);
                }
            } else {
                counter!(name, label => value).increment(0);
            }
        }
    }
}

/// A client sent a stanza.
pub fn stanza(kind: Kind) {
    // The counters are looked up once, because a look-up costs more than the count.
    static STANZAS: LazyLock<[Counter; 3]> =
        LazyLock::new(|| STANZA_KINDS.map(|kind| counter!("muster_stanzas_total", "kind" => kind)));
    let index = match kind {
        Kind::Message(_) => 0,
        Kind::Presence(_) => 1,
        Kind::Iq(_) => 2,
    };
    STANZAS[index].increment(1);
}

/// A connection was refused.
pub fn connection_refused() {
    counter!("muster_connections_refused_total").increment(1);
}

/// Counts something that was dropped on purpose, by kind.
pub fn count_dropped(what: &'static str) {
    counter!("muster_dropped_total", "what" => what).increment(1);
}
