//! The requests with which a command begins and ends the [maintenance](muster_proto::maintenance) of addresses.
//!
//! The command reaches the nodes only through the store. It adds a request, and a node confirms by removing it.

use std::fmt;

use jid::BareJid;
use muster_proto::store::{CLUSTER, Write};

muster_proto::store::table! {
    /// The requests that no node has confirmed. Each field is a [`MaintenanceRequest`].
    pub MAINTENANCE_REQUESTS: Map<str, ()> = "maintenance-requests", Codec::EMPTY,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip, backup: false;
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
        Some(Self { address: BareJid::stored(address).ok()?, id: id.parse().ok()? })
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
