//! Handles outbound and inbound subscription stanzas (RFC 6121 §3).
//!
//! A subscription stanza and the roster push that belongs to it are sent at once, so that nothing
//! overtakes them (RFC 6120 §10.1). Neither waits for the store.
//!
//! The state transitions are in `subscription.rs`. `persist_contact` commits the new roster item
//! and the waiting request, pushes the item, and stores both. A [shared
//! contact](crate::session::roster) has presence in both directions regardless of the personal
//! state here.

use jid::BareJid;

use super::preapproval::invitation_in;
use super::subscription::{State, Verb};
use super::{Item, Session};
use crate::entities::hooks::Event;
use crate::entities::machine::{Env, SessionId, Step};
use crate::ns;
use crate::stanza::{Condition, ErrorType, PresenceType, Stanza, StanzaError};

/// A larger subscription request is stored without its content.
const REQUEST_BYTES_MAX: usize = 2 * 1024;

impl Session {
    /// The personal subscription state between the user and a contact. Shared
    /// groups do not change it.
    pub fn subscription_state(&self, contact: &BareJid) -> State {
        let pending_in = self.requests.get(contact).is_some();
        match self.roster.personal(contact) {
            Some(item) => State {
                to: item.to,
                from: item.from,
                ask: item.ask,
                pending_in,
                approved: item.approved,
            },
            None => State {
                pending_in,
                ..State::default()
            },
        }
    }

    /// Handles a subscription stanza from a client of the user to a contact.
    pub(super) fn subscription_out(
        &mut self,
        sid: SessionId,
        verb: Verb,
        mut stanza: Stanza,
        step: &mut Step<'_, Self>,
    ) {
        let Some(contact) = stanza.to.as_ref().map(jid::Jid::to_bare) else {
            let error = Condition::BadRequest.text("This request names no contact.");
            return self.bounce(sid, &stanza, error, step);
        };
        if contact == self.address {
            let error = Condition::NotAllowed.text("This is your own address.");
            return self.bounce(sid, &stanza, error, step);
        }

        stanza.to = Some(contact.clone().into());
        let before = self.subscription_state(&contact);

        // Clients request and approve subscriptions by themselves. That must not make the
        // subscription of a group permanent.
        let is_redundant =
            verb == Verb::Subscribe || (verb == Verb::Subscribed && !before.pending_in);
        if is_redundant && self.roster.is_shared(&contact) {
            return;
        }

        let transition = before.sends(verb);
        let item = self.roster.item_for_state(&contact, transition.state);
        if item.is_some() && !self.roster.has_room_for(&contact, step) {
            return self.bounce(sid, &stanza, roster_full(step), step);
        }

        // `persist_contact` replaces the contact's waiting request with this one, or removes it.
        let request = if transition.state.pending_in {
            self.requests.get(&contact).cloned()
        } else {
            None
        };

        if verb == Verb::Unsubscribed && before.from {
            // This sends unavailable presence, unless the contact is shared.
            self.withdraw_presence(&contact, step);
        }
        if transition.is_forwarded {
            step.route(stanza.clone());
        }
        if verb == Verb::Subscribed && transition.is_forwarded {
            self.send_presence_to(&contact, step);
        }

        self.persist_contact(contact, item, request, step);
    }

    /// A subscription stanza of the user could not be delivered (RFC 6121 §3.1.2). The server had
    /// replaced the client's address by the account's, so every client gets the error.
    pub(super) fn subscription_failed(&mut self, error: &Stanza, step: &mut Step<'_, Self>) {
        for sid in self.resources.sids() {
            self.deliver(sid, error.clone(), step);
        }

        let Some(contact) = error.from.as_ref().map(jid::Jid::to_bare) else {
            return;
        };

        let state = self.subscription_state(&contact);
        let is_temporary =
            |error: &minidom::Element| error.attr("type") == Some(ErrorType::Wait.name());
        if !state.ask
            || error
                .child("error", ns::CLIENT)
                .as_ref()
                .is_some_and(is_temporary)
        {
            return; // after a temporary error, the next login repeats the request
        }

        // The roster has no trace of a request that was not delivered, unless the user named the
        // contact or put it into a group.
        let item = self.roster.item_for_state(
            &contact,
            State {
                ask: false,
                ..state
            },
        );
        let item = item.filter(|item| *item != Item::default());
        let request = self.requests.get(&contact).cloned();

        self.persist_contact(contact, item, request, step);
    }

