//! Loads an entity. At a site, an account or a room is loaded only if the stored record names
//! this site as its home.
//!
//! A room without a record asks its [registrar](muster_proto::site::SiteTable::registrar).
//! Its inputs wait in order meanwhile. So every room in memory has its name.
//!
//! The registry keeps a [sleeping account](muster_proto::session::sleeping) as compressed data.
//!
//! `retire_or_reload` ends an entity that was not loaded, and returns its calls. If further calls
//! are in the mailbox, it returns none, and the load begins again.

use std::any::Any;
use std::collections::VecDeque;
use std::time::Duration;

use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use futures_util::future::try_join_all;
use muster_backoff::Backoff;
use muster_cluster::simulation;
use muster_proto::machine::{Effect, Input, Order, Step};
use muster_proto::stanza::{Condition, ErrorType, StanzaError};
use muster_proto::store::StoreError;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::kept_stanzas::KeptStanzas;
use super::{
    Call, EntityActor, EntityKind, RELEASE_RETRY, State, UncommittedEffects, input, maintenance,
};
use crate::delivery::refusal;
use crate::other_sites::{Lookup, Residence};
use crate::runtime::mailbox::Envelope;

// queue: Loads for which room messages, repetitions, late errors or ends of subscriptions wait | {LOAD_TIME_MAX} for room messages; the mailbox | FIFO | {LOAD_RETRY} | The room messages are refused. Other inputs are refused at the first failure.

/// The time for which messages of rooms wait for the load of their account.
const LOAD_TIME_MAX: Duration = Duration::from_secs(300);
/// The pauses between the attempts of that load.
const LOAD_RETRY: Backoff = Backoff::millis(2_000, 8_000);

impl<M: EntityKind> EntityActor<M> {
    /// Finds the state of the entity. A sleeping account is in memory already. Any other entity is
    /// read from the store; at a site, its home is looked up first.
    pub(super) fn begin_loading(&mut self, ctx: &mut Context<Self>) {
        // `take_sleeping` removes the data from the registry. It is dropped if this site cannot be
        // sure that it is still the account's home.
        if let Some(machine) = self
            .context
            .kinds
            .of::<M>()
            .take_sleeping(self.slot, &self.address)
            && !self.context.options.load().may_be_elsewhere(&self.address)
        {
            return self.load_moved(machine.decompress(), ctx);
        }

        if !self.context.options.sites.is_enabled() || !M::HAS_HOME {
            return self.load(ctx);
        }

        // Only a room claims its name. The only other kind with a home is the account.
        let lookup = if M::CLAIMS_NAME {
            Lookup::Room
        } else {
            Lookup::Account
        };
        self.locate(lookup, 0, ctx);
    }

    /// Looks up the home site of this address, and continues in [`Self::on_residence`].
    fn locate(&mut self, lookup: Lookup, asked: usize, ctx: &mut Context<Self>) {
        let sites = self.context.sites.required();
        let address = self.address.clone();
        let found = async move { sites?.locate(&address, lookup).await };

        ctx.spawn(
            found
                .into_actor(self)
                .map(move |found, owner, ctx| owner.on_residence(found, asked, ctx)),
        );
    }

    fn load(&mut self, ctx: &mut Context<Self>) {
        self.load_since(Instant::now(), ctx);
    }

    /// Reads the entity's records from the store. `since` is the time of the first attempt.
    fn load_since(&mut self, since: Instant, ctx: &mut Context<Self>) {
        let providers = self.context.providers.clone();
        let address = self.address.clone();
        let queries = M::load(&address);
        // The index of the reply with the stored states of features, among which a
        // maintenance puts its mark.
        let states = maintenance::position::<M>(&queries);

        let replies = async move {
            // For an account, an additional first reply says whether it exists.
            if M::IS_ACCOUNT {
                return providers.read_account(&address, queries).await;
            }
            // Adjacent queries for the records of one address share a request to the store.
            let requests = queries.chunk_by(|one, next| one.key().owner == next.key().owner);
            let parts = try_join_all(
                requests.map(|queries| providers.storage().query_all(queries.to_vec())),
            );
            Ok(parts.await?.into_iter().flatten().collect())
        };

        ctx.spawn(
            replies
                .into_actor(self)
                .map(move |mut replies, owner, ctx| {
                    let states = replies
                        .as_mut()
                        .ok()
                        .zip(states)
                        .and_then(|(replies, at)| replies.get_mut(at));
                    // An import or a restore marks the records while it writes them, and no machine
                    // is built then. The keys let this entity recognise the inputs that were
                    // handled before that maintenance.
                    let mut kept = None;
                    if let Some(states) = states {
                        let keys = owner.take_stored_keys(states);
                        if let Some(mark) = maintenance::mark_in(states) {
                            return owner.refuse_in_maintenance(mark, keys, ctx);
                        }
                        if let Some(mut keys) = keys {
                            kept = KeptStanzas::take(&owner.address, &mut keys);
                            owner.restore_keys(keys);
                        }
                    }

                    if matches!(replies, Err(StoreError::Unavailable(_)))
                        && owner.keep_waiting(since)
                    {
                        let pause = LOAD_RETRY.pause_after(since.elapsed(), simulation::random());
                        ctx.run_later(pause, move |owner, ctx| owner.load_since(since, ctx));
                    } else {
                        owner.loaded(replies, kept, ctx);
                    }
                }),
        );
    }

