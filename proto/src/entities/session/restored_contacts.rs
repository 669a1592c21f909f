//! Takes the roster item of an account that has returned from a backup: see
//! [`crate::accounts::restored_contacts`].
//!
//! The removal of an account erases its item in the rosters of its contacts. A restore sends each
//! local contact an order with that item, and finally sends one to the restored account itself. An
//! order is stored until its receiver confirms it.

use super::{Generation, Session};
use crate::entities::machine::Step;
use crate::model::accounts::PendingOrder;
use crate::model::order::RestoredContact;
use crate::stanza::{PresenceType, Stanza};

impl Session {
    /// Handles and confirms one recorded item.
    pub(super) fn restore_contact(
        &mut self,
        restored: &RestoredContact,
        step: &mut Step<'_, Self>,
    ) {
        let generation = self
            .features
            .get::<Generation>()
            .map(|generation| generation.0);

        // The generation distinguishes this account from another one that had the same address.
        if self.exists && generation == restored.receiver_generation {
            if restored.account == self.address {
                // The contacts have their items again, so the restored account repeats the
                // subscription requests that are still pending in its roster.
                self.repeat_requests(step)
            } else {
                self.reconnect(restored, step)
            }
        }

        step.persist(vec![
            PendingOrder::RestoreContact(restored.clone()).confirmation(&self.address),
        ]);
    }

    /// Adds the item, unless the user has blocked the account or has another item. The account then
    /// learns the subscriptions.
    fn reconnect(
        &mut self,
        RestoredContact { account, item, .. }: &RestoredContact,
        step: &mut Step<'_, Self>,
    ) {
        if step.features.hides_presence(self, account) {
            return;
        }

        if self.roster.personal(account).is_none() && !self.roster.is_full(step) {
            // A waiting subscription request of the account stays, unless the item grants it.
            let request = self.requests.get(account).filter(|_| !item.from).cloned();
            self.persist_contact(account.clone(), Some(item.clone()), request, step);
        }

        let state = self.subscription_state(account);
        if state.from {
            // `approve` only sends `subscribed`, and changes no state.
            self.approve(account, step);
            self.send_presence_to(account, step);
        }

        if state.to || state.ask {
            let request = Stanza::presence(PresenceType::Subscribe).with_from(self.address.clone());
            step.route(request.with_to(account.clone()));
        }
    }
}
