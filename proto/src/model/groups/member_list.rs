//! The members of a group at one moment. All sessions, replicas and rooms of a process share one
//! copy of each list.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};

use jid::BareJid;
use parking_lot::Mutex;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sha2::{Digest, Sha256};

use super::Member;

/// The lists of this process by digest. The table is global, because a replica applies its changes
/// without any context.
static LISTS: Mutex<Lists> = Mutex::new(Lists {
    by_digest: BTreeMap::new(),
    len_max: 0,
});

struct Lists {
    by_digest: BTreeMap<[u8; 16], Weak<Content>>,
    /// Entries of dropped lists are removed when the table exceeds this length.
    len_max: usize,
}

/// An immutable list of members, with the id and the name of their group. Clones and equal lists
/// share their memory.
#[derive(Clone, Debug)]
pub struct MemberList(Arc<Content>);

#[derive(Debug)]
struct Content {
    digest: [u8; 16],
    id: String,
    name: String,
    /// In the order of their addresses.
    members: Vec<Arc<Member>>,
    /// The first result of [`MemberList::differences`], with the digest of the other list. All
    /// members ask the same.
    differences: OnceLock<([u8; 16], Vec<BareJid>)>,
}

/// The changes that turn one list into another list of the same group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Patch {
    digest: [u8; 16],
    set: Vec<Member>,
    removed: Vec<BareJid>,
}

fn existing(digest: &[u8; 16]) -> Option<MemberList> {
    LISTS
        .lock()
        .by_digest
        .get(digest)?
        .upgrade()
        .map(MemberList)
}

impl MemberList {
    /// The list of these members, whose addresses must differ.
    pub fn new(id: String, name: String, mut members: Vec<Arc<Member>>) -> Self {
        members.sort();
        let mut hash = Sha256::new();
        let texts = members
            .iter()
            .flat_map(|it| [it.address.as_str(), it.name.as_deref().unwrap_or_default()]);
        // No text contains a line feed.
        for text in [id.as_str(), name.as_str()].into_iter().chain(texts) {
            hash.update(text);
            hash.update("\n");
        }
        let digest = *<[u8; 32]>::from(hash.finalize())
            .first_chunk()
            .expect("a SHA-256 has 32 bytes");
        let mut lists = LISTS.lock();
        if let Some(known) = lists.by_digest.get(&digest).and_then(Weak::upgrade) {
            return Self(known);
        }
        if lists.by_digest.len() > lists.len_max {
            lists.by_digest.retain(|_, list| list.strong_count() > 0);
            lists.len_max = lists.by_digest.len() * 2;
        }
        let content = Arc::new(Content {
            digest,
            id,
            name,
            members,
            differences: OnceLock::new(),
        });
        lists.by_digest.insert(digest, Arc::downgrade(&content));
        Self(content)
    }

    /// The id of the group in its domain.
    pub fn id(&self) -> &str {
        &self.0.id
    }

    /// The name of the group.
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// A hash of the id, the name and the members.
    pub fn digest(&self) -> u128 {
        u128::from_be_bytes(self.0.digest)
    }

    /// The members, in the order of their addresses.
    pub fn members(&self) -> &[Arc<Member>] {
        &self.0.members
    }

    /// The addresses of the members, in order.
    pub fn addresses(&self) -> impl Iterator<Item = &BareJid> {
        self.members().iter().map(|member| &member.address)
    }

    /// The member with this address.
    pub fn member(&self, address: &BareJid) -> Option<&Member> {
        let index = self
            .members()
            .binary_search_by(|member| member.address.cmp(address))
            .ok()?;
        Some(&self.members()[index])
    }

    /// The addresses that only one of two lists has, or that have different names in them.
    pub fn differences(&self, old: &Self) -> Vec<BareJid> {
        if self == old {
            return vec![];
        }
        match self
            .0
            .differences
            .get_or_init(|| (old.0.digest, self.compare(old)))
        {
            (digest, known) if *digest == old.0.digest => known.clone(),
            _ => self.compare(old),
        }
    }

    fn compare(&self, old: &Self) -> Vec<BareJid> {
        let mut new = self.members().iter().peekable();
        let mut old = old.members().iter().peekable();
        let mut addresses = vec![];
        loop {
            let order = match (new.peek(), old.peek()) {
                (None, None) => return addresses,
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (Some(new), Some(old)) => new.address.cmp(&old.address),
            };
            let new = new.next_if(|_| order.is_le());
            let old = old.next_if(|_| order.is_ge());
            addresses.extend(
                new.or(old)
                    .filter(|_| new != old)
                    .map(|member| member.address.clone()),
            );
        }
    }

    /// The changes that turn `old` into this list. Both lists must have the same id
    /// and the same name.
    pub fn patch_from(&self, old: &Self) -> Patch {
        let mut patch = Patch {
            digest: self.0.digest,
            set: vec![],
            removed: vec![],
        };
        for address in self.differences(old) {
            match self.member(&address) {
                Some(member) => patch.set.push(member.clone()),
                None => patch.removed.push(address),
            }
        }
        patch
    }

    /// This list after a patch.
    pub fn patched(&self, patch: Patch) -> Self {
        existing(&patch.digest).unwrap_or_else(|| {
            let mut members: BTreeMap<_, _> = self
                .members()
                .iter()
                .map(|it| (&it.address, it.clone()))
                .collect();
            for address in patch.removed.iter() {
                drop(members.remove(address));
            }
            members.extend(
                patch
                    .set
                    .iter()
                    .map(|member| (&member.address, Arc::new(member.clone()))),
            );
            Self::new(
                self.0.id.clone(),
                self.0.name.clone(),
                members.into_values().collect(),
            )
        })
    }
}

impl PartialEq for MemberList {
    fn eq(&self, other: &Self) -> bool {
        self.0.digest == other.0.digest
    }
}

impl Eq for MemberList {}

impl Serialize for MemberList {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let members: Vec<&Member> = self.members().iter().map(Arc::as_ref).collect();
        (self.0.digest, self.id(), self.name(), members).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for MemberList {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (digest, id, name, members) =
            <([u8; 16], String, String, Vec<Member>)>::deserialize(deserializer)?;
        Ok(existing(&digest)
            .unwrap_or_else(|| Self::new(id, name, members.into_iter().map(Arc::new).collect())))
    }
}
