//! Inputs of clients: handled in order, and reported as handled when all of their effects are safe.
//!
//! `unacked` has the inputs that are not safe yet. A socket keeps each input until it gets the
//! report, and repeats it after a failover. Its window limits these inputs. The
//! [tracker](crate::delivery::tracker) recognises a repetition by its idempotency key.
//!
//! An input runs by its [`Schedule`]. A *relocation* is the order that ends the streams of an
//! account, for example before it moves to another site.
//!
//! `feed` passes an input to the machine. If its third argument is `true`, the same step first
//! counts the safe inputs of all clients, because this input can change their sessions.

use std::time::Duration;

use actix::{AsyncContext, Context};
use muster_cluster::reached;
use muster_proto::archive::Preference;
use muster_proto::classify::classify;
use muster_proto::machine::{Input, SessionId, Step, ToSocket};
use muster_proto::session::repetitions::returned_refusal;
use muster_proto::stanza::{IqType, Kind, MessageType, Stanza};
use muster_proto::stream::StreamError;

use super::ack_requests::ACK_WAIT_MAX;
use super::{Call, EntityActor, EntityKind, State, input, resumptions};
use crate::context::NodeContext;
use crate::delivery::completion::{CompletionState, DeliveryContext, InputOrigin};
use crate::delivery::exactly_once::{self, Connection, Schedule, Treatment};
use crate::delivery::input::ClientInput;
use crate::delivery::tracker::TrackerTime;
use crate::entity::unacked_inputs::{NextAction, SafePrefix, is_due};
use crate::runtime::mailbox::later;

/// How long the end of the streams of a moving account waits for the inputs of its clients to
/// become safe. Then the streams continue.
const RELOCATION_WAIT_MAX: Duration = Duration::from_secs(30);

/// After this time without further inputs, the socket is told that all inputs were handled. Until
/// then the socket keeps them.
const REPORT_DELAY: Duration = Duration::from_secs(2);

impl<M: EntityKind> EntityActor<M> {
    /// Handles an input once, in its order.
    pub(super) fn handle_input(
        &mut self,
        input: Input,
        delivery: DeliveryContext,
        ctx: &mut Context<Self>,
    ) {
        debug_assert!(
            matches!(self.state, State::Ready(_) | State::Gone),
            "an input runs only after the start"
        );

        if input::is_relocation(&input) {
            return self.relocate(input, delivery, ctx);
        }

        let kind = ClientInput::of(&input);
        let resumes =
            matches!(kind, ClientInput::Resumption) || matches!(input, Input::Reattach { .. });
        if M::IS_ACCOUNT && resumes {
            self.duplicates
                .note_repeating_clients(&self.context, &self.tracker);
        }

        let connection = self.connection_of(&input, &delivery);
        let schedule =
            exactly_once::schedule(kind, connection, self.inbox.has_relocation(), || {
                self.unacked.is_clear()
            });

        match (schedule, kind, delivery.origin) {
            (Schedule::AfterRelocation, ..) => self.inbox.wait_for_safety(input, delivery),
            // The machine has no session for this connection, so the stream must end.
            (Schedule::Never, _, Some(InputOrigin { socket, .. })) => {
                // The step that has ended the session can still wait for the backup node. Its
                // stream error tells the reason.
                let end = ToSocket::Interrupt(StreamError::session_ended());
                self.step(ctx, DeliveryContext::default(), |_, step| {
                    step.socket(socket, end)
                });
            }
            // Earlier stanzas of this stream are missing, and the machine asks the socket to repeat
            // them. The input is not added to `unacked`, because its report would make the socket
            // discard the missing ones.
            (Schedule::AfterRepetition, ..) => {
                reached!("client-event-after-gap");
                self.feed(input, DeliveryContext::default(), false, ctx)
            }
            (Schedule::NowForSocket, ClientInput::Event { sid, number, .. }, Some(origin)) => {
                self.handle_client_event(input, sid, number, origin, ctx);
            }
            (Schedule::AfterOwnInputs, ClientInput::AckRequest { sid }, Some(origin)) => {
                let index = self.unacked.wait(sid, origin, input);
                self.advance_session(sid, ctx);
                self.extend_window(sid, ctx);
                if self.unacked.is_waiting(sid, index) {
                    self.limit_ack_wait(sid, index, ctx);
                }
            }
            // A resumption waits until the inputs of all sessions are safe, but at most for
            // `ACK_WAIT_MAX`. If a relocation waits by then, its own end releases the resumption.
            (Schedule::AfterAllInputs, ..) => {
                reached!("resumption-waits-for-inputs");
                self.inbox.wait_for_safety(input, delivery);
                self.await_all();
                ctx.run_later(ACK_WAIT_MAX, |owner, ctx| {
                    if !owner.inbox.has_relocation() {
                        owner.release_waiting(ctx);
                        owner.after_step(ctx);
                    }
                });
            }
            _ => self.handle_routed(input, delivery, ctx),
        }
    }

