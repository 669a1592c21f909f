//! Resource binding (RFC 6120 §7), and the elements that a client sends after it.

use jid::{BareJid, FullJid, Jid};

use super::framing::{Framing, StreamStep};
use super::{Effect, Peer, Profile, State, Stream, StreamCondition, StreamError, websocket};
use crate::entities::machine::{Env, SessionRequest};
use crate::model::sasl::device_passwords;
use crate::ns;
use crate::stanza::{Condition, ErrorType, IqType, Kind, Stanza, StanzaError};
use crate::xml::{Build, el};

impl Stream {
    /// Handles a stanza before resource binding. Only a bind request is allowed.
    pub(super) fn handle_unbound_stanza(
        &mut self,
        stanza: Stanza,
        step: &mut StreamStep<'_>,
    ) -> Result<State, StreamError> {
        let (Peer::LoggedIn(user), true) = (self.peer.clone(), is_bind(&stanza)) else {
            return Err(StreamCondition::NotAuthorized.into());
        };

        if self.is_resumption_only() {
            let text = "Your password cannot be checked now, so you can only resume a session. Please connect again later.";
            step.answer_error(
                &stanza,
                Condition::ResourceConstraint
                    .text(text)
                    .of_type(ErrorType::Wait),
            );
            return Ok(State::Unbound);
        }

        match resource(&stanza, &user.account) {
            Ok(resource) => {
                // The server can override the requested resource (RFC 6120 §7.7.1).
                let resource = self.resource_for(resource, step);
                let anonymous = user.anonymous;
                step.push(Effect::RequestSession(SessionRequest::Bind {
                    resource,
                    anonymous,
                    inline: None,
                }));
                Ok(State::Binding(Box::new(stanza)))
            }
            Err(error) => {
                step.answer_error(&stanza, error);
                Ok(State::Unbound)
            }
        }
    }

    /// The resource to bind: the requested name, extended with the ids of the client's device
    /// password and device. A revocation finds the session by these ids. `None`: the session
    /// chooses a name.
    fn resource_for(&mut self, requested: Option<String>, env: &Env<'_>) -> Option<String> {
        let device = self
            .presented_tokens
            .as_ref()
            .and_then(|shown| shown.device.clone());

        // Several clients can have the same device password.
        let needs_name = self.restriction().is_some() && device.is_none();
        let name =
            requested.or_else(|| needs_name.then(|| self.nonces.generate(env)[..8].to_owned()));

        let name = device_passwords::resource(
            &name.unwrap_or_default(),
            self.restriction(),
            device.as_deref(),
        );
        Some(name).filter(|name| !name.is_empty())
    }

    /// Answers the bind request with the client's address.
    pub(super) fn finish_bind(
        &mut self,
        iq: &Stanza,
        jid: FullJid,
        step: &mut StreamStep<'_>,
    ) -> State {
        let name = el("jid", ns::BIND).text_of(jid.as_str());
        let mut answer = iq.result(Some(&el("bind", ns::BIND).child(name)));
        answer.to = None;
        answer.from = None;

        step.stanza(&answer);
        State::Open(jid)
    }

    /// Whether the stanza answers the last ping. Each ping has one answer.
    pub(super) fn take_keepalive_answer(&mut self, stanza: &Stanza) -> bool {
        let is_answer = self.is_pinged
            && matches!(stanza.kind, Kind::Iq(IqType::Result | IqType::Error))
            && stanza.id.as_deref().and_then(|id| id.strip_prefix("idle-"))
                == Some(&self.pings.to_string());
        self.is_pinged &= !is_answer;
        is_answer
    }

    /// Handles a stanza of a bound client.
    pub(super) fn handle_client_stanza(
        &mut self,
        jid: FullJid,
        mut stanza: Stanza,
        step: &mut StreamStep<'_>,
    ) -> Result<State, StreamError> {
        self.check_from(&jid, &stanza)?;
        stanza.from = None;

        if self.take_keepalive_answer(&stanza) {
            self.answer(None, &jid, step);
        } else if is_bind(&stanza) {
            // One resource for each stream (RFC 6120 §7.6.2.2).
            self.answer(stanza.error(Condition::NotAllowed), &jid, step);
        } else if is_session(&stanza) {
            self.answer(Some(stanza.result(None)), &jid, step);
        } else {
            // RFC 6120 §8.1.5.
            if stanza.lang.is_none() && self.lang.is_some() {
                stanza.lang.clone_from(&self.lang);
            }
            self.forward(stanza, step);
        }
        Ok(State::Open(jid))
    }

