//! Keeps the replica of an entity current between its steps.
//!
//! The [tracker](crate::delivery::tracker) is replicated with the machine. Changes that the backup
//! node lacks are [unsent](crate::replication::unsent), and the replica becomes stale if too many
//! of them are deferred.
//!
//! A step is *changed* if its input has changed the machine, and *counted* if it has first raised
//! the numbers of handled stanzas of clients. A step with neither is not replicated.

use std::time::Duration;

use actix::Context;
use muster_cluster::Lsn;
use muster_proto::machine::{ClusterTime, Out};

use super::commits::PendingStep;
use super::requests::RequestUpdates;
use super::{EntityActor, EntityKind, State};
use crate::delivery::completion::DeliveryContext;
use crate::delivery::exactly_once;
use crate::delivery::tracker::{Item, TrackerDelta, writes_of};
use crate::runtime::mailbox::{after_mailbox, later};

/// Settled effects are reported to the backup with the next change, or after this time.
const DONE_WAIT: Duration = Duration::from_secs(1);
/// The backup learns of many acknowledged stanzas with the next change, or after this time.
const STALE_WAIT: Duration = Duration::from_secs(3);
/// A batch is sent with the next confirmation of the backup, or after this time.
const BATCH_WAIT_MAX: Duration = Duration::from_millis(10);

impl<M: EntityKind> EntityActor<M> {
    /// Removes pending effects that have become safe. The replica learns that later, and forgets
    /// them too.
    pub(super) fn on_effects_safe(&mut self, number: u32, ctx: &mut Context<Self>) {
        self.tracker.done(number);
        // A repeated input is confirmed to its sender only after the effects that were pending at
        // its arrival. This confirms the repeated inputs that have nothing left to wait for.
        self.duplicates.settle_repeated(&self.tracker);
        self.replica.defer_done(number);

        if self.replica.unsent_done() == 1 {
            later(ctx, DONE_WAIT, |owner: &mut Self, ctx| {
                owner.flush_if(owner.replica.unsent_done() > 0, ctx)
            });
        }
    }

    /// Records a step in the tracker, and replicates or defers its changes. Returns the number that
    /// its effects wait for, and their entry in the tracker.
    pub(super) fn record_step(
        &mut self,
        out: &mut Out<M>,
        delivery: &DeliveryContext,
        updates: RequestUpdates,
        now: ClusterTime,
        random: u64,
        ctx: &mut Context<Self>,
    ) -> (Lsn, Option<PendingStep>) {
        let mut delta = TrackerDelta::default();
        let appended = self.replica.appended();
        let has_requests = !updates.all.is_empty();
        let is_only_request = updates.is_only_change;
        delta.pending_earlier = self.record_requests(updates, now);

        if !out.changed {
            // Stanzas of this step must not be overtaken after a failover, so they are remembered
            // until they are safe.
            self.unreplicated.add(delivery, &out.effects);
        } else if !self.context.membership.is_alone() {
            // A response for a client without stream management gets a key, so that a new
            // owner can repeat it.
            let keyed = exactly_once::keyed_responses(
                self.name_hash,
                delivery,
                has_requests,
                random,
                &out.effects,
            );
            for (index, response) in keyed {
                out.effects[index] = response;
            }

            delta.seen =
                exactly_once::step_key(delivery, &out.effects, !delta.pending_earlier.is_empty());
            if let Some(key) = delta.seen {
                self.tracker
                    .record(key, self.context.tracker_time().with_fanout(M::FANS_OUT));
                self.keys.add();
            }

            // Unsafe stanzas of earlier steps without changes become pending first, which
            // keeps their order.
            if out
                .effects
                .iter()
                .any(|effect| Item::receiver_of(effect).is_some())
            {
                let earlier = self.unreplicated.make_pending(&mut self.tracker, now);
                delta.pending_earlier.extend(earlier);
                self.check_open_steps_later(ctx);
            }

            // If the step only passes its input on or answers it, its effects keep the key of that
            // input. An earlier attempt without a change has used the same key.
            let key = exactly_once::inherited_key(delivery, &out.effects);
            // `is_only_request`: the step's only change is an open request. A new owner runs that
            // again, so the tracker omits the data of its `Store` writes.
            delta.pending = if is_only_request {
                self.tracker.add_pending_of_request(&out.effects, key, now)
            } else {
                self.tracker.add_pending(&out.effects, key, now)
            };
        }

        if has_requests {
            // A closed request has left the tracker, and a repeated input can have waited for it.
            self.duplicates.settle_repeated(&self.tracker);
        }

        let was_stale = self.replica.is_stale();
        // Nothing goes to the backup node now if there is no change, or if `defer_step` has given
        // the changes to the nodes of sockets. The effects then wait only for the earlier changes.
        if !(out.changed || out.counted)
            || !has_requests && self.defer_step(out, delivery, delta.seen).is_some()
        {
            if !was_stale && self.replica.is_stale() {
                later(ctx, STALE_WAIT, |owner: &mut Self, ctx| {
                    owner.flush_if(owner.replica.is_stale(), ctx)
                });
            }
            return (appended, None);
        }

        delta.copies = self.update_copy_holders();
        let pending = delta.pending.as_ref().map(|it| PendingStep {
            number: it.number,
            key: it.key,
        });
        let lsn = self.append(std::mem::take(&mut out.changes), delta, ctx);
        (lsn, pending)
    }