    /// Returns the state of the connection that has sent an input. `Connection::None`: the input is
    /// no numbered event of a socket. `AfterGap`: earlier stanzas of its stream are missing.
    fn connection_of(&self, input: &Input, delivery: &DeliveryContext) -> Connection {
        let (Some(_), Input::Client { sid, .. } | Input::SmEvent { sid, .. }) =
            (delivery.origin, input)
        else {
            return Connection::None;
        };
        let State::Ready(machine) = &self.state else {
            return Connection::InOrder;
        };

        match input {
            _ if !machine.has_connection(*sid) => Connection::Unknown,
            Input::SmEvent { event, .. }
                if machine
                    .queue(*sid)
                    .is_some_and(|queue| queue.has_gap(event.earlier_stanza())) =>
            {
                Connection::AfterGap
            }
            _ => Connection::InOrder,
        }
    }

    /// Handles an input that no socket has numbered.
    fn handle_routed(
        &mut self,
        input: Input,
        mut delivery: DeliveryContext,
        ctx: &mut Context<Self>,
    ) {
        let Some(key) = delivery.key else {
            return self.feed(input, delivery, true, ctx);
        };

        let time = tracker_time::<M>(&self.context);
        // An import or a restore can have ended the entity since the first attempt. The repetition
        // gets the outcome of that attempt.
        if self
            .duplicates
            .was_handled_before_maintenance(&input, key, &self.tracker)
        {
            return self.confirm_duplicate(delivery, ctx);
        }
        if self.refuses_again(&input, key, &delivery, time) {
            return delivery.completion.settle();
        }

        self.keys.note_input(&input);
        if M::IS_ACCOUNT {
            let asks = self.context.options.rules.asks();
            self.duplicates
                .verify_source(&input, key, &self.tracker, asks);
        }

        // A message of the API can be sent again with the same key after a refusal. The machine
        // knows when it must handle such a known key.
        let is_new_attempt = || match (&self.state, &input) {
            (State::Ready(machine), Input::Stanza(stanza)) => machine.is_new_attempt(stanza),
            _ => false,
        };
        // The effects of a step without a change exist only on this node. So the key of such a
        // stanza is recorded together with this node's name. A later owner ignores that record, and
        // handles a repetition again.
        let passing = input::stanza(&input).filter(|it| self.may_pass_on(it));
        let owner = passing.map(|_| self.context.membership.me());
        let (treatment, record) =
            exactly_once::treat_routed(key, owner, &self.tracker, time, is_new_attempt);
        if let Some(key) = record {
            _ = self.tracker.record(key, time);
        }

        if treatment != Treatment::Skip {
            // The effects derive their keys from this key. Its watermark must not pass effects that
            // are still pending, because receivers take those inputs as confirmed.
            if let Some(stanza) = passing {
                delivery.routed = exactly_once::routed_input(stanza, M::IS_ACCOUNT);
                delivery.key = Some(self.duplicates.limit_watermark(key, &self.tracker));
            }
            return self.feed(input, delivery, true, ctx);
        }

        crate::runtime::metrics::muster_deliveries_duplicate_total().increment(1);
        reached!("account-drops-repeated-room-message", if M::IS_ACCOUNT && input::is_groupchat(&input));
        reached!("duplicate-of-unsafe-input", if self.replica.is_in_flight() || self.writes.is_some());
        self.confirm_duplicate(delivery, ctx);
    }

