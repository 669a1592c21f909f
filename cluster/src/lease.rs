//! How long this node may act as an owner. This module is pure: times are arguments, all by
//! this node's own clock.
//!
//! A peer that answers a ping *promises* not to vote this node down for [`PROMISE`] from then on.
//! This node acts only for [`LEASE`] from the time at which it *sent* pings that a majority of the
//! [voters](crate::Member::voter) has answered. The promise lasts longer than the lease, removing a
//! node needs a majority, and two majorities share a member. So an owner stops before the next one
//! starts. With an even number of voters the store gives one more vote, through a key that one node
//! holds at a time.
//!
//! The key only extends a lease. After a gap, another node can have held the key and proposed a
//! removal that is still on its way.
//!
//! The *store's key* is an expiring lock in the store, separate from the register. `Membership`
//! passes views, answers to pings and the store's grants to `Lease`, and the driver publishes
//! `until` after each input.

use std::time::Duration;

use crate::map::{HashMap, Unordered};
use crate::{Epoch, Incarnation, State, View};

/// How long an answer is valid, from when its ping was sent.
pub(crate) const LEASE: Duration = Duration::from_secs(2);
/// How long a peer does not vote against a node that it has heard: the lease, and a margin for
/// clocks of different speed.
pub const PROMISE: Duration = Duration::from_millis(2500);
/// This node asks for the store's key when the answers of its peers last for less than this.
const KEY_CLAIM_MARGIN: Duration = Duration::from_secs(1);
/// Interval between two requests for the key.
const KEY_CLAIM_EVERY: Duration = Duration::from_millis(400);

/// The state from which this node derives its lease.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Lease {
    me: Incarnation,
    /// The node has no network, so no other node can be an owner.
    is_stand_alone: bool,
    epoch: Epoch,
    voters: Vec<Incarnation>,
    /// The members that can make themselves voters with the next view.
    future_voters: Vec<Incarnation>,
    /// A time at which the store had no newer view.
    view_confirmed_at: Option<Duration>,
    /// The epoch of the last view that has changed the number of voters, or that can
    /// follow an unseen change.
    resized_in_epoch: Option<Epoch>,
    peers: Unordered<HashMap<Incarnation, Peer>>,
    /// When the store was last asked for the key, and when the last successful request was made.
    key_requested_at: Option<Duration>,
    key_granted_at: Option<Duration>,
    /// Whether this node still had its lease when it got the key.
    key_extends_lease: bool,
}

#[derive(Clone, Debug, Default, Hash)]
struct Peer {
    /// When the last answered ping was sent.
    answered: Option<Duration>,
    /// The highest epoch that the peer has reported.
    known_epoch: Epoch,
    /// Since when the peer is known to be dead.
    dead_since: Option<Duration>,
}

impl Lease {
    pub(crate) fn new(me: Incarnation, is_stand_alone: bool) -> Lease {
        Lease {
            me,
            is_stand_alone,
            epoch: Epoch::ZERO,
            voters: Vec::new(),
            future_voters: Vec::new(),
            view_confirmed_at: None,
            resized_in_epoch: None,
            peers: Unordered::default(),
            key_requested_at: None,
            key_granted_at: None,
            key_extends_lease: false,
        }
    }

    /// The current view has changed.
    pub(crate) fn set_view(&mut self, view: &View) {
        let voters: Vec<_> = view.voters().map(|m| m.incarnation).collect();
        if self.epoch > Epoch::ZERO && voters.len() != self.voters.len()
            || self.may_have_missed_removal(view)
        {
            self.resized_in_epoch = Some(view.epoch);
        }

        self.epoch = view.epoch;
        self.voters = voters;
        self.peers.retain(|peer, _| view.member_of(*peer).is_some());

        let future_voters = view
            .members
            .iter()
            .filter(|it| !it.voter && it.can_own() && it.state != State::Down);
        self.future_voters = future_voters.map(|it| it.incarnation).collect();
    }

    /// Whether this node has skipped views, as after a restart, and one of them can have removed a
    /// voter that still runs.
    ///
    /// That voter and one half of the others are a majority of the old view, while the other half
    /// and the store are one of the new view. Two remaining voters have both voted against the
    /// third, so they ignore its answers.
    fn may_have_missed_removal(&self, view: &View) -> bool {
        let voters = view.voters().count();
        view.epoch > self.epoch.next()
            && voters > 2
            && voters.is_multiple_of(2)
            && view
                .members
                .iter()
                .any(|it| it.state == State::Down && it.can_own())
    }

