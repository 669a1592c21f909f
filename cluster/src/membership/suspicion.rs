//! Tracks which members this node has lost, which other nodes agree, and which members it
//! may therefore remove.
//!
//! A node that lacks processor time distrusts the silence of others, as in Lifeguard (Dadgar et
//! al., 2018). Its late ticks add a *grace* to each time limit. Otherwise the nodes of an
//! overloaded machine would remove each other, faster than they repair their replicas.
//!
//! A *suspect* is a peer whose process is dead, or whose link has been lost for too long. This node
//! does not vote against a peer while its [promise](crate::lease) lasts, because that peer acts as
//! an owner meanwhile.
//!
//! `Membership` reports views, link events and votes to `Suspicion`. It calls `verdict` whenever it
//! could propose a view and has no other change to make.

use std::time::Duration;

use super::{Effect, GossipEntry};
use crate::lease::PROMISE;
use crate::link::LARGE_CLUSTER_PEERS;
use crate::map::{HashMap, HashSet, Unordered};
use crate::{Incarnation, Member, State, View};

/// Interval between two requests for votes on a suspect. A vote is valid a few times as long.
const VOTE_REQUEST_EVERY: Duration = Duration::from_millis(200);
const VOTE_VALID_FOR: Duration = Duration::from_secs(1);
/// Only so many voters ask at once. Each further group of this size waits longer by
/// [`VOTE_VALID_FOR`], before and between its requests. Otherwise the votes would grow with the
/// square of the number of nodes, and all nodes would write the same view.
const VOTERS_PER_GROUP: usize = 5;
/// If gossip considers a peer alive, its silent link may take this time to be replaced.
const REDIAL_TIME_MAX: Duration = Duration::from_secs(1);
/// A peer that other nodes hear and that has been silent to this node for so long counts as a
/// missing link in gossip.
pub(super) const MISSING_AFTER: Duration = Duration::from_secs(1);
/// After this silence the link counts as broken, and one of its two nodes leaves. Six pings fit
/// into this time, and gossip has reached all nodes.
const BROKEN_AFTER: Duration = Duration::from_millis(1500);
/// The same time with many peers: seven pings, and time to replace a silent link. Where many nodes
/// share few cores, silence is often a lack of processor time, and each node that leaves and
/// returns costs the others more of it.
const LARGE_CLUSTER_BROKEN_AFTER: Duration = Duration::from_millis(3500);
/// Members that fail together are removed by one view, because a new view invalidates all votes.
/// After the first majority this node waits at most so long for votes against others. Two nodes can
/// differ by this time in noticing a failure.
const GATHER_TIME_MAX: Duration = Duration::from_secs(1);
/// If the link to another peer broke within this time, that peer may have failed as well.
const BROKEN_JUST_NOW: Duration = Duration::from_millis(200);
/// If the clock jumps by more than this between two ticks, this node itself was suspended. The
/// longer time is no silence of others.
const STALL: Duration = Duration::from_millis(700);
/// A tick is late after this time, which is three intervals.
const TICK_LATE: Duration = Duration::from_millis(300);
/// A late tick adds its gap and this time to the grace. All other time reduces the grace.
const GRACE_STEP: Duration = Duration::from_secs(1);
/// The limit of the grace, so that such nodes still remove a frozen machine.
pub(crate) const GRACE_MAX: Duration = Duration::from_secs(15);

/// Information about all other members that are not down.
#[derive(Clone, Debug, Hash)]
pub(super) struct Suspicion {
    /// The limit of silence without a grace.
    usual_silence_max: Duration,
    pub(super) grace: Duration,
    peers: Unordered<HashMap<Incarnation, PeerState>>,
    ticked: Duration,
    voters: Vec<Incarnation>,
    /// When the voters last changed. Promises that other nodes made under the previous
    /// view hold for a while.
    changed: Option<Duration>,
    /// When the first majority against a member was complete, while this node waits for
    /// votes against others.
    first_majority_at: Option<Duration>,
}

