//! The memory that groups take on each node, and its limit for a domain.
//!
//! The figures are estimates. Most texts count twice, because an index has a copy.

use super::Group;

/// The bytes of a group without its texts, links and members.
pub const GROUP_BYTES: usize = 1_024;
/// The bytes of a member, a room or a further group, without its texts.
const ENTRY_BYTES: usize = 128;

/// The bytes of a group without its members.
pub(crate) fn settings_bytes(id: &str, group: &Group) -> usize {
    let rooms = group
        .rooms
        .iter()
        .map(|room| ENTRY_BYTES + 2 * room.as_str().len());
    let seen = group
        .sees
        .iter()
        .map(|seen| ENTRY_BYTES + 2 * seen.len() + id.len());
    GROUP_BYTES
        + 2 * (id.len() + group.name.len())
        + group.description.len()
        + rooms.chain(seen).sum::<usize>()
}

/// The bytes of one membership.
pub(crate) fn member_bytes(address: &str, name: &[u8]) -> usize {
    ENTRY_BYTES + 2 * address.len() + name.len()
}