    /// A call that has begun at that time has found no newer view in the store.
    pub(crate) fn confirm_view(&mut self, called_at: Duration) {
        self.view_confirmed_at = Some(called_at);
    }

    /// A peer that knew no newer view has answered the ping that was sent at that time.
    pub(crate) fn answered(&mut self, peer: Incarnation, sent: Duration) {
        let peer = self.peers.entry(peer).or_default();
        // Only a ping that was sent after the peer seemed dead shows that it is alive.
        if peer.dead_since.is_none_or(|since| sent > since) {
            peer.dead_since = None;
            peer.answered = peer.answered.max(Some(sent));
        }
    }

    /// A peer has reported that it knows the view of that epoch.
    pub(crate) fn set_known_epoch(&mut self, peer: Incarnation, epoch: Epoch) {
        let known = &mut self.peers.entry(peer).or_default().known_epoch;
        *known = epoch.max(*known);
    }

    /// The process of a peer seems to be dead. The peer may have the same evidence about this node,
    /// so its promises count no more.
    pub(crate) fn gone(&mut self, peer: Incarnation, now: Duration) {
        let peer = self.peers.entry(peer).or_default();
        peer.answered = None;
        peer.dead_since = Some(now);
    }

    /// The store was asked for the key at that time, and gave it or refused.
    pub(crate) fn claimed(&mut self, asked: Duration, granted: bool, now: Duration) {
        // The lease is read before the new grant is recorded, because the key must not
        // bridge a gap in it.
        self.key_extends_lease = now < self.until();
        self.key_granted_at = if granted { Some(asked) } else { None };
    }

    /// The time until which this node may act. [`Duration::MAX`]: no limit.
    pub(crate) fn until(&self) -> Duration {
        if self.is_stand_alone {
            return Duration::MAX;
        }

        let key_counts = self.key_extends_lease && self.is_even() && self.is_settled();
        let key = self
            .key_granted_at
            .filter(|_| key_counts)
            .map(|asked| asked + LEASE);
        self.nth_vote(self.peers_votes().chain(key).collect())
            .min(self.limit_of_growth())
    }

    /// The time until which an unknown further voter cannot help to remove this node.
    ///
    /// If the number of voters becomes even, the new voter and the store can outvote the smallest
    /// majority of the old view. So that majority needs one more vote, or recent proof that its
    /// view is current: from the store, or from all future voters.
    fn limit_of_growth(&self) -> Duration {
        // There is no limit if no voter can be added, if one more makes the number odd, or if
        // this node has no vote.
        if self.future_voters.is_empty() || self.is_even() || !self.voters.contains(&self.me) {
            return Duration::MAX;
        }

        // The oldest of the future voters' last answers. It is `None` if one of
        // them has not answered.
        let answered = self
            .future_voters
            .iter()
            .map(|node| self.peers.get(node)?.answered)
            .min()
            .flatten();
        let proof = answered
            .max(self.view_confirmed_at)
            .map_or(Duration::ZERO, |at| at + LEASE);

        // Without its own vote, this node needs one more from its peers.
        let votes_of_others = self
            .peers_votes()
            .filter(|until| *until != Duration::MAX)
            .collect();
        proof.max(self.nth_vote(votes_of_others))
    }

    /// Whether this node holds the store's key, and its vote counts.
    pub(crate) fn has_key(&self, now: Duration) -> bool {
        self.is_even()
            && self.is_settled()
            && self.key_granted_at.is_some_and(|asked| now < asked + LEASE)
    }

    /// Whether to ask the store for its key now: this node will soon need the key for its lease, or
    /// needs it to remove a peer. If so, the request counts as made.
    ///
    /// `needs` says that the removal of a peer lacks only the store's vote.
    pub(crate) fn should_claim(&mut self, needs: bool, now: Duration) -> bool {
        let recently = self
            .key_requested_at
            .is_some_and(|asked| now < asked + KEY_CLAIM_EVERY);
        if self.is_stand_alone
            || recently
            || !self.is_even()
            || !self.is_settled()
            || !self.voters.contains(&self.me)
        {
            return false;
        }

        let fresh = self.peers_votes().filter(|until| *until > now).count();
        // The key helps only if at most one vote is missing. `peers_votes` includes
        // this node's own vote.
        let key_decides = fresh + 1 >= self.majority();
        let claims = needs
            || (key_decides
                && self.nth_vote(self.peers_votes().collect()) < now + KEY_CLAIM_MARGIN);

        if claims {
            self.key_requested_at = Some(now);
        }
        claims
    }

