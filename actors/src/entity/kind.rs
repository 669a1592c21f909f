//! The trait for kinds of entities, and the calls that an entity receives.

use std::sync::Arc;

use jid::BareJid;
use muster_cluster::{Encoded, Lsn, Role};
use muster_proto::machine::{Machine, Out, SocketId};
use muster_proto::stanza::{Condition, Kind, MessageType, Stanza};

use crate::context::NodeContext;
use crate::entity::registry::EntityRegistry;
use crate::poison::Fingerprint;
use crate::replication::completion::DeliveryContext;
use crate::replication::journal::{DeliveryJournal, JournalDelta};
use crate::replication::replicas::Replicas;
use crate::transport::deliveries::RoutedMessage;
use crate::transport::message::{Lacking, NodeMessage};

/// A machine with more records than this is encoded on another thread. One record takes about a microsecond.
pub(super) const LARGE: usize = 500;

/// A state machine that an [`super::EntityActor`] runs.
pub trait EntityKind: Machine<Input: Unpin> + Clone + Send + Unpin {
    /// The role whose nodes own these entities.
    const ROLE: Role;
    /// The name of the kind in logs.
    const NAME: &'static str;
    /// Whether one input can cause many messages.
    const MULTIPLIES: bool;

    /// The registry of this kind.
    fn registry(context: &NodeContext) -> &EntityRegistry<Self>;

    /// The replicas of this kind.
    fn replicas(context: &NodeContext) -> &Replicas<Self>;

    /// The address of the machine.
    fn address(&self) -> &BareJid;

    /// Whether encoding a snapshot takes so long that it must not happen on the thread of the entity.
    fn is_large(&self) -> bool;

    /// The number of client sessions in the machine.
    fn sessions(&self) -> usize {
        0
    }

    /// The stanza in an input, if it has one.
    fn stanza(input: &Self::Input) -> Option<&Stanza>;

    /// Whether the input is a message to all occupants of a room.
    fn is_groupchat(input: &Self::Input) -> bool {
        Self::stanza(input).is_some_and(|stanza| stanza.kind == Kind::Message(MessageType::Groupchat))
    }

    /// Informs the sender of an input that it was refused.
    fn refuse(
        context: &Arc<NodeContext>,
        input: Self::Input,
        condition: Condition,
        delivery: &DeliveryContext,
    );

    /// The fingerprint of an input for the entity at `address`. None: the input is never repeated.
    fn fingerprint(address: &BareJid, input: &Self::Input) -> Option<Fingerprint>;

    /// Refuses an input that is in quarantine. Returns the input that the machine gets in its place.
    fn refuse_poison(
        context: &Arc<NodeContext>,
        address: &BareJid,
        input: Self::Input,
        delivery: &DeliveryContext,
    ) -> Option<Self::Input>;

    /// Converts an input into a message that this node keeps until the owner on another node confirms it.
    ///
    /// # Errors
    /// Gives the input back if its sender keeps it.
    fn routed(address: &BareJid, input: Self::Input) -> Result<RoutedMessage, Self::Input>;

    /// Sends an input, which its sender keeps, to the owner on another node.
    ///
    /// # Errors
    /// Gives the input back with the reason.
    fn send(
        context: &NodeContext,
        to: u64,
        address: &BareJid,
        input: Self::Input,
        said: Option<(SocketId, u64)>,
    ) -> Result<(), (Self::Input, Condition)>;

    /// Sends the machine to its new owner.
    ///
    /// # Errors
    /// Gives the machine back with the reason, see [`NodeContext::send`].
    fn give(self, context: &NodeContext, to: u64, journal: &DeliveryJournal)
    -> Result<(), (Self, Condition)>;

    /// The message that sends a snapshot to the backup, with the owner's epoch and the number of the last change.
    fn copy(self, epoch: u64, lsn: Lsn, journal: DeliveryJournal) -> NodeMessage;

    /// The message that sends the replica of a dead owner to its successor.
    fn orphan(self, journal: DeliveryJournal) -> NodeMessage;

    /// The message that sends changes to the backup, with the owner's epoch and the number of the last change.
    fn changes(&self, epoch: u64, lsn: Lsn, changes: Vec<Self::Change>, delta: JournalDelta) -> NodeMessage;

    /// How an input relates to the other inputs of its client.
    fn spoken(_input: &Self::Input) -> ClientInput {
        ClientInput::Other
    }

    /// Whether a client has the session of that number here.
    fn has_client(&self, _sid: u64) -> bool {
        true
    }

    /// All inputs of the session's client up to the stanza of that number are safe.
    fn count(&mut self, _sid: u64, _number: u32, _out: &mut Out<Self>) {}

    /// Replaces an input that a previous owner has handled already. None: nothing is left to do.
    fn known(_input: Self::Input) -> Option<Self::Input> {
        None
    }

    /// A copy of a request, to handle it a second time.
    fn again(_input: &Self::Input) -> Option<Self::Input> {
        None
    }
}

/// A machine that was received from another node, or restored from a replica.
pub struct EntitySnapshot<M> {
    /// The machine.
    pub machine: Box<M>,
    /// The journal of its previous owner.
    pub journal: DeliveryJournal,
    /// Nodes that keep an older replica until the new backup has one.
    pub formers: Vec<u64>,
}

/// How an input relates to the other inputs of its client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientInput {
    /// The input has no number.
    Other,
    /// The client is informed when all effects of the input are safe.
    Says {
        /// The number of the session.
        sid: u64,
        /// The number of the stanza in a managed stream.
        number: Option<u32>,
        /// Whether a repetition would have a second effect.
        counts: bool,
    },
    /// The client asks which of its earlier inputs are safe.
    Asks {
        /// The number of the session.
        sid: u64,
    },
    /// A new connection asks which inputs are safe.
    Resumes,
}

/// Looks at a machine.
pub type Look<M> = Arc<dyn Fn(&M) + Send + Sync>;

/// A call to an entity.
pub enum Call<M: Machine> {
    /// An input for its machine.
    Input(M::Input, DeliveryContext),
    /// A pending input of this session's client is safe.
    Safe(u64),
    /// The pending effects of that number are safe.
    Done(u32),
    /// The entity was restored from a replica: repeat the pending effects of its previous owner.
    Resume,
    /// Move to this node.
    Leave(u64),
    /// That node holds a replica with every change up to this one.
    Backed(u64, Lsn),
    /// That node has no replica, or could not apply the change of that number.
    Lacking(u64, Lsn, Lacking),
    /// The slot may have another backup.
    Copy,
    /// The snapshot of that number was encoded, or could not be.
    Encoded(u64, Result<Encoded, Condition>),
    /// Look at the machine.
    Look(Look<M>),
    /// The slot was lost, or the node was removed from the cluster: end at once and drop all state.
    Forget,
}
