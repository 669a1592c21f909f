//! Streams that this server opens to others: to authenticate its domain, or to verify the claim of another server.

use base64::{Engine, engine::general_purpose::STANDARD};
use minidom::Element;

use super::super::framing::Output;
use super::super::{Channel, CloseReason, Effect, State, Stream, StreamCondition, StreamError, oversize};
use super::{Outgoing, Step, dialback_key, inbound, may_be_bidirectional};
use crate::machine::Env;
use crate::ns;
use crate::xml::{Build, el};

impl Stream {
    /// Sends the header of an outgoing stream, after the connection or TLS is established.
    pub(in super::super) fn open_outgoing(&mut self, env: &Env<'_>, out: &mut Output<'_>) {
        let to = self
            .server
            .as_ref()
            .and_then(|server| server.outgoing.as_ref())
            .map(|outgoing| outgoing.to.clone());
        if let Some(to) = to {
            self.write_header(Some(&to), env, out);
        }
    }

    /// Handles a negotiation element on an outgoing stream.
    pub(super) fn handle_outgoing_nonza(
        &mut self,
        state: State,
        element: &Element,
        env: &Env<'_>,
        out: &mut Output<'_>,
    ) -> Result<State, StreamError> {
        let Some(outgoing) = self.server().outgoing.clone() else {
            return Err(StreamCondition::BadFormat.into());
        };
        match (state, element.name(), &*element.ns()) {
            (State::Server(Step::Features), "features", ns::STREAM) => {
                self.handle_peer_features(&outgoing, element, env, out)
            }
            (State::Server(Step::StartingTls), "proceed", ns::TLS) => {
                out.push(Effect::StartTls);
                Ok(State::TlsHandshake)
            }
            (State::Server(Step::External), "success", ns::SASL) => {
                self.server().is_authenticated = true;
                self.restart();
                self.open_outgoing(env, out);
                Ok(State::Opening)
            }
            (State::Server(Step::External), "failure", ns::SASL) => {
                Ok(self.send_dialback_key(&outgoing, env, out))
            }
            (State::Server(Step::Dialback), "result", ns::DIALBACK) => match element.attr("type") {
                Some("valid") => Ok(self.request_server_session(outgoing.to, &outgoing.from, env, out)),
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
                self.disable_acks();
                Ok(State::Open(jid))
            }
            // The peer asks on this stream to verify a key of this server. XEP-0220 §2.6.1 permits no answer.
            (state @ State::Open(_), "verify" | "result", ns::DIALBACK) => Ok(state),
            _ => Err(StreamCondition::UnsupportedStanzaType.into()),
        }
    }

    /// Handles the stream features of the peer.
    fn handle_peer_features(
        &mut self,
        outgoing: &Outgoing,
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
        if self.server().is_authenticated {
            self.server().acknowledges = features.has_child("sm", ns::SM);
            return Ok(self.request_server_session(outgoing.to.clone(), &outgoing.from, env, out));
        }
        if env.options.federation.rules().rule_for(outgoing.to.as_str()).certificate_required
            && !self.has_certificate_for(&outgoing.to)
        {
            return Err(refused("the other server has no valid certificate"));
        }
        if let Some(claim) = &outgoing.claim {
            let attributes = [("from", &*claim.to), ("to", claim.from.as_str()), ("id", &*claim.id)];
            inbound::write("verify", &attributes, &escaped(&claim.key), out);
            return Ok(State::Server(Step::Dialback));
        }
        if features.has_child("bidi", ns::BIDI_FEATURE) && may_be_bidirectional(env.options) {
            out.element(&el("bidi", ns::BIDI).child(oversize::announcement(env)));
            self.server().is_bidirectional = true;
        }
        let mechanisms = features.get_child("mechanisms", ns::SASL);
        let has_external = mechanisms.is_some_and(|all| all.children().any(|it| it.text() == "EXTERNAL"));
        if has_external {
            let auth = el("auth", ns::SASL).with("mechanism", "EXTERNAL");
            out.element(&auth.text_of(STANDARD.encode(outgoing.from.as_bytes())));
            return Ok(State::Server(Step::External));
        }
        Ok(self.send_dialback_key(outgoing, env, out))
    }

    /// Sends the dialback key of the local domain (XEP-0220 §2.1).
    fn send_dialback_key(&mut self, outgoing: &Outgoing, env: &Env<'_>, out: &mut Output<'_>) -> State {
        let secret = env.options.server_secret.current();
        let key = dialback_key(&secret, outgoing.to.as_str(), &outgoing.from, &self.server().peer_id);
        inbound::write("result", &[("from", &outgoing.from), ("to", outgoing.to.as_str())], &key, out);
        State::Server(Step::Dialback)
    }
}

fn refused(why: &str) -> StreamError {
    StreamError::with_text(StreamCondition::RemoteConnectionFailed, why)
}

fn escaped(text: &str) -> String {
    let mut bytes = Vec::new();
    crate::xml::writer::text(text, &mut bytes);
    String::from_utf8(bytes).unwrap_or_default()
}
