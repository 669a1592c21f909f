//! The nodes of an account or a service that return from a backup.

use std::collections::BTreeSet;

use jid::BareJid;

use super::index::Entries;
use super::nodes::{Affiliation, Change, Item};
use super::removal::named_users;
use super::{Node, Nodes, content_field};
use crate::entities::hooks::State;
use crate::model::options::Options;
use crate::store::Write;

/// The parts of the saved nodes of one owner that the store lacks.
#[derive(Debug, Default)]
pub struct MissingParts {
    /// The number of nodes that are missing or incomplete.
    pub nodes: u64,
    /// The fields of [`super::PUBSUB`] with the content of the missing items. They must be
    /// stored before `writes`.
    pub contents: BTreeSet<String>,
    /// The writes of the nodes, and of the indexes of a service.
    pub writes: Vec<Write>,
}

/// The creators, members, subscribers and publishers of a node, with repetitions.
pub fn users(node: &Node) -> impl Iterator<Item = BareJid> {
    named_users(node).chain(node.config.creator.clone())
}

/// Compares saved nodes with the present ones. The `gone` accounts get no right, as
/// after their removal.
///
/// A present node keeps its configuration and its subscribers. It gets missing items while it
/// has space for them.
pub fn missing_parts<'a>(
    owner: &BareJid,
    saved: impl Iterator<Item = (&'a str, &'a Node)>,
    mut present: Nodes,
    gone: &BTreeSet<BareJid>,
    options: &Options,
) -> MissingParts {
    let mut missing = MissingParts::default();

    for (name, node) in saved {
        let change = match present.get(name) {
            Some(existing) => completion(name, node, existing, gone),
            None => creation(owner, name, node, gone),
        };
        if change.is_empty() {
            continue;
        }
        missing.nodes += 1;
        missing.contents.extend(
            change
                .added
                .iter()
                .map(|item| content_field(name, &item.id)),
        );
        missing.writes.extend(change.writes(owner));
        present.apply(change);
    }

    let is_service = present
        .iter()
        .any(|(_, node)| node.config.creator.is_some());
    if is_service && missing.nodes > 0 {
        missing
            .writes
            .extend(Entries::all(owner, Some(&present), options).writes(owner, Entries::default()));
    }
    missing
}

fn creation(owner: &BareJid, name: &str, saved: &Node, gone: &BTreeSet<BareJid>) -> Change {
    let mut config = saved.config.clone();
    // Only administrators and its other owners own such a node.
    if config
        .creator
        .as_ref()
        .is_some_and(|creator| gone.contains(creator))
    {
        config.creator = Some(owner.to_domain());
    }
    let subscribers = saved
        .subscribers
        .iter()
        .filter(|(jid, _)| !gone.contains(&jid.to_bare()));
    let silent = saved
        .silent
        .iter()
        .filter(|jid| !gone.contains(&jid.to_bare()));

    Change {
        node: name.to_owned(),
        config: Some(config),
        members: members(saved, gone).collect(),
        subscribers: subscribers
            .map(|(jid, state)| (jid.clone(), Some(*state)))
            .collect(),
        silent: silent.map(|jid| (jid.clone(), true)).collect(),
        added: saved
            .items
            .iter()
            .map(|item| without_gone_publisher(item, gone))
            .collect(),
        last: saved.last.clone(),
        ..Change::default()
    }
}

fn completion(name: &str, saved: &Node, present: &Node, gone: &BTreeSet<BareJid>) -> Change {
    let ids: BTreeSet<_> = present.items.iter().map(|item| &item.id).collect();
    let space = if present.config.persist {
        present.config.items_max.saturating_sub(ids.len())
    } else {
        0
    };
    let newest_first = saved
        .items
        .iter()
        .rev()
        .filter(|item| !ids.contains(&item.id));

    // Without `last`, readers get the last item from the store.
    Change {
        node: name.to_owned(),
        members: members(saved, gone)
            .filter(|(user, _)| !present.members.contains_key(user))
            .collect(),
        added: newest_first
            .take(space)
            .map(|item| without_gone_publisher(item, gone))
            .collect(),
        ..Change::default()
    }
}

/// A ban outlasts the account.
fn members(
    saved: &Node,
    gone: &BTreeSet<BareJid>,
) -> impl Iterator<Item = (BareJid, Option<Affiliation>)> {
    let kept = saved
        .members
        .iter()
        .filter(move |(user, it)| **it == Affiliation::Outcast || !gone.contains(*user));

    kept.map(|(user, affiliation)| (user.clone(), Some(*affiliation)))
}

fn without_gone_publisher(item: &Item, gone: &BTreeSet<BareJid>) -> Item {
    let by = item.by.as_ref().map(|by| {
        if gone.contains(by) {
            by.to_domain()
        } else {
            by.clone()
        }
    });

    Item { by, ..item.clone() }
}
