//! Holds an input while a [filter](muster_proto::rules::ask) or the
//! [archive](super::archive_lookup) decides on its stanza. Later inputs of the same
//! sender wait behind it.
//!
//! A held input counts as still in the mailbox: nothing is changed, replicated or acknowledged. So
//! its sender repeats it after a failover, and the next owner asks again with the same id.
//!
//! A room is one sender, because all occupants must see its traffic in one order. But a request or a
//! private message that it has relayed holds only the later such stanzas of the same occupant.
//!
//! The entries of another site wait by sender too. An entry that overtakes a held one gets a mark
//! for its [receipt](muster_proto::site::receipts).
//!
//! The archive is asked if the entity cannot tell whether a repeated message is a duplicate; such a
//! message is *uncertain*. A *share* is the part of the open questions that one group of senders
//! may use.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use muster_cluster::{hash64, simulation};
use muster_proto::machine::{Env, Input, Order};
use muster_proto::rules::ask::{self, FilterAnswer, Question};
use muster_proto::session::submitted_requests::is_envelope;
use muster_proto::share::Share;
use muster_proto::site::link::Cursor;
use muster_proto::site::receipts;

use super::{Call, EntityActor, EntityKind, State, input};
use crate::context::NodeContext;
use crate::delivery::completion::DeliveryContext;
use crate::delivery::exactly_once::identity;
use crate::overload::{RefusalCause, ShareKey, Shares};
use crate::runtime::mailbox::Envelope;

// queue: Messages of an entity that wait for a filter | {OPEN_MAX}, in shares | FIFO for each sender | none | The message is refused.

/// The number of open questions of one entity. A message beyond the share of its sender is refused.
const OPEN_MAX: usize = 4_096;
/// The time for which a question waits until a starting node has its client for filters.
const START_WAIT_MAX: Duration = Duration::from_secs(10);
/// The queue of all connections of an account. A resumption must follow the stanzas of the
/// former connection.
const CONNECTIONS: u64 = 0;

/// The held inputs of an entity. The limit of its mailbox includes them.
#[derive(Default)]
pub(super) struct HeldInputs {
    /// The inputs of each sender, oldest first. No queue is empty.
    queues: BTreeMap<u64, VecDeque<HeldInput>>,
    /// The [`HeldInput::entry`] of each input from another site.
    entries: BTreeSet<[u64; 3]>,
    last_number: u64,
    open: Shares,
}

impl HeldInputs {
    /// Gives an arriving input the number by which its answers find it.
    fn number(&mut self, envelope: Envelope<Call>) -> HeldInput {
        let Call::Input(input, delivery) = &envelope.body else {
            unreachable!("only inputs wait for answers")
        };

        self.last_number += 1;
        let cursor = delivery.arrival.as_ref().map(|it| it.cursor);
        let entry = cursor.map(|it| [it.producer, it.number, self.last_number]);
        self.entries.extend(entry);

        let occupant = input::stanza(input).and_then(ask::private_sender);
        HeldInput {
            number: self.last_number,
            entry,
            occupant: occupant.map(|it| hash64(it.as_str().as_bytes())),
            answered: input.clone(),
            identity: identity(input, delivery).unwrap_or_else(simulation::random),
            envelope,
            asked: vec![],
            is_archived: None,
            is_open: false,
            is_relayed: false,
        }
    }

    /// Marks an entry of another site that continues while an earlier one of its log is held.
    pub(super) fn mark_overtaking(&self, call: &mut Call) {
        let Call::Input(input, delivery) = call else {
            return;
        };
        let Some(arrival) = &mut delivery.arrival else {
            return;
        };

        let Cursor { producer, number } = arrival.cursor;
        let mut earlier = self.entries.range([producer, 0, 0]..[producer, number, 0]);
        if earlier.next().is_some() {
            arrival.overtaker = Some(input::stanza(input).map_or(0, receipts::sender));
        }
    }

    /// Whether an input cannot be forwarded to another node. A handover waits for such an input.
    pub(super) fn has_local_input(&self) -> bool {
        let queue = self.queues.get(&CONNECTIONS);
        queue
            .into_iter()
            .flatten()
            .any(|it| matches!(it.answered, Input::NodeLost(_)))
    }

    /// The calls as they have arrived.
    pub(super) fn into_calls(self) -> impl Iterator<Item = Call> {
        self.queues
            .into_values()
            .flatten()
            .map(|held| held.envelope.body)
    }
}

