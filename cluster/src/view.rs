//! The view: the members of the cluster and their states. It is pure data. A new view replaces the
//! old one by compare-and-set on the epoch.

use std::net::SocketAddr;

use bitflags::bitflags;
use serde::{Deserialize, Deserializer, Serialize};

use crate::{Epoch, Identity, Incarnation, NodeId, ViewChange};

bitflags! {
    /// The roles of a node.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
    #[serde(transparent)]
    pub struct Roles: u8 {
        /// Accepts client connections and owns nothing.
        const EDGE = 1;
        /// Owns sessions.
        const SESSIONS = 2;
        /// Owns rooms.
        const ROOMS = 4;
        /// Sessions and rooms.
        const CORE = 6;
    }
}

/// A role that owns slots. Each role has its own table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Role {
    /// Accounts in use.
    Sessions,
    /// Rooms in use.
    Rooms,
}

impl Role {
    /// Both roles.
    pub const ALL: [Role; 2] = [Role::Sessions, Role::Rooms];

    /// The flag of the role.
    pub fn flag(self) -> Roles {
        match self {
            Role::Sessions => Roles::SESSIONS,
            Role::Rooms => Roles::ROOMS,
        }
    }
}

/// The state of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// Known, but without slots.
    Joining,
    /// Owns its slots.
    Up,
    /// Hands its slots over. It owns slots only if no other member can.
    Draining,
    /// Gone. The member keeps its place in every preference list, so its slots return to it.
    Down,
}

/// A node's entry in the view.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Member {
    /// The node's stable name.
    pub node: NodeId,
    /// The current run of its process.
    pub incarnation: Incarnation,
    /// The first incarnation of its process.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started: Option<Incarnation>,
    /// The zone of the machine. Owner and backup of a slot lie in different zones if
    /// possible. May be empty.
    #[serde(default)]
    pub zone: String,
    /// Its share of slots in percent of a normal node's. Default 100.
    #[serde(default = "Member::weight_default")]
    pub weight: u16,
    /// The part of those slots that it takes, in percent. It is below 100 only during a large
    /// handover, and while a slow node returns.
    #[serde(
        default = "Member::share_default",
        skip_serializing_if = "Member::is_full_share"
    )]
    pub share_percent: u8,
    /// The roles of the node. Unknown roles of newer versions are ignored.
    #[serde(deserialize_with = "known_roles")]
    pub roles: Roles,
    /// The state of the member.
    pub state: State,
    /// Whether the member is a *voter*, which counts for majorities: from its first [`State::Up`]
    /// until [`State::Down`], also over restarts. Only members that own slots count.
    #[serde(default)]
    pub voter: bool,
    /// The address of its link listener. None for a node without a network.
    #[serde(default)]
    pub link: Option<SocketAddr>,
    /// The address of its gossip. None: a node without a network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gossip: Option<SocketAddr>,
    /// The newest version of messages that the member supports. It also supports the one before.
    #[serde(default)]
    pub messages: u8,
}

impl Member {
    /// The usual value of [`Member::share_percent`].
    pub const SHARE_FULL: u8 = 100;

    fn share_default() -> u8 {
        Self::SHARE_FULL
    }

    fn is_full_share(share_percent: &u8) -> bool {
        *share_percent >= Self::SHARE_FULL
    }

    fn weight_default() -> u16 {
        100
    }

    /// Whether the member can own slots.
    pub fn can_own(&self) -> bool {
        self.roles.intersects(Roles::CORE) && self.weight > 0
    }

    /// Whether this entry belongs to a process of the same node that started later than that of
    /// `other`, on another machine or in another container. Two processes cannot listen on one
    /// address, so an entry with the same address belongs to a dead process.
    pub(crate) fn replaces(&self, other: &Member) -> bool {
        let started = |member: &Member| member.started.unwrap_or(member.incarnation);
        self.node == other.node
            && self.state != State::Down
            && self.link != other.link
            && started(self) > started(other)
    }

    /// The member in that state, with the vote that belongs to the state.
    pub(crate) fn in_state(self, state: State) -> Member {
        let voter = match state {
            State::Up => self.can_own(),
            State::Down => false,
            State::Joining | State::Draining => self.voter,
        };

        Member {
            state,
            voter,
            share_percent: Self::SHARE_FULL,
            ..self
        }
    }

    /// Whether the member is *active*: up or draining.
    pub fn is_active(&self) -> bool {
        matches!(self.state, State::Up | State::Draining)
    }

    /// Whether an operator may remove the member: it is down, or it has never been
    /// up and has no link.
    pub(crate) fn is_removable(&self, is_linked: bool) -> bool {
        self.state == State::Down || (self.state == State::Joining && !self.voter && !is_linked)
    }

    /// The version of messages that both members support, if there is one.
    pub fn common_version(&self, other: &Member) -> Option<u8> {
        let older = self.messages.min(other.messages);
        let newer = self.messages.max(other.messages);
        (newer - older <= 1).then_some(older)
    }
}

fn known_roles<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Roles, D::Error> {
    let text = String::deserialize(deserializer)?;
    Ok(text
        .split('|')
        .filter_map(|name| Roles::from_name(name.trim()))
        .collect())
}

/// The members of the cluster. Views are ordered by epoch, and every node computes the same owners
/// from the same view.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct View {
    /// The epoch rises by one with each change, and by more with a recovery. Zero: no view yet.
    pub epoch: Epoch,
    /// All members, including those that are down, sorted by node id.
    pub members: Vec<Member>,
    /// The changes of the last views, newest first. A node that missed some views
    /// can reconstruct them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub trail: Vec<ViewChange>,
    /// The user of the store. None: no node has entered yet, or the nodes are simulated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<Identity>,
}

