//! The requests with which a command begins and ends the
//! [maintenance](muster_proto::maintenance) of addresses.
//!
//! The command reaches the nodes only through the store. It adds a request, and a node confirms by
//! removing it. A node that cannot confirm a request replaces its value with the reason.

use std::fmt;

use jid::BareJid;
use muster_proto::store::{CLUSTER, Write};
use serde::{Deserialize, Serialize};

muster_proto::store::table! {
    /// The requests that no node has confirmed. Each field is a [`MaintenanceRequest`],
    /// or [`DELAY_FIELD`].
    pub MAINTENANCE_REQUESTS: Map<str, RequestState> = "maintenance-requests", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip, backup: false;
}

/// The field in which a command asks how long users wait. Any node answers, so the command depends
/// on no single node.
pub const DELAY_FIELD: &str = "delay";

/// The value of a request: the question of the command, or the answer of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RequestState {
    /// The command wants to change the address. At a site, the node first makes this site its home.
    Begin,
    /// The command has made its last change. Each load that has begun before must end.
    End,
    /// The name has its home at another site.
    Elsewhere,
    /// An earlier account of this name still has rights.
    NotPurged,
    /// The name could not be claimed, for this reason. The command can ask again.
    Failed(String),
    /// The question in [`DELAY_FIELD`].
    DelayWanted,
    /// The delay of users' work, in milliseconds.
    DelayMillis(u64),
}

/// A request to the owner of an address. `Display` gives its stored form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MaintenanceRequest {
    /// An account, a room or a publish-subscribe node: no machine may have its data in memory.
    /// Or a domain: all nodes must apply its [rules for imported accounts](muster_proto::imported).
    pub address: BareJid,
    /// The id of the mark. A request for an address without this mark is removed without an effect.
    pub id: u64,
}

impl MaintenanceRequest {
    pub(crate) fn parse(field: &str) -> Option<Self> {
        let (id, address) = field.split_once(' ')?;
        Some(Self {
            address: BareJid::stored(address).ok()?,
            id: id.parse().ok()?,
        })
    }

    /// The write that stores the request, or the answer to it.
    pub fn write(&self, state: &RequestState) -> Write {
        MAINTENANCE_REQUESTS.set(CLUSTER, &self.to_string(), state)
    }

    pub(crate) fn removal(&self) -> Write {
        MAINTENANCE_REQUESTS.remove(CLUSTER, &self.to_string())
    }
}

impl fmt::Display for MaintenanceRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.id, self.address)
    }
}
