//! The records of an address that decide what others may do, and their descriptions for a report.
//!
//! A right that an existing address lacks can have been taken away on purpose. So rights return
//! only together with their address.

use std::collections::{BTreeMap, BTreeSet};

use jid::BareJid;
use muster_proto::ended_rights::BLOCKS;
use muster_proto::hooks::States;
use muster_proto::pubsub::{self, Access, Node};
use muster_proto::room::affiliations::{Affiliation, Entry};
use muster_proto::room::restore::SavedRoom;
use muster_proto::session::Item;

use super::holders::decode_states;
use super::saved::Row;

/// The records of one address that give rights.
#[derive(Default)]
pub(super) struct Rights {
    pub(super) roster: Vec<(BareJid, Item)>,
    /// The items of the account in the rosters of others.
    pub(super) contacts: Vec<(BareJid, Item)>,
    pub(super) affiliations: Vec<(BareJid, Entry)>,
    /// The stored states, without those of nodes.
    pub(super) state_rows: Vec<Row>,
    /// The same as states.
    pub(super) states: States,
    pub(super) nodes: Vec<(String, Node)>,
    /// The document of a room that does not exist.
    pub(super) room: Option<SavedRoom>,
}

/// One right, in words.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Description {
    pub(super) text: String,
    /// The account that must still exist. A ban or a block has none, because it stays with a name.
    pub(super) holder: Option<BareJid>,
    /// The command that grants the right.
    pub(super) command: Option<String>,
}

/// The account that a field of a state is named after, such as the member with some nicknames.
pub(super) fn account_of_field(field: &str) -> Option<BareJid> {
    BareJid::stored(field.split_once('\n')?.1).ok()
}

/// Whether the account and the contact see each other's presence, or will after an approval.
fn directions(item: &Item) -> (bool, bool) {
    (item.to || item.ask, item.from || item.approved)
}

/// Leaves a node only to its owner and its members.
pub(super) fn close(node: &mut Node) {
    node.subscribers.clear();
    node.silent.clear();
    node.config.access = Access::Whitelist;
    node.config.groups.clear();
    node.config.publishers = pubsub::Config::default().publishers;
}

impl Rights {
    /// Replaces a state. One that is stored in several fields keeps those that the JSON has as
    /// members.
    pub(super) fn set_state(&mut self, address: &BareJid, name: &str, json: String) {
        let rows = &mut self.state_rows;
        let prefix = format!("{name}\n");
        if rows.iter().any(|row| row.field.starts_with(&prefix)) {
            let members: serde_json::Value = serde_json::from_str(&json).unwrap_or_default();
            rows.retain(|row| {
                let member = row.field.strip_prefix(&prefix);
                member.is_none_or(|member| members.get(member).is_some())
            });
        } else {
            rows.retain(|row| row.field != name);
            rows.push(Row {
                field: name.to_owned(),
                id: 0,
                value: json.into_bytes(),
            });
        }

        let fields = rows.iter().map(|it| (it.field.clone(), it.value.clone()));
        self.states = decode_states(address, fields.collect()).unwrap_or_default();
    }

    /// The names that get a right. A ban is none.
    pub(super) fn names(&self) -> BTreeSet<BareJid> {
        let contacts = self
            .roster
            .iter()
            .chain(&self.contacts)
            .map(|(contact, _)| contact.clone());
        let affiliated = self
            .affiliations
            .iter()
            .filter(|(_, it)| it.affiliation != Affiliation::Outcast);

        contacts
            .chain(affiliated.map(|(user, _)| user.clone()))
            .chain(
                self.state_rows
                    .iter()
                    .filter_map(|row| account_of_field(&row.field)),
            )
            .chain(self.states.references().map(|(account, _)| account))
            .chain(
                self.nodes
                    .iter()
                    .flat_map(|(_, node)| pubsub::restore::users(node)),
            )
            .collect()
    }

