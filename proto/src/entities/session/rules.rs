//! The [delivery rules](crate::rules) at an account: its contacts, and the presence that ends or
//! returns after a change.
//!
//! Delivery rules are lists with which administrators decide which stanzas pass between two
//! addresses. A contact is *separated* while the rules permit no presence with it.

use std::collections::BTreeSet;

use jid::{BareJid, Jid};
use serde::{Deserialize, Serialize};

use super::delivery::carbon_original;
use super::strangers::Relation;
use super::{Change, Session};
use crate::entities::hooks::{FeatureChange, State};
use crate::entities::machine::{Env, Machine, Step};
use crate::model::author;
use crate::model::options::HostKind;
use crate::model::rule_evaluation::Traffic;
use crate::model::rules::{Decision, Rule, TrafficKind};
use crate::stanza::{Facts, Kind, MessageType, PresenceType, Stanza};

/// The contacts with which the rules permitted no presence when the session last compared them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SeparatedContacts(BTreeSet<BareJid>);

impl State for SeparatedContacts {
    type Change = Self;
    const NAME: &'static str = "separated-contacts";
    const IS_TRANSIENT: bool = true;

    fn apply(&mut self, new: Self) {
        *self = new;
    }
}

/// The contacts for which the rules have changed since the last comparison.
pub(super) struct SeparationChanges {
    /// The rules now forbid presence with these contacts.
    separated: Vec<BareJid>,
    /// These contacts are no longer separated from the account.
    restored: Vec<BareJid>,
}

impl Session {
    /// Decides on traffic from or to this account.
    pub fn decide(&self, traffic: Traffic<'_>, env: &Env<'_>) -> Decision {
        // The user has caused an answer, so its sender is no stranger: `Some(false)` becomes
        // `None`. With `None`, neither the rules for strangers nor those for contacts match. The
        // rules without a `contact` condition still apply.
        let is_contact = self
            .is_contact(&traffic, env)
            .filter(|is| *is || !traffic.stanza.is_some_and(Stanza::is_answer));

        Traffic {
            is_contact,
            ..traffic
        }
        .decide(env.options)
    }

    /// See [`Traffic::is_contact`]. The accounts of the sender and of the receiver
    /// give the same answer.
    ///
    /// Two users are contacts if they have a subscription in either direction or share a group, or
    /// if the receiver has asked the sender for a subscription. A request of the sender does not
    /// count. The result is `None` if the other address is at a hosted service.
    fn is_contact(&self, traffic: &Traffic<'_>, env: &Env<'_>) -> Option<bool> {
        let is_sender = self.is_own(traffic.from);
        let other = if is_sender { traffic.to } else { traffic.from }.to_bare();
        let is_known = |other: &BareJid| {
            self.roster
                .personal(other)
                .is_some_and(|item| item.to || item.from || item.ask && !is_sender)
                || self.roster.is_shared(other)
                || is_sender && self.requests.get(other).is_some()
        };

        match env.options.host(other.domain().as_str()) {
            Some(kind) => (kind == HostKind::Users).then(|| is_known(&other)),
            // The users of a gateway in the roster are contacts (XEP-0100).
            None if is_known(&other) || is_known(&other.to_domain()) => Some(true),
            // `Relation::Room` means that a client sends directed presence there, mostly because
            // it is in that room.
            None => (self.relation(Some(&other)) != Relation::Room).then_some(false),
        }
    }

    /// Whether this account exchanges no presence with an address, because of a feature or a rule.
    pub fn hides_presence(&self, other: &BareJid, env: &Env<'_>) -> bool {
        env.features.hides_presence(self, other) || self.is_separated_from(other, env)
    }

    /// Whether the rules permit no presence between this account and an address.
    fn is_separated_from(&self, other: &Jid, env: &Env<'_>) -> bool {
        let kind = || match env.options.host(other.domain().as_str()) {
            Some(HostKind::Rooms) => TrafficKind::Room,
            _ => TrafficKind::Presence,
        };

        !env.options.rules.is_empty()
            && self
                .decide(Traffic::new(kind(), &self.address, other), env)
                .stops()
    }

