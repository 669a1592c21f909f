//! Last items (XEP-0163 §4.3.4, XEP-0060 §6.1.7).
//!
//! | moment | trigger |
//! |---|---|
//! | a local client comes online | its probe names the nodes that it wants, in `<last-items/>` |
//! | a local client wants more nodes | a probe with `<interests/>`, which gets no presence as an answer |
//! | the same for a client of another server | its presence; see [`super::remote`] |
//! | a contact gets access | the change of its roster item |
//! | an explicit subscription | the request, and later each probe or report of the subscriber ([`super::watch`]) |

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jid::Jid;
use minidom::Element;
use serde::{Deserialize, Serialize};

use super::config::SendLast;
use super::container::NodeContainer;
use super::nodes::{Item, Node, Nodes, write_payload};
use super::rights::{is_subscribed, may_be_notified, may_read_as};
use super::{PUBSUB, content_field, notify, remote};
use crate::base::datetime;
use crate::entities::hooks::{Cx, Event, State, Verdict};
use crate::entities::machine::{ClusterTime, Env, Step, Timestamp};
use crate::entities::session::Session;
use crate::model::author;
use crate::ns;
use crate::stanza::{Facts, Kind, MessageType, PresenceType, Stanza};
use crate::store::StoreError;
use crate::xml::{Build, el, writer};

/// The child of the probe of a client that has come online.
pub const AT_LOGIN: &str = "last-items";
/// The child of the probe of an available client that wants more nodes than before.
pub const ADDITIONAL: &str = "interests";
/// How often a query is repeated while the store is unavailable.
pub(super) const RETRIES_MAX: u32 = 20;
/// The readers whose last items can wait at one account, and those of them that can
/// belong to one contact.
const DELAYED_MAX: usize = 1_024;
const DELAYED_OF_CONTACT_MAX: usize = 32;
/// The usual size of the tags around the payload of an event, in bytes.
const EVENT_TAGS_BYTES: usize = 320;

/// The reason for which a reader gets the events of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Basis {
    /// The capabilities of a client request the node. The session of a local reader
    /// checks this again.
    Interest,
    /// The reader has subscribed.
    Subscription,
}

/// The readers whose last items wait for the rate limit of their contact, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DelayedItems(Vec<DelayedReader>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DelayedReader {
    to: Jid,
    basis: Basis,
    /// The names of the nodes. Their items are selected when they are sent.
    names: BTreeSet<String>,
    due: ClusterTime,
}

impl State for DelayedItems {
    /// The index of an entry to remove, and a new entry.
    type Change = (Option<usize>, Option<DelayedReader>);
    const NAME: &'static str = "delayed-last-items";

    fn apply(&mut self, (removed, new): Self::Change) {
        if let Some(index) = removed.filter(|index| *index < self.0.len()) {
            self.0.remove(index);
        }
        self.0.extend(new);
    }

    fn next_timer(&self) -> Option<ClusterTime> {
        self.0.iter().map(|reader| reader.due).min()
    }
}

fn delayed(session: &Session) -> &[DelayedReader] {
    session
        .features
        .get::<DelayedItems>()
        .map_or(&[], |all| &all.0)
}

/// Lets a reader wait. In a full list, it replaces the oldest client of the same contact, which
/// has probably gone.
fn delay(cx: &mut Cx<'_, '_>, to: &Jid, basis: Basis, names: Vec<String>, wait: Duration) {
    let due = cx.step.now.after(wait).after(Duration::from_millis(1));
    let mut new = DelayedReader {
        to: to.clone(),
        basis,
        names: names.into_iter().collect(),
        due,
    };
    let all = delayed(cx.session);
    let contact = to.to_bare();
    let same = all.iter().position(|it| it.to == *to && it.basis == basis);
    new.names.extend(
        same.into_iter()
            .flat_map(|index| all[index].names.iter().cloned()),
    );
    let of_contact: Vec<_> = (0..all.len())
        .filter(|index| all[*index].to.to_bare() == contact)
        .collect();
    let is_full =
        same.is_none() && (all.len() >= DELAYED_MAX || of_contact.len() >= DELAYED_OF_CONTACT_MAX);
    let replaced = if is_full {
        of_contact.first().copied()
    } else {
        same
    };
    if !is_full || replaced.is_some() {
        cx.change::<DelayedItems>(&(replaced, Some(new)));
    }
    cx.session
        .transient
        .budget
        .report(contact, "work_per_minute_max", is_full, cx.step);
}

