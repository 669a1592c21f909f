//! The indexes that the nodes of a service write to the store: the list of nodes, the memberships
//! of each user, and the storage that each creator uses. In all three, the field of a node is the
//! address of its entity.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use jid::BareJid;
use serde::{Deserialize, Serialize};

use super::config::Access;
use super::nodes::{Affiliation, Change, Node, Nodes, StorageUsage};
use super::origins::Origins;
pub use crate::model::node_memberships::{Membership, PUBSUB_MEMBERSHIPS};
use crate::model::options::Options;
use crate::store::{Collection, Key, Map, Write};

crate::store::table! {
    /// The nodes of a service.
    pub PUBSUB_NODES: Map<BareJid, Listing> = "pubsub-nodes", Codec::JSON,
    owner: Domain, removal: Keep, moved: No, readers: None, damaged: Skip, flags: [Paged];
    /// The storage that each node of a creator takes.
    pub PUBSUB_USAGE: Map<BareJid, Usage> = "pubsub-usage", Codec::JSON,
    owner: Account, removal: Erase, moved: No, readers: None, damaged: Skip
}

/// The number of origins that the usage of one node names. The others only count in the totals.
const ORIGINS_MAX: usize = 8;

/// A node in [`PUBSUB_NODES`].
#[derive(Serialize, Deserialize)]
pub struct Listing {
    /// The name of the node.
    pub node: String,
    pub(super) title: String,
    pub(super) access: Access,
    /// An option of the node depends on the presence of its subscribers or publishers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) needs_presence: bool,
}

/// The storage that one node takes, in [`PUBSUB_USAGE`], or the sum for several nodes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Usage {
    pub(super) used: StorageUsage,
    /// The subscriptions and items of other users, by origin: bytes in memory, and
    /// bytes in the store.
    pub(super) origins: BTreeMap<String, (usize, usize)>,
}

impl Usage {
    fn of(node: &Node, used: StorageUsage, origins: &Origins, options: &Options) -> Self {
        let largest = origins.largest().take(ORIGINS_MAX);
        let mut all: BTreeMap<_, _> = largest
            .map(|origin| (origin, (origins.bytes(origin), 0)))
            .collect();
        for (jid, memory, stored) in node.items_of_others() {
            let origin = options.quota_key(jid);
            let sum = all
                .entry(origin)
                .or_insert_with(|| (origins.bytes(origin), 0));
            *sum = (sum.0 + memory, sum.1 + stored);
        }
        let mut all = Vec::from_iter(all);
        // The quota in the store is 32 times the quota in memory.
        all.sort_by_key(|(_, (memory, stored))| Reverse((*memory).max(stored / 32)));
        let largest = all
            .into_iter()
            .take(ORIGINS_MAX)
            .map(|(origin, sum)| (origin.to_owned(), sum));
        Self {
            used,
            origins: largest.collect(),
        }
    }

    /// Sums the usage of a creator at the service of the entity `node`, without that node.
    pub(super) fn without(node: &BareJid, all: Vec<(BareJid, Self)>) -> Self {
        let mut total = Self::default();
        for (_, one) in all
            .into_iter()
            .filter(|(other, _)| other != node && other.domain() == node.domain())
        {
            total.used.add(&one.used);
            for (origin, (memory, stored)) in one.origins {
                let sum = total.origins.entry(origin).or_default();
                *sum = (sum.0 + memory, sum.1 + stored);
            }
        }
        total
    }
}

/// Index entries of one node: JSON by collection and owner.
#[derive(Default)]
pub(crate) struct Entries(BTreeMap<(Collection, String), Vec<u8>>);

impl Entries {
    /// All entries of the node in the entity at `address`.
    pub(crate) fn all(address: &BareJid, nodes: Option<&Nodes>, options: &Options) -> Self {
        let Some((name, node)) = nodes.and_then(|nodes| nodes.iter().next()) else {
            return Self::default();
        };
        let users = affected_users(Some(node), &Change::deletion(name, node));
        Self::of(
            address,
            nodes,
            &users,
            &Origins::of(Some(node), options),
            options,
        )
    }