    /// Handles the idle timeout: pings the client, or ends the stream if the previous
    /// ping got no answer.
    pub(super) fn handle_idle_timeout(
        &mut self,
        state: State,
        step: &mut StreamStep<'_>,
    ) -> Result<State, StreamError> {
        if self.profile == Profile::Server {
            return Ok(self.server_idle(state, step));
        }
        // A BOSH session notices by itself that its client is gone (XEP-0124 §10).
        if self.framing() == Framing::Elements {
            return Ok(state);
        }
        let State::Open(jid) = state else {
            return Ok(state);
        };

        if self.awaits_keepalive {
            return Err(StreamError::with_text(
                StreamCondition::ConnectionTimeout,
                "no answer to a ping",
            ));
        }

        if self.framing() == Framing::WebSocket {
            step.write(|_, bytes| websocket::write_ping(bytes));
            self.awaits_keepalive = true;
            return Ok(State::Open(jid));
        }

        if self.request_ack(step) {
            self.awaits_keepalive = true;
            return Ok(State::Open(jid));
        }

        self.pings += 1;
        let id = format!("idle-{}", self.pings);
        let mut ping = Stanza::iq(IqType::Get, &id, Some(&el("ping", ns::PING)));
        if self.is_client() {
            ping.to = Some(jid.clone().into());
            ping.from = Some(jid.to_domain().into());
        } else {
            ping.to = Some(jid.to_domain().into());
            ping.from = own_domain(step);
        }

        step.stanza(&ping);
        self.is_pinged = true;
        self.awaits_keepalive = true;
        Ok(State::Open(jid))
    }

    /// Ends the stream of a client that names another account as sender (RFC 6120 §4.9.3.9). A
    /// wrong resource is no error, because the server overrides `from` (§8.1.2.1). Clients send
    /// such a resource when they resume a session after a restart.
    pub(super) fn check_from(&self, jid: &FullJid, stanza: &Stanza) -> Result<(), StreamError> {
        match stanza.from.as_ref().filter(|_| self.is_client()) {
            Some(from)
                if from.node().is_some() && from.node() != jid.node()
                    || from.domain() != jid.domain() =>
            {
                Err(StreamCondition::InvalidFrom.into())
            }
            _ => Ok(()),
        }
    }
}

/// The first domain of this server.
fn own_domain(env: &Env<'_>) -> Option<Jid> {
    env.options
        .domains
        .first()
        .and_then(|domain| Jid::stored(&domain.name).ok())
}

/// Whether the stanza is a bind request.
pub(super) fn is_bind(stanza: &Stanza) -> bool {
    is_set_request(stanza, "bind", ns::BIND)
}

fn is_session(stanza: &Stanza) -> bool {
    is_set_request(stanza, "session", ns::SESSION)
}

fn is_set_request(stanza: &Stanza, name: &str, ns: &str) -> bool {
    let payload = stanza.payload.as_ref();
    let is_that = payload.is_some_and(|payload| *payload.name == *name && *payload.ns == *ns);
    stanza.kind == Kind::Iq(IqType::Set) && is_that
}

/// The requested resource, if any. Profanity also sends `<required/>`, which is ignored.
fn resource(stanza: &Stanza, account: &BareJid) -> Result<Option<String>, StanzaError> {
    let bind = stanza
        .child("bind", ns::BIND)
        .ok_or(Condition::BadRequest)?;
    let request = bind
        .children()
        .find(|child| child.is("resource", ns::BIND))
        .map(minidom::Element::text);

    match request.filter(|request| !request.is_empty()) {
        None => Ok(None),
        // The resource is normalised here, so that an invalid one never reaches the session
        // (RFC 6120 §7.7.2.1).
        Some(request) => match account.with_resource_str(&request) {
            Ok(jid) => Ok(Some(jid.resource().as_str().to_owned())),
            Err(error) => Err(StanzaError {
                condition: Condition::BadRequest,
                ..error.into()
            }),
        },
    }
}
