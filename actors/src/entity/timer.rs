//! The timer of an entity. The actor calls the machine at the time that the machine requests.

use std::time::Duration;

use actix::{AsyncContext, Context, SpawnHandle};
use muster_proto::machine::ClusterTime;

use super::ack_requests::AckDeadlines;
use super::{EntityActor, EntityKind, Exit, State};
use crate::delivery::completion::DeliveryContext;
use crate::poison::Fingerprint;
use crate::state::lifecycle::Stage;

/// Shortest time to the next timer. It also limits the rate after a panic.
const WAIT_MIN: Duration = Duration::from_millis(100);

/// The running timers of an entity.
#[derive(Default)]
pub(super) struct Timers {
    machine: Option<(ClusterTime, SpawnHandle)>,
    pub(super) acks: AckDeadlines,
    /// Passivates the entity. Each step disturbs it.
    pub(super) passivation: QuietTimer,
    /// Ends an idle entity. A message for the user of an account disturbs it.
    pub(super) linger: QuietTimer,
    /// Whether the timer that reports safe inputs runs.
    pub(super) reports: bool,
}

/// The state of a timer that waits for a time without activity.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum QuietTimer {
    #[default]
    Off,
    /// There was no activity since the timer was set.
    Quiet,
    Disturbed,
}

impl QuietTimer {
    pub(super) fn is_running(self) -> bool {
        self != Self::Off
    }

    /// Notes activity, if the timer runs.
    pub(super) fn disturb(&mut self) {
        if self.is_running() {
            *self = Self::Disturbed;
        }
    }

    /// Ends the timer. Returns whether its whole time was quiet.
    pub(super) fn expire(&mut self) -> bool {
        std::mem::take(self) == Self::Quiet
    }
}

impl<M: EntityKind> EntityActor<M> {
    /// Sets the timer that the machine requests.
    /// Called after each step.
    pub(super) fn set_timer(&mut self, ctx: &mut Context<Self>) {
        let State::Ready(machine) = &self.state else {
            return;
        };

        let timer_due = machine.next_timer();
        // A timer that is too early is set again when it fires. So nothing needs to be done when
        // the machine postpones it.
        match (timer_due, self.timers.machine) {
            (None, None) => return,
            (Some(timer_due), Some((set, _))) if set <= timer_due => return,
            (_, Some((_, timer))) => drop(ctx.cancel_future(timer)),
            (Some(_), None) => {}
        }

        self.timers.machine = timer_due.map(|timer_due| {
            let wait = timer_due.since(self.context.now()).max(WAIT_MIN);
            let timer = ctx.run_later(wait, |owner, ctx| {
                owner.timers.machine = None;
                owner.on_timer(ctx);
                owner.after_step(ctx);
            });
            (timer_due, timer)
        });
    }

    /// Runs the timer step of the machine, if it is due.
    fn on_timer(&mut self, ctx: &mut Context<Self>) {
        let State::Ready(machine) = &self.state else {
            return;
        };
        // The presences that a room sends in steps wait for a loaded link. The timer is set again.
        // A stop waits for the work of entities, so their timers continue after the restart.
        // A link is loaded if it is half full. `Stage::Closed` is a stage of this node's stop.
        if M::FANS_OUT && self.is_congested() || self.context.lifecycle.has_reached(Stage::Closed) {
            return;
        }

        // The next owner inherits the timer. Here, steps that follow each other faster than their
        // commits would delay the move for as long as they continue.
        if matches!(&self.exit, Exit::Handover(departure) if departure.is_overdue()) {
            return;
        }

        let Some(due) = machine
            .next_timer()
            .filter(|due| *due <= self.context.now())
        else {
            return;
        };

        // A timer step that has crashed a node is in quarantine, and does not run now. Otherwise it
        // would crash each new owner too, because they inherit the timer.
        let fingerprint = self
            .context
            .quarantine
            .fingerprint(|| Fingerprint::of_event(&self.address, &due));
        if !self.context.quarantine.contains(fingerprint) {
            let delivery = DeliveryContext {
                fingerprint,
                ..DeliveryContext::default()
            };
            // The step can end sessions, so the machine first counts their safe inputs.
            self.report_all_safe(ctx);
            self.step(ctx, delivery, |machine, step| machine.on_timer(step));
        }
    }
}