struct HeldInput {
    number: u64,
    /// The producer and the number of its entry from another site, and then `number`.
    entry: Option<[u64; 3]>,
    /// The hash of its [`ask::private_sender`].
    occupant: Option<u64>,
    /// The call as it has arrived.
    envelope: Envelope<Call>,
    /// Its input with the answers so far.
    answered: Input,
    /// See [`identity`].
    identity: u64,
    /// The keys of the questions to filters so far.
    asked: Vec<String>,
    /// Whether the archive has an equal message. `None`: it has not answered.
    is_archived: Option<bool>,
    /// Whether a question has no answer yet.
    is_open: bool,
    /// See [`Question::is_relayed`].
    is_relayed: bool,
}

impl HeldInput {
    /// Takes a unit of the sender's share in `open`, and returns that share and the future answer.
    /// `None`: the share is used up, and the input has its answer already.
    fn ask_filter(
        &mut self,
        question: Question,
        open: &mut Shares,
        context: &Arc<NodeContext>,
    ) -> Option<(ShareKey, impl Future<Output = FilterAnswer> + use<>)> {
        self.asked.push(question.key());
        self.is_relayed = question.is_relayed;

        let from = question
            .stanza
            .from
            .as_ref()
            .map_or("", |from| from.as_bare_str());
        let share = ShareKey::from(Share::of(from, &context.options.load()));
        // The sender's share is used up. The filter counts as unavailable, and
        // `is_open` stays `false`.
        if !open.admits(share, OPEN_MAX) {
            RefusalCause::Filter.report(&question.filter);
            self.apply_answer(&question, &FilterAnswer::Unavailable, context);
            return None;
        }

        open.add(share, 1);
        let context = context.clone();
        let identity = self.identity;
        let answer = async move {
            let client = tokio::time::timeout(START_WAIT_MAX, context.clients.filters.wait()).await;
            let Ok(client) = client else {
                return FilterAnswer::Unavailable;
            };
            client(identity, question).await
        };
        Some((share, answer))
    }

    /// Writes a filter's answer into the stanza. A refusal, a drop or a result only adds a mark to
    /// it, on which the later step acts.
    fn apply_answer(&mut self, question: &Question, answer: &FilterAnswer, context: &NodeContext) {
        if let Some(stanza) = input::stanza_mut(&mut self.answered) {
            question.apply(answer, stanza, &context.options.load().limits.xml());
        }
    }
}

/// The queue whose order an input must keep. `None`: the input never waits.
fn queue_of(input: &Input) -> Option<u64> {
    match input {
        Input::Stanza(_) | Input::Bundle(_) => {
            let stanza = input::stanza(input)?;
            // The API sends this request as the user. Its other requests have the same `from`.
            let sender = if is_envelope(stanza) {
                &stanza.to
            } else {
                &stanza.from
            };
            Some(hash64(sender.as_ref()?.as_bare_str().as_bytes()))
        }
        Input::Login { .. }
        | Input::Client { .. }
        | Input::SmEvent { .. }
        | Input::Reattach { .. }
        | Input::Closed { .. }
        | Input::NodeLost(_)
        | Input::Order(Order::Relocate) => Some(CONNECTIONS),
        _ => None,
    }
}

impl<M: EntityKind> EntityActor<M> {
    /// Adds an input to the queue of its sender, and asks its first question.
    ///
    /// The entity takes the held inputs out of its inbox while it works on them.
    /// `release_answered` puts them back.
    pub(super) fn hold(&mut self, sender: u64, envelope: Envelope<Call>, ctx: &mut Context<Self>) {
        let is_uncertain = match &envelope.body {
            Call::Input(input, delivery) => self.uncertain_message(input, delivery).is_some(),
            _ => false,
        };
        let mut all = self.inbox.for_answer.take().unwrap_or_default();
        let mut held = all.number(envelope);

        // The archive is searched only for the first input of a queue. Its step usually makes the
        // further searches unnecessary.
        if !is_uncertain {
            self.ask(sender, &mut held, &mut all.open, ctx);
        }

        all.queues.entry(sender).or_default().push_back(held);
        self.release_answered(all, sender, ctx);
    }

    /// The queue of an input that needs an answer, or that must follow a held input.
    pub(super) fn queue_to_wait_in(&self, call: &Call) -> Option<u64> {
        let Call::Input(input, delivery) = call else {
            return None;
        };

        let needs_answer = self.uncertain_message(input, delivery).is_some()
            || self.context.options.rules.asks() && self.question(input, delivery, &[]).is_some();
        if needs_answer {
            return queue_of(input);
        }

        let held = self.inbox.for_answer.as_ref()?;
        queue_of(input).filter(|sender| held.queues.contains_key(sender))
    }

