//! Decides when to propose a new view, what it contains, and which members count as dead. This
//! module is pure: time and events are inputs, actions are outputs.
//!
//! A proposal becomes the current view when the [register](crate::ViewRegister) accepts it. To
//! remove another member, the proposer also needs the votes of a majority of
//! [voters](crate::Member::voter) that have lost the member, too. With an even number of voters the
//! store's key counts as one more vote. A voter that has voted against a member makes it no
//! promises as long as the view is the same. So the lease of the removed owner has ended before its
//! successor begins. The removed member learns of it from the view, and stops.
//!
//! Only members that own slots vote, and one view removes members that fail together. Two cases
//! need no waiting: a new process of the same node, and a machine that refuses connections to the
//! port of a dead process.
//!
//! If only the link between two nodes is broken, one of them leaves the view until it
//! reaches every member. That is the node that lacks more links, or cannot reach the store,
//! or has the higher name.
//!
//! The driver (`driver.rs`) calls `Membership::handle` for each event and every 100 ms, and
//! performs the effects. `lease.rs` explains promises and the store's key. `health.rs` gives the
//! advice whether an impaired node should give up its slots.

mod proposal;
mod suspicion;
#[cfg(test)]
mod tests;

use std::time::Duration;

use crate::health::Advice;
use crate::lease::Lease;
pub use crate::lease::PROMISE;
use crate::map::{HashSet, Unordered};
use crate::{Config, Conflict, Epoch, Incarnation, Limits, Member, NodeId, State, View};
pub(crate) use suspicion::GRACE_MAX;
use suspicion::{MISSING_AFTER, Suspicion};

/// The register is read at this interval even without any news.
const POLL_EVERY: Duration = Duration::from_secs(1);
/// After a failed call the register is tried again after this time.
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// A node that has proposed to lose its own vote answers pings as a voter for this time. If many
/// nodes leave at once, each of them proposes this repeatedly.
const RESIGNED_FOR: Duration = Duration::from_millis(100);

/// The state that the node wants to have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum DesiredState {
    /// In the view, without slots.
    Joining,
    /// Up, as soon as it has links to a majority.
    Up,
    /// Draining.
    Draining,
    /// Down, after an orderly departure.
    Gone,
    /// As `Gone`, but only from a view in which another member can take its slots.
    GoneUnlessLast,
}

impl DesiredState {
    pub(crate) fn is_gone(self) -> bool {
        matches!(self, Self::Gone | Self::GoneUnlessLast)
    }
}

/// An event.
#[derive(Clone, Debug, Hash)]
pub enum Input {
    /// The register was read.
    Loaded(Option<View>),
    /// The register accepted the proposal, or had a newer view.
    Proposed(bool),
    /// The register could not be reached.
    RegisterUnavailable,
    /// A peer reported the current view.
    ViewReported(View),
    /// A node reported a view of that epoch.
    Epoch(Epoch),
    /// A node that is not in the view claims to be a member.
    UnknownNode,
    /// The link to the peer was established.
    Up(Incarnation),
    /// The link to the peer broke.
    Lost(Incarnation),
    /// No process listens at the peer's address, or a newer incarnation does.
    Gone(Incarnation),
    /// The current information about a peer.
    PeerStatus {
        /// The peer.
        peer: Incarnation,
        /// When its link last received anything.
        heard: Duration,
        /// When the last ping was sent that the peer answered while it knew no
        /// newer view. Zero: none.
        answered: Duration,
        /// The peer's entry in gossip.
        gossiped: Option<GossipEntry>,
    },
    /// A peer reported that it knows the view of that epoch.
    EpochKnown(Incarnation, Epoch),
    /// The store was asked for its key at that time, and gave it or refused.
    Claimed {
        requested_at: Duration,
        granted: bool,
    },
    /// A peer asks whether this node has lost the suspect, too.
    VoteRequested {
        by: Incarnation,
        suspect: Incarnation,
    },
    /// A peer that cannot reach the register asks this node to write a view.
    ProposalForwarded(View),
    /// A peer voted on a suspect. The vote is valid for the view of that epoch.
    Voted {
        by: Incarnation,
        epoch: Epoch,
        suspect: Incarnation,
        agree: bool,
    },
    /// The desired state of this node changed.
    DesiredState(DesiredState),
    /// An operator removes a member from the view.
    Forget(NodeId),
    /// This incarnation cannot continue, and must leave the view.
    Resign(Incarnation),
    /// Time has passed.
    Tick,
}

