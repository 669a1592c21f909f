//! The two barriers of a handover. Each waits for all [active](muster_cluster::Member::is_active)
//! members, without a time limit.
//!
//! A *view acknowledgement* tells this node that no message of an older view is on its way here.
//! A *flush* tells this node that its own messages have arrived, so that those of the next owner
//! cannot overtake them.

use muster_cluster::map::HashMap;
use muster_cluster::{Epoch, Incarnation};

use super::SlotKey;

/// The state of both barriers.
#[derive(Default)]
pub(crate) struct Barriers {
    /// The last epoch that each node has acknowledged. This node has an entry too.
    acknowledged: HashMap<Incarnation, Epoch>,
    /// The members that have not answered the running flush.
    unanswered: Vec<Incarnation>,
    /// The slots of that flush.
    flushing: Vec<SlotKey>,
    /// The slots that need the next flush. Only one flush runs at a time, so many slots share it.
    queued: Vec<SlotKey>,
}

impl Barriers {
    /// Records that a node has applied the view of this epoch.
    pub(crate) fn acknowledge(&mut self, node: Incarnation, epoch: Epoch) {
        let last = self.acknowledged.entry(node).or_default();
        *last = epoch.max(*last);
    }

    /// The last epoch that all these nodes have acknowledged.
    pub(crate) fn acknowledged_by(&self, nodes: impl IntoIterator<Item = Incarnation>) -> Epoch {
        let epochs = nodes
            .into_iter()
            .map(|node| self.acknowledged.get(&node).copied().unwrap_or_default());
        epochs.min().unwrap_or(Epoch::MAX)
    }

    /// Whether a barrier of this epoch, or the running flush, waits for that node.
    pub(crate) fn waits_for(&self, node: Incarnation, epoch: Epoch) -> bool {
        self.acknowledged_by([node]) < epoch || self.unanswered.contains(&node)
    }

    /// Queues slots that need a flush which begins after this call.
    pub(crate) fn queue_flush(&mut self, slots: &[SlotKey]) {
        self.queued.extend_from_slice(slots);
    }

    /// Begins a flush, if slots need one and none runs. Then the caller must ask these members.
    pub(crate) fn begin_flush(&mut self, members: &[Incarnation]) -> bool {
        if self.queued.is_empty() || !self.flushing.is_empty() {
            return false;
        }

        self.flushing = std::mem::take(&mut self.queued);
        self.unanswered = members.to_vec();
        true
    }

    /// Records that a node has answered the running flush.
    pub(crate) fn answer_flush(&mut self, node: Incarnation) {
        self.unanswered.retain(|it| *it != node);
    }

    /// Ends the running flush if all members have answered. Returns its slots.
    pub(crate) fn end_flush(&mut self) -> Vec<SlotKey> {
        if self.unanswered.is_empty() {
            std::mem::take(&mut self.flushing)
        } else {
            Vec::new()
        }
    }

    /// Stops waiting for a node that a view has removed.
    pub(crate) fn remove_member(&mut self, node: Incarnation) {
        self.acknowledged.remove(&node);
        self.answer_flush(node);
    }
}
