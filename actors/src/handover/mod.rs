//! Moves slots between nodes without losing or reordering messages.
//!
//! The old owner applies the new table first, so no new message reaches its entities. It sends each machine to the new owner
//! and forwards messages. When all nodes have applied the new table, the old owner reports the slot as moved. The new owner
//! parks messages until then, and handles the forwarded ones first, because they were sent earlier.
//!
//! If the old owner dies meanwhile, senders repeat their unconfirmed messages to the new owner, in order. The new owner therefore
//! drops the unhandled messages of the dead node. If the new owner dies, the remaining entities go to the next one.

pub(crate) mod from_store;
mod lost_state;
pub(crate) mod old_owners;
mod recovery;
mod view_acks;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use muster_cluster::map::{HashMap, HashSet};
use muster_cluster::{Incarnation, Role, RoutingTable, Slot, View, reached};
use tokio::time::Instant;

use crate::context::NodeContext;
use crate::message::call::Call;
use crate::message::{LostState, NodeMessage};
use crate::other_sites::NodeEvent;
use crate::state::moving_slots::SlotKey;
use crate::state::moving_slots::arrival::{Arrival, ReceivedPart};
use crate::state::moving_slots::departure::EntityId;
use crate::state::moving_slots::table_diff::TableDiff;
use crate::state::stops::Stage;

/// Handles a message of that node which has waited for a table.
type Handler = fn(&Arc<NodeContext>, u64, NodeMessage);

/// A report of handed-over slots.
#[derive(Clone, Copy)]
pub struct HandoverReport {
    /// The sender.
    pub from: u64,
    /// Whether this node requested the slots. Then the sender may have had nothing, and may no longer be the expected
    /// source.
    pub is_requested: bool,
}

impl NodeContext {
    /// Applies a new table. Tables that were missed are applied first, because each handover is defined by two consecutive
    /// tables.
    pub fn apply_table(self: &Arc<Self>, new: Arc<RoutingTable>, handle: Handler) {
        let acted = self.membership.epoch();
        // The next owners wait for the end of a node that stores its entities.
        if new.epoch() <= acted || self.lifecycle.stops.has_reached(Stage::Frozen) {
            return;
        }
        let is_mine = |view: &View| view.member_of(Incarnation(self.membership.me())).is_some();
        let is_missed = |view: &View| view.epoch > acted && is_mine(view);
        let before = std::iter::successors(new.view().before(), View::before);
        let missed: Vec<View> = before.take_while(is_missed).collect();
        reached!("missed-view", if acted > 0 && !missed.is_empty());
        missed
            .into_iter()
            .rev()
            .for_each(|view| self.apply_next_table(Arc::new(self.membership.table().next(view)), handle));
        self.apply_next_table(new, handle);
    }

    /// Applies the next table: releases slots, expects slots, and reports losses.
    fn apply_next_table(self: &Arc<Self>, new: Arc<RoutingTable>, handle: Handler) {
        let old = self.membership.table();
        let mut diff = TableDiff::between(&old, &new, self.membership.me());
        let lost_sessions = self.track_old_owners(&diff, new.epoch());
        let is_failover = lost_sessions.is_some();
        lost_sessions.into_iter().for_each(|lost| self.sockets.begin_failover(lost));
        self.expect_slots(&diff, new.epoch());
        from_store::expect(self, [&old, &new], &mut diff);
        let promoted = self.fail_over(&diff);
        let may_be_lost = self.may_lack_replicas(old.view(), &diff);
        let lost = if may_be_lost { self.inspect_inherited_slots(&diff, new.epoch()) } else { None };
        self.change_table(&new, &diff.dead);
        for registry in self.kinds.iter() {
            registry.forget_sleeping_in(|slot| !self.membership.owns(registry.kind.role, Slot(slot)));
        }
        self.resume_pending(&promoted);
        if let Some(lost) = lost {
            self.announce_lost_state(lost);
        }
        self.release_slots(&diff.leaving);
        self.redirect_departures(&diff.dead);
        self.handle_deaths(&diff, is_failover);
        // A repair with other sites does no harm if nothing was lost.
        if diff.starts_empty || may_be_lost || !diff.state_lost.is_empty() {
            self.sites.notify(NodeEvent::StateLost);
        }
        self.update_replicas(&old, &new);
        self.handovers.applied_epoch.store(new.epoch(), Ordering::Release);
        self.request_orphans();
        self.catch_up(handle);
        self.send_view_ack(new.epoch());
        self.report_departed_slots();
    }

    /// Turns replicas of dead owners into entities if this node now owns their slots.
    fn fail_over(self: &Arc<Self>, diff: &TableDiff) -> Vec<EntityId> {
        let promoted = self.promote(|role, of, slot| diff.inherits(role, of, slot));
        if !promoted.is_empty() {
            tracing::info!(
                count = promoted.len(),
                "this node has taken over sessions and rooms from their replicas"
            );
        }
        promoted
    }

