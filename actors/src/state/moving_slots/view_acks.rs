//! The views that other nodes have applied, and the origin of the message that a thread handles.

use std::cell::Cell;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use muster_cluster::Role;
use muster_cluster::map::{HashMap, HashSet};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::state::moving_slots::SlotKey;

/// How long a moved slot waits for nodes that do not report their view. Afterwards their older messages can arrive out of order.
///
/// Silent nodes are removed from the view within seconds. During a grace of the cluster, a slow node stays a member however late
/// it reports. That wait ends before the new owner gives up the handover.
pub(crate) fn view_ack_time_max(grace: Duration) -> Duration {
    Duration::from_secs(if grace.is_zero() { 4 } else { 50 })
}

/// The view that each node has applied, and the slots that wait for these acknowledgements.
#[derive(Default)]
pub(crate) struct ViewAcks {
    /// The highest epoch that each node has applied, by incarnation.
    pub(crate) nodes: Mutex<HashMap<u64, u64>>,
    /// The highest epoch that this node has reported.
    pub(crate) sent: AtomicU64,
    pub(crate) departed: Mutex<Vec<DepartedSlots>>,
}

pub(crate) struct DepartedSlots {
    pub(crate) role: Role,
    pub(crate) to: u64,
    pub(crate) slots: Vec<u16>,
    pub(crate) epoch: u64,
    pub(crate) since: Instant,
}

impl ViewAcks {
    /// Whether that node has applied the view of that epoch or a later one.
    pub(crate) fn has_applied(&self, node: u64, epoch: u64) -> bool {
        self.nodes.lock().get(&node).is_some_and(|applied| *applied >= epoch)
    }

    pub(crate) fn clear(&self) {
        self.departed.lock().clear();
    }

    /// The lowest epoch that any of these nodes has applied.
    pub(crate) fn lowest_applied_epoch(&self, nodes: &[u64]) -> u64 {
        let view_acks = self.nodes.lock();
        let applied = nodes.iter().map(|node| view_acks.get(node).copied().unwrap_or_default());
        applied.min().unwrap_or(u64::MAX)
    }

    /// The new owner of a slot that has left and was not reported as moved.
    pub(crate) fn destination(&self, (role, slot): SlotKey) -> Option<u64> {
        let departed = self.departed.lock();
        departed.iter().rfind(|it| it.role == role && it.slots.contains(&slot)).map(|it| it.to)
    }

    /// The slots of a role that have left and were not reported as moved.
    pub(crate) fn departed(&self, role: Role) -> HashSet<u16> {
        let departed = self.departed.lock();
        departed.iter().filter(|it| it.role == role).flat_map(|it| it.slots.iter().copied()).collect()
    }

    /// The number of slots that have left and were not reported as moved.
    pub(crate) fn departed_count(&self) -> usize {
        self.departed.lock().iter().map(|departed| departed.slots.len()).sum()
    }
}

/// The origin of a message from another node.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct MessageSource {
    /// The sender.
    pub(crate) node: u64,
    /// The epoch of the sender's view.
    pub(crate) epoch: u64,
    /// The message is repeated; its first receiver is dead.
    pub(crate) is_repeated: bool,
    /// The sender forwarded the message for a node that had assumed the sender to be the owner.
    pub(crate) is_forwarded: bool,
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
pub(crate) fn current_source() -> Option<MessageSource> {
    HEARD.get()
}
