//! The facts of a run with sites, and the losses that `docs/sites.md` permits because of them.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use muster_testbed::SITE_NAMES;
use muster_testbed::client::ClientId;
use serde::Serialize;

use super::{FailedResumption, History, Incident, Kind, Message, SessionId};

/// A message can be in a queue in memory for this time before a fault. It includes the absence of a
/// receiver that is mostly offline.
const IN_FLIGHT: Duration = Duration::from_secs(15);
/// After a cut of this length, the queue of a traveller's detached session may have overflowed.
const TRAVELLER_CUT_MAX: Duration = Duration::from_secs(300);

/// The sites of a client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Placement {
    /// The home of its account at the start.
    pub home: usize,
    /// The site to whose nodes it connects.
    pub visited: usize,
    /// Whether faults may move its account.
    pub may_move: bool,
}

impl Placement {
    /// A client that connects to its home.
    #[must_use]
    pub fn at(home: usize) -> Self {
        Self {
            home,
            visited: home,
            may_move: false,
        }
    }

    /// The same client with an account that faults may move.
    #[must_use]
    pub fn movable(self) -> Self {
        Self {
            may_move: true,
            ..self
        }
    }

    /// The site of a client that always connects to its home.
    #[must_use]
    pub fn fixed_site(self) -> Option<usize> {
        (self.home == self.visited && !self.may_move).then_some(self.home)
    }
}

/// The subject of a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum Movable {
    /// The account of a client.
    Account(ClientId),
    /// A room, by number.
    Room(usize),
}

/// A period in which links were cut or a site was dead, and nothing else was broken.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Hold {
    /// Its beginning and its end.
    pub time: Range<Duration>,
    /// The dead site. `None`: links were cut.
    pub dead: Option<usize>,
}

/// The replacement of a site's store by an older copy.
#[derive(Clone, Debug, Serialize)]
pub struct Rollback {
    /// The site.
    pub site: usize,
    /// From the copy to the death of the site.
    pub lag: Range<Duration>,
}

/// The traffic that some large messages have caused in one direction of a link, while all other
/// clients were silent.
#[derive(Clone, Debug, Serialize)]
pub struct Crossing {
    /// The messages and the link.
    pub what: String,
    /// How often each message must cross: 0 or 1.
    pub expected: f64,
    /// The bytes that have passed the proxy, divided by the bytes of the messages.
    pub bytes: f64,
    /// The entries that the metrics count as sent, divided by the number of messages.
    pub entries: f64,
}

/// The facts of a run with sites.
#[derive(Debug, Default, Serialize)]
pub struct SiteHistory {
    /// The number of sites.
    pub count: usize,
    /// The sites of each client.
    pub placements: Vec<Placement>,
    /// The site of each node, by its number among the nodes of all sites.
    pub site_of_node: Vec<usize>,
    /// The accounts that faults use for their own clients. Their homes are in `placements`.
    pub spare_accounts: Range<ClientId>,
    /// Each creation of a room: the room, the time, and the home of its creator.
    pub room_creations: Vec<(usize, Duration, usize)>,
    /// The rooms whose occupants all have the same home, with that home.
    pub local_rooms: BTreeMap<usize, usize>,
    /// When sessions have entered their room again.
    pub reentries: Vec<(SessionId, Duration)>,
    /// By kind of traffic: a difference between the knowledge of its clients and the truth,
    /// if there is one now.
    pub discrepancies: BTreeMap<&'static str, Option<String>>,
    /// Whether a fault needs all clients to be silent now.
    pub is_paused: bool,
    /// The measured traffic on links.
    pub crossings: Vec<Crossing>,
    /// For the full address of each client that talks only within its site: its home, and the sites
    /// whose stores contain it.
    pub stored_at: Vec<(String, usize, Vec<usize>)>,
    /// For each long cut: the bytes that its second half has added to a backlog, and to the memory
    /// of the sending site.
    pub growth: Vec<(u64, u64)>,
    /// The loss of a site, if there was one.
    pub rollback: Option<Rollback>,
}

impl Incident {
    /// The time from the beginning of the fault until all sites had recovered.
    fn time(&self) -> Range<Duration> {
        self.from..self.whole.unwrap_or(Duration::MAX)
    }
}