/// A peer's entry in gossip. It is evidence, not proof.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct GossipEntry {
    /// Whether gossip considers the peer alive.
    pub alive: bool,
    /// The number of links that the peer reports as missing.
    pub missing: u16,
    /// Whether the peer reaches the register and can write for others. None: its version
    /// does not report it.
    pub register: Option<bool>,
}

/// An action.
#[derive(Debug, Clone, PartialEq)]
pub enum Effect {
    /// Read the register.
    Load,
    /// Ask the store for its key, for the view of that epoch.
    Claim {
        epoch: Epoch,
        requested_at: Duration,
    },
    /// Compare-and-set the register.
    Propose { expected: Epoch, view: View },
    /// Ask a peer to write the view, because this node cannot reach the register.
    ForwardProposal { to: Incarnation, view: View },
    /// This is the current view. If this node wrote it, this node sends it to all peers.
    Adopt { view: View, broadcast: bool },
    /// Ask all linked voters about a suspect.
    RequestVotes { suspect: Incarnation },
    /// Send a vote on a suspect.
    Vote {
        to: Incarnation,
        epoch: Epoch,
        suspect: Incarnation,
        agree: bool,
    },
    /// Replace a silent link.
    Reset(Incarnation),
    /// This incarnation was removed from the cluster.
    Evicted,
    /// This incarnation was removed, and another process that started later has this node's name.
    Replaced,
    /// The store belongs to other nodes. This process must end.
    Refused(Conflict),
}

/// A node's knowledge of its cluster, and its own desired state.
#[derive(Clone, Debug, Hash)]
pub struct Membership {
    /// This node's entry in the view.
    me: Member,
    /// The node has no network, so no other node can be up.
    is_stand_alone: bool,
    /// The source of the identity that this node writes into the view. None in a simulation.
    config: Option<Config>,
    desired_state: DesiredState,
    /// Restricts [`DesiredState::Up`] while this node is impaired.
    advice: Advice,
    view: View,
    /// When this node received the view.
    view_received_at: Duration,
    suspicion: Suspicion,
    lease: Lease,
    /// Members against which this node has voted in this view. Its answers to their pings contain
    /// no promise. If the set contains this node, it no longer acts as an owner.
    voted_against: Unordered<HashSet<Incarnation>>,
    /// When this node proposed to lose its own vote, if the view has not changed since.
    resigned: Option<Duration>,
    /// The running call to the register, and the view that it proposes.
    register_call: Option<Option<View>>,
    /// When that call began.
    register_called_at: Duration,
    /// A view that a peer asked this node to write.
    forwarded_proposal: Option<View>,
    /// When a peer may next be asked to write a view.
    forward_at: Duration,
    /// The view that was last read is the current one, so a proposal can succeed.
    loaded: bool,
    /// The register answered the last call.
    is_register_up: bool,
    load_at: Duration,
    forget: Option<NodeId>,
    /// See [`Input::Resign`].
    must_resign: bool,
    is_evicted: bool,
    /// This node left the cluster by its own decision.
    left: bool,
}

impl Membership {
    /// A node that has not read the register yet.
    pub fn new(
        me: Member,
        desired_state: DesiredState,
        is_stand_alone: bool,
        limits: &Limits,
    ) -> Membership {
        Membership {
            suspicion: Suspicion::new(limits.silence_max),
            lease: Lease::new(me.incarnation, is_stand_alone),
            voted_against: Unordered::default(),
            me,
            is_stand_alone,
            config: None,
            desired_state,
            advice: Advice::Serve(Member::SHARE_FULL),
            view: View::default(),
            view_received_at: Duration::ZERO,
            register_call: None,
            register_called_at: Duration::ZERO,
            forwarded_proposal: None,
            resigned: None,
            forward_at: Duration::ZERO,
            loaded: false,
            is_register_up: false,
            load_at: Duration::ZERO,
            forget: None,
            must_resign: false,
            is_evicted: false,
            left: false,
        }
    }

