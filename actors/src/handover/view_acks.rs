//! Tracks which view each node has applied. A slot that has left is reported as moved only when all nodes have applied the new
//! view. Until then a node may still send messages here, and this node forwards them. Links keep messages in order, so no
//! forwarded message can come after the report.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::future::join_all;
use jid::BareJid;
use muster_cluster::map::{HashMap, HashSet};
use muster_cluster::{Role, Slot, critical, reached};
use tokio::time::Instant;

use crate::context::NodeContext;
use crate::message::NodeMessage;
use crate::message::call::Call;
use crate::runtime::executor::Executor;
use crate::runtime::metrics::count_dropped;
use crate::state::moving_slots::SlotKey;
use crate::state::moving_slots::view_acks::{DepartedSlots, view_ack_time_max};
use crate::state::registry::EntityRegistry;
use crate::state::stops::{STORE, Stage};

impl NodeContext {
    /// Reports to all nodes that this node has applied a view, after every arbiter has finished its work under the previous
    /// one. The report follows the events that sockets repeat after a failover.
    pub(super) fn send_view_ack(self: &Arc<Self>, epoch: u64) {
        let context = self.clone();
        actix_rt::spawn(critical::task("view-ack", async move {
            context.sockets.failovers_handled().await;
            join_all(context.link_executors.iter().map(Executor::barrier)).await;
            join_all(context.executors.iter().map(Executor::barrier)).await;
            for node in context.membership.others() {
                #[cfg(feature = "next-version")]
                drop(context.send(node, NodeMessage::Steps(epoch)));
                if context.send(node, NodeMessage::ViewAck { epoch }).is_err() {
                    count_dropped("view_ack");
                }
            }
            context.handovers.view_acks.sent.fetch_max(epoch, Ordering::AcqRel);
            context.start_arrived_slots();
        }));
    }

    /// Another node reports that it has applied the view of that epoch.
    pub fn handle_view_ack(self: &Arc<Self>, node: u64, epoch: u64) {
        {
            let mut nodes = self.handovers.view_acks.nodes.lock();
            let applied = nodes.entry(node).or_default();
            *applied = epoch.max(*applied);
        }
        self.report_departed_slots();
        self.start_arrived_slots();
    }

    /// The lowest epoch that any node has reported, including this one.
    pub(super) fn lowest_applied_epoch(&self) -> u64 {
        let view_acks = &self.handovers.view_acks;
        view_acks.lowest_applied_epoch(&self.membership.others()).min(view_acks.sent.load(Ordering::Acquire))
    }

    /// The function that reports completed departures.
    pub(crate) fn on_departure(&self) -> impl Fn(Role, u64, Vec<u16>) {
        |role, to, slots| self.departed(role, to, slots)
    }

    /// Slots have left. Reports this to their new owner now, or when all nodes have applied the view of the move.
    fn departed(&self, role: Role, to: u64, mut slots: Vec<u16>) {
        let (epoch, since) = (self.membership.epoch(), Instant::now());
        let view_acks = &self.handovers.view_acks;
        let others = self.membership.others();
        // The lock keeps the reports in order.
        let mut departed = view_acks.departed.lock();
        let is_sent =
            view_acks.lowest_applied_epoch(&others) >= epoch && self.send_slots_moved(role, to, &slots);
        if is_sent || !others.contains(&to) {
            return;
        }
        // Thousands of slots leave one after the other, so their entries are merged.
        match departed.last_mut() {
            Some(last) if (last.role, last.to, last.epoch) == (role, to, epoch) => {
                last.slots.append(&mut slots)
            }
            _ => departed.push(DepartedSlots { role, to, slots, epoch, since }),
        }
    }

    /// Reports slots as moved if all nodes have applied the new view, or if the time limit has passed.
    pub fn report_departed_slots(&self) {
        let view_acks = &self.handovers.view_acks;
        let mut departed = view_acks.departed.lock();
        if departed.is_empty() {
            return;
        }
        let others = self.membership.others();
        view_acks.nodes.lock().retain(|node, _| others.contains(node));
        let lowest_applied_epoch = view_acks.lowest_applied_epoch(&others);
        departed.retain(|it| {
            let waits =
                lowest_applied_epoch < it.epoch && it.since.elapsed() <= view_ack_time_max(self.grace());
            waits || !self.send_slots_moved(it.role, it.to, &it.slots) && others.contains(&it.to)
        });
    }

    /// Sends the report. False: it must be repeated later, as long as the node is a member.
    fn send_slots_moved(&self, role: Role, to: u64, slots: &[u16]) -> bool {
        let (epoch, slots) = (self.membership.epoch(), slots.to_vec());
        let is_sent =
            self.send(to, NodeMessage::SlotsMoved { epoch, role, slots, is_requested: false }).is_ok();
        if !is_sent {
            count_dropped("slots_moved");
        }
        is_sent
    }

    /// Tells a received entity to leave again if its slot is leaving.
    pub fn forward_entity(&self, registry: &EntityRegistry, slot: u16, address: &BareJid) {
        let to = self
            .handovers
            .leaving
            .add_entity((registry.kind.role, slot), &(registry.kind.id, address.clone()));
        if self.lifecycle.stops.has_reached(Stage::Frozen) {
            registry.call_if_running(slot, address, Call::Leave(STORE));
        } else if let Some(to) = to {
            reached!("received-entity-moves-on");
            registry.call_if_running(slot, address, Call::Leave(to));
        }
    }

    /// Forwards slots that an older view has moved here, and that the current view assigns to other nodes.
    ///
    /// A requested report can repeat an earlier one, so it forwards only slots that have entities here. The owner would start any other
    /// slot before the forwarded messages arrive.
    pub(super) fn forward_slots(self: &Arc<Self>, slot_keys: Vec<SlotKey>, is_requested: bool) {
        let table = self.membership.table();
        let with_owner = |it: SlotKey| Some((it, table.owner(it.0, Slot(it.1))?.incarnation.0));
        let mut leaving: HashMap<SlotKey, u64> = slot_keys.into_iter().filter_map(with_owner).collect();
        if leaving.is_empty() {
            return;
        }
        reached!("slot-arrives-at-former-owner");
        if is_requested {
            let mut occupied = HashSet::default();
            for registry in self.kinds.iter() {
                registry.call_in_slots(
                    |slot_key| leaving.contains_key(&slot_key),
                    |slot_key, _| {
                        occupied.insert(slot_key);
                        None
                    },
                );
            }
            leaving.retain(|slot_key, _| occupied.contains(slot_key));
        }
        leaving.iter().for_each(|(slot_key, to)| self.handovers.leaving.begin_or_extend(*slot_key, *to));
        self.tell_to_leave(&leaving);
        self.handovers.leaving.all_are_notified(leaving.into_keys(), |_| false, self.on_departure());
    }
}
