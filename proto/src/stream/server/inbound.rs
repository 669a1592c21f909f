//! Inbound streams of other servers. The peer authenticates its domain, then sends the
//! stanzas of its users.

use base64::{Engine, engine::general_purpose::STANDARD};
use minidom::Element;
use subtle::ConstantTimeEq;

use super::super::framing::StreamStep;
use super::super::login::FAILURES_MAX;
use super::super::{Channel, Effect, Peer, State, Stream, StreamCondition, StreamError, oversize};
use super::{
    DialbackClaim, Phase, dialback_key, is_federated, is_served, may_be_bidirectional, parse_domain,
};
use crate::entities::machine::Env;
use crate::model::federation::Certificates;
use crate::ns;
use crate::stanza::Condition;
use crate::xml::reader::Header;
use crate::xml::{Build, el, writer};

impl Stream {
    /// Answers the header of an inbound stream with a header and the stream features.
    pub(super) fn handle_inbound_header(
        &mut self,
        state: State,
        header: &Header,
        step: &mut StreamStep<'_>,
    ) -> Result<State, StreamError> {
        let to = parse_domain(header.to.as_deref()).ok_or(StreamCondition::ImproperAddressing)?;
        if !is_served(step.options, to.as_str()) {
            return Err(StreamCondition::HostUnknown.into());
        }
        self.domain = Some(to.as_str().into());

        let peer = parse_domain(header.from.as_deref());
        if peer
            .as_ref()
            .is_some_and(|peer| !is_federated(step.options, peer))
        {
            let why = "this server does not federate with yours";
            return Err(StreamError::with_text(
                StreamCondition::PolicyViolation,
                why,
            ));
        }

        self.write_header(peer.as_ref(), step);
        let mut features = vec![];
        let next = match (state, self.account().cloned(), &self.channel) {
            // The other server has authenticated with its certificate.
            (State::Reopening, Some(account), _) => {
                features.extend([el("sm", ns::SM), oversize::announcement(step)]);
                super::super::header::write_features(&features, step);
                return Ok(self.request_server_session(account, to.as_str(), step));
            }
            (_, _, Channel::Clear) => {
                features.push(el("starttls", ns::TLS).child(el("required", ns::TLS)));
                Phase::Unauthenticated
            }
            _ => {
                if peer
                    .as_ref()
                    .is_some_and(|peer| self.has_certificate_for(peer))
                {
                    let external = el("mechanism", ns::SASL).text_of("EXTERNAL");
                    features.push(el("mechanisms", ns::SASL).child(external));
                }
                features.extend(
                    may_be_bidirectional(step.options).then(|| el("bidi", ns::BIDI_FEATURE)),
                );
                // XEP-0220 §2.4.2.
                features.push(
                    el("dialback", ns::DIALBACK_FEATURE).child(el("errors", ns::DIALBACK_FEATURE)),
                );
                // No further features follow a dialback.
                features.extend([el("sm", ns::SM), oversize::announcement(step)]);
                Phase::Unauthenticated
            }
        };

        self.server().peer = peer;
        super::super::header::write_features(&features, step);
        Ok(State::Server(next))
    }

