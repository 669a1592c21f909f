//! Streams of external components (XEP-0114). A component authenticates with a secret, and may then
//! send from every address of its domain.

use std::borrow::Cow;

use data_encoding::HEXLOWER;
use jid::{BareJid, FullJid};
use memchr::memmem;
use sha1::{Digest, Sha1};
use subtle::ConstantTimeEq;

use super::framing::{Framing, StreamStep};
use super::management::SmCounters;
use super::{
    AuthenticatedClient, Effect, Peer, Profile, State, Stream, StreamCondition, StreamError,
};
use crate::entities::machine::{Env, Resumption, SessionRequest};
use crate::model::sasl::Failure;
use crate::model::site::Location;
use crate::stanza::{Condition, Stanza, StanzaError};
use crate::xml::reader::Header;

/// The prefixes of stanzas that can arrive before the header.
const STANZA_PREFIXES: [&[u8]; 3] = [b"<message", b"<presence", b"<iq"];
/// The prefixes of a header.
const HEADER_PREFIXES: [&[u8]; 2] = [b"<?xml", b"<stream:stream"];

impl Stream {
    /// The component opened the stream; `to` names the domain that it wants to serve (§3).
    pub(super) fn component_opened(
        &mut self,
        header: &Header,
        step: &mut StreamStep<'_>,
    ) -> Result<State, StreamError> {
        let domain = header.to.as_deref().and_then(|to| BareJid::new(to).ok());
        let known = domain.filter(|domain| step.options.component(domain.as_str()).is_some());
        let domain = known.ok_or(StreamCondition::HostUnknown)?;

        self.domain = Some(domain.as_str().into());
        self.write_header(None, step);
        Ok(State::AwaitingHandshake(domain))
    }

    /// Checks the handshake: the hash of the stream's id and the secret (§3).
    pub(super) fn check_handshake(
        &mut self,
        domain: BareJid,
        received: &str,
        step: &mut StreamStep<'_>,
    ) -> Result<State, StreamError> {
        let secret = step
            .options
            .component(domain.as_str())
            .map(|component| component.secret.current());
        let expected = handshake(&self.id(), secret.as_deref().unwrap_or_default());
        let is_right = expected
            .as_bytes()
            .ct_eq(received.trim().to_ascii_lowercase().as_bytes());

        if secret.is_none() || !bool::from(is_right) {
            let refusal = Failure::NotAuthorized.because("the secret of the component is wrong");
            let method = super::LoginMethod {
                mechanism: "handshake".into(),
                software: None,
            };
            step.push(Effect::LoginFailed {
                account: Some(domain),
                method,
                refusal,
            });
            return Err(StreamCondition::NotAuthorized.into());
        }

        if let (Location::At(home), Some(table)) =
            (step.options.location(&domain), step.options.sites.table())
        {
            let text = format!(
                "{domain} belongs to the site {}; please connect to a node of that site",
                table.name(home)
            );
            return Err(StreamError::with_text(StreamCondition::HostUnknown, text));
        }

        self.raise_size_limit(step);
        self.peer = Peer::LoggedIn(AuthenticatedClient {
            account: domain,
            anonymous: false,
        });
        step.push(Effect::RequestSession(SessionRequest::Component));
        Ok(State::AwaitingDomain)
    }

    /// The machine of the domain has accepted the connection.
    pub(super) fn joined(&mut self, resumption: Resumption, step: &mut StreamStep<'_>) -> State {
        match self.profile {
            Profile::Component => step.write(|_, bytes| bytes.extend_from_slice(b"<handshake/>")),
            Profile::Server => self.server_joined(step),
            Profile::Client => {}
        }

        self.sm_counters = Some(Box::new(SmCounters::joined(
            &resumption,
            self.is_acknowledged(),
            self.egress(step),
        )));

        if self.profile == Profile::Component {
            self.begin_pings(step);
        } else {
            self.prepare_server_pings(&resumption);
        }
        State::Open(resumption.jid)
    }

    /// Handles a stanza from another server or a component, after the check of its addresses.
    pub(super) fn remote_stanza(
        &mut self,
        jid: FullJid,
        mut stanza: Stanza,
        step: &mut StreamStep<'_>,
    ) -> Result<State, StreamError> {
        stanza.from.get_or_insert_with(|| jid.to_domain().into());

        if self.take_ping_reply(&stanza, step) || self.take_keepalive_answer(&stanza) {
            // The answer to a ping is not routed.
        } else if stanza.to.is_none() {
            let error = Condition::BadRequest.text("This stanza has no `to`.");
            return self.log_and_refuse(jid, stanza, error, None, step);
        } else {
            self.forward(stanza, step);
        }

        Ok(State::Open(jid))
    }
}

/// Stanzas that a component sends before its header or its handshake. biboumi buffers stanzas while
/// it is disconnected, and writes them first on the next connection. They wait in `pending` until
/// after the handshake.
impl Stream {
    /// Whether `pending` must wait for the handshake of a component.
    pub(super) fn awaits_handshake(&self) -> bool {
        self.profile == Profile::Component
            && matches!(self.state, State::Opening | State::AwaitingHandshake(_))
    }

    /// Keeps stanzas that come before the header. Returns the header and what follows it.
    pub(super) fn hold_early_bytes<'a>(&mut self, bytes: &'a [u8]) -> Cow<'a, [u8]> {
        let begins = |bytes: &[u8]| {
            STANZA_PREFIXES
                .iter()
                .any(|start| bytes.trim_ascii_start().starts_with(start))
        };
        let is_component = self.profile == Profile::Component;
        let is_first =
            is_component && matches!(self.state, State::Opening) && self.reader.is_none();
        if !is_first || self.pending.is_empty() && !begins(bytes) {
            return Cow::Borrowed(bytes);
        }

        self.pending.extend_from_slice(bytes);
        let starts = HEADER_PREFIXES
            .iter()
            .filter_map(|start| memmem::find(&self.pending, start));
        match starts.min() {
            Some(at) => Cow::Owned(self.pending.split_off(at)),
            None => Cow::Borrowed(&[]),
        }
    }

    /// Buffers a stanza that arrives before the handshake.
    pub(super) fn buffer_before_handshake(
        &mut self,
        domain: BareJid,
        stanza: &Stanza,
        env: &Env<'_>,
    ) -> Result<State, StreamError> {
        Framing::Document.stanza(stanza, &mut self.pending);
        if self.pending.len() > env.options.limits.stanza_bytes_max {
            Err(StreamCondition::NotAuthorized.into())
        } else {
            Ok(State::AwaitingHandshake(domain))
        }
    }
}

/// The stream error after the machine of the domain has refused the connection.
pub(super) fn refused(error: StanzaError) -> StreamError {
    let text = error
        .text
        .unwrap_or_else(|| error.condition.usual_text().to_owned());
    StreamError::with_text(StreamCondition::ResourceConstraint, text)
}

/// The handshake that a component must send: the SHA-1 hash of the stream's id and the secret.
pub(super) fn handshake(id: &str, secret: &[u8]) -> String {
    let digest = Sha1::new().chain_update(id).chain_update(secret).finalize();
    HEXLOWER.encode(&digest)
}
