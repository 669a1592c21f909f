//! Entities of all kinds, each an actor on the arbiter of its slot.
//!
//! The actor loads its machine from the store, passes inputs to it, replicates its changes and
//! performs its effects. All decisions are in the machine.
//!
//! ```text
//! mailbox ─▶ inbox ─▶ step of the machine ─▶ commit pipeline ─▶ effects
//!                              ▲                                   │
//!                              └─────── answers of the store ──────┘
//! ```
//!
//! Begin with three modules. [`lifecycle`] has the states of an entity. [`inbox`] says why an input
//! waits, and in which order inputs continue. [`commits`] says the same for effects.
//!
//! An *input* is a [call](crate::message::call::Call) for the machine. The
//! [tracker](crate::delivery::tracker) recognises repeated inputs, and the
//! [quarantine](crate::poison) refuses those that have crashed a node. An *awaited* stanza was sent
//! through the API, whose caller waits for the outcome.
//!
//! `release` performs the effects whose changes are committed by now.

mod ack_requests;
mod archive_lookup;
mod arrival;
mod backpressure;
mod client_inputs;
mod commits;
mod duplicates;
mod effects;
mod eviction;
mod handover;
mod home;
mod idle;
mod inbox;
mod kept_stanzas;
mod lifecycle;
mod limits;
mod maintenance;
pub mod memory;
mod passivation;
mod poison;
mod queries;
mod questions;
mod replica;
mod requests;
mod resumptions;
mod session_count;
mod size;
mod socket_copies;
mod stored_keys;
mod timer;
mod trace;
pub mod unacked_inputs;
mod unreplicated_steps;
mod usage;
mod writes;

use std::any::Any;
use std::collections::VecDeque;
use std::sync::Arc;

use actix::{Actor, ActorContext, Context, Handler};
use jid::BareJid;
use muster_cluster::{Slot, reached, simulation};
use muster_proto::machine::{Effect, Env, Input, Out, Step};
use muster_proto::session::repetitions::returned_error;
use muster_proto::stanza::Condition;
use muster_proto::store::{Reply, StoreError};
use tokio::time::Instant;

use self::commits::{BLOCKED_STEPS_MAX, CommitPipeline, RELEASE_RETRY, UncommittedEffects};
use self::duplicates::Duplicates;
use self::inbox::Inbox;
use self::kept_stanzas::KeptStanzas;
use self::lifecycle::{Exit, State};
use self::queries::Continuations;
use self::timer::Timers;
use self::unreplicated_steps::UnreplicatedSteps;
use crate::context::NodeContext;
use crate::delivery::completion::{DeliveryContext, RoutedInput};
use crate::delivery::tracker::DeliveryTracker;
use crate::delivery::{exactly_once, input, refusal};
use crate::diagnostics::Observation;
use crate::entity::unacked_inputs::UnackedInputs;
use crate::kinds::{EntityInput, EntityKind};
use crate::message::body::EntitySnapshot;
use crate::message::call::Call;
use crate::replication::sender::ReplicaSender;
use crate::runtime::executor::Executor;
use crate::runtime::mailbox::{DeferredCall, Envelope, Mailbox, Recipient};
use crate::runtime::sabotage;
use crate::state::registry::{InitialState, MUST_DELIVER_MAX, SessionCount};

/// The actor of an entity.
pub struct EntityActor<M: EntityKind> {
    context: Arc<NodeContext>,
    address: BareJid,
    slot: Slot,
    /// The hash of its address and its kind.
    name_hash: u64,
    mailbox: EntityMailbox<M>,
    state: State<M>,
    exit: Exit,
    inbox: Inbox,
    commits: CommitPipeline<M>,
    replica: ReplicaSender<M::Change>,
    /// Handled inputs and pending effects.
    tracker: DeliveryTracker,
    keys: idle::NeededKeys,
    /// Inputs of clients that are not safe yet.
    unacked: UnackedInputs<Input>,
    unreplicated: UnreplicatedSteps,
    duplicates: Duplicates,
    continuations: Continuations<M>,
    /// The writes of accepted inputs that the store has not confirmed.
    writes: Option<Box<writes::AcceptedWrites<M>>>,
    timers: Timers,
    /// The clients that the registry counts for this entity.
    sessions: SessionCount,
    memory: Option<Box<memory::MemoryShare>>,
}