    /// Describes each right of this address.
    pub(super) fn describe(&self, address: &BareJid) -> BTreeSet<Description> {
        let mut all = BTreeSet::new();
        let mut add = |text, holder: Option<&BareJid>, command| {
            all.insert(Description {
                text,
                holder: holder.cloned(),
                command,
            });
        };

        for (contact, item) in &self.roster {
            let subscription = match directions(item) {
                (true, true) => "both",
                (true, false) => "to",
                (false, true) => "from",
                (false, false) => "none",
            };
            let names = muster_shell::operands(&[address.as_str(), contact.as_str()]);
            let option = format!("--subscription {subscription}");
            let text = format!("{contact} as a contact with the subscription {subscription}");
            add(
                text,
                Some(contact),
                Some(format!("muster contact set {option} {names}")),
            );
        }
        for (user, entry) in &self.affiliations {
            let name = entry.affiliation.name();
            let words = muster_shell::operands(&[address.as_str(), user.as_str(), name]);
            let holder = (entry.affiliation != Affiliation::Outcast).then_some(user);
            add(
                format!("{user} as {name}"),
                holder,
                Some(format!("muster room set-affiliation {words}")),
            );
        }

        let blocks = self.states.json(BLOCKS).unwrap_or_default();
        for blocked in serde_json::from_str::<Vec<String>>(&blocks).unwrap_or_default() {
            let names = muster_shell::operands(&[address.as_str(), &blocked]);
            add(
                format!("the block of {blocked}"),
                None,
                Some(format!("muster contact block {names}")),
            );
        }
        for (user, text) in self.states.grants() {
            add(format!("{text} of {user}"), Some(&user), None);
        }

        if let Some(room) = &self.room {
            let command = |words: &str| {
                let room = muster_shell::operands(&[address.as_str()]);
                Some(format!("muster room set {room} {words}"))
            };
            if !room.has_password() {
                let text = "entry without a password".to_owned();
                add(text, None, command("passwordprotectedroom=0"));
            }
            let settings = room.access_settings(&self.states);
            for setting in settings.iter().filter(|it| it.is_open()) {
                let words = setting.values().map(|it| format!("{}={it}", setting.name));
                let words = Vec::from_iter(words).join(" ");
                add(format!("the setting {words}"), None, command(&words));
            }
        }

        for (name, node) in &self.nodes {
            if node.config.access != Access::Whitelist {
                let model = serde_json::json!(node.config.access);
                add(
                    format!("the access model {model} of the node {name:?}"),
                    None,
                    None,
                );
            }
            if let Some(user) = node
                .config
                .creator
                .as_ref()
                .filter(|it| it.node().is_some())
            {
                add(
                    format!("{user} as owner of the node {name:?}"),
                    Some(user),
                    None,
                );
            }
            for (user, affiliation) in &node.members {
                let kind = affiliation.name();
                let holder = (kind != Affiliation::Outcast.name()).then_some(user);
                add(
                    format!("{user} as {kind} of the node {name:?}"),
                    holder,
                    None,
                );
            }
            for subscriber in node.subscribers.keys() {
                let text = format!("{subscriber} as subscriber of the node {name:?}");
                add(text, Some(&subscriber.to_bare()), None);
            }
        }
        all
    }

    /// Splits the saved records of an existing address into its content and the rights that it
    /// lacks. Only its owner can read a node that returns.
    pub(super) fn split(
        mut self,
        address: &BareJid,
        present: &Self,
    ) -> (Self, BTreeSet<Description>) {
        let items = BTreeMap::from_iter(
            present
                .roster
                .iter()
                .map(|(name, item)| (name, directions(item))),
        );
        self.roster.retain(|(contact, saved)| {
            let (to, from) = directions(saved);
            items
                .get(contact)
                .is_none_or(|now| to && !now.0 || from && !now.1)
        });
        let lacking = &self.describe(address) - &present.describe(address);

        // A present node keeps its own configuration.
        for (_, node) in &mut self.nodes {
            node.members.clear();
            close(node);
        }
        let content = Self {
            nodes: self.nodes,
            ..Self::default()
        };
        (content, lacking)
    }
}
