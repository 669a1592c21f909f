//! The occupants of a room by nickname, each with its sessions (XEP-0045 §7.2.8).

use std::collections::{BTreeMap, BTreeSet};

use jid::nickname::Nickname;
use jid::{BareJid, FullJid, Jid};
use serde::{Deserialize, Serialize};

use super::affiliations::{Affiliation, Role};
use super::nick_index::NickIndex;
use crate::stanza::Stanza;

/// All occupants.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Occupants {
    by_nick: BTreeMap<String, Occupant>,
    nicks: BTreeMap<FullJid, String>,
    #[serde(skip)]
    names: NickIndex,
}

/// An occupant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Occupant {
    /// The occupant JID, `room@service/nick`.
    pub jid: FullJid,
    /// The user.
    pub user: BareJid,
    /// The affiliation of the user.
    pub affiliation: Affiliation,
    /// The role.
    pub role: Role,
    /// The connections. The last one's presence is shown. Never empty.
    pub sessions: Vec<OccupantSession>,
}

/// One client of an occupant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OccupantSession {
    /// The real full JID.
    pub jid: FullJid,
    /// The presence, without elements that only the room can add.
    pub presence: Stanza,
}

impl Occupant {
    /// The nickname.
    pub fn nick(&self) -> &str {
        self.jid.resource().as_str()
    }

    /// The connection whose presence is shown.
    pub fn shown(&self) -> &OccupantSession {
        self.sessions.last().expect("an occupant has a session")
    }

    /// The real JIDs of its connections.
    pub fn receivers(&self) -> impl Iterator<Item = Jid> {
        self.sessions.iter().map(|session| session.jid.clone().into())
    }
}

impl Occupants {
    /// The number of occupants.
    pub fn len(&self) -> usize {
        self.by_nick.len()
    }

    /// Whether the room has no occupants.
    pub fn is_empty(&self) -> bool {
        self.by_nick.is_empty()
    }

    /// The number of connections.
    pub fn session_count(&self) -> usize {
        self.nicks.len()
    }

    /// All occupants, ordered by nickname.
    pub fn iter(&self) -> impl Iterator<Item = &Occupant> {
        self.by_nick.values()
    }

    /// The occupant with this nickname.
    pub fn by_nickname(&self, nick: &str) -> Option<&Occupant> {
        self.by_nick.get(nick)
    }

    /// The occupant with this connection.
    pub fn by_session(&self, session: &Jid) -> Option<&Occupant> {
        self.by_nick.get(self.nicks.get(session)?)
    }

    /// All occupants of one user.
    pub fn of_user(&self, user: &BareJid) -> impl Iterator<Item = &Occupant> {
        let nicks: BTreeSet<_> = self.nicks.range::<Jid, _>(user.resources()).map(|(_, nick)| nick).collect();
        nicks.into_iter().filter_map(|nick| self.by_nick.get(nick))
    }

    /// Whether another user has this nickname, or one that looks the same.
    pub(super) fn is_taken(&self, nick: &Nickname, user: &BareJid) -> bool {
        let all = || self.iter().map(|occupant| (occupant.nick(), &occupant.user));
        self.names.users(nick, all).iter().any(|other| other != user)
    }

    /// All connections.
    pub fn receivers(&self) -> Vec<Jid> {
        let mut all = Vec::with_capacity(self.nicks.len());
        all.extend(self.iter().flat_map(Occupant::receivers));
        all
    }

    pub(super) fn add_session(&mut self, new: Occupant) {
        let nick = new.nick().to_owned();
        for session in &new.sessions {
            self.nicks.insert(session.jid.clone(), nick.clone());
        }
        match self.by_nick.get_mut(&nick) {
            Some(occupant) => {
                occupant.sessions.retain(|session| new.sessions.iter().all(|other| other.jid != session.jid));
                occupant.sessions.reserve_exact(new.sessions.len());
                occupant.sessions.extend(new.sessions);
                if new.affiliation < occupant.affiliation {
                    (occupant.affiliation, occupant.role) = (new.affiliation, new.role);
                }
            }
            None => {
                self.names.add(&nick, &new.user);
                self.by_nick.insert(nick, new);
            }
        }
    }

    pub(super) fn remove_session(&mut self, jid: &FullJid) {
        let Some(nick) = self.nicks.remove(jid) else { return };
        let Some(occupant) = self.by_nick.get_mut(&nick) else { return };
        occupant.sessions.retain(|session| session.jid != *jid);
        if occupant.sessions.is_empty() {
            self.names.remove(&nick, &occupant.user);
            self.by_nick.remove(&nick);
        }
    }

    pub(super) fn set_presence(&mut self, jid: &FullJid, presence: &Stanza) {
        let Some(occupant) = self.nicks.get(jid).and_then(|nick| self.by_nick.get_mut(nick)) else { return };
        occupant.sessions.retain(|session| session.jid != *jid);
        occupant.sessions.push(OccupantSession { jid: jid.clone(), presence: presence.clone() });
    }

    pub(super) fn rename(&mut self, nick: &str, jid: &FullJid) {
        let Some(mut occupant) = self.by_nick.remove(nick) else { return };
        occupant.jid = jid.clone();
        let new = occupant.nick().to_owned();
        self.names.remove(nick, &occupant.user);
        self.names.add(&new, &occupant.user);
        for session in &occupant.sessions {
            self.nicks.insert(session.jid.clone(), new.clone());
        }
        self.by_nick.insert(new, occupant);
    }

    pub(super) fn set(&mut self, nick: &str, affiliation: Affiliation, role: Role) {
        if let Some(occupant) = self.by_nick.get_mut(nick) {
            (occupant.affiliation, occupant.role) = (affiliation, role);
        }
    }
}