impl<M: EntityKind> EntityActor<M> {
    /// Starts the actor of an entity.
    pub fn start(
        executor: &Executor,
        context: Arc<NodeContext>,
        address: BareJid,
        slot: Slot,
        initial: InitialState,
    ) -> Recipient<Call> {
        let actor = move |mailbox| {
            let mut actor = Self::new(context, address, slot, mailbox);
            match initial {
                InitialState::Stored => {}
                InitialState::Snapshot(snapshot) => actor.inherit(snapshot),
                InitialState::Passive(state) => actor.activate(*of_kind(state)),
            }
            actor
        };

        Mailbox::start(executor, actor).recipient()
    }

    /// Takes the state that another owner has left. The machine starts later, in
    /// [`Self::try_take_over`].
    fn inherit(&mut self, snapshot: EntitySnapshot) {
        let EntitySnapshot {
            machine,
            tracker,
            old_holders,
        } = snapshot;
        let machine = machine.unpacked().unwrap_or(machine);

        self.state = State::Inherited(of_kind(machine), VecDeque::new());
        self.keys = idle::NeededKeys::of(&tracker, self.context.now());
        self.tracker = tracker;
        self.replica = ReplicaSender::new(old_holders);
    }

    fn new(
        context: Arc<NodeContext>,
        address: BareJid,
        slot: Slot,
        mailbox: EntityMailbox<M>,
    ) -> Self {
        Self {
            replica: ReplicaSender::new(vec![]),
            name_hash: crate::kinds::name_hash::<M>(&address),
            memory: memory::MemoryShare::new(&context, &address),
            tracker: DeliveryTracker::new(context.now(), simulation::random() as u32),
            context,
            address,
            slot,
            mailbox,
            state: State::Loading(VecDeque::new()),
            unacked: UnackedInputs::default(),
            exit: Exit::None,
            inbox: Inbox::default(),
            commits: CommitPipeline::default(),
            keys: idle::NeededKeys::default(),
            unreplicated: UnreplicatedSteps::default(),
            duplicates: Duplicates::default(),
            continuations: Continuations::default(),
            writes: None,
            timers: Timers::default(),
            sessions: SessionCount::default(),
        }
    }

    /// Restores the machine from the replies of the store, and handles the calls that have waited.
    /// If the load has failed, the entity refuses these calls and ends.
    fn loaded(
        &mut self,
        replies: Result<Vec<Reply>, StoreError>,
        kept: Option<KeptStanzas>,
        ctx: &mut Context<Self>,
    ) {
        let Some(mut envelopes) = self.state.end_loading() else {
            return;
        };

        let replies = match replies {
            Err(_) if M::STARTS_WITHOUT_STORE => Ok(Vec::new()),
            Ok(_) if M::STARTS_WITHOUT_STORE && sabotage::is_on(sabotage::UNCONFIRMED_UNREAD) => {
                Ok(vec![Reply::Page(Vec::new())])
            }
            replies => replies,
        };
        let is_outage = matches!(replies, Err(StoreError::Unavailable(_)));
        let condition = match replies {
            Ok(replies) => {
                let mut machine = M::new(self.address.clone());
                let restored = self.span("load").in_scope(|| {
                    self.context
                        .panic_guard
                        .guard(self.address.as_str(), || machine.restore(replies))
                });

                // A stored value is damaged. Only the inputs that remove the entity are kept, so
                // that an administrator can still delete it.
                if let Ok(Err(_)) = restored {
                    let is_refused = |envelope: &Envelope<Call>| match &envelope.body {
                        Call::Input(input, _) => {
                            M::Input::from_input(input.clone()).is_none_or(|input| {
                                !machine.is_removal(
                                    &input,
                                    &self.context.env(&self.context.options.load()),
                                )
                            })
                        }
                        call => !matches!(call, Call::Leave(_)),
                    };
                    let (refused, removals) = envelopes.into_iter().partition(is_refused);
                    self.refuse_all(refused, Condition::InternalServerError);
                    envelopes = removals;
                }

                let kept = kept.filter(|_| matches!(restored, Ok(Ok(()))));
                let has_input = envelopes
                    .iter()
                    .any(|it| matches!(it.body, Call::Input(..)));
                if restored.is_ok_and(|restored| restored.is_ok() || has_input) {
                    self.state = State::Ready(Box::new(machine));
                    if let Some(kept) = kept {
                        self.deliver_kept(kept, ctx);
                    }
                    for envelope in envelopes {
                        self.receive(envelope, ctx);
                    }
                    return self.after_step(ctx);
                }

                Condition::InternalServerError
            }
            Err(error) => {
                if !crate::storage::has_outage() {
                    tracing::warn!(jid = %self.context.redacted(&self.address), %error, "{} could not be loaded from the store", M::NAME);
                }
                Condition::ResourceConstraint
            }
        };

        // If further calls are in the mailbox, this returns none, and the load begins again.
        let mut refused = VecDeque::new();
        for envelope in self.retire_or_reload(envelopes, ctx) {
            match envelope.body {
                // The entity had to end, so these inputs wait for the load of its successor.
                Call::Input(Input::Stanza(stanza), delivery)
                    if is_outage && refusal::reserve(Some(&stanza), &delivery) > 0 =>
                {
                    self.forward_input(Input::Stanza(stanza), delivery)
                }
                _ => refused.push_back(envelope),
            }
        }
        self.refuse_all(refused, condition);
    }

