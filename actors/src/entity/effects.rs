//! Performs the effects of an entity's machine after its changes are committed.

use std::collections::VecDeque;

use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use muster_cluster::{hash64, simulation};
use muster_proto::machine::{Effect, Env, OnReply, Out};
use muster_proto::stanza::{Kind, MessageType};
use muster_proto::store::{Reply, StoreError};

use super::writes::AfterWrite;
use super::{Call, EntityActor, EntityKind, RELEASE_AGAIN, State, UncommittedEffects, backpressure};
use crate::key_derivation;
use crate::replication::completion::{Completion, DeliveryContext, IdempotencyKey};
use crate::replication::journal::{Item, PendingEffects};
use crate::storage::Retry;

/// The kind of idempotency keys for effects of a step.
const POST: u64 = u64::MAX;

/// Numbers the effects of a step for their idempotency keys. The number depends on the receiver, so it is the same if
/// the step is repeated.
#[derive(Default)]
struct EffectNumbering(Vec<(u64, u64)>);

impl EffectNumbering {
    fn next(&mut self, delivery: &DeliveryContext, receiver: Option<&str>) -> u64 {
        let (Some(receiver), true) = (receiver, delivery.key.is_some()) else { return 0 };
        let name = hash64(receiver.as_bytes());
        // A new occupant gets thousands of stanzas in a row, so the search begins at the end.
        let times = self.0.iter().rev().find(|(known, _)| *known == name).map_or(0, |(_, times)| times + 1);
        self.0.push((name, times));
        name.wrapping_add(times)
    }
}

/// Whether the effect sends a message that its receiver may store.
fn is_message<M: EntityKind>(effect: &Effect<M>) -> bool {
    matches!(effect, Effect::Route(stanza) if matches!(stanza.kind, Kind::Message(MessageType::Chat | MessageType::Normal)))
}

impl<M: EntityKind> EntityActor<M> {
    /// Performs, in order, the effects whose changes are committed.
    pub(super) fn release(&mut self, ctx: &mut Context<Self>) {
        while let Some(held) = self.held.pop_front() {
            if !self.may_release(&held, ctx) {
                return self.held.push_front(held);
            }
            self.perform_all(held, ctx);
        }
        self.held = VecDeque::new();
    }

    /// Whether the effects can be performed now. They may have to wait for their changes to be committed, for a lease,
    /// or for a full link to a socket.
    pub(super) fn may_release(&mut self, held: &UncommittedEffects<M>, ctx: &mut Context<Self>) -> bool {
        if !self.context.ignores_fence() && !self.replica.is_committed(held.lsn) {
            return false;
        }
        let is_full = |effect: &_| matches!(effect, Effect::Socket(to, _) if self.context.is_full(to.node));
        let waits = self.context.is_fenced() || held.effects.iter().any(is_full);
        if waits {
            self.release_later(ctx);
        }
        !waits
    }

    /// Performs the effects of one step.
    pub(super) fn perform_all(&mut self, held: UncommittedEffects<M>, ctx: &mut Context<Self>) {
        let UncommittedEffects { effects, delivery, pending, commits, .. } = held;
        if commits {
            simulation::commits(M::NAME, self.address.as_str(), || self.context.epoch());
        }
        if pending.is_some() {
            // `muster-chaos` reads this line and checks that no slot has two writers.
            let (slot, epoch) = (self.slot, self.context.epoch());
            tracing::trace!(target: "muster_actors::writes", role = ?M::ROLE, slot, epoch, "committed");
        }
        // The replica holds the pending effects. From here on this owner is responsible for them. But a message
        // is acknowledged only after its receiver has stored it.
        let own = pending.map(|number| {
            let input = effects.iter().any(is_message).then(|| delivery.completion.clone());
            self.pending_delivery(number, input.unwrap_or_default())
        });
        // The journal keeps all effects of the step until its writes are done.
        let mut held_bytes = pending.map_or(0, |_| effects.iter().map(backpressure::bytes).sum());
        let mut names = EffectNumbering::default();
        let mut effects = effects.into_iter();
        while let Some(effect) = effects.next() {
            // A message to a socket needs no confirmation.
            if let Effect::Socket(socket, message) = effect {
                self.context.tell(socket, message);
                continue;
            }
            let on = own.as_ref().unwrap_or(&delivery);
            let name = names.next(on, Item::receiver_of(&effect));
            match effect {
                // This is the only effect, so it takes over the responsibility.
                Effect::Route(stanza) if own.is_none() && effects.as_slice().is_empty() => {
                    return self.context.route(stanza, delivery.into_then(self.name, name));
                }
                effect => self.perform(effect, on.then(self.name, name), &delivery, &mut held_bytes, ctx),
            }
        }
        own.into_iter().for_each(|own| own.completion.settle());
        delivery.completion.settle();
    }

