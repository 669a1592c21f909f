//! Finds the events that a client wants. Its capabilities name the nodes with `+notify`
//! (XEP-0115, XEP-0163 §4.3.2).
//!
//! The account caches only answers that match their hash. Any other answer applies to the client
//! that gave it. A client without an answer is asked again at its next presence, resumption or
//! event, and gets the last items when it answers.

use std::borrow::Cow;
use std::collections::BTreeMap;

use jid::{BareJid, Jid};
use muster_proto::hooks::{Cx, Event, Filter, HookPoint, Hooks, Responder, State, Verdict};
use muster_proto::machine::SessionId;
use muster_proto::pubsub::caps::Caps;
use muster_proto::pubsub::{SendLast, last, notify, remote};
use muster_proto::session::{ProbeScope, Resource, Session};
use muster_proto::stanza::{Facts, IqType, Kind, PresenceType, Stanza};
use muster_proto::store::catalogue::Damaged;
use muster_proto::{mucsub, ns};
use serde::{Deserialize, Serialize};

/// Capabilities that are cached for one account.
const CACHED_MAX: usize = 16;
/// The size of the events that wait for the answer of one client, in bytes. Above it, the client
/// gets them unfiltered.
const HELD_BYTES_MAX: usize = 1024 * 1024;
/// The open queries to one client. A resumption adds one, because the answer may have been lost
/// with the connection.
const OPEN_MAX: usize = 3;

/// The clients with open queries, by session.
#[derive(Clone, Debug, Default)]
struct Queries(BTreeMap<SessionId, PendingQuery>);

#[derive(Clone, Debug, Default)]
struct PendingQuery {
    /// The number of open queries.
    open: usize,
    /// The events that wait for the answer.
    events: Vec<Stanza>,
    bytes: usize,
}

/// Verified capabilities of the user's clients: their [`Caps::id`], and the nodes that such a
/// client wants. The newest is last.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CapsCache(Vec<(String, Vec<String>)>);

impl State for CapsCache {
    /// A new entry.
    type Change = (String, Vec<String>);
    const NAME: &'static str = "capabilities";
    const DAMAGED: Damaged = Damaged::Skip;

    fn apply(&mut self, entry: Self::Change) {
        self.0.retain(|(id, _)| *id != entry.0);
        self.0.push(entry);
        self.0.drain(..self.0.len().saturating_sub(CACHED_MAX));
    }
}

/// The [`Caps::id`] that a client has announced.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CapsId(String);

impl State for CapsId {
    type Change = String;
    const NAME: &'static str = "client-capabilities";

    fn apply(&mut self, id: String) {
        self.0 = id;
    }
}

/// The nodes of a client whose capabilities are not in the cache.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct OwnInterests {
    /// The [`Caps::id`] for which the client has answered. Empty until it answers.
    caps: String,
    /// The answer was an error.
    has_failed: bool,
    /// The nodes in the answer. Without one, the nodes that the client wanted before.
    nodes: Vec<String>,
}

impl State for OwnInterests {
    type Change = Self;
    const NAME: &'static str = "client-interests";

    fn apply(&mut self, new: Self) {
        *self = new;
    }
}

/// The part of [`super::caps::Caps`] that concerns clients.
pub(crate) fn register(hooks: &mut Hooks) {
    hooks.state::<CapsCache>();
    hooks.state::<CapsId>();
    hooks.state::<OwnInterests>();
    hooks.on(HookPoint::Sent, on_sent);
    hooks.on(HookPoint::Delivered, to_negative_priorities);
    hooks.on(HookPoint::Available, own_last_items);
    hooks.on(HookPoint::Resumed, |cx, _| {
        if let Some(sid) = cx.sid {
            repeat_query(cx, sid, OPEN_MAX);
        }
    });
    hooks.filter(Filter::Probe, request_last_items);
    hooks.filter(Filter::ToAccount, on_subscription_approved);
    hooks.filter(Filter::ToClient, filter);
}

fn id_of(client: &Resource) -> Option<&str> {
    client.features.get::<CapsId>().map(|id| id.0.as_str())
}

fn cached<'a>(session: &'a Session, id: &str) -> Option<&'a [String]> {
    let cache = session.features.get::<CapsCache>()?;
    cache
        .0
        .iter()
        .find(|(known, _)| known == id)
        .map(|(_, nodes)| nodes.as_slice())
}

/// The answer that a client has given for its current capabilities, unless the cache has it.
fn own_answer(client: &Resource) -> Option<&OwnInterests> {
    client
        .features
        .get::<OwnInterests>()
        .filter(|own| id_of(client) == Some(&own.caps))
}