/// The result of evaluating all suspicions.
pub(super) struct Verdict {
    /// The view without the lost members.
    pub(super) next: Option<View>,
    /// The store's vote is missing.
    pub(super) needs_key: bool,
}

#[derive(Clone, Debug, Hash)]
struct PeerState {
    link: Link,
    /// The member has never been up, so it owns nothing. It is removed only if its process is dead.
    /// Otherwise it would come and go as long as its network is broken.
    is_new: bool,
    /// The peer's entry in gossip, if it has one.
    gossiped: Option<GossipEntry>,
    asked: Option<Duration>,
    /// The nodes that agreed that the peer is lost, and when.
    agreed: Unordered<HashMap<Incarnation, Duration>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Link {
    Up {
        heard: Duration,
    },
    Lost {
        since: Duration,
        heard: Duration,
        /// No process listens there, or a newer incarnation does.
        gone: bool,
        /// This node broke the link because it was silent.
        silent: bool,
    },
}

impl Suspicion {
    pub(super) fn new(silence_max: Duration) -> Suspicion {
        Suspicion {
            usual_silence_max: silence_max,
            grace: Duration::ZERO,
            peers: Unordered::default(),
            ticked: Duration::ZERO,
            voters: Vec::new(),
            changed: None,
            first_majority_at: None,
        }
    }

    fn silence_max(&self) -> Duration {
        self.usual_silence_max + self.grace
    }

    /// Keeps an entry for each member of the view that is not down.
    pub(super) fn members(&mut self, view: &View, me: Incarnation, now: Duration) {
        let live = |m: &crate::Member| m.state != State::Down && m.incarnation != me;
        self.peers
            .retain(|peer, _| view.member_of(*peer).is_some_and(live));

        let voters: Vec<_> = view.voters().map(|m| m.incarnation).collect();
        if voters != self.voters && !self.voters.is_empty() {
            self.changed = Some(now);
        }
        self.voters = voters;
        self.first_majority_at = None;

        for member in view.members.iter().filter(|m| live(m)) {
            let state = self
                .peers
                .entry(member.incarnation)
                .or_insert_with(|| PeerState {
                    link: Link::Lost {
                        since: now,
                        heard: now,
                        gone: false,
                        silent: false,
                    },
                    is_new: false,
                    gossiped: None,
                    asked: None,
                    agreed: Unordered::default(),
                });
            state.is_new = member.state == State::Joining && !member.voter;
        }

        // Votes of another view are invalid.
        for state in self.peers.values_mut() {
            state.agreed.clear();
            state.asked = None;
        }
    }

    /// The link to the peer was established, so all votes against the peer are void.
    pub(super) fn up(&mut self, peer: Incarnation, now: Duration) {
        if let Some(state) = self.peers.get_mut(&peer) {
            state.link = Link::Up { heard: now };
            state.asked = None;
            state.agreed.clear();
        }

        // A voter that was unreachable may have changed its vote.
        for state in self.peers.values_mut() {
            state.agreed.remove(&peer);
        }
    }

    /// The link to the peer broke. Records since when the peer counts as lost.
    ///
    /// `is_suspect` measures from that time. It is now if the link was already silent for too long,
    /// or if the cluster is large. Otherwise it is the time at which the peer was last heard.
    pub(super) fn lost(&mut self, peer: Incarnation, now: Duration) {
        let are_many = self.is_large_cluster();
        let silence_max = self.silence_max();
        if let Some(PeerState { link, .. }) = self.peers.get_mut(&peer)
            && let Link::Up { heard } = *link
        {
            let silent = now.saturating_sub(heard) >= silence_max;
            // A peer that receives nothing breaks the link itself, and was lost before.
            let since = if silent || are_many { now } else { heard };
            *link = Link::Lost {
                since,
                heard,
                gone: false,
                silent,
            };
        }
    }

    /// The peer's process seems to be dead. Returns whether this is new.
    pub(super) fn gone(&mut self, peer: Incarnation) -> bool {
        match self.peers.get_mut(&peer) {
            Some(PeerState {
                link: Link::Lost { gone, .. },
                ..
            }) => !std::mem::replace(gone, true),
            _ => false,
        }
    }

