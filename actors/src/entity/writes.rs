//! The writes of accepted inputs ([`Effect::Persist`]). Each is retried until it succeeds.
//!
//! The queue of the store repeats a write while the store is unavailable. The entity repeats a
//! write that the store has answered with an error. Queries do not wait here, so an outage does not
//! delay their errors.
//!
//! A new owner repeats the writes that its replica has. That could undo the later change of another
//! writer, such as an administrator. So a write that replaces data is confirmed only after the
//! replica has dropped it.
//!
//! Each write has an epoch as its *fencing token*. The store refuses it as `Stale` if a newer owner
//! has written to the slot. A fenced node must not act as an owner.
//!
//! The queue of the store has four states, in rising order. It is `Normal` while the store takes
//! writes, and `Stalled` while it does not. It is `Full` at its limit, and `Overfull` at twice that
//! limit.

use std::collections::VecDeque;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{self, Poll, ready};

use actix::{AsyncContext, Context};
use jid::BareJid;
use muster_backoff::Backoff;
use muster_cluster::{Epoch, Incarnation, reached, simulation};
use muster_proto::machine::{Effect, OnPersisted, OnReply, Order};
use muster_proto::stanza::{IqType, Kind};
use muster_proto::store::{Reply, StoreError, Write};
use muster_proto::write_queue::QueueState;
use tokio::time::{Sleep, sleep};

use super::poison::takeover_delivery;
use super::{Call, EntityActor, EntityKind, Input, UncommittedEffects, input};
use crate::context::NodeContext;
use crate::delivery::completion::{Completion, DeliveryContext, IdempotencyKey};
use crate::delivery::tracker::DeliveryTracker;
use crate::overload::RefusalCause;
use crate::runtime::executor::PollFn;
use crate::state::stops::STORE;
use crate::storage::{Batch, Pending, Retry};

// queue: Writes that the store has rejected | the entity takes no further stanzas | FIFO | {RETRY} | Senders get errors.

/// The pauses before a failed write is repeated.
const RETRY: Backoff = Backoff::millis(250, 10_000);
/// A rejected write is reported as a fault from this number of failures on, because a single
/// rejection can be transient.
const FAILURES_FOR_REPORT: u32 = 3;

/// The writes of an entity that the store has not confirmed, in order.
pub(super) struct AcceptedWrites<M: EntityKind> {
    queue: VecDeque<AcceptedWrite<M>>,
    /// So many of them come from a previous owner.
    replayed: usize,
    /// The highest fencing token that one of them has had.
    epoch: Epoch,
    /// `None`: the first write has not failed.
    failure: Option<Failure>,
    /// A key that the next owner has got together with these writes: see
    /// [`EntityActor::detach_writes`].
    handover_key: Option<IdempotencyKey>,
}

impl<M: EntityKind> AcceptedWrites<M> {
    fn new() -> Self {
        Self {
            queue: VecDeque::new(),
            replayed: 0,
            epoch: Epoch::ZERO,
            failure: None,
            handover_key: None,
        }
    }

    /// Adds a write that has this fencing token.
    fn push(&mut self, write: AcceptedWrite<M>, epoch: Epoch) {
        self.epoch = self.epoch.max(epoch);
        self.replayed += usize::from(matches!(write.next, AfterWrite::Takeover));
        self.queue.push_back(write);
    }

    /// Removes the first write, which the store has confirmed.
    fn pop_written(&mut self) -> Option<AcceptedWrite<M>> {
        let write = self.queue.pop_front()?;
        self.failure = None;
        self.replayed -= usize::from(matches!(write.next, AfterWrite::Takeover));
        Some(write)
    }

    fn is_rejected(&self) -> bool {
        self.failure.as_ref().is_some_and(|it| it.is_rejected)
    }
}

/// The failed attempts of one write.
struct Failure {
    count: u32,
    /// The store has rejected the last attempt for another reason than its fencing token.
    is_rejected: bool,
    /// `None`: the next attempt is running.
    pause: Option<Pin<Box<Sleep>>>,
}

impl Failure {
    /// Begins the pause after a failed attempt. `earlier` has the attempts before it.
    fn new(earlier: Option<Self>, error: &StoreError) -> Self {
        let count = earlier.map_or(0, |it| it.count);
        Self {
            count: count + 1,
            // `Stale` only says that a newer owner has written to the slot. That is no fault of
            // the write, so it blocks no stanzas.
            is_rejected: *error != StoreError::Stale,
            pause: Some(Box::pin(sleep(RETRY.pause(count, simulation::random())))),
        }
    }