    /// Removes the writes of that step from the tracker. The removal is an entry of the log, so
    /// later effects wait for its commit.
    pub(super) fn append_write_removal(&mut self, number: u32, ctx: &mut Context<Self>) {
        // `writes_of` gives the number that names only the writes of the step. Its
        // messages stay pending.
        self.on_effects_safe(writes_of(number), ctx);
        self.append(Vec::new(), TrackerDelta::default(), ctx);
    }

    /// Replicates the changes of a step. Returns the number that its effects wait for.
    fn append(
        &mut self,
        changes: Vec<M::Change>,
        delta: TrackerDelta,
        ctx: &mut Context<Self>,
    ) -> Lsn {
        if M::FANS_OUT {
            let size = &mut self.inbox.postponed().size;
            size.count_growth(&self.context, &changes, &delta);
        }

        let State::Ready(machine) = &self.state else {
            return self.replica.appended();
        };

        let had_batch = self.replica.has_batch();
        let is_in_flight = self.replica.is_in_flight();
        // An entity moves only while no effects wait, and a batch makes them wait longer. The
        // changes may join a batch if further calls are in the mailbox. They may also join one if
        // earlier changes are unconfirmed and this step has no pending effects.
        let may_wait = !self.exit.is_handover()
            && (self.mailbox.has_more() || is_in_flight && delta.pending.is_none());
        let state = (&self.address, machine.as_ref(), &self.tracker);
        let lsn = self
            .replica
            .append(&self.context, self.slot, state, changes, delta, may_wait);

        if !had_batch && self.replica.has_batch() {
            let flush = |owner: &mut Self, ctx: &mut Context<Self>| {
                owner.flush_if(owner.replica.has_batch(), ctx)
            };
            if is_in_flight {
                later(ctx, BATCH_WAIT_MAX, flush)
            } else {
                after_mailbox(ctx, flush)
            }
        }
        lsn
    }

    /// Sends the unsent changes if effects wait for them.
    pub(super) fn send_batch(&mut self) {
        if self.replica.has_batch() {
            self.flush_changes();
        }
    }

    /// Sends all unsent changes.
    pub(super) fn flush_changes(&mut self) {
        let State::Ready(machine) = &self.state else {
            return;
        };
        let state = (&self.address, machine.as_ref(), &self.tracker);
        self.replica.flush(&self.context, self.slot, state);
    }

    /// Sends the unsent changes outside of a step.
    fn flush_if(&mut self, is_due: bool, ctx: &mut Context<Self>) {
        if is_due && let State::Ready(machine) = &self.state {
            let state = (&self.address, machine.as_ref(), &self.tracker);
            self.replica.flush_done(&self.context, self.slot, state);
            // If the backup is unreachable, the changes can be committed without it.
            self.release(ctx);
            self.after_step(ctx);
        }
    }

    /// Sends a snapshot to the slot's backup if the backup has no replica. Called after a takeover,
    /// a new view, or by the periodic repair. A snapshot that no effect waits for is queued if the
    /// node is sending too many.
    pub(super) fn replicate(&mut self) {
        let State::Ready(machine) = &self.state else {
            return;
        };

        let nobody_waits = self.commits.is_empty();
        if nobody_waits && machine.is_idle() && self.tracker.is_empty() {
            // Nothing needs a replica, and the node that keeps one may be about to leave.
            return self.replica.revoke_all::<M>(&self.context, &self.address);
        }

        let state = (&self.address, machine.as_ref(), &self.tracker);
        // `is_behind`: this node owns the slot, and has not sent a snapshot to its
        // present backup node.
        let may_wait = nobody_waits
            && !self.exit.is_handover()
            && self.replica.is_behind(&self.context, M::ROLE, self.slot);
        if may_wait && !self.context.repair.has_room() {
            self.replica
                .mark_missing::<M>(&self.context, self.slot, &self.address);
            return self.context.queue_snapshot(M::ID, self.address.clone());
        }
        self.replica.refresh(&self.context, self.slot, state);
    }
}