    /// The next question that a filter must answer about an input. `asked` has the keys of the
    /// earlier ones.
    fn question(
        &self,
        input: &Input,
        delivery: &DeliveryContext,
        asked: &[String],
    ) -> Option<Question> {
        let State::Ready(machine) = &self.state else {
            return None;
        };
        let (stanza, client) = ask::subject(input)?;

        let options = self.context.options.load();
        let env = Env {
            arrival: delivery.arrival.as_deref(),
            ..self.context.env(&options)
        };
        machine.question(stanza, client, asked, &env)
    }

    /// Sends the next question about an input, if there is one.
    ///
    /// The archive is asked first, and then one filter after the other. After a failed search,
    /// `is_archived` stays `None`, so the next call searches again.
    fn ask(&self, sender: u64, held: &mut HeldInput, open: &mut Shares, ctx: &mut Context<Self>) {
        let Call::Input(_, delivery) = &held.envelope.body else {
            return;
        };
        if held.is_open {
            return;
        }

        if held.is_archived.is_none()
            && let Some((message, first_sent)) = self.uncertain_message(&held.answered, delivery)
        {
            let answer = self.search_archive(message.clone(), first_sent);
            return self.await_answer(sender, held, answer, ctx, |_, held, _, found| {
                held.is_archived = found
            });
        }

        let Some(question) = self.question(&held.answered, delivery, &held.asked) else {
            return;
        };
        let Some((share, answer)) = held.ask_filter(question.clone(), open, &self.context) else {
            return;
        };

        self.await_answer(
            sender,
            held,
            answer,
            ctx,
            move |owner, held, open, answer| {
                open.add(share, -1);
                held.apply_answer(&question, &answer, &owner.context);
            },
        );
    }

    /// Holds an input until the answer has come, and then asks the next question.
    fn await_answer<A>(
        &self,
        sender: u64,
        held: &mut HeldInput,
        answer: impl Future<Output = A> + 'static,
        ctx: &mut Context<Self>,
        apply: impl FnOnce(&mut Self, &mut HeldInput, &mut Shares, A) + 'static,
    ) {
        held.is_open = true;
        let number = held.number;

        ctx.spawn(answer.into_actor(self).map(move |answer, owner, ctx| {
            // An entity that has ended has passed its held inputs on.
            let Some(mut all) = owner.inbox.for_answer.take() else {
                return;
            };

            if let Some(held) = all
                .queues
                .get_mut(&sender)
                .into_iter()
                .flatten()
                .find(|it| it.number == number)
            {
                held.is_open = false;
                apply(owner, held, &mut all.open, answer);
                owner.ask(sender, held, &mut all.open, ctx);
            }

            owner.release_answered(all, sender, ctx);
            owner.after_step(ctx);
        }));
    }

    /// Handles the inputs of a sender that follow no input with an open question,
    /// and keeps the others.
    fn release_answered(&mut self, mut all: Box<HeldInputs>, sender: u64, ctx: &mut Context<Self>) {
        let mut queue = all.queues.remove(&sender).unwrap_or_default();
        let mut kept = Vec::new();
        let mut waiting_occupants = BTreeSet::new();

        while let Some(mut held) = queue.pop_front() {
            if held
                .occupant
                .is_some_and(|it| waiting_occupants.contains(&it))
            {
                kept.push(held);
                continue;
            }

            // An earlier input can have changed which rules match.
            self.ask(sender, &mut held, &mut all.open, ctx);
            if !held.is_open {
                self.release_held(&mut all, held, ctx);
                continue;
            }

            let occupant = held.occupant.filter(|_| held.is_relayed);
            kept.push(held);
            let Some(occupant) = occupant else { break };
            waiting_occupants.insert(occupant);
        }

        for held in kept.into_iter().rev() {
            queue.push_front(held);
        }
        if !queue.is_empty() {
            all.queues.insert(sender, queue);
        }
        self.inbox.for_answer = Some(all).filter(|all| !all.queues.is_empty());
    }

    /// Passes an input with all its answers to the next stage. A message that the archive has is
    /// confirmed as a duplicate instead.
    fn release_held(&mut self, all: &mut HeldInputs, mut held: HeldInput, ctx: &mut Context<Self>) {
        if let Some(entry) = held.entry {
            all.entries.remove(&entry);
            all.mark_overtaking(&mut held.envelope.body);
        }

        if let Call::Input(input, delivery) = &mut held.envelope.body {
            if held.is_archived == Some(true) {
                return self.confirm_duplicate(std::mem::take(delivery), ctx);
            }
            *input = held.answered;
        }
        self.receive_answered(held.envelope, ctx);
    }
}
