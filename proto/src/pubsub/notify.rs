//! Notifications (XEP-0060 §7.1.2, XEP-0163 §4.3).
//!
//! An account notifies the user's clients, and contacts by bare address: the server of each client passes on the events that the
//! client's capabilities ask for. Subscribers get all events of their node; a header tells that they asked for them.

use jid::{BareJid, Jid};
use minidom::Element;

use super::config::SendLast;
use super::container::NodeContainer;
use super::nodes::{Item, Node, Nodes, Subscription};
use super::quota::{EVENT_BYTES_FREE, is_stranger};
use super::rights::may_read;
use crate::hooks::{Cx, Event, Verdict};
use crate::machine::{Effect, Env, Out};
use crate::ns;
use crate::session::Session;
use crate::session::strangers::Relation;
use crate::stanza::{Condition, ErrorType, Facts, Kind, MessageType, PresenceType, Stanza, StanzaError};
use crate::xml::{self, Build, el};

/// An address has at most one subscription to a node, so all subscriptions have the same id.
pub(super) const SUBSCRIPTION_ID: &str = "1";

/// `<event/>` with something that happened to items of a node.
fn items(node: &str, child: Option<Element>) -> Element {
    el("event", ns::PUBSUB_EVENT).child(el("items", ns::PUBSUB_EVENT).with("node", node).children_of(child))
}

pub(super) fn item(node: &str, id: Option<&str>, by: Option<&BareJid>, content: Option<Element>) -> Element {
    let item = id.map(|id| {
        let publisher = by.map(|by| by.as_str());
        el("item", ns::PUBSUB_EVENT).with("id", id).with_some("publisher", publisher).children_of(content)
    });
    items(node, item)
}

pub(super) fn retracted(node: &str, id: &str) -> Element {
    items(node, Some(el("retract", ns::PUBSUB_EVENT).with("id", id)))
}

/// An event about the node itself: it was purged, deleted or configured.
pub(super) fn of_node(what: &'static str, node: &str) -> Element {
    el("event", ns::PUBSUB_EVENT).child(el(what, ns::PUBSUB_EVENT).with("node", node))
}

/// An event about a deleted node, with the address of its replacement if the owner has named one (§8.4.1).
pub(super) fn deleted(node: &str, request: &Element) -> Element {
    let uri = request.get_child("redirect", ns::PUBSUB_OWNER).and_then(|redirect| redirect.attr("uri"));
    let redirect = uri.map(|uri| el("redirect", ns::PUBSUB_EVENT).with("uri", uri));
    let delete = el("delete", ns::PUBSUB_EVENT).with("node", node).children_of(redirect);
    el("event", ns::PUBSUB_EVENT).child(delete)
}

pub(super) fn message<C: NodeContainer>(session: &C, event: &Element) -> Stanza {
    Stanza::message(MessageType::Headline).with_from(session.address().clone()).with(event)
}

/// The same event for a subscriber. It is delivered whatever the capabilities of the client request.
pub(super) fn for_subscriber(event: Stanza) -> Stanza {
    let header = el("header", ns::SHIM).with("name", "SubID").text_of(SUBSCRIPTION_ID);
    event.with(&el("headers", ns::SHIM).child(header))
}

/// Events and their receivers.
#[derive(Default)]
pub(super) struct Notifications {
    events: Vec<Stanza>,
    contacts: Vec<Jid>,
    subscribers: Vec<Jid>,
    /// Subscribers of an account whom its user does not know. Their events have a budget of their own.
    strangers: Vec<Jid>,
    /// Another user has caused the events and has paid for them.
    is_paid: bool,
    /// That user is a stranger to the account.
    is_from_stranger: bool,
}

impl Notifications {
    /// Events of a node, for all receivers that may read it now.
    pub(super) fn of<C: NodeContainer>(cx: &Cx<'_, '_, C>, node: &Node, events: Vec<Element>) -> Self {
        if events.is_empty() {
            return Self::default();
        }
        let (session, env) = (&*cx.session, cx.env);
        let sees = |reader: &Jid| {
            may_read(session, env, node, reader).is_ok()
                && session
                    .account()
                    .is_none_or(|account| !env.features.hides_presence(account, &reader.to_bare()))
        };
        // The node may be closed to those who subscribed before.
        let subscribers = node.subscribers.iter().filter(|(jid, state)| {
            **state == Subscription::Subscribed && !node.silent.contains(*jid) && sees(jid)
        });
        let roster = session.account().into_iter().flat_map(|account| account.roster.iter());
        let contacts = roster.filter(|(contact, item)| {
            item.from && !node.subscribers.contains_key::<Jid>(contact) && sees(contact)
        });
        let (strangers, subscribers) = subscribers
            .map(|(jid, _)| jid.clone())
            .partition(|jid| !session.is_service() && is_stranger(cx, node, jid));
        Self {
            events: events.iter().map(|event| message(session, event)).collect(),
            contacts: contacts.map(|(contact, _)| contact.clone().into()).collect(),
            subscribers,
            strangers,
            is_paid: false,
            is_from_stranger: false,
        }
    }

