//! The stored form of the data that an account brings from another server.
//!
//! Profiles and bookmarks in the old formats become nodes, as if a client had saved them: see
//! [`super::conversion`].

use std::collections::{BTreeMap, BTreeSet};

use jid::{BareJid, Jid};
use minidom::Element;
use muster_proto::archive::Preference;
use muster_proto::codecs::to_xml;
use muster_proto::hooks::{FEATURES, State};
use muster_proto::ns;
use muster_proto::options::Options;
use muster_proto::profile::{PRIVATE, VCARD};
use muster_proto::pubsub::import::{ImportedItem, ImportedNode, is_name};
use muster_proto::pubsub::{Access, Config, ITEMS_MAX};
use muster_proto::store::{Codec, Write};
use muster_proto::xml::el;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::archive::Preferences;
use super::avatars::Picture;
use super::blocking::{Blocked, Change};
use super::conversion::with_children;
use super::last_activity::LastLogout;
use super::{bookmarks, private, vcard, vcard4};
use crate::server::user_search;

/// The nodes of an account by name.
pub type ImportedNodes = BTreeMap<String, ImportedNode>;

/// A stored state whose entries an import merges one by one, because both servers can have
/// changed it.
pub trait Entries: Default + DeserializeOwned {
    /// The field of [`FEATURES`] with the state.
    const FIELD: &'static str;

    /// The identity of an entry. An entry sorts after those that it needs.
    type Key: Ord + Serialize;

    /// Each entry, with a text that changes when a user changes the entry.
    fn entries(&self) -> BTreeMap<Self::Key, String>;

    /// The name of an entry in a report. It has no secret.
    fn describe(key: &Self::Key) -> String;

    /// Adds or replaces an entry with that of `source`.
    ///
    /// # Errors
    /// See [`EntryError`]. The state is unchanged.
    fn insert(&mut self, key: &Self::Key, source: &Self) -> Result<(), EntryError>;

    /// Removes an entry.
    ///
    /// # Errors
    /// See [`EntryError`]. The state is unchanged.
    fn remove(&mut self, key: &Self::Key) -> Result<(), EntryError>;

    /// The writes that store the state and its indexes. A state without entries has none.
    fn writes(&self, owner: &BareJid, options: &Options) -> Vec<Write>;
}

/// Why an entry cannot change.
#[derive(Debug, PartialEq, Eq)]
pub enum EntryError {
    /// Another entry needs this one, or this one needs another.
    Dependency,
    /// The state is full. The text names the limit.
    Limit(String),
}

/// The write of the state of a feature.
pub(crate) fn state_write<S: State>(owner: &BareJid, state: &S) -> Write {
    FEATURES.with(Codec::JSON).set(owner, S::NAME, state)
}

/// The write of a block list (XEP-0191).
pub fn block_list(account: &BareJid, addresses: Vec<Jid>) -> Write {
    let mut blocked = Blocked::default();
    blocked.apply(Change::Block(addresses));
    state_write(account, &blocked)
}

/// The write of the last logout (XEP-0012), which has happened at `seconds` since 1970.
pub fn last_logout(account: &BareJid, seconds: u64, status: String) -> Write {
    state_write(account, &LastLogout::imported(seconds, status))
}

/// The write of archive preferences (XEP-0441).
pub fn preferences(
    account: &BareJid,
    default: Option<Preference>,
    always: Vec<Jid>,
    never: Vec<Jid>,
) -> Write {
    state_write(
        account,
        &Preferences {
            default,
            always,
            never,
        },
    )
}

/// The name and the write of an element of private XML (XEP-0049). `None`: the element is
/// for [`bookmarks()`].
pub fn private_xml(account: &BareJid, element: &Element) -> Option<(String, Write)> {
    let field = (!bookmarks::is_storage(element)).then(|| private::field(element))?;
    Some((field.clone(), PRIVATE.set(account, &field, element)))
}

fn newest<'a>(nodes: &'a ImportedNodes, name: &str) -> Option<&'a Element> {
    nodes.get(name)?.items.last()?.payload.as_ref()
}

