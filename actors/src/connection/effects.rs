//! Performs the effects of a stream.
//!
//! The socket feeds its [stream](muster_proto::stream::Stream) inputs, such as bytes or the result
//! of a lookup. The stream answers with effects, such as a write or a password check.
//!
//! A [login attempt](crate::overload::failed_logins::Attempt) reserves capacity in the limits for
//! failed logins. The field `attempt` is unrelated: it is set for an outgoing connection to
//! another server.
//!
//! The session tells the socket when a stanza of the peer is safe.

use std::task::{Poll, Waker};

use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture, fut};
use muster_cluster::Slot;
use muster_proto::accounts::registration::no_invitation;
use muster_proto::invitations::Token;
use muster_proto::machine::SessionRequest;
use muster_proto::remote_domain::Direction;
use muster_proto::session::SmEvent;
use muster_proto::stanza::{Condition, Stanza, Trace};
use muster_proto::stream::{
    CloseReason, Effect, Input, Profile, Registrant, StreamCondition, StreamError,
};

use super::unacked_events::SessionEvent;
use super::{Socket, State, close_reason_text};
use crate::federation::dane::PeerCertificates;
use crate::overload::failed_logins::Secret;

/// Spreads the trace ids of different connections far apart: 2^64 divided by the golden ratio.
const SPREAD: u64 = 0x9E37_79B9_7F4A_7C15;

impl Socket {
    /// Feeds the stream and performs its effects, in order.
    pub(super) fn feed(&mut self, input: Input<'_>, ctx: &mut Context<Self>) {
        let mut effects = Vec::new();
        let context = self.context.clone();
        // The stream may keep the keys of an account only while the limits for failed logins allow
        // a guess. `login` is set until the connection has a session. `resume_attempt` reserves
        // that capacity, and returns `false` if a limit refuses it.
        if self.login.is_some() && !self.resume_attempt() {
            self.stream.withdraw_credentials();
        }

        self.stream
            .handle(input, &context.env(&context.options.load()), &mut effects);
        for effect in effects {
            self.perform(effect, ctx);
        }

        // Release the reservation again, unless the server is now checking a password.
        if self.login.is_some() {
            self.suspend_attempt();
        }
    }

    /// Performs one effect. Slow work runs in a future, which feeds its result to the stream.
    fn perform(&mut self, effect: Effect, ctx: &mut Context<Self>) {
        match effect {
            Effect::Write(bytes) => self.unsent.buffer().extend_from_slice(&bytes),
            Effect::StartTls => self.state = State::Upgrading,
            Effect::Lookup(account) => self.look_up(account, ctx),
            Effect::FetchKeys(account) => self.fetch_source_keys(account, ctx),
            Effect::Claim(account) => self.claim_account(account, ctx),
            Effect::FindTokens { account, client } => self.find_tokens(&account, client, ctx),
            Effect::FindGivenUpTokens { account, client } => {
                self.find_given_up_tokens(&account, &client, ctx)
            }
            Effect::SaveTokens {
                account,
                client,
                tokens,
                gives_up,
            } => self.save_tokens(account, client, tokens, gives_up, ctx),
            Effect::Order(account, order) => {
                self.context.order(&account, order, Default::default())
            }
            Effect::SaveKeys { account, keys } => self.save_keys(account, keys, ctx),
            Effect::Derive(derivation) => self.derive(derivation, ctx),
            Effect::VerifyPassword(check) => self.verify_password(check, ctx),
            Effect::FindVerifier(account, query) => self.find_verifier(account, *query, ctx),
            Effect::VerifyBearer(check) => self.verify_bearer(check, ctx),
            Effect::LoggedIn(account, method) => self.on_logged_in(&account, method),
            Effect::LoginFailed {
                account,
                method,
                refusal,
            } => {
                self.on_login_failed(account.as_ref(), method, &refusal);
            }
            Effect::VerifyDialback(claim) => {
                // The current read has borrowed `io`, so the peer's certificates are
                // available only afterwards.
                let verdict = fut::ready(()).then(|(), socket: &mut Self, _| {
                    let certificates = socket.io.ssl().and_then(PeerCertificates::of);
                    super::dialer::verify(&socket.context, claim, certificates).into_actor(socket)
                });
                ctx.spawn(verdict.map(|verdict, socket, ctx| {
                    socket.feed(Input::Verified(verdict), ctx);
                    socket.wake();
                }));
            }
            Effect::Verified(is_valid) => {
                if let Some(attempt) = &mut self.attempt {
                    attempt.verified(is_valid);
                }
            }
            Effect::CheckInvitation(token) => self.check_invitation(token, ctx),
            Effect::Register(registrant) => self.register(registrant, ctx),
            Effect::RequestSession(request) => self.attach(request, ctx),
            Effect::Stanza(mut stanza) => {
                self.trace_received(&mut stanza);
                self.send_event(SessionEvent::Client(stanza));
            }
            // An acknowledgement that only frees memory at the session is sent later by a timer.
            Effect::SmEvent(SmEvent::Acked(h)) if self.delay_ack(h, ctx) => {}
            Effect::SmEvent(mut event) => {
                if let SmEvent::Stanza(_, stanza) = &mut event {
                    self.trace_received(stanza);
                }
                self.send_event(SessionEvent::SmEvent(event));
            }
            Effect::TooLarge {
                stanza,
                bytes,
                reason,
            } => self.report_over_limit(&stanza, bytes, &reason),
            Effect::Refused {
                stanza,
                invalid,
                reason,
            } => self.log_refusal(&stanza, invalid.as_deref(), &reason),
            Effect::Relay(effect) => self.perform_relay(effect, ctx),
            // The peer has closed its stream. Our closing tag waits until its
            // last stanzas are safe.
            // `await_safe` returns `false` if there is nothing to wait for.
            Effect::AwaitSafe if self.await_safe(ctx) => {}
            Effect::AwaitSafe => self.feed(Input::Safe, ctx),
            Effect::Close(ending) => self.on_stream_closed(&ending, ctx),
        }
    }

