//! The rights that an account, a room, a node of a service or a domain had at its removal. A backup
//! is older, so a restore compares the two.
//!
//! The record has keyed digests. It confirms a right that a backup names, and shows no name.
//! It also has the [`Remains`] of the archive.

use std::collections::BTreeSet;

use jid::{BareJid, Jid};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::entities::hooks::{FEATURES, State};
use crate::entities::pubsub::{Node, Nodes};
use crate::entities::room::affiliations::Affiliation;
use crate::entities::session::Item;
use crate::entities::session::roster::ROSTER;
use crate::model::archive::{ARCHIVE, Remains, RemainsScan};
use crate::model::options::Options;
use crate::model::rules::Rule;
use crate::model::sasl::Hash;
use crate::store::{Select, Store, StoreError, Write, table};

table! {
    /// The rights at each removal, by a digest of its [`Identity`].
    pub ENDED_RIGHTS: Document<EndedRights> = "ended-rights", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Fail, flags: [Access];
}

/// The name of the state with the block list of an account.
pub const BLOCKS: &str = "blocking";

/// A right or a restriction. Stored digests depend on its JSON.
#[derive(Clone, Copy, Debug, Serialize)]
pub enum Right<'a> {
    /// The first account sees the presence of the second.
    Presence(&'a BareJid, &'a BareJid),
    /// An address is in the block list.
    Block(&'a str),
    /// An affiliation with the room, or a ban.
    Affiliation(&'a BareJid, Affiliation),
    /// A node has this [`access`].
    Access(&'a str, &'a str),
    /// A user has the affiliation of this name with a node.
    NodeMember(&'a str, &'a BareJid, &'a str),
    /// An address has subscribed to a node.
    Subscriber(&'a str, &'a Jid),
    /// A setting of the room or the domain has this value.
    Setting(&'a str, &'a Value),
    /// The message with this id is the subject of the room.
    Subject(u64),
    /// A user has one of the [`State::grants`] of a feature.
    Grant(&'a BareJid, &'a str),
    /// The domain is not suspended.
    Active,
    /// An account administers the domain.
    Administrator(&'a BareJid),
    /// The domain has a rule that can stop stanzas.
    Rule(&'a Rule),
    /// A rule lets stanzas pass, after so many rules that can stop them.
    Exemption(&'a Rule, usize),
    /// The group with this id gives a right.
    Group(&'a str, GroupRight<'a>),
}

impl Right<'_> {
    /// Whether its absence would permit more.
    pub fn is_restriction(self) -> bool {
        matches!(
            self,
            Self::Block(_) | Self::Affiliation(_, Affiliation::Outcast) | Self::Rule(_)
        )
    }
}

/// A right that a group gives.
#[derive(Clone, Copy, Debug, Serialize)]
pub enum GroupRight<'a> {
    /// An account is a member.
    Member(&'a str),
    /// The members are each other's contacts.
    Contacts,
    /// The members of another group are contacts.
    Sees(&'a str),
    /// The members belong to a room.
    Room(&'a BareJid),
    /// The members administer the domain.
    Administration,
}

/// The part of a node that decides about users without an affiliation, including its bans.
pub fn access(node: &Node) -> String {
    let config = &node.config;
    let members = node.members.iter();
    let banned = members.filter(|(_, it)| it.name() == Affiliation::Outcast.name());
    let banned = Vec::from_iter(banned.map(|(user, _)| user.as_str()));

    serde_json::json!([config.access, config.groups, config.publishers, banned]).to_string()
}

/// The digests of one removal.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndedRights {
    digests: BTreeSet<u64>,
    /// The number of [restrictions](Right::is_restriction) among them.
    pub restrictions: usize,
    /// The state of the archive of an account or a room.
    #[serde(default)]
    pub archive: Remains,
}

impl EndedRights {
    /// Whether this right was in force at the removal.
    pub fn has(&self, identity: &Identity, right: Right<'_>) -> bool {
        self.digests.contains(&identity.digest(&right))
    }

    /// Records a right.
    pub fn add(&mut self, identity: &Identity, right: Right<'_>) {
        self.digests.insert(identity.digest(&right));
        self.restrictions += usize::from(right.is_restriction());
    }
}

/// The key of the digests of one holder of an address. The next holder has another one.
pub struct Identity(Vec<u8>);

impl Identity {
    /// An account with this generation.
    pub fn of_account(options: &Options, address: &BareJid, generation: Option<u64>) -> Self {
        Self::new(options, address, &generation.unwrap_or(0).to_string())
    }

    /// A room with this JSON of [`crate::room::KEY_STATE`].
    pub fn of_room(options: &Options, address: &BareJid, key: Option<String>) -> Self {
        Self::new(options, address, &key.unwrap_or_default())
    }

    /// The node at this address of a service. A transfer to another creator changes its identity.
    pub fn of_node(options: &Options, address: &BareJid, node: &Node) -> Self {
        let creator = node.config.creator.as_ref();
        Self::new(options, address, creator.map_or("", |it| it.as_str()))
    }

    /// A domain that was added at this time.
    pub fn of_domain(options: &Options, name: &str, created: u64) -> Self {
        Self::new(options, name, &created.to_string())
    }

    fn new(options: &Options, address: impl std::fmt::Display, holder: &str) -> Self {
        let what = format!("{address} {holder}");
        let key = crate::base::secret::derive(&options.sasl_secret.current(), "ended rights");
        Self(Hash::Sha256.hmac(&key, what.as_bytes()))
    }

    /// The record of its last removal.
    pub fn select(&self) -> Select<Option<EndedRights>> {
        ENDED_RIGHTS.get(self.owner())
    }

    /// The write that removes that record.
    pub fn clear(&self) -> Write {
        ENDED_RIGHTS.clear(self.owner())
    }

    /// The write of that record.
    pub fn write(&self, rights: &EndedRights) -> Write {
        ENDED_RIGHTS.put(self.owner(), rights)
    }

    fn owner(&self) -> String {
        format!("{:016x}", self.digest(&"owner"))
    }

    fn digest(&self, value: &impl Serialize) -> u64 {
        let mac = Hash::Sha256.hmac(&self.0, &serde_json::to_vec(value).unwrap_or_default());
        u64::from_be_bytes(mac.first_chunk().copied().unwrap_or_default())
    }
}

/// The write that records the rights of an account before its removal. A damaged value counts as
/// no right, because it must not prevent the removal.
pub(crate) async fn of_account(
    store: &impl Store,
    address: &BareJid,
    identity: Identity,
) -> Result<Write, StoreError> {
    let roster = ROSTER.table.map().all(address).read(store).await?;
    let states = FEATURES.raw().all(address).read(store).await?;
    let mut rights = EndedRights::default();

    for (contact, json) in roster {
        let item = serde_json::from_slice::<Item>(&json).unwrap_or_default();
        let Ok(contact) = BareJid::stored(&contact) else {
            continue;
        };
        if item.to {
            rights.add(&identity, Right::Presence(address, &contact));
        }
        if item.from || item.approved {
            rights.add(&identity, Right::Presence(&contact, address));
        }
    }

    // A command without a node has not registered the types of the states.
    let mut node_fields = vec![];
    for (field, json) in &states {
        if field == BLOCKS {
            for blocked in serde_json::from_slice::<Vec<String>>(json).unwrap_or_default() {
                rights.add(&identity, Right::Block(&blocked));
            }
        } else if let Some((Nodes::NAME, field)) = field.split_once('\n') {
            node_fields.push((field, str::from_utf8(json).unwrap_or_default()));
        }
    }

    let nodes = Nodes::from_fields(&node_fields).unwrap_or_default();
    for (name, node) in nodes.iter() {
        add_node(&mut rights, &identity, name, node);
    }

    let mut scan = RemainsScan::default();
    while let Some(page) = scan.next_page(ARCHIVE, address) {
        scan.add(&page.read(store).await?);
    }
    rights.archive = scan.remains;
    Ok(identity.write(&rights))
}

/// The write that records the rights of a node of a service before its deletion.
pub(crate) fn of_node(options: &Options, address: &BareJid, name: &str, node: &Node) -> Write {
    let identity = Identity::of_node(options, address, node);
    let mut rights = EndedRights::default();

    add_node(&mut rights, &identity, name, node);
    identity.write(&rights)
}

fn add_node(rights: &mut EndedRights, identity: &Identity, name: &str, node: &Node) {
    rights.add(identity, Right::Access(name, &access(node)));
    for (user, affiliation) in &node.members {
        rights.add(identity, Right::NodeMember(name, user, affiliation.name()));
    }
    for subscriber in node.subscribers.keys() {
        rights.add(identity, Right::Subscriber(name, subscriber));
    }
}