/// Adds an item. `config` applies only if the node does not exist.
fn publish(nodes: &mut ImportedNodes, name: &str, config: Config, id: &str, payload: Element) {
    let node = nodes
        .entry(name.to_owned())
        .or_insert_with(|| ImportedNode {
            config,
            ..Default::default()
        });
    let at = node.items.last().map_or(0, |item| item.at);
    node.items.retain(|item| item.id != id);
    node.items.push(ImportedItem {
        id: id.to_owned(),
        at,
        by: None,
        payload: Some(payload),
    });
}

/// Adds the bookmarks of older clients to the node of XEP-0402. Returns the write of their element.
pub fn bookmarks(
    account: &BareJid,
    stored: Option<Element>,
    nodes: &mut ImportedNodes,
) -> Option<Write> {
    let published = newest(nodes, ns::STORAGE_BOOKMARKS)
        .filter(|it| bookmarks::is_storage(it))
        .cloned();
    nodes.remove(ns::STORAGE_BOOKMARKS);
    let elements: Vec<_> = stored.into_iter().chain(published).collect();
    let mut seen = BTreeSet::new();
    let is_new = |child: &&Element| {
        seen.insert(
            bookmarks::room_of(child).map_or_else(|| to_xml(child), |room| room.as_str().into()),
        )
    };
    let children = elements
        .iter()
        .flat_map(Element::children)
        .filter(is_new)
        .cloned();
    let storage = with_children(elements.first()?, children);
    for (room, bookmark) in storage
        .children()
        .filter_map(|child| Some((bookmarks::room_of(child)?, child)))
    {
        let items = nodes.get(ns::BOOKMARKS).map_or(&[][..], |node| &node.items);
        let is_known = items
            .iter()
            .any(|item| Jid::new(&item.id).is_ok_and(|id| id == room));
        if !is_known && items.len() < ITEMS_MAX && is_name(room.as_str()) {
            let converted = bookmarks::convert(bookmark, ns::BOOKMARKS, None);
            publish(
                nodes,
                ns::BOOKMARKS,
                Config::default(),
                room.as_str(),
                converted,
            );
        }
    }
    storage
        .children()
        .next()
        .map(|_| bookmarks::document(account, &storage))
}

/// Publishes the parts of a vCard that the nodes lack. Returns the writes of its document and of
/// the entry for searches.
pub fn profile(
    account: &BareJid,
    card: Option<&Element>,
    nodes: &mut ImportedNodes,
    options: &Options,
) -> Vec<Write> {
    let open = || Config {
        access: Access::Open,
        ..Config::default()
    };
    let picture = card.and_then(|card| card.children().find_map(Picture::of));
    if let Some(picture) = picture.filter(|_| newest(nodes, ns::AVATAR_METADATA).is_none()) {
        let other = nodes
            .get(ns::AVATAR_DATA)
            .or(nodes.get(ns::AVATAR_METADATA))
            .map(|node| &node.config);
        let config = other.map_or_else(open, |it| Config {
            access: it.access,
            groups: it.groups.clone(),
            ..open()
        });
        for edit in picture.publications() {
            for (id, payload) in edit
                .published
                .into_iter()
                .filter_map(|(id, payload)| Some((id, payload?)))
            {
                publish(nodes, &edit.node, config.clone(), &id, payload);
            }
        }
    }
    let text = card.map(vcard::without_picture);
    if let Some(text) = text
        .as_ref()
        .filter(|_| newest(nodes, ns::VCARD4_NODE).is_none())
    {
        let converted = vcard4::merge(&el("vcard", ns::VCARD4), text);
        match converted.children().next() {
            Some(_) => publish(nodes, ns::VCARD4_NODE, open(), "current", converted),
            // An empty node would hide the fields that only the vCard has.
            None => drop(nodes.remove(ns::VCARD4_NODE)),
        }
    }
    let is_public = nodes
        .get(ns::VCARD4_NODE)
        .is_some_and(|node| node.config.access == Access::Open);
    let public = newest(nodes, ns::VCARD4_NODE).filter(|_| is_public);
    let public = public.map(|published| vcard4::merge(&vcard::empty(), published));
    let listed =
        public.and_then(|public| user_search::search_entry_write(account, &public, options));
    let document = text.map(|text| VCARD.put(account, &text));
    document
        .into_iter()
        .chain(listed.filter(|write| matches!(write, Write::SetField(..))))
        .collect()
}
