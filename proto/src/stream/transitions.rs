//! The transitions of a stream: the handling of each input in each state.

use minidom::Element;

use super::framing::{Framing, StreamStep};
use super::relay::{self, RelayFrame};
use super::server::Phase;
use super::{
    Channel, CloseReason, Effect, Input, Peer, Profile, State, Stream, StreamCondition,
    StreamError, Timeout, messages,
};
use crate::entities::machine::Env;
use crate::entities::session::SmEvent;
use crate::ns;
use crate::xml::reader::{Event, NONZA_BYTES_MAX, Reader};

impl Stream {
    /// Handles one input, and appends the effects to `out` in order.
    pub fn handle(&mut self, input: Input<'_>, env: &Env<'_>, out: &mut Vec<Effect>) {
        let is_relayed_login = matches!(self.peer, Peer::Relayed(_));
        let first_after_end = self.has_sent_end().then_some(out.len());
        let step = &mut StreamStep::new(env, self.framing(), out);

        match input {
            Input::Close(error) => self.close(error, step),
            Input::ContinueClose { is_peer_silent } => self.continue_close(is_peer_silent, step),
            input => self.handle_input(input, step),
        }

        // RFC 6120 §4.4: nothing follows the closing tag.
        if let Some(effects) = first_after_end.map(|first| out.split_off(first)) {
            out.extend(
                effects
                    .into_iter()
                    .filter(|effect| !matches!(effect, Effect::Write(_))),
            );
        }

        if is_relayed_login {
            self.answer_visited_site(out);
        }
    }

    /// Handles an input in the present state. After a transition it parses the bytes that have
    /// waited for it. An error ends the stream.
    pub(super) fn handle_input(&mut self, input: Input<'_>, step: &mut StreamStep<'_>) {
        // Consumed by each step: an error leaves the stream closed.
        let state = std::mem::replace(&mut self.state, State::Closed);
        let securing = matches!(state, State::TlsHandshake);

        let next = match (state, input) {
            (State::Closed, _) => return,
            (State::PeerDone(reason), Input::Safe) => Ok(step.end(*reason)),
            (state @ State::PeerDone(_), input) if !matches!(input, Input::End(_)) => Ok(state),
            // Before a login, another site sends only the elements of that login. With bytes it
            // could register accounts.
            (_, Input::Bytes([_, ..])) if matches!(self.peer, Peer::Relayed(_)) => {
                Err(StreamCondition::NotAuthorized.into())
            }
            (state, Input::Bytes(bytes)) => {
                self.state = state;
                if !self.has_unparsed() {
                    return self.receive(bytes, step);
                }
                let mut all = std::mem::take(&mut self.pending);
                all.extend_from_slice(bytes);
                return self.receive(&all, step);
            }
            (state @ (State::Relayed | State::RelayEnding), input) => {
                Ok(relay::handle_relayed_input(state, input, step))
            }
            (_, Input::PeerClosed) => return step.push(Effect::Close(CloseReason::Lost)),
            // Clear text must not follow <proceed/>.
            (State::TlsHandshake, Input::End(error)) => {
                return step.push(Effect::Close(CloseReason::Failed(error)));
            }
            // A closed stream cannot be resumed (XEP-0198 §7), so Gajim would forget its session
            // and leave its rooms.
            (_, Input::End(error)) if self.skips_stream_close(&error) => {
                return step.push(Effect::Close(CloseReason::Failed(error)));
            }
            (state, input) => self.step(state, input, step),
        };

        match next {
            Ok(state) => {
                self.state = state;
                if !self.awaits_handshake() {
                    let pending = std::mem::take(&mut self.pending);
                    self.receive(&pending, step);
                }
            }
            Err(error) if securing => step.push(Effect::Close(CloseReason::Failed(error))),
            Err(error) => self.fail(error, step),
        }
    }

