//! Affiliations and roles (XEP-0045 §5). A user keeps an affiliation; an occupant has a
//! role until it leaves.
//!
//! A user can also be a member without an entry in the room, because a [shared
//! group](crate::groups) grants the room to its members (`shared_groups.rs`).

use jid::nickname::Nickname;
use jid::{BareJid, Jid};
use serde::{Deserialize, Serialize};

use super::Room;
use super::config::Config;
use super::nick_index::comparable;
use super::occupants::Occupant;
use crate::entities::machine::Env;
use crate::model::authorization::Requester;

/// The lasting relation of a user to a room, in rising order (XEP-0045 §5.2).
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs)]
pub enum Affiliation {
    Outcast,
    #[default]
    None,
    Member,
    Admin,
    Owner,
}

/// The permissions of an occupant, in rising order (XEP-0045 §5.1).
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs)]
pub enum Role {
    #[default]
    None,
    Visitor,
    Participant,
    Moderator,
}

/// The affiliation of one user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The affiliation.
    pub affiliation: Affiliation,
    /// The nickname that is reserved for the user (XEP-0045 §9.3).
    #[serde(deserialize_with = "Option::deserialize")]
    pub nick: Option<String>,
    /// The reason for the affiliation.
    pub reason: Option<String>,
    /// The user became a member by registering a nickname (XEP-0045 §7.10). This membership ends
    /// when the room is restricted.
    #[serde(default)]
    pub self_registered: bool,
    /// The user who has granted the membership. `None`: the API or an import has.
    #[serde(default)]
    pub granted_by: Option<BareJid>,
}

impl Affiliation {
    const ALL: [Self; 5] = [
        Self::Outcast,
        Self::None,
        Self::Member,
        Self::Admin,
        Self::Owner,
    ];

    /// The value of the attribute.
    pub fn name(self) -> &'static str {
        match self {
            Self::Outcast => "outcast",
            Self::None => "none",
            Self::Member => "member",
            Self::Admin => "admin",
            Self::Owner => "owner",
        }
    }

    /// Reads the value of the attribute.
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|affiliation| affiliation.name() == name)
    }

    /// The role that a user gets on entering (XEP-0045 §5.1.2).
    pub(super) fn default_role(self, config: &Config) -> Role {
        match self {
            Self::Outcast => Role::None,
            Self::None if config.moderated => Role::Visitor,
            Self::None | Self::Member => Role::Participant,
            Self::Admin | Self::Owner => Role::Moderator,
        }
    }
}

impl Role {
    const ALL: [Self; 4] = [
        Self::None,
        Self::Visitor,
        Self::Participant,
        Self::Moderator,
    ];

    /// The roles that occupants can have.
    pub(super) const OF_OCCUPANTS: [Self; 3] = [Self::Visitor, Self::Participant, Self::Moderator];

    /// The value of the attribute.
    pub fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Visitor => "visitor",
            Self::Participant => "participant",
            Self::Moderator => "moderator",
        }
    }

    pub(super) fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|role| role.name() == name)
    }

    /// The role of an occupant after a change of its affiliation (XEP-0045 §5.1.3, the note). The
    /// occupant gains what the new affiliation implies. A moderator by affiliation loses that role
    /// with the affiliation.
    pub(super) fn after(self, old: Affiliation, new: Affiliation, config: &Config) -> Self {
        match (old, new) {
            (_, Affiliation::Outcast) => Self::None,
            (_, Affiliation::Admin | Affiliation::Owner) => Self::Moderator,
            (Affiliation::Admin | Affiliation::Owner, _) => new.default_role(config),
            (_, Affiliation::Member) => self.max(Self::Participant),
            (_, Affiliation::None) => self,
        }
    }
}

impl Room {
    /// The affiliation of the sender of a stanza. Administrators of the domain own all its rooms.
    pub fn affiliation(&self, user: &Requester, env: &Env<'_>) -> Affiliation {
        if self.is_service_admin(user, env) {
            Affiliation::Owner
        } else {
            self.own_affiliation(user)
        }
    }

