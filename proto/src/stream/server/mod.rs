//! Streams between servers (RFC 6120). The peer authenticates its domain by a certificate (SASL
//! EXTERNAL) or by dialback (XEP-0220).
//!
//! Each direction has a stream of its own, on which the side that opened it writes stanzas and the
//! other one reads them. If both sides know XEP-0288, they use one stream for both directions.

mod inbound;
mod outbound;

use data_encoding::HEXLOWER;
use jid::BareJid;
use minidom::Element;

use super::framing::StreamStep;
use super::{
    AuthenticatedClient, Channel, CloseReason, Effect, Peer, State, Stream, StreamCondition,
    StreamError,
};
use crate::entities::machine::SessionRequest;
use crate::entities::remote_domain::Direction;
use crate::model::options::{Options, RemoteKind};
use crate::model::sasl::Hash;
pub use crate::model::sasl::channel::matches_wildcard;
use crate::ns;
use crate::xml::el;
use crate::xml::reader::Header;

/// The maximum length of the peer's error text that is passed on, in characters.
const REASON_CHARS_MAX: usize = 200;

/// A stream that this server opens to another one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outgoing {
    /// The local domain.
    pub from: Box<str>,
    /// The remote domain.
    pub to: BareJid,
    /// Set if the stream only verifies a dialback key.
    pub claim: Option<DialbackClaim>,
}

/// The domain that a server claims, and the dialback key that proves the claim (XEP-0220).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DialbackClaim {
    /// The domain that the peer claims.
    pub from: BareJid,
    /// The local domain that the peer addresses.
    pub to: Box<str>,
    /// The id of the stream on which the other side sends the claim.
    pub id: Box<str>,
    /// The key.
    pub key: Box<str>,
    /// Whether a valid key is sufficient. Otherwise the peer needs a valid certificate.
    pub key_suffices: bool,
}

/// State that only streams between servers need.
#[derive(Debug, Default)]
pub(super) struct Server {
    /// Set if this side opened the stream.
    outgoing: Option<Outgoing>,
    /// The domain that the other side claims.
    peer: Option<BareJid>,
    /// The id of the other side's header.
    peer_id: Box<str>,
    /// The peer has accepted the certificate of this server.
    is_authenticated: bool,
    /// The other side can acknowledge stanzas (XEP-0198).
    acknowledges: bool,
    /// Both sides write stanzas (XEP-0288).
    is_bidirectional: bool,
    /// The claim that is answered when the session has taken over the connection.
    claim: Option<DialbackClaim>,
    /// The number of the last written stanza at the previous idle timeout.
    written_at_last_idle: u32,
    /// The size of the largest stanza that the other side accepts, if it has
    /// announced one (XEP-0478).
    pub(super) bytes_max: Option<usize>,
}

/// The state of the negotiation.
#[derive(Debug)]
pub(super) enum Phase {
    /// The peer must authenticate its domain.
    Unauthenticated,
    /// The authoritative server of the claimed domain is verifying the key.
    Verifying(Box<DialbackClaim>),
    /// The peer must send its stream features.
    Features,
    /// The other side must agree to TLS.
    StartingTls,
    /// The peer must verify the certificate of this server.
    External,
    /// The peer must verify a dialback key: the key of this server, or the key of a claim.
    Dialback,
}

impl Stream {
    /// An outgoing stream. It sends its header on [`super::Input::Connected`].
    pub fn outgoing(outgoing: Outgoing, channel: Channel, seed: [u8; 16]) -> Self {
        let mut stream = Self::with(super::Profile::Server, channel, seed);
        stream.domain = Some(outgoing.from.clone());
        stream.server().outgoing = Some(outgoing);
        stream
    }

    fn server(&mut self) -> &mut Server {
        self.server.get_or_insert_default()
    }

    /// Whether this side opened the stream.
    pub(super) fn is_outgoing(&self) -> bool {
        self.server
            .as_ref()
            .is_some_and(|server| server.outgoing.is_some())
    }

    /// Handles the stream header of another server.
    pub(super) fn server_opened(
        &mut self,
        state: State,
        header: &Header,
        step: &mut StreamStep<'_>,
    ) -> Result<State, StreamError> {
        // Without a version there is neither TLS nor SASL (RFC 6120 §4.7.5).
        if header
            .version
            .as_deref()
            .is_none_or(|version| version.starts_with("0."))
        {
            return Err(StreamCondition::UnsupportedVersion.into());
        }

        if self.is_outgoing() {
            self.server().peer_id = header.id.as_deref().unwrap_or_default().into();
            return Ok(State::Server(Phase::Features));
        }
        self.handle_inbound_header(state, header, step)
    }