    /// Decides after a failed load whether the entity tries again.
    ///
    /// Some inputs must not be [refused](refusal), and no room repeats its message to a sleeping
    /// device. So these keep waiting, and all other calls are refused. Returns `false`, and does
    /// nothing, if no such input waits, or if the entity must end or can start without the store.
    fn keep_waiting(&mut self, since: Instant) -> bool {
        if M::STARTS_WITHOUT_STORE {
            return false;
        }
        let State::Loading(envelopes) = &mut self.state else {
            return false;
        };

        let is_kept = |it: &Envelope<Call>| match &it.body {
            Call::Input(input @ Input::Stanza(stanza), delivery) => {
                refusal::reserve(Some(stanza), delivery) > 0
                    || M::IS_ACCOUNT
                        && input::is_groupchat(input)
                        && since.elapsed() < LOAD_TIME_MAX
            }
            _ => false,
        };
        let ends = |it: &Envelope<Call>| {
            matches!(it.body, Call::Leave(_) | Call::Discard(_) | Call::Evict)
        };

        if !envelopes.iter().any(is_kept) || envelopes.iter().any(ends) {
            return false;
        }

        let (kept, refused) = std::mem::take(envelopes).into_iter().partition(is_kept);
        *envelopes = kept;
        self.refuse_all(refused, Condition::ResourceConstraint);
        true
    }

    /// Starts the entity from a machine that is in memory already. That is a room that has moved to
    /// this site with its occupants, or a sleeping account that was just decompressed.
    ///
    /// Such a machine has run before, so it starts like one from another owner. In
    /// `State::Inherited`, calls wait until this node has its lease and may act. `take_over` then
    /// makes the machine ready, replicates it and handles those calls. Its time argument is the
    /// start of the wait, from which it computes the pauses between attempts. `after_step` sets the
    /// timers, and ends the entity if it is idle.
    ///
    /// Both callers are in `State::Loading` and pass a machine of this kind, so neither early
    /// return is expected.
    fn load_moved(&mut self, machine: Box<dyn Any>, ctx: &mut Context<Self>) {
        let Ok(machine) = machine.downcast() else {
            return self.load(ctx);
        };
        let Some(envelopes) = self.state.end_loading() else {
            return;
        };

        self.state = State::Inherited(machine, envelopes);
        self.take_over(tokio::time::Instant::now(), ctx);
        self.after_step(ctx);
    }

    /// Whether an input or an effect is not finished.
    pub(super) fn has_work(&mut self) -> bool {
        let waits = !self.continuations.is_empty()
            || !self.commits.is_empty()
            || self.writes.is_some()
            || !self.inbox.is_empty()
            || self.unreplicated.has_open_input()
            || self.exit.is_eviction();

        waits || !self.tracker.is_settled() || !self.unacked.is_clear() || self.exit.is_handover()
    }

    /// The machine, if it has no sessions and no unfinished work.
    pub(super) fn at_rest(&mut self) -> Option<&M> {
        let has_work = self.has_work();
        let State::Ready(machine) = &self.state else {
            return None;
        };
        (machine.sessions() == 0 && !has_work).then_some(&**machine)
    }

    /// Drops the machine and answers, if it has no sessions, occupants or unfinished work. The
    /// reload after a loss of stored writes uses this.
    pub(super) fn evict_at_rest(&mut self, answer: oneshot::Sender<()>, ctx: &mut Context<Self>) {
        if self
            .at_rest()
            .is_some_and(|machine| !machine.has_state_to_move())
        {
            self.evict(ctx);
            // The asking task can have ended.
            _ = answer.send(());
        }
    }

    /// Answers if the entity has no sessions and no unfinished work. The answer is the machine as
    /// JSON if it has state that must move with it to another site, and otherwise empty.
    pub(super) fn report_rest(&mut self, answer: oneshot::Sender<serde_json::Result<Vec<u8>>>) {
        if let Some(machine) = self.at_rest() {
            let json = if machine.has_state_to_move() {
                serde_json::to_vec(machine)
            } else {
                Ok(vec![])
            };
            // The asking task can have ended.
            _ = answer.send(json);
        }
    }

