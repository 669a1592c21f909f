//! The events for [subscribers](super::subscribers). A subscriber who is in the room gets the plain
//! stanzas instead. The room builds each event once for all receivers who may see the same.
//!
//! | event | a local subscriber gets |
//! |---|---|
//! | an archived message | a member copy; the account reads those that it has missed |
//! | any other event that waits for an offline user | an ordinary message |
//! | an event for present clients | a headline, which loads no account |
//!
//! The subscribers of other servers get ordinary messages.

use std::collections::BTreeMap;

use jid::{BareJid, Jid};

use super::Room;
use super::affiliations::{Affiliation, Role};
use super::broadcast::{Cause, Notice, deliver, unavailable};
use super::occupants::Occupant;
use super::subscribers::Subscriber;
use crate::entities::machine::{Env, Step};
use crate::model::accounts::references::is_local;
use crate::model::archive::Preference;
use crate::model::author;
use crate::model::mucsub::{self, Link, Node};
use crate::ns;
use crate::stanza::{Facts, Kind, MessageType, PresenceType, Stanza};
use crate::xml::{Build, el};

/// An event about the room waits for offline subscribers only if it has at most so many receivers.
/// Otherwise filling a room would store a number of messages that grows with the square.
const WAITING_RECEIVERS_MAX: usize = 100;

/// The properties in which the events of two receivers can differ.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Group<'a> {
    is_local: bool,
    sees_addresses: bool,
    /// The event is by or about the receiver.
    is_own: bool,
    inviter: Option<&'a BareJid>,
}

type Receivers<'a> = BTreeMap<Group<'a>, Vec<Jid>>;

impl Group<'_> {
    /// Names the users whose block or whose rules apply at the receiver's account.
    fn sign(&self, stanza: &mut Stanza, author: Option<&Jid>) {
        if let Some(author) = author.filter(|_| self.is_local && self.sees_addresses) {
            author::add(stanza, author);
        }
        if let Some(inviter) = self.inviter.filter(|_| self.is_local) {
            author::add_inviter(stanza, inviter);
        }
    }

    /// Sends a wrapper. With `waits`, the accounts store it for offline users.
    fn send(&self, mut wrapper: Stanza, users: Vec<Jid>, waits: bool, step: &mut Step<'_, Room>) {
        if self.is_local && !waits {
            wrapper.kind = Kind::Message(MessageType::Headline);
            return deliver(wrapper, users, step);
        }

        for user in users {
            step.route(mucsub::addressed(&wrapper, &user.into_bare()));
        }
    }
}

impl Room {
    /// Whether local subscribers read missed messages in the room's archive.
    pub(super) fn archives_for_subscribers(&self, env: &Env<'_>) -> bool {
        self.config.persistent && env.options.archive != Preference::Never
    }

    /// Whether a subscriber outside the room may see real addresses.
    fn subscriber_sees_addresses(&self, user: &BareJid) -> bool {
        !self.config.is_anonymous() || self.own_affiliation(user) >= Affiliation::Admin
    }

    /// Whether the user gets the room's messages as a subscriber, and so needs no other copy.
    pub(super) fn gets_wrapped_messages(&self, user: &BareJid) -> bool {
        let record = self.subscriber(user);
        record.is_some_and(|it| it.wants(Node::Messages)) && !self.has_user(user)
    }

    /// The subscribers who want an event by or about `user`, and whom the delivery rules let see it.
    fn receivers(
        &self,
        user: Option<&BareJid>,
        wants: impl Fn(&BareJid, &Subscriber) -> bool,
        env: &Env<'_>,
    ) -> Receivers<'_> {
        let is_permitted = |other: &BareJid| {
            env.options.rules.is_empty()
                || !self.is_forbidden_to(other, env)
                    && user.is_none_or(|user| user == other || !self.hides_author(user, other, env))
        };