    /// Handles an element from another server that is not a stanza.
    pub(super) fn server_nonza(
        &mut self,
        state: State,
        element: &Element,
        step: &mut StreamStep<'_>,
    ) -> Result<State, StreamError> {
        if element.is("error", ns::STREAM) {
            let condition = element
                .children()
                .find(|child| child.name() != "text")
                .map_or("", Element::name);
            let text = element
                .get_child("text", ns::STREAMS)
                .map(Element::text)
                .unwrap_or_default();
            let text: String = text
                .chars()
                .filter(|char| !char.is_control())
                .take(REASON_CHARS_MAX)
                .collect();

            let why = format!("the other server says: {condition} {text}");
            let error = StreamError::with_text(StreamCondition::RemoteConnectionFailed, why);
            return Ok(step.answer_close(&state, CloseReason::Failed(error)));
        }

        match (&state, element.name(), &*element.ns()) {
            (State::Open(_), "a" | "r", ns::SM) => self.handle_sm_element(state, element, step),
            _ if self.is_outgoing() => self.handle_outgoing_nonza(state, element, step),
            _ => self.handle_inbound_nonza(state, element, step),
        }
    }

    /// Handles the idle timeout. An outgoing stream is closed if it wrote no stanza since
    /// the previous timeout.
    pub(super) fn server_idle(&mut self, state: State, step: &mut StreamStep<'_>) -> State {
        let wrote = self.last_written().unwrap_or_default();
        let before = std::mem::replace(&mut self.server().written_at_last_idle, wrote);

        if matches!(state, State::Open(_)) && self.is_outgoing() && before == wrote {
            self.begin_close(None, step);
        }
        state
    }

    /// The peer has authenticated as `domain`. Asks the machine of that domain to
    /// accept the connection.
    fn request_server_session(
        &mut self,
        domain: BareJid,
        local_domain: &str,
        step: &mut StreamStep<'_>,
    ) -> State {
        self.raise_size_limit(step);
        self.peer = Peer::LoggedIn(AuthenticatedClient {
            account: domain,
            anonymous: false,
        });
        if let Channel::Tls(tls_info) = &mut self.channel {
            *tls_info = None;
        }

        step.push(Effect::RequestSession(SessionRequest::Server(
            self.direction(local_domain),
        )));
        State::AwaitingDomain
    }

    /// The machine of the domain has accepted the connection. Writes the dialback result, and
    /// enables stream management if it was offered.
    pub(super) fn server_joined(&mut self, step: &mut StreamStep<'_>) {
        let server = self.server();
        if let Some(claim) = server.claim.take() {
            inbound::write_result(&claim, "valid", step);
        }
        if server.acknowledges {
            step.element(&el("enable", ns::SM));
        }
    }

    /// The side that sends stanzas on this connection.
    fn direction(&self, local_domain: &str) -> Direction {
        match (self.is_bidirectional(), self.is_outgoing()) {
            (true, _) => Direction::Bidirectional(local_domain.into()),
            (false, true) => Direction::Outbound(local_domain.into()),
            (false, false) => Direction::Inbound,
        }
    }

    /// Whether both sides write stanzas.
    pub(super) fn is_bidirectional(&self) -> bool {
        self.server
            .as_ref()
            .is_some_and(|server| server.is_bidirectional)
    }

    /// Whether the other side acknowledges written stanzas.
    pub(super) fn is_acknowledged(&self) -> bool {
        self.server
            .as_ref()
            .is_some_and(|server| server.acknowledges)
    }

    /// Whether the certificate of the other side is valid for this domain.
    fn has_certificate_for(&self, domain: &BareJid) -> bool {
        matches!(&self.channel, Channel::Tls(Some(tls_info)) if tls_info.certifies(domain.as_str()))
    }
}

/// Whether this server hosts the domain, or a component serves it.
pub(super) fn is_served(options: &Options, domain: &str) -> bool {
    options.host(domain).is_some() || options.component(domain).is_some()
}

/// Whether XEP-0288 is in use. Each site opens its own connections, and a peer that answered on all
/// of them would lose the order.
fn may_be_bidirectional(options: &Options) -> bool {
    !options.sites.is_enabled()
}

/// Whether federation with this domain is allowed.
fn is_federated(options: &Options, domain: &BareJid) -> bool {
    domain.node().is_none() && options.remote(domain.as_str()) == Some(RemoteKind::Server)
}

/// The dialback key for the stream `id` from `from` to `to` (XEP-0185). All nodes
/// compute the same key.
pub(super) fn dialback_key(server_secret: &[u8], to: &str, from: &str, id: &str) -> String {
    let secret = HEXLOWER.encode(&crate::base::secret::derive(server_secret, "dialback"));
    HEXLOWER.encode(&Hash::Sha256.hmac(secret.as_bytes(), format!("{to} {from} {id}").as_bytes()))
}

/// Parses an attribute as a domain.
fn parse_domain(value: Option<&str>) -> Option<BareJid> {
    value
        .and_then(|value| BareJid::new(value).ok())
        .filter(|domain| domain.node().is_none())
}
