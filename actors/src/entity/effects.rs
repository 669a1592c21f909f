//! Performs the effects of an entity's machine after its changes are committed.
//!
//! The pending effects of a replicated step stay in the entity's
//! [tracker](crate::delivery::tracker) until they are safe. This file also starts a machine that
//! comes from another owner, and repeats those effects.
//!
//! Each effect gets a `DeliveryContext`. Its idempotency key lets the receiver drop a repetition,
//! and its completion is settled when the effect is safe. The `Bundler` joins stanzas for one
//! entity into one input.
//!
//! `EffectNumbering` counts the effects of a step for each receiver. An effect's key derives from
//! that count, so a repeated step gives the same keys. `Item::receiver_of` is `Some` for routed
//! stanzas, fan-outs and orders.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix::Context;
use futures_util::future::LocalBoxFuture;
use jid::BareJid;
use muster_cluster::{reached, simulation};
use muster_proto::accounts::references::is_local;
use muster_proto::archive::{ARCHIVE, HISTORY};
use muster_proto::external::stored::UNCONFIRMED;
use muster_proto::machine::{Answer, Ask, Effect, Input, ReplyTo, SocketId, StanzaKey, ToSocket};
use muster_proto::push::PushFailure;
use muster_proto::store::{Reply, Write};
use tokio::time::Instant;

use super::commits::PendingStep;
use super::poison::{effect_fingerprint, refuse_effect, takeover_delivery};
use super::requests::send_response;
use super::socket_copies::REQUEST_RETRY;
use super::writes::{AfterWrite, WriteCompletion};
use super::{Call, EntityActor, EntityKind, Exit, RELEASE_RETRY, State, UncommittedEffects};
use crate::account_providers::key_derivation;
use crate::context::NodeContext;
use crate::delivery::completion::{Completion, DeliveryContext, IdempotencyKey};
use crate::delivery::exactly_once::{self, EffectNumbering, Sender, has_continuation};
use crate::delivery::input::is_response;
use crate::delivery::tracker::{Item, PendingEffects, fanouts_of, is_long};
use crate::message::body::AnyMachine;
use crate::overload::backpressure;
use crate::router::bundles::Bundler;
use crate::runtime::mailbox::later;
use crate::runtime::sabotage;
use crate::storage::Retry;

/// The pause before an inherited machine checks again whether its slot has arrived.
const VIEW_WAIT: Duration = Duration::from_millis(500);

/// The data that the writes of one step share.
struct StepWrites {
    /// The tracker keeps all effects of the step until its writes are done. The first write
    /// accounts for that memory.
    held_bytes: usize,
    /// See [`WriteCompletion::step`].
    number: Option<Rc<u32>>,
}

/// Whether a repetition of the effect could undo a later write. A new entry of an
/// archive replaces nothing, and a new owner rewrites the log of unconfirmed stanzas.
fn overwrites<M: EntityKind>(effect: &Effect<M>) -> bool {
    let is_archived = |write: &Write| matches!(write, Write::Append(log, ..) if [ARCHIVE.name, HISTORY.name, UNCONFIRMED.name].contains(&log.collection));
    matches!(effect, Effect::Store(writes, _) | Effect::Persist(writes, _) if !writes.iter().all(is_archived))
}

/// The approximate memory of an effect in the tracker. The fan-outs of a large room
/// share their receivers.
fn tracker_bytes<M: EntityKind>(effect: &Effect<M>) -> usize {
    match effect {
        Effect::Fanout { stanza, to } if is_long(stanza, to) => stanza.bytes(),
        effect => backpressure::bytes(effect),
    }
}

