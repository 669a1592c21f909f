//! Notifications (XEP-0060 §7.1.2, XEP-0163 §4.3).
//!
//! An account notifies the user's clients, and local contacts by bare address: the session of
//! each client passes on the events that the client's capabilities ask for. For remote
//! contacts the account filters (`remote.rs`). Subscribers get all events of their node,
//! marked by a `SubID` header.

use jid::{BareJid, Jid};
use minidom::Element;

use super::config::Config;
use super::container::NodeContainer;
use super::edit::is_superseded;
use super::nodes::{Node, Subscription};
use super::quota::{EVENT_BYTES_FREE, is_stranger};
use super::remote;
use super::rights::{may_be_notified, owners};
use crate::entities::hooks::{Cx, Verdict};
use crate::entities::machine::{Effect, Env, SessionId, Step};
use crate::entities::session::Session;
use crate::entities::session::strangers::Relation;
use crate::model::author;
use crate::ns;
use crate::stanza::{Condition, ErrorType, Facts, Kind, MessageType, Stanza, StanzaError};
use crate::xml::{Build, el};

/// An address has at most one subscription to a node, so all subscriptions have the same id.
pub(super) const SUBSCRIPTION_ID: &str = "1";

/// The element that marks an event for a remote contact whose capabilities are unknown. A receiving
/// Muster filters such an event.
pub const UNFILTERED: &str = "unfiltered";

/// The number of owners who are told about subscriptions. An owner can name any addresses
/// as further owners.
pub(super) const NOTIFIED_OWNERS_MAX: usize = 8;

/// The beginning of each event about items that this server writes.
pub(super) const ITEMS_START: &str =
    "<event xmlns='http://jabber.org/protocol/pubsub#event'><items";

/// The node of an event about items, without parsing. `None`: the stanza has another form than the
/// events of this server.
pub fn node_of_items(event: &Stanza) -> Option<&str> {
    let value = event
        .inner
        .strip_prefix(ITEMS_START.as_bytes())?
        .strip_prefix(b" node='")?;
    let node = str::from_utf8(&value[..memchr::memchr(b'\'', value)?]).ok()?;
    // A parser would replace references and white space.
    (!node.contains(['&', '\t', '\n', '\r'])).then_some(node)
}

/// An `<event/>` about items of a node.
fn items(node: &str, child: Option<Element>) -> Element {
    el("event", ns::PUBSUB_EVENT).child(
        el("items", ns::PUBSUB_EVENT)
            .with("node", node)
            .children_of(child),
    )
}

