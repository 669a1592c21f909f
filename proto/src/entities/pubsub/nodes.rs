//! The nodes of an account or a service as their owner keeps them in memory: configuration,
//! members, subscribers and an index of the items. The content of items is in the store; only the
//! last item of a node is also in memory, if it is small.
//!
//! Each entry of a node has a field of its own in the store, so a change writes only the
//! entries that it names.

use std::collections::{BTreeMap, BTreeSet};

use jid::{BareJid, Jid};
use serde::{Deserialize, Serialize};

use super::config::{Config, SendLast};
use super::removal::{named_users, reason};
use crate::base::codecs;
use crate::base::sorted_map::SortedMap;
use crate::entities::hooks::{FEATURES, State};
pub use crate::model::node_memberships::{Affiliation, Subscription};
use crate::model::sasl::Hash;
use crate::ns;
use crate::store::Write;

crate::store::table! {
    /// The payloads of published items. A field is the node, a line feed and the id of the item.
    pub PUBSUB: Map<str, Option<minidom::Element>> = "pubsub", crate::base::codecs::OPTIONAL_ELEMENT,
    owner: Address, removal: Retire, moved: Yes, readers: None, damaged: Skip
}

/// Items of one node.
pub const ITEMS_MAX: usize = 1_000;
/// The last item of a node is kept in memory up to this size. A larger one is read from the
/// store for each reader.
pub const LAST_BYTES_MAX: usize = 4 * 1024;

/// All nodes of an account, or one node of a service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Nodes {
    #[serde(deserialize_with = "super::private::nodes")]
    nodes: SortedMap<String, Node>,
    /// By creator; an account's own nodes have none.
    used: SortedMap<String, StorageUsage>,
}

/// The storage that nodes of a user take.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StorageUsage {
    /// The number of nodes.
    pub nodes: usize,
    /// Bytes in memory: names, members, subscribers and the index of items.
    pub memory: usize,
    /// Bytes in the store: the content of items.
    pub stored: usize,
    /// The part of `memory` that subscriptions and items of other users take.
    #[serde(default)]
    pub others_memory: usize,
    /// The part of `stored` that items of other users take.
    #[serde(default)]
    pub others_stored: usize,
}

impl StorageUsage {
    pub(super) fn add(&mut self, more: &Self) {
        self.nodes += more.nodes;
        self.memory += more.memory;
        self.stored += more.stored;
        self.others_memory += more.others_memory;
        self.others_stored += more.others_stored;
    }
}

/// A node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Node {
    /// The configuration.
    pub config: Config,
    /// Affiliations that an owner has given.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub members: BTreeMap<BareJid, Affiliation>,
    /// The subscriptions.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub subscribers: BTreeMap<Jid, Subscription>,
    /// Subscribers that have turned notifications off.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub silent: BTreeSet<Jid>,
    /// Its items, oldest first.
    pub items: Vec<Item>,
    /// The content of the last item.
    pub last: Option<String>,
    /// Whether the node is [managed](super::managed). `None`: that holds for a profile in a domain
    /// with a directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub is_managed: Option<bool>,
    /// The number of changes so far.
    pub version: u64,
}

/// An item. Its content is in the store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Item {
    /// The id of the item.
    pub id: String,
    /// The size of its content.
    #[serde(deserialize_with = "item_size")]
    pub bytes: usize,
    /// When it was published, in milliseconds since 1970. Later items have greater numbers.
    pub at: u64,
    /// The date of publication, if a wrong clock has moved `at` into the future.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub date: Option<u64>,
    /// The publisher, if it was not the account itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<BareJid>,
    /// The shared groups of that publisher at the time, for delivery rules.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub groups: Option<String>,
}

impl Item {
    /// The approximate size in memory, in bytes.
    pub(super) fn memory(&self) -> usize {
        let by = self.by.as_ref().map_or(0, |by| by.as_str().len());
        48 + self.id.len() + by + self.groups.as_ref().map_or(0, String::len)
    }
}

/// Refuses a size of 4 GiB or more, so that sums of sizes cannot overflow.
fn item_size<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<usize, D::Error> {
    let bytes = usize::deserialize(deserializer)?;
    u32::try_from(bytes)
        .map(|_| bytes)
        .map_err(serde::de::Error::custom)
}

