//! Requests for slots that do not arrive: their previous owner died during the move, or the owner died before the new
//! backup had all replicas. The previous backup kept its replicas and hands them over. A node that has nothing to hand
//! over says so, because the requesting node may have missed a view in which the slot went elsewhere.

use std::sync::Arc;
use std::time::Duration;

use muster_cluster::map::{HashMap, HashSet};
use muster_cluster::{Role, reached};
use tokio::time::Instant;

use crate::context::NodeContext;
use crate::message::NodeMessage;
use crate::runtime::metrics::count_dropped;
use crate::state::moving_slots::arrival::{Arrival, OrphanedSlot};
use crate::state::moving_slots::table_diff::{SlotSource, TableDiff};
use crate::state::moving_slots::{SLOT_MOVE_MAX, SlotKey};

/// A slot that moves for longer than this is requested.
const REQUEST_AFTER: Duration = Duration::from_secs(1);

impl NodeContext {
    /// Waits for slots of dead owners whose replicas this node may lack. Remembers which nodes have the replicas that this node
    /// needs in the new view.
    pub(super) fn expect_replicas(
        &self,
        diff: &TableDiff,
        arriving: &mut HashMap<SlotKey, Arrival>,
        epoch: u64,
    ) {
        let mut filling = self.handovers.replica_sources.lock();
        filling.retain(|_, (_, since)| since.elapsed() <= SLOT_MOVE_MAX);
        for slot_key in diff.taken.iter() {
            let holder = filling.remove(slot_key).filter(|(from, _)| diff.is_alive(*from));
            if let (Some((from, _)), false) = (holder, arriving.contains_key(slot_key)) {
                reached!("new-backup-asks-former-backup");
                arriving.insert(*slot_key, Arrival::new(SlotSource::replica_holder(from), epoch));
            }
        }
        let since = Instant::now();
        filling.extend(diff.replica_sources.iter().map(|(slot_key, from)| (*slot_key, (*from, since))));
    }

    /// Discards waiting messages of dead nodes. Their successors repeat these messages in order; some of them may have been
    /// sent to other nodes and lost. Earlier ownership periods of a slot no longer wait for a dead sender.
    pub(super) fn discard_messages_of_dead_nodes(&self, dead: &HashSet<u64>) {
        let mut gone_on = vec![];
        for (slot_key, arrival) in self.handovers.arriving.lock().iter_mut() {
            arrival.discard_messages_from(dead);
            while dead.iter().any(|node| arrival.ends_earlier_period(*node)) {
                gone_on.push(*slot_key);
            }
        }
        for slot_key in gone_on {
            self.handovers.leaving.arrived(slot_key, self.on_departure());
        }
    }

    /// The previous owner of these slots is dead.
    pub(super) fn note_orphans(&self, orphans: &HashSet<SlotKey>) {
        let (epoch, since) = (self.membership.epoch(), Instant::now());
        for (slot_key, arrival) in self.handovers.arriving.lock().iter_mut() {
            if orphans.contains(slot_key) {
                arrival.orphaned = Some(OrphanedSlot { epoch, since });
            }
        }
    }

    /// Starts slots that have arrived completely and waited only for other nodes.
    pub(super) fn start_arrived_slots(self: &Arc<Self>) {
        if self.handovers.arriving_count() == 0 {
            return;
        }
        let (lowest_applied_epoch, grace) = (self.lowest_applied_epoch(), self.grace());
        let is_here = |arrival: &Arrival| {
            arrival.is_complete
                && !arrival
                    .orphaned
                    .as_ref()
                    .is_some_and(|orphaned| orphaned.may_receive_more(lowest_applied_epoch, grace))
        };
        let arriving = self.handovers.arriving.lock();
        let here: Vec<SlotKey> =
            arriving.iter().filter(|(_, arrival)| is_here(arrival)).map(|(slot_key, _)| *slot_key).collect();
        drop(arriving);
        here.into_iter().for_each(|slot_key| self.start_slot(slot_key));
    }

    /// Slots of dead senders are expected from their backups. Slots without a backup are removed from the list.
    pub(super) fn expect_from_backups(self: &Arc<Self>, orphans: &mut HashSet<SlotKey>) {
        let me = self.membership.me();
        let mut arriving = self.handovers.arriving.lock();
        orphans.retain(|slot_key| {
            let Some(arrival) = arriving.get_mut(slot_key) else { return false };
            let Some(then) =
                arrival.source_backup.take().filter(|then| *then != me && !self.membership.is_dead(*then))
            else {
                return true;
            };
            reached!("slot-is-expected-from-backup", if arrival.count() > 0);
            arrival.expect_from(then);
            false
        });
    }

    /// Requests slots that no node hands over by itself.
    pub(super) fn request_orphans(&self) {
        self.request_slots(|arrival| arrival.source_backup.is_none());
    }

    /// Requests slots that have moved for a long time.
    pub(super) fn request_late_slots(&self) {
        let now = Instant::now();
        self.request_slots(|arrival| arrival.time(now) > REQUEST_AFTER);
    }

    fn request_slots(&self, wanted: impl Fn(&Arrival) -> bool) {
        let mut requests: HashMap<(Role, u64), Vec<u16>> = HashMap::default();
        if self.handovers.arriving_count() == 0 {
            return;
        }
        for ((role, slot), arrival) in self
            .handovers
            .arriving
            .lock()
            .iter()
            .filter(|(_, arrival)| !arrival.is_complete && wanted(arrival))
        {
            requests.entry((*role, arrival.from())).or_default().push(*slot);
        }
        let epoch = self.membership.epoch();
        for ((role, from), slots) in requests {
            let question = NodeMessage::RequestSlots { epoch, role, slots };
            if self.send(from, question).is_err() {
                count_dropped("slot_request"); // the request is repeated later
            }
        }
    }

    /// Another node requests these slots. This node hands over its replicas. Slots that are already moving there are reported
    /// when they have left.
    pub fn handle_slot_request(self: &Arc<Self>, new_owner: u64, role: Role, slots: Vec<u16>) {
        let mut slots: HashSet<u16> = slots.into_iter().collect();
        let failed = self.send_orphans(new_owner, role, &slots);
        // The order matters: slots go from the first list to the second.
        let leaving = self.handovers.leaving.slots(role);
        let departed = self.handovers.view_acks.departed(role);
        slots.retain(|slot| !failed.contains(slot) && !leaving.contains(slot) && !departed.contains(slot));
        let slots: Vec<u16> = slots.into_iter().collect();
        let epoch = self.membership.epoch();
        // An empty report restarts the time limit of the new owner.
        if (!slots.is_empty() || self.handovers.leaving.has_entities_for(new_owner, Instant::now()))
            && self
                .send(new_owner, NodeMessage::SlotsMoved { epoch, role, slots, is_requested: true })
                .is_err()
        {
            count_dropped("slots_moved"); // the other node repeats its request
        }
    }
}
