//! The memory that groups take on each node, and its limit for a domain.
//!
//! The figures are estimates. Most texts count twice, because an index has a copy.

use super::{Group, GroupError};
use crate::accounts::AccountEnvironment;

/// The bytes of a group without its texts, links and members.
pub const GROUP_BYTES: usize = 1_024;
/// The bytes of a member, a room or a further group, without its texts.
const ENTRY_BYTES: usize = 128;

/// The bytes of a group without its members.
pub(super) fn settings_bytes(id: &str, group: &Group) -> usize {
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
pub(super) fn member_bytes(address: &str, name: &[u8]) -> usize {
    ENTRY_BYTES + 2 * address.len() + name.len()
}

/// Refuses a change that replaces `old` bytes by more, if the groups of the domain would then
/// exceed their quota. The usage comes from the copy of this node, so a command without a
/// node has no quota.
pub(super) fn check(
    host: &impl AccountEnvironment,
    domain: &str,
    old: usize,
    new: usize,
) -> Result<(), GroupError> {
    let options = host.options();
    match options
        .domain(domain)
        .filter(|_| host.has_cluster())
        .map(|domain| domain.quota.group_bytes_limit())
    {
        Some(max) if new > old && (options.groups.bytes(domain) + new - old) as u64 > max => {
            Err(GroupError::Invalid(format!(
                "{domain} has reached its quota of {max} bytes for groups. \
                 Remove groups or members, or ask the operator to raise quota.group_bytes_max."
            )))
        }
        _ => Ok(()),
    }
}