    /// The entries of the node in the entity at `address`, with the memberships of these users.
    pub(super) fn of(
        address: &BareJid,
        nodes: Option<&Nodes>,
        users: &BTreeSet<BareJid>,
        origins: &Origins,
        options: &Options,
    ) -> Self {
        let mut entries = Self::default();
        let Some((nodes, (name, node))) =
            nodes.and_then(|nodes| Some((nodes, nodes.iter().next()?)))
        else {
            return entries;
        };
        let config = &node.config;
        let needs_presence = config.watches_subscribers() || config.purges_offline;
        let listing = Listing {
            node: name.to_owned(),
            title: config.title.clone(),
            access: config.access,
            needs_presence,
        };
        entries.add(PUBSUB_NODES, address.domain().as_str(), &listing);
        if let Some(creator) = &config.creator {
            let usage = Usage::of(node, nodes.used_by(Some(creator)), origins, options);
            entries.add(PUBSUB_USAGE, creator.as_str(), &usage);
        }
        let publishers = node.items.iter().filter_map(|item| item.by.as_ref());
        let publishers: BTreeSet<_> = publishers
            .filter(|by| by.node().is_some() && users.contains(*by))
            .collect();
        for user in users {
            let is_creator = config.creator.as_ref() == Some(user);
            let affiliation = is_creator
                .then_some(Affiliation::Owner)
                .or(node.members.get(user).copied());
            let own = node.subscriptions_of(user).into_iter();
            let subscriptions: BTreeMap<_, _> =
                own.map(|(jid, state)| (jid.clone(), state)).collect();
            if affiliation.is_some() || !subscriptions.is_empty() || publishers.contains(user) {
                let membership = Membership {
                    affiliation: affiliation.unwrap_or_default(),
                    subscriptions,
                };
                entries.add(PUBSUB_MEMBERSHIPS, user.as_str(), &membership);
            }
        }
        entries
    }

    fn add<V: 'static>(&mut self, table: Map<BareJid, V>, owner: &str, value: &V) {
        self.0
            .insert((table.name, owner.to_owned()), table.encode(value));
    }

    /// The writes that set or remove the entries under these keys.
    pub(super) fn writes_at(&self, address: &BareJid, keys: &[Key]) -> Vec<Write> {
        let write = |key: &Key| match self.0.get(&(key.collection, key.owner.to_string())) {
            Some(json) => Write::SetField(key.clone(), address.to_string(), json.clone()),
            None => Write::RemoveField(key.clone(), address.to_string()),
        };
        keys.iter().map(write).collect()
    }

    /// The writes that replace the entries `before` by these entries.
    pub(crate) fn writes(self, address: &BareJid, mut before: Self) -> Vec<Write> {
        let key = |(collection, owner): (Collection, String)| Key::new(collection, owner);
        let changed = self
            .0
            .into_iter()
            .filter(|(place, json)| before.0.remove(place).as_ref() != Some(json));
        let mut writes: Vec<_> = changed
            .map(|(place, json)| Write::SetField(key(place), address.to_string(), json))
            .collect();
        writes.extend(
            before
                .0
                .into_keys()
                .map(|place| Write::RemoveField(key(place), address.to_string())),
        );
        writes
    }
}

/// The bare JIDs whose memberships a change can affect. `node` is the state before the change.
pub(super) fn affected_users(node: Option<&Node>, change: &Change) -> BTreeSet<BareJid> {
    let gone: BTreeSet<_> = change
        .removed
        .iter()
        .chain(change.added.iter().map(|item| &item.id))
        .collect();
    let items = node
        .into_iter()
        .flat_map(|node| &node.items)
        .filter(|item| gone.contains(&item.id));
    let publishers = items
        .chain(&change.added)
        .filter_map(|item| item.by.as_ref());
    let configs = node
        .map(|node| &node.config)
        .into_iter()
        .chain(&change.config);
    let creators = configs.filter_map(|config| config.creator.as_ref());
    let users = publishers
        .chain(creators)
        .chain(change.members.iter().map(|(user, _)| user));
    let subscribers = change.subscribers.iter().map(|(jid, _)| jid.to_bare());
    users.cloned().chain(subscribers).collect()
}
