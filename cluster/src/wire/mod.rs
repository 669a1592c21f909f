//! The control frames of links. Their format is frozen: variants are only appended, and `golden/`
//! holds the bytes of each.

mod body;
pub(crate) mod codec;
pub(crate) mod frame;
#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod golden;
mod unreadable;
mod variants;

pub use body::{Body, BodyError};
pub use unreadable::Unreadable;
pub(crate) use variants::variants;

use serde::{Deserialize, Serialize};

use crate::{Epoch, Incarnation, NodeId};

/// The oldest protocol version that this node supports.
pub(crate) const VERSION_MIN: u16 = 5;
/// The newest.
pub(crate) const VERSION_MAX: u16 = 5;

/// Everything that links send besides application messages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Control {
    /// The first frame of the dialling side.
    Hello(Hello),
    /// The first frame of the accepting side, if it accepts.
    Welcome(Welcome),
    /// The first and last frame of the accepting side, if it does not.
    Refuse(Refusal),
    /// A heartbeat that asks for a pong. `sent` is the sender's own clock, `received` counts
    /// messages. `time_millis` is the cluster time, if the sender knows it.
    Ping {
        sent: u64,
        received: u64,
        time_millis: Option<u64>,
    },
    /// The answer to a ping. `sent` is the value of the ping plus the time for which the answer was
    /// held back. Zero: the answer contains no promise.
    Pong { sent: u64, received: u64 },
    /// The number of messages received since the peer's incarnation began.
    Ack { received: u64 },
    /// The current view, as the register holds it.
    View { bytes: Vec<u8> },
    /// Asks whether the receiver has lost that incarnation, too.
    RequestVote { epoch: Epoch, suspect: Incarnation },
    /// The answer to [`Control::RequestVote`].
    Vote {
        epoch: Epoch,
        suspect: Incarnation,
        agree: bool,
    },
    /// The sender knows the view of that epoch. Its later answers to pings are valid for that view.
    Known { epoch: Epoch },
    /// After its welcome, the accepting side asks for a second connection that begins with this
    /// frame: the lane. It carries only messages and confirmations.
    Lane { key: u64 },
    /// The sender cannot reach the register and asks the receiver to write this view there. This
    /// frame is sent only to nodes that report by gossip that they reach the register.
    Propose { bytes: Vec<u8> },
}

/// The identity of the dialling side, and the node that it expects.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hello {
    /// The oldest supported protocol version.
    pub(crate) version_min: u16,
    /// The newest supported protocol version.
    pub(crate) version_max: u16,
    /// The cluster's name.
    pub(crate) cluster: String,
    /// The dialling node.
    pub(crate) node: NodeId,
    /// Its incarnation.
    pub(crate) incarnation: Incarnation,
    /// The incarnation that the dialling side expects.
    pub(crate) expects: Incarnation,
    /// The number of messages that it has received from that incarnation.
    pub(crate) received: u64,
    /// The epoch of its view.
    pub(crate) epoch: Epoch,
}

/// The accepting side's answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Welcome {
    /// The protocol version of this link.
    pub(crate) version: u16,
    /// The number of messages that it has received from the dialling incarnation.
    pub(crate) received: u64,
    /// The epoch of its view.
    pub(crate) epoch: Epoch,
}

/// Why a link is not accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum Refusal {
    /// No protocol version in common.
    #[error("no protocol version in common")]
    Version,
    /// Another cluster.
    #[error("another cluster")]
    Cluster,
    /// The certificate does not carry the node's name.
    #[error("the certificate has another name")]
    Name,
    /// The expected incarnation has ended.
    #[error("another incarnation lives here")]
    Incarnation,
    /// The dialling incarnation is not in the view that the accepting side knows.
    #[error("not a member")]
    NotMember,
    /// The other side dials. It now knows that the link is wanted.
    #[error("the other side dials")]
    WrongDirection,
}

impl Refusal {
    /// The value of the metric's label.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Refusal::Version => "version",
            Refusal::Cluster => "cluster",
            Refusal::Name => "name",
            Refusal::Incarnation => "incarnation",
            Refusal::NotMember => "not_member",
            Refusal::WrongDirection => "wrong_direction",
        }
    }
}