    /// The node enters only a view that permits the identity of this configuration.
    pub(crate) fn with_identity(self, config: Option<Config>) -> Membership {
        Membership { config, ..self }
    }

    /// Sets the advice for the current view. It takes effect with the next input.
    pub(crate) fn set_advice(&mut self, advice: Advice) {
        self.advice = advice;
    }

    /// The current view.
    pub fn view(&self) -> &View {
        &self.view
    }

    /// Whether the register answered the last call.
    pub fn is_register_up(&self) -> bool {
        self.is_register_up
    }

    /// The time until which this node may act as an owner. [`Duration::MAX`]: no limit.
    pub fn lease(&self) -> Duration {
        let gave_up = self.voted_against.contains(&self.me.incarnation);
        if (self.is_evicted || self.left || gave_up) && !self.is_stand_alone {
            Duration::ZERO
        } else {
            self.lease.until()
        }
    }

    /// Whether answers to this peer's pings contain a promise. A node that has proposed to lose its
    /// own vote may be out of the view without knowing it, so its promises soon end. Other nodes
    /// remove no member for [`crate::lease::PROMISE`] after the voters have changed; that is longer
    /// than a lease plus this delay.
    pub fn promises(&self, peer: Incarnation, now: Duration) -> bool {
        let may_be_out = self
            .resigned
            .is_some_and(|at| now.saturating_sub(at) >= RESIGNED_FOR);
        !self.voted_against.contains(&peer) && !may_be_out
    }

    /// The number of active members that gossip considers alive, but that this node has not heard
    /// for a while.
    pub fn missing(&self, now: Duration) -> u16 {
        let missing = self.suspicion.missing(&self.view, now, MISSING_AFTER);
        u16::try_from(missing.count()).unwrap_or(u16::MAX)
    }

    /// The time that this node adds to its limits for the silence of others, because it lacks
    /// processor time itself.
    pub(crate) fn grace(&self) -> Duration {
        self.suspicion.grace
    }

    /// Whether this node left by its own decision.
    pub fn left(&self) -> bool {
        self.left
    }

    /// Whether this node is up, has read the current view, and has links to a majority.
    pub(crate) fn is_ready(&self) -> bool {
        let up = self
            .view
            .member_of(self.me.incarnation)
            .is_some_and(|m| m.state == State::Up);
        let (linked, voters) = self.linked();
        // With an even number of voters the register counts as one more.
        up && self.loaded && (2 * linked > voters || (2 * linked == voters && self.is_register_up))
    }

