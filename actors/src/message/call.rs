//! The calls that an entity receives.

use std::any::Any;
use std::sync::Arc;

use muster_cluster::{Encoded, Incarnation, Lsn};
use muster_proto::machine::{Input, SessionId, SocketCopy, SocketId};
use muster_proto::stanza::Condition;

use crate::delivery::completion::DeliveryContext;
use crate::message::ReplicaError;

/// A function that reads the state of a machine.
pub type Inspector = Arc<dyn Fn(&dyn Any) + Send + Sync>;

/// A *call*: any message for an entity, usually an input of its state machine.
#[allow(clippy::large_enum_variant, reason = "nearly every call is an input")]
pub enum Call {
    /// An input for its machine.
    Input(Input, DeliveryContext),
    /// A pending input of this session's client is safe.
    InputSafe(SessionId),
    /// The pending effects of that number are safe.
    EffectsSafe(u32),
    /// The entity was restored from a replica: repeat the pending effects of its previous owner.
    Resume,
    /// The node of this connection has the changes that the replica lacks.
    SocketCopy(SocketId, Box<SocketCopy>),
    /// Move to the node with this incarnation, or to the store.
    Leave(Incarnation),
    /// That node holds a replica with every change up to this one.
    ReplicaAck(Incarnation, Lsn),
    /// That node has no replica, or could not apply the change of that number.
    ReplicaNack(Incarnation, Lsn, ReplicaError),
    /// That node has dropped its replica, or a view has removed the node.
    ReplicaRevoked(Incarnation),
    /// The slot may have another backup: send it a snapshot if it has none.
    Replicate,
    /// The snapshot of that number was encoded, or could not be.
    Encoded(u64, Result<Encoded, Condition>),
    /// Run a function that reads the machine.
    Inspect(Inspector),
    /// Answer if the entity has no sessions and no unfinished work. The answer is the machine as
    /// JSON, or empty without state to move.
    ReportRest(tokio::sync::oneshot::Sender<serde_json::Result<Vec<u8>>>),
    /// Answer if the entity has unfinished work.
    ReportWork(tokio::sync::mpsc::UnboundedSender<()>),
    /// The address has moved between sites, or must be reloaded: drop the machine, and end when all
    /// replicas are revoked. Later inputs wait for that end, and so does `ReportRest`.
    Evict,
    /// As `Evict`, if the entity has no sessions, occupants or unfinished work.
    /// Only then it answers.
    EvictAtRest(tokio::sync::oneshot::Sender<()>),
    /// As `EvictAtRest`, but the entity first stores its idempotency keys for its successors.
    EvictForMaintenance,
    /// The slot was lost, or the node was removed from the cluster: end at once and drop all state.
    /// The sender is dropped at that moment.
    Discard(Option<tokio::sync::mpsc::Sender<()>>),
}
