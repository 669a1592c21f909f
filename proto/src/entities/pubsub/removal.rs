//! Removed accounts lose their nodes, affiliations and subscriptions, at services and
//! at other accounts.

use std::collections::BTreeSet;

use jid::{BareJid, Jid};

use super::container::NodeContainer;
use super::last::RETRIES_MAX;
use super::nodes::{Change, Item, Node, Nodes};
use super::notify::{self, Notifications};
use super::ownership;
use crate::entities::hooks::{AddressKind, Cx};
use crate::entities::machine::Step;
use crate::entities::session::Session;
use crate::model::accounts::{AccountQuery, references};
use crate::model::options::Options;
use crate::store::Write;

/// Removes an account from all nodes. Its items in the nodes of others stay, with its domain
/// as their publisher. A node of a service that it has created passes to another local
/// owner, or is deleted.
pub(crate) fn forget<C: NodeContainer>(cx: &mut Cx<'_, '_, C>, user: &BareJid) {
    let Some(nodes) = cx.session.nodes() else {
        return;
    };
    let change = |(name, node): (&str, &Node)| {
        let subscribers = node.subscriptions_of(user).into_iter();
        let published = node
            .items
            .iter()
            .filter(|item| item.by.as_ref() == Some(user));
        let mut change = Change {
            node: name.to_owned(),
            members: node
                .members
                .get(user)
                .map(|_| (user.clone(), None))
                .into_iter()
                .collect(),
            subscribers: subscribers.map(|(jid, _)| (jid.clone(), None)).collect(),
            added: published
                .map(|item| Item {
                    by: Some(user.to_domain()),
                    ..item.clone()
                })
                .collect(),
            last: node.last.clone(),
            ..Change::default()
        };
        if node.config.creator.as_ref() == Some(user)
            && !ownership::transfer(node, &mut change, cx.step)
        {
            let event = node
                .config
                .notifies_delete
                .then(|| notify::of_node("delete", name));
            return (
                Change::deletion(name, node),
                Notifications::of(cx, name, node, event.into_iter().collect()),
            );
        }
        (change, Notifications::default())
    };
    let changes: Vec<_> = nodes
        .iter()
        .map(change)
        .filter(|(change, _)| !change.is_empty())
        .collect();
    for (change, notifications) in changes {
        let mut writes = change.writes(cx.session.key_owner());
        writes.extend(cx.session.change_node(&change, cx.step));
        cx.step.persist_then(writes, move |session, step| {
            notifications.send(session, step);
            if let Some(successor) = change.config.and_then(|config| config.creator) {
                check_creator(successor, RETRIES_MAX, step);
            }
        });
    }
}

/// Removes the new creator of a node if its account does not exist. The caller has written
/// the indexes before.
///
/// A removal closes the account first and reads the indexes afterwards. So either the removal finds
/// the node, or this check fails.
pub(super) fn check_creator<C: NodeContainer>(
    creator: BareJid,
    retries: u32,
    step: &mut Step<'_, C>,
) {
    step.query(
        AccountQuery::exists(&creator),
        move |session, reply, step| match reply {
            Ok(true) => {}
            Ok(false) => forget(
                &mut Cx::new(AddressKind::PubSub, session, None, step),
                &creator,
            ),
            Err(_) if retries > 0 => check_creator(creator, retries - 1, step),
            Err(error) => {
                tracing::debug!(%error, "the account of the creator of a node cannot be read")
            }
        },
    );
}

/// The members, subscribers and publishers of a node, with repetitions.
pub(super) fn named_users(node: &Node) -> impl Iterator<Item = BareJid> {
    let publishers = node.items.iter().filter_map(|item| item.by.clone());
    node.members
        .keys()
        .cloned()
        .chain(node.subscribers.keys().map(Jid::to_bare))
        .chain(publishers)
}

/// The reason of the references of a node.
pub(super) fn reason(name: &str) -> String {
    format!("node {name}")
}

/// The other local accounts that a node of this account names.
pub(super) fn named_accounts(
    session: &Session,
    name: &str,
    options: &Options,
) -> BTreeSet<BareJid> {
    let nodes = session.nodes().filter(|_| !session.anonymous);
    let Some(node) = nodes.and_then(|nodes| nodes.get(name)) else {
        return BTreeSet::new();
    };
    named_users(node)
        .filter(|user| *user != session.address && references::is_local(user, options))
        .collect()
}

/// The writes that remove all nodes of this account from the index.
pub(crate) fn unindex(cx: &Cx<'_, '_>) -> Vec<Write> {
    let session = &*cx.session;
    let names = session
        .nodes()
        .into_iter()
        .flat_map(Nodes::iter)
        .map(|(name, _)| name);
    let of_node = |name| {
        let named = named_accounts(session, name, cx.step.options).into_iter();
        named.map(move |user| reference(session, name, &user, false))
    };
    names.flat_map(of_node).collect()
}

/// The write that records whether a node of this account names another account.
pub(super) fn reference(session: &Session, name: &str, user: &BareJid, exists: bool) -> Write {
    references::write(user, &session.address, &reason(name), exists)
}
