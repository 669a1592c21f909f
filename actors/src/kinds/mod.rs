//! The kinds of entities: the trait that each implements, and the table that a node holds.
//!
//! A new kind is one file in this directory and one line in [`built_in`]. Replication, failover, handover and routing
//! work for every kind in the table. Sites add their two kinds to the table; the orphan rule keeps those files here.

mod component;
mod held_stanzas;
mod host;
mod pubsub_node;
mod remote_domain;
mod room;
mod session;
mod site_outbox;

use std::sync::Arc;
use std::time::Duration;

use jid::{BareJid, Jid};
use muster_cluster::{Body, BodyError, Role};
use muster_proto::component::Component;
use muster_proto::hooks::Features;
use muster_proto::host::Host;
use muster_proto::machine::{Env, Input, Machine, Step};
use muster_proto::options::Options;
use muster_proto::pubsub::PubsubNode;
use muster_proto::remote_domain::RemoteDomain;
use muster_proto::room::Room;
use muster_proto::session::Session;
use muster_proto::stanza::Stanza;
use serde::{Deserialize, Serialize};

use crate::context::NodeContext;
use crate::diagnostics::Peer;
use crate::entity::mailbox::Recipient;
use crate::entity::registry::EntityRegistry;
use crate::entity::{Call, EntityActor, EntitySnapshot};
use crate::executor::Executor;
use crate::transport::body::{self, DecodedBody};
use crate::transport::message::NodeMessage;

/// The kinds that every node has. The router asks them in this order.
fn built_in() -> Vec<KindSpec> {
    vec![
        KindSpec::of::<Session>(),
        KindSpec::of::<Room>(),
        // A host would take all stanzas to the address of a service.
        KindSpec::of::<PubsubNode>(),
        KindSpec::of::<Host>(),
        KindSpec::of::<Component>(),
        KindSpec::of::<RemoteDomain>(),
    ]
}

/// Identifies a kind of entity on links. The number of a kind never changes. Numbers from 128 on are free for kinds
/// outside this crate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KindId(pub u8);

/// A state machine that the cluster runs as an entity, with one owner and one replica.
pub trait EntityKind: Machine<Input: EntityInput> + Clone + Send + Unpin {
    /// The number of the kind.
    const ID: KindId;
    /// The name of the kind in logs and metrics.
    const NAME: &'static str;
    /// The role whose nodes own these entities. A kind with connections needs the default.
    const ROLE: Role = Role::Sessions;
    /// Whether the entity is an account. The answer of its provider then precedes the answers to [`Machine::load`].
    const IS_ACCOUNT: bool = false;
    /// Whether one input can cause many messages. Such an entity postpones its inputs while links are loaded.
    const FANS_OUT: bool = false;
    /// Whether the home registry has a record for each entity. A site loads such an entity only if it is the home.
    const HAS_HOME: bool = false;
    /// Whether a stanza can create the entity, as for a room. The entity then claims its name, and keeps its state in a move.
    const CLAIMS_NAME: bool = false;

    /// The address of the entity that serves `to`, if it is of this kind. The slot is a hash of that address.
    /// `stanza` is the stanza that is being routed; an order has none.
    fn entity_for(to: &Jid, stanza: Option<&Stanza>, options: &Options) -> Option<BareJid>;

    /// The size of a snapshot, in records that take about a microsecond to encode. Another thread encodes a large one.
    fn records(&self) -> usize {
        0
    }

    /// The size of the machine's data, for the quota of its domain.
    fn bytes(&self) -> usize {
        muster_cluster::encoded_len(self)
    }

    /// Whether the machine has been created. A room needs its name for that.
    fn exists(&self) -> bool {
        true
    }

    /// Whether the machine has state that is not in the store and must move with it to another site.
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

    /// The connections of the entity, for traces.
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

    /// Whether a connection has the session of that number here.
    fn has_connection(&self, _sid: u64) -> bool {
        false
    }

    /// All inputs of a connection up to the stanza of that number are safe.
    fn count(&mut self, _sid: u64, _number: u32, _step: &mut Step<'_, Self>) {}

    /// The time for which the confirmation of an entry from a backlog waits, so that slow clients can catch up.
    fn backlog_pause(&mut self, _env: &Env<'_>) -> Duration {
        Duration::ZERO
    }

    /// Passes the state of the machine to tasks of this node. Called after steps.
    fn publish(&mut self, _context: &Arc<NodeContext>) {}
}

/// The input type of a machine. [`Stanza`] suits a kind that only takes routed stanzas; [`Input`] has all inputs.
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
        if let Input::Stanza(stanza) = input { Some(stanza) } else { None }
    }
}

type Start = fn(&Executor, Arc<NodeContext>, BareJid, u16, Option<EntitySnapshot>) -> Recipient<Call>;

/// An [`EntityKind`] without its type: one entry of the table of kinds.
#[derive(Clone, Copy, Debug)]
pub struct KindSpec {
    pub(crate) id: KindId,
    pub(crate) name: &'static str,
    pub(crate) role: Role,
    pub(crate) fans_out: bool,
    entity_for: fn(&Jid, Option<&Stanza>, &Options) -> Option<BareJid>,
    pub(crate) start: Start,
    pub(crate) decode: fn(&NodeMessage, Body<'_>) -> Result<DecodedBody, BodyError>,
}

impl KindSpec {
    /// The entry for this kind.
    pub const fn of<M: EntityKind>() -> Self {
        Self {
            id: M::ID,
            name: M::NAME,
            role: M::ROLE,
            fans_out: M::FANS_OUT,
            entity_for: M::entity_for,
            start: EntityActor::<M>::start,
            decode: body::decode::<M>,
        }
    }
}

/// The table of kinds, with the entities and the replicas of each on this node.
pub struct Kinds(Vec<EntityRegistry>);

impl Kinds {
    /// The built-in kinds, those of sites, and `more`. The router asks `more` first.
    ///
    /// # Panics
    /// Two kinds have the same number.
    pub fn new(more: Vec<KindSpec>, of_sites: &[KindSpec], executors: &[Executor]) -> Self {
        let mut kinds = Self(Vec::new());
        for kind in more.into_iter().chain(built_in()).chain(of_sites.iter().copied()) {
            assert!(kinds.get(kind.id).is_none(), "the kind {} has the number of another kind", kind.name);
            kinds.0.push(EntityRegistry::new(kind, executors));
        }
        kinds
    }

    /// All kinds.
    pub fn iter(&self) -> impl Iterator<Item = &EntityRegistry> {
        self.0.iter()
    }

    /// The kind of that number. `None`: only another node has this kind.
    pub fn get(&self, id: KindId) -> Option<&EntityRegistry> {
        self.iter().find(|registry| registry.kind.id == id)
    }

    /// The kind of that type.
    ///
    /// # Panics
    /// The kind is not in the table.
    pub fn of<M: EntityKind>(&self) -> &EntityRegistry {
        self.get(M::ID).expect("a kind that is in use is in the table")
    }

    /// The kind and the address of the entity that serves `to`: see [`EntityKind::entity_for`].
    pub fn entity_for(
        &self,
        to: &Jid,
        stanza: Option<&Stanza>,
        options: &Options,
    ) -> Option<(&EntityRegistry, BareJid)> {
        self.iter().find_map(|registry| Some((registry, (registry.kind.entity_for)(to, stanza, options)?)))
    }
}
