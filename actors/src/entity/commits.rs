//! The commit pipeline: the effects of steps wait here, and leave in the order of their steps.
//!
//! The first step waits for three things: the commit of its changes, the lease of this node, and
//! room on the links to its sockets. A step without changes waits too, because its effects can show
//! the changes of earlier steps.
//!
//! Three kinds of effects lead to further steps:
//!
//! - [Queries](super::queries), and writes that may fail, continue in the order in
//!   which they were sent.
//! - A [write that must succeed](super::writes) continues after the earlier ones, and after all
//!   queries that were sent before its confirmation.
//! - An `Ask` continues as soon as it has its answer.
//!
//! A write that replaces data is followed by its removal from the replica, for which
//! later effects wait.
//!
//! The [replication](crate::replication::sender) decides when a change is committed.

use std::collections::VecDeque;

use actix::{AsyncContext, Context};
use muster_backoff::Backoff;
use muster_cluster::{Lsn, reached, simulation};
use muster_proto::machine::Effect;

use super::{EntityActor, EntityKind};
use crate::delivery::completion::{DeliveryContext, IdempotencyKey};
use crate::overload::backpressure::ByteReservation;

// queue: Effects and handovers that wait for a lease or a link | {BLOCKED_STEPS_MAX} steps for each entity | FIFO | {RELEASE_RETRY} | Inputs get `resource-constraint`.

/// The pauses between checks for a lease or for room on a link.
pub(super) const RELEASE_RETRY: Backoff = Backoff::millis(50, 400);
/// Number of steps whose effects may wait for a lease or a link. Further inputs are refused with
/// `resource-constraint`.
pub(super) const BLOCKED_STEPS_MAX: usize = 1_024;

/// Names the [pending effects](crate::delivery::tracker::PendingEffects) of a step.
#[derive(Clone, Copy)]
pub(super) struct PendingStep {
    pub(super) number: u32,
    /// See [`inherited_key`](crate::delivery::exactly_once::inherited_key).
    pub(super) key: Option<IdempotencyKey>,
}

/// Effects that wait for their changes to be committed.
pub(super) struct UncommittedEffects<M: EntityKind> {
    pub(super) lsn: Lsn,
    pub(super) effects: Vec<Effect<M>>,
    /// The context of the input that caused them.
    pub(super) delivery: DeliveryContext,
    /// Their entry in the tracker.
    pub(super) pending: Option<PendingStep>,
    /// Whether the step changed the machine.
    pub(super) commits: bool,
    pub(super) _reserved: Option<ByteReservation>,
}

impl<M: EntityKind> UncommittedEffects<M> {
    /// Effects that wait only for the earlier changes, up to `lsn`.
    pub(super) fn without_change(
        lsn: Lsn,
        effects: Vec<Effect<M>>,
        delivery: DeliveryContext,
    ) -> Self {
        Self {
            lsn,
            effects,
            delivery,
            pending: None,
            commits: false,
            _reserved: None,
        }
    }
}

/// The steps whose effects wait.
pub(super) struct CommitPipeline<M: EntityKind> {
    steps: VecDeque<UncommittedEffects<M>>,
    /// Whether the timer that checks for a lease or a link runs.
    is_blocked: bool,
    /// The number of these checks since effects were last released.
    blocked_checks: u8,
}

impl<M: EntityKind> Default for CommitPipeline<M> {
    fn default() -> Self {
        Self {
            steps: VecDeque::new(),
            is_blocked: false,
            blocked_checks: 0,
        }
    }
}

impl<M: EntityKind> CommitPipeline<M> {
    pub(super) fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.steps.len()
    }

    /// The number of waiting steps, while the entity waits for a lease or a link.
    pub(super) fn blocked_steps(&self) -> Option<usize> {
        self.is_blocked.then_some(self.steps.len())
    }
}

impl<M: EntityKind> EntityActor<M> {
    /// Performs the effects of the newest step, or lets them wait.
    pub(super) fn submit(&mut self, held: UncommittedEffects<M>, ctx: &mut Context<Self>) {
        debug_assert!(
            self.commits
                .steps
                .back()
                .is_none_or(|last| last.lsn <= held.lsn),
            "steps commit in order"
        );

        if self.commits.is_empty() && self.may_release(&held, ctx) {
            self.perform_all(held, ctx);
        } else {
            self.commits.steps.push_back(held);
            self.release(ctx);
        }
    }

    /// Performs, in order, the effects whose changes are committed.
    pub(super) fn release(&mut self, ctx: &mut Context<Self>) {
        while let Some(held) = self.commits.steps.pop_front() {
            if !self.may_release(&held, ctx) {
                return self.commits.steps.push_front(held);
            }
            self.commits.blocked_checks = 0;
            // As `perform_all`, but a crash during this work is attributed to the
            // input of the step.
            self.perform_recorded(held, ctx);
        }

        // An empty queue would keep its capacity, so a new one frees that memory.
        self.commits.steps = VecDeque::new();
    }

    /// Whether the effects can be performed now. They may have to wait for their changes to be
    /// committed, for a lease, or for a full link to a socket.
    fn may_release(&mut self, held: &UncommittedEffects<M>, ctx: &mut Context<Self>) -> bool {
        // Only a build that tests break on purpose ignores the fence.
        if !self.context.ignores_fence() && !self.replica.is_committed(held.lsn) {
            return false;
        }

        let is_full =
            |effect: &_| matches!(effect, Effect::Socket(to, _) if self.context.is_full(to.node));
        let waits = self.context.is_fenced() || held.effects.iter().any(is_full);
        if waits {
            reached!("effects-wait-for-lease-or-link");
            self.release_later(ctx);
        }
        !waits
    }

    /// Checks again soon whether effects can be performed, and whether the entity can move.
    /// At most one such timer runs. The check for the move is part of `after_step`.
    pub(super) fn release_later(&mut self, ctx: &mut Context<Self>) {
        if !std::mem::replace(&mut self.commits.is_blocked, true) {
            let pause =
                RELEASE_RETRY.pause(self.commits.blocked_checks.into(), simulation::random());
            self.commits.blocked_checks = self.commits.blocked_checks.saturating_add(1);
            ctx.run_later(pause, |owner, ctx| {
                owner.commits.is_blocked = false;
                owner.release(ctx);
                owner.after_step(ctx);
            });
        }
    }
}
