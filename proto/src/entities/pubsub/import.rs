//! The stored form of a node that comes from another server.

use jid::BareJid;
use minidom::Element;

use super::index::Entries;
use super::nodes::{Change, Item, LAST_BYTES_MAX, Subscription};
use super::{Access, Config, ITEMS_MAX, Node, Nodes, PUBSUB, content_field, requests};
use crate::Jid;
use crate::base::codecs::to_xml;
use crate::entities::hooks::State;
use crate::form::{Field, Form, FormKind};
use crate::model::accounts::references;
use crate::model::options::Options;
use crate::ns;
use crate::store::Write;

pub use super::nodes::Affiliation;

/// A node with the content of its items, built outside the cluster.
#[derive(Clone, Debug, Default)]
pub struct ImportedNode {
    /// The configuration. A node of a service has a creator.
    pub config: Config,
    /// The affiliations, without that of the account or the creator.
    pub members: Vec<(BareJid, Affiliation)>,
    /// The subscribers.
    pub subscribers: Vec<Jid>,
    /// The items, oldest first. Their ids differ.
    pub items: Vec<ImportedItem>,
}

/// An item with its content.
#[derive(Clone, Debug, Default)]
pub struct ImportedItem {
    /// The id.
    pub id: String,
    /// When it was published, in milliseconds since 1970.
    pub at: u64,
    /// The publisher, if it was not the account itself.
    pub by: Option<BareJid>,
    /// The payload.
    pub payload: Option<Element>,
}

/// Whether a node or an item can have this name.
pub fn is_name(name: &str) -> bool {
    !name.is_empty() && requests::is_permitted_name(name)
}

impl ImportedNode {
    /// Applies the fields of a configuration form, and returns the names of those that were
    /// refused. Without a usable access model, only affiliated users have access.
    pub fn configure(&mut self, fields: impl Iterator<Item = Field>) -> Vec<String> {
        self.config.access = Access::Whitelist;
        let mut refused = vec![];
        for field in fields {
            let name = field.var.clone();
            match self
                .config
                .clone()
                .with(&Form::new(FormKind::Submit, ns::PUBSUB_CONFIG).field(field))
            {
                Ok(config) => self.config = config,
                Err(_) => refused.push(name),
            }
        }
        // Here a node without groups admits all contacts. On other servers it admits none.
        if self.config.access == Access::Roster && self.config.groups.is_empty() {
            self.config.access = Access::Whitelist;
        }
        refused
    }

    /// The writes of the node with all its indexes. `owner` is the account, or
    /// [`super::PubsubNode::address_of`].
    pub fn writes(&self, owner: &BareJid, name: &str, options: &Options) -> Vec<Write> {
        let mut config = self.config.clone().for_node(name);
        config.items_max = config.items_max.max(self.items.len()).min(ITEMS_MAX);
        config.persist |= !self.items.is_empty();
        let keeps_last = Node {
            config: config.clone(),
            ..Node::default()
        }
        .keeps_last(name);
        let subscribed = |jid: &Jid| (jid.clone(), Some(Subscription::Subscribed));
        let mut change = Change {
            node: name.to_owned(),
            config: Some(config),
            members: self
                .members
                .iter()
                .map(|(jid, affiliation)| (jid.clone(), Some(*affiliation)))
                .collect(),
            subscribers: self.subscribers.iter().map(subscribed).collect(),
            ..Change::default()
        };
        let mut writes = vec![];
        for ImportedItem {
            id,
            at,
            by,
            payload,
        } in &self.items
        {
            let bytes = payload.as_ref().map(to_xml).unwrap_or_default();
            let at = change
                .added
                .last()
                .map_or(*at, |before| (before.at + 1).max(*at));
            change.added.push(Item {
                id: id.clone(),
                bytes: bytes.len(),
                at,
                date: None,
                by: by.clone(),
                groups: None,
            });
            let is_kept = keeps_last && bytes.len() <= LAST_BYTES_MAX;
            change.last = is_kept.then(|| String::from_utf8_lossy(&bytes).into_owned());
            writes.push(PUBSUB.raw().set(owner, &content_field(name, id), &bytes));
        }
        writes.extend(
            change
                .writes(owner)
                .into_iter()
                .filter(|write| matches!(write, Write::SetField(..))),
        );
        if self.config.creator.is_some() {
            let mut nodes = Nodes::default();
            nodes.apply(change);
            writes.extend(
                Entries::all(owner, Some(&nodes), options).writes(owner, Entries::default()),
            );
            return writes;
        }
        let members = self.members.iter().map(|(jid, _)| jid.clone());
        let publishers = self.items.iter().filter_map(|item| item.by.clone());
        let named = members
            .chain(self.subscribers.iter().map(Jid::to_bare))
            .chain(publishers);
        let local = named.filter(|user| user != owner && references::is_local(user, options));
        writes.extend(
            local.map(|user| references::write(&user, owner, &format!("node {name}"), true)),
        );
        writes
    }
}
