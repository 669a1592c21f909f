//! The kinds of entities: the trait, and its implementation for each machine.
//!
//! A new kind is one file in this directory and one line in [`crate::system::assembly`].
//! Replication, failover, handover and routing work for every kind in the table. Sites add their
//! two kinds to the table; the orphan rule keeps those files here.

mod component;
pub(crate) mod compressed;
mod held_stanzas;
mod host;
mod pubsub_node;
mod remote_domain;
mod room;
mod session;
mod site_outbox;

use std::time::Duration;

use jid::{BareJid, Jid};
use muster_cluster::{Role, hash64};
use muster_proto::hooks::Features;
use muster_proto::machine::{
    Clocks, ClusterTime, Env, Input, Machine, Out, SessionId, SocketCopy, Step, Then,
    UnreplicatedOutput,
};
use muster_proto::options::Options;
use muster_proto::rules::ask::Question;
use muster_proto::session::unreplicated::Client;
use muster_proto::sm_queue::SmQueue;
use muster_proto::stanza::Stanza;
use serde::{Deserialize, Serialize};

use crate::diagnostics::Peer;
use crate::other_sites::SiteHandle;

/// Identifies a kind of entity on links. The number of a kind never changes. Numbers from 128 on
/// are free for kinds outside this crate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KindId(pub u8);

/// The hash of an entity's address and kind. The idempotency keys of its effects depend on it.
pub(crate) fn name_hash<M: EntityKind>(address: &BareJid) -> u64 {
    hash64(address.as_str().as_bytes()) ^ u64::from(M::ID.0)
}

/// Puts the state that is not replicated back into a decompressed machine.
pub type RestoreTransient<M> = Box<dyn FnOnce(&mut M) + Send>;

/// A state machine that the cluster runs as an entity, with one owner and one replica.
pub trait EntityKind: Machine<Input: EntityInput> + Clone + Send + Unpin {
    /// The number of the kind.
    const ID: KindId;
    /// The name of the kind in logs and metrics.
    const NAME: &'static str;
    /// The role whose nodes own these entities. A kind with connections needs the default.
    const ROLE: Role = Role::Sessions;
    /// Whether the entity is an account. The answer of its provider then precedes the answers to
    /// [`Machine::load`].
    const IS_ACCOUNT: bool = false;
    /// Whether one input can cause many messages. Such an entity postpones its inputs
    /// while links are loaded.
    const FANS_OUT: bool = false;
    /// Whether the entity learns of connections without a login, as the partitions of an
    /// external domain do.
    const SHARES_CONNECTIONS: bool = false;
    /// Whether the home registry has a record for each entity. A site loads such an entity only
    /// if it is the home.
    const HAS_HOME: bool = false;
    /// Whether a stanza can create the entity, as for a room. The entity then claims its name, and
    /// keeps its state in a move.
    const CLAIMS_NAME: bool = false;
    /// Whether the last node stores a snapshot of the entity when it stops.
    const SURVIVES_STOP: bool = true;
    /// Whether the entity starts while the store is unavailable. [`Machine::restore`] then gets
    /// no replies.
    const STARTS_WITHOUT_STORE: bool = false;

    /// The address of the entity that serves `to`, if it is of this kind. The slot is a hash of
    /// that address. `stanza` is the stanza that is being routed; an order has none.
    fn entity_for(to: &Jid, stanza: Option<&Stanza>, options: &Options) -> Option<BareJid>;

    /// The question that a filter must answer before the machine gets this stanza. `client` is the
    /// session that has sent it. `asked` has the keys of the questions that have an answer.
    fn question(
        &self,
        _: &Stanza,
        _client: Option<SessionId>,
        _asked: &[String],
        _: &Env<'_>,
    ) -> Option<Question> {
        None
    }

    /// The size of a snapshot, in records that take about a microsecond to encode. Another thread
    /// encodes a large one.
    fn records(&self) -> usize {
        0
    }

    /// The size of the machine's data, for the quota of its domain.
    fn bytes(&self) -> usize {
        muster_cluster::encoded_len(self)
    }

    /// The approximate memory of a change in a batch for the backup, in bytes. `None`: the change
    /// is always sent at once.
    fn batch_bytes(_change: &Self::Change) -> Option<usize> {
        None
    }

    /// The clients whose nodes can keep a [`SocketCopy`]. Only a kind with such clients needs the
    /// next three methods.
    fn managed_clients(&self) -> impl Iterator<Item = Client> {
        std::iter::empty()
    }

