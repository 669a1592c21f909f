//! Streams that this server opens to others: to authenticate its domain, or to verify the claim of another server.

use base64::{Engine, engine::general_purpose::STANDARD};
use minidom::Element;

use super::super::framing::Output;
use super::super::{Channel, CloseReason, Effect, State, Stream, StreamCondition, StreamError, oversize};
use super::{Outgoing, Step, inbound, key};
use crate::machine::Env;
use crate::ns;
use crate::xml::{Build, el};

impl Stream {
    /// Sends the header of an outgoing stream, after the connection or TLS is established.
    pub(in super::super) fn call(&mut self, env: &Env<'_>, out: &mut Output<'_>) {
        let to = self.server.as_ref().and_then(|server| server.outgoing.as_ref()).map(|call| call.to.clone());
        if let Some(to) = to {
            self.greet(Some(&to), env, out);
        }
    }

    /// Handles a negotiation element on an outgoing stream.
    pub(super) fn answered_call(
        &mut self,
        state: State,
        element: &Element,
        env: &Env<'_>,
        out: &mut Output<'_>,
    ) -> Result<State, StreamError> {
        let Some(call) = self.server().outgoing.clone() else {
            return Err(StreamCondition::BadFormat.into());
        };
        match (state, element.name(), &*element.ns()) {
            (State::Server(Step::Features), "features", ns::STREAM) => self.offered(&call, element, env, out),
            (State::Server(Step::StartingTls), "proceed", ns::TLS) => {
                out.push(Effect::StartTls);
                Ok(State::Securing)
            }
            (State::Server(Step::External), "success", ns::SASL) => {
                self.server().is_proven = true;
                self.restart();
                self.call(env, out);
                Ok(State::Opening)
            }
            (State::Server(Step::External), "failure", ns::SASL) => Ok(self.dial_back(&call, env, out)),
            (State::Server(Step::Dialback), "result", ns::DIALBACK) => match element.attr("type") {
                Some("valid") => Ok(self.enter(call.to, &call.from, env, out)),
                _ => Err(refused("the other server has refused the authentication of our domain")),
            },
            (State::Server(Step::Dialback), "verify", ns::DIALBACK) => {
                out.push(Effect::Verified(element.attr("type") == Some("valid")));
                Ok(out.end(CloseReason::Closed))
            }
            (State::Open(jid), "enabled", ns::SM) => {
                self.start_counting();
                Ok(State::Open(jid))
            }
            (State::Open(jid), "failed", ns::SM) => {
                self.stop_counting();
                Ok(State::Open(jid))
            }
            // The peer asks on this stream to verify a key of this server. XEP-0220 §2.6.1 permits no answer.
            (state @ State::Open(_), "verify" | "result", ns::DIALBACK) => Ok(state),
            _ => Err(StreamCondition::UnsupportedStanzaType.into()),
        }
    }

    /// Handles the stream features of the peer.
    fn offered(
        &mut self,
        call: &Outgoing,
        features: &Element,
        env: &Env<'_>,
        out: &mut Output<'_>,
    ) -> Result<State, StreamError> {
        if self.channel == Channel::Clear {
            if !features.has_child("starttls", ns::TLS) {
                return Err(refused("the other server does not offer encryption"));
            }
            out.element(&el("starttls", ns::TLS));
            return Ok(State::Server(Step::StartingTls));
        }
        self.server().bytes_max = oversize::announced(features);
        if self.server().is_proven {
            self.server().acknowledges = features.has_child("sm", ns::SM);
            return Ok(self.enter(call.to.clone(), &call.from, env, out));
        }
        if env.options.federation.rules().of(call.to.as_str()).certificate_required && !self.proves(&call.to)
        {
            return Err(refused("the other server has no valid certificate"));
        }
        if let Some(claim) = &call.claim {
            let attributes = [("from", &*claim.to), ("to", claim.from.as_str()), ("id", &*claim.id)];
            inbound::write("verify", &attributes, &escaped(&claim.key), out);
            return Ok(State::Server(Step::Dialback));
        }
        if features.has_child("bidi", ns::BIDI_FEATURE) {
            out.element(&el("bidi", ns::BIDI).child(oversize::announcement(env)));
            self.server().is_two_way = true;
        }
        let mechanisms = features.get_child("mechanisms", ns::SASL);
        let has_external = mechanisms.is_some_and(|all| all.children().any(|it| it.text() == "EXTERNAL"));
        if has_external {
            let auth = el("auth", ns::SASL).with("mechanism", "EXTERNAL");
            out.element(&auth.text_of(STANDARD.encode(call.from.as_bytes())));
            return Ok(State::Server(Step::External));
        }
        Ok(self.dial_back(call, env, out))
    }

    /// Sends the dialback key of the local domain (XEP-0220 §2.1).
    fn dial_back(&mut self, call: &Outgoing, env: &Env<'_>, out: &mut Output<'_>) -> State {
        let key = key(env.options, call.to.as_str(), &call.from, &self.server().peer_id);
        inbound::write("result", &[("from", &call.from), ("to", call.to.as_str())], &key, out);
        State::Server(Step::Dialback)
    }
}

fn refused(why: &str) -> StreamError {
    StreamError::because(StreamCondition::RemoteConnectionFailed, why)
}

fn escaped(text: &str) -> String {
    let mut bytes = Vec::new();
    crate::xml::writer::text(text, &mut bytes);
    String::from_utf8(bytes).unwrap_or_default()
}