/// Starts the work that the entity at `address` asks for. `None`: the work has failed, and the
/// log has the reason.
fn answer(
    ask: Ask,
    address: &BareJid,
    context: &Arc<NodeContext>,
) -> LocalBoxFuture<'static, Option<Answer>> {
    fn reply<A: Send + 'static>(
        to: ReplyTo<A>,
        value: impl Future<Output = A> + 'static,
    ) -> LocalBoxFuture<'static, Option<Answer>> {
        Box::pin(async { Some(to.answer(value.await)) })
    }

    match ask {
        Ask::Operate(account, operation, to) => reply(
            to,
            context
                .clone()
                .run_operation(address.clone(), account, operation),
        ),
        Ask::Broadcast(what, to) => reply(to, context.broadcast_to_sites(what)),
        Ask::ChangeList(event, to) => reply(
            to,
            crate::services::block_lists::share(context.clone(), event),
        ),
        Ask::CountOnlineUsers(domain, to) => reply(to, context.online_users_of_sites(domain)),
        Ask::Gather(read, to) => reply(to, context.clone().gather(read)),
        Ask::Push(push, to) => {
            // The outcome of a push reaches the entity later, as a routed response. The `Ask`
            // itself is answered at once.
            let context = context.clone();
            actix_rt::spawn(async move {
                let outcome = match context.clients.push_sender.get() {
                    Some(send) => send(&push).await,
                    None => Err(PushFailure::Unreachable.into()),
                };
                context.route(push.response(outcome), DeliveryContext::default());
            });
            reply(to, async {})
        }
        Ask::DeriveKeys(password, to) => {
            let rounds = context.options.load().sasl_iterations;
            let derive = move || key_derivation::derive(&password, rounds);
            let derived = key_derivation::offload(address.domain().as_str(), derive);
            Box::pin(async {
                match derived.await {
                    Ok(Ok(credentials)) => return Some(to.answer(credentials)),
                    // Machines check a password before they request its keys.
                    Ok(Err(error)) => {
                        tracing::error!(%error, "a password could not be turned into keys")
                    }
                    Err(error) => tracing::error!(%error, "a key derivation did not finish"),
                }
                None
            })
        }
    }
}

impl<M: EntityKind> EntityActor<M> {
    /// Performs the effects of one step.
    pub(super) fn perform_all(&mut self, held: UncommittedEffects<M>, ctx: &mut Context<Self>) {
        debug_assert!(
            self.replica.is_committed(held.lsn) || sabotage::is_on(sabotage::FENCE_OFF),
            "released effects are committed"
        );

        let UncommittedEffects {
            effects,
            mut delivery,
            pending,
            commits,
            ..
        } = held;

        let has_several_continuations = effects
            .iter()
            .filter(|effect| has_continuation(effect))
            .nth(1)
            .is_some();
        // Without `fork`, the later steps would give equal keys to their effects for one receiver,
        // which would drop all but the first.
        if has_several_continuations {
            delivery.fork();
        }

        // This only informs the checks of a simulation.
        if commits {
            simulation::commits(M::NAME, self.address.as_str(), || {
                self.context.membership.epoch()
            });
        }
        if pending.is_some() {
            // `muster-chaos` reads this line and checks that no slot has two writers.
            let slot = self.slot.0;
            let epoch = self.context.membership.epoch().0;
            tracing::trace!(target: "muster_actors::writes", role = ?M::ROLE, slot, epoch, "committed");
        }

        // Pending effects have a context of their own, whose completion removes them from the
        // tracker. Other effects use the context of the input.
        let own = pending.map(|step| self.first_pending_delivery(step, &delivery, &effects));
        let pending = pending.map(|step| step.number);
        let mut writes = StepWrites {
            held_bytes: pending.map_or(0, |_| effects.iter().map(tracker_bytes).sum()),
            number: pending
                .filter(|_| effects.iter().any(overwrites))
                .map(Rc::new),
        };

        let mut fanouts = None;
        let mut names = EffectNumbering::default();
        // The key of an input's first response must not depend on the number of queries before it,
        // because a repetition can need another number.
        let is_first_response = !delivery.has_responded;
        delivery.has_responded |= effects
            .iter()
            .any(|it| matches!(it, Effect::Route(it) if is_response(it)));

        let mut bundler = Bundler::default();
        let mut effects = effects.into_iter();
        while let Some(effect) = effects.next() {
            if let Effect::Socket(socket, message) = effect {
                self.send_output(socket, message, &delivery, own.as_ref(), &mut names);
                continue;
            }

            let effect_delivery = match (&effect, pending.zip(own.as_ref())) {
                (Effect::Fanout { stanza, to }, Some((number, own))) if is_long(stanza, to) => {
                    &*fanouts.get_or_insert_with(|| self.fanout_delivery(number, own))
                }
                _ => own.as_ref().unwrap_or(&delivery),
            };
            let source = names.next(self.name_hash, effect_delivery, Item::receiver_of(&effect));

            match effect {
                Effect::Route(stanza) if self.was_refused(&stanza, effect_delivery, source) => {}
                Effect::Route(stanza) if own.is_none() && is_response(&stanza) => {
                    bundler.route(
                        &self.context,
                        stanza,
                        delivery.for_response(source, is_first_response),
                    );
                }
                // This is the only effect, so it takes over the responsibility.
                Effect::Route(stanza) if own.is_none() && effects.as_slice().is_empty() => {
                    bundler.route(&self.context, stanza, delivery.into_effect(source));
                    return bundler.flush(&self.context);
                }
                Effect::Route(stanza) => {
                    bundler.route(&self.context, stanza, effect_delivery.for_effect(source))
                }
                effect => {
                    // The bundled stanzas are earlier effects, so they must leave first.
                    if Item::receiver_of(&effect).is_some() {
                        bundler.flush(&self.context);
                    }
                    self.perform(
                        effect,
                        effect_delivery.for_effect(source),
                        &delivery,
                        &mut writes,
                        ctx,
                    )
                }
            }
        }

        bundler.flush(&self.context);
        for own in fanouts.into_iter().chain(own) {
            own.completion.settle();
        }
        delivery.completion.settle();
    }

