//! *Shared groups* are lists of users that an administrator defines. Their members are each other's
//! contacts, members of rooms, and holders of a role.
//!
//! The store has each group, its members, and the groups of each account. Operations
//! change them, with or without a cluster. Each node keeps a copy of all groups ([`LiveGroups`]),
//! from which sessions, rooms and [`allows`](crate::options::Options::allows) read.

pub(crate) mod live;
mod member_list;
pub(crate) mod quota;

use std::collections::BTreeSet;
use std::fmt;

use jid::BareJid;
use serde::{Deserialize, Serialize};

pub(crate) use self::live::differing;
pub use self::live::{Affected, LiveGroups};
pub use self::member_list::{MemberList, Patch};
pub use self::quota::GROUP_BYTES;
use crate::store::StoreError;

/// The number of groups in one domain.
pub const GROUPS_MAX: u64 = 50_000;
/// Bytes of the id of a group, of its name, and of the name of a member.
pub const NAME_BYTES_MAX: usize = 255;
/// Bytes of the description of a group.
pub const DESCRIPTION_BYTES_MAX: usize = 2_048;
/// The number of rooms that a group grants, and of further groups that it sees.
pub const LINKS_MAX: usize = 100;

/// The identity of a group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct GroupId {
    /// The hosted domain of the group and of all its members.
    pub domain: String,
    /// Text without control characters that is unique in the domain. Users never see it.
    pub id: String,
}

crate::with_defaults! {
    /// The settings of a group. The default is a group whose members see each other.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    pub struct Group {
        /// The name of the group in the rosters of its members.
        pub name: String,
        /// A text for administrators.
        pub description: String,
        /// The synchronisation with a directory sets the name and the members.
        pub is_from_directory: bool = false,
        /// The members are each other's contacts.
        pub members_see_each_other: bool = true,
        /// The ids of further groups of the domain. Their members and the members of this group are
        /// contacts, in both directions.
        pub sees: BTreeSet<String>,
        /// The rooms in which the members have the affiliation `member`. Each member gets a
        /// bookmark for each room.
        pub rooms: BTreeSet<BareJid>,
        /// The role of the members.
        pub role: Option<Role>,
    }
}

/// An administrative role that a group grants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// Reads the data of the whole cluster, like [`crate::authorization::ClusterRoles::viewers`].
    Viewer,
    /// Administers the domain of the group.
    DomainAdmin,
    /// Administers the nodes and all domains.
    ClusterAdmin,
    /// Has only [`Scope::Support`](crate::authorization::Scope::Support), in the domain of the
    /// group.
    DomainHelpdesk,
    /// Has only [`Scope::Support`](crate::authorization::Scope::Support), in all domains.
    ClusterHelpdesk,
}

/// A member of a group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Member {
    /// The account.
    pub address: BareJid,
    /// The name in the rosters of the other members.
    pub name: Option<String>,
}

/// The reason why an operation on a group failed. The texts are for administrators.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GroupError {
    /// The group does not exist.
    #[error("This group does not exist.")]
    Unknown,
    /// The id or a setting is not valid, or a limit is reached. The text says which.
    #[error("{0}")]
    Invalid(String),
    /// Another operation creates, changes or removes the group.
    #[error("Another change of this group is in progress. Please try again in a minute.")]
    Busy,
    /// The store failed. The operation may have taken effect, and can be repeated.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl GroupId {
    /// The group with this id in this domain.
    pub fn new(domain: impl Into<String>, id: impl Into<String>) -> Self {
        Self {
            domain: domain.into(),
            id: id.into(),
        }
    }
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.domain, self.id)
    }
}

impl From<BareJid> for Member {
    fn from(address: BareJid) -> Self {
        Self {
            address,
            name: None,
        }
    }
}

impl Group {
    /// A group of this name whose members see each other.
    pub fn named(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            ..Self::default()
        }
    }

    /// Whether an invitation can add a user. Nobody may gain a role by a link, and a directory sets
    /// the members of its groups.
    pub fn takes_invited_users(&self) -> bool {
        self.role.is_none() && !self.is_from_directory
    }
}

/// A valid name or id from any text: without control characters and outer spaces, and cut at
/// [`NAME_BYTES_MAX`].
pub fn clean_name(text: &str) -> String {
    let is_text =
        |letter: &char| !letter.is_control() && !matches!(letter, '\u{fffe}' | '\u{ffff}');
    let text: String = text.chars().filter(is_text).collect();
    let text = text.trim_start();
    let end = (0..=text.len().min(NAME_BYTES_MAX)).rfind(|end| text.is_char_boundary(*end));
    text[..end.unwrap_or_default()].trim_end().to_owned()
}
