//! Notices handovers that make no progress. No time limit ends a handover: it can only warn, or
//! remove this node from the view.
//!
//! A handover moves slots to another node. It waits for the nodes that it has asked for slots, and
//! for its [barriers](crate::state::moving_slots::barriers), which every
//! [active](muster_cluster::Member::is_active) member must answer.

use std::time::Duration;

use muster_cluster::Incarnation;
use muster_metrics::Outage;
use tokio::time::Instant;

use super::HandoverDriver;
use crate::state::moving_slots::Moves;

/// The log names the awaited nodes after this time without progress.
const WARN_AFTER: Duration = Duration::from_secs(5);
/// A node counts as stalled if none of its leaving entities has left for this time.
const LEAVE_TIME_MAX: Duration = Duration::from_secs(60);

impl HandoverDriver<'_> {
    /// Logs the beginning and the end of a stall. Called periodically.
    pub fn check_handover_progress(&self, stall: &Outage) {
        let awaited = self.handovers.with(|moves| {
            if moves.slots.is_empty() {
                return None;
            }
            // Other code clears this time whenever an entity has left, or a slot
            // has finished moving.
            let since = moves.stalled_since.get_or_insert_with(Instant::now);
            (since.elapsed() >= WARN_AFTER).then(|| self.awaited_nodes(moves))
        });

        if let Some(nodes) = awaited.filter(|nodes| !nodes.is_empty()) {
            // `begins` is true only at the first check of a stall, and `ends` only at the
            // first check after it.
            if stall.begins() {
                tracing::warn!(
                    ?nodes,
                    "a handover waits for other nodes, and its users wait too; check the links to these nodes"
                );
            }
        } else if let Some(seconds) = stall.ends() {
            tracing::info!(seconds, "the handover continues");
        }
    }

    /// The names of the nodes for which a barrier or a request for slots waits.
    fn awaited_nodes(&self, moves: &Moves) -> Vec<String> {
        let table = self.membership.table();
        let is_asked = |node: Incarnation| {
            moves
                .slots
                .values()
                .any(|it| it.handover.requests().any(|(asked, _)| asked == node))
        };

        let mut nodes = self.membership.active_others();
        nodes.retain(|node| moves.barriers.waits_for(*node, table.epoch()) || is_asked(*node));
        nodes
            .into_iter()
            .filter_map(|node| Some(table.member_of(node)?.node.to_string()))
            .collect()
    }

    /// Whether entities of this node block a handover. The node then withdraws, so that their
    /// replicas take over.
    pub(crate) fn blocks_handover(&self) -> bool {
        self.handovers.with(|moves| {
            moves
                .stalled_since
                .is_some_and(|since| since.elapsed() >= LEAVE_TIME_MAX)
                && moves
                    .slots
                    .values()
                    .any(|moving| !moving.leaving.is_empty())
        })
    }
}