/// Sends the delayed last items whose time has come.
pub fn send_delayed(cx: &mut Cx<'_, '_>, _: &Event<'_>) {
    while let Some(index) = delayed(cx.session)
        .iter()
        .position(|reader| reader.due <= cx.step.now)
    {
        let DelayedReader {
            to, basis, names, ..
        } = delayed(cx.session)[index].clone();
        cx.change::<DelayedItems>(&(Some(index), None));
        send(cx.session, names.into_iter().collect(), &to, basis, cx.step);
    }
}

/// The child of a probe that requests the last items of these nodes. `name` is [`AT_LOGIN`]
/// or [`ADDITIONAL`].
pub fn request<'a>(name: &'static str, nodes: impl IntoIterator<Item = &'a String>) -> Element {
    el(name, ns::INTERESTS).children_of(
        nodes
            .into_iter()
            .map(|node| el("node", ns::INTERESTS).text_of(node)),
    )
}

/// The nodes that a probe names in its first child.
fn requested<'a>(probe: &'a Stanza, name: &str) -> Option<Vec<Cow<'a, str>>> {
    let rest = probe.inner.get(1..)?.strip_prefix(name.as_bytes())?;
    plain_names(rest, name).or_else(|| {
        let request = probe.child(name, ns::INTERESTS)?;
        Some(request.children().map(|it| it.text().into()).collect())
    })
}

/// Reads the XML of a [`request`] that follows its name. Each contact reads it at each login, so
/// this builds no tree. `None`: the XML has an escape or another form.
fn plain_names<'a>(xml: &'a [u8], name: &str) -> Option<Vec<Cow<'a, str>>> {
    let xml = str::from_utf8(xml).ok().filter(|it| !it.contains('&'))?;
    let rest = xml.strip_prefix(" xmlns='")?.strip_prefix(ns::INTERESTS)?;
    if rest.starts_with("'/>") {
        return Some(Vec::new());
    }

    let mut rest = rest.strip_prefix("'>")?;
    let mut names = Vec::new();
    while let Some(node) = rest.strip_prefix("<node>") {
        let (text, after) = node.split_once('<')?;
        names.push(text.into());
        rest = after.strip_prefix("/node>")?;
    }
    rest.strip_prefix("</")?.starts_with(name).then_some(names)
}

/// Whether this is the probe of a client that has come online and wants no events.
pub(crate) fn wants_no_items(probe: &Stanza) -> bool {
    requested(probe, AT_LOGIN).is_some_and(|nodes| nodes.is_empty())
}

/// Answers the probe of a contact whose client has come online.
pub fn answer_probe(cx: &mut Cx<'_, '_>, event: &Event<'_>) {
    let Event::Delivered(probe, _) = event else {
        return;
    };
    if probe.kind != Kind::Presence(PresenceType::Probe) || cx.session.nodes().is_none() {
        return;
    }
    let Some(from) = probe
        .from
        .as_ref()
        .filter(|from| cx.session.roster.is_from(&from.to_bare()))
    else {
        return;
    };
    let subscribed = select(cx.session, SendLast::OnPresence, |_, node| {
        is_subscribed(node, from)
    });
    send(cx.session, subscribed, from, Basis::Subscription, cx.step);
    if remote::is_remote(from, cx.step) {
        return remote::probed(cx, from);
    }
    match requested(probe, AT_LOGIN) {
        Some(wanted) => to_client(cx, from, &wanted, SendLast::OnPresence),
        // A probe after the end of a block names no nodes. The session of its sender
        // filters the items.
        None if from.is_full() => {
            let is_small = |_: &str, node: &Node| node.last.is_some() && !is_subscribed(node, from);
            let names = select(cx.session, SendLast::OnPresence, is_small);
            send(cx.session, names, from, Basis::Interest, cx.step);
        }
        None => {}
    }
}

/// Answers a client of the user or of a contact that wants more nodes than before.
pub fn answer_interests(cx: &mut Cx<'_, '_>, stanza: &mut Stanza) -> Verdict {
    if stanza.kind != Kind::Presence(PresenceType::Probe) {
        return Verdict::Pass;
    }
    let (Some(wanted), Some(from)) = (requested(stanza, ADDITIONAL), &stanza.from) else {
        return Verdict::Pass;
    };
    if cx.session.is_own(from) || cx.session.roster.is_from(&from.to_bare()) {
        to_client(cx, from, &wanted, SendLast::OnPresence);
    }
    Verdict::Drop
}