    /// Sends a message to a socket. A stanza without a number gets a key, which is the same if
    /// another owner repeats the step. `pending` is the context of the step's pending effects.
    fn send_output(
        &mut self,
        socket: SocketId,
        message: ToSocket,
        delivery: &DeliveryContext,
        pending: Option<&DeliveryContext>,
        names: &mut EffectNumbering,
    ) {
        match message {
            // A step that skips the backup node has its second copy on the node of the socket.
            ToSocket::Unreplicated(output) => self.send_unreplicated(socket, output, delivery),
            // A response that `record_step` has given a key. It stays pending until the node of
            // the socket has it.
            ToSocket::KeyedStanza(..) => send_response(
                &self.context,
                socket,
                message,
                &pending.unwrap_or(delivery).completion,
            ),
            // The socket drops a second stanza with the same key. A single node has no failover,
            // and needs no keys.
            ToSocket::Stanza(stanza) if !self.context.membership.is_alone() => {
                // The confirmation of a client's own request follows the response on the same link.
                let is_passed_on = is_response(&stanza) && !delivery.is_request;
                match names.stanza_key(
                    self.name_hash,
                    delivery,
                    socket,
                    &stanza,
                    self.tracker.failovers(),
                ) {
                    Some(key) if is_passed_on => send_response(
                        &self.context,
                        socket,
                        ToSocket::KeyedStanza(key, stanza),
                        &delivery.completion,
                    ),
                    Some(key) => self
                        .context
                        .send_to_socket(socket, ToSocket::KeyedStanza(key, stanza)),
                    None => self
                        .context
                        .send_to_socket(socket, ToSocket::Stanza(stanza)),
                }
            }
            message => self.context.send_to_socket(socket, message),
        }
    }

    /// The context of the pending effects of a step that this owner has run.
    fn first_pending_delivery(
        &self,
        step: PendingStep,
        delivery: &DeliveryContext,
        effects: &[Effect<M>],
    ) -> DeliveryContext {
        let sender = Sender {
            is_account: M::IS_ACCOUNT,
            shares_connections: M::SHARES_CONNECTIONS,
        };
        let is_local = |to: &BareJid| is_local(to, &self.context.options);
        // The input stays unconfirmed until some effects are safe, for example a chat message that
        // its receiver may store. For other effects it is enough that the replica has them.
        let waits = exactly_once::awaits_effects(sender, delivery, step.key, effects, is_local);

        let input = waits.then(|| delivery.completion.clone());
        self.pending_delivery(step.number, step.key, input.unwrap_or_default())
    }

    /// The context of pending effects. `key` replaces the key of their number. `input` is settled
    /// when they are safe.
    fn pending_delivery(
        &self,
        number: u32,
        key: Option<IdempotencyKey>,
        input: Completion,
    ) -> DeliveryContext {
        let mailbox = self.mailbox.clone();
        let completion = Completion::new(move || {
            drop(mailbox.send(Call::EffectsSafe(number), usize::MAX));
            input.settle();
        });
        let key = key.unwrap_or_else(|| self.tracker.key_of(self.name_hash, number));
        DeliveryContext::new(completion, Some(key))
    }

    /// The context of the long fan-outs among pending effects. A new owner does not repeat
    /// them if they are safe.
    fn fanout_delivery(&self, number: u32, all: &DeliveryContext) -> DeliveryContext {
        self.pending_delivery(fanouts_of(number), all.key, all.completion.clone())
    }

