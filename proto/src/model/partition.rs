//! The addresses of the [partitions](crate::external::partition) of an external domain, and the
//! choice among them.

use jid::{BareJid, Jid};

use crate::model::ids::SocketId;
use crate::model::options::Options;
use crate::stanza::Stanza;

/// The greatest number of partitions of one domain. A node dials at most so many connections
/// to a domain at once.
pub const PARTITIONS_MAX: u8 = 32;
/// The localpart of a partition's address, before its number. Partition 0 has the
/// address of the domain.
const PREFIX: &str = "partition-";

/// The number of partitions of the domain of an address: at least 1.
pub(crate) fn count(address: &Jid, options: &Options) -> u8 {
    let domain = address.domain().as_str();
    match options.component(domain) {
        Some(component) => component.partitions.max(1),
        None => options
            .federation
            .rules()
            .rule_for(domain)
            .partitions
            .max(1),
    }
}

/// Selects a partition by the FNV-1a hash of a key, which is the same in all builds.
fn select(key: &[u8], count: u8) -> u8 {
    let add = |hash: u32, byte: &u8| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193);
    let hash = key.iter().fold(0x811c_9dc5, add);
    u8::try_from((hash ^ (hash >> 16)) % u32::from(count)).unwrap_or_default()
}

/// The address of the entity of a partition.
pub fn address(domain: &Jid, partition: u8) -> BareJid {
    if partition == 0 {
        return domain.to_domain();
    }
    BareJid::stored(&format!("{PREFIX}{partition}@{}", domain.domain().as_str()))
        .unwrap_or_else(|_| domain.to_domain())
}

/// The partition that has this [`address`]; 0 for any other address.
pub fn number(entity: &Jid) -> u8 {
    let number = entity
        .node()
        .and_then(|node| node.as_str().strip_prefix(PREFIX)?.parse::<u8>().ok());
    number
        .filter(|number| *number < PARTITIONS_MAX)
        .unwrap_or(0)
}

/// The entity that takes a stanza for an external address. Without a stanza, `to`
/// names the partition.
pub fn entity_for(to: &Jid, stanza: Option<&Stanza>, options: &Options) -> BareJid {
    let of_sender = |from: &Jid| select(from.as_bare_str().as_bytes(), count(to, options));
    address(
        to,
        stanza.map_or_else(
            || number(to),
            |stanza| stanza.from.as_ref().map_or(0, of_sender),
        ),
    )
}

/// The partition of a connection that the peer has opened.
pub fn of_socket(domain: &Jid, socket: SocketId, options: &Options) -> u8 {
    select(
        [socket.node.0, socket.number]
            .map(u64::to_le_bytes)
            .as_flattened(),
        count(domain, options),
    )
}
