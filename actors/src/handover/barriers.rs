//! The messages of the two [barriers](crate::state::moving_slots::barriers) of a handover. A
//! barrier waits for a message from each [active](muster_cluster::Member::is_active) member.
//!
//! A barrier does not wait for a member that is still joining. Such a member has no entities
//! and no connections.

use futures_util::future::join_all;
use muster_cluster::handover::Action;
use muster_cluster::{Epoch, Incarnation, critical};

use super::HandoverDriver;
use crate::message::NodeMessage;
use crate::runtime::executor::Executor;
use crate::state::moving_slots::{Moves, SlotKey};

impl HandoverDriver<'_> {
    /// Reports to all nodes that this node has applied a view, after every actor thread has
    /// finished its work under the previous one. The report follows the events that sockets
    /// repeat after a failover.
    pub(super) fn send_view_ack(&self, epoch: Epoch) {
        let context = self.context.clone();
        actix_rt::spawn(critical::task("view-ack", async move {
            // The first wait ends when all sockets have repeated their events. An
            // executor's barrier is an empty job that runs after the work which is already
            // queued on that thread.
            context.sockets.failovers_handled().await;
            join_all(context.link_executors.iter().map(Executor::barrier)).await;
            join_all(context.executors.iter().map(Executor::barrier)).await;

            // `others` includes joining members. The report is queued behind the deliveries that
            // wait for room on the link.
            for node in context.membership.others() {
                #[cfg(feature = "next-version")]
                drop(context.send(node, NodeMessage::Steps(epoch)));
                context.send_after_deliveries(node, NodeMessage::ViewAck { epoch });
            }
            context
                .handover()
                .handle_view_ack(context.membership.me(), epoch);
        }));
    }

    /// Records that a node has applied the view of this epoch. The slots advance if it
    /// was the last node.
    pub fn handle_view_ack(&self, node: Incarnation, epoch: Epoch) {
        let was_last = self.handovers.with(|moves| {
            // The acknowledged epoch is the lowest one among the active members. It exceeds the
            // previous epoch of `node` only if no other member is still at or below that epoch.
            let before = moves.barriers.acknowledged_by([node]);
            moves.barriers.acknowledge(node, epoch);
            self.acknowledged_epoch(moves) > before
        });

        if was_last {
            self.advance_all_slots();
        }
    }

    /// The last epoch that this node and all active members have acknowledged.
    pub(super) fn acknowledged_epoch(&self, moves: &Moves) -> Epoch {
        moves.barriers.acknowledged_by(
            self.membership
                .active_others()
                .into_iter()
                .chain([self.membership.me()]),
        )
    }

    /// Whether this node and all active members have applied the view of this epoch.
    pub(crate) fn is_acknowledged(&self, epoch: Epoch) -> bool {
        self.handovers
            .with(|moves| self.acknowledged_epoch(moves) >= epoch)
    }

    /// Records that a node has answered the running flush.
    pub fn handle_flushed(&self, node: Incarnation) {
        self.handovers
            .with(|moves| moves.barriers.answer_flush(node));
        self.advance_slots(Vec::new());
    }

    /// Begins or ends a flush, if that is due. Returns the slots of an ended flush. `advance_slots`
    /// calls this in each round. One flush serves all slots that were queued for it.
    pub(super) fn advance_flush(&self) -> Vec<SlotKey> {
        let (asked, flushed) = self.handovers.with(|moves| {
            // The members are read under the lock, so that the flush does not miss their removal.
            let members = self.membership.active_others();
            // No flush begins while one is running, or while no slot is queued.
            let asked = if moves.barriers.begin_flush(&members) {
                members
            } else {
                Vec::new()
            };

            let flushed = moves.barriers.end_flush();
            moves.finish(Action::Flush, &flushed);
            moves.finish(Action::ReportLoss, &flushed);
            (asked, flushed)
        });

        for node in asked {
            self.context.send_after_deliveries(
                node,
                NodeMessage::Flush {
                    epoch: self.membership.epoch(),
                },
            );
        }
        flushed
    }
}