    /// Tells the operator of a rejection. Work such as the trim of an archive has no sender who
    /// would get an error.
    fn report(
        &self,
        context: &NodeContext,
        address: &BareJid,
        writes: &[Write],
        error: &StoreError,
    ) {
        if self.is_rejected && self.count >= FAILURES_FOR_REPORT {
            let table = writes.first().map_or("", |write| write.key().collection);
            RefusalCause::RejectedWrite.report(table);
        }
        if self.is_rejected && self.count == 1 && !crate::storage::has_outage() {
            let jid = context.redacted(address);
            tracing::warn!(%jid, %error, "the store has rejected a write; it is repeated");
        }
    }

    /// Waits for the end of the pause, if there is one. Returns whether the next attempt is due.
    fn poll_pause(&mut self, context: &NodeContext, task: &mut task::Context<'_>) -> Poll<bool> {
        let was_paused = self.pause.is_some();
        while let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(task));
            // A node without a lease may have lost the slot. Then its successor repeats the writes.
            self.pause = context
                .is_fenced()
                .then(|| Box::pin(sleep(RETRY.pause(0, simulation::random()))));
        }
        Poll::Ready(was_paused)
    }
}

struct AcceptedWrite<M: EntityKind> {
    writes: Vec<Write>,
    answer: Pending<()>,
    done: WriteCompletion,
    next: AfterWrite<M>,
}

/// The part that one write has in the pending effects of its step.
#[derive(Default)]
pub(super) struct WriteCompletion {
    pub(super) effect: Completion,
    /// The number of the step in the tracker, if its writes replace data. All its unfinished writes
    /// share the pointer.
    pub(super) step: Option<Rc<u32>>,
}

/// The work that follows a write.
pub(super) enum AfterWrite<M: EntityKind> {
    /// Continue the input that caused the write.
    Input(DeliveryContext, Option<OnPersisted<M>>),
    /// Tell the machine that a write of the previous owner is complete.
    Takeover,
}

impl<M: EntityKind> EntityActor<M> {
    /// Writes until the store confirms, and then settles `done`. `held_bytes` is further memory
    /// that the entity holds until then: see [`Retry::UntilWritten`].
    pub(super) fn persist(
        &mut self,
        writes: Vec<Write>,
        held_bytes: usize,
        done: WriteCompletion,
        next: AfterWrite<M>,
        ctx: &mut Context<Self>,
    ) {
        // With several sites, a room sends changed memberships to the home sites of the accounts.
        self.context
            .sites
            .share_memberships(&self.address, &writes, &done.effect);

        // An empty write only waits behind the earlier ones, so it does not go to the store.
        let epoch = if writes.is_empty() {
            Epoch::ZERO
        } else {
            self.write_epoch()
        };
        let answer = if writes.is_empty() {
            Pending::ready(Ok(()))
        } else {
            self.write_in(epoch, writes.clone(), Retry::UntilWritten { held_bytes })
        };

        let accepted = self.writes.get_or_insert_with(|| {
            ctx.spawn(PollFn(Self::poll_writes));
            Box::new(AcceptedWrites::new())
        });
        let write = AcceptedWrite {
            writes,
            answer,
            done,
            next,
        };
        accepted.push(write, epoch);
    }

    /// The number of unconfirmed writes that this entity repeats for a previous owner.
    pub(super) fn replayed_writes(&self) -> usize {
        self.writes.as_ref().map_or(0, |accepted| accepted.replayed)
    }

    /// Writes with the fencing token of this owner.
    pub(super) fn write(&self, writes: Vec<Write>, retry: Retry) -> Pending<()> {
        self.write_in(self.write_epoch(), writes, retry)
    }

    /// The fencing token for a write: usually the current epoch.
    ///
    /// A leaving entity does not wait for a store that fails. It uses the previous epoch then, so
    /// that its writes cannot follow those of the next owner.
    fn write_epoch(&self) -> Epoch {
        let membership = &self.context.membership;
        let epoch = membership.epoch();

        let may_be_late = self.context.storage.queue_state() != QueueState::Normal
            && (self.exit.is_handover() || !membership.owns(M::ROLE, self.slot));
        if may_be_late { epoch.previous() } else { epoch }
    }

    fn write_in(&self, epoch: Epoch, writes: Vec<Write>, retry: Retry) -> Pending<()> {
        let batch = Batch {
            retry,
            ..Batch::fenced(self.slot, epoch, writes)
        };
        // `memory` is set if the domain has a quota. The waiting write then counts for that domain.
        match &self.memory {
            Some(share) => share.write(&*self.context.storage, batch),
            None => self.context.storage.write(batch),
        }
    }

