//! Options that depend on presence: `purge_offline`, `tempsub` (XEP-0060 §13.5), and last items for
//! subscribers who come online.
//!
//! A node asks the account of each local subscriber and publisher to report its logins and logouts.
//! Users of other servers send their presence to the account or the service themselves.

use std::collections::BTreeSet;

use jid::{BareJid, Jid};
use serde::{Deserialize, Serialize};

use super::config::SendLast;
use super::container::NodeContainer;
use super::edit::{Edit, edit};
use super::nodes::{Node, Nodes};
use super::{PUBSUB_MEMBERSHIPS, PUBSUB_NODES, approval, last, remote};
use crate::entities::hooks::{Cx, Event, State, Verdict};
use crate::entities::machine::{Machine, Step};
use crate::model::accounts::references;
use crate::ns;
use crate::stanza::{Facts, Kind, MessageType, PresenceType, Stanza};
use crate::xml::{Build, el};

/// The number of nodes to which one account reports. A further node replaces the oldest.
const WATCHERS_MAX: usize = 1_000;

/// A node requests reports.
const START: &str = "start";
/// A node needs no further reports.
const STOP: &str = "stop";
/// A client has become available.
const ONLINE: &str = "online";
/// A client has left. From a bare address: the last client has left.
const OFFLINE: &str = "offline";

/// The nodes to which an account reports: the address of the account or service, and the name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watchers(Vec<(BareJid, String)>);

impl State for Watchers {
    /// A node, and whether it gets reports.
    type Change = ((BareJid, String), bool);
    const NAME: &'static str = "pubsub-watchers";

    fn apply(&mut self, (node, is_added): Self::Change) {
        self.0.retain(|known| *known != node);
        self.0.extend(is_added.then_some(node));
        self.0.drain(..self.0.len().saturating_sub(WATCHERS_MAX));
    }
}

fn notice(state: &str, name: &str, from: &Jid, to: &Jid) -> Stanza {
    let watch = el("watch", ns::INTERESTS)
        .with("node", name)
        .with("state", state);
    Stanza::message(MessageType::Headline)
        .with_from(from.clone())
        .with_to(to.clone())
        .with(&watch)
}

/// The state and the node of a notice. Other messages are not parsed.
pub(super) fn notice_in(stanza: &Stanza) -> Option<(String, String)> {
    let is_notice =
        stanza.kind == Kind::Message(MessageType::Headline) && stanza.inner.starts_with(b"<watch ");
    let watch = is_notice.then(|| stanza.child("watch", ns::INTERESTS))??;
    Some((
        watch.attr("state")?.to_owned(),
        watch.attr("node")?.to_owned(),
    ))
}

/// The subscribers and publishers whose presence concerns a node: all, or those of one user.
fn watched<'a>(node: &'a Node, user: Option<&BareJid>) -> Vec<&'a Jid> {
    let mut all: Vec<_> = match user {
        _ if !node.config.watches_subscribers() => vec![],
        Some(user) => node
            .subscriptions_of(user)
            .into_iter()
            .map(|(jid, _)| jid)
            .collect(),
        None => node.subscribers.keys().collect(),
    };
    let items = node.items.iter().take_while(|_| node.config.purges_offline);
    let publishers = items.filter_map(|item| item.by.as_ref());
    all.extend(
        publishers
            .filter(|by| user.is_none_or(|user| user == *by))
            .map(|by| &**by),
    );
    all
}

/// Requests reports from one subscriber or publisher, or from all, if the options of
/// the node need them.
pub(super) fn start<C: NodeContainer>(
    session: &C,
    name: &str,
    only: Option<&Jid>,
    step: &mut Step<'_, C>,
) {
    let Some(node) = session.node(name) else {
        return;
    };
    let all = watched(node, only.map(Jid::to_bare).as_ref()).into_iter();
    let users: BTreeSet<_> = all
        .filter(|who| only.is_none_or(|only| only == *who))
        .map(Jid::to_bare)
        .collect();
    let options = step.options;
    for user in users
        .iter()
        .filter(|user| references::is_local(user, options) && !session.is_user(user))
    {
        step.route(notice(START, name, session.address(), user));
    }
}

/// Handles a notice to an account. Clients do not get it.
pub fn at_account(cx: &mut Cx<'_, '_>, stanza: &mut Stanza) -> Verdict {
    let (Some((state, name)), Some(from)) = (notice_in(stanza), &stanza.from) else {
        return Verdict::Pass;
    };
    if state != START && state != STOP {
        apply_report(cx, &state, &name, from);
    } else if from.is_bare() && !remote::is_remote(from, cx.step) && cx.session.exists {
        let node = (from.to_bare(), name);
        let is_added = state == START;
        if is_added && cx.session.resources.is_empty() {
            cx.step
                .route(notice(OFFLINE, &node.1, &cx.session.address, from));
        }
        if cx
            .session
            .features
            .get::<Watchers>()
            .is_some_and(|all| all.0.contains(&node))
            != is_added
        {
            cx.persist::<Watchers>(&(node, is_added));
        }
    }
    Verdict::Drop
}