    /// Handles a subscription stanza from a contact to the user.
    pub(super) fn subscription_in(&mut self, stanza: &Stanza, step: &mut Step<'_, Self>) {
        let crate::stanza::Kind::Presence(kind) = stanza.kind else {
            return;
        };
        let (Some(verb), Some(from)) = (Verb::of(kind), &stanza.from) else {
            return;
        };

        let contact = from.to_bare();
        if contact == self.address {
            return;
        }

        let mut stanza = stanza.clone().with_to(self.address.clone());
        stanza.from = Some(contact.clone().into());
        // A request with the token of an invitation (XEP-0379) can be approved without asking the
        // user. If it is not, it returns here without the token.
        if verb == Verb::Subscribe
            && let Some(token) = invitation_in(&stanza, &self.address)
        {
            return self.redeem(token, stanza, contact, step);
        }

        let before = self.subscription_state(&contact);
        let transition = before.receives(verb);
        if transition.state == before {
            // The state is unchanged. The server only repeats an earlier approval (§3.1.3).
            return if transition.approves {
                self.approve(&contact, step)
            };
        }

        let is_new_request = transition.state.pending_in && !before.pending_in;
        if is_new_request {
            if stanza.bytes() > REQUEST_BYTES_MAX {
                stanza.extra = None;
                stanza.id = None;
                stanza.lang = None;
                stanza.set_children([]);
            }

            // The waiting requests have a size limit, with a share for each sender.
            let relation = self.relation(Some(&contact));
            if !self.requests.has_room_for(&contact, relation, step) {
                let text =
                    "Too many requests wait for the answer of this user. Please try again later.";
                return step.refuse(
                    &stanza,
                    Condition::ResourceConstraint
                        .text(text)
                        .of_type(ErrorType::Wait),
                );
            }
        }

        let item = self.roster.item_for_state(&contact, transition.state);
        let request = transition.state.pending_in.then(|| {
            self.requests
                .get(&contact)
                .cloned()
                .unwrap_or_else(|| stanza.clone())
        });

        if verb == Verb::Unsubscribe && before.from {
            // This sends unavailable presence, unless the contact is shared.
            self.withdraw_presence(&contact, step);
        }
        if transition.is_forwarded {
            self.deliver_subscription(verb, &stanza, step);
        }
        if is_new_request {
            self.notify_features(None, &Event::SubscriptionRequest(&stanza), step);
        }
        if transition.approves {
            self.approve(&contact, step);
            self.send_presence_to(&contact, step);
        }

        self.persist_contact(contact, item, request, step);
    }

    /// Ends a subscription of a contact whose stanzas a filter stops, such as a blocked one. Only
    /// the roster changes. Otherwise presence would reach that contact again after the block.
    pub(super) fn end_subscription_silently(&mut self, stanza: &Stanza, step: &mut Step<'_, Self>) {
        let (Some(verb), Some(from)) = (super::client::verb(stanza), &stanza.from) else {
            return;
        };
        let contact = from.to_bare();
        let before = self.subscription_state(&contact);
        let state = before.receives(verb).state;
        if state == before {
            return;
        }

        let item = self.roster.item_for_state(&contact, state);
        let request = self.requests.get(&contact).filter(|_| state.pending_in);
        self.persist_contact(contact, item, request.cloned(), step);
    }

    /// Tells the clients that the subscriptions with a removed account have ended, unless the user
    /// blocks that account. The caller changes the roster.
    pub(super) fn announce_cancellations(&mut self, contact: &BareJid, step: &mut Step<'_, Self>) {
        if step.features.hides_presence(self, contact) {
            return;
        }

        let state = self.subscription_state(contact);
        for (verb, kind) in [
            (Verb::Unsubscribe, PresenceType::Unsubscribe),
            (Verb::Unsubscribed, PresenceType::Unsubscribed),
        ] {
            if state.receives(verb).is_forwarded {
                let stanza = Stanza::presence(kind).with_from(contact.clone());
                self.deliver_subscription(verb, &stanza.with_to(self.address.clone()), step);
            }
        }
    }

    /// Removes a request that waits for the user's answer. The contact is not told.
    pub fn discard_request(&mut self, contact: BareJid, step: &mut Step<'_, Self>) {
        let item = self.roster.personal(&contact).cloned();
        self.persist_contact(contact, item, None, step);
    }

    /// Sends `subscribed` on behalf of the user.
    pub(super) fn approve(&self, contact: &BareJid, step: &mut Step<'_, Self>) {
        let yes = Stanza::presence(PresenceType::Subscribed).with_from(self.address.clone());
        step.route(yes.with_to(contact.clone()));
    }

    /// Requests go to available resources (§3.1.3); the other types also go to interested
    /// resources (§3.1.6).
    fn deliver_subscription(&mut self, verb: Verb, stanza: &Stanza, step: &mut Step<'_, Self>) {
        let is_for_roster = verb != Verb::Subscribe;
        let receivers = self
            .resources
            .sids_where(|it| it.is_available() || (is_for_roster && it.interested));

        for sid in receivers {
            self.deliver(sid, stanza.clone(), step);
        }
    }
}

/// The error for a new contact in a full roster.
pub(super) fn roster_full(env: &Env<'_>) -> StanzaError {
    let items = env.options.limits.roster_items_max;
    let bytes = env.options.limits.roster_bytes_max;
    let text = format!(
        "Your contact list is full: it may have {items} contacts, and {bytes} bytes of names and groups."
    );

    Condition::ResourceConstraint
        .text(text)
        .of_type(ErrorType::Cancel)
}