/// A change of one node: entries with `None` are removed.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Change {
    /// The name of the node.
    pub node: String,
    /// The new configuration. Creates the node if there is none.
    pub config: Option<Config>,
    /// New and changed affiliations.
    pub members: Vec<(BareJid, Option<Affiliation>)>,
    /// New and changed subscriptions.
    pub subscribers: Vec<(Jid, Option<Subscription>)>,
    /// Subscribers that turn notifications off (`true`) or on.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub silent: Vec<(Jid, bool)>,
    /// Ids of items that are removed.
    pub removed: Vec<String>,
    /// New items, each in the place of an older one of the same id.
    pub added: Vec<Item>,
    /// The content of the last item after the change, if items are removed or added.
    pub last: Option<String>,
    /// The new [`Node::is_managed`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub is_managed: Option<bool>,
    /// The node is deleted.
    pub is_deleted: bool,
    /// Only for the [`Undo`](crate::machine::Undo) of an open request: the [`Nodes::digest`] after
    /// the change that it reverts.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub digest: Vec<u8>,
}

impl State for Nodes {
    type Change = Change;
    const NAME: &'static str = "pubsub";
    const IS_RESTORED: bool = true;

    fn references(&self) -> Vec<(BareJid, String)> {
        self.iter()
            .flat_map(|(name, node)| named_users(node).map(move |user| (user, reason(name))))
            .collect()
    }

    fn apply(&mut self, change: Change) {
        let name = change.node.clone();
        let node = self.nodes.remove(&name);
        // The other subscriptions stay in the sum of the same creator, so a change
        // does not read them.
        let has_same_creator = |node: &Node| {
            change
                .config
                .as_ref()
                .is_none_or(|new| new.creator == node.config.creator)
        };
        let is_partial = !change.is_deleted && node.as_ref().is_some_and(has_same_creator);
        let named = is_partial.then(|| change.named_subscribers());
        if let Some(node) = &node {
            self.count(&name, node, named.as_ref(), false);
        }
        // A change that comes after its node was deleted has no effect.
        if change.is_deleted || (node.is_none() && change.config.is_none()) {
            return;
        }
        let mut node = node.unwrap_or_default();
        node.apply(change);
        self.count(&name, &node, named.as_ref(), true);
        self.nodes.insert(name, node);
    }

    fn from_fields(fields: &[(&str, &str)]) -> Option<Self> {
        let mut nodes = BTreeMap::<String, Node>::new();
        for (field, json) in fields {
            let (name, entry) = field.split_once('\n')?;
            nodes
                .entry(name.to_owned())
                .or_default()
                .read(entry, json)
                .ok()?;
        }
        let mut all = Self::default();
        for (name, node) in &mut nodes {
            node.items.sort_by_key(|item| item.at);
            node.items.shrink_to_fit();
            node.config = std::mem::take(&mut node.config).for_node(name);
            all.count(name, node, None, true);
        }
        Some(Self {
            nodes: nodes.into(),
            ..all
        })
    }
}

impl Nodes {
    /// The node of this name.
    pub fn get(&self, name: &str) -> Option<&Node> {
        self.nodes.get(name)
    }