    /// Whether a majority of the voters knows the current number of voters. Before that, others may
    /// still count by the previous view, and two majorities might share no member.
    pub(crate) fn is_settled(&self) -> bool {
        let Some(resized) = self.resized_in_epoch else {
            return true;
        };

        let knows = |voter: &&Incarnation| {
            let peer = self.peers.get(voter);
            **voter == self.me
                || peer.is_some_and(|peer| peer.known_epoch >= resized || peer.dead_since.is_some())
        };
        2 * self.voters.iter().filter(knows).count() > self.voters.len()
    }

    fn is_even(&self) -> bool {
        self.voters.len().is_multiple_of(2)
    }

    /// The number of votes that are needed, including the store's. A node without a vote owns
    /// nothing; for it, half of the voters prove that it is not cut off.
    fn majority(&self) -> usize {
        if !self.voters.contains(&self.me) {
            return self.voters.len().div_ceil(2).max(1);
        }

        let store = usize::from(self.is_even() && !self.voters.is_empty());
        (self.voters.len() + store) / 2 + 1
    }

    /// For each voter that has voted: the time until which the vote counts. This node's own
    /// vote always counts.
    fn peers_votes(&self) -> impl Iterator<Item = Duration> {
        self.voters
            .iter()
            .filter_map(|voter| match self.peers.get(voter) {
                _ if *voter == self.me => Some(Duration::MAX),
                peer => peer?.answered.map(|sent| sent + LEASE),
            })
    }

    /// Until when the required number of these votes counts.
    fn nth_vote(&self, mut votes: Vec<Duration>) -> Duration {
        votes.sort_unstable_by(|a, b| b.cmp(a));
        votes.get(self.majority() - 1).copied().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Member, NodeId, Roles};

    const ME: Incarnation = Incarnation(1);

    fn view(epoch: u64, voters: u64) -> View {
        let member = |number: u64| Member {
            node: NodeId::new(&format!("n{number}")).unwrap(),
            incarnation: Incarnation(number),
            zone: String::new(),
            weight: 100,
            roles: Roles::all(),
            state: State::Up,
            share_percent: Member::SHARE_FULL,
            voter: true,
            started: None,
            link: None,
            gossip: None,
            messages: 1,
        };
        View {
            epoch: Epoch(epoch),
            members: (1..=voters).map(member).collect(),
            ..View::default()
        }
    }

    fn lease(voters: u64) -> Lease {
        let mut lease = Lease::new(ME, false);
        lease.set_view(&view(1, voters));
        lease
    }