    /// Charges the user who causes them. An account pays for its own.
    ///
    /// # Errors
    /// `resource-constraint`: the user has sent too much to too many subscribers.
    pub(super) fn charge<C: NodeContainer>(
        &mut self,
        cx: &mut Cx<'_, '_, C>,
        by: &Jid,
    ) -> Result<(), StanzaError> {
        let receivers = self.subscribers.len() + self.strangers.len() + self.contacts.len();
        let account = cx.session.account();
        let bytes = self.bytes() * (receivers + account.map_or(0, |account| account.resources.len()));
        self.is_paid = !cx.session.is_user(by);
        self.is_from_stranger =
            self.is_paid && account.is_some_and(|account| account.relation(Some(by)) == Relation::Stranger);
        let is_free = !self.is_paid || bytes < EVENT_BYTES_FREE;
        match is_free || cx.session.charge_events(&by.to_bare(), bytes, cx.env, cx.out) {
            true => Ok(()),
            false => {
                let text = "You have sent too much to the many subscribers here. Please wait a minute.";
                Err(Condition::ResourceConstraint.text(text).of_type(ErrorType::Wait))
            }
        }
    }

    fn bytes(&self) -> usize {
        self.events.iter().map(Stanza::content_bytes).sum()
    }

    /// Notifies them.
    pub(super) fn send<C: NodeContainer>(mut self, session: &mut C, env: &Env<'_>, out: &mut Out<C>) {
        let Some((session, out)) = session.account_mut(out) else {
            return self.events.iter().for_each(|event| self.fan_out(event, out));
        };
        if self.is_paid {
            return session.without_charge(|session| self.deliver(session, env, out));
        }
        session.charge_sending(self.bytes() * (self.contacts.len() + self.subscribers.len()), env);
        if !session.may_notify_strangers(self.bytes() * self.strangers.len(), env, out) {
            self.strangers.clear();
        }
        self.deliver(session, env, out);
    }

    fn deliver(mut self, session: &mut Session, env: &Env<'_>, out: &mut Out<Session>) {
        self.subscribers.append(&mut self.strangers);
        for event in std::mem::take(&mut self.events) {
            // A stranger must not end a disconnected session.
            let is_full = self.is_from_stranger && session.has_full_queue(env);
            if is_full {
                self.subscribers.retain(|jid| !session.is_own(jid));
            }
            let own: Vec<_> = session
                .available()
                .filter(|client| !is_full || client.managed.as_ref().is_none_or(|it| it.is_attached()))
                .map(|client| (client.sid, client.jid.clone()))
                .collect();
            for (sid, jid) in own {
                session.deliver(sid, event.clone().with_to(jid), env, out);
            }
            self.fan_out(&event, out);
        }
    }

    fn fan_out<C: NodeContainer>(&self, event: &Stanza, out: &mut Out<C>) {
        let groups = [(event.clone(), &self.contacts), (for_subscriber(event.clone()), &self.subscribers)];
        for (stanza, to) in groups.into_iter().filter(|(_, to)| !to.is_empty()) {
            out.effects.push(Effect::Fanout { stanza, to: to.clone() });
        }
    }
}

/// Notifies the user's clients of an item that is a conversion of others.
pub fn tell_own_clients(
    session: &mut Session,
    node: &str,
    id: &str,
    content: Element,
    env: &Env<'_>,
    out: &mut Out<Session>,
) {
    let event = message(session, &item(node, Some(id), None, Some(content)));
    Notifications { events: vec![event], ..Notifications::default() }.send(session, env, out);
}

/// The last item of a node as a notification, if it is in memory.
fn last_item<C: NodeContainer>(session: &C, env: &Env<'_>, name: &str, node: &Node) -> Option<Stanza> {
    let Item { id, by, .. } = node.newest(env.now.0)?;
    let content = xml::parse(node.last.as_ref()?.as_bytes())?;
    Some(message(session, &item(name, Some(id), by.as_ref(), Some(content))))
}