    /// Sends replicas to new backups, and marks replicas that this node no longer needs to keep.
    fn update_replicas(self: &Arc<Self>, old: &RoutingTable, new: &RoutingTable) {
        let me = self.membership.me();
        let pair = |table: &RoutingTable, role, slot| {
            let of = |member: Option<&muster_cluster::Member>| member.map(|member| member.incarnation.0);
            (of(table.owner(role, Slot(slot))), of(table.backup(role, Slot(slot))))
        };
        self.replicate_to_new_backups(|role, slot| {
            let (owner, backup) = pair(new, role, slot);
            // A machine that is about to leave may wait for a dead node.
            owner != Some(me) || (owner, backup) != pair(old, role, slot)
        });
        self.mark_stale_replicas();
    }

    /// Expects slots that move to this node.
    fn expect_slots(self: &Arc<Self>, diff: &TableDiff, epoch: u64) {
        let mut arriving = self.handovers.arriving.lock();
        for (slot_key, source) in &diff.arriving {
            if let Some(arrival) = arriving.get_mut(slot_key) {
                if arrival.arrive_again(*source, epoch) {
                    self.handovers.leaving.arrived(*slot_key, self.on_departure());
                }
            } else {
                arriving.insert(*slot_key, Arrival::new(*source, epoch));
            }
        }
        self.expect_replicas(diff, &mut arriving, epoch);
        self.handovers.arriving_count.store(arriving.len(), Ordering::Release);
    }

    fn release_slots(self: &Arc<Self>, leaving: &HashMap<SlotKey, u64>) {
        if leaving.is_empty() {
            return;
        }
        leaving.iter().for_each(|(slot_key, to)| self.handovers.leaving.begin(*slot_key, *to));
        self.tell_to_leave(leaving);
        let arriving = self.handovers.arriving.lock();
        let is_awaited = |slot_key: &SlotKey| arriving.contains_key(slot_key);
        self.handovers.leaving.all_are_notified(leaving.keys().copied(), is_awaited, self.on_departure());
    }

    /// Entities whose new owner died go to the next one, or stay. Their slot does not count as moved before that;
    /// otherwise the next owner would start without them.
    fn redirect_departures(self: &Arc<Self>, dead: &HashSet<u64>) {
        let table = self.membership.table();
        let owner = |(role, slot): &SlotKey| {
            let owner = table.owner(*role, Slot(*slot)).map(|owner| owner.incarnation.0);
            owner.filter(|owner| *owner != self.membership.me())
        };
        if self.handovers.leaving.redirect(dead, owner, self.on_departure()) {
            reached!("new-owner-dies-during-handover");
            for registry in self.kinds.iter() {
                registry.call_in_slots(|it| owner(&it).is_some(), |it, _| owner(&it).map(Call::Leave));
            }
        }
    }

    fn tell_to_leave(&self, leaving: &HashMap<SlotKey, u64>) {
        for registry in self.kinds.iter() {
            registry.call_in_slots(
                |slot_key| leaving.contains_key(&slot_key),
                |slot_key, address| {
                    let entity = (registry.kind.id, address.clone());
                    self.handovers.leaving.add_entity(slot_key, &entity).map(Call::Leave)
                },
            );
        }
    }

    fn handle_deaths(self: &Arc<Self>, diff: &TableDiff, is_failover: bool) {
        self.recover_orphans(&diff.dead);
        for node in &diff.dead {
            tracing::debug!(incarnation = node, "a node is gone; the sessions of its connections were told");
            self.kinds.iter().for_each(|registry| registry.report_death(*node));
            self.requests.report_death(*node);
        }
        if is_failover {
            self.sockets.finish_failover();
        }
        if !diff.state_lost.is_empty() {
            let slots = diff.state_lost.iter().copied().collect();
            self.handle_lost_state(LostState { epoch: self.membership.epoch(), slots, survivors: vec![] });
        }
    }

    /// Starts slots whose previous owner died during the move, with the available state.
    fn recover_orphans(self: &Arc<Self>, dead: &HashSet<u64>) {
        if dead.is_empty() {
            return;
        }
        let mut orphans: HashSet<SlotKey> = self
            .handovers
            .arriving
            .lock()
            .iter()
            .filter(|(_, arrival)| dead.contains(&arrival.from()))
            .map(|(slot_key, _)| *slot_key)
            .collect();
        let is_orphan = |role, of, slot| orphans.contains(&(role, slot)) && self.membership.is_dead(of);
        let promoted = self.promote(is_orphan);
        self.resume_pending(&promoted);
        reached!("slots-moved-before-view-of-death", if self.handovers.early.lock().waiting.iter().any(|it| matches!(it.1, NodeMessage::SlotsMoved { .. })));
        self.discard_messages_of_dead_nodes(dead);
        reached!("old-owner-dies-during-handover", if !orphans.is_empty());
        self.note_orphans(&orphans);
        self.expect_from_backups(&mut orphans);
        self.report_arrived_slots(orphans.iter().copied());
        orphans.into_iter().for_each(|slot_key| self.start_slot(slot_key));
    }