    /// A span that adds the address to log lines of the machine.
    fn span(&self, what: &'static str) -> tracing::Span {
        tracing::error_span!("of", what, slot = self.slot.0, jid = %self.context.redacted(&self.address))
    }

    /// Refuses the inputs among calls that this entity will never handle. A request to leave is
    /// confirmed, and all other calls are dropped.
    fn refuse_all(&mut self, envelopes: VecDeque<Envelope<Call>>, condition: Condition) {
        for envelope in envelopes {
            match envelope.body {
                Call::Input(input, delivery) => self.context.refuse(input, condition, delivery),
                Call::Leave(_) => self.report_left(),
                Call::InputSafe(..)
                | Call::EffectsSafe(_)
                | Call::Resume
                | Call::SocketCopy(..) => {}
                Call::ReplicaAck(..)
                | Call::ReplicaNack(..)
                | Call::Replicate
                | Call::Encoded(..) => {}
                Call::Inspect(_)
                | Call::ReplicaRevoked(_)
                | Call::Discard(_)
                | Call::ReportRest(_)
                | Call::ReportWork(_)
                | Call::Evict
                | Call::EvictAtRest(_)
                | Call::EvictForMaintenance => {}
            }
        }
    }

    /// Handles one call that has passed the first three stages of the [`inbox`].
    fn dispatch(&mut self, call: Call, ctx: &mut Context<Self>) {
        match call {
            Call::Input(..) | Call::Leave(_) | Call::ReportRest(_) if self.exit.is_eviction() => {
                self.hold_during_eviction(call, ctx)
            }
            Call::Input(input, delivery) => match self.state {
                State::Gone => self.forward_input(input, delivery),
                State::Loading(_) | State::Inherited(..) | State::Ready(_) => {
                    self.handle_input(input, delivery, ctx)
                }
            },
            Call::InputSafe(sid) => self.on_input_safe(sid, ctx),
            Call::EffectsSafe(number) => self.on_effects_safe(number, ctx),
            Call::Resume => self.take_over(Instant::now(), ctx),
            // Only a takeover reads copies, from the calls that wait for it. This one
            // is late or repeated.
            Call::SocketCopy(..) => {}
            Call::Leave(to) => self.begin_leaving(to, ctx),
            Call::ReplicaRevoked(holder) => {
                self.replica.on_revoked(holder);
                self.release(ctx);
                self.continue_ending(ctx);
            }
            Call::ReplicaAck(by, lsn) => {
                self.replica
                    .on_ack::<M>(&self.context, &self.address, by, lsn);
                self.send_batch();
                self.release(ctx);
            }
            Call::ReplicaNack(by, lsn, why) => {
                if let State::Ready(machine) = &self.state {
                    let state = (&self.address, machine.as_ref(), &self.tracker);
                    self.replica
                        .on_nack(&self.context, self.slot, state, by, lsn, why);
                }
                self.release(ctx);
            }
            Call::Replicate => {
                // After a new view, the nodes of sockets may no longer be good places for the
                // second copy of steps.
                self.check_copy_holders(ctx);
                self.replicate();
                self.release(ctx);
            }
            Call::Encoded(number, encoded) => {
                if let State::Ready(machine) = &self.state {
                    let state = (&self.address, machine.as_ref(), &self.tracker);
                    self.replica
                        .encoded(&self.context, self.slot, state, number, encoded);
                }
                self.release(ctx);
            }
            Call::Inspect(inspect) => {
                if let State::Ready(machine) = &self.state {
                    inspect(machine.as_ref());
                }
            }
            Call::ReportRest(answer) => self.report_rest(answer),
            Call::ReportWork(answer) => {
                if self.has_work() {
                    // The asking task can have ended.
                    _ = answer.send(());
                }
            }
            Call::Evict => self.evict(ctx),
            Call::EvictAtRest(answer) => self.evict_at_rest(answer, ctx),
            Call::EvictForMaintenance => self.evict_for_maintenance(ctx),
            Call::Discard(_) => {
                self.state = State::Gone;
                self.inbox = Inbox::default();
                ctx.stop();
            }
        }
    }