pub(super) fn item(
    node: &str,
    id: Option<&str>,
    by: Option<&BareJid>,
    content: Option<Element>,
) -> Element {
    let item = id.map(|id| {
        let publisher = by.map(|by| by.as_str());
        el("item", ns::PUBSUB_EVENT)
            .with("id", id)
            .with_some("publisher", publisher)
            .children_of(content)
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

/// An event about a deleted node, with the address of its replacement if the owner has
/// named one (§8.4.1).
pub(super) fn deleted(node: &str, request: &Element) -> Element {
    let uri = request
        .get_child("redirect", ns::PUBSUB_OWNER)
        .and_then(|redirect| redirect.attr("uri"));
    let redirect = uri.map(|uri| el("redirect", ns::PUBSUB_EVENT).with("uri", uri));
    let delete = el("delete", ns::PUBSUB_EVENT)
        .with("node", node)
        .children_of(redirect);
    el("event", ns::PUBSUB_EVENT).child(delete)
}

/// An event about a new configuration (§8.2.5.3). The names of roster groups are private.
pub(super) fn configured(node: &str, config: &Config) -> Element {
    let form = config
        .payloads
        .then(|| config.values(ns::PUBSUB_CONFIG, |name| name != "roster_groups_allowed"));
    let configuration = el("configuration", ns::PUBSUB_EVENT).with("node", node);
    el("event", ns::PUBSUB_EVENT)
        .child(configuration.children_of(form.map(|form| form.to_element())))
}

/// An event of a node with this configuration, as a message without a receiver.
pub(super) fn message<C: NodeContainer>(session: &C, config: &Config, event: &Element) -> Stanza {
    from_node(
        session,
        config,
        Stanza::message(MessageType::Headline).with(event),
    )
}

/// Gives a message with an event the sender and the type that the node has.
pub(super) fn from_node<C: NodeContainer>(
    session: &C,
    config: &Config,
    mut message: Stanza,
) -> Stanza {
    let kind = if config.normal_messages {
        MessageType::Normal
    } else {
        MessageType::Headline
    };
    message.kind = Kind::Message(kind);
    message.from = Some(session.address().clone().into());
    if config.only_to_available {
        for_interested(message)
    } else {
        message
    }
}

/// The same event for clients that are online and want it. No server stores it for later.
pub(super) fn for_interested(event: Stanza) -> Stanza {
    if event.kind == Kind::Message(MessageType::Headline) || event.facts.contains(Facts::NO_STORE) {
        event
    } else {
        event.with(&el("no-store", ns::HINTS))
    }
}

/// The same event for a subscriber. It is delivered whatever the capabilities of
/// the client request.
pub(super) fn for_subscriber(event: Stanza) -> Stanza {
    let header = el("header", ns::SHIM)
        .with("name", "SubID")
        .text_of(SUBSCRIPTION_ID);
    event.with(&el("headers", ns::SHIM).child(header))
}

/// Events and their receivers.
#[derive(Default)]
pub(super) struct Notifications {
    events: Vec<Stanza>,
    contacts: Vec<Jid>,
    /// Remote contacts whose capabilities are unknown.
    unfiltered: Vec<Jid>,
    subscribers: Vec<Jid>,
    /// Subscribers of an account whom its user does not know. Their events have a
    /// budget of their own.
    strangers: Vec<Jid>,
    /// Another user has caused the events and has paid for them.
    is_paid: bool,
    /// That user is a stranger to the account.
    is_from_stranger: bool,
    /// The user's clients get the events whatever their capabilities request.
    is_for_all_clients: bool,
}

impl Notifications {
    /// Events of a node, for all receivers that may read it now. A superseded request has none,
    /// because later events replace them.
    pub(super) fn of<C: NodeContainer>(
        cx: &Cx<'_, '_, C>,
        name: &str,
        node: &Node,
        events: Vec<Element>,
    ) -> Self {
        if events.is_empty() || is_superseded(name, cx.step) {
            return Self::default();
        }
        let session = &*cx.session;
        let env = &cx.step.env;
        let may_see = |reader: &Jid| may_be_notified(session, env, node, reader);
        // A subscriber may have lost access since it subscribed.
        let subscribers = node.subscribers.iter().filter(|(jid, state)| {
            **state == Subscription::Subscribed && !node.silent.contains(*jid) && may_see(jid)
        });
        let (strangers, subscribers) = subscribers
            .map(|(jid, _)| jid.clone())
            .partition(|jid| !session.is_service() && is_stranger(cx, node, jid));
        let events = events
            .iter()
            .map(|event| message(session, &node.config, event))
            .collect();
        let mut notifications = Self {
            events,
            subscribers,
            strangers,
            ..Self::default()
        };
        let Some(account) = session.account() else {
            return notifications;
        };
        let contacts = account
            .roster
            .addresses(None, |item| item.from)
            .into_iter()
            .filter(|contact| !node.subscribers.contains_key::<Jid>(contact) && may_see(contact));
        for contact in contacts {
            if !remote::is_remote(contact, env) {
                notifications.contacts.push(contact.clone().into());
            } else if let Some(clients) = remote::interested(account, contact, name) {
                notifications.contacts.extend(
                    clients
                        .into_iter()
                        .filter(|it| !node.subscribers.contains_key(it)),
                );
            } else {
                notifications.unfiltered.push(contact.clone().into());
            }
        }
        notifications
    }

    /// Events about changed subscriptions, for the owners of a node (`pubsub#notify_sub`). Each
    /// comes with its subscriber.
    pub(super) fn for_owners<'a, C: NodeContainer>(
        session: &C,
        env: &Env<'_>,
        node: &Node,
        events: impl Iterator<Item = (&'a Jid, Element)>,
    ) -> Self {
        let others = owners(session, node)
            .take(NOTIFIED_OWNERS_MAX)
            .filter(|it| !session.is_user(it) && may_be_notified(session, env, node, it));
        let events = events.map(|(subscriber, event)| {
            let mut event = message(session, &node.config, &event);
            author::add(&mut event, subscriber);
            event
        });
        Self {
            events: events.collect(),
            subscribers: others.map(|owner| owner.clone().into()).collect(),
            is_paid: true,
            is_from_stranger: true,
            is_for_all_clients: true,
            ..Self::default()
        }
    }

    /// Charges the user who causes the events. Events of the account's own user are charged
    /// when they are sent.
    ///
    /// # Errors
    /// `resource-constraint`: the user has sent too much to too many subscribers.
    pub(super) fn charge<C: NodeContainer>(
        &mut self,
        cx: &mut Cx<'_, '_, C>,
        by: &Jid,
    ) -> Result<(), StanzaError> {
        let receivers = self.subscribers.len()
            + self.strangers.len()
            + self.contacts.len()
            + self.unfiltered.len();
        let account = cx.session.account();
        let bytes =
            self.bytes() * (receivers + account.map_or(0, |account| account.resources.len()));
        self.is_paid = !cx.session.is_user(by);
        self.is_from_stranger = self.is_paid
            && account.is_some_and(|account| account.relation(Some(by)) == Relation::Stranger);
        let is_free = !self.is_paid || bytes < EVENT_BYTES_FREE;
        if is_free || cx.session.charge_events(&by.to_bare(), bytes, cx.step) {
            Ok(())
        } else {
            let text = "You have sent too much to the many subscribers here. Please wait a minute.";
            Err(Condition::ResourceConstraint
                .text(text)
                .of_type(ErrorType::Wait))
        }
    }

    /// Names the user for whom the events are sent.
    pub(super) fn add_author(&mut self, user: &Jid) {
        for event in self.events.iter_mut() {
            author::add(event, user);
        }
    }

    fn bytes(&self) -> usize {
        self.events.iter().map(Stanza::content_bytes).sum()
    }

    /// Sends the events to their receivers.
    pub(super) fn send<C: NodeContainer>(mut self, session: &mut C, step: &mut Step<'_, C>) {
        let Some((session, step)) = session.account_mut(step) else {
            return self
                .events
                .iter()
                .for_each(|event| self.fan_out(event, step));
        };
        if !self.events.is_empty() {
            remote::repeat_queries(&mut Cx::of_account(session, step));
        }
        if self.is_paid {
            return session.without_charge(|session| self.deliver(session, step));
        }
        let receivers = self.contacts.len() + self.unfiltered.len() + self.subscribers.len();
        session.charge_sending(self.bytes() * receivers, step);
        let bytes = self.bytes() * self.strangers.len();
        let budget = &mut session.transient.budget;
        if !budget.may_notify_strangers(&session.address, bytes, step) {
            self.strangers.clear();
        }
        self.deliver(session, step);
    }

    fn deliver(mut self, session: &mut Session, step: &mut Step<'_, Session>) {
        self.subscribers.append(&mut self.strangers);
        let subscribed: Vec<_> = self
            .subscribers
            .extract_if(.., |jid| session.is_own(jid))
            .collect();
        for event in std::mem::take(&mut self.events) {
            // A stranger must not end a disconnected session.
            let is_full = self.is_from_stranger && session.resources.has_full_queue(step);
            let own: Vec<_> = session
                .resources
                .iter()
                .filter(|client| {
                    client.is_available() || subscribed.iter().any(|it| *it == client.jid)
                })
                .filter(|client| {
                    !is_full || client.managed.as_ref().is_none_or(|it| it.is_attached())
                })
                .map(|client| (client.sid, client.jid.clone()))
                .collect();
            for (sid, jid) in own {
                let wants_all = self.is_for_all_clients
                    || subscribed.iter().any(|it| it.is_bare() || *it == jid);
                let convert = if wants_all {
                    for_subscriber
                } else {
                    for_interested
                };
                session.deliver(sid, convert(event.clone()).with_to(jid), step);
            }
            self.fan_out(&event, step);
        }
    }

    fn fan_out<C: NodeContainer>(&self, event: &Stanza, step: &mut Step<'_, C>) {
        let mut send = |to: &[Jid], convert: fn(Stanza) -> Stanza| {
            if !to.is_empty() {
                step.out.effects.push(Effect::Fanout {
                    stanza: convert(event.clone()),
                    to: to.to_vec(),
                });
            }
        };
        send(&self.contacts, for_interested);
        send(&self.unfiltered, |event| {
            for_interested(event).with(&el(UNFILTERED, ns::UNFILTERED))
        });
        send(&self.subscribers, for_subscriber);
    }
}

/// Sends an event with a converted item to the user's client `sid`, or to all clients.
pub fn notify_own_clients(
    cx: &mut Cx<'_, '_>,
    sid: Option<SessionId>,
    node: &str,
    id: &str,
    content: Element,
) {
    let event = message(
        cx.session,
        &Config::default(),
        &item(node, Some(id), None, Some(content)),
    );
    let clients = cx
        .session
        .resources
        .available()
        .filter(|client| sid.is_none_or(|sid| sid == client.sid));
    for (sid, jid) in clients
        .map(|client| (client.sid, client.jid.clone()))
        .collect::<Vec<_>>()
    {
        cx.deliver(sid, event.clone().with_to(jid));
    }
}

/// Drops an event that claims to come from the account itself but comes from a client.
pub fn refuse_forged(cx: &mut Cx<'_, '_>, stanza: &mut Stanza) -> Verdict {
    let is_forged = stanza.facts.contains(Facts::PUBSUB_EVENT)
        && stanza
            .from
            .as_ref()
            .is_some_and(|from| from.resource().is_some() || cx.session.is_own(from));
    if is_forged {
        Verdict::Drop
    } else {
        Verdict::Pass
    }
}