/// The nodes that a client wants. `None`: it has announced capabilities, but their
/// meaning is unknown.
fn wanted_nodes<'a>(session: &'a Session, client: &'a Resource) -> Option<&'a [String]> {
    let Some(id) = id_of(client) else {
        return Some(&[]);
    };
    let own = own_answer(client)
        .filter(|own| !own.has_failed)
        .map(|own| own.nodes.as_slice());
    own.or_else(|| cached(session, id))
}

/// The nodes whose last items a client has got, or gets when it becomes available.
fn effective_nodes<'a>(session: &'a Session, client: &'a Resource) -> &'a [String] {
    let before = || {
        client
            .features
            .get::<OwnInterests>()
            .map(|own| own.nodes.as_slice())
    };
    wanted_nodes(session, client)
        .or_else(before)
        .or_else(|| cached(session, id_of(client)?))
        .unwrap_or_default()
}

/// Whether a client of the user can want the events of a node.
pub fn is_wanted(session: &Session, node: &str) -> bool {
    session.resources.available().any(|client| {
        wanted_nodes(session, client).is_none_or(|all| all.iter().any(|it| it == node))
    })
}

/// A client has sent a stanza. Its presence to all contacts can announce its capabilities for the
/// first time, or changed ones.
fn on_sent(cx: &mut Cx<'_, '_>, event: &Event<'_>) {
    let (Event::Sent(stanza), Some(sid)) = (event, cx.sid) else {
        return;
    };
    // An answer can come after its timeout, or reach a new owner of the account. Then the
    // query is repeated.
    if stanza.kind == Kind::Iq(IqType::Result) {
        return retry_query(cx, sid);
    }
    if stanza.kind != Kind::Presence(PresenceType::Available) || stanza.to.is_some() {
        return;
    }
    let repeated = || {
        Some(Caps {
            id: id_of(cx.session.resources.get(sid)?)?.to_owned(),
            node: None,
        })
    };
    if let Some(caps) = Caps::of(stanza).or_else(repeated) {
        resolve_caps(cx, sid, caps);
    }
}

/// Repeats the query to a connected client, unless it has answered or a query is open.
fn retry_query(cx: &mut Cx<'_, '_>, sid: SessionId) {
    repeat_query(cx, sid, 1);
}

/// As [`retry_query`], while fewer than `open_max` queries are open.
fn repeat_query(cx: &mut Cx<'_, '_>, sid: SessionId, open_max: usize) {
    let query = cx
        .session
        .transient()
        .existing()
        .and_then(|Queries(all)| all.get(&sid));
    let is_asked = query.is_some_and(|query| query.open >= open_max);
    let Some(client) = cx
        .session
        .resources
        .get(sid)
        .filter(|client| !is_asked && client.is_attached())
    else {
        return;
    };
    if let (Some(id), None, None) = (
        id_of(client),
        own_answer(client),
        wanted_nodes(cx.session, client),
    ) {
        let caps = client.presence.as_ref().and_then(Caps::of);
        let caps = caps.unwrap_or_else(|| Caps {
            id: id.to_owned(),
            node: None,
        });
        resolve_caps(cx, sid, caps);
    }
}

/// Finds the nodes for the capabilities of a client: in the cache, or by a query.
fn resolve_caps(cx: &mut Cx<'_, '_>, sid: SessionId, caps: Caps) {
    let Some(client) = cx.session.resources.get(sid) else {
        return;
    };
    if id_of(client) == Some(&caps.id) && wanted_nodes(cx.session, client).is_some() {
        return;
    }
    let before = effective_nodes(cx.session, client).to_vec();
    let to = client.jid.clone().into();
    cx.change_client::<CapsId>(sid, &caps.id);
    if cached(cx.session, &caps.id).is_some() {
        return on_resolved(cx, sid, &OwnInterests::default(), &before);
    }
    cx.change_client::<OwnInterests>(
        sid,
        &OwnInterests {
            nodes: before,
            ..OwnInterests::default()
        },
    );
    cx.session
        .transient()
        .value::<Queries>()
        .0
        .entry(sid)
        .or_default()
        .open += 1;
    let query = caps.query();
    cx.session.request(
        IqType::Get,
        to,
        &query,
        cx.step,
        move |session, answer, step| {
            if let Some(answer) = answer {
                on_response(&mut Cx::of_account(session, step), sid, caps, answer);
            }
            // Events that still wait are replaced by the last items, when the client
            // answers a later query.
            let Queries(all) = session.transient().value();
            all.entry(sid).and_modify(|asked| asked.open -= 1);
            all.retain(|_, asked| asked.open > 0);
        },
    );
}