/// Sends a contact the last items of the nodes to which a change of its roster item
/// has given it access.
pub fn on_access_granted(cx: &mut Cx<'_, '_>, event: &Event<'_>) {
    let Event::Subscription(contact, before) = *event else {
        return;
    };
    if !cx.session.roster.is_from(contact) {
        return;
    }
    let before = before.filter(|item| item.from);
    let names = select(cx.session, SendLast::OnSubscription, |_, node| {
        let had_access =
            before.is_some() && may_read_as(cx.session, cx.step, node, contact, before).is_ok();
        !had_access && !is_subscribed(node, contact)
    });
    match remote::is_remote(contact, cx.step) {
        true if names.is_empty() => {}
        true => remote::on_access_granted(cx, contact, &names),
        false => send(cx.session, names, contact, Basis::Interest, cx.step),
    }
}

/// Sends a client the last items of the nodes that it wants. Only nodes whose setting includes this
/// [`SendLast`] send them.
pub fn to_client(cx: &mut Cx<'_, '_>, client: &Jid, wanted: &[impl AsRef<str>], trigger: SendLast) {
    let wanted: BTreeSet<&str> = wanted.iter().map(AsRef::as_ref).collect();
    if let Some(sid) = cx
        .session
        .resources
        .iter()
        .find(|it| it.jid == *client)
        .map(|it| it.sid)
    {
        let features = cx.step.features;
        for send in wanted
            .iter()
            .filter_map(|name| features.node(name).last_item)
        {
            send(cx, sid);
        }
    }
    let is_wanted = |name: &str, node: &Node| wanted.contains(name) && !is_subscribed(node, client);
    let names = select(cx.session, trigger, is_wanted);
    send(cx.session, names, client, Basis::Interest, cx.step);
}

/// Sends the last item of one node to a subscriber.
pub(super) fn to_subscriber<C: NodeContainer>(
    session: &mut C,
    name: &str,
    to: &Jid,
    trigger: SendLast,
    step: &mut Step<'_, C>,
) {
    let is_sent = |known: &str, node: &Node| {
        known == name && (session.is_user(to) || is_subscribed(node, to))
    };
    let names = select(session, trigger, is_sent);
    send(session, names, to, Basis::Subscription, step);
}

fn select<C: NodeContainer>(
    session: &C,
    trigger: SendLast,
    is_selected: impl Fn(&str, &Node) -> bool,
) -> Vec<String> {
    let nodes = session.nodes().into_iter().flat_map(Nodes::iter);
    let selected =
        nodes.filter(|(name, node)| node.config.send_last >= trigger && is_selected(name, node));
    selected.map(|(name, _)| name.to_owned()).collect()
}

/// The node and its last item, if the reader may get that item now.
fn sendable_item<'a, C: NodeContainer>(
    session: &'a C,
    name: &str,
    to: &Jid,
    env: &Env<'_>,
) -> Option<(&'a Node, &'a Item)> {
    let node = session.node(name)?;
    let is_silent = node.silent.contains(to) || node.silent.contains::<Jid>(&to.to_bare());
    let item = node
        .newest(env.date.0)
        .filter(|_| !is_silent && may_be_notified(session, env, node, to))
        .filter(|item| !super::items::is_hidden(item, session.address(), to, env))?;
    Some((node, item))
}

/// Sends the last items of these nodes. Items that are not in memory follow after one
/// query to the store.
fn send<C: NodeContainer>(
    session: &mut C,
    names: Vec<String>,
    to: &Jid,
    basis: Basis,
    step: &mut Step<'_, C>,
) {
    let mut events = vec![];
    let mut stored = vec![];
    let mut bytes = 0;
    for name in &names {
        let Some((node, item)) = sendable_item(session, name, to, step) else {
            continue;
        };
        bytes += item.bytes;
        match node
            .last
            .as_deref()
            .or((!node.config.payloads).then_some(""))
        {
            Some(payload) => events.push(event(session, name, node, item, payload.as_bytes())),
            None => stored.push((name.clone(), item.at)),
        }
    }
    if let Some((account, step)) = session.account_mut(step)
        && !account.is_own(to)
        && let wait = account
            .transient
            .budget
            .delay_of_items(&to.to_bare(), bytes, step)
        && !wait.is_zero()
    {
        return delay(&mut Cx::of_account(account, step), to, basis, names, wait);
    }
    deliver(session, events, to, basis, step);
    if !stored.is_empty() {
        send_stored(session, stored, to.clone(), basis, RETRIES_MAX, step);
    }
}

