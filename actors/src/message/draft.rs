//! Collects the next [`Batch`] of each link until its lane writes.
//!
//! An urgent entry makes the lane send the [draft](muster_cluster::Draft) soon. Other entries wait
//! for a later message, or at most 200 ms.

use jid::BareJid;
use muster_cluster::{Cluster, Draft, DraftLink, Incarnation};

use super::NodeMessage;
use super::batch::{Acks, Batch, ClientAck};
use crate::kinds::KindId;
use crate::runtime::metrics::count_dropped;

/// A batch is sent when it has this number of messages and acknowledgements.
const ENTRIES_MAX: usize = 128;
/// A batch is sent when its stanzas have this size, in bytes. Each copy counts.
const BYTES_MAX: usize = 512 << 10;

#[derive(Default)]
struct BatchDraft {
    batch: Batch,
    bytes: usize,
    is_urgent: bool,
    /// The lane will force a flush.
    is_timer_set: bool,
}

impl Draft for BatchDraft {
    fn flush(&mut self, link: &mut DraftLink<'_>, is_forced: bool) {
        self.is_timer_set &= !is_forced;
        // The link also calls this without force, before it sends a message directly.
        // The end of a connection must not overtake the acknowledgement of its client.
        if self.is_urgent || is_forced || !self.batch.acks.clients.is_empty() {
            self.send(link);
        }
    }
}

impl BatchDraft {
    /// Sends the batch and empties it. A single message without acknowledgements is sent as it is.
    fn send(&mut self, link: &mut DraftLink<'_>) {
        let mut is_sent = true;
        if self.batch.count() <= 1 && self.batch.acks == Acks::default() {
            self.batch.unpack(|message| is_sent = link.send(&message));
        } else {
            let message = NodeMessage::Batch(std::mem::take(&mut self.batch));
            is_sent = link.send(&message);
            // The batch is taken back, so that the next one reuses its memory.
            if let NodeMessage::Batch(batch) = message {
                self.batch = batch;
            }
        }

        if !is_sent {
            // The label of the metric says which acknowledgements were lost.
            count_dropped(if self.batch.acks.replicas.is_empty() {
                "delivery_ack"
            } else {
                "replica_ack"
            });
        }

        self.batch.clear();
        self.bytes = 0;
        self.is_urgent = false;
    }

    /// Decides when the batch leaves, after an addition.
    fn schedule(&mut self, link: &mut DraftLink<'_>, is_urgent: bool) {
        let acks = &self.batch.acks;
        let entries =
            self.batch.count() + acks.deliveries.len() + acks.replicas.len() + acks.clients.len();

        if entries >= ENTRIES_MAX || self.bytes >= BYTES_MAX {
            self.send(link);
        } else if is_urgent && !self.is_urgent {
            self.is_urgent = true;
            link.flush_soon();
        } else if !self.is_urgent && !self.is_timer_set {
            self.is_timer_set = true;
            link.flush_later();
        }
    }
}

/// The draft of the link to one node. Without a link the node is no member, and needs
/// no acknowledgements.
#[derive(Clone, Copy)]
pub struct Link<'a> {
    pub(crate) cluster: Option<&'a Cluster<NodeMessage>>,
    pub(crate) node: Incarnation,
}

impl Link<'_> {
    /// Adds a message to the draft. Gives the message back if the caller must send it directly.
    pub fn merge(self, mut message: NodeMessage) -> Option<NodeMessage> {
        let Some(bytes) = Batch::bytes_of(&mut message).filter(|bytes| *bytes < BYTES_MAX) else {
            return Some(message);
        };

        let mut left = Some(message);
        self.edit(|draft, link| {
            // The link's queue would be more than half full. The caller then sends directly, and
            // learns of an error at once.
            if !link.has_room(draft.bytes + bytes) {
                return;
            }

            // A message that shares nothing with the draft sends the draft, and
            // begins the next one.
            if let Some(unrelated) = left.take().and_then(|message| draft.batch.add(message)) {
                draft.send(link);
                left = draft.batch.add(unrelated);
            }

            draft.bytes += bytes;
            draft.schedule(link, true);
        });

        left
    }

    /// Confirms that a delivery of the node is safe.
    pub fn confirm(self, number: u64, is_urgent: bool) {
        self.acknowledge(is_urgent, |acks| acks.add_delivery(number));
    }

    /// Confirms that the replica here has every change up to `lsn`.
    pub fn confirm_replica(self, kind: KindId, address: BareJid, lsn: u64) {
        self.acknowledge(true, |acks| acks.add_replica(kind, address, lsn));
    }

    /// Sends the acknowledgement of a client with the next message.
    pub fn forward_ack(self, ack: ClientAck) {
        self.acknowledge(false, |acks| acks.clients.push(ack));
    }

    fn acknowledge(self, is_urgent: bool, add: impl FnOnce(&mut Acks)) {
        self.edit(|draft, link| {
            add(&mut draft.batch.acks);
            draft.schedule(link, is_urgent);
        });
    }

    fn edit(self, edit: impl FnOnce(&mut BatchDraft, &mut DraftLink<'_>)) {
        if let Some(cluster) = self.cluster {
            cluster.with_draft::<BatchDraft, ()>(self.node, edit);
        }
    }
}