    /// Records when the peer was last heard, and its entry in gossip. Asks for a new link if the
    /// present one is silent.
    pub(super) fn update_peer(
        &mut self,
        peer: Incarnation,
        last: Duration,
        gossiped: Option<GossipEntry>,
        now: Duration,
        out: &mut Vec<Effect>,
    ) {
        let silence_max = self.silence_max();
        let Some(state) = self.peers.get_mut(&peer) else {
            return;
        };

        state.gossiped = gossiped;
        let (Link::Up { heard } | Link::Lost { heard, .. }) = &mut state.link;
        *heard = (*heard).max(last);
        let silent = now.saturating_sub(*heard) >= silence_max;

        if silent && matches!(state.link, Link::Up { .. }) {
            out.push(Effect::Reset(peer));
        }
    }

    /// Records the vote of `by` on a suspect. A vote for the suspect withdraws an
    /// earlier vote against it.
    pub(super) fn voted(
        &mut self,
        by: Incarnation,
        suspect: Incarnation,
        agree: bool,
        now: Duration,
    ) {
        if let Some(state) = self.peers.get_mut(&suspect) {
            if agree {
                state.agreed.insert(by, now);
            } else {
                state.agreed.remove(&by);
            }
        }
    }

    /// Time has passed. If the step is much longer than a tick, this node was suspended,
    /// and not the others.
    pub(super) fn tick(&mut self, now: Duration) {
        let gap = now.saturating_sub(self.ticked);
        self.ticked = now;
        self.grace = if gap >= TICK_LATE && !self.peers.is_empty() {
            GRACE_MAX.min(self.grace + gap + GRACE_STEP)
        } else {
            self.grace.saturating_sub(gap)
        };

        if gap < STALL || self.peers.is_empty() {
            return;
        }

        crate::metrics::muster_cluster_stalls_total().increment(1);
        // The suspension does not count as silence. Reports of death and votes from before it may
        // be outdated, so they are dropped.
        let postpone = |time: &mut Duration| *time = now.min(*time + (gap - STALL));
        for state in self.peers.values_mut() {
            match &mut state.link {
                Link::Up { heard } => postpone(heard),
                Link::Lost {
                    since, heard, gone, ..
                } => {
                    postpone(since);
                    postpone(heard);
                    *gone = false;
                }
            }

            state.agreed.clear();
        }
    }

    /// Whether the link is established.
    pub(super) fn is_linked(&self, peer: Incarnation) -> bool {
        matches!(
            self.peers.get(&peer),
            Some(PeerState {
                link: Link::Up { .. },
                ..
            })
        )
    }

    /// Whether the link is established and has received something recently.
    pub(super) fn is_heard(&self, peer: Incarnation, now: Duration) -> bool {
        let is_late = |heard: Duration| now.saturating_sub(heard) >= self.silence_max();
        matches!(self.peers.get(&peer), Some(PeerState { link: Link::Up { heard }, .. }) if !is_late(*heard))
    }

    /// How long a member may be silent before it counts as missing.
    pub(super) fn broken_after(&self) -> Duration {
        if self.is_large_cluster() {
            LARGE_CLUSTER_BROKEN_AFTER
        } else {
            BROKEN_AFTER
        }
    }

    fn is_large_cluster(&self) -> bool {
        self.peers.len() > LARGE_CLUSTER_PEERS
    }

    /// A linked peer that reports that it reaches the register.
    pub(super) fn writer(&self) -> Option<Incarnation> {
        let writes = |c: &PeerState| {
            matches!(c.link, Link::Up { .. })
                && c.gossiped
                    .is_some_and(|r| r.alive && r.register == Some(true))
        };
        self.peers
            .iter()
            .filter(|(_, c)| writes(c))
            .map(|(peer, _)| *peer)
            .min()
    }

