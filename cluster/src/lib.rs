//! Membership, ownership of slots, and links between nodes. Generic over the message type; keys are bytes.

pub mod admission;
#[doc(hidden)]
pub mod bench;
pub mod clock;
mod cluster;
mod config;
mod driver;
mod error;
mod gossip;
mod identity;
mod keyring;
mod lease;
mod link;
mod log_throttle;
pub mod map;
mod membership;
mod metrics;
mod node_id;
pub mod priority;
mod register;
mod ring;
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
pub use config::{Config, Endpoint, JOIN_PREAMBLE, Limits, Network, ProcessLock, Secret, TlsMaterial};
pub use error::{RecoverError, SendError, StartError, TransitionError};
pub use identity::{Conflict, Identity};
pub use keyring::Keyring;
pub use node_id::{Incarnation, NodeId, NodeIdError};
pub use register::{MemoryRegister, RegisterError, ViewRegister};
pub use ring::{Share, Table};
pub use shared::Addresses;
pub use slot::{CommitIndex, Lsn, Slot, hash64};
pub use status::{GossipReport, LinkStatus, Liveness, Load, MemberStatus, Phase, Status};
pub use tls::{TlsReader, link_context_builder};
pub use view::{Member, Role, Roles, State, View};
pub use view_history::ViewChange;
pub use wire::codec::encoded_len;
pub use wire::{Body, BodyError, Unreadable};
