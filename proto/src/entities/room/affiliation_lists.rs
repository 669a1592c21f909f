//! The lists of a room's owners, administrators, members and outcasts (XEP-0045 §5.2).

use std::collections::BTreeMap;
use std::sync::OnceLock;

use jid::BareJid;
use jid::nickname::Nickname;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::affiliations::{Affiliation, Entry};
use super::nick_index::NickIndex;

/// The entries of a room, by bare JID. An outcast can also be a domain. The members of shared
/// groups have no entry.
///
/// The index and the hash follow from the entries, so only the entries are serialised.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct AffiliationLists {
    entries: BTreeMap<BareJid, Entry>,
    /// The nicknames in the entries.
    #[serde(skip)]
    reserved: NickIndex,
    /// A hash of the entries, so that a join does not visit them.
    #[serde(skip)]
    hash: OnceLock<[u8; 32]>,
}

impl FromIterator<(BareJid, Entry)> for AffiliationLists {
    fn from_iter<I: IntoIterator<Item = (BareJid, Entry)>>(entries: I) -> Self {
        Self {
            entries: entries.into_iter().collect(),
            ..Self::default()
        }
    }
}

impl AffiliationLists {
    pub(super) fn get(&self, user: &BareJid) -> Option<&Entry> {
        self.entries.get(user)
    }

    pub(super) fn contains(&self, user: &BareJid) -> bool {
        self.entries.contains_key(user)
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// All entries, ordered by address.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&BareJid, &Entry)> {
        self.entries.iter()
    }

    pub(super) fn users(&self) -> impl Iterator<Item = &BareJid> {
        self.entries.keys()
    }

    pub(super) fn users_with(&self, affiliation: Affiliation) -> impl Iterator<Item = &BareJid> {
        self.iter()
            .filter(move |(_, entry)| entry.affiliation == affiliation)
            .map(|(user, _)| user)
    }

    /// The users who became members by registration.
    pub(super) fn self_registered(&self) -> impl Iterator<Item = &BareJid> {
        self.iter()
            .filter(|(_, entry)| entry.self_registered)
            .map(|(user, _)| user)
    }

    /// Whether a ban applies to the whole domain of a user (XEP-0045 §9.2).
    pub(super) fn bans_domain_of(&self, user: &BareJid) -> bool {
        self.get(&user.to_domain())
            .is_some_and(|entry| entry.affiliation == Affiliation::Outcast)
    }

    /// The nickname that is reserved for a user.
    pub(super) fn nick_of(&self, user: &BareJid) -> Option<&str> {
        self.get(user)?.nick.as_deref()
    }

    /// The users for whom the nickname is reserved.
    pub(super) fn reserved_for(&self, nick: &Nickname) -> &[BareJid] {
        self.reserved.users(nick, || {
            self.iter()
                .filter_map(|(user, entry)| Some((entry.nick.as_deref()?, user)))
        })
    }

    /// A hash of all users and their affiliations.
    pub(super) fn hash(&self) -> &[u8; 32] {
        self.hash.get_or_init(|| {
            let mut hash = Sha256::new();
            for (user, entry) in &self.entries {
                hash.update(user.as_str());
                hash.update([0, entry.affiliation as u8]);
            }
            hash.finalize().into()
        })
    }

    /// Replaces the entry of a user; `None` removes it. No other method changes the entries, so the
    /// index and the hash cannot become stale.
    pub(super) fn set(&mut self, user: BareJid, entry: Option<Entry>) {
        if let Some(nick) = entry.as_ref().and_then(|entry| entry.nick.as_ref()) {
            self.reserved.add(nick, &user);
        }
        self.hash.take();

        let old = match entry {
            Some(entry) => self.entries.insert(user.clone(), entry),
            None => self.entries.remove(&user),
        };
        if let Some(nick) = old.and_then(|old| old.nick) {
            self.reserved.remove(&nick, &user);
        }
    }
}