    /// Performs one effect. `effect_delivery` is its context, and `delivery` is the context of the
    /// input that caused it.
    fn perform(
        &mut self,
        effect: Effect<M>,
        effect_delivery: DeliveryContext,
        delivery: &DeliveryContext,
        step: &mut StepWrites,
        ctx: &mut Context<Self>,
    ) {
        match effect {
            Effect::Route(stanza) => return self.context.route(stanza, effect_delivery),
            Effect::Fanout { stanza, to } => {
                return self.context.fanout(stanza, to, effect_delivery);
            }
            Effect::Order(account, order) => {
                return self.context.order(&account, order, effect_delivery);
            }
            Effect::Socket(socket, message) => self.context.send_to_socket(socket, message),
            Effect::Connect(connect) => self
                .context
                .sockets
                .connect_to_server(&self.context, connect),
            Effect::Query(query, then) => {
                let answer = self.context.read_for_entity(query);
                self.continue_in_order(
                    answer,
                    then,
                    WriteCompletion::default(),
                    delivery.for_reply(),
                    ctx,
                );
            }
            Effect::Store(writes, then) => {
                // With several sites, a room sends changed memberships to the home
                // sites of the accounts.
                self.context.sites.share_memberships(
                    &self.address,
                    &writes,
                    &effect_delivery.completion,
                );
                let written = self.write(writes, Retry::UntilTimeout);
                let written = async move { written.await.map(|()| Reply::Done) };
                let completion = WriteCompletion {
                    effect: effect_delivery.completion,
                    step: step.number.clone(),
                };
                return self.continue_in_order(
                    written,
                    then,
                    completion,
                    delivery.for_reply(),
                    ctx,
                );
            }
            // Unlike `Store`, this write must succeed, so it is retried without a time limit.
            Effect::Persist(writes, then) => {
                let next = AfterWrite::Input(delivery.for_reply(), then);
                let bytes = std::mem::take(&mut step.held_bytes);
                let completion = WriteCompletion {
                    effect: effect_delivery.completion,
                    step: step.number.clone(),
                };
                return self.persist(writes, bytes, completion, next, ctx);
            }
            Effect::Ask(ask, then) => {
                let answer = answer(*ask, &self.address, &self.context);
                self.continue_at_once(answer, then, delivery.for_reply(), ctx);
            }
        }
        effect_delivery.completion.settle();
    }

    /// Starts a machine that comes from another owner, and tries again until that succeeds. The
    /// start waits until this node has its lease. It also waits for the copies on the nodes of its
    /// sockets, because they have changes that the replica lacks.
    pub(super) fn take_over(&mut self, since: Instant, ctx: &mut Context<Self>) {
        self.try_take_over(ctx);
        if !matches!(self.state, State::Inherited(..)) {
            return;
        }

        let is_requested = !self.context.is_fenced() && self.request_copies();
        // At a fixed interval, the attempts of many entities would delay the answers more and more.
        let retry = if is_requested {
            REQUEST_RETRY
        } else {
            RELEASE_RETRY
        };

        later(
            ctx,
            retry.pause_after(since.elapsed(), simulation::random()),
            move |owner: &mut Self, ctx| {
                owner.take_over(since, ctx);
                owner.after_step(ctx);
            },
        );
    }

    /// Starts an inherited machine, unless it must wait.
    pub(super) fn try_take_over(&mut self, ctx: &mut Context<Self>) {
        if !matches!(self.state, State::Inherited(..))
            || self.context.is_fenced()
            || self.missing_copies().next().is_some()
        {
            return;
        }

        let recovered = self.apply_copies();
        if let State::Inherited(machine, envelopes) =
            std::mem::replace(&mut self.state, State::Gone)
        {
            self.state = State::Ready(machine);
            if M::IS_ACCOUNT {
                self.duplicates
                    .note_repeating_clients(&self.context, &self.tracker);
            }
            self.replicate();
            reached!("inputs-wait-for-pending-effects", if !self.tracker.is_settled() && envelopes.iter().any(|it| matches!(it.body, Call::Input(..))));
            self.replay_pending(ctx);
            // `recovered` is the work that the machine has left for a step when it took the copies.
            // `takeover_delivery` gives `None` if that step has crashed a node before.
            if let Some(then) = recovered
                && let Some(delivery) = takeover_delivery(&self.context, &self.address, "recovery")
            {
                self.step(ctx, delivery, |machine, step| then(machine, (), step));
            }

            for envelope in envelopes {
                self.receive(envelope, ctx);
            }
            self.report_dead_socket_nodes(ctx);

            // The slot has moved on. Otherwise each node on its way would wait
            // for the same effects.
            if let Exit::Handover(departure) = &mut self.exit {
                reached!("entity-in-transit-has-pending-effects", if !self.tracker.is_settled());
                departure.end_wait();
            }
        }
    }