/// Reports the logins and logouts of the user, to other nodes and to those of the account.
pub fn report(cx: &mut Cx<'_, '_>, event: &Event<'_>) {
    if cx.session.nodes().is_none() && cx.session.features.get::<Watchers>().is_none() {
        return;
    }
    let Some(client) = cx.sid.and_then(|sid| cx.session.resources.get(sid)) else {
        return;
    };
    let is_last = match event {
        Event::Unavailable(_) => cx.session.resources.available().next().is_none(),
        _ => cx.session.resources.len() == 1,
    };
    let (state, from): (_, &Jid) = match event {
        Event::Available(_) => (ONLINE, &client.jid),
        // After a restart of all nodes, the first login is the first sign that
        // the user was offline.
        _ if is_last => (OFFLINE, &cx.session.address),
        Event::Bound => return,
        _ => (OFFLINE, &client.jid),
    };
    for (holder, name) in cx
        .session
        .features
        .get::<Watchers>()
        .into_iter()
        .flat_map(|all| &all.0)
    {
        if !cx.session.hides_presence(holder, cx.step) {
            cx.step.route(notice(state, name, from, holder));
        }
    }
    if from.is_bare() {
        let user = from.clone();
        for name in names(cx, |node| node.config.purges_offline).iter() {
            purge(cx, name, &user);
        }
    }
}

fn names(cx: &Cx<'_, '_>, is_selected: impl Fn(&Node) -> bool) -> Vec<String> {
    let nodes = cx.session.nodes().into_iter().flat_map(Nodes::iter);
    nodes
        .filter(|(_, node)| is_selected(node))
        .map(|(name, _)| name.to_owned())
        .collect()
}

/// Handles the unavailable presence that a user of another server sends to an account.
pub fn remote_presence(cx: &mut Cx<'_, '_>, event: &Event<'_>) {
    let Event::Delivered(stanza, _) = event else {
        return;
    };
    if stanza.kind == Kind::Presence(PresenceType::Unavailable)
        && !stanza.facts.contains(Facts::MUC_USER)
        && let Some(from) = stanza
            .from
            .as_ref()
            .filter(|from| remote::is_remote(from, cx.step))
    {
        for name in names(cx, |node| {
            node.config.purges_offline || node.config.temporary_subscriptions
        }) {
            apply_report(cx, OFFLINE, &name, from);
        }
    }
}

/// Passes the presence that a user of another server sends to a service on to the
/// nodes that need it.
pub(crate) fn at_service(presence: &Stanza, step: &mut Step<'_, impl Machine>) {
    let (Some(from), Some(to)) = (presence.from.clone(), &presence.to) else {
        return;
    };
    let state = if presence.kind == Kind::Presence(PresenceType::Available) {
        ONLINE
    } else {
        OFFLINE
    };
    let memberships = PUBSUB_MEMBERSHIPS.all_names(from.to_bare());
    let service = to.to_domain();
    step.query(memberships, move |_, reply, step| {
        let Ok(nodes) = reply else { return };
        if nodes.is_empty() {
            return;
        }
        step.query(
            PUBSUB_NODES.get_many(&service, nodes),
            move |_, reply, step| {
                let Ok(found) = reply else { return };
                for (_, listing) in found.iter().filter(|(_, listing)| listing.needs_presence) {
                    step.route(notice(state, &listing.node, &from, &service));
                }
            },
        );
    });
}

/// Applies the report of a subscriber or publisher to a node.
pub(super) fn apply_report<C: NodeContainer>(
    cx: &mut Cx<'_, '_, C>,
    state: &str,
    name: &str,
    from: &Jid,
) {
    let user = from.to_bare();
    let is_remote = remote::is_remote(from, cx.step);
    let node = cx.session.node(name);
    let Some(node) = node.filter(|node| !watched(node, Some(&user)).is_empty()) else {
        if !is_remote {
            cx.step
                .route(notice(STOP, name, cx.session.address(), &user));
        }
        return;
    };
    // The probe of a contact requests the last items.
    if state == ONLINE && !cx.session.contact(from).is_some_and(|item| item.from) {
        return last::to_subscriber(cx.session, name, from, SendLast::OnPresence, cx.step);
    }
    if state != OFFLINE {
        return;
    }
    // Another server does not tell whether the user has further clients.
    let is_last = from.is_bare() || is_remote;
    let has_left =
        |jid: &&Jid| *jid == from || (is_last && **jid == user) || jid.to_bare() == *from;
    let own = node.subscriptions_of(&user).into_iter().map(|(jid, _)| jid);
    let ended = own
        .filter(has_left)
        .filter(|_| node.config.temporary_subscriptions);
    let ended: Vec<_> = ended.map(|jid| (jid.clone(), None)).collect();
    if is_last && node.config.purges_offline {
        purge(cx, name, &user);
    }
    if !ended.is_empty() {
        approval::set_subscriptions(cx, name, ended);
    }
}

/// Retracts the items of a publisher who has gone offline.
fn purge<C: NodeContainer>(cx: &mut Cx<'_, '_, C>, name: &str, publisher: &Jid) {
    let items = cx
        .session
        .node(name)
        .into_iter()
        .flat_map(|node| &node.items);
    let own = items.filter(|item| item.by.as_ref().unwrap_or(cx.session.address()) == publisher);
    let retracted: Vec<_> = own.map(|item| item.id.clone()).collect();
    if !retracted.is_empty() {
        // The next report repeats a purge that cannot be stored.
        edit(
            cx,
            Edit {
                node: name.to_owned(),
                retracted,
                ..Edit::default()
            },
            |_, _, _| {},
        );
    }
}