    /// Returns the next state for any input except bytes.
    fn step(
        &mut self,
        state: State,
        input: Input<'_>,
        step: &mut StreamStep<'_>,
    ) -> Result<State, StreamError> {
        match (state, input) {
            (_, Input::End(error)) => Err(error),
            (state @ (State::Open(..) | State::Enabling(..)), Input::Timeout(Timeout::Login)) => {
                Ok(state)
            }
            (_, Input::Timeout(Timeout::Login)) => Err(StreamError::with_text(
                StreamCondition::ConnectionTimeout,
                "the login has timed out",
            )),
            (state, Input::Timeout(Timeout::Idle)) => self.handle_idle_timeout(state, step),
            (State::TlsHandshake, Input::Encrypted(tls_info)) => {
                self.channel = Channel::tls(tls_info);
                self.restart();
                self.open_outgoing(step);
                Ok(State::Opening)
            }
            (State::LookingUpAccount(account), Input::Credentials(found)) => {
                Ok(self.handle_header_lookup(*account, found, step))
            }
            (State::LookingUpAccount(account), Input::Hashes(hashes)) => {
                Ok(self.handle_home_hashes(*account, hashes, step))
            }
            (state @ (State::AwaitingHome(_) | State::AwaitingRelayedResponse(_)), input) => {
                self.handle_home_answer(state, input, step)
            }
            (state, Input::Relay(RelayFrame::Login(element))) => {
                self.handle_relayed_element(state, &element, step)
            }
            (state, Input::Connected) => {
                self.open_outgoing(step);
                Ok(state)
            }
            (State::Server(Phase::Verifying(claim)), Input::Verified(verdict)) => {
                self.handle_claim_verdict(*claim, verdict, step)
            }
            (State::CheckingCredentials(login), input) => {
                self.handle_credentials_input(login, input, step)
            }
            (State::SavingKeys(login), Input::KeysSaved(saved)) => {
                self.handle_keys_saved(login, saved, step)
            }
            (State::SavingTokens(requests), Input::TokensSaved(saved)) => {
                self.handle_tokens_saved(requests, saved, step)
            }
            (State::AwaitingSession(requests), input) => {
                Ok(self.handle_session_answer(requests, input, step))
            }
            (state, input) => self.step_request(state, input, step),
        }
    }

    /// Continues [`Self::step`] for registration, binding and stream management.
    fn step_request(
        &mut self,
        state: State,
        input: Input<'_>,
        step: &mut StreamStep<'_>,
    ) -> Result<State, StreamError> {
        match (state, input) {
            (State::Registering(iq), Input::Registered(result)) => {
                Ok(self.handle_registered(&iq, result, step))
            }
            (State::Registering(iq), Input::InvitationChecked(found)) => {
                Ok(self.handle_invitation_checked(&iq, found, step))
            }
            (State::Binding(iq), Input::Bound(jid, _)) => Ok(self.finish_bind(&iq, jid, step)),
            (State::Binding(iq), Input::Refused(error)) => {
                step.answer_error(&iq, error);
                Ok(State::Unbound)
            }
            (State::AwaitingDomain, Input::Refused(error)) => Err(super::component::refused(error)),
            (
                state,
                input @ (Input::Enabled { .. }
                | Input::NotEnabled(_)
                | Input::Resumed(_)
                | Input::NotResumed(_)
                | Input::Timeout(Timeout::Ack)),
            ) => Ok(self.handle_sm_input(state, input, step)),
            // An answer that comes too late, as after an abort. The caller has handled the
            // first seven inputs.
            (
                state,
                Input::End(_)
                | Input::Close(_)
                | Input::ContinueClose { .. }
                | Input::Timeout(Timeout::Login | Timeout::Idle)
                | Input::Connected
                | Input::Bytes(_)
                | Input::PeerClosed
                | Input::Safe
                | Input::Encrypted(_)
                | Input::Verified(_)
                | Input::Credentials(_)
                | Input::Tokens(_)
                | Input::TokensSaved(_)
                | Input::KeysSaved(_)
                | Input::Derived(_)
                | Input::PasswordVerified(_)
                | Input::Verifier(_)
                | Input::BearerVerified(_)
                | Input::Hashes(_)
                | Input::Relay(_)
                | Input::RelayLost(_)
                | Input::Registered(_)
                | Input::InvitationChecked(_)
                | Input::Bound(..)
                | Input::Refused(_),
            ) => Ok(state),
        }
    }

    /// Reads bytes as far as they can be used now, and keeps the rest.
    fn receive(&mut self, bytes: &[u8], step: &mut StreamStep<'_>) {
        self.awaits_keepalive &= bytes.is_empty();
        let bytes = self.hold_early_bytes(bytes);
        let mut rest = &*bytes;

        while self.wants_bytes()
            && !rest.is_empty()
            && !self.is_batch_full(bytes.len() - rest.len(), step)
        {
            match self.framing() {
                _ if self.relay_bytes(&mut rest, step) => {}
                Framing::Document | Framing::Elements => drop(self.advance(&mut rest, step)),
                Framing::WebSocket => self.receive_frame(&mut rest, step),
            }
        }

        match self.state {
            // Unencrypted bytes after <starttls/> may come from an attacker (RFC 6120 §5.4.3.3).
            State::TlsHandshake | State::PeerDone(_) | State::Closed => self.pending = Vec::new(),
            _ if !self.is_batch_full(bytes.len() - rest.len(), step)
                && self.pending.len() + rest.len() > step.options.limits.stanza_bytes_max =>
            {
                self.fail(StreamCondition::PolicyViolation.into(), step);
            }
            _ => self.pending.extend_from_slice(rest),
        }
    }

