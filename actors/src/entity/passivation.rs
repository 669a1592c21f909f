//! Stops the actor of a quiet entity that must stay in memory. The registry keeps the entity as
//! data: see [`PassiveEntity`].
//!
//! The entity loses nothing, and its replica stays valid. Its next call or timer
//! starts a new actor.
//!
//! The *transient* state of a machine is the part that its snapshot lacks. The summary of a
//! [sleeping account](muster_proto::session::sleeping) decides which stanzas need an actor.
//!
//! A machine is a *candidate* if its kind allows compression in its present state, and it has not
//! too many records. An account with a session is no candidate. A machine is *idle* if it could be
//! loaded from the store without a difference. An entity is *at rest* if it has no sessions, no
//! occupants and no unfinished work. A replica is at rest if nothing must be sent to the backup
//! node or confirmed by it.

use std::any::Any;
use std::time::Duration;

use actix::{ActorContext, Context};
use tokio::time::Instant;

use super::idle::NeededKeys;
use super::memory::MemoryShare;
use super::timer::QuietTimer;
use super::{EntityActor, EntityKind, State};
use crate::delivery::tracker::DeliveryTracker;
use crate::kinds::RestoreTransient;
use crate::kinds::compressed::{self, Compressed, QUIET_TIME};
use crate::replication::sender::ReplicaSender;
use crate::runtime::mailbox::later;
use crate::state::registry::{PassiveEntity, SessionCount};

/// The actor starts this time before the timer of its machine, because the registry checks its
/// timers only periodically.
const TIMER_LEAD: Duration = Duration::from_secs(1);

/// The fields of an actor that has no unfinished work.
pub(super) struct PassiveState<M: EntityKind> {
    machine: Compressed<M>,
    transient: RestoreTransient<M>,
    tracker: Compressed<DeliveryTracker>,
    replica: ReplicaSender<M::Change>,
    keys: NeededKeys,
    sessions: SessionCount,
    memory: Option<Box<MemoryShare>>,
}

impl<M: EntityKind> EntityActor<M> {
    /// Notes a step, and passivates the entity if no other step follows.
    pub(super) fn passivate_later(&mut self, ctx: &mut Context<Self>) {
        if self.timers.passivation.is_running() {
            return self.timers.passivation.disturb();
        }

        let State::Ready(machine) = &self.state else {
            return;
        };

        // An idle entity without idempotency keys ends soon.
        if compressed::is_candidate(machine.as_ref())
            && (!self.keys.is_empty() || !machine.is_idle())
        {
            self.timers.passivation = QuietTimer::Quiet;
            later(ctx, QUIET_TIME, Self::on_quiet_timer);
        }
    }

    /// Ends or passivates an entity that is at rest and has been quiet. Otherwise the
    /// wait begins again.
    fn on_quiet_timer(&mut self, ctx: &mut Context<Self>) {
        // A sleeping account in a busy room is never quiet. Its summary drops most of these
        // stanzas.
        let is_due = self.timers.passivation.expire()
            || self.keys.keep_sleeping_account(&self.sessions) && self.is_idle();

        if !is_due || self.at_rest().is_none() {
            self.passivate_later(ctx);
        } else if !self.try_end(ctx) {
            self.passivate(ctx);
        }
    }

    /// The time at which the entity needs an actor without a call: for its timer, for its end, or
    /// to shrink its tracker.
    fn next_activation(&mut self) -> Option<Instant> {
        let State::Ready(machine) = &self.state else {
            return None;
        };

        let now = self.context.now();
        let timer = machine.next_timer().map(|due| due.since(now));
        let timer = timer.map(|wait| wait.saturating_sub(TIMER_LEAD));
        let end = machine
            .is_idle()
            .then(|| self.keys.linger_time(&self.context));
        // `shrink` frees memory now, and returns the time after which another call can free more.
        let shrink = self
            .tracker
            .shrink(self.context.tracker_time().with_fanout(M::FANS_OUT));

        Instant::now().checked_add([timer, end, shrink].into_iter().flatten().min()?)
    }

    /// Gives the compressed entity to the registry, and stops this actor. If the entity is not
    /// ready for that, or a call has arrived, it stays active.
    fn passivate(&mut self, ctx: &mut Context<Self>) {
        debug_assert!(
            self.inbox.is_empty()
                && self.commits.is_empty()
                && self.continuations.is_empty()
                && self.writes.is_none(),
            "only an entity without unfinished work becomes passive"
        );

        let context = self.context.clone();
        let due = self.next_activation();
        let State::Ready(machine) = &mut self.state else {
            return;
        };

        let is_ready = self.replica.is_at_rest()
            && !self.timers.reports
            && compressed::is_candidate(machine.as_ref())
            && due.is_none_or(|due| due > Instant::now());
        if !is_ready {
            return self.passivate_later(ctx);
        }

        // The summary reads the transient state, so it comes first.
        let session = (machine.as_ref() as &dyn Any)
            .downcast_ref()
            .filter(|_| machine.is_idle());
        let summary =
            session.and_then(|session| (context.features.sleep_hooks()?.summary)(session));

        // `None`: the machine cannot give up that state yet. Otherwise the result is a function
        // that puts it back.
        let mut transient = machine.take_transient(context.now());
        if transient.is_none() {
            return self.passivate_later(ctx);
        }

        let compressed = Compressed::new(machine.as_ref()).zip(Compressed::new(&self.tracker));
        context
            .kinds
            .of::<M>()
            .passivate_if_quiet(self.slot, &self.address, &self.mailbox, || {
                let (machine, tracker) = compressed?;
                let state = PassiveState {
                    machine,
                    transient: transient.take()?,
                    tracker,
                    replica: std::mem::replace(&mut self.replica, ReplicaSender::new(vec![])),
                    keys: self.keys,
                    sessions: std::mem::take(&mut self.sessions),
                    memory: self.memory.take(),
                };
                Some(PassiveEntity {
                    state: Box::new(state),
                    summary,
                    due,
                })
            });

        // The closure above has taken the transient state only if the registry has
        // accepted the entity.
        match transient {
            Some(restore) => restore(machine.as_mut()),
            None => {
                self.state = State::Gone;
                ctx.stop();
            }
        }
    }

    /// Continues a passive entity in this new actor.
    pub(super) fn activate(&mut self, state: PassiveState<M>) {
        let mut machine = state.machine.decompress();
        (state.transient)(machine.as_mut());

        self.state = State::Ready(machine);
        self.tracker = *state.tracker.decompress();
        self.replica = state.replica;
        self.sessions = state.sessions;
        self.memory = state.memory;
        self.keys = state.keys;

        // The timer has ended with the previous actor.
        if let Some(share) = &mut self.memory {
            share.end_timer();
        }
    }
}
