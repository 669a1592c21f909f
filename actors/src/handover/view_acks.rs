//! Tracks which view each node has applied. A slot that has left is reported as moved only when all nodes have applied the new
//! view. Until then a node may still send messages here, and this node forwards them. Links keep messages in order, so no
//! forwarded message can come after the report.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use jid::BareJid;
use muster_cluster::map::{HashMap, HashSet};
use muster_cluster::{Role, Slot};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::SlotKey;
use crate::context::NodeContext;
use crate::entity::Call;
use crate::entity::registry::EntityRegistry;
use crate::metrics::count_dropped;
use crate::transport::message::NodeMessage;

/// How long a moved slot waits for nodes that do not report their view. Silent nodes are removed from the view before
/// that.
pub(super) const VIEW_ACK_TIME_MAX: Duration = Duration::from_secs(4);

/// The view that each node has applied, and the slots that wait for these acknowledgements.
#[derive(Default)]
pub(super) struct ViewAcks {
    /// The highest epoch that each node has applied, by incarnation.
    nodes: Mutex<HashMap<u64, u64>>,
    departed: Mutex<Vec<DepartedSlots>>,
}

struct DepartedSlots {
    role: Role,
    to: u64,
    slots: Vec<u16>,
    epoch: u64,
    since: Instant,
}

impl ViewAcks {
    /// Whether that node has applied the view of that epoch or a later one.
    pub(super) fn has_applied(&self, node: u64, epoch: u64) -> bool {
        self.nodes.lock().get(&node).is_some_and(|applied| *applied >= epoch)
    }

    pub(super) fn clear(&self) {
        self.departed.lock().clear();
    }

    /// The lowest epoch that any of these nodes has applied.
    fn lowest_applied_epoch(&self, nodes: &[u64]) -> u64 {
        let view_acks = self.nodes.lock();
        let applied = nodes.iter().map(|node| view_acks.get(node).copied().unwrap_or_default());
        applied.min().unwrap_or(u64::MAX)
    }

    /// The new owner of a slot that has left and was not reported as moved.
    pub(super) fn destination(&self, (role, slot): SlotKey) -> Option<u64> {
        let departed = self.departed.lock();
        departed.iter().rfind(|it| it.role == role && it.slots.contains(&slot)).map(|it| it.to)
    }

    /// The slots of a role that have left and were not reported as moved.
    pub(super) fn departed(&self, role: Role) -> HashSet<u16> {
        let departed = self.departed.lock();
        departed.iter().filter(|it| it.role == role).flat_map(|it| it.slots.iter().copied()).collect()
    }

    /// The number of slots that have left and were not reported as moved.
    pub(super) fn departed_count(&self) -> usize {
        self.departed.lock().iter().map(|departed| departed.slots.len()).sum()
    }
}

/// The origin of a message from another node.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct MessageSource {
    /// The sender.
    pub(super) node: u64,
    /// The epoch of the sender's view.
    pub(super) epoch: u64,
    /// The message is repeated; its first receiver is dead.
    pub(super) is_repeated: bool,
    /// The sender forwarded the message for a node that had assumed the sender to be the owner.
    pub(super) is_forwarded: bool,
}

thread_local! {
    static HEARD: Cell<Option<MessageSource>> = const { Cell::new(None) };
}

/// While it exists, messages that this thread handles have that origin.
pub struct MessageOrigin(Option<MessageSource>);

impl MessageOrigin {
    /// A message that this node has sent with the view of this epoch.
    pub fn from(node: u64, epoch: u64) -> Self {
        Self(HEARD.replace(Some(MessageSource { node, epoch, ..MessageSource::default() })))
    }

    /// A message that the node sent or forwarded to an owner that is dead, and now repeats.
    pub fn repeated(node: u64, is_forwarded: bool) -> Self {
        Self(HEARD.replace(Some(MessageSource { node, epoch: u64::MAX, is_repeated: true, is_forwarded })))
    }
}

impl Drop for MessageOrigin {
    fn drop(&mut self) {
        HEARD.set(self.0);
    }
}

/// The origin of the message that this thread handles now, if it came from another node.
pub(super) fn current_source() -> Option<MessageSource> {
    HEARD.get()
}

impl NodeContext {
    /// Reports to all nodes that this node has applied a view, after every arbiter has finished its work under the previous
    /// one.
    pub(super) fn send_view_ack(self: &Arc<Self>, epoch: u64) {
        let waits = Arc::new(AtomicUsize::new(self.executors.len()));
        for executor in &self.executors {
            let (context, waits) = (self.clone(), waits.clone());
            executor.run(move || {
                if waits.fetch_sub(1, Ordering::AcqRel) == 1 {
                    for node in context.membership.others() {
                        #[cfg(feature = "next-version")]
                        drop(context.send(node, NodeMessage::Steps(epoch)));
                        if context.send(node, NodeMessage::ViewAck { epoch }).is_err() {
                            count_dropped("view_ack");
                        }
                    }
                }
            });
        }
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

    /// The lowest epoch that any other node has applied.
    pub(super) fn lowest_applied_epoch(&self) -> u64 {
        self.handovers.view_acks.lowest_applied_epoch(&self.membership.others())
    }

    /// Slots have left. Reports this to their new owner now, or when all nodes have applied the view of the move.
    pub(super) fn departed(&self, role: Role, to: u64, mut slots: Vec<u16>) {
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
            let waits = lowest_applied_epoch < it.epoch && it.since.elapsed() <= VIEW_ACK_TIME_MAX;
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
        if let Some(to) = to {
            registry.call_if_running(slot, address, Call::Leave(to));
        }
    }

    /// Forwards a slot that an older view has moved here, and that the current view assigns to another node.
    pub(super) fn forward_slot(self: &Arc<Self>, (role, slot): SlotKey) {
        let Some(to) = self.membership.table().owner(role, Slot(slot)).map(|owner| owner.incarnation.0)
        else {
            return;
        };
        self.handovers.leaving.begin_or_extend((role, slot), to);
        let leaving = HashMap::from_iter([((role, slot), to)]);
        self.tell_to_leave(&leaving);
        self.handovers.leaving.all_are_notified([(role, slot)].into_iter(), |_| false, self);
    }
}