    /// Handles the deferred messages that waited for the current view. The lock is not held, because receiving threads wait for
    /// it.
    fn catch_up(self: &Arc<Self>, handle: Handler) {
        self.handovers.early.lock().is_catching_up = true;
        let mut later = VecDeque::new();
        loop {
            let mut ahead = self.handovers.early.lock();
            if ahead.waiting.is_empty() {
                self.handovers.has_early.store(!later.is_empty(), Ordering::Release);
                ahead.waiting = later;
                ahead.is_catching_up = false;
                return;
            }
            let waiting = std::mem::take(&mut ahead.waiting);
            drop(ahead);
            for (from, message) in waiting {
                match message.epoch() {
                    Some(epoch) if epoch > self.handovers.handled_epoch_max(&self.membership, &message) => {
                        later.push_back((from, message))
                    }
                    Some(_) | None => handle(self, from, message),
                }
            }
        }
    }

    /// A previous owner reports that these slots have moved here.
    pub fn handle_slots_moved(self: &Arc<Self>, role: Role, report: HandoverReport, slots: &[u16]) {
        let HandoverReport { from, is_requested } = report;
        let is_last_part = |slot_key: &SlotKey| {
            self.handovers.arriving.lock().get(slot_key).is_some_and(|arrival| arrival.waits_only_for(from))
        };
        self.report_arrived_slots(slots.iter().map(|slot| (role, *slot)).filter(is_last_part));
        let mut misplaced = Vec::new();
        for slot in slots {
            let slot_key = (role, *slot);
            let comes = self
                .handovers
                .arriving
                .lock()
                .get_mut(&slot_key)
                .map(|arrival| arrival.is_handed_over_by(from));
            match comes {
                Some(ReceivedPart::Earlier) => {
                    self.handovers.leaving.arrived(slot_key, self.on_departure());
                }
                Some(ReceivedPart::Current) => self.start_slot(slot_key),
                // The slot is expected from another node by now.
                Some(ReceivedPart::OtherSource) if is_requested => {}
                Some(ReceivedPart::OtherSource) => self.start_slot(slot_key),
                None if self.membership.owns(role, Slot(*slot)) => {}
                None => misplaced.push(slot_key),
            }
        }
        self.forward_slots(misplaced, is_requested);
    }

    /// Handles the waiting calls of an arrived slot, in order.
    pub(crate) fn start_slot(self: &Arc<Self>, slot_key: SlotKey) {
        for round in 0.. {
            let waiting = {
                let mut arriving = self.handovers.arriving.lock();
                let Some(arrival) = arriving.get_mut(&slot_key) else { return };
                if round == 0 && arrival.is_starting {
                    return;
                }
                arrival.is_starting = false;
                if arrival.needs_snapshots {
                    if !std::mem::replace(&mut arrival.is_complete, true) {
                        self.lifecycle.stops.restore_due.notify_one();
                    }
                    return;
                }
                if arrival.orphaned.as_ref().is_some_and(|orphaned| {
                    orphaned.may_receive_more(self.lowest_applied_epoch(), self.grace())
                }) {
                    reached!("slot-waits-for-repeated-messages");
                    arrival.is_complete = true;
                    return;
                }
                if arrival.orphaned.as_ref().is_some_and(|orphaned| orphaned.may_wait_for_earlier_owner())
                    && self.is_handed_over_by_other(slot_key)
                {
                    reached!("slot-waits-for-earlier-owner");
                    arrival.is_complete = true;
                    return;
                }
                if arrival.count() == 0 {
                    arriving.remove(&slot_key);
                    self.handovers.arriving_count.store(arriving.len(), Ordering::Release);
                    break;
                }
                arrival.is_starting = true;
                arrival.take()
            };
            waiting.into_iter().for_each(|parked| self.call_after_waiting(parked.0, &parked.1, parked.2));
        }
        // If the slot moves on, it could not do so before it had arrived.
        while self.handovers.leaving.arrived(slot_key, self.on_departure()) {}
    }

    /// Stops waiting for slots that exceed their time limit; their entities are loaded from the store. Called periodically.
    pub fn check_slot_timeouts(self: &Arc<Self>) {
        let late = self.handovers.late(self.grace(), Instant::now());
        if !late.is_empty() {
            tracing::error!(
                slots = late.len(),
                "another node did not hand over sessions and rooms in time; their clients must log in or join again"
            );
        }
        self.report_arrived_slots(late.iter().copied());
        late.into_iter().for_each(|slot_key| self.start_slot(slot_key));
        self.start_arrived_slots();
        self.request_late_slots();
        self.report_departed_slots();
    }
}
