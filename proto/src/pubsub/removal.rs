//! Removed accounts lose their nodes, affiliations and subscriptions, at services and at other accounts.

use std::collections::BTreeSet;

use jid::{BareJid, Jid};

use super::nodes::{Change, Item, Node, Nodes};
use super::notify::{self, News};
use super::rights::is_service;
use crate::accounts::references;
use crate::hooks::Cx;
use crate::store::Write;

/// Removes an account from all nodes. Its items in the nodes of others stay, with its domain as their publisher.
pub(crate) fn forget(cx: &mut Cx<'_, '_>, who: &BareJid) {
    let Some(nodes) = cx.session.features.get::<Nodes>() else { return };
    let change = |(name, node): (&str, &Node)| {
        if node.config.creator.as_ref() == Some(who) {
            let event = node.config.notifies_delete.then(|| notify::of_node("delete", name));
            return (Change::deletion(name, node), News::of(cx, node, event.into_iter().collect()));
        }
        let subscribers = node.subscribers.keys().filter(|jid| jid.to_bare() == *who);
        let published = node.items.iter().filter(|item| item.by.as_ref() == Some(who));
        let change = Change {
            node: name.to_owned(),
            members: node.members.get(who).map(|_| (who.clone(), None)).into_iter().collect(),
            subscribers: subscribers.map(|jid| (jid.clone(), None)).collect(),
            added: published.map(|item| Item { by: Some(who.to_domain()), ..item.clone() }).collect(),
            last: node.last.clone(),
            ..Change::default()
        };
        (change, News::default())
    };
    let changes: Vec<_> = nodes.iter().map(change).filter(|(change, _)| !change.is_empty()).collect();
    for (change, news) in changes {
        cx.change::<Nodes>(&change);
        cx.out.persist_then(change.writes(&cx.session.address), move |session, env, out| {
            news.send(session, env, out)
        });
    }
}

/// The other local accounts that a node of this account names. A service needs no index, because every removal notifies it.
pub(super) fn named_accounts(cx: &Cx<'_, '_>, name: &str) -> BTreeSet<BareJid> {
    let nodes =
        cx.session.features.get::<Nodes>().filter(|_| !is_service(cx.session) && !cx.session.anonymous);
    let Some(node) = nodes.and_then(|nodes| nodes.get(name)) else { return BTreeSet::new() };
    let publishers = node.items.iter().filter_map(|item| item.by.clone());
    let all = node.members.keys().cloned().chain(node.subscribers.keys().map(Jid::to_bare)).chain(publishers);
    all.filter(|who| *who != cx.session.address && references::is_local(who, cx.env.options)).collect()
}

/// The writes that update the index after a node has changed. `before` is the previous result of [`named_accounts`].
pub(super) fn index(cx: &Cx<'_, '_>, name: &str, before: &BTreeSet<BareJid>) -> Vec<Write> {
    let after = named_accounts(cx, name);
    before.symmetric_difference(&after).map(|who| reference(cx, name, who, after.contains(who))).collect()
}

/// The writes that remove all nodes of this account from the index.
pub(crate) fn unindex(cx: &Cx<'_, '_>) -> Vec<Write> {
    let names = cx.session.features.get::<Nodes>().into_iter().flat_map(Nodes::iter).map(|(name, _)| name);
    let of_node =
        |name| named_accounts(cx, name).into_iter().map(move |who| reference(cx, name, &who, false));
    names.flat_map(of_node).collect()
}

fn reference(cx: &Cx<'_, '_>, name: &str, who: &BareJid, exists: bool) -> Write {
    references::write(who, &cx.session.address, &format!("node {name}"), exists)
}