/// Sends the last item to a new subscriber (§6.1.7).
pub(super) fn send_last<C: NodeContainer>(
    session: &C,
    name: &str,
    to: &Jid,
    env: &Env<'_>,
    out: &mut Out<C>,
) {
    let node = session.nodes().and_then(|nodes| nodes.get(name));
    let is_sent = |node: &&Node| node.config.send_last != SendLast::Never && !node.silent.contains(to);
    let Some(node) = node.filter(is_sent) else { return };
    if let Some(last) = last_item(session, env, name, node) {
        out.route(for_subscriber(last).with_to(to.clone()));
    }
}

/// The size of all last items that are in memory.
fn last_bytes(session: &Session) -> usize {
    let nodes = session.nodes().into_iter().flat_map(Nodes::iter);
    nodes.filter_map(|(_, node)| node.last.as_ref()).map(String::len).sum()
}

/// The last items of these nodes, for a client that has become available.
fn last_items(
    session: &Session,
    env: &Env<'_>,
    reader: &Jid,
    is_wanted: impl Fn(&str) -> bool,
) -> Vec<Stanza> {
    let Some(nodes) = session.nodes() else { return vec![] };
    let sent = nodes.iter().filter(|(name, node)| {
        node.config.send_last == SendLast::OnPresence
            && is_wanted(name)
            && may_read(session, env, node, reader).is_ok()
    });
    sent.filter_map(|(name, node)| last_item(session, env, name, node)).collect()
}

/// A client of the user has come online.
pub fn own_last_items(cx: &mut Cx<'_, '_>, _: &Event<'_>) {
    let Some(client) = cx.sid.and_then(|sid| cx.session.resource(sid)) else { return };
    let (sid, jid) = (client.sid, client.jid.clone());
    for item in last_items(cx.session, cx.env, &jid, |_| true) {
        cx.deliver(sid, item.with_to(jid.clone()));
    }
}

/// A contact has become available: its server probes all accounts whose presence the contact receives.
pub fn answer_probe(cx: &mut Cx<'_, '_>, event: &Event<'_>) {
    let Event::Delivered(probe, _) = event else { return };
    if probe.kind != Kind::Presence(PresenceType::Probe) {
        return;
    }
    let Some(from) = probe.from.as_ref().filter(|from| from.resource().is_some()) else { return };
    if cx.session.roster.is_from(&from.to_bare()) {
        let bytes = last_bytes(cx.session);
        if !cx.session.may_get_items(&from.to_bare(), bytes, cx.env) {
            return;
        }
        for item in last_items(cx.session, cx.env, from, |_| true) {
            cx.out.route(item.with_to(from.clone()));
        }
    }
}

/// A client of the user or of a contact wants more events than before.
pub fn answer_interests(cx: &mut Cx<'_, '_>, stanza: &mut Stanza) -> Verdict {
    if stanza.kind != Kind::Presence(PresenceType::Probe) || stanza.inner.is_empty() {
        return Verdict::Pass;
    }
    let (Some(interests), Some(from)) = (stanza.child("interests", ns::INTERESTS), stanza.from.clone())
    else {
        return Verdict::Pass;
    };
    let wanted: Vec<_> = interests.children().map(Element::text).collect();
    let own = cx.session.resources.iter().find(|client| client.jid == from).map(|client| client.sid);
    let (contact, bytes) = (from.to_bare(), last_bytes(cx.session));
    if own.is_some()
        || cx.session.roster.is_from(&contact) && cx.session.may_get_items(&contact, bytes, cx.env)
    {
        for item in last_items(cx.session, cx.env, &from, |node| wanted.iter().any(|wanted| wanted == node)) {
            match own {
                Some(sid) => cx.deliver(sid, item.with_to(from.clone())),
                None => cx.out.route(item.with_to(from.clone())),
            }
        }
    }
    Verdict::Drop
}

/// Drops an event that claims to come from the account itself but comes from a client.
pub fn refuse_forged(cx: &mut Cx<'_, '_>, stanza: &mut Stanza) -> Verdict {
    let is_forged = stanza.facts.contains(Facts::PUBSUB_EVENT)
        && stanza.from.as_ref().is_some_and(|from| from.resource().is_some() || cx.session.is_own(from));
    if is_forged { Verdict::Drop } else { Verdict::Pass }
}
