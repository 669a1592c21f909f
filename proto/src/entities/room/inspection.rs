//! The details of a room for administrators. They cross the links between nodes of different
//! versions as JSON. So a member keeps its name, and a new member needs a default.

use jid::BareJid;
use serde::{Deserialize, Serialize};

use super::affiliations::Affiliation;
use super::{Occupant, Room};

/// The state of a room.
#[derive(Debug, Serialize, Deserialize)]
pub struct RoomDetails {
    /// The address of the room.
    pub jid: BareJid,
    /// The name that clients show.
    pub name: String,
    /// The description in the configuration.
    pub description: String,
    /// The text of the subject.
    pub subject: Option<String>,
    /// Whether the room stays when it is empty.
    pub persistent: bool,
    /// Whether everybody can find the room.
    pub public: bool,
    /// The users who need no invitation if the room is not public: `domain`, `unlisted` or `anyone`.
    #[serde(default = "any_reach")]
    pub reach: String,
    /// Whether only members can join.
    pub members_only: bool,
    /// Whether only occupants with voice can write.
    pub moderated: bool,
    /// Whether the room has a password.
    pub password: bool,
    /// Whether only moderators see the addresses of occupants.
    pub anonymous: bool,
    /// The users with the affiliation `owner`.
    pub owners: Vec<BareJid>,
    /// The users with the affiliation `admin`.
    pub admins: Vec<BareJid>,
    /// The number of members, including those through a shared group.
    pub members: u64,
    /// The number of outcasts.
    pub banned: u64,
    /// The users in the room.
    pub occupants: Vec<OccupantDetails>,
}

/// The reach of a room on a node of version 0.1.0, which names no reach and admits anyone.
pub fn any_reach() -> String {
    "anyone".to_owned()
}

/// An occupant of a room.
#[derive(Debug, Serialize, Deserialize)]
pub struct OccupantDetails {
    /// The nickname.
    pub nick: String,
    /// The real address of the user.
    pub jid: BareJid,
    /// The name of the role in XEP-0045.
    pub role: String,
    /// The name of the affiliation in XEP-0045.
    pub affiliation: String,
    /// The number of clients that have joined with this nickname.
    pub clients: u64,
}

impl Room {
    /// The details of the room.
    pub fn inspect(&self) -> RoomDetails {
        let occupant = |occupant: &Occupant| OccupantDetails {
            nick: occupant.nick().to_string(),
            jid: occupant.user.clone(),
            role: occupant.role.name().to_owned(),
            affiliation: occupant.affiliation.name().to_owned(),
            clients: occupant.sessions.len() as u64,
        };
        let people = |affiliation| self.affiliations.users_with(affiliation);
        let subject = self.subject.message.as_ref();

        RoomDetails {
            jid: self.address.clone(),
            name: self.config.name.clone(),
            description: self.config.description.clone(),
            subject: subject.and_then(|message| message.child_text("subject")),
            persistent: self.config.persistent,
            public: self.config.public,
            reach: self.reach().name().to_owned(),
            members_only: self.config.members_only,
            moderated: self.config.moderated,
            password: self.config.password.is_some(),
            anonymous: self.config.is_anonymous(),
            owners: people(Affiliation::Owner).cloned().collect(),
            admins: people(Affiliation::Admin).cloned().collect(),
            // `granted_members` are the users who are members only through a shared group.
            members: (people(Affiliation::Member).count() + self.granted_members().len()) as u64,
            banned: people(Affiliation::Outcast).count() as u64,
            occupants: self.occupants.iter().map(occupant).collect(),
        }
    }
}