    /// Checks again soon whether effects can be performed, and whether the entity can move.
    pub(super) fn release_later(&mut self, ctx: &mut Context<Self>) {
        if !std::mem::replace(&mut self.halted, true) {
            ctx.run_later(RELEASE_AGAIN, |owner, ctx| {
                owner.halted = false;
                owner.release(ctx);
                owner.settle(ctx);
            });
        }
    }

    /// The context of pending effects. `input` is settled when they are safe.
    fn pending_delivery(&self, number: u32, input: Completion) -> DeliveryContext {
        let mailbox = self.mailbox.clone();
        let completion = Completion::new(move || {
            drop(mailbox.send(Call::Done(number), usize::MAX));
            input.settle();
        });
        DeliveryContext::new(completion, Some(IdempotencyKey::new(self.name, POST, number)))
    }

    /// Performs one effect. `effect_delivery` is its context, and `delivery` is the context of the input that caused it.
    fn perform(
        &mut self,
        effect: Effect<M>,
        on: DeliveryContext,
        delivery: &DeliveryContext,
        held_bytes: &mut usize,
        ctx: &mut Context<Self>,
    ) {
        match effect {
            Effect::Route(stanza) => return self.context.route(stanza, on),
            Effect::Fanout { stanza, to } => return self.context.fanout(stanza, to, on),
            Effect::Order(account, order) => return self.context.order(&account, order, on),
            Effect::Socket(socket, message) => self.context.tell(socket, message),
            Effect::Connect(connect) => self.context.connect_to_server(connect),
            Effect::Tell(what, then) => {
                self.continue_after(self.context.tell_nodes(what), then, delivery, ctx)
            }
            Effect::Operate(account, operation, then) => {
                let outcome = self.context.clone().operate(self.address.clone(), account, *operation);
                self.continue_after(outcome, then, delivery, ctx)
            }
            Effect::Census(domain, then) => {
                self.continue_after(self.context.online_users(&domain), then, delivery, ctx)
            }
            Effect::Ask(query, then) => {
                let answer = self.context.providers.read(query);
                self.expect(answer, then, Completion::default(), delivery.answered(), ctx);
            }
            Effect::Store(writes, then) => {
                let written = self.write(writes, Retry::UntilTimeout);
                let written = async move { written.await.map(|()| Reply::Done) };
                return self.expect(written, then, on.completion, delivery.answered(), ctx);
            }
            Effect::Persist(writes, then) => {
                let next = AfterWrite::Input(delivery.answered(), then);
                return self.persist(writes, std::mem::take(held_bytes), on.completion, next, ctx);
            }
            Effect::Derive(password, then) => {
                self.asked += 1;
                let delivery = delivery.answered();
                let rounds = self.context.options.sasl_iterations;
                let derived = key_derivation::apart(move || key_derivation::derive(&password, rounds));
                ctx.spawn(derived.into_actor(self).map(move |credentials, owner, ctx| {
                    owner.asked -= 1;
                    match credentials {
                        Ok(Ok(credentials)) => {
                            owner.step(ctx, delivery, |machine, env, out| {
                                then(machine, credentials, env, out)
                            });
                        }
                        // Machines check a password before they request its keys.
                        Ok(Err(error)) => tracing::error!(%error, "a password could not be turned into keys"),
                        Err(error) => tracing::error!(%error, "a key derivation did not finish"),
                    }
                    owner.settle(ctx);
                }));
            }
        }
        on.completion.settle();
    }

