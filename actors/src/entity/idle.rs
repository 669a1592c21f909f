//! Removes an idle entity from memory.
//!
//! An idle entity stays while a sender can still repeat an input, because only its tracker
//! recognises the repetition. That time is the [retention](crate::delivery::retention). Before it
//! ends, the entity [revokes](muster_cluster::ReplicaSet) its replicas.
//!
//! After the entity of a [sleeping account](muster_proto::session::sleeping) ends, the registry
//! keeps that account as compressed data.
//!
//! The entity ends only when its replica is [quiet](muster_cluster::ReplicaSet::is_quiet), and its
//! tracker has no pending effects. `unacked` is *clear* when no input of a client waits for its
//! confirmation.

use std::any::Any;
use std::time::Duration;

use actix::{ActorContext, AsyncContext, Context};
use muster_proto::machine::{ClusterTime, Input};
use tokio::time::Instant;

use super::timer::QuietTimer;
use super::{EntityActor, EntityKind, Exit, State, input};
use crate::context::NodeContext;
use crate::delivery::tracker::{DeliveryTracker, seconds};
use crate::state::registry::{SessionCount, SleepingAccount};

/// How long an idle entity stays in memory.
const LINGER: Duration = Duration::from_secs(10);
/// A message extends that time, unless the node has so many more accounts than sessions in memory.
const OFFLINE_ACCOUNTS_MAX: usize = 20_000;

/// The idempotency keys for which an idle entity stays in memory.
#[derive(Clone, Copy, Default)]
pub(super) struct NeededKeys {
    /// The time of the newest one.
    newest_at: Option<Instant>,
    /// Whether one of their inputs may [outlast sessions](input::outlasts_sessions).
    outlast_sessions: bool,
}

impl NeededKeys {
    /// All keys of an inherited tracker.
    pub(super) fn of(tracker: &DeliveryTracker, now: ClusterTime) -> Self {
        let age = tracker
            .last_input_at()
            .map(|at| Duration::from_secs(seconds(now).saturating_sub(at).into()));
        Self {
            newest_at: age.and_then(|age| Instant::now().checked_sub(age)),
            outlast_sessions: !tracker.is_empty(),
        }
    }

    /// Notes that an input with a key has just changed the entity.
    pub(super) fn add(&mut self) {
        self.newest_at = Some(Instant::now());
    }

    /// Notes that a routed input with a key has arrived.
    pub(super) fn note_input(&mut self, input: &Input) {
        self.outlast_sessions = self.outlast_sessions || input::outlasts_sessions(input);
    }

    pub(super) fn is_empty(self) -> bool {
        self.newest_at.is_none()
    }

    /// Whether the account sleeps, and has keys for which it must stay in memory all the same.
    pub(super) fn keep_sleeping_account(self, count: &SessionCount) -> bool {
        self.outlast_sessions && count.sleeping_devices > 0
    }

    /// The time until the next attempt to end an idle entity.
    pub(super) fn linger_time(self, context: &NodeContext) -> Duration {
        self.remaining_retention(context).max(LINGER)
    }

    /// Whether the tracker is still needed. A sleeping account does not wait for inputs that only
    /// its ended sessions took.
    fn expect_repetitions(self, context: &NodeContext, count: &SessionCount) -> bool {
        // After an outage of the store, a failover can still repeat the messages of that time, so
        // each account waits.
        let waits = self.outlast_sessions
            || count.sleeping_devices == 0
            || context.store_outage.is_recent();
        waits && !self.remaining_retention(context).is_zero()
    }

    /// How much longer a sender can repeat the newest input that has a key. This sets a timer, so it
    /// counts by the node's clock. `TrackerTime::remaining` counts whole seconds of cluster time.
    fn remaining_retention(self, context: &NodeContext) -> Duration {
        let retention = Duration::from_secs(context.deliveries.retention.seconds().into());
        self.newest_at
            .map_or(Duration::ZERO, |at| retention.saturating_sub(at.elapsed()))
    }
}

impl<M: EntityKind> EntityActor<M> {
    /// Ends the entity if it stays idle until no input can be repeated any more.
    pub(super) fn end_if_idle(&mut self, ctx: &mut Context<Self>) {
        if !self.is_idle() || self.timers.linger.is_running() {
            return;
        }

        self.timers.linger = QuietTimer::Quiet;
        ctx.run_later(self.keys.linger_time(&self.context), |owner, ctx| {
            // After a message the account stays, because the next one would probably load it again.
            let registry = owner.context.kinds.of::<M>();
            let stays = !owner.timers.linger.expire()
                && registry.count() < registry.sessions() + OFFLINE_ACCOUNTS_MAX;
            if stays || !owner.try_end(ctx) {
                owner.after_step(ctx);
            }
        });
    }

    /// Ends the entity if that loses nothing and no call waits. Returns whether it did.
    pub(super) fn try_end(&mut self, ctx: &mut Context<Self>) -> bool {
        let is_busy =
            !self.continuations.is_empty() || !self.commits.is_empty() || self.exit.is_handover();
        // While the slot arrives, the absence of the entity would let a replica take its place.
        if is_busy
            || !self.inbox.is_empty()
            || !self.is_idle()
            || self.keys.expect_repetitions(&self.context, &self.sessions)
            || self.context.handovers.awaits(M::ROLE, self.slot)
        {
            return false;
        }

        // The next entity at this address knows of no replica, and would commit
        // without revoking it.
        self.replica.revoke_all::<M>(&self.context, &self.address);
        // `continue_ending` tries again when a holder has confirmed.
        if !self.replica.is_quiet() {
            self.exit = Exit::Idle;
            return false;
        }
        if !self.retire_if_quiet() {
            return false;
        }

        self.state = State::Gone;
        ctx.stop();
        true
    }

    /// Tries again to end the entity, if it has waited for the revocation of its replicas.
    /// Called when a holder confirms a revocation. An eviction, which drops an invalid machine,
    /// waits for that too.
    pub(super) fn continue_ending(&mut self, ctx: &mut Context<Self>) {
        if matches!(self.exit, Exit::Idle) {
            self.exit = Exit::None;
            // The mailbox counts the present call until it is handled.
            ctx.run_later(Duration::ZERO, |owner, ctx| _ = owner.try_end(ctx));
        } else {
            self.continue_eviction(ctx);
        }
    }

    /// Removes the entity from the registry, unless a call waits. A sleeping account
    /// stays there as data.
    fn retire_if_quiet(&self) -> bool {
        let State::Ready(machine) = &self.state else {
            return false;
        };

        debug_assert!(
            self.replica.is_quiet() && self.tracker.is_settled(),
            "an idle entity ends only with a quiet replica and without pending effects"
        );

        let context = &self.context;
        let address = &self.address;
        let session = (machine.as_ref() as &dyn Any).downcast_ref();
        let account = session.and_then(|session| SleepingAccount::of(session, &context.features));
        let still_ours = || context.membership.owns(M::ROLE, self.slot);

        context
            .kinds
            .of::<M>()
            .retire_if_quiet(self.slot, address, || account.filter(|_| still_ours()))
    }

    /// Whether the entity can be removed from memory without a loss.
    pub(super) fn is_idle(&mut self) -> bool {
        let State::Ready(machine) = &self.state else {
            return false;
        };
        machine.is_idle()
            && self.writes.is_none()
            && self.tracker.is_settled()
            && self.unacked.is_clear()
    }
}
