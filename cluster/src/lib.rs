//! Makes several processes one cluster. This crate decides which nodes are members, which node owns
//! each slot (a group of keys), and carries messages between nodes.
//!
//! The crate knows nothing about XMPP: it is generic over the message type, and keys are bytes.
//! `muster_actors` builds on it. The *view*, which is the list of members, changes only by
//! compare-and-set in a `ViewRegister`. `muster_storage` implements that register in the store.
//!
//! Begin with `Cluster`, the handle that the rest of the program uses. Then read `view`, and
//! `ring`, which computes the owners from a view. `membership` decides when the view changes, and
//! `lease` stops an owner before its successor begins. `link` has the connections, and `slot` has
//! the state machines of replicas and handovers.

pub mod admission;
#[doc(hidden)]
pub mod bench;
pub mod clock;
mod cluster;
mod cluster_time;
mod config;
pub mod critical;
mod driver;
mod epoch;
mod error;
mod gossip;
mod health;
mod identity;
mod keyring;
mod lease;
mod link;
mod log_throttle;
pub mod map;
pub mod marks;
// Public only for the model checker.
#[doc(hidden)]
pub mod membership;
mod metrics;
mod node_id;
pub mod priority;
mod register;
mod ring;
mod share_steps;
mod shared;
pub mod simulation;
mod slot;
mod status;
mod thread;
mod tls;
mod view;
mod view_history;
mod wire;

pub use cluster::{Cluster, Encoded, Inbox, Message, Peer};
pub use config::{
    Config, Endpoint, JOIN_PREAMBLE, Limits, Network, ProcessLock, Secret, TlsMaterial,
};
pub use epoch::Epoch;
pub use error::{RecoverError, SendError, StartError, TransitionError};
pub use health::Fitness;
pub use identity::{Conflict, Identity};
pub use keyring::Keyring;
pub use link::{Draft, DraftLink, LINK_CLOSURE};
pub use metrics::muster_link_refused_total;
pub use muster_ids::{Incarnation, Slot, hash64};
pub use node_id::{NodeId, NodeIdError, incarnation_now};
pub use register::{MemoryRegister, RegisterError, ViewRegister};
pub use ring::{RoutingTable, Share};
pub use shared::Addresses;
pub use slot::{HandledNumbers, Lsn, ReplicaSet, handover};
pub use status::{GossipReport, LinkStatus, Liveness, Load, MemberStatus, Phase, Status};
pub use tls::{TlsReader, link_context_builder};
pub use view::{Member, Role, Roles, State, View};
pub use view_history::ViewChange;
pub use wire::codec::{encoded_len, from_bytes, to_bytes};
pub use wire::{Body, BodyError, Unreadable};