    /// Parses `bytes` up to the next XML event, and handles the event. Returns
    /// whether there was one.
    pub(super) fn advance(&mut self, bytes: &mut &[u8], step: &mut StreamStep<'_>) -> bool {
        if self.take_ack_element(bytes, step) {
            return true;
        }

        let mut reader = self.reader.take().unwrap_or_else(|| self.new_reader(step));
        let is_space_refused = self.awaits_sasl2_response()
            && reader.is_between_stanzas()
            && bytes.first().is_some_and(u8::is_ascii_whitespace);
        let event = if is_space_refused {
            let why = "white space is not allowed during the authentication";
            Err(StreamError::with_text(
                StreamCondition::PolicyViolation,
                why,
            ))
        } else {
            reader.read(bytes)
        };
        self.reader = Some(reader);

        // go-xmpp writes a line break with each element. It counts as the end of that element.
        if matches!(event, Ok(Some(Event::Nonza(_)))) {
            let rest = bytes.strip_prefix(b"\n").or(bytes.strip_prefix(b"\r\n"));
            *bytes = rest.unwrap_or(bytes);
        }

        let state = std::mem::replace(&mut self.state, State::Closed);
        let is_complete = matches!(event, Ok(Some(_)));
        let next = match event {
            Ok(Some(event)) => self.event(state, event, step),
            Ok(None) => Ok(state),
            Err(error) => Err(error),
        };

        match next {
            Ok(state) => self.state = state,
            Err(error) => self.fail(error, step),
        }
        is_complete
    }

    /// Whether the client may send only the next element of SASL2 (XEP-0388 §2.4). The other
    /// framings have no white space between their elements.
    fn awaits_sasl2_response(&self) -> bool {
        let is_sasl2 = match &self.state {
            State::AwaitingSaslResponse(login) => login.ns() == ns::SASL2,
            State::AwaitingRelayedResponse(login) => login.ns == ns::SASL2,
            State::RunningTask(_) => true,
            _ => false,
        };
        is_sasl2 && self.framing == Framing::Document
    }

    /// The peer has authenticated, so it may send stanzas of the full size.
    pub(super) fn raise_size_limit(&mut self, env: &Env<'_>) {
        if let Some(reader) = &mut self.reader {
            reader.set_bytes_max(env.options.limits.stanza_bytes_max);
            reader.skip_oversized(self.profile);
        }
    }

    /// An XML reader for this framing. Before the login it accepts only small elements.
    pub(super) fn new_reader(&self, env: &Env<'_>) -> Reader {
        let mut reader = match self.framing() {
            Framing::Document => Reader::new(&env.options.limits.xml()),
            Framing::WebSocket | Framing::Elements => {
                Reader::of_messages(&env.options.limits.xml())
            }
        };

        if self.account().is_none() {
            reader.set_bytes_max(NONZA_BYTES_MAX.min(env.options.limits.stanza_bytes_max));
        } else {
            reader.skip_oversized(self.profile);
        }
        reader
    }

    /// Returns the next state after the reader has produced an event.
    fn event(
        &mut self,
        state: State,
        event: Event,
        step: &mut StreamStep<'_>,
    ) -> Result<State, StreamError> {
        match (state, event) {
            (state, Event::Header(header)) => self.handle_header(state, header, step),
            (state, Event::End) => Ok(step.answer_close(&state, CloseReason::Closed)),
            (
                state,
                Event::Stanza(_)
                | Event::Malformed(..)
                | Event::InvalidSender(..)
                | Event::Skipped(..),
            ) if self.ignores_stanzas() => Ok(state),
            (State::Open(jid), Event::Stanza(stanza)) => self.handle_stanza(jid, stanza, step),
            (State::Open(jid), Event::Malformed(stanza, error, to)) => {
                self.log_and_refuse(jid, stanza, error, to, step)
            }
            (State::Open(jid), Event::InvalidSender(stanza, from)) => {
                self.refuse_sender(jid, stanza, from, step)
            }
            (State::Open(jid), Event::Skipped(stanza, bytes, fault)) => {
                self.handle_skipped(jid, stanza, bytes, &fault, step)
            }
            (State::Unbound, Event::Stanza(stanza)) => self.handle_unbound_stanza(stanza, step),
            (State::Unbound, Event::Malformed(stanza, error, _))
                if super::bound::is_bind(&stanza) =>
            {
                step.answer_error(&stanza, error);
                Ok(State::Unbound)
            }
            (state @ State::Unauthenticated, Event::Stanza(stanza)) => {
                self.handle_unauthenticated_stanza(state, stanza, step)
            }
            (State::AwaitingHandshake(domain), Event::Stanza(stanza)) => {
                self.buffer_before_handshake(domain, &stanza, step)
            }
            // RFC 6120 §4.9.3.12: only after login and bind.
            (
                _,
                Event::Stanza(_)
                | Event::Malformed(..)
                | Event::InvalidSender(..)
                | Event::Skipped(..),
            ) => Err(StreamCondition::NotAuthorized.into()),
            (state, Event::Nonza(element)) => self.nonza(state, &element, step),
        }
    }