    /// Handles one input and appends the resulting actions to `out`, in order.
    pub fn handle(&mut self, input: Input, now: Duration, out: &mut Vec<Effect>) {
        // This comes first. If this node itself was suspended, silence of others during that
        // time does not count.
        self.suspicion.tick(now);

        match input {
            Input::Loaded(view) => self.loaded(view, now, out),
            Input::Proposed(agreed) => self.proposed(agreed, now, out),
            Input::RegisterUnavailable => {
                self.register_call = None;
                self.is_register_up = false;
                self.load_at = now + RETRY_AFTER;
            }
            Input::ViewReported(view) if view.epoch > self.view.epoch => {
                self.adopt(view, false, now, out)
            }
            Input::ViewReported(_) => {}
            Input::Epoch(epoch) => self.note_epoch(epoch, now),
            Input::UnknownNode => self.load_at = now,
            Input::Up(peer) => self.suspicion.up(peer, now),
            Input::Lost(peer) => self.suspicion.lost(peer, now),
            Input::Gone(peer) => {
                // `suspicion.gone` is true only for the first such report while the link is lost.
                // The lease then stops counting that peer's promises.
                if self.suspicion.gone(peer) {
                    self.lease.gone(peer, now);
                }
            }
            Input::PeerStatus {
                peer,
                heard,
                answered,
                gossiped,
            } => {
                // Asks for a reset of the link if the peer has been silent for too long.
                self.suspicion.update_peer(peer, heard, gossiped, now, out);
                // This node has voted against the peer, which may be out of the view. Its
                // answers do not count.
                if answered > Duration::ZERO && !self.voted_against.contains(&peer) {
                    self.lease.answered(peer, answered);
                }
                // This input never causes a proposal. The next input, at the latest a tick, does.
                return;
            }
            Input::EpochKnown(peer, epoch) => {
                self.lease.set_known_epoch(peer, epoch);
                self.note_epoch(epoch, now);
            }
            Input::Claimed {
                requested_at,
                granted,
            } => self.claimed(requested_at, granted, now),
            Input::VoteRequested { by, suspect } => self.vote(by, suspect, now, out),
            Input::ProposalForwarded(view) => self.forwarded_proposal = Some(view),
            Input::Voted {
                by,
                epoch,
                suspect,
                agree,
            } if epoch == self.view.epoch => {
                self.suspicion.voted(by, suspect, agree, now);
            }
            Input::Voted { .. } => {}
            Input::DesiredState(desired_state) => self.desired_state = desired_state,
            Input::Forget(node) => self.forget = Some(node),
            Input::Resign(incarnation) => self.must_resign |= incarnation == self.me.incarnation,
            Input::Tick => {}
        }

        // Reads the register or proposes a view, if either is due now.
        self.act(now, out);
    }

    /// Reads the register at once if another node knows a newer view.
    fn note_epoch(&mut self, epoch: Epoch, now: Duration) {
        if epoch > self.view.epoch {
            self.load_at = now;
        }
    }

    /// Answers a request for a vote. After a vote against the suspect, this node makes no more
    /// promises to it in this view.
    fn vote(
        &mut self,
        by: Incarnation,
        suspect: Incarnation,
        now: Duration,
        out: &mut Vec<Effect>,
    ) {
        // A peer that asks about this node has not heard yet that it is back. `agrees` is true if
        // the suspect's process is dead, or has been silent for longer than a promise lasts. It is
        // also true if the suspect is down or absent in this node's view.
        let agree = suspect != self.me.incarnation && self.suspicion.agrees(suspect, now);
        if agree {
            self.voted_against.insert(suspect);
        }

        out.push(Effect::Vote {
            to: by,
            epoch: self.view.epoch,
            suspect,
            agree,
        });
    }

    fn claimed(&mut self, asked: Duration, granted: bool, now: Duration) {
        self.lease.claimed(asked, granted, now);
        if !granted {
            // There may be a newer view.
            self.load_at = now;
        }
    }

    /// Handles a read of the register. Adopts the stored view, or repairs it if the store has
    /// lost recent writes.
    fn loaded(&mut self, view: Option<View>, now: Duration, out: &mut Vec<Effect>) {
        self.register_call = None;
        self.is_register_up = true;
        self.load_at = now + POLL_EVERY;

        let view = view.unwrap_or_default();
        if let Some(next) = self.repair_of(&view) {
            out.push(Effect::Propose {
                expected: view.epoch,
                view: next.clone(),
            });
            return self.call(Some(next), now);
        }

        self.loaded = true;
        // The store had no newer view when the call began. The lease can need that proof while a
        // joining member may become a further voter.
        self.lease.confirm_view(self.register_called_at);
        if view != self.view {
            self.adopt(view, false, now, out);
        }
    }

    /// The view that must replace the stored one, if the store has lost recent writes. It has the
    /// newest known members.
    ///
    /// A starting node can have continued the outdated view, and joins again afterwards. Only a
    /// node that is in both views replaces the other one, so two nodes that do not know each other
    /// never overwrite their views in turn.
    fn repair_of(&self, stored: &View) -> Option<View> {
        if stored.epoch < self.view.epoch {
            return Some(self.view.clone());
        }

        // A fork: the stored view continues an older view than this node's, and has changed only
        // incarnations that this node's view lacks. The repair has this node's members, and an
        // epoch above the stored one.
        let is_fork = stored.members != self.view.members
            && stored.member_of(self.me.incarnation).is_some()
            && self.view.is_forked_by_new_nodes(stored);
        is_fork.then(|| self.view.continued_beyond(stored.epoch))
    }