    /// Returns the input, unless this entity must refuse it now.
    fn admit(&self, input: Input, delivery: DeliveryContext) -> Option<(Input, DeliveryContext)> {
        // Stanzas that nobody would repeat after an error, such as presence and responses,
        // have a higher limit.
        let held_max = || {
            if !M::FANS_OUT && input::is_owed(&input) {
                MUST_DELIVER_MAX
            } else {
                BLOCKED_STEPS_MAX
            }
        };

        // Steps count as blocked only while their effects wait for the lease of this node
        // or for a full link.
        // A step is also refused if changes have waited too long for a replica that cannot be made.
        let is_overloaded = || {
            self.commits
                .blocked_steps()
                .is_some_and(|steps| steps >= held_max())
                || self.replica.is_replica_overdue()
        };
        let fits_reserve = || {
            let reserve = refusal::reserve(input::routed(&input).last(), &delivery);
            reserve > 0 && self.commits.len() < held_max() + reserve
        };

        // Nobody repeats the report of a lost connection or node, so overload does not refuse it.
        let condition = if input::is_loss(&input) {
            return poison::check_quarantine(&self.context, &self.address, input, delivery);
        } else if self
            .context
            .panic_guard
            .is_over_budget(self.address.as_str())
        {
            // This address has panicked too often.
            Condition::InternalServerError
        } else if is_overloaded() && !fits_reserve() {
            Condition::ResourceConstraint
        } else {
            return poison::check_quarantine(&self.context, &self.address, input, delivery);
        };

        self.context.refuse(input, condition, delivery);
        None
    }

    /// Passes an input to the machine. With `counts_safe`, the same step first counts the safe
    /// inputs of clients, before this input changes their sessions.
    fn feed(
        &mut self,
        input: Input,
        delivery: DeliveryContext,
        counts_safe: bool,
        ctx: &mut Context<Self>,
    ) {
        let is_awaited = input::stanza(&input).is_some_and(|stanza| stanza.trace.is_awaited());
        // The confirmation of a submitted message passes this node, and could overtake the report
        // of the receiver's node.
        if let Some(error) =
            input::stanza(&input).filter(|it| M::IS_ACCOUNT && self.context.is_awaited_refusal(it))
        {
            self.context.report_awaited_refusal(error);
        }

        if M::IS_ACCOUNT && input::is_conversation(&input) {
            self.timers.linger.disturb();
        }

        // Only a message of the API with a key of its caller has a `retry_key`.
        let retry_key = exactly_once::retry_key(&delivery).filter(|_| is_awaited);
        let Some((input, delivery)) = self.admit(input, delivery) else {
            // The sender may try a refused message again. That attempt must not
            // count as a duplicate.
            if let Some(key) = retry_key {
                self.tracker.forget(key);
            }
            return;
        };

        let request = input::stanza(&input)
            .filter(|stanza| is_awaited || stanza.is_request())
            .cloned();
        // The machine refuses stanzas if the queue of writes, or the memory of the domain, is full.
        let queue = self.queue_state(&input, delivery.origin.is_some());
        // The error for a failed step must be reported before the waiting request is confirmed.
        let unconfirmed = is_awaited.then(|| delivery.completion.clone());
        let done = counts_safe.then(|| self.unacked.take_reports());

        // A dead owner can have delivered this input to some clients already. The step skips those.
        let delivered = match &self.state {
            State::Ready(it) => exactly_once::delivered_before(
                delivery.key,
                &self.tracker,
                it.session_ids(),
                || self.context.tracker_time(),
            ),
            _ => Vec::new(),
        };
        reached!("input-skips-served-session", if !delivered.is_empty());
        // An account changes nothing for a client without stream management, unless it archives.
        let may_be_unrecorded =
            M::IS_ACCOUNT || M::FANS_OUT && delivery.routed == RoutedInput::Passing;
        let may_be_repeated = refusal::is_repetition(&delivery)
            && (delivery.origin.is_some() || may_be_unrecorded && self.tracker.failovers() > 0);

        // A client's message counts for the usage of its domain, and the step is shown
        // to running traces.
        let new_message = self.new_message(&input, &delivery);
        let observation = self.observe(Some(&input));
        let stepped = self.observed_step(ctx, delivery, observation, |machine, step| {
            for done in done.into_iter().flatten() {
                client_inputs::report(machine, done, done.is_due, step);
            }
            // Counting is not a change by the input. The effects of the input must get the same
            // keys at another owner, where nothing may be left to count.
            step.out.counted = std::mem::take(&mut step.out.changed);
            // Only tests use this, to crash the node with a marked stanza.
            input::abort_if_marked(M::NAME, &input);

            step.env.queue = queue;
            step.out.delivered = delivered;
            step.out.may_be_repeated = may_be_repeated;
            handle(machine, input, step);
        });

        if stepped && let Some(message) = new_message {
            self.count_message(message);
        }

        if !stepped && let Some(request) = request {
            if let Some(key) = retry_key {
                self.tracker.forget(key);
            }
            let error = request.error(Condition::InternalServerError);
            if let Some(error) = error {
                self.context.route(error, DeliveryContext::default());
            }
        }

        if let Some(completion) = unconfirmed {
            completion.settle();
        }
    }

