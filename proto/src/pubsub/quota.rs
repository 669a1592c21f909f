//! Storage limits. The nodes of a user have one quota for the user, and another for subscriptions and items of others.

use jid::{BareJid, Jid};

use super::nodes::{Affiliation, Node, Nodes};
use super::rights::affiliation;
use crate::hooks::Cx;
use crate::stanza::{Condition, StanzaError};

/// Nodes of one user: at the account, and as many at the service.
pub const NODES_MAX: usize = 256;
/// Bytes that the nodes of one user may need in memory, so that a copy of the account stays small.
const MEMORY_MAX: usize = 512 * 1024;
/// Bytes that the items of one user may need in the store.
const STORED_MAX: usize = 16 * 1024 * 1024;
/// Bytes that the creators of all nodes of a service may need in memory. Other users have half as much.
const SERVICE_MEMORY_MAX: usize = 8 * 1024 * 1024;
/// The last quarter of a service's memory is for creators who need fewer bytes than this.
const SMALL_MEMORY_MAX: usize = 16 * 1024;

/// Whether the sender is neither a contact of the account nor affiliated with the node.
pub(super) fn is_stranger(cx: &Cx<'_, '_>, node: &Node, who: &Jid) -> bool {
    cx.session.roster.item(&who.to_bare()).is_none()
        && affiliation(cx.session, cx.env, node, who) <= Affiliation::None
}

/// Whether a user may add so much to the own nodes. `all` is the state before that.
pub(super) fn fits(
    all: &Nodes,
    creator: Option<&BareJid>,
    more_nodes: usize,
    more_memory: usize,
    more_stored: usize,
) -> Result<(), StanzaError> {
    let used = all.used_by(creator);
    let memory = used.memory.saturating_sub(used.others_memory) + more_memory;
    let service_max = if memory < SMALL_MEMORY_MAX { SERVICE_MEMORY_MAX } else { SERVICE_MEMORY_MAX / 4 * 3 };
    let text = match () {
        () if used.nodes + more_nodes > NODES_MAX => format!("You may have {NODES_MAX} nodes here."),
        () if used.stored.saturating_sub(used.others_stored) + more_stored > STORED_MAX => {
            format!("Your items may have {} MiB here. Remove some first.", STORED_MAX >> 20)
        }
        () if memory > MEMORY_MAX => {
            "You have too many items and members here. Remove some first.".to_owned()
        }
        () if creator.is_some() && all.memory_parts().0 + more_memory > service_max => {
            "This service is full.".to_owned()
        }
        () => return Ok(()),
    };
    Err(Condition::ResourceConstraint.text(text))
}

/// Whether `who` may add subscriptions or items of this size to a node. All strangers together have as much as the creator, and one
/// origin a quarter of that. Contacts and affiliated users have half as much on top.
pub(super) fn fits_others(
    cx: &Cx<'_, '_>,
    node: &Node,
    who: &Jid,
    more_memory: usize,
    more_stored: usize,
) -> Result<(), StanzaError> {
    let Some(all) = cx.session.features.get::<Nodes>() else { return Ok(()) };
    let (options, creator) = (cx.env.options, node.config.creator.as_ref());
    let exceeds = |(memory, stored): (usize, usize), quarters: usize| {
        memory + more_memory > MEMORY_MAX / 4 * quarters
            || (more_stored > 0 && stored + more_stored > STORED_MAX / 4 * quarters)
    };
    let of_origin = || {
        let origin = options.origin(who);
        let nodes = all.iter().filter(|(_, other)| other.config.creator.as_ref() == creator);
        let entries = nodes
            .flat_map(|(_, node)| node.entries_of_others())
            .filter(|(jid, ..)| options.origin(jid) == origin);
        entries.fold((0, 0), |sum, (_, memory, stored)| (sum.0 + memory, sum.1 + stored))
    };
    let (used, is_stranger) = (all.used_by(creator), is_stranger(cx, node, who));
    let used = (used.others_memory, used.others_stored);
    let service_max = SERVICE_MEMORY_MAX / if is_stranger && options.is_foreign(who) { 4 } else { 2 };
    let text = match () {
        () if exceeds(used, if is_stranger { 4 } else { 6 }) => {
            "This node takes no more subscriptions and items of other users."
        }
        () if all.memory_parts().1 + more_memory > service_max => "This service is full.",
        () if is_stranger && exceeds(used, 1) && exceeds(of_origin(), 1) => {
            "You, or the users of your server, have too many subscriptions and items here."
        }
        () => return Ok(()),
    };
    Err(Condition::ResourceConstraint.text(text))
}