    fn at(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn a_lease_ends_two_seconds_after_the_ping_that_completed_its_majority() {
        let mut lease = lease(5);
        for (peer, sent) in [(2, 100), (3, 300), (4, 200)] {
            lease.answered(Incarnation(peer), at(sent));
        }
        assert_eq!(lease.until(), at(2200));
        lease.answered(Incarnation(4), at(150));
        assert_eq!(
            lease.until(),
            at(2200),
            "an older answer takes nothing back"
        );
        lease.gone(Incarnation(3), at(400));
        assert_eq!(lease.until(), at(2100));
        lease.answered(Incarnation(3), at(350));
        assert_eq!(
            lease.until(),
            at(2100),
            "what was sent before it died is void"
        );
    }

    #[test]
    fn a_voter_alone_has_it_for_ever_and_who_is_no_voter_has_none_without_the_others() {
        assert_eq!(lease(1).until(), Duration::MAX);
        assert_eq!(Lease::new(ME, true).until(), Duration::MAX);
        assert_eq!(Lease::new(ME, false).until(), Duration::ZERO);
        let mut stranger = Lease::new(Incarnation(9), false);
        stranger.set_view(&view(1, 1));
        assert_eq!(stranger.until(), Duration::ZERO);
    }

    #[test]
    fn a_node_without_a_vote_has_it_while_half_of_the_voters_answer() {
        let mut edge = Lease::new(Incarnation(9), false);
        edge.set_view(&view(1, 2));
        assert_eq!(edge.until(), Duration::ZERO);
        edge.answered(Incarnation(2), at(100));
        assert_eq!(edge.until(), at(2100));
        edge.set_view(&view(2, 3));
        assert_eq!(
            edge.until(),
            Duration::ZERO,
            "one of three is less than half"
        );
    }

    #[test]
    fn of_two_nodes_the_one_with_the_vote_of_the_store_continues() {
        let mut lease = lease(2);
        lease.answered(Incarnation(2), at(1000));
        assert!(!lease.should_claim(false, at(1500)), "there is time");
        assert!(lease.should_claim(false, at(2001)));
        assert!(
            !lease.should_claim(false, at(2100)),
            "it has just been asked"
        );
        lease.claimed(at(2001), true, at(2002));
        assert_eq!(lease.until(), at(4001));
        assert!(lease.has_key(at(4000)) && !lease.has_key(at(4001)));
        lease.claimed(at(3500), false, at(3501));
        assert_eq!(lease.until(), at(3000));
    }

    #[test]
    fn the_key_does_not_restore_an_expired_lease() {
        let mut lease = lease(2);
        lease.answered(Incarnation(2), at(1000));
        lease.claimed(at(2900), true, at(3000));

        assert_eq!(lease.until(), at(3000));
        assert!(
            lease.has_key(at(3000)),
            "this node can still remove the other one"
        );
    }

    #[test]
    fn the_only_voter_needs_news_of_a_joining_member() {
        let mut view = view(2, 2);
        view.members[1] = Member {
            state: State::Joining,
            voter: false,
            ..view.members[1].clone()
        };
        let mut lease = lease(1);
        lease.set_view(&view);

        lease.confirm_view(at(1000));
        assert_eq!(lease.until(), at(3000));
        lease.answered(Incarnation(2), at(1500));
        assert_eq!(lease.until(), at(3500));
    }

    #[test]
    fn the_key_is_not_taken_by_one_whom_it_does_not_help() {
        let mut lease = lease(4);
        assert!(
            !lease.should_claim(false, at(1000)),
            "two votes of five are none"
        );
        lease.answered(Incarnation(2), at(900));
        assert!(lease.should_claim(false, at(1000)));
    }

    #[test]
    fn the_key_does_not_count_until_a_majority_knows_that_there_are_more_of_them() {
        let mut lease = lease(3);
        lease.set_view(&view(2, 4));
        lease.answered(Incarnation(2), at(1000));
        assert!(!lease.should_claim(true, at(1000)));
        lease.set_known_epoch(Incarnation(4), Epoch(2));
        assert!(!lease.is_settled());
        lease.gone(Incarnation(3), at(1100));
        assert!(lease.is_settled() && lease.should_claim(false, at(1000)));
    }

    #[test]
    fn the_key_does_not_count_until_a_majority_knows_that_there_are_fewer_of_them() {
        let mut lease = lease(5);
        lease.set_view(&view(2, 4));
        lease.answered(Incarnation(2), at(1000));
        lease.set_known_epoch(Incarnation(2), Epoch(2));
        assert!(
            !lease.should_claim(true, at(1000)),
            "three of the five before may not know it, and go on without the store"
        );
        lease.set_known_epoch(Incarnation(3), Epoch(2));
        assert!(lease.should_claim(true, at(1000)));
    }

    #[test]
    fn a_restarted_node_counts_the_key_only_when_a_majority_knows_of_a_removal() {
        let restarted = |view: View| {
            let mut lease = Lease::new(ME, false);
            lease.set_view(&view);
            lease.set_known_epoch(Incarnation(2), view.epoch);
            lease.claimed(at(1000), true, at(1000));
            lease
        };
        let without_last = |voters| view(8, voters).with_down(|member| member.0 == voters);

        let mut lease = restarted(without_last(5));
        assert!(
            !lease.has_key(at(1000)),
            "the other three can still count five voters"
        );
        lease.set_known_epoch(Incarnation(3), Epoch(9));
        assert!(lease.has_key(at(1000)));

        assert!(restarted(view(9, 4)).has_key(at(1000)), "no member is down");
    }
}