    /// All nodes, ordered by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Node)> {
        self.nodes.iter().map(|(name, node)| (name.as_str(), node))
    }

    /// The storage that nodes of this creator take.
    pub fn used_by(&self, creator: Option<&BareJid>) -> StorageUsage {
        self.used
            .get(creator.map_or("", |creator| creator.as_str()))
            .copied()
            .unwrap_or_default()
    }

    /// Bytes of memory of all nodes.
    pub fn memory(&self) -> usize {
        self.used.iter().map(|(_, used)| used.memory).sum()
    }

    /// Adds a node to the sum of its creator, or subtracts it. With `named`, only these of its
    /// subscriptions are counted.
    fn count(&mut self, name: &str, node: &Node, named: Option<&BTreeSet<Jid>>, is_new: bool) {
        let creator = node
            .config
            .creator
            .as_ref()
            .map_or("", |creator| creator.as_str())
            .to_owned();
        let mut used = self.used.remove(&creator).unwrap_or_default();
        let subscriptions: usize = match named {
            Some(named) => named
                .iter()
                .filter(|it| node.subscribers.contains_key(*it))
                .map(subscription_bytes)
                .sum(),
            None => node.subscribers.keys().map(subscription_bytes).sum(),
        };
        let count = |total: &mut usize, more: usize| {
            *total = if is_new {
                *total + more
            } else {
                total.saturating_sub(more)
            };
        };
        count(&mut used.nodes, 1);
        count(&mut used.memory, node.memory() + name.len() + subscriptions);
        count(
            &mut used.stored,
            node.items.iter().map(|item| item.bytes).sum(),
        );
        count(&mut used.others_memory, subscriptions);
        for (_, memory, stored) in node.items_of_others() {
            count(&mut used.others_memory, memory);
            count(&mut used.others_stored, stored);
        }
        if used.nodes > 0 || named.is_some() {
            self.used.insert(creator, used);
        }
    }

    /// The inverse of a change. Call this before the change is applied.
    pub fn undo(&self, change: &Change) -> Change {
        let node = change.node.clone();
        let Some(old) = self.get(&node) else {
            return Change {
                node,
                is_managed: change.is_managed,
                is_deleted: true,
                ..Change::default()
            };
        };
        let is_touched = |item: &&Item| {
            change.removed.contains(&item.id)
                || change.added.iter().any(|added| added.id == item.id)
        };
        let members = change
            .members
            .iter()
            .map(|(jid, _)| (jid.clone(), old.members.get(jid).copied()));
        let subscribers = change
            .subscribers
            .iter()
            .map(|(jid, _)| (jid.clone(), old.subscribers.get(jid).copied()));
        let silent = subscribers
            .clone()
            .map(|(jid, _)| jid)
            .chain(change.silent.iter().map(|(jid, _)| jid.clone()));
        let silent = silent
            .map(|jid| (jid.clone(), old.silent.contains(&jid)))
            .collect();
        Change {
            silent,
            node,
            config: (change.config.is_some() || change.is_deleted).then(|| old.config.clone()),
            members: members.collect(),
            subscribers: subscribers.collect(),
            removed: change.added.iter().map(|item| item.id.clone()).collect(),
            added: old.items.iter().filter(is_touched).cloned().collect(),
            last: old.last.clone(),
            is_managed: change.is_managed.map(|_| old.is_managed.unwrap_or(true)),
            ..Change::default()
        }
    }

    /// The digest of the entries that a change would replace.
    pub fn digest(&self, change: &Change) -> Vec<u8> {
        let node = self.get(&change.node);
        let all = node
            .filter(|_| change.is_deleted)
            .map(|node| Change::deletion(&change.node, node));
        let change = all.as_ref().unwrap_or(change);
        let entries = Change {
            last: None,
            ..self.undo(change)
        };
        Hash::Sha256
            .digest(&serde_json::to_vec(&entries).expect("entries are plain data"))
            .to_vec()
    }
}

/// The name of an entry's field: the state, the node, the kind of entry, and its own name.
fn field(node: &str, kind: char, name: &str) -> String {
    format!("{}\n{node}\n{kind}{name}", Nodes::NAME)
}

/// The field of an item in [`PUBSUB`].
pub fn content_field(node: &str, id: &str) -> String {
    format!("{node}\n{id}")
}

/// Parses the stored payload of an item. `None`: the item has none, or it is damaged.
pub fn parse_payload(
    owner: &BareJid,
    node: &str,
    id: &str,
    xml: &[u8],
) -> Option<minidom::Element> {
    (!xml.is_empty()).then(|| codecs::element(&PUBSUB, owner, format_args!("{node}\n{id}"), xml))?
}

/// As [`parse_payload`], into the content of an `<item/>` with the namespace `inherited`.
pub(super) fn write_payload(
    owner: &BareJid,
    node: &str,
    id: &str,
    xml: &[u8],
    inherited: &str,
    out: &mut Vec<u8>,
) {
    if !xml.is_empty() {
        let field = format_args!("{node}\n{id}");
        codecs::write_element(&PUBSUB, owner, field, xml, inherited, out);
    }
}

/// The approximate size of a subscription in memory, in bytes.
pub(super) fn subscription_bytes(subscriber: &Jid) -> usize {
    32 + subscriber.as_str().len()
}

impl Change {
    /// The subscribers whose subscriptions it sets or removes.
    pub(super) fn named_subscribers(&self) -> BTreeSet<Jid> {
        self.subscribers
            .iter()
            .map(|(jid, _)| jid.clone())
            .collect()
    }