fn on_response(cx: &mut Cx<'_, '_>, sid: SessionId, caps: Caps, answer: &Stanza) {
    let is_waiting = |client: &&Resource| {
        id_of(client) == Some(&caps.id) && wanted_nodes(cx.session, client).is_none()
    };
    let waiting = cx.session.resources.iter().filter(is_waiting);
    let mut waiting: BTreeMap<_, _> = waiting
        .map(|it| (it.sid, effective_nodes(cx.session, it).to_vec()))
        .collect();
    match caps.interests(answer) {
        Some(interests) if interests.is_verified && !waiting.is_empty() => {
            cx.persist::<CapsCache>(&(caps.id, interests.nodes));
            for (sid, before) in waiting.iter() {
                on_resolved(cx, *sid, &OwnInterests::default(), before);
            }
        }
        interests => {
            let Some(before) = waiting.remove(&sid) else {
                return;
            };
            let has_failed = interests.is_none();
            let nodes = interests.map_or_else(|| before.clone(), |interests| interests.nodes);
            on_resolved(
                cx,
                sid,
                &OwnInterests {
                    caps: caps.id,
                    has_failed,
                    nodes,
                },
                &before,
            );
        }
    }
}

/// The nodes of a client are known now. It gets the events that have waited, and the last
/// items of the nodes that are not in `before` (XEP-0163 §4.3.4). Other servers see the
/// capabilities in its presence.
fn on_resolved(cx: &mut Cx<'_, '_>, sid: SessionId, own: &OwnInterests, before: &[String]) {
    cx.change_client::<OwnInterests>(sid, own);
    // The last item of a node is not requested again if it has just been published.
    let mut published = BTreeMap::<Jid, Vec<String>>::new();
    for event in take_held(cx.session, sid) {
        if let (Some(from), Some((node, true))) = (&event.from, filtered_node(cx, &event)) {
            published.entry(from.clone()).or_default().push(node);
        }
        cx.deliver(sid, event);
    }
    let Some(client) = cx
        .session
        .resources
        .get(sid)
        .filter(|client| client.is_available())
    else {
        return;
    };
    let new: Vec<_> = effective_nodes(cx.session, client)
        .iter()
        .filter(|it| !before.contains(it))
        .cloned()
        .collect();
    if new.is_empty() {
        return;
    }
    let new_at = |account: &Jid| -> Vec<String> {
        let is_published =
            |node: &String| published.get(account).is_some_and(|all| all.contains(node));
        new.iter()
            .filter(|node| !is_published(node))
            .cloned()
            .collect()
    };
    let jid: Jid = client.jid.clone().into();
    let own_nodes = new_at(&cx.session.address);
    last::to_client(cx, &jid, &own_nodes, SendLast::OnPresence);
    let probe = |nodes: &[String]| {
        Stanza::presence(PresenceType::Probe)
            .with_from(jid.clone())
            .with(&last::request(last::ADDITIONAL, nodes))
    };
    for contact in published
        .keys()
        .filter_map(|from| BareJid::try_from(from.clone()).ok())
    {
        let is_probed = cx.session.roster.is_to(&contact) && !remote::is_remote(&contact, cx.step);
        if is_probed && !cx.session.hides_presence(&contact, cx.step) {
            cx.step.route(probe(&new_at(&contact)).with_to(contact));
        }
    }
    let others = ProbeScope::HostedExcept(published.keys().cloned().collect());
    cx.session.probe_contacts(sid, probe(&new), others, cx.step);
}

/// A client has come online, and gets the last items of its own account.
fn own_last_items(cx: &mut Cx<'_, '_>, _: &Event<'_>) {
    let Some(client) = cx.sid.and_then(|sid| cx.session.resources.get(sid)) else {
        return;
    };
    let jid = client.jid.clone();
    let nodes = effective_nodes(cx.session, client).to_vec();
    last::to_client(cx, &jid, &nodes, SendLast::OnPresence);
}

/// A client has come online. Its probe tells local contacts which last items it wants.
fn request_last_items(cx: &mut Cx<'_, '_>, probe: &mut Stanza) -> Verdict {
    if let Some(client) = cx.sid.and_then(|sid| cx.session.resources.get(sid)) {
        probe.push(&last::request(
            last::AT_LOGIN,
            effective_nodes(cx.session, client),
        ));
    }
    Verdict::Pass
}

/// A contact at another server approves a subscription, and does not get the user's presence. A
/// probe tells its server which clients are online.
fn on_subscription_approved(cx: &mut Cx<'_, '_>, stanza: &mut Stanza) -> Verdict {
    if stanza.kind == Kind::Presence(PresenceType::Subscribed)
        && let Some(contact) = stanza
            .from
            .as_ref()
            .filter(|it| remote::is_remote(it, cx.step))
            .map(Jid::to_bare)
        && cx
            .session
            .roster
            .item(&contact)
            .is_some_and(|item| item.ask && !item.from)
        && !cx.session.hides_presence(&contact, cx.step)
    {
        for client in cx
            .session
            .resources
            .available()
            .filter(|client| id_of(client).is_some())
        {
            let probe = Stanza::presence(PresenceType::Probe).with_from(client.jid.clone());
            cx.step.route(probe.with_to(contact.clone()));
        }
    }
    Verdict::Pass
}

