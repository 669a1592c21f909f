//! The occupants of a room by nickname, each with its sessions (XEP-0045 §7.2.8).
//!
//! A *session*, or connection, is one client of an occupant. Hidden occupants (`hidden.rs`) have
//! their own map, so that a broadcast of presence does not visit them.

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
    /// The visible occupants.
    by_nick: BTreeMap<String, Occupant>,
    #[serde(default)]
    hidden: BTreeMap<String, Occupant>,
    #[serde(default)]
    totals: Totals,
    nicks: BTreeMap<FullJid, String>,
    #[serde(skip)]
    names: NickIndex,
}

/// Sums over the occupants, so that a join does not visit them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Totals {
    address_bytes: usize,
    presence_bytes: usize,
    hidden_sessions: usize,
    /// The connections of hidden occupants, by their domain.
    hidden_by_domain: BTreeMap<BareJid, usize>,
}

impl Totals {
    fn add(&mut self, occupant: &Occupant) {
        self.update(occupant, usize::saturating_add);
    }

    fn remove(&mut self, occupant: &Occupant) {
        self.update(occupant, usize::saturating_sub);
    }

    /// Adds the sizes of an occupant to the totals, or subtracts them, as `operation` says.
    fn update(&mut self, occupant: &Occupant, operation: fn(usize, usize) -> usize) {
        // An estimate of the bytes in a snapshot, which has the nickname and the real JID twice: in
        // the occupant and in the maps. The limits of the room use these totals.
        let shared =
            occupant.jid.as_str().len() + occupant.user.as_str().len() + 2 * occupant.nick().len();
        let bytes = occupant
            .sessions
            .iter()
            .map(|session| shared + 2 * session.jid.as_str().len())
            .sum();
        self.address_bytes = operation(self.address_bytes, bytes);

        let bytes = occupant
            .sessions
            .iter()
            .map(|session| session.presence.content_bytes())
            .sum();
        self.presence_bytes = operation(self.presence_bytes, bytes);

        if occupant.is_hidden {
            let domain = occupant.user.to_domain();
            let sessions = occupant.sessions.len();
            self.hidden_sessions = operation(self.hidden_sessions, sessions);
            let count = operation(self.hidden_by_domain.remove(&domain).unwrap_or(0), sessions);
            self.hidden_by_domain
                .extend((count > 0).then_some((domain, count)));
        }
    }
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
    /// Whether the occupant exchanges no presence with others, because it has entered
    /// a very large room.
    #[serde(default)]
    pub is_hidden: bool,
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
        self.sessions
            .iter()
            .map(|session| session.jid.clone().into())
    }
}

impl Occupants {
    /// The number of occupants.
    pub fn len(&self) -> usize {
        self.by_nick.len() + self.hidden.len()
    }

    /// Whether the room has no occupants.
    pub fn is_empty(&self) -> bool {
        self.by_nick.is_empty() && self.hidden.is_empty()
    }

    /// The number of connections.
    pub fn session_count(&self) -> usize {
        self.nicks.len()
    }

    /// The number of connections that get the presence of others.
    pub(super) fn visible_session_count(&self) -> usize {
        self.nicks.len().saturating_sub(self.totals.hidden_sessions)
    }

    /// An upper bound for the bytes of all addresses and nicknames in a snapshot.
    pub(super) fn address_bytes(&self) -> usize {
        self.totals.address_bytes
    }

    /// The bytes of the content of all presences.
    pub(super) fn presence_bytes(&self) -> usize {
        self.totals.presence_bytes
    }

    /// The number of connections of some domains. `matches` gets a user or a domain. Hidden
    /// occupants are counted only by domain, so `matches` gets their domain and not their address.
    pub(super) fn session_count_of(&self, matches: impl Fn(&BareJid) -> bool) -> usize {
        let visible = self
            .visible()
            .map(|occupant| (&occupant.user, occupant.sessions.len()));
        let hidden = self
            .totals
            .hidden_by_domain
            .iter()
            .map(|(domain, count)| (domain, *count));

        visible
            .chain(hidden)
            .filter(|(address, _)| matches(address))
            .map(|(_, count)| count)
            .fold(0, usize::saturating_add)
    }

    /// All occupants: first the visible ones, and then the hidden ones. Both are
    /// ordered by nickname.
    pub fn iter(&self) -> impl Iterator<Item = &Occupant> {
        self.visible().chain(self.hidden.values())
    }

    /// The occupants that are not hidden, ordered by nickname.
    pub(super) fn visible(&self) -> impl Iterator<Item = &Occupant> {
        self.by_nick.values()
    }

    /// The occupant with this nickname.
    pub fn by_nickname(&self, nick: &str) -> Option<&Occupant> {
        self.by_nick.get(nick).or_else(|| self.hidden.get(nick))
    }

