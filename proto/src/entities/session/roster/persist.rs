//! Changes of the roster. They are replicated and sent to the user's clients at once. A requested
//! change is reverted if it cannot be stored.

use std::borrow::Cow;
use std::collections::BTreeMap;

use jid::BareJid;

use super::{Item, REQUESTS, ROSTER, Roster};
use crate::entities::hooks::Event;
use crate::entities::machine::{Machine, Step, Undo};
use crate::entities::session::{Change, Session};
use crate::model::accounts::references;
use crate::stanza::{Stanza, StanzaError};
use crate::store::Write;

impl Session {
    /// Changes the item and the subscription request of a contact because of an accepted stanza.
    ///
    /// `None` removes the item or the request. The write is repeated until the store has it, so
    /// nothing is reverted.
    pub(in crate::entities::session) fn persist_contact(
        &mut self,
        contact: BareJid,
        item: Option<Item>,
        request: Option<Stanza>,
        step: &mut Step<'_, Self>,
    ) {
        if let Some(writes) =
            self.change_contact(&contact, &self.contact(&contact), &(item, request), step)
        {
            step.persist(writes);
        }
    }

    /// Changes a contact for a roster set. Continues when the change is stored or has failed.
    pub(super) fn save(
        &mut self,
        contact: BareJid,
        item: Option<Item>,
        request: Option<Stanza>,
        step: &mut Step<'_, Self>,
        then: impl FnOnce(&mut Self, Result<(), StanzaError>, &mut Step<'_, Self>) + Send + 'static,
    ) {
        let old = self.contact(&contact);
        let new = (item, request);
        let Some(writes) = self.change_contact(&contact, &old, &new, step) else {
            return then(self, Ok(()), step);
        };

        // If this owner dies before it answers, the next owner reverts the change and runs
        // the request again.
        step.on_repetition(|| Undo::Contact(contact.clone(), Box::new([old.clone(), new.clone()])));
        step.store(writes, move |session, reply, step| {
            let Err(error) = reply else {
                return then(session, Ok(()), step);
            };

            if session.revert_contact(&contact, [old, new], step) {
                session.push_roster_item(&contact, step);
            }

            then(session, Err(error), step);
        });
    }

    /// The item and the subscription request of a contact.
    pub(in crate::entities::session) fn contact(&self, contact: &BareJid) -> StoredContact {
        (
            self.roster.personal(contact).cloned(),
            self.requests.get(contact).cloned(),
        )
    }

    /// Applies a change and returns its writes, if it has any. Each change is pushed at once, so
    /// that clients see all states in order (RFC 6121 §2.1.6).
    pub(in crate::entities::session) fn change_contact(
        &mut self,
        contact: &BareJid,
        old: &StoredContact,
        new: &StoredContact,
        step: &mut Step<'_, Self>,
    ) -> Option<Vec<Write>> {
        let (old_item, old_request) = old;
        let (new_item, new_request) = new;
        let mut writes = vec![];

        if old_item != new_item {
            writes.push(ROSTER.set_or_remove(&self.address, contact, new_item.as_ref()));
            // An index records which rosters contain a local account, so that its
            // removal can notify them.
            if old_item.is_some() != new_item.is_some()
                && references::is_local(contact, step.options)
            {
                writes.push(references::write(
                    contact,
                    &self.address,
                    references::CONTACT,
                    new_item.is_some(),
                ));
            }

            let before = self.roster.item(contact).map(Cow::into_owned);
            self.commit(Change::Item(contact.clone(), new_item.clone()), step);
            self.notify_features(None, &Event::Subscription(contact, before.as_ref()), step);
            // When a request runs again after a failover, the former owner has
            // sent the push already.
            if !step.is_repeating() {
                self.push_roster_item(contact, step);
            }
        }

        if old_request != new_request {
            writes.push(REQUESTS.set_or_remove(&self.address, contact, new_request.as_ref()));
            self.commit(Change::Request(contact.clone(), new_request.clone()), step);
        }

        // Nothing of an anonymous account is stored.
        (!writes.is_empty() && !self.anonymous).then_some(writes)
    }

    /// Reverts a change, unless the contact has changed again since. Returns whether the
    /// item was reverted.
    pub(in crate::entities::session) fn revert_contact(
        &mut self,
        contact: &BareJid,
        [old, new]: [StoredContact; 2],
        step: &mut Step<'_, Self>,
    ) -> bool {
        let (old_item, old_request) = old;
        let (new_item, new_request) = new;

        let reverts_item =
            self.roster.personal(contact) == new_item.as_ref() && old_item != new_item;
        if reverts_item {
            self.commit(Change::Item(contact.clone(), old_item), step);
        }

        if self.requests.get(contact) == new_request.as_ref() && old_request != new_request {
            self.commit(Change::Request(contact.clone(), old_request), step);
        }

        reverts_item
    }
}

/// The stored data of a contact: its roster item, and its subscription request that
/// waits for an answer.
type StoredContact = (Option<Item>, Option<Stanza>);

impl FromIterator<(BareJid, Item)> for Roster {
    fn from_iter<I: IntoIterator<Item = (BareJid, Item)>>(items: I) -> Self {
        let mut roster = Self {
            items: BTreeMap::from_iter(items).into(),
            ..Self::default()
        };
        roster.digest = roster
            .items
            .iter()
            .fold(0, |digest, (contact, item)| digest ^ item.digest(contact));

        roster
    }
}