    /// Whether the step of this stanza can pass it on or answer it without a change. Only this node
    /// has that effect then.
    fn may_pass_on(&self, stanza: &Stanza) -> bool {
        let State::Ready(machine) = &self.state else {
            return false;
        };

        match stanza.kind {
            // An external domain replicates each stanza.
            _ if M::SHARES_CONNECTIONS => false,
            // The response can go to a client without stream management, for which the
            // machine queues nothing.
            Kind::Iq(IqType::Result | IqType::Error) if M::IS_ACCOUNT => machine
                .session_ids()
                .any(|sid| machine.queue(sid).is_none()),
            Kind::Iq(_) => true,
            // The client of the API repeats its own message.
            Kind::Message(MessageType::Chat | MessageType::Normal) => {
                M::FANS_OUT && !stanza.trace.is_awaited()
            }
            // A room changes nothing for a message that its history does not keep. A refusal can
            // stand for such a message.
            Kind::Message(MessageType::Groupchat) => {
                M::FANS_OUT
                    && (!classify(stanza).is_for_room_archive()
                        || returned_refusal(stanza).is_some())
            }
            Kind::Message(_) | Kind::Presence(_) => false,
        }
    }

    /// Ends the streams of a moving account when all handled inputs are safe. Later inputs of
    /// clients wait behind the order.
    ///
    /// So the last acknowledgement covers exactly the routed stanzas, and a client repeats only the
    /// others at the new home.
    fn relocate(&mut self, order: Input, delivery: DeliveryContext, ctx: &mut Context<Self>) {
        let is_first = self.inbox.add_relocation(order, delivery);

        if self.unacked.is_clear() {
            self.release_waiting(ctx);
        } else if is_first {
            self.await_all();
            ctx.run_later(RELOCATION_WAIT_MAX, |owner, ctx| {
                // The sender of the order finds that the account still has
                // sessions, and tries again.
                owner.inbox.cancel_relocation();
                owner.release_waiting(ctx);
                owner.after_step(ctx);
            });
        }
    }

    /// Handles an input that a socket has numbered, and keeps it in `unacked` until
    /// its effects are safe.
    ///
    /// `number` is the stanza's number in stream management, if it has one. `origin` has the socket
    /// and the socket's own number for this input.
    fn handle_client_event(
        &mut self,
        input: Input,
        sid: SessionId,
        number: Option<u32>,
        origin: InputOrigin,
        ctx: &mut Context<Self>,
    ) {
        let InputOrigin {
            socket,
            number: input_number,
        } = origin;
        let is_alone = self.context.membership.is_alone();
        let is_closing = input::is_closing(&input);

        // On a single node, most inputs without stream management need no tracking.
        if is_alone
            && number.is_none()
            && !is_closing
            && !self.can_wait(&input)
            && self.unacked.is_clear()
        {
            self.feed(
                input,
                DeliveryContext::of_socket(socket, input_number),
                false,
                ctx,
            );
            if is_due(input_number) {
                self.context
                    .send_to_socket(socket, ToSocket::Handled(input_number));
            }
            return;
        }

        let (completion, open) = CompletionState::new();
        let bytes = input::stanza(&input).map_or(0, Stanza::content_bytes);
        self.unacked.open(sid, origin, number, bytes, open);
        if is_closing {
            self.unacked.report_promptly(sid);
        }
        if let Some((number, stanza)) = number.zip(input::stanza(&input)) {
            // After a resumption, a new stanza can have the number of one that the session has
            // accepted. The session would ignore it silently, so its sender gets an error.
            self.unacked
                .set_last_digest(sid, resumptions::digest(stanza));
            self.refuse_unless_repeated(sid, number, stanza, &completion);
        }

        let mut delivery = DeliveryContext {
            origin: Some(origin),
            ..DeliveryContext::new(completion, None)
        };

        // Only a failover repeats the events of a socket, so a single node needs no key.
        let mut treatment = Treatment::Run;
        if !is_alone
            && let Some(oldest) = self.unacked.oldest(sid, number.is_some())
            && let Some(key) = exactly_once::event_key(
                self.name_hash,
                ClientInput::of(&input),
                input_number,
                oldest,
            )
        {
            let key = self.duplicates.limit_watermark(key, &self.tracker);
            let may_be_repeated = input::stanza(&input)
                .is_some_and(|it| self.duplicates.may_be_repeated(it, &self.context));
            delivery.key = Some(if may_be_repeated {
                key.possibly_repeated()
            } else {
                key
            });
            delivery.is_request = input::stanza(&input).is_some_and(Stanza::is_request);
            delivery.is_query =
                input::stanza(&input).is_some_and(|it| it.kind == Kind::Iq(IqType::Get));
            // `Run`: the input is new. `RunAgain`: an owner has begun this request, and its
            // continuation may be lost. `Skip`: the input has had its effect.
            let record;
            (treatment, record) = exactly_once::treat_event(&input, key, &self.tracker);
            if let Some(key) = record {
                _ = self.tracker.record(key, tracker_time::<M>(&self.context));
            }
        }

        delivery.is_repeated = treatment != Treatment::Run;
        if delivery.is_repeated {
            self.duplicates
                .await_first_attempt(sid, &delivery.completion, &self.tracker);
        }

        // The number of a skipped stanza of a managed stream must still be counted, so the machine
        // gets that number alone. For other skipped inputs, the result is `None`.
        let input = if treatment == Treatment::Skip {
            input::without_stanza(input)
        } else {
            Some(input)
        };
        match input {
            Some(input) => self.feed(input, delivery, false, ctx),
            None => self.confirm_duplicate(delivery, ctx),
        }

        match number {
            Some(number) if self.has_accepted(sid, number) => {
                self.duplicates.finish_repetitions(sid, number)
            }
            // An ignored stanza is safe at once. Its number would acknowledge the client's
            // repetition, which can still be unsafe.
            Some(_) => {
                reached!("stanza-is-not-accepted");
                self.unacked.remove_last_number(sid);
            }
            None => {}
        }

        self.advance_session(sid, ctx);
        self.extend_window(sid, ctx);
        self.start_report_timer(ctx);
    }

