//! Shared block lists, such as those of xmppbl.org: publish-subscribe nodes (XEP-0060) whose
//! item ids name senders.
//!
//! An id is the hexadecimal SHA-256 of a bare address or a domain, or that address itself. Only
//! the hashes are kept.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arc_swap::ArcSwap;
use data_encoding::HEXLOWER;
use jid::{BareJid, Jid};
use minidom::Element;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::ns;
use crate::stanza::{IqType, Stanza};
use crate::xml::{Build, el};

/// The number of entries in one list.
pub const ENTRIES_MAX: usize = 100_000;
/// The number of items that one request asks for (XEP-0059).
const PAGE_ITEMS_MAX: usize = 500;

crate::store::table! {
    /// The hashes of a list. The record owner is [`BlockList::source`].
    pub BLOCK_LIST: Map<str, ()> = "block-list", Codec::EMPTY,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip, flags: [Paged];
    /// A number for each stored source, which changes with its list.
    pub BLOCK_LIST_REVISIONS: Map<str, u64> = "block-list-revisions", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip
}

/// The entries of a list, as lowercase hexadecimal SHA-256.
pub type Hashes = BTreeSet<String>;

fn hash(address: &str) -> String {
    HEXLOWER.encode(&Sha256::digest(address))
}

fn is_hash(id: &str) -> bool {
    id.len() == 64 && id.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// The hash that the id of an item stands for. `None`: the id is neither a hash nor an address.
fn hash_of_item(item: &Element) -> Option<String> {
    let id = item.attr("id")?;
    Some(if is_hash(id) {
        id.to_ascii_lowercase()
    } else {
        hash(BareJid::new(id).ok()?.as_str())
    })
}

/// The settings of a list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct BlockList {
    /// The name by which rules use it.
    pub name: String,
    /// The normalised address of the publish-subscribe service.
    pub service: String,
    /// The publish-subscribe node.
    pub node: String,
}

impl BlockList {
    /// Identifies the service and the node. It has the form of no address, so no removal of a
    /// domain erases the list.
    pub fn source(&self) -> String {
        format!(
            "block-list:{}",
            &hash(&format!("{}/{}", self.service, self.node))[..32]
        )
    }

    /// Whether the service has sent this stanza.
    pub fn is_sender_of(&self, stanza: &Stanza) -> bool {
        stanza
            .from
            .as_ref()
            .is_some_and(|from| from.as_str() == self.service)
    }

    /// The request that subscribes a hosted domain (§6.1). It lacks its addresses.
    pub fn subscription(&self, domain: &str) -> Stanza {
        let subscribe = el("subscribe", ns::PUBSUB)
            .with("node", &self.node)
            .with("jid", domain);
        Stanza::iq(
            IqType::Set,
            "",
            Some(&el("pubsub", ns::PUBSUB).child(subscribe)),
        )
    }

    /// The request for a page of items (§6.5). It lacks its addresses. A service without paging
    /// returns all items.
    pub fn page_request(&self, after: Option<String>) -> Stanza {
        let set = el("set", ns::RSM).child(el("max", ns::RSM).text_of(PAGE_ITEMS_MAX.to_string()));
        let set = set.children_of(after.map(|id| el("after", ns::RSM).text_of(id)));
        let items = el("items", ns::PUBSUB).with("node", &self.node);
        Stanza::iq(
            IqType::Get,
            "",
            Some(&el("pubsub", ns::PUBSUB).child(items).child(set)),
        )
    }

    /// The hashes in a result, and the id after which the next page begins. `None`: the
    /// result has no list.
    pub fn page(result: &Stanza) -> Option<(Vec<String>, Option<String>)> {
        let pubsub = result.child("pubsub", ns::PUBSUB)?;
        let last = pubsub
            .get_child("set", ns::RSM)
            .and_then(|set| set.get_child("last", ns::RSM));
        Some((
            pubsub
                .get_child("items", ns::PUBSUB)?
                .children()
                .filter_map(hash_of_item)
                .collect(),
            last.map(Element::text),
        ))
    }
}

/// A change of a list.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ListChange {
    /// An item with this hash was published (§7.1.2).
    Add(String),
    /// It was retracted (§7.2.2).
    Remove(String),
    /// The node was purged or deleted (§8.4.2, §8.5.2).
    Clear,
}

impl ListChange {
    /// Whether the change has the form that [`ListEvent::of`] gives it.
    pub fn is_valid(&self) -> bool {
        !matches!(self, Self::Add(hash) | Self::Remove(hash) if !is_hash(hash))
    }

    /// Changes a list.
    pub fn apply(self, hashes: &mut Hashes) {
        match self {
            Self::Add(hash) => _ = hashes.insert(hash),
            Self::Remove(hash) => _ = hashes.remove(&hash),
            Self::Clear => hashes.clear(),
        }
    }
}

/// A notification of the service of a configured list.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListEvent {
    /// See [`BlockList::source`].
    pub source: String,
    /// The changes, in order.
    pub changes: Vec<ListChange>,
}

impl ListEvent {
    /// Reads a message. `None`: it is no notification for one of these lists.
    pub fn of(message: &Stanza, lists: &[BlockList]) -> Option<Self> {
        let mut lists = lists
            .iter()
            .filter(|it| it.is_sender_of(message) && !message.is_answer() && !message.is_request())
            .peekable();
        let event = lists
            .peek()
            .and_then(|_| message.child("event", ns::PUBSUB_EVENT))?;
        let content = event.children().next()?;
        let source = lists
            .find(|it| content.attr("node") == Some(it.node.as_str()))?
            .source();
        let change = |item: &Element| match item.name() {
            "item" => hash_of_item(item).map(ListChange::Add),
            "retract" => hash_of_item(item).map(ListChange::Remove),
            _ => None,
        };
        let changes = match content.name() {
            "items" => content.children().filter_map(change).collect(),
            "purge" | "delete" => vec![ListChange::Clear],
            _ => return None,
        };
        Some(Self { source, changes })
    }
}

/// This node's copies of the lists, by name. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct ListedSenders(Arc<ArcSwap<BTreeMap<String, Arc<Hashes>>>>);

impl ListedSenders {
    /// Replaces all lists.
    pub fn replace(&self, lists: BTreeMap<String, Arc<Hashes>>) {
        self.0.store(Arc::new(lists));
    }

    /// Whether one of the named lists has this address or its domain.
    pub fn contains(&self, names: &[String], address: &Jid) -> bool {
        let lists = self.0.load();
        let hashes = [address.as_bare_str(), address.domain().as_str()].map(hash);
        names
            .iter()
            .filter_map(|name| lists.get(name))
            .any(|list| hashes.iter().any(|it| list.contains(it)))
    }
}
