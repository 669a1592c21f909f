//! Chooses the next view that this node wants, and the node that writes it: this node, or a peer if
//! this node cannot reach the [register](crate::ViewRegister).
//!
//! `Membership::handle` calls `act` after each input.
//!
//! The lease of a peer rests on [promises](crate::lease), and members in `voted_against` get none.
//! The [advice](crate::health::Advice) says which [share](crate::share_steps) of its slots this
//! node should take, or that it should give them up.
//!
//! Methods of `View` such as `with`, `with_state` and `next` change nothing: they return a view
//! with the next epoch.

use std::time::Duration;

use super::{DesiredState, Effect, Membership, RETRY_AFTER};
use crate::health::Advice;
use crate::lease::PROMISE;
use crate::{Identity, Incarnation, Member, NodeId, State, View, reached};

/// After this time without an answer, the register counts as unreachable.
const LATE_AFTER: Duration = Duration::from_secs(1);

impl Membership {
    /// Requests the store's key, reads the register, or proposes a view, whichever is due.
    pub(super) fn act(&mut self, now: Duration, out: &mut Vec<Effect>) {
        // Requests the key only if the lease will soon need it as the deciding vote.
        self.claim(false, now, out);

        match &self.register_call {
            Some(_) if now.saturating_sub(self.register_called_at) >= LATE_AFTER => {
                self.is_register_up = false
            }
            None if now >= self.load_at => {
                self.call(None, now);
                return out.push(Effect::Load);
            }
            _ => {}
        }

        if self.is_evicted || self.left {
            return;
        }
        if !self.is_register_up {
            return self.forward_proposal(now, out);
        }
        if self.register_call.is_some() || !self.loaded {
            return;
        }

        // A view that a peer has forwarded comes before this node's own, unless it is outdated.
        let follows = |view: &View| view.epoch == self.view.epoch.next();
        let of_peer = self.forwarded_proposal.take().filter(follows);
        if let Some(next) = of_peer.or_else(|| self.next(now, out)) {
            self.revoke_promises(&next, now);
            out.push(Effect::Propose {
                expected: self.view.epoch,
                view: next.clone(),
            });
            self.call(Some(next), now);
        }
    }

    /// A call to the register begins, with the view that it proposes.
    pub(super) fn call(&mut self, view: Option<View>, now: Duration) {
        debug_assert!(self.register_call.is_none(), "only one call runs at a time");
        self.register_call = Some(view);
        self.register_called_at = now;
    }

    /// Asks a peer that reaches the register to write the next view. This is as safe as a slow
    /// call: the register accepts the view only if no other one came first. A node that cannot
    /// reach the register neither enters the view nor goes up.
    fn forward_proposal(&mut self, now: Duration, out: &mut Vec<Effect>) {
        let is_member = self.view.member_of(self.me.incarnation).is_some();
        if !is_member || now < self.forward_at {
            return;
        }
        // The writer is a linked peer that reports by gossip that it reaches the register.
        let Some(to) = self.suspicion.writer() else {
            return;
        };

        if let Some(view) = self.next(now, out) {
            self.forward_at = now + RETRY_AFTER;
            self.revoke_promises(&view, now);
            out.push(Effect::ForwardProposal { to, view });
        }
    }

    /// Ends the promises to members that the proposed view removes. If the view takes this
    /// node's own vote, its promises to all members soon end, because it may not learn that the
    /// view was accepted.
    fn revoke_promises(&mut self, next: &View, now: Duration) {
        let had_vote = |m: &Member| {
            self.view
                .member_of(m.incarnation)
                .is_some_and(|was| was.voter)
        };
        let is_out = |m: &&Member| m.state == State::Down || (!m.voter && had_vote(m));
        let out: Vec<_> = next
            .members
            .iter()
            .filter(is_out)
            .map(|m| m.incarnation)
            .collect();

        if out.contains(&self.me.incarnation) {
            self.resigned.get_or_insert(now);
        }
        self.voted_against.extend(out);
    }

    /// Asks the store for its key if that is due. `needs` says that a removal lacks
    /// only the store's vote.
    ///
    /// `should_claim` also asks if the lease will soon need the key. It asks only for a voter among
    /// an even number of voters, and at most every 400 ms.
    fn claim(&mut self, needs: bool, now: Duration, out: &mut Vec<Effect>) {
        if !self.is_evicted && !self.left && self.lease.should_claim(needs, now) {
            out.push(Effect::Claim {
                epoch: self.view.epoch,
                requested_at: now,
            });
        }
    }