    /// Whether the machine has taken the stanza of that number. It ignores those of a replaced
    /// connection, and gets no refused ones.
    pub(super) fn has_accepted(&self, sid: SessionId, number: u32) -> bool {
        let State::Ready(machine) = &self.state else {
            return false;
        };
        machine
            .queue(sid)
            .is_some_and(|queue| !queue.has_gap(Some(number)))
    }

    /// Whether an input can wait for a room or for an archive. Then its sender must wait, too.
    fn can_wait(&self, input: &Input) -> bool {
        let is_archived = self.context.options.load().account_preference() != Preference::Never
            || self.writes.is_some();
        input::is_groupchat(input)
            || is_archived
                && input::stanza(input).is_some_and(|it| classify(it).is_for_account_archive())
    }

    /// During an outage of the store no input becomes safe. The socket may read more
    /// inputs all the same.
    ///
    /// `read_ahead` reserves memory for them, and fails at the limit of the account or of the
    /// node. `Received` lets the socket read on, but it keeps the inputs until they are
    /// reported as handled.
    fn extend_window(&mut self, sid: SessionId, ctx: &mut Context<Self>) {
        if self.context.store_outage.is_ongoing()
            && let Some((InputOrigin { socket, number }, bytes)) = self.unacked.take_new(sid)
            && self
                .context
                .store_outage
                .read_ahead(self.unacked.bytes(), bytes)
        {
            self.step(ctx, DeliveryContext::default(), |_, step| {
                step.socket(socket, ToSocket::Received(number))
            });
        }
    }

    /// Continues the requests and resumptions that have waited for an input that is safe now.
    pub(super) fn on_input_safe(&mut self, sid: SessionId, ctx: &mut Context<Self>) {
        self.advance_session(sid, ctx);
        if self.inbox.waits_for_safety() && self.unacked.is_clear() {
            self.release_waiting(ctx);
        }
    }