    /// Runs one step of the machine, replicates its changes and performs its effects.
    ///
    /// Returns `false` if the step has panicked, or if the entity has no running machine.
    fn observed_step(
        &mut self,
        ctx: &mut Context<Self>,
        mut delivery: DeliveryContext,
        observation: Option<Box<Observation>>,
        run: impl FnOnce(&mut M, &mut Step<'_, M>),
    ) -> bool {
        let State::Ready(machine) = &mut self.state else {
            return false;
        };

        let context = self.context.clone();
        // If the process dies during the step, this record names the input for the quarantine.
        let _in_progress = context.quarantine.record(delivery.fingerprint);
        let out = Out {
            // A single node without a replica need not keep the list of changes.
            is_unrecorded: self.replica.is_unreplicated(&context),
            ..Out::default()
        };
        let options = context.options.load();
        let mut step = Step {
            env: Env {
                arrival: delivery.arrival.as_deref(),
                ..context.env(&options)
            },
            out,
        };

        let stepped = context
            .panic_guard
            .guard(self.address.as_str(), || run(machine, &mut step))
            .is_ok();
        let updates = if stepped {
            // This finds the open IQ requests that the replica must record or forget. It can add an
            // empty change, so that the step is replicated.
            requests::finish_step(machine.as_mut(), &delivery, &mut step)
        } else {
            Default::default()
        };

        let Step {
            env: Env {
                now, date, random, ..
            },
            mut out,
        } = step;

        if !stepped {
            self.send_batch();
            // The step may have changed the machine without recording the changes. So the replica
            // counts as outdated, and the next change or the repair sends a snapshot.
            self.replica.fail::<M>(&context, self.slot, &self.address);
            delivery.completion.settle();
            return false;
        }

        if let Some(observation) = observation {
            let queue = context.storage.queue_state();
            observation.finish(&machine.peers(), machine.is_unknown_account(), &out, queue);
        }
        limits::report(&context, &self.address, &out);
        for report in out.pushes.iter() {
            context.diagnostics.push_failures.record(report, date);
        }

        // The input is an entry from another site. Its id is stored together with its message.
        if delivery.arrival.is_some() {
            if out.changed {
                // Other sites repeat inputs even to a single node.
                self.keys.add();
            }
            arrival::finish_step(
                machine.as_mut(),
                &self.address,
                &mut out,
                &mut delivery,
                &context,
            );
        }

        // The caller of the API may send a refused message again, so its key must
        // not count as handled.
        let is_refusal =
            |it: &Effect<M>| matches!(it, Effect::Route(it) if context.is_awaited_refusal(it));
        if let Some(key) = exactly_once::retry_key(&delivery)
            && out.effects.iter().any(is_refusal)
        {
            self.tracker.forget(key);
            delivery.key = None;
        }

        if let Some(then) = out.when_safe.take() {
            Self::continue_when_safe(then, &mut delivery, ctx);
        }

        let (lsn, pending) = self.record_step(&mut out, &delivery, updates, now, random, ctx);
        let commits = out.changed || out.counted;
        // A room must not send faster than the nodes can deliver. Its later
        // inputs may have to wait.
        if M::FANS_OUT {
            self.charge_pacer(&out.effects, ctx);
        }
        // The effects will load the links after their commit. Their bytes count for the congestion
        // of links until then.
        let _reserved = (M::FANS_OUT && !context.membership.is_alone())
            .then(|| context.backpressure.reserve(&out.effects));

        let held = UncommittedEffects {
            lsn,
            effects: out.effects,
            delivery,
            pending,
            commits,
            _reserved,
        };
        self.submit(held, ctx);
        true
    }

    /// After a step: moves to the new owner if requested, and ends if the machine is idle.
    fn after_step(&mut self, ctx: &mut Context<Self>) {
        debug_assert!(
            !self.exit.is_eviction() || matches!(self.state, State::Gone),
            "an evicted entity never gets a machine again"
        );

        // Steps without changes are remembered until their stanzas are safe. This forgets
        // the finished ones.
        self.remove_finished_steps(ctx);
        self.passivate_later(ctx);
        self.count_sessions();
        self.measure_later(ctx);
        if let State::Ready(machine) = &mut self.state {
            // The machine passes its state to the tasks that exchange data with other sites.
            machine.publish(&self.context.sites);
        }
        self.set_timer(ctx);

        if !matches!(self.state, State::Ready(_)) || !self.continuations.is_empty() {
            reached!("leaving-entity-waits-for-answer", if !self.continuations.is_empty() && self.exit.is_handover());
            return;
        }

        self.confirm_duplicates(ctx);
        if self.exit.is_handover() {
            self.try_leave(ctx);
        } else if self.commits.is_empty() {
            self.end_if_idle(ctx);
        }
    }
}

/// Restores the type of a state that the registry has kept without its type.
fn of_kind<T: Any>(state: Box<dyn Any>) -> Box<T> {
    state
        .downcast()
        .expect("a registry has entities of one kind")
}

/// Passes an input to the machine, unless its kind ignores such inputs.
///
/// A domain that is suspended or being removed [refuses](refusal) its stanzas here, after the check
/// for duplicates. Other servers and components still get what its users have sent before.
///
/// The refusal that an account has sent in place of a message returns to that account here.
fn handle<M: EntityKind>(machine: &mut M, input: Input, step: &mut Step<'_, M>) {
    if let Input::Stanza(stanza) = &input
        && let Some(error) = returned_error(stanza, step.out.may_be_repeated)
    {
        if machine.exists() && !machine.is_unknown_account() {
            machine.record_input(step);
        }
        return step.route(error);
    }

    if !M::SHARES_CONNECTIONS
        && let Input::Stanza(stanza) = &input
        && let Some(error) = step.options.refusal_while_inactive(stanza)
    {
        if refusal::is_final(stanza) && machine.exists() && !machine.is_unknown_account() {
            machine.record_input(step);
        }
        // The sender of a replay has got its answer already.
        if !step.is_replay() {
            step.refuse(stanza, error);
        }
        return;
    }

    if let Some(input) = M::Input::from_input(input) {
        machine.handle(input, step);
    }
}

impl<M: EntityKind> Actor for EntityActor<M> {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        match self.state {
            State::Loading(_) => self.begin_loading(ctx),
            State::Ready(_) => self.after_step(ctx),
            State::Inherited(..) | State::Gone => {}
        }
    }
}

impl<M: EntityKind> Drop for EntityActor<M> {
    /// A later call starts a new actor.
    fn drop(&mut self) {
        self.state = State::Gone;
        self.count_sessions();

        // After a panic of the actor, nothing else frees its address or releases
        // a waiting handover.
        if std::thread::panicking() {
            self.context
                .kinds
                .of::<M>()
                .retire(self.slot, &self.address, &self.mailbox);
            self.report_left();
        }
    }
}

impl<M: EntityKind> Handler<DeferredCall<Self>> for EntityActor<M> {
    type Result = ();

    fn handle(&mut self, later: DeferredCall<Self>, ctx: &mut Context<Self>) {
        later.run(self, ctx);
    }
}

/// The mailbox of an entity.
pub type EntityMailbox<M> = Mailbox<EntityActor<M>>;

#[cfg(test)]
mod tests;