    /// Logs why the stream has ended, and closes the connection.
    fn on_stream_closed(&mut self, ending: &CloseReason, ctx: &mut Context<Self>) {
        let jid = self.redacted_jid();
        let stream = self.stream.id();
        let why = close_reason_text(ending);

        // For an outgoing connection, `failed` informs the operator. `explain` sets the text of the
        // errors that the senders of waiting stanzas get.
        if let Some(attempt) = &mut self.attempt {
            attempt.failed(&why);
        }
        self.record_peer_error(ending);
        if let CloseReason::Failed(StreamError {
            condition: StreamCondition::RemoteConnectionFailed,
            text,
            ..
        }) = ending
            && let Some(attempt) = &mut self.attempt
        {
            attempt.explain(text.as_deref().unwrap_or_default());
        }

        match ending {
            // The user may ask the operator for the reason.
            CloseReason::Failed(StreamError {
                condition: StreamCondition::PolicyViolation,
                ..
            }) if jid.is_some() => {
                tracing::info!(peer = %self.peer(), jid, why, %stream, "a stream was closed because of a limit, a rule or a suspension");
            }
            _ => {
                tracing::debug!(socket = self.id.number, %stream, peer = %self.peer(), jid, why, "stream ended")
            }
        }

        // This adds to the login history only if the client has authenticated and
        // has no session yet.
        if let CloseReason::Failed(error) = ending {
            self.record_no_session(error.text.as_deref().unwrap_or(error.condition.name()));
        }

        if *ending == CloseReason::Closed {
            let number = self.stream.confirm_closed();
            self.report_confirmed(number);
        }

        // `has_sent_end`: a planned close has written our closing tag first.
        if *ending == CloseReason::Closed && !self.stream.has_sent_end() {
            // A peer that has closed first still reads the remaining output (RFC 6120 §4.4), if
            // that can be written.
            let mut task =
                std::task::Context::from_waker(self.waker.as_ref().unwrap_or(Waker::noop()));
            if let Poll::Ready(Ok(())) = self.unsent.poll_flush(&mut self.io, &mut task) {
                self.on_flushed();
            }
        }

        // A peer without acknowledgements does not send its last stanzas again. If its connection
        // is lost, the socket therefore stays until they are safe. `await_safe` begins that wait,
        // and returns `false` if there is nothing to wait for.
        if *ending != CloseReason::Lost || self.stream.peer_gets_acks() || !self.await_safe(ctx) {
            self.begin_close(ending.is_resumable(), ctx);
        }
    }

    /// Records why the stream of another server or a component has ended, unless that is normal.
    /// The operator sees these errors in the diagnostics of the node.
    fn record_peer_error(&self, ending: &CloseReason) {
        let why = match (self.listener.profile, ending) {
            // This node has closed the stream as planned.
            _ if self.stream.has_sent_end() => return,
            (Profile::Client, _)
            | (_, CloseReason::Closed)
            | (Profile::Server, CloseReason::Lost) => return,
            (Profile::Component, CloseReason::Lost) => "the connection was lost".to_owned(),
            (_, CloseReason::Failed(error))
                if error.condition == StreamCondition::SystemShutdown =>
            {
                return;
            }
            (_, CloseReason::Failed(error)) => error.to_string(),
        };

        // For a server or a component, `account` is its domain. A peer that has not
        // authenticated is not recorded.
        if let Some(domain) = self.stream.account() {
            self.context.diagnostics.peer_errors.record(
                &self.context.options.load(),
                domain.as_str(),
                &why,
            );
        }
    }

    /// The account for a log line, if one has logged in.
    pub(super) fn redacted_jid(&self) -> Option<String> {
        self.stream
            .account()
            .map(|account| self.context.redacted(account).to_string())
    }