    /// Whether a wall now separates this account from the sender of a message that has waited.
    ///
    /// A rule about contacts, contents or block lists is no wall. It has had its turn when the
    /// message arrived.
    pub(super) fn is_behind_wall(&self, stanza: &Stanza, env: &Env<'_>) -> bool {
        if env.options.rules.is_empty() {
            return false;
        }

        let is_carbon = stanza.facts.contains(Facts::CARBON);
        let original = is_carbon.then(|| carbon_original(stanza, &self.address));
        let original = original.flatten();
        let message = original.as_ref().unwrap_or(stanza);
        let (Kind::Message(MessageType::Normal | MessageType::Chat), Some(traffic)) =
            (message.kind, Traffic::of(message, env.options))
        else {
            return false;
        };

        let is_separated = |from: &Jid| {
            let traffic = Traffic { from, ..traffic };
            let any_message = Traffic {
                stanza: None,
                ..traffic
            };
            // The rule that replaces a damaged list names nobody, and must delete no message.
            let decision = any_message.decide(env.options);
            decision.stopped_by().is_some_and(Rule::names_parties)
                && self.decide(traffic, env).stops()
        };
        is_separated(traffic.from) || author::all(message, env.options).iter().any(is_separated)
    }

    /// Updates [`SeparatedContacts`]. Returns the added contacts and the removed ones.
    ///
    /// Only contacts with a subscription or from a shared group are compared.
    pub(super) fn record_separated(&mut self, step: &mut Step<'_, Self>) -> SeparationChanges {
        let old = self
            .features
            .get::<SeparatedContacts>()
            .cloned()
            .unwrap_or_default()
            .0;
        let contacts = (!step.options.rules.is_empty())
            .then(|| self.roster.addresses(None, |it| it.to || it.from));
        let new: BTreeSet<_> = contacts
            .into_iter()
            .flatten()
            .filter(|it| self.is_separated_from(it, step))
            .cloned()
            .collect();

        let changed = SeparationChanges {
            separated: new.difference(&old).cloned().collect(),
            restored: old.difference(&new).cloned().collect(),
        };
        if new != old {
            self.commit(
                Change::Feature(FeatureChange::new::<SeparatedContacts>(&SeparatedContacts(
                    new,
                ))),
                step,
            );
        }

        changed
    }

    /// Ends the presence that the rules forbid now, and restores the presence that they permit
    /// again. Subscriptions stay.
    ///
    /// `follow_groups` calls this for an account with clients, for example after a change of the
    /// rules or a failover.
    pub(super) fn follow_rules(&mut self, step: &mut Step<'_, Self>) {
        let SeparationChanges {
            mut separated,
            mut restored,
        } = self.record_separated(step);

        // A contact whom a feature hides, for example by blocking, has seen no presence that
        // would have to end.
        separated.retain(|contact| !step.features.hides_presence(self, contact));

        let subscribers = separated
            .iter()
            .filter(|it| self.roster.is_from(it))
            .map(|it| it.clone().into());
        self.send_unavailable_to_all(subscribers.collect(), step);

        // A contact of this domain follows the same change, and sends its own unavailable presence.
        separated.retain(|contact| {
            self.roster.is_to(contact) && contact.domain() != self.address.domain()
        });
        for contact in separated {
            self.deliver_to_own_resources(
                &Stanza::presence(PresenceType::Unavailable).with_from(contact),
                None,
                step,
            );
        }

        restored.retain(|contact| self.roster.contains(contact));
        // The clients get a roster push for each restored contact, and probe it.
        self.announce_contacts(
            restored
                .iter()
                .map(|contact| (contact.clone(), true))
                .collect(),
            step,
        );

        restored.retain(|contact| self.roster.is_from(contact));
        for contact in restored.iter() {
            self.send_presence_to(contact, step);
        }

        // Rules also end directed presence, which leaves rooms, and silently remove the waiting
        // subscription requests that they now stop.
        if !step.options.rules.is_empty() {
            let env = step.env;
            self.end_directed_presence(|session, to| session.is_separated_from(to, &env), step);

            let is_stopped = |from: &&BareJid| {
                self.decide(
                    Traffic::new(TrafficKind::Subscription, from, &self.address),
                    &env,
                )
                .stops()
            };
            let stopped: Vec<_> = self
                .requests
                .senders()
                .filter(is_stopped)
                .cloned()
                .collect();
            for from in stopped {
                self.discard_request(from, step);
            }
        }
    }
}
