//! The way of an input from the mailbox to its step.
//!
//! An input passes four stages in this order, and can wait in each. It has had no effect then, so
//! its sender still keeps it.
//!
//! | stage | an input waits for | also waiting behind it | order afterwards |
//! |---|---|---|---|
//! | 1. [start](State) | the store, its [home](super::home), or the takeover from another owner | all calls | arrival |
//! | 2. [questions](super::questions) | a filter, or a search of the archive | the inputs of its sender | arrival, for each sender |
//! | 3. [backpressure](super::backpressure) | room on links, the pacer or the size limit; only if the entity fans out | all inputs | senders in turn, each by arrival |
//! | 4. [schedule](crate::delivery::exactly_once::Schedule) | the safety of the clients' earlier inputs | behind a relocation, the inputs of all clients | arrival |
//!
//! Each stage keeps the order of one sender's stanzas (RFC 6120 §10.1). So a later stage always has
//! the older stanzas of a sender. In stage 2, all connections of the account count as one sender,
//! and most orders do not wait. In stage 3, a partition of another site is one sender.
//!
//! A wait that lasts too long ends with an error, except for a resumption. That continues, and its
//! client repeats the inputs that are not safe yet. An [evicted](super::eviction) entity empties
//! all stages, and keeps these and later inputs for its successor, which gets them first. An entity
//! that cannot be loaded ends only with an [empty mailbox](EntityActor::retire_or_reload).
//!
//! In stage 4, a [request for an acknowledgement](super::ack_requests) waits among the inputs of
//! its own session. After stage 4, a repeated input takes no step, and only
//! [waits for its confirmation](super::duplicates).

use actix::{Context, Handler};
use muster_proto::machine::{Arrival, Input};

use super::backpressure::PostponedInputs;
use super::questions::HeldInputs;
use super::{Call, EntityActor, EntityKind, State, input};
use crate::delivery::completion::DeliveryContext;
use crate::runtime::mailbox::Envelope;

/// The inputs that wait in the stages 2 to 4.
#[derive(Default)]
pub(super) struct Inbox {
    pub(super) for_answer: Option<Box<HeldInputs>>,
    pub(super) for_capacity: Option<Box<PostponedInputs>>,
    /// Resumptions, or a relocation and the later inputs of clients.
    for_safety: Vec<(Input, DeliveryContext)>,
}

impl Inbox {
    pub(super) fn is_empty(&self) -> bool {
        self.for_answer.is_none()
            && self.for_capacity.as_ref().is_none_or(|it| it.is_empty())
            && self.for_safety.is_empty()
    }

    /// Stage 3, which an entity gets with its first use.
    pub(super) fn postponed(&mut self) -> &mut PostponedInputs {
        self.for_capacity.get_or_insert_default()
    }

    /// Adds a resumption, or an input behind a relocation, to stage 4.
    pub(super) fn wait_for_safety(&mut self, input: Input, delivery: DeliveryContext) {
        debug_assert!(
            !input::is_relocation(&input),
            "at most one relocation waits"
        );
        self.for_safety.push((input, delivery));
    }

    /// Whether stage 4 has inputs.
    pub(super) fn waits_for_safety(&self) -> bool {
        !self.for_safety.is_empty()
    }

    /// Empties stage 4. The result has the order of arrival.
    pub(super) fn end_wait_for_safety(&mut self) -> Vec<(Input, DeliveryContext)> {
        std::mem::take(&mut self.for_safety)
    }

    /// Adds a relocation to stage 4, and returns `true`. If another one waits, the order is
    /// confirmed instead.
    pub(super) fn add_relocation(&mut self, order: Input, delivery: DeliveryContext) -> bool {
        let is_first = !self.has_relocation();
        if is_first {
            self.for_safety.push((order, delivery));
        } else {
            delivery.completion.settle();
        }
        is_first
    }

    /// Removes the waiting relocation, and confirms its order.
    pub(super) fn cancel_relocation(&mut self) {
        for (_, order) in self
            .for_safety
            .extract_if(.., |(waiting, _)| input::is_relocation(waiting))
        {
            order.completion.settle();
        }
    }