    /// Members that other nodes hear and that have been silent to this node for so long and its
    /// grace, with their entries in gossip. So a slow node reports no missing link, and no healthy
    /// peer leaves in its place.
    pub(super) fn missing<'a>(
        &'a self,
        view: &'a View,
        now: Duration,
        silent: Duration,
    ) -> impl Iterator<Item = (&'a Member, GossipEntry)> {
        let acting = view.members.iter().filter(|m| m.is_active());
        acting.filter_map(move |member| {
            let PeerState { link, gossiped, .. } = self.peers.get(&member.incarnation)?;
            let (Link::Up { heard }
            | Link::Lost {
                heard, gone: false, ..
            }) = link
            else {
                return None;
            };
            let gossiped = gossiped.filter(|gossiped| gossiped.alive)?;
            (now.saturating_sub(*heard) >= silent + self.grace).then_some((member, gossiped))
        })
    }

    /// Whether this node hears some peers, and each of them lacks a link too.
    pub(super) fn do_all_lack_links(&self, now: Duration) -> bool {
        let is_heard = |peer: &&PeerState| {
            !peer.is_new
                && matches!(peer.link, Link::Up { heard } if now.saturating_sub(heard) < MISSING_AFTER)
        };
        let reported = self
            .peers
            .values()
            .filter(is_heard)
            .filter_map(|peer| Some(peer.gossiped?.missing));
        reported.min().is_some_and(|missing| missing > 0)
    }

    /// Whether this node has lost the peer and has no promise to it. A node outside
    /// of the view is lost.
    pub(super) fn agrees(&self, suspect: Incarnation, now: Duration) -> bool {
        self.peers
            .get(&suspect)
            .is_none_or(|state| self.has_no_promise(state, now))
    }

    /// Whether no promise of this node protects the peer: its process is dead, or it has been
    /// silent longer than a promise lasts.
    fn has_no_promise(&self, state: &PeerState, now: Duration) -> bool {
        let long_ago = |at: Duration| now.saturating_sub(at) >= self.usual_silence_max.max(PROMISE);
        match state.link {
            Link::Lost { gone: true, .. } => true,
            Link::Up { heard } | Link::Lost { heard, .. } => {
                // A change of the voters must also be that long ago, because promises under the
                // previous view hold for a while.
                long_ago(heard + self.grace) && self.changed.is_none_or(long_ago)
            }
        }
    }

    /// Computes the view without the members that a majority of voters, including this node,
    /// has lost. With an even number of voters the store is one more. Asks the other voters
    /// about every suspect.
    pub(super) fn verdict(
        &mut self,
        view: &View,
        me: Incarnation,
        has_key: bool,
        now: Duration,
        out: &mut Vec<Effect>,
    ) -> Verdict {
        let mut verdict = Verdict {
            next: None,
            needs_key: false,
        };
        if !view.member_of(me).is_some_and(|m| m.voter) {
            return verdict;
        }

        let is_suspect =
            |c: &PeerState| c.is_suspect(self.silence_max(), now) && self.has_no_promise(c, now);
        let mut suspects: Vec<Incarnation> = self
            .peers
            .iter()
            .filter(|(_, c)| is_suspect(c))
            .map(|(i, _)| *i)
            .collect();
        suspects.sort();

        let mut lost = HashSet::default();
        for suspect in suspects {
            let state = self.peers.get(&suspect).expect("suspects are contacts");
            let agrees = |voter: Incarnation| voter == me || state.is_agreed_by(voter, now);
            let others = || {
                view.voters()
                    .map(|m| m.incarnation)
                    .filter(|voter| *voter != suspect)
            };

            let voters = view.voters().count();
            let agreed = others().filter(|v| agrees(*v)).count();
            // The store decides between two halves that cannot reach each other. It does not vote
            // against a member that a voter still hears.
            let is_tie = 2 * agreed == voters && others().all(|v| agrees(v) || !self.is_linked(v));

            if 2 * agreed > voters || (is_tie && has_key) {
                lost.insert(suspect);
            } else {
                verdict.needs_key |= is_tie;
            }

            // Voters ask in groups, in the order of the view. The holder of the key asks first,
            // because only it can decide a tie.
            let earlier = view
                .voters()
                .map(|m| m.incarnation)
                .take_while(|voter| *voter != me && !has_key);
            let group =
                earlier.filter(|voter| self.is_heard(*voter, now)).count() / VOTERS_PER_GROUP;
            self.request_votes(suspect, VOTE_VALID_FOR * group as u32, now, out);
        }

        if !lost.is_empty() && !self.waits_for_more_votes(view, me, &lost, has_key, now) {
            // Only computes the next view. The caller proposes it.
            verdict.next = Some(view.with_down(|member| lost.contains(&member)));
        }
        verdict
    }