    /// Requests a session from the node that owns the account. For a component, the limits for
    /// failed logins apply here, after it has sent the correct secret.
    fn attach(&mut self, request: SessionRequest, ctx: &mut Context<Self>) {
        if !self.admits_component() {
            // The answer equals the one for a wrong secret, so a guess over the
            // limit reveals nothing.
            return self.end(StreamCondition::NotAuthorized.into(), ctx);
        }

        // The certificate of an outgoing connection was checked after its TLS handshake.
        let is_bidirectional =
            matches!(request, SessionRequest::Server(Direction::Bidirectional(_)));
        if is_bidirectional && self.attempt.is_none() {
            return self.attach_bidirectional(request, ctx);
        }

        self.request_session_in_turn(request, ctx);
    }

    /// Requests a session for a bidirectional connection that another server has opened. If its
    /// certificate does not permit sending, the connection only receives.
    fn attach_bidirectional(&mut self, request: SessionRequest, ctx: &mut Context<Self>) {
        let Some(domain) = self
            .stream
            .account()
            .map(|domain| domain.as_str().to_owned())
        else {
            return self.end(StreamCondition::NotAuthorized.into(), ctx);
        };

        // The current read has borrowed `io`, so the peer's certificates are
        // available only afterwards.
        let check = fut::ready(()).then(|(), socket: &mut Self, _| {
            let ssl = socket.io.ssl();
            let certificates = ssl.and_then(PeerCertificates::of);
            let is_certified = ssl.is_some_and(|ssl| super::tls_info::of(ssl).certifies(&domain));
            super::dialer::may_send(socket.context.clone(), domain, certificates, is_certified)
                .into_actor(socket)
        });

        ctx.spawn(check.map(|may_send, socket, ctx| {
            let request = if may_send {
                request
            } else {
                SessionRequest::Server(Direction::Inbound)
            };
            // A peer that has closed meanwhile needs the session too, for its unread stanzas.
            if socket.state == State::Open {
                socket.request_session_in_turn(request, ctx);
            }
            socket.wake();
        }));
    }

    /// Refuses a registration or an invitation if the address has reached its limit, and
    /// returns whether it did.
    ///
    /// Each request that passes counts as a failure, even if it succeeds. So no client can try many
    /// names or invitations. Single sign-on and components share this counter. Logins with a
    /// password have their own.
    fn throttle_registration(&mut self, ctx: &mut Context<Self>) -> bool {
        // `count_failed_attempt` counts the request, and returns `false` if a limit blocks it.
        let is_refused = self.listener.rate_limited && !self.count_failed_attempt(&Secret::Unnamed);
        if is_refused {
            let text = "Too many attempts. Please try again in a minute.";
            // The stream waits in the same state for a registration and for the check of an
            // invitation. So `Registered` with an error answers either request.
            self.feed(
                Input::Registered(Err(Condition::ResourceConstraint.text(text))),
                ctx,
            );
        }

        is_refused
    }

    /// Creates the account that the client registers, and gives the outcome to the stream.
    fn register(&mut self, registrant: Registrant, ctx: &mut Context<Self>) {
        if self.throttle_registration(ctx) {
            return;
        }

        let context = self.context.clone();
        // Without an address, the limits of registrations for each address do not apply.
        let from = self.listener.rate_limited.then(|| self.peer());
        let made = async move { context.register(registrant, from).await };

        ctx.spawn(made.into_actor(self).map(move |made, socket, ctx| {
            socket.feed(Input::Registered(made), ctx);
            socket.wake();
        }));
    }

    /// Tells the stream whether the token belongs to an invitation that allows a new account.
    fn check_invitation(&mut self, token: Token, ctx: &mut Context<Self>) {
        if self.throttle_registration(ctx) {
            return;
        }

        let context = self.context.clone();
        let found = async move {
            match context.invitation(&token).await {
                Ok(invitation) if invitation.account => Ok(token),
                Ok(_) => Err(no_invitation()),
                Err(error) => Err(error),
            }
        };

        ctx.spawn(found.into_actor(self).map(|found, socket, ctx| {
            socket.feed(Input::InvitationChecked(found), ctx);
            socket.wake();
        }));
    }

    /// Gives a received stanza its trace id, which identifies it in the logs of all nodes. Also
    /// logs the stanza, and counts it for the metrics and for the list of the busiest senders.
    fn trace_received(&self, stanza: &mut Stanza) {
        let source = self.id.node.0.wrapping_add(self.id.number << 32);
        stanza.trace = Trace::of_connection(
            source
                .wrapping_mul(SPREAD)
                .wrapping_add(self.events.last_number() + 1),
        );

        let account = self.stream.account();
        tracing::trace!(
            trace = stanza.trace.0,
            slot = account.map(|account| Slot::of(account.as_str().as_bytes()).0),
            jid = account.map(|account| display(self.context.redacted(account))),
            socket = self.id.number,
            stream = %self.stream.id(),
            kind = stanza.kind.name(),
            "read"
        );

        if let Some(account) = account {
            self.context
                .diagnostics
                .top
                .count_stanza(account, self.peer());
        }

        match &self.peer_metrics {
            Some(measured) => measured.received(),
            None => crate::runtime::metrics::stanza(stanza.kind),
        }
    }
}
