//! Moves an entity's machine to the new owner of its slot. Older replicas stay until the
//! new backup has one.
//!
//! The [tracker](crate::delivery::tracker) moves with the machine. The destination `STORE` means
//! that the last nodes of a cluster are stopping, and store their entities.
//!
//! `report_left` tells the handover of the slot that it need not wait for this entity any more.
//! `release_later` sets a timer that calls `try_leave` again.

use std::time::Duration;

use actix::{AsyncContext, Context};
use muster_cluster::{Epoch, Incarnation, reached, simulation};
use muster_proto::machine::{Input, ToSocket};
use muster_proto::stanza::Condition;
use tokio::time::Instant;

use super::{Call, CommitPipeline, EntityActor, EntityKind, EntitySnapshot, Exit, State};
use crate::delivery::completion::DeliveryContext;
use crate::delivery::tracker::DeliveryTracker;
use crate::message::NodeMessage;
use crate::message::body::{DecodedBody, HandedOver};
use crate::state::stops::{self, STORE, SnapshotName};

/// How long a moving entity waits for its pending effects. The wait only saves work: the next owner
/// and the sockets repeat the rest. It can be circular: two moving entities have written to each
/// other, and each message waits for its receiver's slot.
const LEAVE_WAIT_MAX: Duration = Duration::from_secs(1);

/// The move of an entity that was told to leave.
pub(super) struct Departure {
    /// The next owner, or the [`STORE`].
    to: Incarnation,
    /// The end of the wait for pending effects.
    deadline: Instant,
}

impl Departure {
    /// Whether the wait for pending effects has ended.
    pub(super) fn is_overdue(&self) -> bool {
        Instant::now() >= self.deadline
    }

    /// Ends the wait for pending effects early.
    pub(super) fn end_wait(&mut self) {
        self.deadline = Instant::now();
    }
}

impl<M: EntityKind> EntityActor<M> {
    /// Begins the move when a view has given the slot to `to`. A further call only changes the
    /// destination. `try_leave` finishes the move.
    pub(super) fn begin_leaving(&mut self, to: Incarnation, ctx: &mut Context<Self>) {
        if matches!(self.state, State::Gone) {
            return self.report_left();
        }
        if let Exit::Handover(departure) = &mut self.exit {
            departure.to = to;
            return;
        }

        let wait = simulation::time_limit(LEAVE_WAIT_MAX);
        self.exit = Exit::Handover(Box::new(Departure {
            to,
            deadline: Instant::now() + wait,
        }));
        // The entity is woken whenever an input of a client becomes safe.
        self.await_all();
        ctx.run_later(wait, |owner, ctx| owner.after_step(ctx));
    }

    /// Leaves, unless the entity must still wait. `after_step` calls this when all
    /// queries are answered.
    pub(super) fn try_leave(&mut self, ctx: &mut Context<Self>) {
        let Exit::Handover(departure) = &self.exit else {
            return;
        };
        let to = departure.to;
        let is_overdue = departure.is_overdue();

        // The last node applies no further view, so it would wait for a dead holder of a
        // replica for ever. A snapshot with uncommitted changes is like a replica whose
        // confirmation was lost.
        let skips_commits = to == STORE && is_overdue;
        if !self.commits.is_empty() && !skips_commits {
            return;
        }

        if to != STORE && self.context.membership.is_dead(to) {
            // The entity stays if its slot has returned. Otherwise another call
            // names the next owner.
            if self.context.membership.owns(M::ROLE, self.slot) {
                self.exit = Exit::None;
                self.report_left();
                self.end_if_idle(ctx);
            }
            return;
        }

        // No write is unconfirmed, no effect is pending, and all inputs of clients are safe.
        // `for_answer` has the inputs that wait for a filter or for a search of the archive.
        let is_safe = self.writes.is_none() && self.tracker.is_settled() && self.unacked.is_clear();
        if (!is_safe || self.inbox.for_answer.is_some()) && !is_overdue {
            return;
        }

        self.report_all_safe(ctx);
        // The deadline does not end these waits: for writes that could land after those of the next
        // owner, and for an input that cannot be forwarded. Nor does it end the wait for a quiet
        // replica, for which no snapshot or revocation is on its way. A late one would replace the
        // replica of the next owner.
        let held = self.inbox.for_answer.as_ref();
        if self.awaits_writes(to) || held.is_some_and(|it| it.has_local_input()) {
            self.release_later(ctx);
        } else if skips_commits
            || self.commits.is_empty() && (to == STORE || self.replica.is_quiet())
        {
            reached!("entity-leaves-with-unsafe-work", if !is_safe);
            self.leave(to, ctx);
        }
    }