    /// Asks the other voters about a suspect, first after `delay` and then repeatedly.
    fn request_votes(
        &mut self,
        suspect: Incarnation,
        delay: Duration,
        now: Duration,
        out: &mut Vec<Effect>,
    ) {
        let state = self.peers.get_mut(&suspect).expect("suspects are contacts");
        let wait = if state.asked.is_some() {
            delay.max(VOTE_REQUEST_EVERY)
        } else {
            delay
        };
        let since = *state.asked.get_or_insert_with(|| {
            crate::metrics::muster_cluster_suspicions_total().increment(1);
            now
        });

        if now.saturating_sub(since) >= wait {
            state.asked = Some(now);
            out.push(Effect::RequestVotes { suspect });
        }
    }

    /// Whether to wait for votes against members that may have failed together with the lost ones.
    /// This node waits only while the remaining voters can still decide without the suspects.
    fn waits_for_more_votes(
        &mut self,
        view: &View,
        me: Incarnation,
        lost: &HashSet<Incarnation>,
        has_key: bool,
        now: Duration,
    ) -> bool {
        let since = *self.first_majority_at.get_or_insert(now);
        let may_follow = |peer: &Incarnation| {
            let state = self.peers.get(peer).filter(|_| !lost.contains(peer));
            state.is_some_and(|c| c.may_be_lost(self.silence_max(), self.changed, now))
        };

        let is_heard =
            |peer: Incarnation| peer == me || (self.is_linked(peer) && !may_follow(&peer));
        let heard = view.voters().filter(|m| is_heard(m.incarnation)).count();
        let voters = view.voters().count();

        let decide = 2 * heard > voters || (2 * heard == voters && has_key);
        decide && now.saturating_sub(since) < GATHER_TIME_MAX && self.peers.keys().any(may_follow)
    }
}

impl PeerState {
    /// Whether that voter has recently agreed that the peer is lost.
    fn is_agreed_by(&self, voter: Incarnation, now: Duration) -> bool {
        self.agreed
            .get(&voter)
            .is_some_and(|at| now.saturating_sub(*at) < VOTE_VALID_FOR)
    }

    /// Whether the peer may soon be lost, too: its link broke recently, or it is silent and its
    /// time has nearly passed.
    fn may_be_lost(&self, silence_max: Duration, changed: Option<Duration>, now: Duration) -> bool {
        let (Link::Up { heard } | Link::Lost { heard, .. }) = self.link;
        let silent = now.saturating_sub(heard.max(changed.unwrap_or_default()));
        let time = silence_max.max(PROMISE);
        let is_near =
            silent + GATHER_TIME_MAX >= time && silent < time + REDIAL_TIME_MAX + GATHER_TIME_MAX;
        let broke = matches!(self.link, Link::Lost { since, .. } if now.saturating_sub(since) < BROKEN_JUST_NOW);
        !self.is_new && (is_near || broke)
    }

    /// Whether the peer's process is dead, or its link has been lost for too long.
    fn is_suspect(&self, silence_max: Duration, now: Duration) -> bool {
        match self.link {
            Link::Up { .. } => false,
            Link::Lost {
                since,
                gone,
                silent,
                ..
            } => {
                let lost = now.saturating_sub(since);
                // After this node has broken a silent link, the time limit has passed already. A
                // peer that gossip considers alive still gets time for a new link.
                let time_max = match (silent, self.gossiped) {
                    (true, Some(GossipEntry { alive: true, .. })) => REDIAL_TIME_MAX,
                    (true, _) => Duration::ZERO,
                    (false, _) => silence_max,
                };
                gone || (lost >= time_max && !self.is_new)
            }
        }
    }
}
