//! Errors, one enum for each operation that can fail.

use std::io;
use std::net::SocketAddr;

use crate::{Conflict, NodeId, RegisterError};

/// Why a node does not start. Each message names what to fix.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The cluster key is too short.
    #[error("the cluster key has {0} bytes and needs at least 32")]
    KeyTooShort(usize),
    /// A certificate or key cannot be used.
    #[error("the link certificate: {what}: {reason}")]
    Tls {
        /// The part that is wrong.
        what: &'static str,
        /// OpenSSL's reason.
        reason: String,
    },
    /// The certificate belongs to another node.
    #[error(
        "the link certificate has neither the node's name {0} nor the cluster's name {1:?} as a DNS name in its subjectAltName: \
         every other node would refuse it"
    )]
    CertificateName(NodeId, String),
    /// An address cannot be bound.
    #[error("cannot listen on {address} for {purpose}: {error}")]
    Bind {
        /// `links` or `gossip`.
        purpose: &'static str,
        /// The address.
        address: SocketAddr,
        /// The system's error.
        error: io::Error,
    },
    /// Other nodes cannot use the announced address.
    #[error("{purpose}: others cannot reach {address}; set the address to advertise")]
    Advertise {
        /// `links` or `gossip`.
        purpose: &'static str,
        /// The address.
        address: SocketAddr,
    },
    /// The thread or gossip could not be started.
    #[error("cannot start the cluster: {0}")]
    Io(#[from] io::Error),
    /// The store belongs to other nodes.
    #[error(transparent)]
    Conflict(#[from] Conflict),
    /// The register is unavailable.
    #[error(transparent)]
    Register(#[from] RegisterError),
}

/// Why a view was not recovered.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecoverError {
    /// These members answered through the store.
    #[error(
        "old members are alive, among them {0:?}. Stop all of them first. A working cluster needs no recovery: \
         `muster node remove` removes its dead nodes"
    )]
    Alive(Vec<NodeId>),
    /// The link addresses of these members accept connections.
    #[error(
        "old members seem to be alive: the link addresses of {0:?} accept connections. Stop them first. If they use \
         another store and this one is a copy, add --copy"
    )]
    Listening(Vec<NodeId>),
    /// A node changed the view during the recovery.
    #[error("a running node has changed the view meanwhile; run the command again")]
    Changed,
    /// The register is unavailable.
    #[error(transparent)]
    Register(#[from] RegisterError),
}

/// Why a message was not accepted. The message is given back.
#[derive(Debug, thiserror::Error)]
pub enum SendError<M> {
    /// The peer receives more slowly than this node sends. Wait, or refuse the work that
    /// caused the message.
    #[error("the peer's outbox is full")]
    Full(M),
    /// The incarnation is no member, is down, or is this node itself.
    #[error("the peer is not a member")]
    Unreachable(M),
    /// The message is larger than [`Limits::message_bytes_max`](crate::Limits::message_bytes_max).
    #[error("the message is too large")]
    TooLarge(M),
    /// The peer runs an older version that does not know this message or a part of it.
    #[error("the version of the peer does not support this message")]
    Unknown(M),
}

/// Why the state of this node did not change as requested.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TransitionError {
    /// Other nodes declared this incarnation down, or a newer one took its place.
    #[error("this incarnation was removed from the cluster")]
    Evicted,
    /// The cluster was stopped.
    #[error("the cluster is stopped")]
    Stopped,
    /// The register could not be reached, or no majority, in time.
    #[error("no agreement in time")]
    Timeout,
    /// That node is not a member.
    #[error("there is no {0} in this cluster")]
    NoMember(NodeId),
    /// That node is not down.
    #[error(
        "{0} is not down. Stop the node first. If most nodes are permanently gone, run `muster cluster recover`"
    )]
    NotDown(NodeId),
}