    /// Reports the safe inputs of one session, and handles the requests that waited for them.
    fn advance_session(&mut self, sid: SessionId, ctx: &mut Context<Self>) {
        while let Some(next) = self.unacked.next(sid) {
            match next {
                NextAction::Report(done) => self.report_safe(done, true, ctx),
                NextAction::Await(open) => self.await_safe(sid, &open),
                // All earlier inputs are safe now, so this request for an
                // acknowledgement gets its answer.
                NextAction::Handle(index, input, done) => {
                    // The report shares a frame with the acknowledgement.
                    self.unacked
                        .hasten_report(sid, index, self.context.membership.me());
                    self.step(ctx, DeliveryContext::default(), |machine, step| {
                        if let Some(done) = done {
                            report(machine, done, false, step);
                        }
                        super::handle(machine, input, step);
                    });
                }
            }
        }
    }

    /// Registers for a notification when any pending input is safe.
    pub(super) fn await_all(&self) {
        for (sid, open) in self.unacked.in_flight() {
            self.await_safe(sid, &open);
        }
    }

    fn await_safe(&self, sid: SessionId, open: &CompletionState) {
        let mailbox = self.mailbox.clone();
        open.watch(move || drop(mailbox.send(Call::InputSafe(sid), usize::MAX)));
    }

    /// Starts the timer that reports safe inputs of silent clients.
    fn start_report_timer(&mut self, ctx: &mut Context<Self>) {
        if self.unacked.is_empty() || std::mem::replace(&mut self.timers.reports, true) {
            return;
        }

        later(ctx, REPORT_DELAY, |owner, ctx| {
            owner.timers.reports = false;
            owner.report_all(true, ctx);
            owner.unacked.shrink();
            // A window can have filled up before the outage was noticed.
            for sid in owner.unacked.sids() {
                owner.extend_window(sid, ctx);
            }
            owner.start_report_timer(ctx);
            owner.after_step(ctx);
        });
    }

    /// Handles the inputs that have waited in stage 4 of the inbox, in the order of their arrival.
    fn release_waiting(&mut self, ctx: &mut Context<Self>) {
        for (input, delivery) in self.inbox.end_wait_for_safety() {
            match ClientInput::of(&input) {
                ClientInput::Event { .. } | ClientInput::AckRequest { .. } => {
                    self.handle_input(input, delivery, ctx)
                }
                ClientInput::Resumption => {
                    self.feed(input, delivery, true, ctx);
                    // The resumption can have omitted stanzas that are not safe yet. The client
                    // should repeat them.
                    if let State::Ready(machine) = &self.state {
                        self.duplicates
                            .expect_repetitions(&self.unacked, &|sid| machine.has_connection(sid));
                    }
                }
                ClientInput::Other => self.feed(input, delivery, true, ctx),
            }
        }
    }

    /// Reports all safe inputs of all clients, before another event changes their sessions.
    pub(super) fn report_all_safe(&mut self, ctx: &mut Context<Self>) {
        if !self.unacked.is_empty() {
            self.report_all(false, ctx);
        }
    }

    /// Reports the safe inputs of all sessions. Without `sockets_too`, a socket gets only a
    /// report that is due.
    fn report_all(&mut self, sockets_too: bool, ctx: &mut Context<Self>) {
        for done in self.unacked.take_reports() {
            self.report_safe(done, sockets_too || done.is_due, ctx);
        }
    }

    fn report_safe(&mut self, done: SafePrefix, socket_too: bool, ctx: &mut Context<Self>) {
        if done.number.is_some() || socket_too {
            self.step(ctx, DeliveryContext::default(), |machine, step| {
                report(machine, done, socket_too, step)
            });
        }
    }
}

fn tracker_time<M: EntityKind>(context: &NodeContext) -> TrackerTime {
    context.tracker_time().with_fanout(M::FANS_OUT)
}

/// Reports safe inputs to the machine and, if requested, to the socket. `count` raises the number
/// of handled stanzas that the machine acknowledges to the client (XEP-0198).
pub(super) fn report<M: EntityKind>(
    machine: &mut M,
    done: SafePrefix,
    socket_too: bool,
    step: &mut Step<'_, M>,
) {
    if let Some(number) = done.number {
        machine.count(done.sid, number, step);
    }
    if socket_too {
        let InputOrigin { socket, number } = done.origin;
        step.socket(socket, ToSocket::Handled(number));
    }
}