    /// The occupant with this connection.
    pub fn by_session(&self, session: &Jid) -> Option<&Occupant> {
        self.by_nickname(self.nicks.get(session)?)
    }

    /// All occupants of one user.
    pub fn of_user(&self, user: &BareJid) -> impl Iterator<Item = &Occupant> {
        let nicks: BTreeSet<_> = self
            .nicks
            .range::<Jid, _>(user.resources())
            .map(|(_, nick)| nick)
            .collect();
        nicks.into_iter().filter_map(|nick| self.by_nickname(nick))
    }

    /// Whether another user has this nickname, or one that looks the same.
    pub(super) fn is_taken(&self, nick: &Nickname, user: &BareJid) -> bool {
        let all = || {
            self.iter()
                .map(|occupant| (occupant.nick(), &occupant.user))
        };

        self.names
            .users(nick, all)
            .iter()
            .any(|other| other != user)
    }

    /// All connections.
    pub fn receivers(&self) -> Vec<Jid> {
        let mut all = Vec::with_capacity(self.nicks.len());
        all.extend(self.iter().flat_map(Occupant::receivers));
        all
    }

    fn insert(&mut self, nick: String, occupant: Occupant) {
        self.totals.add(&occupant);
        let map = if occupant.is_hidden {
            &mut self.hidden
        } else {
            &mut self.by_nick
        };
        map.insert(nick, occupant);
    }

    fn take(&mut self, nick: &str) -> Option<Occupant> {
        let occupant = self
            .by_nick
            .remove(nick)
            .or_else(|| self.hidden.remove(nick))?;
        self.totals.remove(&occupant);
        Some(occupant)
    }

    /// Adds an occupant, or adds its connections to the occupant that has this nickname already.
    /// The caller has checked that this is the same user.
    ///
    /// That occupant keeps the lower of the two affiliations. They can differ, because only some of
    /// a user's clients may have logged in with administrative rights. A hidden occupant can become
    /// visible here, but not the reverse.
    pub(super) fn add_session(&mut self, new: Occupant) {
        let nick = new.nick().to_owned();
        for session in &new.sessions {
            self.nicks.insert(session.jid.clone(), nick.clone());
        }

        match self.take(&nick) {
            Some(mut occupant) => {
                occupant.is_hidden &= new.is_hidden;
                occupant
                    .sessions
                    .retain(|session| new.sessions.iter().all(|other| other.jid != session.jid));
                occupant.sessions.reserve_exact(new.sessions.len());
                occupant.sessions.extend(new.sessions);

                if new.affiliation < occupant.affiliation {
                    occupant.affiliation = new.affiliation;
                    occupant.role = new.role;
                }
                self.insert(nick, occupant);
            }
            None => {
                self.names.add(&nick, &new.user);
                self.insert(nick, new);
            }
        }
    }

    /// Removes a connection. An occupant is removed with its last connection.
    pub(super) fn remove_session(&mut self, jid: &FullJid) {
        let Some(nick) = self.nicks.remove(jid) else {
            return;
        };
        let Some(mut occupant) = self.take(&nick) else {
            return;
        };

        occupant.sessions.retain(|session| session.jid != *jid);
        if occupant.sessions.is_empty() {
            self.names.remove(&nick, &occupant.user);
        } else {
            self.insert(nick, occupant);
        }
    }

    /// Sets the presence of a connection. The connection moves to the end of the list, so
    /// others see its presence.
    pub(super) fn set_presence(&mut self, jid: &FullJid, presence: &Stanza) {
        let Some(nick) = self.nicks.get(jid) else {
            return;
        };
        let Some(occupant) = self.by_nick.get_mut(nick).or(self.hidden.get_mut(nick)) else {
            return;
        };

        self.totals.remove(occupant);
        occupant.sessions.retain(|session| session.jid != *jid);
        occupant.sessions.push(OccupantSession {
            jid: jid.clone(),
            presence: presence.clone(),
        });
        self.totals.add(occupant);
    }

    /// Gives the occupant `nick` the occupant JID `jid`. The caller has checked that no occupant
    /// has the new nickname.
    pub(super) fn rename(&mut self, nick: &str, jid: &FullJid) {
        let Some(mut occupant) = self.take(nick) else {
            return;
        };

        occupant.jid = jid.clone();
        let new = occupant.nick().to_owned();
        self.names.remove(nick, &occupant.user);
        self.names.add(&new, &occupant.user);
        for session in &occupant.sessions {
            self.nicks.insert(session.jid.clone(), new.clone());
        }

        self.insert(new, occupant);
    }

    pub(super) fn set(&mut self, nick: &str, affiliation: Affiliation, role: Role) {
        if let Some(occupant) = self.by_nick.get_mut(nick).or(self.hidden.get_mut(nick)) {
            occupant.affiliation = affiliation;
            occupant.role = role;
        }
    }
}