impl View {
    /// The member of that name.
    pub fn member(&self, node: &NodeId) -> Option<&Member> {
        self.members
            .binary_search_by(|m| m.node.cmp(node))
            .ok()
            .map(|i| &self.members[i])
    }

    /// The member of that incarnation.
    pub fn member_of(&self, incarnation: Incarnation) -> Option<&Member> {
        self.members.iter().find(|m| m.incarnation == incarnation)
    }

    /// The version of messages and the name of each member.
    pub fn versions(&self) -> impl Iterator<Item = (u8, &str)> {
        self.members.iter().map(|m| (m.messages, m.node.as_str()))
    }

    /// The next view, in which `member` was added or replaced.
    pub fn with(&self, member: Member) -> View {
        let mut members = self.members.clone();
        match members.binary_search_by(|m| m.node.cmp(&member.node)) {
            Ok(i) => members[i] = member,
            Err(i) => members.insert(i, member),
        }
        self.next(members)
    }

    /// The next view, in which that incarnation has another state.
    pub fn with_state(&self, incarnation: Incarnation, state: State) -> Option<View> {
        Some(self.with(self.member_of(incarnation)?.clone().in_state(state)))
    }

    /// The next view, in which these incarnations are down because they have failed.
    pub fn with_down(&self, lost: impl Fn(Incarnation) -> bool) -> View {
        let update = |member: Member| {
            if lost(member.incarnation) {
                member.in_state(State::Down)
            } else {
                member
            }
        };
        let mut next = self.next(self.members.iter().cloned().map(update).collect());
        next.trail[0].is_failure = true;
        next
    }

    /// The next view, without that node.
    pub fn without(&self, node: &NodeId) -> View {
        let others = self.members.iter().filter(|m| m.node != *node);
        self.next(others.cloned().collect())
    }

    /// The member that has no network and is not down.
    pub(crate) fn stand_alone(&self) -> Option<&Member> {
        self.members
            .iter()
            .find(|m| m.link.is_none() && m.state != State::Down)
    }

    /// Whether that member owns slots, and no other member is up that could take them.
    pub fn is_last_owner(&self, incarnation: Incarnation) -> bool {
        let Some(member) = self
            .member_of(incarnation)
            .filter(|it| it.is_active() && it.voter)
        else {
            return false;
        };

        Role::ALL.into_iter().any(|role| {
            let can_own = |it: &Member| it.can_own() && it.roles.contains(role.flag());
            let is_successor =
                |it: &Member| it.state == State::Up && it.incarnation != incarnation && can_own(it);
            can_own(member) && !self.members.iter().any(is_successor)
        })
    }

    /// The members that count for majorities.
    pub fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|m| m.voter)
    }

    /// The view as JSON, for the register and for links. Fields can be added.
    pub fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a view has only text keys and finite numbers")
    }

    /// Reads a view.
    ///
    /// # Errors
    /// The bytes are no view.
    pub fn from_bytes(bytes: &[u8]) -> Result<View, serde_json::Error> {
        let mut view: View = serde_json::from_slice(bytes)?;
        view.members.sort_by(|a, b| a.node.cmp(&b.node));
        view.members.dedup_by(|a, b| a.node == b.node);
        Ok(view)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_view_of_a_newer_version_is_read_as_far_as_it_is_understood() {
        let json = br#"{"epoch":3,"members":[{"node":"b","incarnation":2,"roles":"ROOMS | ORBIT","state":"up","more":1},
            {"node":"a","incarnation":1,"roles":"","state":"down"}],"moves":[]}"#;
        let view = View::from_bytes(json).unwrap();
        assert_eq!(
            view.member(&NodeId::new("b").unwrap()).unwrap().roles,
            Roles::ROOMS
        );
        assert_eq!(view.members[0].node.as_str(), "a");
        assert_eq!(View::from_bytes(&view.to_bytes()).unwrap(), view);
    }

    #[test]
    fn an_owner_that_was_up_has_a_vote_until_it_is_down() {
        let json =
            br#"{"epoch":3,"members":[{"node":"a","incarnation":1,"roles":"ROOMS","state":"joining"}]}"#;
        let view = View::from_bytes(json).unwrap();
        let me = Incarnation(1);
        let votes = |view: &View| view.voters().count();
        let up = view.with_state(me, State::Up).unwrap();
        let draining = up.with_state(me, State::Draining).unwrap();
        let down = draining.with_state(me, State::Down).unwrap();
        assert_eq!([&view, &up, &draining, &down].map(votes), [0, 1, 1, 0]);
        assert_eq!(down.epoch, Epoch(6));
    }

    #[test]
    fn a_member_that_owns_nothing_has_no_vote() {
        for entry in [r#""roles":"EDGE""#, r#""roles":"EDGE | ROOMS","weight":0"#] {
            let json = format!(
                r#"{{"epoch":3,"members":[{{"node":"a","incarnation":1,{entry},"state":"joining","voter":true}}]}}"#
            );
            let view = View::from_bytes(json.as_bytes()).unwrap();
            assert_eq!(view.voters().count(), 1);
            assert_eq!(
                view.with_state(Incarnation(1), State::Up)
                    .unwrap()
                    .voters()
                    .count(),
                0,
                "{entry}"
            );
        }
    }
}