    /// Runs a step with the result of the future, as soon as that is ready.
    fn continue_after<A>(
        &mut self,
        answer: impl Future<Output = A> + 'static,
        then: impl FnOnce(&mut M, A, &Env<'_>, &mut Out<M>) + 'static,
        delivery: &DeliveryContext,
        ctx: &mut Context<Self>,
    ) {
        self.asked += 1;
        let delivery = delivery.answered();
        ctx.spawn(answer.into_actor(self).map(move |answer, owner, ctx| {
            owner.asked -= 1;
            owner.step(ctx, delivery, |machine, env, out| then(machine, answer, env, out));
            owner.settle(ctx);
        }));
    }

    /// Runs a step with an answer of the store, after the answers to all earlier requests.
    pub(super) fn expect<F>(
        &mut self,
        answer: F,
        then: OnReply<M>,
        done: Completion,
        delivery: DeliveryContext,
        ctx: &mut Context<Self>,
    ) where
        F: Future<Output = Result<Reply, StoreError>> + 'static,
    {
        self.asked += 1;
        let on_reply = move |reply: Result<Reply, StoreError>, owner: &mut Self, ctx: &mut Context<Self>| {
            owner.asked -= 1;
            if reply == Err(StoreError::Stale) {
                tracing::warn!(slot = owner.slot, jid = %owner.context.redacted(&owner.address), "another node owns this slot now");
            }
            let span = if reply.is_err() { owner.span("store") } else { tracing::Span::none() };
            span.in_scope(|| owner.step(ctx, delivery, |machine, env, out| then(machine, reply, env, out)));
            done.settle();
            owner.settle(ctx);
        };
        self.push_query(answer, on_reply, ctx);
    }

    /// Starts a machine that comes from another owner. The start waits until the node has a lease.
    pub(super) fn inherit(&mut self, ctx: &mut Context<Self>) {
        if !matches!(self.state, State::Inherited(..)) {
            return;
        }
        if self.context.is_fenced() {
            ctx.run_later(RELEASE_AGAIN, |owner, ctx| {
                owner.inherit(ctx);
                owner.settle(ctx);
            });
            return;
        }
        if let State::Inherited(machine, envelopes) = std::mem::replace(&mut self.state, State::Gone) {
            self.state = State::Ready(machine);
            self.refuse_poisonous_effects();
            self.copy();
            self.resume(ctx);
            envelopes.into_iter().for_each(|envelope| self.receive(envelope, ctx));
        }
    }

    /// Repeats the pending effects of a previous owner.
    fn resume(&mut self, ctx: &mut Context<Self>) {
        let all_pending: Vec<PendingEffects> = self.journal.all_pending().cloned().collect();
        for PendingEffects { number, items, .. } in all_pending {
            let delivery = self.pending_delivery(number, Completion::default());
            let mut names = EffectNumbering::default();
            for item in items {
                let on = delivery.then(self.name, names.next(&delivery, item.receiver()));
                match item {
                    Item::Route(stanza) => self.context.route(stanza, on),
                    Item::Fanout(stanza, to) => self.context.fanout(stanza, to, on),
                    Item::Order(account, order) => self.context.order(&account, order, on),
                    Item::Store(writes) => {
                        self.writes_again += 1;
                        self.persist(writes, 0, on.completion, AfterWrite::Takeover, ctx);
                    }
                }
            }
            delivery.completion.settle();
        }
        let writes = self.writes_again;
        self.step(ctx, DeliveryContext::default(), |machine, env, out| machine.on_takeover(writes, env, out));
    }
}
