//! The metrics of the cluster.

muster_metrics::declare! {
    pub Gauge muster_cluster_epoch(): "Epoch of the view that this node knows.";
    pub Gauge muster_cluster_members(state): "Members of the view, by state.";
    pub Gauge muster_cluster_slots(role, copy): "Slots of this node, by role and copy (owner or replica).";
    pub Gauge muster_cluster_register_up(): "1 if the view register answered when last asked.";
    pub Counter muster_cluster_register_errors_total(): "Calls to the view register that failed.";
    pub Counter muster_cluster_suspicions_total(): "Members that this node began to suspect.";
    pub Gauge muster_cluster_lease_held(): "1 if this node may act as an owner, 0 if it is fenced.";
    pub Counter muster_cluster_fenced_total(): "Times that this node lost its lease.";
    pub Counter muster_cluster_stalls_total(): "Times that this node was stalled for over half a second.";
    pub Gauge muster_link_up() = 0: "Established links to other nodes.";
    pub Counter muster_link_lost_total(): "Links that were lost.";
    pub Counter muster_link_refused_total(
        reason = ["io", "tls", "name", "oversized", "version", "frame", "timeout", "busy", "reset", "cluster",
            "incarnation", "not_member", "wrong_direction"],
    ): "Link peers refused, by reason.";
    pub Counter muster_link_messages_total(direction = ["in", "out"]): "Messages over links, by direction.";
    pub Counter muster_link_bytes_total(direction = ["in", "out"]): "Bytes over links before encryption, by direction.";
    pub Counter muster_link_full_total(): "Messages refused because the peer's outbox was full.";
    pub Counter muster_link_unreadable_total(kind = ["unknown"]): "Messages from peers that could not be decoded, by kind.";
    pub Gauge muster_link_outbox_bytes(node): "Bytes that wait for a node, unconfirmed ones included.";
    pub Gauge muster_link_rtt_seconds(node): "Round trip to a node over its link.";
    pub Counter muster_gossip_dropped_total(
        reason = ["short", "version", "decryption", "unreadable", "encryption", "unsent"],
    ): "Gossip datagrams dropped, by reason.";
    pub Gauge muster_gossip_alive(): "Nodes that gossip believes alive, this one included.";
}