    /// Sends the machine to the new owner of its slot, or to the [`STORE`].
    fn leave(&mut self, to: Incarnation, ctx: &mut Context<Self>) {
        // Each attempt encodes the machine. So only the timer repeats it while the link is full.
        if self.commits.blocked_steps().is_some() && self.context.is_full(to) {
            return;
        }
        let State::Ready(machine) = std::mem::replace(&mut self.state, State::Gone) else {
            return;
        };

        debug_assert!(
            to == STORE || self.commits.is_empty(),
            "an entity moves only with committed changes"
        );
        debug_assert!(
            self.continuations.is_empty(),
            "an entity moves only without open queries"
        );
        debug_assert!(
            to == STORE || self.replica.is_quiet(),
            "an entity moves only with a quiet replica"
        );

        let mut tracker = self.tracker_with_writes();
        // The machine contains all deferred changes.
        tracker.copies = None;
        // An idle machine can be loaded from the store without a difference, so it is not sent.
        let is_nothing = machine.is_idle() && tracker.is_empty();

        // The next owner starts only after all nodes have this node's earlier messages (the flush).
        // So the replicas are dropped by then.
        if is_nothing || to == STORE {
            if !is_nothing && M::SURVIVES_STOP {
                let value = stops::encode(
                    self.context.membership.me(),
                    machine,
                    &tracker,
                    self.context.clocks(),
                );
                let name = SnapshotName {
                    kind: M::ID,
                    address: self.address.clone(),
                    is_replica: false,
                };
                // The node collects the snapshots here, and writes them later in its stop.
                let unwritten = &self.context.lifecycle.stops.unwritten;
                unwritten.lock().push((name, value));
            }

            self.commits = CommitPipeline::default();
            self.replica.end::<M>(&self.context, &self.address);
            return self.retire_and_forward(ctx);
        }

        match self.send_machine(to, &machine, &tracker) {
            Ok(()) => {
                // The new owner lacks the unsafe stanzas. Its first report would make their
                // sockets discard them.
                for (socket, number) in self.unacked.newest_stanzas().filter(|_| M::IS_ACCOUNT) {
                    self.context
                        .send_to_socket(socket, ToSocket::Repeat(number));
                }
                self.retire_and_forward(ctx);
            }
            // The link is full, or the next table names another owner.
            Err(Condition::ResourceConstraint | Condition::RecipientUnavailable) => {
                self.state = State::Ready(machine);
                self.release_later(ctx);
            }
            Err(condition) => {
                let jid = self.context.redacted(&self.address);
                tracing::error!(%jid, cause = condition.name(), "a session or room cannot be sent to its next owner; its clients must log in or join again");
                // The next owner will report the loss to the other sessions and rooms.
                self.context
                    .handovers
                    .with_slot((M::ROLE, self.slot), |moving| {
                        moving.handover.suspect_loss()
                    });
                self.replica.end::<M>(&self.context, &self.address);
                self.retire_and_forward(ctx);
            }
        }
    }

    /// Sends the machine and its tracker to the next owner.
    ///
    /// This node keeps a replica, because the new owner could die before it has a backup node. The
    /// replica is inserted first, because it must exist before the new owner can revoke it.
    fn send_machine(
        &self,
        to: Incarnation,
        machine: &M,
        tracker: &DeliveryTracker,
    ) -> Result<(), Condition> {
        let replicas = &self.context.kinds.of::<M>().replicas;
        let epoch = self.context.membership.epoch();
        let holders = self.replica.replica_holders();
        let snapshot = EntitySnapshot {
            machine: Box::new(HandedOver(machine.clone())),
            tracker: tracker.clone(),
            old_holders: holders.clone(),
        };

        replicas.insert(to, epoch, 0, self.address.clone(), snapshot);

        let message = NodeMessage::Handover {
            epoch,
            holders,
            kind: M::ID,
            body: DecodedBody::default(),
        };
        let sent = self
            .context
            .send_with(to, message, &(&self.address, machine, tracker));

        if sent.is_err() {
            replicas.forget(to, &self.address);
        }
        sent
    }

    /// Routes an input that this entity has received, and will not handle. It precedes all inputs
    /// that are still on their way.
    pub(super) fn forward_input(&self, input: Input, delivery: DeliveryContext) {
        // Inputs that wait for a slot are ordered by `first_epoch`, so zero puts this one first.
        let delivery = DeliveryContext {
            first_epoch: Some(Epoch::ZERO),
            ..delivery
        };
        self.context
            .call(M::ID, &self.address, Call::Input(input, delivery));
    }

    /// Tells the handover of the slot that it need not wait for this entity.
    pub(super) fn report_left(&self) {
        self.context
            .handover()
            .entity_left((M::ROLE, self.slot), (M::ID, self.address.clone()));
    }
}