    /// Whether the handover to that node waits for writes. While the store fails, it waits only for
    /// those that no fence would stop.
    pub(super) fn awaits_writes(&self, to: Incarnation) -> bool {
        // A rejected write may never succeed, so it does not hold the handover. The next owner gets
        // it with the tracker, and repeats it.
        let Some(writes) = self.writes.as_ref().filter(|writes| !writes.is_rejected()) else {
            return false;
        };

        // `STORE` is no node: this node stops, and stores its entities. Their next owner then needs
        // a new view, so its epoch is higher than that of these writes.
        let is_fenced = to == STORE || writes.epoch < self.context.membership.epoch();
        !is_fenced || self.context.storage.queue_state() == QueueState::Normal
    }

    /// The worst state of the queues that an input would add to: that of this node, the share of
    /// the domain in it, and that of the receiver's node.
    ///
    /// The step gets this state. The machine refuses new messages at `Full`, and nearly all
    /// that can cause a write at `Overfull`. A lack of memory or an oversized room counts
    /// as `Overfull` too.
    pub(super) fn queue_state(&self, input: &Input, is_of_client: bool) -> QueueState {
        let context = &self.context;
        let share = self.memory.as_ref();
        let postponed = self.inbox.for_capacity.as_ref();
        let (state, cause) =
            if share.is_some_and(|it| it.lacks_memory_for(input, context, &self.address)) {
                (QueueState::Overfull, RefusalCause::Memory)
            } else if postponed.is_some_and(|it| it.size.is_too_large_for(input, context)) {
                (QueueState::Overfull, RefusalCause::Overload)
            } else {
                (
                    self.write_queue_state(input, is_of_client),
                    RefusalCause::Store,
                )
            };

        // The report only lists the fault for the operator. The machine does the refusing.
        if state >= QueueState::Full && input::stanza(input).is_some() {
            cause.report(if cause == RefusalCause::Memory {
                self.address.domain().as_str()
            } else {
                ""
            });
        }
        state
    }

    /// The part of [`Self::queue_state`] that concerns the queues of writes. `is_of_client`: the
    /// input comes from a socket, not from another entity.
    fn write_queue_state(&self, input: &Input, is_of_client: bool) -> QueueState {
        let own = self.context.storage.queue_state();
        let own = self
            .memory
            .as_ref()
            .map_or(own, |share| own.max(share.queue_state()));

        let has_rejected_write = self
            .writes
            .as_ref()
            .is_some_and(|writes| writes.is_rejected());
        if has_rejected_write
            && (input::stanza(input).is_some() || matches!(input, Input::Outbox(_)))
        {
            return QueueState::Overfull;
        }

        let Some(stanza) = input::stanza(input) else {
            return own;
        };

        // Too much work for other sites waits to be retried. These stanzas could add to it, because
        // they can cause orders or change the members of a room.
        if self.context.sites.are_retries_full()
            && (stanza.kind == Kind::Iq(IqType::Set) || M::FANS_OUT && !input::is_groupchat(input))
        {
            return QueueState::Overfull;
        }

        // During an outage of the store, a stanza from a socket has two further limits. The first
        // is the memory of unacknowledged inputs, of this account and of the whole node. The second
        // is the last reported queue of the node that owns the receiver, if that is an account.
        let outage = &self.context.store_outage;
        match &stanza.to {
            _ if !is_of_client || !outage.is_ongoing() => own,
            _ if outage.is_share_spent(self.unacked.bytes()) => own.max(QueueState::Full),
            receiver => receiver.as_ref().map_or(own, |receiver| {
                own.max(self.context.queue_state_of(receiver))
            }),
        }
    }

    /// The tracker for a new owner. It has all unconfirmed writes, also those of
    /// steps without changes.
    pub(super) fn tracker_with_writes(&mut self) -> DeliveryTracker {
        let mut tracker = self.tracker.clone();
        if let Some(accepted) = &mut self.writes {
            reached!("entity-leaves-with-unconfirmed-writes");
            let effect =
                |write: &AcceptedWrite<M>| Effect::<M>::Persist(write.writes.clone(), None);
            tracker.add_pending(
                &accepted.queue.iter().map(effect).collect::<Vec<_>>(),
                None,
                self.context.now(),
            );

            // If the store refuses this node's attempt, `detach_writes` uses this key to wait for
            // that of the next owner.
            let key = IdempotencyKey::single(simulation::random());
            tracker.record(key, self.context.tracker_time().with_fanout(M::FANS_OUT));
            accepted.handover_key = Some(key);
        }
        tracker
    }

