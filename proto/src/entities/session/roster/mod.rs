//! The roster (RFC 6121 §2): its contacts and its version.
//!
//! A *personal* item is one that the account stores. A *shared* contact comes from a group that an
//! administrator has defined, and always has the subscription `both` (`shared.rs`). Clients see
//! both kinds merged.

mod persist;
mod query;
mod shared;

use std::borrow::Cow;

use jid::BareJid;
use serde::{Deserialize, Serialize};

pub use crate::model::roster::{Item, REQUESTS, ROSTER};
pub(crate) use query::element;
pub use shared::{ListUpdate, with_shared_contacts};
use shared::{SharedContacts, Unreplicated, merge};

use super::subscription::State;
use crate::base::sorted_map::SortedMap;
use crate::model::groups::MemberList;

/// The contacts of an account: its personal items, merged with the contacts that groups share.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roster {
    items: SortedMap<BareJid, Item>,
    /// The XOR of the digests of all items. Equal rosters have equal versions,
    /// whatever their history.
    digest: u64,
    shared: Option<Box<SharedContacts>>,
    #[serde(skip)]
    offline: Unreplicated,
}

impl Roster {
    /// An item as clients see it.
    pub fn item(&self, contact: &BareJid) -> Option<Cow<'_, Item>> {
        merge(
            self.personal(contact),
            self.shared().and_then(|shared| shared.item(contact)),
        )
    }

    /// Whether the roster has an item for this address.
    pub fn contains(&self, contact: &BareJid) -> bool {
        self.personal(contact).is_some() || self.is_shared(contact)
    }

    /// All items as clients see them, in order of their addresses.
    pub fn iter(&self) -> impl Iterator<Item = (&BareJid, Cow<'_, Item>)> {
        self.addresses(None, |_| true)
            .into_iter()
            .filter_map(|contact| Some((contact, self.item(contact)?)))
    }

    /// The addresses that follow `after`, in order: all shared contacts, and the personal ones
    /// that are selected.
    pub fn addresses(
        &self,
        after: Option<&BareJid>,
        is_selected: impl Fn(&Item) -> bool,
    ) -> Vec<&BareJid> {
        let personal = self.items.after(after).iter();
        let mut all: Vec<_> = personal
            .filter(|(_, item)| is_selected(item))
            .map(|(contact, _)| contact)
            .collect();

        if let Some(shared) = self.shared() {
            all.extend(shared.addresses(after));
            all.sort();
            all.dedup();
        }

        all
    }

    /// The stored item of a contact, without what groups add.
    pub fn personal(&self, contact: &BareJid) -> Option<&Item> {
        self.items.get(contact)
    }

    /// The stored items, in order of their addresses.
    pub(super) fn personal_items(&self) -> impl ExactSizeIterator<Item = (&BareJid, &Item)> {
        self.items.iter()
    }

    /// The number of items.
    pub fn len(&self) -> usize {
        self.addresses(None, |_| true).len()
    }

    /// An upper bound of the number of items that is fast to compute. It is exact
    /// without shared contacts.
    pub(super) fn len_max(&self) -> usize {
        self.items.len()
            + self
                .lists()
                .iter()
                .map(|list| list.members().len())
                .sum::<usize>()
    }

    /// The approximate memory of the personal items, in bytes.
    pub fn bytes(&self) -> usize {
        self.items
            .iter()
            .map(|(contact, item)| contact.as_str().len() + item.bytes())
            .sum()
    }

    /// Whether the roster has no contacts.
    pub fn is_empty(&self) -> bool {
        self.addresses(None, |_| true).is_empty()
    }

    /// The version of the roster (RFC 6121 §2.6). It is derived from the content, so it needs no
    /// counter in the store.
    pub fn version(&self) -> String {
        let personal = format!("{:016x}-{}", self.digest, self.items.len());
        match self
            .lists()
            .iter()
            .map(MemberList::digest)
            .reduce(|all, one| all ^ one)
        {
            Some(shared) => format!("{personal}-{shared:032x}"),
            None => personal,
        }
    }

    /// Whether the account gets the contact's presence.
    pub fn is_to(&self, contact: &BareJid) -> bool {
        self.personal(contact).is_some_and(|item| item.to) || self.is_shared(contact)
    }

    /// Whether the contact gets the account's presence.
    pub fn is_from(&self, contact: &BareJid) -> bool {
        self.personal(contact).is_some_and(|item| item.from) || self.is_shared(contact)
    }

    /// The roster item that goes with a state; `None` if no item exists and the state needs none.
    pub(super) fn item_for_state(&self, contact: &BareJid, state: State) -> Option<Item> {
        let known = self.personal(contact);
        if known.is_none() && !(state.to || state.from || state.ask || state.approved) {
            return None;
        }

        let State {
            to,
            from,
            ask,
            approved,
            pending_in: _,
        } = state;
        Some(Item {
            to,
            from,
            ask,
            approved,
            ..known.cloned().unwrap_or_default()
        })
    }

    /// Sets or removes a personal item.
    pub(super) fn set(&mut self, contact: &BareJid, item: Option<Item>) {
        let old = match item {
            Some(item) => {
                self.digest ^= item.digest(contact);
                self.items.insert(contact.clone(), item)
            }
            None => self.items.remove(contact),
        };

        self.digest ^= old.map_or(0, |old| old.digest(contact));
    }
}
