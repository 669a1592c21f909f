//! Makes the subscriptions between two accounts agree, after the recovery of a site has lost
//! changes of one of them.
//!
//! An account sends its state in a *comparison*. If the states disagree, the other account answers
//! with its own state. The account at the site with the later recovery adopts that answer, unless
//! its own state has changed meanwhile. A [branch](crate::site::trust) can only end a subscription
//! in this way, because it could invent an approval.
//!
//! A *recovery* restarts a site from older data, and raises its `generation`.

use jid::{BareJid, Jid};

use super::Session;
use super::subscription::State;
use crate::entities::machine::Step;
use crate::model::accounts::references::is_local;
use crate::model::site::SiteId;
use crate::ns;
use crate::stanza::{IqType, Kind, PresenceType, Stanza};
use crate::xml::{Build, el};

/// The comparison that an account with the state `own` sends. `seen` is the state of the
/// contact that it corrects.
///
/// The stanza is a result, because a result waits during a cut and causes no error.
pub fn comparison(account: &BareJid, contact: &BareJid, own: State, seen: Option<State>) -> Stanza {
    let state = el("state", ns::SUBSCRIPTION)
        .with("own", encode(own))
        .with_some("seen", seen.map(encode));

    Stanza::iq(IqType::Result, "comparison", Some(&state))
        .with_from(account.clone())
        .with_to(contact.clone())
}

fn encode(state: State) -> String {
    let flags = [
        (state.to, 't'),
        (state.from, 'f'),
        (state.ask, 'a'),
        (state.pending_in, 'p'),
    ];
    flags
        .into_iter()
        .filter_map(|(is_set, letter)| is_set.then_some(letter))
        .collect()
}

fn decode(letters: &str) -> State {
    let [to, from, ask, pending_in] = ['t', 'f', 'a', 'p'].map(|letter| letters.contains(letter));
    State {
        to,
        from,
        ask: ask && !to,
        pending_in: pending_in && !from,
        approved: false,
    }
}

/// The state that agrees with this state of the other account.
fn counterpart(other: State) -> State {
    State {
        to: other.from,
        from: other.to,
        ask: other.pending_in,
        pending_in: other.ask,
        approved: false,
    }
}

impl Session {
    /// Sends a comparison, if the contact has a hosted account.
    ///
    /// `seen` is `None` in a comparison that asks, and the contact's state in one that answers.
    pub(super) fn compare_subscription(
        &self,
        contact: &BareJid,
        seen: Option<State>,
        step: &mut Step<'_, Self>,
    ) {
        if is_local(contact, step.options) {
            step.route(comparison(
                &self.address,
                contact,
                self.subscription_state(contact),
                seen,
            ));
        }
    }

    /// Handles a stanza of another site if it is a comparison, and returns whether it is one.
    pub(super) fn handle_comparison(&mut self, stanza: &Stanza, step: &mut Step<'_, Self>) -> bool {
        let is_comparison = stanza.kind == Kind::Iq(IqType::Result)
            && stanza
                .payload
                .as_ref()
                .is_some_and(|payload| *payload.ns == *ns::SUBSCRIPTION);

        if is_comparison
            && let Some(state) = stanza.child("state", ns::SUBSCRIPTION)
            && let Some(contact) = stanza
                .from
                .as_ref()
                .filter(|from| from.is_bare())
                .map(Jid::to_bare)
            && let Some(theirs) = state.attr("own").map(decode)
            && is_local(&contact, step.options)
        {
            self.answer_comparison(&contact, theirs, state.attr("seen").map(decode), step);
        }

        is_comparison
    }

    /// Reacts to a contact's comparison if the two states disagree. `theirs` is the contact's
    /// state, and `seen` is the state of this account that the contact corrects.
    ///
    /// The account at the site with the later recovery adopts the contact's state, or first asks
    /// for it. The other account answers with its own state.
    fn answer_comparison(
        &mut self,
        contact: &BareJid,
        theirs: State,
        seen: Option<State>,
        step: &mut Step<'_, Self>,
    ) {
        // `arrival` names the site from which the comparison comes.
        let (Some(table), Some(arrival)) = (step.options.sites.table(), step.env.arrival) else {
            return;
        };

        // This removes the flags that a comparison does not carry.
        let own = decode(&encode(self.subscription_state(contact)));
        let home = step.options.home(contact);
        if own == counterpart(theirs) || home == table.me {
            return;
        }

        // The higher site id breaks a tie between equal generations.
        let recovery = |site: SiteId| (table.get(site).map_or(0, |it| it.generation), site);
        match (recovery(table.me) > recovery(home), seen) {
            (false, None) => self.compare_subscription(contact, Some(theirs), step),
            // An answer is never answered by the side that keeps its state, so the exchange ends.
            (false, Some(_)) => {}
            // The removal of a lost account ends its subscriptions.
            (true, _) if !self.exists => {}
            // The answer must correct the present state, and must come from the contact's home.
            (true, Some(seen)) if seen == own && arrival.site == home => {
                let is_trusted = step.options.trusts(home);
                self.adopt_subscription(contact, counterpart(theirs), is_trusted, step);
            }
            (true, _) => self.compare_subscription(contact, None, step),
        }
    }

    /// Changes the state to `wanted`. The contact gets a cancellation for each part that
    /// the account refuses.
    ///
    /// `is_trusted` is false if the contact's home is a branch. Then no subscription is added that
    /// the user has not requested or approved.
    fn adopt_subscription(
        &mut self,
        contact: &BareJid,
        wanted: State,
        is_trusted: bool,
        step: &mut Step<'_, Self>,
    ) {
        let old = self.subscription_state(contact);
        let account = self.address.clone();
        let presence = |kind| {
            Stanza::presence(kind)
                .with_from(account.clone())
                .with_to(contact.clone())
        };

        let may_add = is_trusted && self.roster.has_room_for(contact, step);
        let mut new = State {
            approved: old.approved && !wanted.from,
            ..wanted
        };

        if new.from && !(may_add || old.from || old.approved) {
            new.from = false;
            step.route(presence(PresenceType::Unsubscribed));
        }
        if (new.to || new.ask) && !(may_add || old.to || old.ask) {
            new.to = false;
            new.ask = false;
            step.route(presence(PresenceType::Unsubscribe));
        }

        let request = self
            .requests
            .get(contact)
            .filter(|_| new.pending_in)
            .cloned();
        self.persist_contact(
            contact.clone(),
            self.roster.item_for_state(contact, new),
            request,
            step,
        );

        match (old.from, new.from) {
            (false, true) => self.send_presence_to(contact, step),
            // This sends unavailable presence, unless a shared group keeps the contact.
            (true, false) => self.withdraw_presence(contact, step),
            _ => {}
        }

        // A new subscription needs the contact's presence, unless a block or a
        // delivery rule forbids it.
        if new.to
            && !old.to
            && self.resources.available().next().is_some()
            && !self.hides_presence(contact, step)
        {
            step.route(presence(PresenceType::Probe));
        }

        if new.pending_in && !old.pending_in {
            // The filters and the limits for requests apply.
            let request = Stanza::presence(PresenceType::Subscribe).with_from(contact.clone());
            self.handle_inbound(request.with_to(account), step);
        }
    }
}
