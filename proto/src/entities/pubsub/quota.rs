//! Storage limits. The nodes of a user have one quota for the user, and another for subscriptions
//! and items of others.

use std::time::Duration;

use jid::{BareJid, Jid};

use super::container::NodeContainer;
use super::nodes::{Affiliation, Node, StorageUsage};
use super::rights::affiliation;
use crate::base::token_bucket::Rate;
use crate::entities::hooks::Cx;
use crate::model::options::Limits;
use crate::stanza::{Condition, StanzaError};

/// The maximum number of nodes of one user. It applies separately to the account
/// and to the service.
pub const NODES_MAX: usize = 256;
/// Bytes that the nodes of one user may need in memory, so that the snapshot of the
/// account stays small.
const MEMORY_MAX: usize = 512 * 1024;
/// Bytes that other users may need in memory at the nodes that an administrator has created at a
/// service: more than 100,000 subscriptions.
const ADMINISTRATOR_MEMORY_MAX: usize = 8 * 1024 * 1024;
/// Bytes that the items of one user may need in the store.
const STORED_MAX: usize = 16 * 1024 * 1024;
/// Events below this size, for all receivers together, are not charged to the user who causes them.
pub(super) const EVENT_BYTES_FREE: usize = 64 * 1024;

/// The bytes of events that one origin may cause at an account or at one node of a service.
pub(crate) fn event_rate(limits: &Limits) -> Rate {
    const SECONDS: u64 = 5;
    Rate {
        tokens: limits.room_sent_bytes_per_minute_max as u64 * SECONDS / 60 / 2,
        period: Duration::from_secs(SECONDS),
    }
}

/// The storage that all nodes of a creator take.
fn used_by<C: NodeContainer>(cx: &Cx<'_, '_, C>, creator: Option<&BareJid>) -> StorageUsage {
    let mut used = cx
        .session
        .nodes()
        .map(|nodes| nodes.used_by(creator))
        .unwrap_or_default();
    if let Some(elsewhere) = cx.session.usage_elsewhere() {
        used.add(&elsewhere.used);
    }
    used
}

/// Whether the sender is neither a contact of the account nor affiliated with the node.
pub(super) fn is_stranger<C: NodeContainer>(cx: &Cx<'_, '_, C>, node: &Node, user: &Jid) -> bool {
    cx.session.contact(user).is_none()
        && affiliation(cx.session, cx.step, node, user) <= Affiliation::None
}

/// Checks that an addition fits into the quota of the creator.
pub(super) fn fits<C: NodeContainer>(
    cx: &Cx<'_, '_, C>,
    creator: Option<&BareJid>,
    more_nodes: usize,
    more_memory: usize,
    more_stored: usize,
) -> Result<(), StanzaError> {
    let used = used_by(cx, creator);
    let memory = used.memory.saturating_sub(used.others_memory) + more_memory;
    let text = match () {
        () if used.nodes + more_nodes > NODES_MAX => {
            format!("You may have {NODES_MAX} nodes here.")
        }
        () if used.stored.saturating_sub(used.others_stored) + more_stored > STORED_MAX => {
            format!(
                "Your items may have {} MiB here. Remove some first.",
                STORED_MAX >> 20
            )
        }
        () if memory > MEMORY_MAX => {
            "You have too many items and members here. Remove some first.".to_owned()
        }
        () => return Ok(()),
    };
    Err(Condition::ResourceConstraint.text(text))
}

/// Checks that another user may add subscriptions or items of this size to a node. All strangers
/// share a quota as large as the creator's; one origin may use a quarter. Contacts and affiliated
/// users may exceed it by 50 %.
pub(super) fn fits_others<C: NodeContainer>(
    cx: &Cx<'_, '_, C>,
    node: &Node,
    user: &Jid,
    more_memory: usize,
    more_stored: usize,
) -> Result<(), StanzaError> {
    let Some(all) = cx.session.nodes() else {
        return Ok(());
    };
    let options = cx.step.options;
    let creator = node.config.creator.as_ref();
    let is_of_administrator = creator.is_some_and(|creator| {
        options.is_administrator(creator, cx.session.address().domain().as_str())
    });
    let memory_max = if is_of_administrator {
        ADMINISTRATOR_MEMORY_MAX
    } else {
        MEMORY_MAX
    };
    let exceeds = |(memory, stored): (usize, usize), quarters: usize| {
        memory + more_memory > memory_max / 4 * quarters
            || (more_stored > 0 && stored + more_stored > STORED_MAX / 4 * quarters)
    };
    let of_origin = || {
        let origin = options.quota_key(user);
        let elsewhere = cx
            .session
            .usage_elsewhere()
            .and_then(|usage| usage.origins.get(origin).copied());
        let (memory, stored) = elsewhere.unwrap_or_default();
        let items = all.iter().flat_map(|(_, node)| node.items_of_others());
        let start = (
            memory + cx.session.subscribed_bytes(origin, options),
            stored,
        );
        items
            .filter(|(jid, ..)| options.quota_key(jid) == origin)
            .fold(start, |sum, (_, memory, stored)| {
                (sum.0 + memory, sum.1 + stored)
            })
    };
    let used = used_by(cx, creator);
    let is_stranger = is_stranger(cx, node, user);
    let used = (used.others_memory, used.others_stored);
    let text = match () {
        () if exceeds(used, if is_stranger { 4 } else { 6 }) => {
            "This node takes no more subscriptions and items of other users."
        }
        () if is_stranger && exceeds(used, 1) && exceeds(of_origin(), 1) => {
            "You, or the users of your server, have too many subscriptions and items here."
        }
        () => return Ok(()),
    };
    Err(Condition::ResourceConstraint.text(text))
}