    /// The affiliation that an occupant must have. All its clients share one affiliation, but
    /// only some may have logged in with a credential that has administrative rights. The
    /// lowest result counts.
    pub(super) fn occupant_affiliation(&self, occupant: &Occupant, env: &Env<'_>) -> Affiliation {
        let all = occupant
            .sessions
            .iter()
            .map(|session| self.affiliation(&Requester::of(&session.jid), env));
        all.min().unwrap_or_default()
    }

    /// The affiliation of an account without its administrative roles.
    pub(crate) fn own_affiliation(&self, user: &BareJid) -> Affiliation {
        // An entry that the user made by registering is considered last, so that it cannot override
        // a ban of the user's domain.
        let own = self.affiliations.get(user);
        if let Some(entry) = own.filter(|entry| !entry.self_registered) {
            return entry.affiliation;
        }

        if self.affiliations.bans_domain_of(user) {
            Affiliation::Outcast
        } else if self.granted.includes(user) {
            Affiliation::Member
        } else {
            own.map_or(Affiliation::None, |entry| entry.affiliation)
        }
    }

    /// Who has made this user a member: another user, or the room's domain if the API or an import
    /// has. Returns `None` for a member of a shared group, and if the user or the user's own
    /// domain has done it.
    ///
    /// Notifications and unread counts name this inviter to the member.
    pub fn inviter_of(&self, member: &BareJid, env: &Env<'_>) -> Option<BareJid> {
        match self
            .affiliations
            .get(member)
            .filter(|_| !self.granted.includes(member))?
            .granted_by
            .as_ref()
        {
            Some(inviter) => (inviter != member).then(|| inviter.clone()),
            None => self.operator_for(member, env),
        }
    }

    /// The served domain to which the room belongs, unless it is the user's own.
    pub(super) fn operator_for(&self, user: &BareJid, env: &Env<'_>) -> Option<BareJid> {
        let domain = env.options.conference(self.address.domain().as_str())?;
        (domain.name != user.domain().as_str()).then(|| BareJid::stored(&domain.name).ok())?
    }

    /// The address of a member who is not in the room, found by address or registered nickname.
    ///
    /// The feature for mentions uses it to notify such a member.
    pub fn absent_member(&self, name: &str) -> Option<BareJid> {
        let jid = Jid::new(name).ok()?;
        let user = match jid.resource() {
            Some(nick) if jid.to_bare() == self.address => self
                .affiliations
                .reserved_for(&comparable(nick.as_str()))
                .first()?
                .clone(),
            _ => jid.into_bare(),
        };

        // `listed_affiliation` is the user's entry, or membership through a shared group.
        // Administrative roles do not count.
        let is_member = self.listed_affiliation(&user) >= Affiliation::Member;
        (is_member && self.occupants.of_user(&user).next().is_none()).then_some(user)
    }

    /// Whether a user administers the domain that this room belongs to, or is the server itself.
    pub(super) fn is_service_admin(&self, user: &Requester, env: &Env<'_>) -> bool {
        env.options
            .administers(user, self.address.domain().as_str())
            || env.options.is_host_address(user)
    }

    /// Whether the nickname is reserved for another user. A registration reserves a nickname, and
    /// so does the room for members and bots of the API (`keepers_of`). Otherwise the user names of
    /// the members of shared groups can be reserved.
    pub(super) fn is_reserved(&self, nick: &Nickname, user: &BareJid) -> bool {
        let mut holders = self
            .affiliations
            .reserved_for(nick)
            .iter()
            .chain(self.keepers_of(nick))
            .chain(self.subscribers_named(nick))
            .peekable();
        match holders.peek() {
            Some(_) => holders.any(|other| other != user),
            None => self.granted.is_name_of_other_member(nick, user),
        }
    }
}
