//! Performs the actions of the state machines of moving slots. Slots that need the same
//! action share its work.
//!
//! The actions handle [parked calls](crate::state::moving_slots), and the two
//! [barriers](crate::state::moving_slots::barriers): flushes and view acknowledgements. Each
//! [active](muster_cluster::Member::is_active) member acknowledges a view when it has applied it.

use std::collections::BTreeMap;

use muster_cluster::handover::{Action, Transfer};
use muster_cluster::{Epoch, Incarnation, Role, Slot};

use super::HandoverDriver;
use crate::message::NodeMessage;
use crate::state::moving_slots::parked::ParkedCall;
use crate::state::moving_slots::{Moves, SlotKey};

/// Actions that have begun, each with its slots.
type Actions = BTreeMap<Action, Vec<SlotKey>>;

impl HandoverDriver<'_> {
    /// As [`Self::advance_slots`], after an event that can concern any slot.
    pub(super) fn advance_all_slots(&self) {
        self.advance_slots(
            self.handovers
                .select(|handover| handover.running().is_none()),
        );
    }

    /// Performs the actions of these slots until each slot waits or has finished. Any thread may
    /// call this at any time.
    pub(super) fn advance_slots(&self, mut slots: Vec<SlotKey>) {
        loop {
            // This begins a flush for the queued slots, and returns the slots
            // whose flush has ended.
            slots.extend(self.advance_flush());
            if slots.is_empty() {
                return;
            }

            let actions = self
                .handovers
                .with(|moves| self.begin_actions(moves, std::mem::take(&mut slots)));
            for (action, acting) in actions {
                if self.perform_action(action, &acting) {
                    self.handovers.with(|moves| moves.finish(action, &acting));
                    slots.extend(acting);
                }
            }
        }
    }

    /// Continues these slots, for which the store has no further snapshots.
    pub(crate) fn snapshots_restored(&self, slots: Vec<SlotKey>) {
        self.handovers
            .with(|moves| moves.finish(Action::RestoreSnapshots, &slots));
        self.advance_slots(slots);
    }

    /// Asks each state machine for its next action, and removes those that have finished.
    fn begin_actions(&self, moves: &mut Moves, slots: Vec<SlotKey>) -> Actions {
        // A move waits for two epochs. This node must have completely applied the view that has
        // caused the move. A departure, or an arrival during which a member was removed, also waits
        // until this node and all active members have acknowledged that view or that removal.
        let applied_epoch = self.handovers.applied_epoch();
        let acknowledged_epoch = self.acknowledged_epoch(moves);
        let mut actions = Actions::default();

        for slot_key in slots {
            let Some(moving) = moves.slots.get_mut(slot_key) else {
                continue;
            };
            if let Some(action) = moving.next(applied_epoch, acknowledged_epoch) {
                actions.entry(action).or_default().push(slot_key);
            } else if moving.handover.is_finished() {
                moves.slots.remove(slot_key);
                moves.stalled_since = None;
            }
        }
        actions
    }

    /// Performs one action for these slots. Returns whether the action is complete. Otherwise a
    /// later event finishes it. For `Flush` and `ReportLoss`, that event is the end of the flush.
    fn perform_action(&self, action: Action, slots: &[SlotKey]) -> bool {
        match action {
            Action::Promote(owner) => {
                // `owner` is dead. Its replicas become entities, which then repeat
                // its pending effects.
                let promoted =
                    self.promote(&slots.iter().map(|slot_key| (*slot_key, owner)).collect());
                self.resume_promoted(&promoted);
            }
            Action::RestoreSnapshots => {
                // A task of the node restores the entities that an orderly stop has stored. It then
                // calls `snapshots_restored`.
                self.context.lifecycle.stops.restore_due.notify_one();
                return false;
            }
            Action::ReportLoss => {
                // This tells all nodes which entities have survived. The flush proves that
                // they have the report.
                self.report_lost_state(slots);
                self.handovers
                    .with(|moves| moves.barriers.queue_flush(slots));
                return false;
            }
            Action::Release { before, to } => self.release_parked(slots, before, to),
            Action::Flush => {
                self.handovers
                    .with(|moves| moves.barriers.queue_flush(slots));
                return false;
            }
            Action::Report {
                to,
                epoch,
                may_lack_state,
            } => {
                // The departure is complete, and the next owner is told so, with one
                // message for each role.
                for role in Role::ALL {
                    let slots = slots
                        .iter()
                        .filter(|(slot_role, _)| *slot_role == role)
                        .map(|(_, slot)| *slot)
                        .collect();
                    self.send_slots_moved(
                        to,
                        role,
                        slots,
                        Transfer {
                            epoch,
                            replicas_of: None,
                        },
                        may_lack_state,
                    );
                }
            }
        }
        true
    }

    /// Routes the parked calls of these slots that a view before the epoch `before` has routed.
    /// With `to`, they follow their slot to that node. Otherwise they go to the owner by the
    /// current view, which is usually this node.
    fn release_parked(&self, slots: &[SlotKey], before: Epoch, to: Option<Incarnation>) {
        for slot_key in slots {
            let calls = self
                .handovers
                .with_slot(*slot_key, |moving| moving.parked.take_before(before));
            for ParkedCall {
                kind,
                address,
                call,
            } in calls.unwrap_or_default()
            {
                self.context.call_after_waiting(kind, &address, call, to);
            }
        }
    }

    /// Tells the new owner that this node has sent all that it has of these slots. With
    /// `may_lack_state`, some entities may have died with all their replicas.
    ///
    /// This is the last message of a handover, and also the answer to a new owner that asks for
    /// slots. It covers the entities and messages from before the view of `transfer.epoch`. If
    /// `transfer.replicas_of` names a dead owner, it also covers the replicas of that owner.
    ///
    /// The message also has this node's current epoch. The receiver applies that view first, so
    /// that it discards the messages of nodes that are dead in it.
    ///
    /// Deliveries to the new owner can be waiting for room on the link. The message is queued
    /// behind them, so that it does not overtake them.
    pub(super) fn send_slots_moved(
        &self,
        to: Incarnation,
        role: Role,
        slots: Vec<Slot>,
        transfer: Transfer,
        may_lack_state: bool,
    ) {
        if !slots.is_empty() {
            let epoch = self.membership.epoch();
            self.context.send_after_deliveries(
                to,
                NodeMessage::SlotsMoved {
                    epoch,
                    role,
                    slots,
                    transfer,
                    may_lack_state,
                },
            );
        }
    }

    /// Handles the report that `from` has sent all that it has of these slots, so they stop waiting
    /// for it. With `may_lack_state`, some entities may have died with all their replicas.
    pub fn handle_slots_moved(
        &self,
        from: Incarnation,
        role: Role,
        slots: &[Slot],
        transfer: Transfer,
        may_lack_state: bool,
    ) {
        let slots = Vec::from_iter(slots.iter().map(|slot| (role, *slot)));

        self.handovers.with(|moves| {
            for slot_key in &slots {
                let Some(moving) = moves.slots.get_mut(*slot_key) else {
                    continue;
                };
                moving.handover.receive(from, transfer);
                if may_lack_state {
                    // The slot's last owner will then tell all nodes which entities have survived.
                    moving.handover.suspect_loss();
                }
            }
        });

        self.advance_slots(slots);
    }
}
