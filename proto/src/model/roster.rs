//! The stored items of a roster (RFC 6121 §2), and the verbs that change their subscriptions.

use std::collections::BTreeSet;

use jid::BareJid;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::stanza::PresenceType;

crate::store::table! {
    /// The contacts of an account.
    pub ROSTER: Map<BareJid, Item> = "roster", Codec::JSON,
    owner: Account, removal: Retire, moved: Yes, readers: Primary, damaged: Skip;
    /// The pending inbound subscription requests.
    pub REQUESTS: Map<BareJid, crate::Stanza> = "requests", crate::base::codecs::STANZA,
    owner: Account, removal: Retire, moved: Yes, readers: None, damaged: Skip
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

impl Item {
    /// The approximate memory of the item, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        const ITEM_BYTES: usize = 128;
        let groups: usize = self
            .groups
            .iter()
            .map(|group| group.len() + size_of::<String>())
            .sum();
        ITEM_BYTES + self.name.as_ref().map_or(0, String::len) + groups
    }

    /// A hash of the address and the whole item, from which the version of the roster is computed.
    pub(crate) fn digest(&self, contact: &BareJid) -> u64 {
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

/// The four presence types that manage subscriptions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[allow(missing_docs)]
pub enum Verb {
    Subscribe,
    Subscribed,
    Unsubscribe,
    Unsubscribed,
}

impl Verb {
    /// The verb of a presence type, if it manages subscriptions.
    pub fn of(kind: PresenceType) -> Option<Self> {
        match kind {
            PresenceType::Subscribe => Some(Self::Subscribe),
            PresenceType::Subscribed => Some(Self::Subscribed),
            PresenceType::Unsubscribe => Some(Self::Unsubscribe),
            PresenceType::Unsubscribed => Some(Self::Unsubscribed),
            PresenceType::Available
            | PresenceType::Unavailable
            | PresenceType::Probe
            | PresenceType::Error => None,
        }
    }
}
