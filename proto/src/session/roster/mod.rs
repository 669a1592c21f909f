//! The roster (RFC 6121 §2): its contacts and its version.
//!
//! A *personal* item is one that the account stores. A *shared* contact comes from a group that an
//! administrator has defined, and always has the subscription `both` (`shared.rs`). Clients see
//! both kinds merged.

mod persist;
mod query;
mod shared;

use std::borrow::Cow;
use std::collections::BTreeSet;

use jid::BareJid;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

pub(crate) use query::element;
pub use shared::{ListUpdate, with_shared_contacts};
use shared::{SharedContacts, Unreplicated, merge};

use crate::groups::MemberList;
use crate::sorted_map::SortedMap;

crate::store::table! {
    /// The contacts of an account.
    pub ROSTER: Map<BareJid, Item> = "roster", Codec::JSON,
    owner: Account, removal: Retire, moved: Yes, readers: Primary, damaged: Skip;
    /// The pending inbound subscription requests.
    pub REQUESTS: Map<BareJid, crate::Stanza> = "requests", crate::codecs::STANZA,
    owner: Account, removal: Retire, moved: Yes, readers: None, damaged: Skip
}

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

/// A contact. A pending inbound request is not part of it (RFC 6121 §A.1).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Item {
    /// The name that the user gave the contact.
    pub name: Option<String>,
    /// The groups of the contact.
    pub groups: BTreeSet<String>,
    /// The user gets the contact's presence.
    pub to: bool,
    /// The contact gets the user's presence.
    pub from: bool,
    /// The user has asked for the contact's presence.
    pub ask: bool,
    /// The user has approved the contact before being asked (RFC 6121 §3.4).
    pub approved: bool,
    /// See [`crate::next`].
    #[cfg(feature = "next-version")]
    #[serde(with = "crate::wire::Since::<{ crate::wire::NEXT }>")]
    pub steps: u64,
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

impl Item {
    /// The approximate memory of the item, in bytes.
    fn bytes(&self) -> usize {
        const ITEM_BYTES: usize = 128;
        let groups: usize = self
            .groups
            .iter()
            .map(|group| group.len() + size_of::<String>())
            .sum();
        ITEM_BYTES + self.name.as_ref().map_or(0, String::len) + groups
    }

    /// A hash of the address and the whole item, from which the version of the roster is computed.
    fn digest(&self, contact: &BareJid) -> u64 {
        let mut hash = Sha256::new();
        let flags = [
            self.to,
            self.from,
            self.ask,
            self.approved,
            self.name.is_some(),
        ]
        .map(u8::from);
        hash.update(flags);

        // Lengths keep two different items from looking alike.
        let texts = [contact.as_str(), self.name.as_deref().unwrap_or_default()];
        for text in texts
            .into_iter()
            .chain(self.groups.iter().map(String::as_str))
        {
            hash.update((text.len() as u64).to_be_bytes());
            hash.update(text);
        }

        let digest: [u8; 32] = hash.finalize().into();
        u64::from_be_bytes(
            *digest
                .first_chunk()
                .expect("a SHA-256 has more than 8 bytes"),
        )
    }
}
