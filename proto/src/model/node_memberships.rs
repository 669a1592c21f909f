//! The relations of users to the nodes of publish-subscribe services.

use std::collections::BTreeMap;

use jid::{BareJid, Jid};
use serde::{Deserialize, Serialize};

crate::store::table! {
    /// The nodes of services that name a user, by the addresses of their entities.
    pub PUBSUB_MEMBERSHIPS: Map<BareJid, Membership> = "pubsub-memberships", Codec::JSON,
    owner: Account, removal: Keep, moved: No, readers: None, damaged: Skip
}

/// The relation of a user to a node, in [`PUBSUB_MEMBERSHIPS`]. It is empty if the user has
/// only published items.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Membership {
    pub(crate) affiliation: Affiliation,
    pub(crate) subscriptions: BTreeMap<Jid, Subscription>,
}

/// The affiliation with a node (XEP-0060 §4.1), in rising order of permissions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[allow(missing_docs)]
pub enum Affiliation {
    Outcast,
    #[default]
    None,
    Member,
    PublishOnly,
    Publisher,
    Owner,
}

impl Affiliation {
    const NAMES: [(&'static str, Self); 6] = [
        ("outcast", Self::Outcast),
        ("none", Self::None),
        ("member", Self::Member),
        ("publish-only", Self::PublishOnly),
        ("publisher", Self::Publisher),
        ("owner", Self::Owner),
    ];

    /// The value of the `affiliation` attribute.
    pub fn name(self) -> &'static str {
        Self::NAMES
            .iter()
            .find(|(_, known)| *known == self)
            .map_or("", |(name, _)| name)
    }

    /// Reads the value of the attribute.
    pub fn parse(name: &str) -> Option<Self> {
        Self::NAMES
            .iter()
            .find(|(known, _)| *known == name)
            .map(|(_, affiliation)| *affiliation)
    }
}

/// A requested subscription (XEP-0060 §4.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Subscription {
    /// An owner has to approve it.
    Pending,
    /// The subscriber gets notifications.
    Subscribed,
}