    /// Continues the load when the home of the address is known. `asked` is the number of calls
    /// that waited when the registrar was asked.
    fn on_residence(
        &mut self,
        found: Result<Residence, StanzaError>,
        asked: usize,
        ctx: &mut Context<Self>,
    ) {
        let State::Loading(envelopes) = &self.state else {
            return;
        };

        let may_be_guest = |it: &Envelope<Call>| {
            matches!(
                it.body,
                Call::Input(Input::Login { .. } | Input::Order(Order::CheckSessions), _)
            )
        };

        match found {
            Ok(Residence::Moved(machine)) => self.load_moved(machine, ctx),
            Ok(Residence::Here) => self.load(ctx),
            // The home is another site, or the address is moving. The lookup has told the router.
            Ok(Residence::Elsewhere) => self.pass_on(None, ctx),
            Ok(Residence::Unknown) if M::CLAIMS_NAME => self.answer_as_missing(asked, ctx),
            // A guest has no record.
            Ok(Residence::Unknown) if envelopes.iter().any(may_be_guest) => self.load(ctx),
            Ok(Residence::Unknown) => {
                let text = "This site does not know yet whether the account exists. Please try again later.";
                let error = Condition::ResourceConstraint
                    .text(text)
                    .of_type(ErrorType::Wait);
                self.pass_on(Some(error), ctx);
            }
            Err(error) => self.pass_on(Some(error), ctx),
        }
    }

    /// Answers the first calls as a room that does not exist. Asks the registrar
    /// again for the others.
    fn answer_as_missing(&mut self, count: usize, ctx: &mut Context<Self>) {
        let Some(mut envelopes) = self.state.end_loading() else {
            return;
        };

        for _ in 0..count {
            let Some(envelope) = envelopes.pop_front() else {
                break;
            };
            match (self.effects_if_missing(&envelope.body), envelope.body) {
                (effects, Call::Input(_, delivery)) => {
                    let held = UncommittedEffects::without_change(
                        self.replica.appended(),
                        effects.unwrap_or_default(),
                        delivery,
                    );
                    self.perform_all(held, ctx);
                }
                (_, Call::Leave(_)) => self.report_left(),
                _ => {}
            }
        }

        let asked = envelopes.len();
        let creates = envelopes
            .iter()
            .any(|it| self.effects_if_missing(&it.body).is_none());
        self.state = State::Loading(envelopes);

        if asked > 0 {
            self.locate(Lookup::Registrar { creates }, asked, ctx);
        // The answers have started writes. The entity checks again until the store
        // has confirmed them.
        } else if self.writes.is_some() {
            ctx.run_later(RELEASE_RETRY.first, |owner, ctx| {
                owner.answer_as_missing(0, ctx)
            });
        } else if self.context.membership.owns(M::ROLE, self.slot) {
            self.retire_or_reload(VecDeque::new(), ctx);
        } else {
            // The next owner parks all inputs, and restores their order.
            self.retire(ctx);
        }
    }

    /// The effects of a call on an entity that does not exist. `None`: the call can create it. The
    /// call runs on an empty machine, which is then dropped. So the site claims a name only for a
    /// room that will exist.
    fn effects_if_missing(&self, call: &Call) -> Option<Vec<Effect<M>>> {
        let Call::Input(input, delivery) = call else {
            return Some(vec![]);
        };

        let options = self.context.options.load();
        let mut step = Step::new(self.context.env(&options));
        step.env.arrival = delivery.arrival.as_deref();
        // The machine is dropped, so its changes need not be kept for a replica.
        step.out.is_unrecorded = true;
        let exists = self.context.panic_guard.guard(self.address.as_str(), || {
            let mut machine = M::new(self.address.clone());
            super::handle(&mut machine, input.clone(), &mut step);
            machine.exists()
        });

        // Any other effect can need the machine later, so it counts as creating the room.
        let continues = |effect: &Effect<M>| {
            !matches!(
                effect,
                Effect::Route(_)
                    | Effect::Fanout { .. }
                    | Effect::Order(..)
                    | Effect::Persist(_, None)
            )
        };
        let stays_missing = !exists.unwrap_or(false) && !step.out.effects.iter().any(continues);
        stays_missing.then_some(step.out.effects)
    }

    /// Ends the entity. Its stanzas and orders go to their home in order, or are refused with this
    /// error. An order is refused with `resource-constraint` instead of that error. All other
    /// inputs always get that condition.
    fn pass_on(&mut self, error: Option<StanzaError>, ctx: &mut Context<Self>) {
        let Some(envelopes) = self.state.end_loading() else {
            return;
        };

        for envelope in self.retire_or_reload(envelopes, ctx) {
            match (&envelope.body, &error) {
                (Call::Input(Input::Stanza(_), _), _) | (Call::Input(Input::Order(_), _), None) => {
                }
                _ => {
                    self.refuse_all(VecDeque::from([envelope]), Condition::ResourceConstraint);
                    continue;
                }
            }

            match (envelope.body, &error) {
                (Call::Input(Input::Stanza(stanza), delivery), None) => {
                    self.context.route_again(stanza, delivery)
                }
                (Call::Input(Input::Stanza(stanza), delivery), Some(error)) => {
                    self.context.route_error(&stanza, error.clone(), &delivery);
                    delivery.completion.settle();
                }
                (Call::Input(Input::Order(order), delivery), _) => {
                    self.context.order(&self.address, order, delivery)
                }
                _ => {}
            }
        }
    }
}