    /// Whether the order that ends the streams of a moving account waits.
    pub(super) fn has_relocation(&self) -> bool {
        self.for_safety
            .iter()
            .any(|(waiting, _)| input::is_relocation(waiting))
    }

    /// Removes all inputs. The result has those of each sender, and the entries of each
    /// partition of another site, in their order.
    pub(super) fn take_all(&mut self) -> Vec<Call> {
        let Self {
            for_answer,
            for_capacity,
            for_safety,
        } = std::mem::take(self);

        let mut calls = Vec::from_iter(
            for_safety
                .into_iter()
                .map(|(input, delivery)| Call::Input(input, delivery)),
        );
        calls.extend(for_capacity.into_iter().flat_map(|it| it.into_calls()));
        let has_held = for_answer.is_some();
        calls.extend(for_answer.into_iter().flat_map(|it| it.into_calls()));

        // The mark of an overtaking entry does not reach another node. So the next owner gets the
        // entries in their first order, and before all other calls.
        let is_overtaking = |call| arrival_of(call).is_some_and(|it| it.overtaker.is_some());
        if has_held || calls.iter().any(is_overtaking) {
            calls.sort_by_key(|call| {
                let entry = arrival_of(call).map(|it| (it.cursor.producer, it.cursor.number));
                (entry.is_none(), entry)
            });
        }
        calls
    }
}

fn arrival_of(call: &Call) -> Option<&Arrival> {
    match call {
        Call::Input(_, delivery) => delivery.arrival.as_deref(),
        _ => None,
    }
}

impl<M: EntityKind> Handler<Envelope<Call>> for EntityActor<M> {
    type Result = ();

    /// Stage 1: keeps the call until the entity has started.
    fn handle(&mut self, envelope: Envelope<Call>, ctx: &mut Context<Self>) {
        match &mut self.state {
            // A removed node waits for this call, and has no lease with which the entity
            // could finish its start.
            _ if matches!(envelope.body, Call::Discard(Some(_))) => {}
            State::Loading(envelopes) => return envelopes.push_back(envelope),
            // The node of a socket sends changes that the replica lacks. The takeover waits for
            // these copies, and reads them from this queue.
            State::Inherited(_, envelopes) if matches!(envelope.body, Call::SocketCopy(..)) => {
                envelopes.push_front(envelope);
                self.try_take_over(ctx);
                return self.after_step(ctx);
            }
            // `Resume` starts the takeover, and `Discard` ends the entity at
            // once, so neither waits.
            State::Inherited(_, envelopes)
                if !matches!(envelope.body, Call::Resume | Call::Discard(_)) =>
            {
                return envelopes.push_back(envelope);
            }
            State::Inherited(..) | State::Ready(_) | State::Gone => {}
        }

        self.receive(envelope, ctx);
        self.after_step(ctx);
    }
}

impl<M: EntityKind> EntityActor<M> {
    /// Stage 2: holds an input while it, or an earlier input of its sender, waits for an answer.
    pub(super) fn receive(&mut self, mut envelope: Envelope<Call>, ctx: &mut Context<Self>) {
        if let Some(sender) = self.queue_to_wait_in(&envelope.body) {
            return self.hold(sender, envelope, ctx);
        }

        if let Some(held) = &self.inbox.for_answer {
            held.mark_overtaking(&mut envelope.body);
        }
        self.receive_answered(envelope, ctx);
    }

    /// Stage 3: postpones an input while a room must wait. [`Self::handle_input`] is stage 4.
    pub(super) fn receive_answered(&mut self, envelope: Envelope<Call>, ctx: &mut Context<Self>) {
        if M::FANS_OUT && matches!(envelope.body, Call::Input(..)) && self.must_wait(ctx) {
            self.inbox.postponed().push(&self.context, envelope);
        } else {
            self.dispatch(envelope.body, ctx);
        }
    }
}