    /// Deletes a node with all its entries.
    pub fn deletion(name: &str, node: &Node) -> Self {
        Self {
            node: name.to_owned(),
            members: node.members.keys().map(|jid| (jid.clone(), None)).collect(),
            subscribers: node
                .subscribers
                .keys()
                .map(|jid| (jid.clone(), None))
                .collect(),
            removed: node.items.iter().map(|item| item.id.clone()).collect(),
            is_managed: node.is_managed,
            is_deleted: true,
            ..Self::default()
        }
    }

    /// Bytes of memory that the new configuration and members need more than before.
    pub(super) fn more_memory(&self, before: &Config) -> usize {
        let members = self
            .members
            .iter()
            .filter(|(_, is)| is.is_some())
            .map(|(jid, _)| 32 + jid.as_str().len());
        let config = self
            .config
            .as_ref()
            .map_or(0, Config::bytes)
            .saturating_sub(before.bytes());
        config + members.sum::<usize>()
    }

    /// Whether it changes nothing.
    pub fn is_empty(&self) -> bool {
        self.config.is_none()
            && self.members.is_empty()
            && self.subscribers.is_empty()
            && self.silent.is_empty()
            && self.removed.is_empty()
            && self.added.is_empty()
            && self.is_managed.is_none()
            && !self.is_deleted
    }

    /// The writes that make the change durable, without the content of new items.
    pub fn writes(&self, owner: &BareJid) -> Vec<Write> {
        fn json<T: Serialize>(value: &T) -> String {
            serde_json::to_string(value).expect("an entry is plain data")
        }
        let write = |kind: char, name: &str, value: Option<String>| {
            FEATURES.set_or_remove(owner, &field(&self.node, kind, name), value.as_ref())
        };
        let mut writes = vec![];
        if let Some(is_managed) = self.is_managed {
            writes.push(write(
                'd',
                "",
                (!self.is_deleted).then(|| json(&is_managed)),
            ));
        }
        if self.config.is_some() || self.is_deleted {
            writes.push(write('c', "", self.config.as_ref().map(json)));
        }
        writes.extend(
            self.members
                .iter()
                .map(|(jid, value)| write('m', jid.as_str(), value.as_ref().map(json))),
        );
        let subscribers = self.subscribers.iter();
        writes.extend(
            subscribers.map(|(jid, value)| write('s', jid.as_str(), value.as_ref().map(json))),
        );
        let unsubscribed = self
            .subscribers
            .iter()
            .filter(|(_, state)| state.is_none())
            .map(|(jid, _)| (jid, false));
        let silent = unsubscribed.chain(self.silent.iter().map(|(jid, silent)| (jid, *silent)));
        writes.extend(
            silent.map(|(jid, silent)| write('o', jid.as_str(), silent.then(|| "true".to_owned()))),
        );
        for id in &self.removed {
            writes.push(write('i', id, None));
            writes.push(PUBSUB.remove(owner, &content_field(&self.node, id)));
        }
        writes.extend(
            self.added
                .iter()
                .map(|item| write('i', &item.id, Some(json(item)))),
        );
        if !self.removed.is_empty() || !self.added.is_empty() {
            writes.push(write('l', "", self.last.clone()));
        }
        writes
    }
}

impl Node {
    /// The approximate size in memory without the subscriptions, in bytes.
    fn memory(&self) -> usize {
        let items = self.items.iter().map(Item::memory);
        let members = self.members.keys().map(|jid| 32 + jid.as_str().len());
        256 + self.config.bytes()
            + self.last.as_ref().map_or(0, String::len)
            + items.chain(members).sum::<usize>()
    }

    /// Items that the creator has not published: the publisher, bytes in memory, and
    /// bytes in the store.
    pub(super) fn items_of_others(&self) -> impl Iterator<Item = (&Jid, usize, usize)> {
        self.items.iter().filter_map(|item| {
            let by: &Jid = self.other_publisher(item.by.as_ref())?;
            Some((by, item.memory(), item.bytes))
        })
    }

    /// The subscriptions of one user, by the bare address and by full addresses.
    pub(super) fn subscriptions_of(&self, user: &BareJid) -> Vec<(&Jid, Subscription)> {
        let from_user = self.subscribers.range::<Jid, _>(&**user..);
        let similar = from_user.take_while(|(jid, _)| jid.as_str().starts_with(user.as_str()));
        similar
            .filter(|(jid, _)| jid.to_bare() == *user)
            .map(|(jid, state)| (jid, *state))
            .collect()
    }