    /// The next view that this node wants, if it wants a change.
    ///
    /// A change of the node's own entry comes first. Then follow the operator's removal of a
    /// member, and last the removal of members that a majority has lost.
    fn next(&mut self, now: Duration, out: &mut Vec<Effect>) -> Option<View> {
        let me = self.me.incarnation;
        let share = if let Advice::Serve(share) = self.advice {
            Some(share)
        } else {
            None
        };
        // This incarnation is not in the view. It enters as joining, unless it wants to leave or
        // the advice is not to serve.
        let Some(mine) = self.view.member_of(me) else {
            return if self.desired_state.is_gone() {
                self.left = true;
                None
            } else {
                share.map(|_| self.view_with_self())
            };
        };

        if self.must_resign {
            return Some(self.view.with_down(|it| it == me));
        }
        if let (DesiredState::Up, Advice::Withdraw(state)) = (self.desired_state, self.advice) {
            return match state {
                State::Down => Some(self.view.with_down(|it| it == me)),
                _ => self.view.with_state(me, state),
            };
        }

        // An up node proposes only a changed share. A draining node returns at once, unless going
        // up would make it a new voter.
        let takes_slots = |share: &u8| match mine.state {
            State::Joining => self.may_go_up(),
            State::Up => *share != mine.share_percent,
            State::Draining => mine.voter || !mine.can_own() || self.may_go_up(),
            State::Down => false,
        };
        if self.desired_state == DesiredState::Up
            && let Some(share_percent) = share.filter(|it| *it > 0).filter(takes_slots)
        {
            return Some(self.view.with(Member {
                share_percent,
                ..mine.clone().in_state(State::Up)
            }));
        }

        match (self.desired_state, mine.state) {
            // For one of this node's roles, no other member is up that could take its slots.
            (DesiredState::GoneUnlessLast, _) if self.view.is_last_owner(me) => {}
            (
                DesiredState::Gone | DesiredState::GoneUnlessLast,
                State::Joining | State::Up | State::Draining,
            ) => {
                return self.view.with_state(me, State::Down);
            }
            (DesiredState::Draining, State::Joining | State::Up) => {
                return self.view.with_state(me, State::Draining);
            }
            (DesiredState::Up | DesiredState::Draining, State::Up | State::Draining)
                if self.should_leave(mine.state, now) =>
            {
                reached!("draining-node-resigns", if mine.state == State::Draining);
                // The proposal is repeated until the view changes.
                if self.resigned.is_none() {
                    tracing::warn!(
                        "this node lacks a link that others have; it leaves the cluster and joins again when its links work"
                    );
                }
                return Some(self.view.with_down(|it| it == me));
            }
            _ => {}
        }

        if let Some(next) = self.forget.take().and_then(|node| self.view_without(&node)) {
            return Some(next);
        }
        if self.is_stand_alone {
            return None;
        }

        let is_back = |peer: &Incarnation| *peer == me || self.suspicion.is_heard(*peer, now);
        if self.voted_against.iter().any(is_back) {
            // The member is reachable after all. A new epoch invalidates the vote against it, which
            // another node may still count.
            return Some(self.view.next(self.view.members.clone()));
        }

        let key = self.lease.has_key(now);
        // Asks the other voters about lost members, and returns a view without those that a
        // majority has lost.
        let verdict = self.suspicion.verdict(&self.view, me, key, now, out);
        self.claim(verdict.needs_key, now, out);
        verdict.next
    }

    /// Whether this node may go up. It must reach the register and every member that is up, and a
    /// majority must know the last change of the voters. Without voters there is no owner yet, and
    /// the first owner waits for no other node.
    fn may_go_up(&self) -> bool {
        let is_first = self.me.can_own() && self.view.voters().next().is_none();
        let reached = |m: &Member| {
            self.suspicion.is_linked(m.incarnation) || m.incarnation == self.me.incarnation
        };

        let mut up = self.view.members.iter().filter(|m| m.state == State::Up);
        let is_heard = self.reaches_majority() && up.all(reached) && self.lease.is_settled();
        self.is_register_up && (self.is_stand_alone || is_first || is_heard)
    }

    /// Whether this node leaves because it has no link to a live peer. The node that leaves is, in
    /// this order: one that drains, the one that lacks more links, the one that cannot reach the
    /// register, the one with the higher name. While the view changes, no node leaves: many nodes
    /// that start at once on a busy machine are silent at times, and leaving would add load.
    fn should_leave(&self, state: State, now: Duration) -> bool {
        // All nodes may miss the same dead peer, whose last gossip has reported a missing link. The
        // vote must come first. So this node waits longer if each peer that it still hears reports
        // a missing link too.
        let vote_time = if self.suspicion.do_all_lack_links(now) {
            PROMISE
        } else {
            Duration::ZERO
        };
        // `broken_after` is the silence after which a link counts as broken: 1.5 s, or 3.5 s
        // in a large cluster.
        let missed_after = self.suspicion.broken_after() + vote_time;
        if now.saturating_sub(self.view_received_at) < missed_after {
            return false;
        }

        let missing = self.missing(now);
        let leaves = state == State::Draining;
        let loses_to = |(peer, theirs): (&Member, super::GossipEntry)| {
            let reaches = theirs.register.unwrap_or(self.is_register_up);
            let mine = (missing, !self.is_register_up, &self.me.node);
            let its = (theirs.missing, !reaches, &peer.node);
            reached!("draining-node-stays-for-silent-peer", if leaves && theirs.missing == 0);
            // A peer that reports no missing link may be about to fail itself.
            theirs.missing > 0 && peer.state == State::Up && (leaves || mine > its)
        };

        // `missing` lists the active members that gossip considers alive, but that this node has
        // not heard for that time.
        let acting = self.view.members.iter().filter(|m| m.is_active()).count();
        acting > 2
            && self
                .suspicion
                .missing(&self.view, now, missed_after)
                .any(loses_to)
    }

    /// The view with this incarnation in it. It replaces an older incarnation of this node, and
    /// takes over its vote.
    fn view_with_self(&self) -> View {
        let before = self.view.member(&self.me.node);
        let voter = before.is_some_and(|m| m.voter);
        let next = self.view.with(Member {
            state: State::Joining,
            voter,
            ..self.me.clone()
        });
        View {
            identity: self.config.as_ref().map(Identity::of),
            ..next
        }
    }

    /// The view without that node, if an operator may remove it: it is down, or it has never been
    /// up and has no link.
    fn view_without(&self, node: &NodeId) -> Option<View> {
        let member = self.view.member(node)?;
        member
            .is_removable(self.suspicion.is_linked(member.incarnation))
            .then(|| self.view.without(node))
    }
}