    /// Tells the machine which nodes of its sockets have died. A machine that was between
    /// two owners has missed those deaths, and would otherwise keep the connections of
    /// these nodes for ever.
    fn report_dead_socket_nodes(&mut self, ctx: &mut Context<Self>) {
        let State::Ready(machine) = &self.state else {
            return;
        };
        let context = &self.context;

        // A machine can arrive before the view that has added a node. Its slot
        // arrives after that view.
        let has_view = context.membership.owns(M::ROLE, self.slot)
            && !context.handovers.awaits(M::ROLE, self.slot);

        let nodes = BTreeSet::from_iter(machine.socket_nodes());
        for node in nodes
            .into_iter()
            .filter(|node| context.membership.is_dead(*node))
        {
            if !has_view {
                return later(ctx, VIEW_WAIT, Self::report_dead_socket_nodes);
            }
            let lost = Call::Input(Input::NodeLost(node), DeliveryContext::default());
            context.call_if_running(M::ID, &self.address, lost);
        }
    }

    /// Repeats the pending effects of a previous owner.
    ///
    /// Open IQ requests are among them. These run again at the end, after the
    /// machine's `on_takeover`.
    fn replay_pending(&mut self, ctx: &mut Context<Self>) {
        let context = self.context.clone();
        let mut requests = Vec::new();

        for PendingEffects {
            number,
            at,
            key,
            items,
        } in self.tracker.to_repeat()
        {
            if let [Item::Request(request)] = &items[..] {
                requests.push(((**request).clone(), number));
                continue;
            }

            // These effects have the key of their input. While they are pending, the watermark of
            // later keys from that source must not pass them: see `limit_watermark`.
            if key.is_some() {
                self.duplicates.note_inherited(number);
            }
            let mut delivery = self.pending_delivery(number, key, Completion::default());
            // The key gets the time of the first attempt. A receiver can then tell whether its own
            // records reach back that far.
            delivery.key = delivery.key.map(|key| key.repeated(at));

            let mut names = EffectNumbering::default();
            let mut fanouts = None;
            let mut bundler = Bundler::default();
            let step = Rc::new(number);
            for (index, item) in items.into_iter().enumerate() {
                let parent = match &item {
                    Item::Fanout(stanza, to) if is_long(stanza, to) => {
                        &*fanouts.get_or_insert_with(|| self.fanout_delivery(number, &delivery))
                    }
                    _ => &delivery,
                };

                // The keys equal those of the first attempt, so receivers drop what
                // they already have.
                let source = names.next(self.name_hash, &delivery, item.receiver());
                let effect_delivery = parent.for_effect(source);
                // Repeating an effect can be what has crashed the previous owner. The
                // quarantine records the work in progress, and contains the fingerprints of
                // work that has crashed a node.
                let fingerprint =
                    effect_fingerprint(&context, &self.address, &item, (number, index));
                let _in_progress = context.quarantine.record(fingerprint);
                if item.receiver().is_some() && !matches!(item, Item::Route(_)) {
                    bundler.flush(&context);
                }

                match item {
                    _ if context.quarantine.contains(fingerprint) => {
                        refuse_effect(&context, &self.address, &item, effect_delivery)
                    }
                    Item::Route(stanza) if self.was_refused(&stanza, &delivery, source) => {
                        effect_delivery.completion.settle()
                    }
                    Item::Route(stanza) => bundler.route(&context, stanza, effect_delivery),
                    Item::Fanout(stanza, to) => self.context.fanout(stanza, to, effect_delivery),
                    // Neither is expected here: `to_repeat` turns a `LongFanout` into a `Fanout`,
                    // and a request is the only item of its entry.
                    Item::LongFanout(..) | Item::Request(_) => effect_delivery.completion.settle(),
                    Item::Response(socket, key, stanza) => {
                        let key = StanzaKey {
                            failovers: StanzaKey::REPEATED,
                            ..key
                        };
                        send_response(
                            &self.context,
                            socket,
                            ToSocket::KeyedStanza(key, stanza),
                            &delivery.completion,
                        );
                        effect_delivery.completion.settle();
                    }
                    Item::Order(account, order) => {
                        self.context.order(&account, order, effect_delivery)
                    }
                    Item::Store(writes) => {
                        reached!("new-owner-repeats-write");
                        let completion = WriteCompletion {
                            effect: effect_delivery.completion,
                            step: Some(step.clone()),
                        };
                        self.persist(writes, 0, completion, AfterWrite::Takeover, ctx);
                    }
                }
            }

            bundler.flush(&context);
            for it in fanouts.into_iter().chain([delivery]) {
                it.completion.settle();
            }
        }

        // The machine learns how many writes of the former owner are still on
        // their way to the store.
        let writes = self.replayed_writes();
        if let Some(delivery) = takeover_delivery(&self.context, &self.address, "takeover") {
            self.step(ctx, delivery, |machine, step| {
                machine.on_takeover(writes, step)
            });
        }
        self.repeat_requests(requests, ctx);
    }
}