    /// Handles a negotiation element on an inbound stream.
    pub(super) fn handle_inbound_nonza(
        &mut self,
        state: State,
        element: &Element,
        step: &mut StreamStep<'_>,
    ) -> Result<State, StreamError> {
        let is_clear = self.channel == Channel::Clear;
        match (state, element.name(), &*element.ns()) {
            (State::Server(Phase::Unauthenticated), "starttls", ns::TLS) if is_clear => {
                step.element(&el("proceed", ns::TLS));
                step.push(Effect::StartTls);
                Ok(State::TlsHandshake)
            }
            _ if is_clear => Err(StreamError::with_text(
                StreamCondition::PolicyViolation,
                "this server requires TLS",
            )),
            // XEP-0288 §2.2: the other server announces this before it authenticates.
            (state @ State::Server(Phase::Unauthenticated), "bidi", ns::BIDI) => {
                self.server().is_bidirectional = true;
                self.server().bytes_max = oversize::announced(element);
                Ok(state)
            }
            (State::Server(Phase::Unauthenticated), "auth", ns::SASL) => {
                self.handle_sasl_external(element, step)
            }
            (State::Server(Phase::Unauthenticated), "result", ns::DIALBACK) => {
                self.handle_claim(element, step)
            }
            (State::Open(jid), "result", ns::DIALBACK) => {
                // The other server is authenticated already, and addresses another local domain.
                let claim = self
                    .parse_claim(element, step)
                    .ok_or(StreamCondition::ImproperAddressing)?;
                if claim.from.as_str() == jid.domain().as_str()
                    && is_served(step.options, &claim.to)
                {
                    write_result(&claim, "valid", step)
                } else {
                    write_error(&claim, Condition::NotAllowed, step)
                }
                Ok(State::Open(jid))
            }
            (state, "verify", ns::DIALBACK) => {
                self.verify_own_key(element, step)?;
                Ok(state)
            }
            (State::Open(jid), "enable", ns::SM) => {
                step.element(&el("enabled", ns::SM));
                self.enable_acks();
                Ok(State::Open(jid))
            }
            _ => Err(StreamCondition::UnsupportedStanzaType.into()),
        }
    }

    /// Authenticates the peer by its certificate (RFC 6120 §6, XEP-0178 §3).
    fn handle_sasl_external(
        &mut self,
        element: &Element,
        step: &mut StreamStep<'_>,
    ) -> Result<State, StreamError> {
        let text = element.text();
        let named = STANDARD
            .decode(text.trim())
            .ok()
            .and_then(|name| String::from_utf8(name).ok());
        let named = named.filter(|name| !name.is_empty());

        let peer = match named {
            Some(name) => parse_domain(Some(&name)),
            None => self.server().peer.clone(),
        };
        let peer =
            peer.filter(|peer| self.has_certificate_for(peer) && is_federated(step.options, peer));
        let (Some(peer), Some("EXTERNAL")) = (peer, element.attr("mechanism")) else {
            step.element(&el("failure", ns::SASL).child(el("not-authorized", ns::SASL)));
            return self.count_auth_failure();
        };

        step.element(&el("success", ns::SASL));
        self.peer = Peer::LoggedIn(super::AuthenticatedClient {
            account: peer,
            anonymous: false,
        });
        self.restart();
        Ok(State::Reopening)
    }

    /// Counts a failed authentication. Attempts are limited, because each claim can make this node
    /// connect to another server.
    fn count_auth_failure(&mut self) -> Result<State, StreamError> {
        self.failures += 1;
        if self.failures >= FAILURES_MAX {
            Err(StreamError::with_text(
                StreamCondition::PolicyViolation,
                "too many failed attempts",
            ))
        } else {
            Ok(State::Server(Phase::Unauthenticated))
        }
    }

    /// Reads the claim in a `<db:result/>`. `None`: `from` or `to` is not a domain.
    fn parse_claim(&self, element: &Element, env: &Env<'_>) -> Option<DialbackClaim> {
        let to = parse_domain(element.attr("to"))?;
        let from = parse_domain(element.attr("from"))?;
        let rules = env.options.federation.rules();
        Some(DialbackClaim {
            to: to.as_str().into(),
            id: self.id().into(),
            key: element.text().trim().into(),
            key_suffices: rules.rule_for(from.as_str()).certificates != Certificates::Required,
            from,
        })
    }