/// `stored` has the name of each node, and the time of its last item.
fn send_stored<C: NodeContainer>(
    session: &C,
    stored: Vec<(String, u64)>,
    to: Jid,
    basis: Basis,
    retries: u32,
    step: &mut Step<'_, C>,
) {
    let field = |(name, _): &(String, u64)| {
        let item = session.node(name)?.items.last()?;
        Some(content_field(name, &item.id))
    };
    let query = PUBSUB
        .raw()
        .get_many(session.key_owner(), stored.iter().filter_map(field));
    step.query(query, move |session, reply, step| {
        let found = match reply {
            Ok(found) => BTreeMap::from_iter(found),
            Err(StoreError::Unavailable(_)) if retries > 0 => {
                return send_stored(session, stored, to, basis, retries - 1, step);
            }
            Err(error) => {
                return tracing::debug!(%error, "last items cannot be read and are not sent");
            }
        };
        let event_of = |(name, at): &(String, u64)| {
            // The reader has been notified of an item that was published during the query.
            let (node, item) =
                sendable_item(session, name, &to, step).filter(|(_, item)| item.at <= *at)?;
            let payload = found.get(&content_field(name, &item.id))?;
            Some(event(session, name, node, item, payload))
        };
        let events = stored.iter().filter_map(event_of).collect();
        deliver(session, events, &to, basis, step);
    });
}

/// The notification about a last item (XEP-0060 §6.1.7). Each login causes hundreds, so it is
/// written without a tree.
fn event<C: NodeContainer>(
    session: &C,
    name: &str,
    node: &Node,
    item: &Item,
    payload: &[u8],
) -> Stanza {
    let publisher = node.config.publisher(item.by.as_ref(), session.address());
    let mut xml = Vec::with_capacity(payload.len() + EVENT_TAGS_BYTES);
    xml.extend_from_slice(notify::ITEMS_START.as_bytes());
    writer::attribute("node", name, &mut xml);
    xml.extend_from_slice(b"><item");
    writer::attribute("id", &item.id, &mut xml);
    if let Some(publisher) = publisher {
        writer::attribute("publisher", publisher.as_str(), &mut xml);
    }
    xml.push(b'>');

    if node.config.payloads {
        let owner = session.key_owner();
        write_payload(owner, name, &item.id, payload, ns::PUBSUB_EVENT, &mut xml);
    }
    xml.extend_from_slice(b"</item></items></event>");
    datetime::write_delay(Timestamp(item.date.unwrap_or(item.at)), &mut xml);

    let mut message = Stanza::message(MessageType::Headline);
    message.facts = Facts::PUBSUB_EVENT | Facts::DELAY;
    message.inner = xml.into();
    let mut message = notify::from_node(session, &node.config, message);
    if let Some(by) = publisher.filter(|_| publisher == item.by.as_ref()) {
        author::add(&mut message, by);
    }
    message
}

fn deliver<C: NodeContainer>(
    session: &mut C,
    events: Vec<Stanza>,
    to: &Jid,
    basis: Basis,
    step: &mut Step<'_, C>,
) {
    for event in events {
        let event = match basis {
            Basis::Subscription => notify::for_subscriber(event),
            Basis::Interest => notify::for_interested(event),
        };
        match session.account_mut(step) {
            Some((account, step)) if account.is_own(to) => {
                deliver_to_own(account, &event, to, step)
            }
            _ => step.route(event.with_to(to.clone())),
        }
    }
}

fn deliver_to_own(session: &mut Session, event: &Stanza, to: &Jid, step: &mut Step<'_, Session>) {
    let clients = session
        .resources
        .iter()
        .filter(|it| it.jid == *to || (to.is_bare() && it.is_available()));
    for (sid, jid) in clients
        .map(|client| (client.sid, client.jid.clone()))
        .collect::<Vec<_>>()
    {
        session.deliver(sid, event.clone().with_to(jid), step);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usual_list_of_nodes_needs_no_tree() {
        for (names, is_plain) in [
            (&[][..], true),
            (&["urn:xmpp:avatar:metadata", "http://a/b#c"], true),
            (&["a", "b&c", "<node>"], false),
        ] {
            let names = Vec::from_iter(names.iter().map(ToString::to_string));
            let probe = Stanza::presence(PresenceType::Probe).with(&request(AT_LOGIN, &names));

            assert_eq!(requested(&probe, AT_LOGIN).unwrap(), names);
            assert_eq!(requested(&probe, ADDITIONAL), None);
            let plain = plain_names(&probe.inner[1 + AT_LOGIN.len()..], AT_LOGIN);
            assert_eq!(plain.is_some(), is_plain, "{names:?}");
        }
    }
}