    /// Divides the changes of a step among the nodes of these clients. `None`: the backup node
    /// needs the changes now.
    fn unreplicated_outputs(
        &self,
        _: &Out<Self>,
        _: &[Client],
    ) -> Option<Vec<(Client, UnreplicatedOutput)>> {
        None
    }

    /// Adds a change to those that the replica lacks. Returns the bytes of the stanzas that the
    /// replica no longer needs.
    fn defer_change(&self, deferred: &mut Vec<Self::Change>, change: Self::Change) -> usize {
        deferred.push(change);
        0
    }

    /// Completes a replica with the copy of each session. Returns the work for a later step.
    fn recover(
        &mut self,
        _copies: Vec<(SessionId, Option<SocketCopy>)>,
        _: &Features,
    ) -> Then<Self, ()> {
        Box::new(|_, (), _| {})
    }

    /// Removes what the store must not have from a machine that stops. Returns the accepted
    /// messages that only the machine has. If its snapshot cannot be used, a new machine gets each
    /// as [`Input::Undelivered`].
    fn prepare_stop(&mut self, _: Clocks) -> Vec<Stanza> {
        Vec::new()
    }

    /// Whether the entity must handle this stanza although it knows its idempotency key.
    fn is_new_attempt(&self, _stanza: &Stanza) -> bool {
        false
    }

    /// Whether [`Self::is_new_attempt`] depends on state that the store lacks.
    fn expects_new_attempts(&self) -> bool {
        false
    }

    /// Whether the machine has been created. A room needs its name for that.
    fn exists(&self) -> bool {
        true
    }

    /// Whether the machine has state that is not in the store and must move with
    /// it to another site.
    fn has_state_to_move(&self) -> bool {
        false
    }

    /// The number of client sessions in the machine, for operators.
    fn sessions(&self) -> usize {
        0
    }

    /// The number of devices that stay in rooms without a session, for operators.
    fn sleeping_devices(&self, _features: &Features) -> usize {
        0
    }

    /// Whether the machine may become a compressed snapshot while it is quiet. Such a machine
    /// has no connections.
    fn is_compressible(&self) -> bool {
        false
    }

    /// Removes the state that a snapshot lacks, before the machine is compressed. `None`: it is
    /// too early for that.
    fn take_transient(&mut self, _now: ClusterTime) -> Option<RestoreTransient<Self>> {
        None
    }

    /// The domain, if the entity is one of its partitions. Traces use this address.
    fn external_domain(&self) -> Option<&BareJid> {
        None
    }

    /// The connections of the entity.
    fn peers(&self) -> Vec<Peer<'_>> {
        Vec::new()
    }

    /// Whether the user has blocked the sender of this stanza, for traces.
    fn blocks(&self, _stanza: &Stanza, _env: &Env<'_>) -> bool {
        false
    }

    /// Whether the address is that of an account that does not exist, for traces.
    fn is_unknown_account(&self) -> bool {
        false
    }

    /// The numbers of the sessions of all clients, also of those without a connection.
    fn session_ids(&self) -> impl Iterator<Item = SessionId> {
        std::iter::empty()
    }

    /// Whether a connection has the session of that number here.
    fn has_connection(&self, _sid: SessionId) -> bool {
        false
    }

    /// The queue of that session, if it is managed.
    fn queue(&self, _sid: SessionId) -> Option<&SmQueue> {
        None
    }

    /// Tells the machine that all inputs of a connection up to the stanza of that number are safe.
    fn count(&mut self, _sid: SessionId, _number: u32, _step: &mut Step<'_, Self>) {}

    /// Commits a change without content, so that the replica gets the key of the input and the
    /// effects of the step. Only a kind that answers requests needs this.
    fn record_input(&mut self, _step: &mut Step<'_, Self>) {}

    /// The time for which the confirmation of an entry from a backlog waits, so that slow
    /// clients can catch up.
    fn backlog_pause(&mut self, _env: &Env<'_>) -> Duration {
        Duration::ZERO
    }

    /// Passes the state of the machine to tasks of this node. Called after steps.
    fn publish(&mut self, _sites: &SiteHandle) {}
}

/// The input type of a machine. [`Stanza`] suits a kind that only takes routed stanzas;
/// [`Input`] has all inputs.
pub trait EntityInput: Sized {
    /// Converts an input. `None`: the machine ignores it.
    fn from_input(input: Input) -> Option<Self>;
}

impl EntityInput for Input {
    fn from_input(input: Input) -> Option<Self> {
        Some(input)
    }
}

impl EntityInput for Stanza {
    fn from_input(input: Input) -> Option<Self> {
        if let Input::Stanza(stanza) = input {
            Some(stanza)
        } else {
            None
        }
    }
}