    /// Handles a dialback key. The authoritative server of the claimed domain must confirm
    /// it (XEP-0220 §2.2).
    fn handle_claim(
        &mut self,
        element: &Element,
        step: &mut StreamStep<'_>,
    ) -> Result<State, StreamError> {
        let claim = self
            .parse_claim(element, step)
            .ok_or(StreamCondition::ImproperAddressing)?;

        let refusal = if !is_served(step.options, &claim.to) {
            Condition::ItemNotFound
        } else if !is_federated(step.options, &claim.from) {
            Condition::NotAllowed
        } else if self.has_certificate_for(&claim.from) {
            // A valid certificate makes the verification unnecessary (XEP-0344 §2.1).
            return Ok(self.accept_claim(claim, step));
        } else {
            step.push(Effect::VerifyDialback(claim.clone()));
            return Ok(State::Server(Phase::Verifying(Box::new(claim))));
        };

        write_error(&claim, refusal, step);
        self.count_auth_failure()
    }

    /// Handles the result of [`Effect::VerifyDialback`]. `Err`: the claim could not be verified.
    pub(in super::super) fn handle_claim_verdict(
        &mut self,
        claim: DialbackClaim,
        verdict: Result<bool, Condition>,
        step: &mut StreamStep<'_>,
    ) -> Result<State, StreamError> {
        match verdict {
            Ok(true) => Ok(self.accept_claim(claim, step)),
            Ok(false) => {
                write_result(&claim, "invalid", step);
                Err(StreamError::with_text(
                    StreamCondition::NotAuthorized,
                    "the key is not valid",
                ))
            }
            Err(why) => {
                write_error(&claim, why, step);
                self.count_auth_failure()
            }
        }
    }

    /// Requests a session for a proven claim. The claim is answered only when the session has
    /// accepted the connection.
    fn accept_claim(&mut self, claim: DialbackClaim, step: &mut StreamStep<'_>) -> State {
        let from = claim.from.clone();
        let to = claim.to.clone();
        self.server().claim = Some(claim);
        self.request_server_session(from, &to, step)
    }

    /// Answers a request to verify a key of this server (XEP-0220 §2.3). Every node can verify it.
    fn verify_own_key(
        &self,
        element: &Element,
        step: &mut StreamStep<'_>,
    ) -> Result<(), StreamError> {
        let from = parse_domain(element.attr("from"));
        let to = parse_domain(element.attr("to"));
        let (Some(from), Some(to), Some(id)) = (from, to, element.attr("id")) else {
            return Err(StreamCondition::ImproperAddressing.into());
        };

        let is_valid = step.options.server_secret.accepted().iter().any(|secret| {
            let expected = dialback_key(secret, from.as_str(), to.as_str(), id);
            expected
                .as_bytes()
                .ct_eq(element.text().trim().as_bytes())
                .into()
        });
        let verdict = if is_valid && is_served(step.options, to.as_str()) {
            "valid"
        } else {
            "invalid"
        };

        write(
            "verify",
            &[
                ("from", to.as_str()),
                ("to", from.as_str()),
                ("id", id),
                ("type", verdict),
            ],
            "",
            step,
        );
        Ok(())
    }
}

/// Writes the result of a claim.
pub(super) fn write_result(claim: &DialbackClaim, verdict: &str, step: &mut StreamStep<'_>) {
    write(
        "result",
        &[
            ("from", &claim.to),
            ("to", claim.from.as_str()),
            ("type", verdict),
        ],
        "",
        step,
    );
}

fn write_error(claim: &DialbackClaim, condition: Condition, step: &mut StreamStep<'_>) {
    let error = format!(
        "<error type='cancel'><{} xmlns='{}'/></error>",
        condition.name(),
        ns::STANZAS
    );
    write(
        "result",
        &[
            ("from", &claim.to),
            ("to", claim.from.as_str()),
            ("type", "error"),
        ],
        &error,
        step,
    );
}

/// Writes a dialback element. Old servers recognise it only by the prefix `db` (XEP-0220 §2.1).
pub(super) fn write(
    name: &str,
    attributes: &[(&str, &str)],
    content: &str,
    step: &mut StreamStep<'_>,
) {
    step.write(|_, bytes| {
        bytes.extend_from_slice(format!("<db:{name}").as_bytes());
        for (name, value) in attributes.iter() {
            writer::attribute(name, value, bytes);
        }
        bytes.extend_from_slice(format!(">{content}</db:{name}>").as_bytes());
    });
}