    /// The entity has ended here. The inputs of its unconfirmed writes wait until the store answers
    /// this node's attempt.
    ///
    /// A refused attempt does not show that the next owner has repeated the write. So that
    /// owner gets an order with a key that it knows already. It confirms such a duplicate
    /// only after its writes.
    pub(super) fn detach_writes(&mut self) {
        let Some(accepted) = self.writes.take() else {
            return;
        };
        let context = self.context.clone();
        let address = self.address.clone();

        actix_rt::spawn(async move {
            for AcceptedWrite {
                answer, done, next, ..
            } in accepted.queue
            {
                let input = match next {
                    AfterWrite::Input(delivery, _) => delivery.completion,
                    AfterWrite::Takeover => Completion::default(),
                };
                let written = Completion::new(move || {
                    done.effect.settle();
                    input.settle();
                });

                match answer.await {
                    // This node is stopping. The senders repeat their inputs.
                    Err(StoreError::Unavailable(_)) => return,
                    Err(_) if accepted.handover_key.is_some() => {
                        // The order itself is not carried out, because its key
                        // makes it a duplicate.
                        let delivery = DeliveryContext::new(written, accepted.handover_key);
                        context.call(
                            M::ID,
                            &address,
                            Call::Input(Input::Order(Order::CheckSessions), delivery),
                        );
                    }
                    _ => written.settle(),
                }
            }
        });
    }

    /// The store has answered a write of this step. After the last one, removes them all from the
    /// replica, and returns `true`. Later effects wait for the commit of that removal.
    pub(super) fn finish_write(&mut self, step: Option<Rc<u32>>, ctx: &mut Context<Self>) -> bool {
        let Some(number) = step
            .and_then(Rc::into_inner)
            .filter(|it| self.tracker.has_writes(*it))
        else {
            return false;
        };

        self.append_write_removal(number, ctx);
        true
    }

    /// Continues the work that has waited for a write which the store has confirmed.
    fn written(&mut self, write: AcceptedWrite<M>, ctx: &mut Context<Self>) {
        let AcceptedWrite { done, next, .. } = write;

        let (delivery, then): (_, OnReply<M>) = match next {
            AfterWrite::Input(delivery, None) => {
                // If the replica must drop the step's writes, the input is confirmed only after
                // that removal is committed.
                if self.finish_write(done.step, ctx) {
                    let held = UncommittedEffects::without_change(
                        self.replica.appended(),
                        vec![],
                        delivery,
                    );
                    self.submit(held, ctx);
                } else {
                    delivery.completion.settle();
                }
                return done.effect.settle();
            }
            AfterWrite::Input(delivery, Some(then)) => (
                delivery,
                Box::new(|machine, _, step| then(machine, (), step)),
            ),
            AfterWrite::Takeover => {
                let left = self.replayed_writes();
                // `None`: the takeover step of this entity is in quarantine, because it has
                // crashed processes.
                let Some(delivery) = takeover_delivery(&self.context, &self.address, "takeover")
                else {
                    return done.effect.settle();
                };
                (
                    delivery,
                    Box::new(move |machine, _, step| machine.on_takeover(left, step)),
                )
            }
        };

        // The machine first gets the answers to its earlier queries, which did not see this write.
        self.continue_in_order(
            std::future::ready(Ok(Reply::Done)),
            then,
            done,
            delivery,
            ctx,
        );
    }

    /// Repeats the first write and all later ones, so that they take effect in their order.
    fn repeat_writes(&mut self) {
        let Some(mut accepted) = self.writes.take() else {
            return;
        };

        let epoch = self.write_epoch();
        accepted.epoch = accepted.epoch.max(epoch);
        for write in &mut accepted.queue {
            write.answer = self.write_in(
                epoch,
                write.writes.clone(),
                Retry::UntilWritten { held_bytes: 0 },
            );
        }

        self.writes = Some(accepted);
    }

    /// Handles the answers to the accepted writes. It is ready when all are written.
    fn poll_writes(&mut self, ctx: &mut Context<Self>, task: &mut task::Context<'_>) -> Poll<()> {
        while let Some(accepted) = &mut self.writes {
            if let Some(failure) = &mut accepted.failure
                && ready!(failure.poll_pause(&self.context, task))
            {
                self.repeat_writes();
                continue;
            }

            let Some(first) = accepted.queue.front_mut() else {
                break;
            };
            if let Err(error) = ready!(Pin::new(&mut first.answer).poll(task)) {
                first.answer = Pending::ready(Err(error.clone()));
                let failure = Failure::new(accepted.failure.take(), &error);
                failure.report(&self.context, &self.address, &first.writes, &error);
                accepted.failure = Some(failure);
            } else if let Some(write) = accepted.pop_written() {
                self.written(write, ctx);
            }
        }

        self.writes = None;
        self.after_step(ctx);
        Poll::Ready(())
    }
}