/// The node of [`filtered_node`]. The usual event of a local contact is not parsed.
fn filtered_name<'a>(cx: &Cx<'_, '_>, stanza: &'a Stanza) -> Option<Cow<'a, str>> {
    // The user has subscribed to the events of a room.
    if mucsub::sending_room(stanza, cx.step.options).is_some() {
        return None;
    }

    let is_local = stanza
        .from
        .as_ref()
        .is_some_and(|it| it.node().is_some() && !remote::is_remote(it, cx.step));
    if is_local
        && stanza.tags("headers").next().is_none()
        && let Some(node) = notify::node_of_items(stanza)
    {
        return Some(node.into());
    }
    filtered_node(cx, stanza).map(|(node, _)| node.into())
}

/// The node of an event that only interested clients get, and whether the event has an item.
/// `None`: every client gets it.
fn filtered_node(cx: &Cx<'_, '_>, stanza: &Stanza) -> Option<(String, bool)> {
    // Events of a service were subscribed to. So were events with the id of a subscription.
    let from = stanza.from.as_ref().filter(|from| from.node().is_some())?;
    let message = stanza.to_element();
    // Another server filters for itself, unless it says otherwise.
    let is_filtered = if remote::is_remote(from, cx.step) {
        message.has_child(notify::UNFILTERED, ns::UNFILTERED)
    } else {
        !message.has_child("headers", ns::SHIM)
    };
    let event = message
        .get_child("event", ns::PUBSUB_EVENT)
        .filter(|_| is_filtered)?
        .children()
        .next();
    let node = event
        .and_then(|event| event.attr("node"))
        .unwrap_or_default();
    Some((
        node.to_owned(),
        event.is_some_and(|event| event.has_child("item", ns::PUBSUB_EVENT)),
    ))
}

/// A message to the bare address skips clients with a negative priority. They get the events that
/// they want (XEP-0163 §4.3.2).
fn to_negative_priorities(cx: &mut Cx<'_, '_>, event: &Event<'_>) {
    let Event::Delivered(stanza, _) = event else {
        return;
    };
    if !stanza.facts.contains(Facts::PUBSUB_EVENT) || stanza.to.as_ref().is_none_or(Jid::is_full) {
        return;
    }
    let skipped: Vec<_> = cx
        .session
        .resources
        .available()
        .filter(|it| !it.wants_messages())
        .map(|it| it.sid)
        .collect();
    if !skipped.is_empty() && filtered_name(cx, stanza).is_some() {
        for sid in skipped {
            cx.deliver(sid, (*stanza).clone());
        }
    }
}

fn take_held(session: &mut Session, sid: SessionId) -> Vec<Stanza> {
    let asked = session
        .transient()
        .existing()
        .and_then(|Queries(all)| all.get_mut(&sid));
    asked.map_or_else(Vec::new, |asked| {
        asked.bytes = 0;
        std::mem::take(&mut asked.events)
    })
}

/// Keeps an event until the client has answered. A disconnected client that was not asked gets
/// the last items later.
fn hold(cx: &mut Cx<'_, '_>, sid: SessionId, event: &Stanza) {
    let Some(asked) = cx
        .session
        .transient()
        .existing()
        .and_then(|Queries(all)| all.get_mut(&sid))
    else {
        return;
    };
    asked.events.push(event.clone());
    asked.bytes += event.bytes();
    if asked.bytes > HELD_BYTES_MAX {
        for event in take_held(cx.session, sid) {
            cx.session.write(sid, event, cx.step);
        }
    }
}

fn filter(cx: &mut Cx<'_, '_>, stanza: &mut Stanza) -> Verdict {
    let Some(sid) = cx
        .sid
        .filter(|_| stanza.facts.contains(Facts::PUBSUB_EVENT))
    else {
        return Verdict::Pass;
    };
    let Some(node) = filtered_name(cx, stanza) else {
        return Verdict::Pass;
    };
    retry_query(cx, sid);
    let Some(client) = cx.session.resources.get(sid) else {
        return Verdict::Drop;
    };
    if effective_nodes(cx.session, client)
        .iter()
        .any(|wanted| *wanted == node)
    {
        return Verdict::Pass;
    }
    if wanted_nodes(cx.session, client).is_none() && own_answer(client).is_none() {
        hold(cx, sid, stanza);
    }
    Verdict::Drop
}
