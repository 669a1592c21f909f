//! Metrics and log lines about the view, the lease and the links.
//!
//! The driver calls `update_metrics` at each tick, and `log_changes` and `report` for each new
//! view.

use super::MembershipDriver;
use crate::{Epoch, Fitness, Incarnation, NodeId, Role, RoutingTable, State, View, metrics};

/// Metrics of links are updated once in so many ticks.
const TICKS_PER_REPORT: u32 = 10;
/// A missing majority is logged after so many ticks without a lease: 5 s.
const TICKS_WITHOUT_LEASE: u32 = 50;

impl MembershipDriver<'_> {
    /// Updates the metrics of the lease and, less often, of the links.
    pub(super) fn update_metrics(&mut self) {
        self.report_lease();

        self.ticks = self.ticks.wrapping_add(1);
        if !self.ticks.is_multiple_of(TICKS_PER_REPORT) {
            return;
        }

        if self.ticks_without_lease >= TICKS_WITHOUT_LEASE {
            self.log_missing_majority();
        }

        for remote in self.context.remotes.load().values() {
            let node = remote.peer.node.to_string();
            metrics::muster_link_outbox_bytes(node.clone()).set(remote.outbox.bytes() as f64);
            if let Some(rtt) = remote.rtt() {
                metrics::muster_link_rtt_seconds(node).set(rtt.as_secs_f64());
            }
        }
    }

    /// Logs when the lease is lost or regained.
    fn report_lease(&mut self) {
        let shared = &self.resources.shared;
        let holds = shared.holds_lease();
        // A slow or withdrawn node lacks its links by its own fault, so it must not
        // advise a recovery.
        let is_slow = shared.meter.lock().fitness >= Fitness::Slow;
        let is_explained = holds || is_slow || shared.health.lock().withdrawn_for().is_some();
        self.ticks_without_lease = if is_explained {
            0
        } else {
            self.ticks_without_lease.saturating_add(1)
        };

        if std::mem::replace(&mut self.had_lease, holds) && !holds {
            metrics::muster_cluster_fenced_total().increment(1);
            // The other nodes can learn first that this one has left.
            if !self.desired_state.is_gone() && self.lease_outage.begins() {
                tracing::warn!(
                    "this node has lost contact with the majority of nodes; its users wait"
                );
            }
        } else if holds && let Some(seconds) = self.lease_outage.ends() {
            tracing::info!(
                seconds,
                "this node has contact with the majority of nodes again"
            );
        }

        metrics::muster_cluster_lease_held().set(f64::from(u8::from(holds)));
    }

    /// Logs an error if more than half of the voters do not answer. The throttle limits how often.
    fn log_missing_majority(&self) {
        let missing = self.resources.shared.status().missing_majority();
        if !missing.is_empty() && self.resources.log_throttle.due("majority").is_some() {
            tracing::error!(
                ?missing,
                "most nodes of the cluster do not answer; start them, or check the network. If they are gone \
                 permanently, as after a restore onto other or fewer nodes, run `muster cluster recover`. \
                 If an earlier error names their versions, only upgrade the older nodes"
            );
        }
    }
}

/// Logs the changes of the other members. The first view of a process has none.
pub(super) fn log_changes(before: &View, view: &View, me: &NodeId) {
    for new in view
        .members
        .iter()
        .filter(|new| before.epoch > Epoch::ZERO && new.node != *me)
    {
        let old = before.member(&new.node);
        let member = tracing::field::display(&new.node);
        let epoch = view.epoch.0;
        let is_same_run = old.is_some_and(|old| old.incarnation == new.incarnation);
        // A member that is new in the view counts as having been down. One that was up and is now
        // down, or has a new incarnation, has ended without a drain.
        let was = old.map_or(State::Down, |old| old.state);

        // First the end of the member's old state is logged, and then its new state.
        match was {
            _ if is_same_run && new.state != State::Down => {}
            State::Up => tracing::warn!(
                member,
                epoch,
                "a node has failed; the others take over its sessions and rooms"
            ),
            State::Draining if old.is_some_and(|old| view.has_failed(old.incarnation)) => {
                tracing::warn!(member, epoch, "a node has failed during or after its drain");
            }
            State::Joining | State::Draining => tracing::info!(member, epoch, "a node has left"),
            State::Down => {}
        }

        match new.state {
            state if is_same_run && state == was => {}
            State::Up => tracing::info!(member, epoch, "a node has joined"),
            State::Draining => tracing::info!(member, epoch, "a node is draining"),
            State::Joining | State::Down => {}
        }
    }
}

/// Sets the gauges of a new table.
pub(super) fn report(table: &RoutingTable, me: Incarnation) {
    metrics::muster_cluster_epoch().set(table.epoch().0 as f64);

    for (label, state) in [
        ("joining", State::Joining),
        ("up", State::Up),
        ("draining", State::Draining),
        ("down", State::Down),
    ] {
        let count = table
            .view()
            .members
            .iter()
            .filter(|m| m.state == state)
            .count();
        metrics::muster_cluster_members(label).set(count as f64);
    }

    for (label, role) in [("sessions", Role::Sessions), ("rooms", Role::Rooms)] {
        let share = table.share(role, me);
        metrics::muster_cluster_slots(label, "owner").set(f64::from(share.owned));
        metrics::muster_cluster_slots(label, "replica").set(f64::from(share.backed));
    }
}