    /// Handles the answer to a proposal. An accepted view becomes the current one. After a refusal
    /// the register is read again.
    fn proposed(&mut self, agreed: bool, now: Duration, out: &mut Vec<Effect>) {
        self.is_register_up = true;
        match self.register_call.take().flatten() {
            Some(view) if agreed => {
                self.loaded = true;
                self.lease.confirm_view(self.register_called_at);
                self.load_at = now + POLL_EVERY;
                // A peer may have reported a newer view meanwhile.
                if view.epoch > self.view.epoch {
                    self.adopt(view, true, now, out);
                }
            }
            _ => {
                self.loaded = false;
                self.load_at = now;
            }
        }
    }

    /// Makes the view the current one. Ends this incarnation if the view removes,
    /// replaces or refuses it.
    fn adopt(&mut self, view: View, broadcast: bool, now: Duration, out: &mut Vec<Effect>) {
        debug_assert!(view.epoch >= self.view.epoch, "the epoch never falls");

        if view
            .member_of(self.me.incarnation)
            .is_some_and(|m| m.node != self.me.node)
        {
            // Another node started in the same microsecond, and both have the same incarnation.
            return self.end(Effect::Evicted, out);
        }

        // Before this node enters a view, it checks that the store does not belong to another
        // cluster or to a stand-alone node.
        let is_absent = view.member_of(self.me.incarnation).is_none();
        if is_absent
            && let Some(conflict) = self
                .config
                .as_ref()
                .and_then(|mine| Conflict::find(mine, &view))
        {
            return self.end(Effect::Refused(conflict), out);
        }

        // A paused node can miss the view in which it was down. Its state is outdated all the same.
        let was_removed = is_absent
            && self
                .view
                .member_of(self.me.incarnation)
                .is_some_and(Member::is_active);

        self.view = view;
        self.view_received_at = now;
        // Votes and resignations count for one view only. `members` discards the votes of others.
        self.suspicion.members(&self.view, self.me.incarnation, now);
        self.lease.set_view(&self.view);
        self.voted_against.clear();
        self.resigned = None;
        if !matches!(self.advice, Advice::Serve(_)) {
            // Another node may have withdrawn first.
            self.advice = Advice::Wait;
        }

        out.push(Effect::Adopt {
            view: self.view.clone(),
            broadcast,
        });

        // `mine` is the entry with this node's name. `replaces` is true if it is not down, and
        // belongs to a process that started later and has another link address.
        let end = self.view.member(&self.me.node).and_then(|mine| {
            if mine.replaces(&self.me) {
                return Some(Effect::Replaced);
            }
            let is_out = if mine.incarnation == self.me.incarnation {
                mine.state == State::Down
            } else {
                mine.incarnation > self.me.incarnation
            };
            is_out.then_some(Effect::Evicted)
        });

        if let Some(end) = end.or(was_removed.then_some(Effect::Evicted)) {
            self.end(end, out);
        }
    }

    /// This incarnation is no longer a member.
    ///
    /// A node that wanted to leave only records that it has left, and `end` is not emitted.
    fn end(&mut self, end: Effect, out: &mut Vec<Effect>) {
        if self.desired_state.is_gone() {
            self.left = true;
        } else if !self.is_evicted {
            self.is_evicted = true;
            out.push(end);
        }
    }

    fn reaches_majority(&self) -> bool {
        let (linked, voters) = self.linked();
        voters == 0 || 2 * linked > voters || self.is_stand_alone
    }

    /// How many voters this node reaches, including itself if it is one, and how many there are.
    fn linked(&self) -> (usize, usize) {
        let reached = |m: &Member| {
            m.incarnation == self.me.incarnation || self.suspicion.is_linked(m.incarnation)
        };
        let linked = self.view.voters().filter(|m| reached(m)).count();
        (linked, self.view.voters().count())
    }
}