        let mut receivers = Receivers::new();
        for (other, record) in self.subscriber_records() {
            if wants(other, record) && is_permitted(other) {
                let group = Group {
                    is_local: is_local(other, env.options),
                    sees_addresses: self.subscriber_sees_addresses(other),
                    is_own: user == Some(other),
                    inviter: record.inviter.as_ref(),
                };
                let users = receivers.entry(group).or_default();
                users.push(other.clone().into());
            }
        }
        receivers
    }

    /// Those receivers of a node who are not in the room.
    fn absent_receivers(&self, node: Node, user: Option<&BareJid>, env: &Env<'_>) -> Receivers<'_> {
        self.receivers(
            user,
            |other, it| it.wants(node) && !self.has_user(other),
            env,
        )
    }

    /// Sends a message or a new subject. `id` is its id in the history, which does not have it yet.
    pub(super) fn publish_message(
        &self,
        said: &Stanza,
        id: Option<u64>,
        step: &mut Step<'_, Self>,
    ) {
        if !self.has_subscribers() {
            return;
        }

        let node = Node::of(said);
        let sender = self.author_of(said);
        let real: Option<&Jid> = sender.map(|it| &*it.shown().jid);
        let link = id.filter(|_| self.archives_for_subscribers(step));
        let link = link.map(|id| Link {
            previous: self.newest_message_id(),
            id,
        });
        let only_waits = said.facts & (Facts::NO_PERMANENT_STORE | Facts::NO_STORE)
            == Facts::NO_PERMANENT_STORE
            && !said.facts.only_chat_state();

        for (group, users) in self.absent_receivers(node, sender.map(|it| &it.user), step) {
            let silent = group.is_own.then_some("true");
            if let Some(link) = link.filter(|_| group.is_local) {
                let mut copy = said.clone().with(&link.mark().with_some("silent", silent));
                group.sign(&mut copy, real);
                deliver(copy, users, step);
                continue;
            }

            let name = id.unwrap_or(step.random).to_string();
            let mut wrapper = mucsub::wrap(&self.address, node, &name, &said.to_xml());
            if only_waits {
                wrapper.push(&el("no-permanent-store", ns::HINTS));
            }
            if group.is_local && group.is_own {
                wrapper.push(&el("member", ns::CONVERSATIONS).with_some("silent", silent));
            }
            for occupant in said.from.iter().filter(|_| group.is_local) {
                author::add(&mut wrapper, occupant);
            }
            group.sign(&mut wrapper, real);
            group.send(wrapper, users, id.is_some() || only_waits, step);
        }

        if let Some(link) = link {
            let is_subscriber = |it: &&Occupant| {
                self.subscription(&it.user).is_some() && is_local(&it.user, step.options)
            };
            let occupants = self.occupants.iter().filter(is_subscriber);
            let mut clients: Vec<Jid> = occupants.flat_map(Occupant::receivers).collect();

            // An account that skips this node must not take the gap for a missed message.
            let skips = |user: &BareJid, it: &Subscriber| {
                !it.wants(node)
                    && (it.wants(Node::Messages) || it.wants(Node::Subject))
                    && !self.has_user(user)
                    && is_local(user, step.options)
            };
            let others = self.subscriber_records();
            let others = others.filter(|(user, it)| skips(user, it));
            clients.extend(others.map(|(user, _)| Jid::from(user.clone())));
            deliver(link.passed(&self.address), clients, step);
        }
    }

    /// Tells the accounts that can have unconfirmed copies of these messages that their text is gone.
    pub(super) fn publish_removal(&self, messages: &[(u64, Stanza)], step: &mut Step<'_, Self>) {
        let users = self.owed_subscribers().map(|it| Jid::from(it.0.clone()));
        let users: Vec<_> = users.collect();
        if !users.is_empty() {
            let ids: Vec<_> = messages.iter().map(|(id, _)| *id).collect();
            deliver(mucsub::removal_notice(&self.address, &ids), users, step);
        }
    }

    /// Sends an event about the room. `payload` gets whether its receivers see real addresses.
    fn publish_event(
        &self,
        node: Node,
        receivers: Receivers<'_>,
        payload: impl Fn(bool) -> Vec<u8>,
        step: &mut Step<'_, Self>,
    ) {
        let may_wait = !matches!(node, Node::Presence | Node::Participants);
        let are_few = receivers.values().map(Vec::len).sum::<usize>() <= WAITING_RECEIVERS_MAX;
        // One step can have several events.
        let id = step.random.wrapping_add(step.out.effects.len() as u64);

        for (group, users) in receivers {
            let xml = payload(group.sees_addresses);
            let mut wrapper = mucsub::wrap(&self.address, node, &id.to_string(), &xml);
            group.sign(&mut wrapper, None);
            group.send(wrapper, users, may_wait && (are_few || group.is_own), step);
        }
    }

    /// Sends the presence that the other occupants get.
    pub(super) fn publish_presence(
        &self,
        who: &Occupant,
        presence: &Stanza,
        notice: &Notice,
        step: &mut Step<'_, Self>,
    ) {
        let leaves = presence.kind == Kind::Presence(PresenceType::Unavailable);
        let comes_or_goes = notice.cause == Cause::Join || leaves && notice.nick.is_none();
        let main = match notice.cause {
            Cause::Rank => Node::Affiliations,
            Cause::Join | Cause::Update => Node::Presence,
        };

        let env = step.env;
        let payload = |with_jid| {
            self.presence_of(who, presence, notice, with_jid, false, &env)
                .to_xml()
        };
        for node in [main]
            .into_iter()
            .chain(comes_or_goes.then_some(Node::Participants))
        {
            let receivers = self.absent_receivers(node, Some(&who.user), step);
            self.publish_event(node, receivers, payload, step);
        }
    }

    /// Sends a message with status codes.
    pub(super) fn publish_status(&self, message: &Stanza, step: &mut Step<'_, Self>) {
        let receivers = self.absent_receivers(Node::Config, None, step);
        self.publish_event(Node::Config, receivers, |_| message.to_xml(), step);
    }

    /// Sends the message about an absent user's affiliation: to that user, and to the subscribers
    /// whose affiliations pass `may_see`.
    pub(super) fn publish_affiliation(
        &self,
        user: &BareJid,
        message: &Stanza,
        may_see: impl Fn(Affiliation) -> bool,
        step: &mut Step<'_, Self>,
    ) {
        let wants = |other: &BareJid, it: &Subscriber| {
            it.wants(Node::Affiliations)
                && !self.has_user(other)
                && (other == user || may_see(self.own_affiliation(other)))
        };
        let receivers = self.receivers(Some(user), wants, step);
        self.publish_event(Node::Affiliations, receivers, |_| message.to_xml(), step);
    }

    /// Sends `<subscribe/>` or `<unsubscribe/>`. Occupants get it too, because it has no plain form.
    pub(super) fn publish_subscription(
        &self,
        name: &'static str,
        user: &BareJid,
        nick: &str,
        step: &mut Step<'_, Self>,
    ) {
        if self.listener_count(&[Node::Subscribers]) == 0 {
            return;
        }

        let payload = |with_jid: bool| {
            let element = el(name, ns::MUCSUB)
                .with_some("jid", with_jid.then_some(user.as_str()))
                .with("nick", nick);
            crate::base::codecs::to_xml(&element)
        };
        let receivers = self.receivers(Some(user), |_, it| it.wants(Node::Subscribers), step);
        self.publish_event(Node::Subscribers, receivers, payload, step);
    }

    /// Tells each subscriber that the room is destroyed, as if the subscriber were an occupant.
    pub(super) fn publish_destruction(&self, notice: &Notice, step: &mut Step<'_, Self>) {
        let id = step.random.to_string();
        for (group, users) in self.absent_receivers(Node::Config, None, step) {
            for user in users {
                let Some(subscriber) = self.absent_subscriber(&user, step) else {
                    continue;
                };
                let who = Occupant {
                    affiliation: Affiliation::None,
                    role: Role::None,
                    ..subscriber
                };

                let presence = self.presence_of(&who, &unavailable(), notice, false, true, step);
                let mut wrapper =
                    mucsub::wrap(&self.address, Node::Config, &id, &presence.to_xml());
                group.sign(&mut wrapper, None);
                if let Some(access) = self.recipient(&who.user) {
                    mucsub::add_predecessor(&mut wrapper, access.end());
                }
                group.send(wrapper, vec![user], true, step);
            }
        }
    }
}