    /// Handles an element that is not a stanza, such as those of STARTTLS, SASL or
    /// stream management.
    pub(super) fn nonza(
        &mut self,
        state: State,
        element: &Element,
        step: &mut StreamStep<'_>,
    ) -> Result<State, StreamError> {
        if self.profile == Profile::Server {
            return self.server_nonza(state, element, step);
        }
        match (state, element.name(), &*element.ns()) {
            (state, name @ ("open" | "close"), namespace)
                if self.framing() != Framing::Document =>
            {
                match (name, namespace) {
                    ("open", ns::FRAMING) => {
                        self.handle_header(state, messages::header(element), step)
                    }
                    (_, ns::FRAMING) => Ok(step.answer_close(&state, CloseReason::Closed)),
                    // RFC 7395 §3.3.2.
                    _ => Err(StreamCondition::InvalidNamespace.into()),
                }
            }
            // This happens only with WebSocket and BOSH. In an XML document, no element
            // precedes the header.
            (State::Opening | State::Reopening, ..) => Err(StreamError::with_text(
                StreamCondition::BadFormat,
                "a stream begins with <open/>",
            )),
            // The client reports a stream error and disconnects (RFC 6120 §4.9.1.1).
            (state, "error", ns::STREAM) => Ok(step.answer_close(&state, CloseReason::Closed)),
            (State::AwaitingStartTls, "starttls", ns::TLS) => {
                step.element(&Element::bare("proceed", ns::TLS));
                step.push(Effect::StartTls);
                Ok(State::TlsHandshake)
            }
            (_, "starttls", ns::TLS) => {
                step.element(&Element::bare("failure", ns::TLS));
                Ok(step.end(CloseReason::Failed(
                    StreamCondition::UnsupportedFeature.into(),
                )))
            }
            (State::AwaitingHandshake(domain), "handshake", _) => {
                self.check_handshake(domain, &element.text(), step)
            }
            (
                state @ (State::AwaitingStartTls
                | State::Unauthenticated
                | State::AwaitingSaslResponse(_)),
                _,
                ns::SASL | ns::SASL2,
            ) => self.sasl(state, element, step),
            (State::AwaitingRelayedResponse(_), "auth" | "authenticate", ns::SASL | ns::SASL2) => {
                // The new login can be for an account of another home.
                let state = self.end_remote_login(step)?;
                self.sasl(state, element, step)
            }
            (State::AwaitingRelayedResponse(login), _, ns::SASL | ns::SASL2) => {
                Ok(relay::pass_on(login, element, step))
            }
            (State::RunningTask(task), _, ns::SASL2) => {
                self.handle_task_element(task, element, step)
            }
            (state @ State::Open(..), what @ ("active" | "inactive"), ns::CSI)
                if self.is_client() =>
            {
                step.push(Effect::SmEvent(SmEvent::Active(what == "active")));
                Ok(state)
            }
            (state, _, ns::SM) if self.is_client() => self.handle_sm_element(state, element, step),
            _ => Err(StreamCondition::UnsupportedStanzaType.into()),
        }
    }

    /// Prepares a stream restart on the same connection (RFC 6120 §4.3.3).
    pub(super) fn restart(&mut self) {
        self.reader = None;
        self.is_header_sent = false;
    }

    /// Ends the stream with an error. Writes the server's header first if necessary
    /// (RFC 6120 §4.9.1.2).
    pub(super) fn fail(&mut self, error: StreamError, step: &mut StreamStep<'_>) {
        if !self.is_header_sent {
            self.write_header(None, step);
        }

        step.stream_error(&error);
        self.state = step.end(CloseReason::Failed(error));
        self.pending = Vec::new();
        self.reader = None;
    }
}