impl History {
    /// Whether a fault needs all clients to be silent now.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        self.sites.as_ref().is_some_and(|sites| sites.is_paused)
    }

    /// The name of a node, by its number among the nodes of all clusters.
    #[must_use]
    pub fn node_name(&self, node: usize) -> String {
        let Some(sites) = &self.sites else {
            return format!("node-{node}");
        };
        let site = sites.site_of_node[node];
        format!(
            "node-{} of {}",
            node - sites.site_of_node.partition_point(|it| *it < site),
            SITE_NAMES[site]
        )
    }

    /// The home of a client's account at a time, or of a room. A move counts from the
    /// end of its incident.
    #[must_use]
    pub fn home_at(&self, subject: Movable, at: Duration) -> Option<usize> {
        let sites = self.sites.as_ref()?;
        let moves = self
            .incidents
            .iter()
            .rev()
            .filter(|incident| incident.time().end <= at);
        let moved = moves
            .filter_map(|incident| incident.moved)
            .find(|(moved, _)| *moved == subject);
        moved.map(|(_, home)| home).or(match subject {
            Movable::Account(client) => {
                sites.placements.get(client).map(|placement| placement.home)
            }
            Movable::Room(room) => sites
                .room_creations
                .iter()
                .find(|it| it.0 == room)
                .map(|it| it.2),
        })
    }

    /// When an incident has killed all nodes of the site that runs an account or a room, if it has.
    fn death_of_home(&self, incident: &Incident, subject: Movable) -> Option<Duration> {
        let (site, at) = incident.site_death?;
        // A temporary room is created again after its loss, and then has the home of
        // any of its creators.
        let has_created = |it: &(usize, Duration, usize)| {
            Movable::Room(it.0) == subject && it.1 < at && it.2 == site
        };
        let is_temporary =
            matches!(subject, Movable::Room(room) if !self.persistent_rooms.contains_key(&room));
        let is_home = self.home_at(subject, at) == Some(site)
            || incident.moved == Some((subject, site))
            || is_temporary && self.sites.as_ref()?.room_creations.iter().any(has_created);
        is_home.then_some(at)
    }

    /// Whether the death of its home, a move, or a very long cut explains the end of a session.
    #[must_use]
    pub fn may_lose_session(&self, failure: &FailedResumption) -> bool {
        let Some(sites) = &self.sites else {
            return false;
        };
        let session = &self.sessions[failure.life];
        let account = Movable::Account(session.client);
        let is_traveller = sites.placements[session.client].fixed_site().is_none();
        let lost_at = failure.lost.as_ref().map_or(failure.at, |(at, _)| *at);
        let mut incidents = self
            .incidents
            .iter()
            .filter(|it| it.from <= failure.at && lost_at <= it.time().end);
        incidents.any(|incident| {
            let is_long = incident
                .holds
                .iter()
                .any(|hold| hold.time.end - hold.time.start > TRAVELLER_CUT_MAX);
            self.death_of_home(incident, account).is_some()
                || incident.moved.is_some_and(|(moved, _)| moved == account)
                || is_traveller && is_long
        })
    }

    /// Whether a message may have been in the queue of a session when the session's site died. Only
    /// the archive has it then.
    #[must_use]
    pub fn may_be_in_dead_session(&self, message: &Message) -> bool {
        self.sites.is_some()
            && message.kind != Kind::Room
            && self.precedes_death_of_home(message, Movable::Account(message.to))
    }

    /// Whether a room may have handled a message both before and after the death of its site.
    #[must_use]
    pub fn may_be_repeated_by_room(&self, message: &Message) -> bool {
        message.kind == Kind::Room
            && self.precedes_death_of_home(message, Movable::Room(message.to))
    }

    fn precedes_death_of_home(&self, message: &Message, subject: Movable) -> bool {
        let mut near = self
            .incidents
            .iter()
            .filter(|it| it.from <= message.composed_at + IN_FLIGHT);
        near.any(|it| {
            it.site_death
                .is_some_and(|(_, at)| message.composed_at <= at)
                && self.death_of_home(it, subject).is_some()
        })
    }

    /// Whether a session replaces one that was lost.
    #[must_use]
    pub fn replaces_lost_session(&self, session: SessionId) -> bool {
        let session = &self.sessions[session];
        let mut failures = self
            .failed_resumptions
            .iter()
            .filter(|failure| failure.at == session.from);
        failures.any(|failure| self.sessions[failure.life].client == session.client)
    }

    /// When an incident may have made a room lose its occupants, if it may have.
    fn loss_of_room(&self, incident: &Incident, room: usize) -> Option<Duration> {
        let is_local = self.sites.as_ref()?.local_rooms.contains_key(&room);
        let overflow = (incident.has_overflow && !is_local).then_some(incident.from);
        self.death_of_home(incident, Movable::Room(room))
            .or(overflow)
    }

    /// Whether the current incident may put the occupants out of a room.
    #[must_use]
    pub fn may_lose_occupants(&self, room: usize) -> bool {
        self.incidents
            .last()
            .is_some_and(|it| it.whole.is_none() && self.loss_of_room(it, room).is_some())
    }

    /// The periods whose messages a session in a room may miss, because the room or
    /// the session was lost.
    #[must_use]
    pub fn gaps_of_occupant(&self, session: SessionId, room: usize) -> Vec<Range<Duration>> {
        let Some(sites) = &self.sites else {
            return Vec::new();
        };
        let account = Movable::Account(self.sessions[session].client);
        let gap = |incident: &Incident| {
            let from = incident.from.saturating_sub(IN_FLIGHT);
            if self
                .death_of_home(incident, account)
                .is_some_and(|at| self.sessions[session].from < at)
            {
                return Some(from..Duration::MAX);
            }
            let lost = self.loss_of_room(incident, room)?..incident.time().end;
            let reentry = sites
                .reentries
                .iter()
                .rfind(|(of, at)| *of == session && lost.contains(at));
            // A room that has overflowed can miss messages without a new entry.
            Some(
                from..reentry
                    .filter(|_| !incident.has_overflow)
                    .map_or(lost.end, |(_, at)| *at),
            )
        };
        self.incidents.iter().filter_map(gap).collect()
    }

    /// Whether a message may have been only in the part of a store that was lost with its site.
    #[must_use]
    pub fn may_be_rolled_back(&self, message: &Message) -> bool {
        let Some(Rollback { site, lag }) = self
            .sites
            .as_ref()
            .and_then(|sites| sites.rollback.as_ref())
        else {
            return false;
        };
        let is_there = |subject| self.home_at(subject, lag.start) == Some(*site);
        let acked = message.acked_at.unwrap_or(Duration::MAX);
        // Another site repeats its messages to a room, but the recovered room sends
        // them to no other site.
        let is_for_room = message.kind == Kind::Room && is_there(Movable::Room(message.to));
        message.composed_at <= lag.end
            && (is_there(Movable::Account(message.from)) && acked >= lag.start
                || is_for_room && acked.saturating_add(IN_FLIGHT) >= lag.start)
    }

    /// The homes of a message's sender and of its receiver or room, at the time of its composition.
    #[must_use]
    pub fn homes_of(&self, message: &Message) -> Option<(usize, usize)> {
        let to = if message.kind == Kind::Room {
            Movable::Room(message.to)
        } else {
            Movable::Account(message.to)
        };
        let home = |subject| self.home_at(subject, message.composed_at);
        home(Movable::Account(message.from)).zip(home(to))
    }

    /// The sites of a message's sender and of its receiver or local room, if both always
    /// connect to their homes.
    #[must_use]
    pub fn fixed_sites_of(&self, message: &Message) -> Option<(usize, usize)> {
        let sites = self.sites.as_ref()?;
        let to = match message.kind {
            Kind::Pair => sites.placements[message.to].fixed_site(),
            Kind::Room => sites.local_rooms.get(&message.to).copied(),
            Kind::Offline | Kind::Federated => None,
        };
        sites.placements[message.from].fixed_site().zip(to)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{at, life, message, with_sites};

    fn failure(life: SessionId, seconds: u64) -> FailedResumption {
        FailedResumption {
            life,
            at: at(seconds),
            left: 0,
            lost: None,
            node: 0,
            why: String::new(),
        }
    }

    #[test]
    fn the_death_of_a_site_excuses_only_its_own_sessions_and_only_then() {
        let death = Incident {
            from: at(100),
            whole: Some(at(120)),
            site_death: Some((1, at(100))),
            ..Incident::default()
        };
        let history = History {
            incidents: vec![death],
            sessions: vec![life(0), life(1)],
            ..with_sites(&[0, 1])
        };
        let excused = [(1, 110), (0, 110), (1, 130)]
            .map(|(life, at)| history.may_lose_session(&failure(life, at)));
        assert_eq!(excused, [true, false, false]);
        let sent = |to, seconds| Message {
            to,
            composed_at: at(seconds),
            ..message(Kind::Pair)
        };
        let queued = [(1, 99), (0, 99), (1, 101), (1, 50)]
            .map(|(to, at)| history.may_be_in_dead_session(&sent(to, at)));
        assert_eq!(queued, [true, false, false, false]);
    }

    #[test]
    fn a_move_changes_the_home_when_it_has_ended() {
        let moved = Some((Movable::Account(1), 0));
        let incidents = vec![Incident {
            from: at(10),
            whole: Some(at(20)),
            moved,
            ..Incident::default()
        }];
        let history = History {
            incidents,
            ..with_sites(&[0, 1])
        };
        assert_eq!(
            [15, 25].map(|seconds| history.home_at(Movable::Account(1), at(seconds))),
            [Some(1), Some(0)]
        );
    }
}
