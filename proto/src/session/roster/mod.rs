//! The roster (RFC 6121 §2): its contacts and its version.

mod persist;
mod query;

use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::ops::Bound;

use jid::BareJid;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

pub(super) use persist::read_requests;
pub(crate) use query::element;

/// The contacts of an account.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roster {
    items: BTreeMap<BareJid, Item>,
    /// The XOR of the digests of all items. Equal rosters have equal versions, whatever their history.
    digest: u64,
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
    /// An item.
    pub fn item(&self, contact: &BareJid) -> Option<&Item> {
        self.items.get(contact)
    }

    /// All items, in order of their addresses.
    pub fn iter(&self) -> impl Iterator<Item = (&BareJid, &Item)> {
        self.items.iter()
    }

    /// The items that follow an address, or all items.
    pub(super) fn after(&self, contact: Option<&BareJid>) -> btree_map::Range<'_, BareJid, Item> {
        self.items.range::<BareJid, _>((contact.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded))
    }

    /// The number of items.
    pub fn len(&self) -> usize {
        self.items.len()
    }

    /// The approximate memory of the roster, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.items.iter().map(|(contact, item)| contact.as_str().len() + item.bytes()).sum()
    }

    /// Whether the roster has no contacts.
    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// The version of the roster (RFC 6121 §2.6). It is derived from the content, so it needs no counter in the store.
    pub fn version(&self) -> String {
        format!("{:016x}-{}", self.digest, self.items.len())
    }

    /// Whether the account gets the contact's presence.
    pub fn is_to(&self, contact: &BareJid) -> bool {
        self.item(contact).is_some_and(|item| item.to)
    }

    /// Whether the contact gets the account's presence.
    pub fn is_from(&self, contact: &BareJid) -> bool {
        self.item(contact).is_some_and(|item| item.from)
    }

    /// Sets or removes an item.
    pub(super) fn set(&mut self, contact: &BareJid, item: Option<Item>) {
        if let Some(old) = self.items.remove(contact) {
            self.digest ^= old.digest(contact);
        }
        if let Some(item) = item {
            self.digest ^= item.digest(contact);
            self.items.insert(contact.clone(), item);
        }
    }
}

impl Item {
    /// The approximate memory of the item, in bytes.
    fn bytes(&self) -> usize {
        const ITEM_BYTES: usize = 128;
        let groups: usize = self.groups.iter().map(|group| group.len() + size_of::<String>()).sum();
        ITEM_BYTES + self.name.as_ref().map_or(0, String::len) + groups
    }

    /// The stored form.
    pub(crate) fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("an item is text and flags")
    }

    fn digest(&self, contact: &BareJid) -> u64 {
        let mut hash = Sha256::new();
        let flags = [self.to, self.from, self.ask, self.approved, self.name.is_some()].map(u8::from);
        hash.update(flags);
        // Lengths keep two different items from looking alike.
        let texts = [contact.as_str(), self.name.as_deref().unwrap_or_default()];
        for text in texts.into_iter().chain(self.groups.iter().map(String::as_str)) {
            hash.update((text.len() as u64).to_be_bytes());
            hash.update(text);
        }
        let digest: [u8; 32] = hash.finalize().into();
        u64::from_be_bytes(*digest.first_chunk().expect("a SHA-256 has more than 8 bytes"))
    }
}