    /// The publisher of an item, unless it is the account or the creator of the node.
    pub(super) fn other_publisher<'a>(&self, by: Option<&'a BareJid>) -> Option<&'a BareJid> {
        by.filter(|_| by != self.config.creator.as_ref())
    }

    fn read(&mut self, entry: &str, json: &str) -> Result<(), serde_json::Error> {
        let (kind, name) = entry.split_at_checked(1).unwrap_or_default();
        match kind {
            "c" => self.config = serde_json::from_str(json)?,
            "d" => self.is_managed = Some(serde_json::from_str(json)?),
            "i" => self.items.push(serde_json::from_str(json)?),
            "l" => self.last = Some(json.to_owned()),
            "m" => {
                let jid =
                    jid::untrusted(|| BareJid::stored(name)).map_err(serde::de::Error::custom)?;
                self.members.insert(jid, serde_json::from_str(json)?);
            }
            "s" => {
                let jid = Jid::stored(name).map_err(serde::de::Error::custom)?;
                self.subscribers.insert(jid, serde_json::from_str(json)?);
            }
            "o" => {
                self.silent
                    .insert(Jid::stored(name).map_err(serde::de::Error::custom)?);
            }
            _ => {}
        }
        Ok(())
    }

    fn apply(&mut self, change: Change) {
        self.version += 1;
        if let Some(config) = change.config {
            self.config = config.for_node(&change.node);
        }
        self.is_managed = change.is_managed.or(self.is_managed);
        for (jid, affiliation) in change.members {
            set(&mut self.members, jid, affiliation);
        }
        for (jid, subscription) in change.subscribers {
            if subscription.is_none() {
                self.silent.remove(&jid);
            }
            set(&mut self.subscribers, jid, subscription);
        }
        for (jid, silent) in change.silent {
            if silent {
                self.silent.insert(jid)
            } else {
                self.silent.remove(&jid)
            };
        }
        if change.removed.is_empty() && change.added.is_empty() {
            return;
        }
        let replaced = change.added.iter().map(|item| &item.id);
        let gone: BTreeSet<&String> = change.removed.iter().chain(replaced).collect();
        self.items.retain(|item| !gone.contains(&item.id));
        // Most nodes never have a second item.
        if self.items.is_empty() {
            self.items.reserve_exact(change.added.len());
        }
        for item in change.added {
            let place = self.items.partition_point(|other| other.at <= item.at);
            self.items.insert(place, item);
        }
        self.last = change.last;
    }

    /// The items that have not expired.
    pub fn current(&self, now: u64) -> &[Item] {
        let expires = self.config.expires;
        let is_old = |item: &&Item| {
            expires > 0 && item.date.unwrap_or(item.at).saturating_add(expires * 1_000) <= now
        };
        &self.items[self.items.iter().take_while(is_old).count()..]
    }

    /// The last item, if it has not expired.
    pub fn newest(&self, now: u64) -> Option<&Item> {
        self.current(now).last()
    }

    /// The ids of the further items that are removed when these are published and retracted.
    pub fn evicted_by(&self, published: &[&str], retracted: &[String], now: u64) -> Vec<String> {
        let old = self.items.len() - self.current(now).len();
        let published: BTreeSet<&str> = published.iter().copied().collect();
        let stays =
            |item: &&Item| !published.contains(item.id.as_str()) && !retracted.contains(&item.id);
        let surplus = (self.items.iter().filter(stays).count() + published.len())
            .saturating_sub(self.config.items_max)
            .max(self.items[..old].iter().filter(stays).count());
        self.items
            .iter()
            .filter(stays)
            .take(surplus)
            .map(|item| item.id.clone())
            .collect()
    }

    /// Whether the content of the last item is kept in memory. The avatar's hash goes into every
    /// presence (XEP-0398).
    pub fn keeps_last(&self, name: &str) -> bool {
        self.config.send_last != SendLast::Never || name == ns::AVATAR_METADATA
    }
}

pub(super) fn set<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: Option<V>) {
    match value {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_item_with_an_impossible_size_is_damaged() {
        let item = |bytes: u64| {
            Item::deserialize(serde_json::json!({ "id": "a", "bytes": bytes, "at": 1 }))
        };
        assert!(item(1 << 20).is_ok() && item(u64::MAX).is_err());
    }
}
