//! The server's side of an XML stream (RFC 6120): bytes in, effects out.
//!
//! It parses, negotiates TLS, login and resource, and then yields checked stanzas. It returns no
//! errors to its caller: a fault is written as a stream error, followed by [`Effect::Close`].
//!
//! Begin with [`Stream::handle`] in `transitions.rs`. It passes each [`Input`] to the file for the
//! present state, such as `header.rs`, `login.rs` or `bound.rs`.

mod batches;
mod bound;
mod closing;
mod component;
pub mod error;
mod features;
mod framing;
mod header;
mod inline;
mod login;
pub(crate) mod management;
mod messages;
mod nonce;
mod oversize;
pub(crate) mod pings;
mod refusals;
mod register;
pub mod relay;
pub mod server;
mod tasks;
#[cfg(test)]
mod tests;
mod transitions;
mod websocket;

use jid::{BareJid, FullJid};

pub use crate::model::sasl::{Channel, TlsInfo};
pub use error::{CloseReason, StreamCondition, StreamError};
pub use framing::Framing;
pub use header::offered_hashes;
pub use login::LoginMethod;
pub use management::WriteOutcome;
pub use muster_xml::stream::Profile;
pub use register::Registrant;

use crate::entities::machine::{Resumption, SessionRequest};
use crate::entities::session::SmEvent;
use crate::model::invitations::Token;
use crate::model::sasl::bearer::{BearerCheck, BearerVerdict};
use crate::model::sasl::tokens::ClientTokens;
use crate::model::sasl::upgrade::NewKeys;
use crate::model::sasl::verifier::{Verifier, VerifierQuery};
use crate::model::sasl::{Credentials, Derivation, Derived, PasswordCheck, Refusal};
use crate::stanza::{Condition, Stanza, StanzaError};
use crate::store::StoreError;
use crate::xml::reader::Reader;

/// An input of a stream.
#[derive(Debug)]
pub enum Input<'a> {
    /// Bytes from the peer.
    Bytes(&'a [u8]),
    /// The outgoing connection is established: see [`Stream::outgoing`].
    Connected,
    /// The answer to [`Effect::VerifyDialback`], or why there is none.
    Verified(Result<bool, Condition>),
    /// The answer to [`Effect::StartTls`]: TLS is established.
    Encrypted(TlsInfo),
    /// The answer to [`Effect::Lookup`].
    Credentials(Result<Option<Credentials>, StoreError>),
    /// The answer to [`Effect::FindTokens`] and [`Effect::FindGivenUpTokens`].
    Tokens(Result<Option<ClientTokens>, StoreError>),
    /// The answer to [`Effect::SaveTokens`].
    TokensSaved(Result<(), StoreError>),
    /// The answer to [`Effect::SaveKeys`]: whether the account still has the same password.
    KeysSaved(Result<bool, StoreError>),
    /// The answer to [`Effect::Derive`].
    Derived(Derived),
    /// The answer to [`Effect::VerifyPassword`]: the account, if the password is correct. A refusal
    /// also ends [`Effect::FetchKeys`].
    PasswordVerified(Result<Box<Credentials>, Refusal>),
    /// The answer to [`Effect::FindVerifier`].
    Verifier(Option<Box<Verifier>>),
    /// The answer to [`Effect::VerifyBearer`].
    BearerVerified(Box<BearerVerdict>),
    /// The answer to [`SessionRequest::Bind`]: the resource is bound. It includes the results of
    /// the requests that came with it.
    Bound(FullJid, Option<Box<str>>),
    /// The answer to [`SessionRequest::Bind`]: the session has refused the request.
    Refused(StanzaError),
    /// The answer to [`Effect::Register`].
    Registered(Result<(), StanzaError>),
    /// The answer to [`Effect::CheckInvitation`].
    InvitationChecked(Result<Token, StanzaError>),
    /// The answer to [`SmEvent::Enable`]: the stream is managed.
    Enabled {
        /// The id for resumption, if the stream can be resumed.
        id: Option<String>,
        /// The time limit for resumption, in seconds.
        max: u32,
    },
    /// The answer to [`SmEvent::Enable`]: the session has refused the request.
    NotEnabled(Condition),
    /// The answer to [`SessionRequest::Resume`]: the session is resumed.
    Resumed(Resumption),
    /// The answer to [`SessionRequest::Resume`]: the resumption has failed. Contains the number of
    /// handled stanzas if it is known.
    NotResumed(Option<u32>),
    /// The answer to [`relay::RelayEffect::FindHashes`]. `None`: the home has not answered.
    Hashes(Option<Vec<crate::model::sasl::Hash>>),
    /// A control frame from the other site of a relay.
    Relay(relay::RelayFrame),
    /// The connection to the home has ended or could not be made. The text is for the log.
    RelayLost(String),
    /// The answer to [`Effect::AwaitSafe`].
    Safe,
    /// A timer has fired.
    Timeout(Timeout),
    /// The server ends the stream.
    End(StreamError),
    /// The server closes the stream as planned, after both sides have acknowledged their stanzas.
    Close(StreamError),
    /// A stream that [is closing](Stream::is_closing) may continue. The caller repeats this input
    /// after each event, and periodically.
    ContinueClose {
        /// Nothing has arrived since the last such input, and nothing waits to be read.
        is_peer_silent: bool,
    },
    /// The connection is gone, or the client closed its sending side.
    PeerClosed,
}

/// The timers of a stream. The caller runs them, with the durations in [`crate::options::Limits`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timeout {
    /// `login_seconds_max` since the connection was made. Nothing happens if a resource is bound.
    Login,
    /// `idle_seconds_max` since the last received byte. The first timeout pings the client, and a
    /// second one in a row ends the stream.
    Idle,
    /// A short time since a numbered stanza was written, if [`Stream::needs_ack_request`].
    Ack,
}

/// The effects that the caller must perform, in order.
#[derive(Debug)]
pub enum Effect {
    /// Write these bytes.
    Write(Vec<u8>),
    /// Flush the output, drop all unencrypted input, start TLS, and answer with
    /// [`Input::Encrypted`].
    StartTls,
    /// Look up the credentials of this account, and answer with [`Input::Credentials`].
    Lookup(BareJid),
    /// Look up the credentials with the SCRAM keys that the account's source holds, and answer with
    /// [`Input::Credentials`].
    FetchKeys(BareJid),
    /// Give this unclaimed account to the user whose keys were fetched, and answer with
    /// [`Input::PasswordVerified`].
    Claim(BareJid),
    /// Look up the tokens of this client, and answer with [`Input::Tokens`].
    FindTokens {
        /// Its account.
        account: BareJid,
        /// The name under which they are stored.
        client: String,
    },
    /// Look up the tokens that this client has given up, and answer with [`Input::Tokens`].
    FindGivenUpTokens {
        /// Its account.
        account: BareJid,
        /// The name under which they are stored.
        client: String,
    },
    /// Store the tokens of a client, and answer with [`Input::TokensSaved`]: see
    /// [`crate::sasl::tokens::writes`].
    SaveTokens {
        /// Its account.
        account: BareJid,
        /// The name under which they are stored.
        client: String,
        /// `None` removes the tokens of the client.
        tokens: Option<ClientTokens>,
        /// Whether the client gives up its stored tokens: see [`crate::sasl::tokens::give_up`].
        gives_up: bool,
    },
    /// Send an order to the session of this account.
    Order(BareJid, crate::entities::machine::Order),
    /// Add keys to the stored credentials, unless the password has changed ([`NewKeys::add_to`]).
    /// Answer with [`Input::KeysSaved`].
    SaveKeys {
        /// The account.
        account: BareJid,
        /// The keys.
        keys: NewKeys,
    },
    /// Run [`Derivation::run`] on a thread for slow work, and answer with [`Input::Derived`].
    Derive(Derivation),
    /// Ask the provider of the account, and answer with [`Input::PasswordVerified`].
    VerifyPassword(PasswordCheck),
    /// Ask the sessions of this account, and answer with [`Input::Verifier`].
    FindVerifier(BareJid, Box<VerifierQuery>),
    /// Ask the provider of the domain, and answer with [`Input::BearerVerified`].
    VerifyBearer(BearerCheck),
    /// Ask the server of the claimed domain whether the key is valid, and answer with
    /// [`Input::Verified`].
    VerifyDialback(server::DialbackClaim),
    /// The peer has answered whether the dialback key is valid. The stream was opened
    /// only for this request.
    Verified(bool),
    /// The client has authenticated as this account.
    LoggedIn(BareJid, LoginMethod),
    /// A login failed: for rate limits, metrics and the log.
    LoginFailed {
        /// The account, if the client has named it. It may not exist.
        account: Option<BareJid>,
        /// The mechanism and the client.
        method: LoginMethod,
        /// The reason.
        refusal: Refusal,
    },
    /// Check that this invitation permits a new account, and answer with
    /// [`Input::InvitationChecked`].
    CheckInvitation(Token),
    /// Create this account unless it exists, and answer with [`Input::Registered`].
    Register(Registrant),
    /// Request a session. Answer with [`Input::Bound`], [`Input::Refused`], [`Input::Resumed`] or
    /// [`Input::NotResumed`].
    RequestSession(SessionRequest),
    /// A bound client's stanza: `from` is checked and removed, `to` as sent.
    Stanza(Stanza),
    /// An element of stream management. The session must receive it in this order. For stanzas
    /// there is [`Effect::Stanza`].
    SmEvent(SmEvent),
    /// The other side sent a stanza that exceeds a limit, and gets an error: for the log.
    TooLarge {
        /// The head of the stanza.
        stanza: Stanza,
        /// Its size.
        bytes: usize,
        /// The exceeded limit.
        reason: String,
    },
    /// The other side sent a stanza with a wrong address or malformed content, and gets an
    /// error: for the log.
    Refused {
        /// The stanza, as far as it could be read.
        stanza: Stanza,
        /// The text of `from` or `to` that is not an address. It can be as long as a stanza.
        invalid: Option<String>,
        /// The fault.
        reason: String,
    },
    /// The client is connected to one site, and its account has its home at another.
    Relay(relay::RelayEffect),
    /// The peer has closed its stream. Answer with [`Input::Safe`] when all its stanzas are safe,
    /// or with [`Input::End`]. Stanzas can still be written (RFC 6120 §4.4).
    AwaitSafe,
    /// The stream has ended: write the remaining bytes, and close TLS and the connection.
    Close(CloseReason),
}

/// A stream.
#[derive(Debug)]
pub struct Stream {
    profile: Profile,
    channel: Channel,
    nonces: nonce::NonceSource,
    /// The id of the last header that was sent.
    id: [u8; 16],
    /// The XML reader. Each stream restart replaces it.
    reader: Option<Reader>,
    framing: Framing,
    /// The message that is being read, if the stream runs over a WebSocket.
    messages: Option<Box<messages::MessageState>>,
    state: State,
    /// Unparsed bytes. They arrived while the stream waited for an answer, or follow a full batch.
    pending: Vec<u8>,
    /// See [`Stream::in_batches`].
    batching: batches::Batching,
    /// Whether the server's header was written since the last stream restart.
    is_header_sent: bool,
    /// The domain that the client has addressed in its header.
    domain: Option<Box<str>>,
    /// The authenticated peer. It is kept after the end of the stream.
    peer: Peer,
    /// The default language of stanzas (RFC 6120 §8.1.5).
    lang: Option<Box<str>>,
    /// Failed logins.
    failures: u32,
    /// Further failed logins, in which no password was tested.
    free_failures: u8,
    /// Rare results of the negotiation. The box keeps the stream small.
    presented_tokens: Option<Box<login::PresentedTokens>>,
    /// The number of pings so far. The id of a ping contains its number.
    pings: u32,
    /// The client has not answered the last ping.
    is_pinged: bool,
    /// A keep-alive was sent, and no byte has arrived since.
    awaits_keepalive: bool,
    /// A planned close has written the closing tag to a client without stream management.
    awaits_plain_end: bool,
    /// Set if the stream is managed.
    sm_counters: Option<Box<management::SmCounters>>,
    /// Set if the peer is another server.
    server: Option<Box<server::Server>>,
}

/// The state of the stream. Each step consumes it, so an error leaves no partial state.
#[derive(Debug)]
enum State {
    /// The client must open the stream.
    Opening,
    /// The client must start TLS.
    AwaitingStartTls,
    /// TLS is being negotiated.
    TlsHandshake,
    /// The credentials of the account that the client named are being looked up. They decide which
    /// mechanisms are offered.
    LookingUpAccount(Box<BareJid>),
    /// The client must log in.
    Unauthenticated,
    /// The caller must create an account or check an invitation. The result answers this IQ.
    Registering(Box<Stanza>),
    /// The client must send the next message of the exchange.
    AwaitingSaslResponse(Box<login::LoginState>),
    /// The SASL exchange waits for a lookup or a password check.
    CheckingCredentials(Box<login::LoginState>),
    /// The home of the account must answer an element of the login.
    AwaitingHome(Box<relay::RemoteLogin>),
    /// The client must send the next element of a login that the home checks.
    AwaitingRelayedResponse(Box<relay::RemoteLogin>),
    /// The home has taken over the stream.
    Relayed,
    /// The client or this node has ended the relayed stream, and the home must
    /// write its last bytes.
    RelayEnding,
    /// The client has logged in and must do a task first.
    RunningTask(Box<tasks::Task>),
    /// The client has done the task, and the result must be stored.
    SavingKeys(Box<login::LoginState>),
    /// The client has logged in, and its tokens must be stored.
    SavingTokens(Box<inline::InlineRequests>),
    /// The client has logged in, and its session must accept the requests that came with the login.
    AwaitingSession(Box<inline::InlineRequests>),
    /// The client has logged in and must open the stream again.
    Reopening,
    /// The client must bind a resource.
    Unbound,
    /// The session must bind the resource. The result answers this IQ.
    Binding(Box<Stanza>),
    /// The session must accept the resumption by this id.
    Resuming(String),
    /// The client exchanges stanzas.
    Open(FullJid),
    /// The session must enable stream management.
    Enabling(FullJid),
    /// A component must send the handshake for this domain.
    AwaitingHandshake(BareJid),
    /// The machine of the external domain must accept the authenticated connection.
    AwaitingDomain,
    /// Two servers negotiate TLS and authenticate.
    Server(server::Phase),
    /// The peer has closed its stream for this reason. The server's closing tag waits
    /// for [`Input::Safe`].
    PeerDone(Box<CloseReason>),
    /// The stream has ended.
    Closed,
}

/// The identity of the client, as far as it is known.
#[derive(Clone, Debug)]
enum Peer {
    /// The client has not named an account.
    Unknown,
    /// The client named its account in the header.
    Named(Box<ClaimedAccount>),
    /// The client logs in through another site.
    Relayed(Box<relay::RelayedLogin>),
    /// The client has logged in.
    LoggedIn(AuthenticatedClient),
}

/// The account that a client named before it logged in.
#[derive(Clone, Debug)]
struct ClaimedAccount {
    account: BareJid,
    /// The hashes for which the account has keys.
    hashes: Vec<crate::model::sasl::Hash>,
    /// The stored credentials, for the first login.
    credentials: Option<Option<Credentials>>,
    /// The home has not reported the hashes. So the offer can contain a mechanism for which the
    /// account has no keys.
    is_offer_guessed: bool,
}

/// The logged-in client.
#[derive(Clone, Debug)]
struct AuthenticatedClient {
    account: BareJid,
    anonymous: bool,
}

impl Stream {
    /// A client's stream over a new connection. `seed` is secret and from a cryptographic
    /// generator: stream ids and nonces come from it.
    pub fn new(channel: Channel, seed: [u8; 16]) -> Self {
        Self::with(Profile::Client, channel, seed)
    }

    /// A new stream with a peer of another kind.
    pub fn with(profile: Profile, channel: Channel, seed: [u8; 16]) -> Self {
        Self {
            profile,
            channel,
            nonces: nonce::NonceSource::new(seed),
            id: [0; 16],
            reader: None,
            framing: Framing::Document,
            messages: None,
            state: State::Opening,
            pending: Vec::new(),
            batching: batches::Batching::Nothing,
            is_header_sent: false,
            domain: None,
            peer: Peer::Unknown,
            lang: None,
            failures: 0,
            free_failures: 0,
            presented_tokens: None,
            pings: 0,
            is_pinged: false,
            awaits_keepalive: false,
            awaits_plain_end: false,
            sm_counters: None,
            server: None,
        }
    }

    /// The same stream with its elements in this framing. Nothing may have been read yet.
    #[must_use]
    pub fn framed(mut self, framing: Framing) -> Self {
        if let (Framing::WebSocket | Framing::Elements, Channel::Tls(Some(tls))) =
            (framing, &mut self.channel)
        {
            // A web page cannot read the channel bindings of its connection, so the
            // stream offers none.
            tls.exporter = None;
            tls.unique = None;
            tls.server_end_point = None;
        }

        self.framing = framing;
        self.messages = (framing == Framing::WebSocket).then(Box::default);
        self
    }

    /// The framing of the stream's elements.
    pub fn framing(&self) -> Framing {
        self.framing
    }

    /// Writes a stanza that is not numbered.
    pub fn write(&self, stanza: &Stanza, bytes: &mut Vec<u8>) {
        // Another server gets nothing on the stream that it has opened.
        if self.profile != Profile::Server {
            self.framing().stanza(stanza, bytes);
        }
    }

    /// Whether the stream accepts bytes now. While it waits for an answer (TLS, look-up,
    /// derivation, bind) the socket stops reading. Bytes that were read already are kept, up to the
    /// limit of one stanza.
    pub fn wants_bytes(&self) -> bool {
        !self.is_waiting_for_server()
            && !matches!(
                self.state,
                State::TlsHandshake | State::RelayEnding | State::PeerDone(_) | State::Closed
            )
    }

    /// Whether the client waits for this server: for a look-up, a derivation, a session.
    pub fn is_waiting_for_server(&self) -> bool {
        matches!(
            self.state,
            State::LookingUpAccount(_)
                | State::CheckingCredentials(_)
                | State::AwaitingHome(_)
                | State::SavingKeys(_)
                | State::SavingTokens(_)
                | State::AwaitingSession(_)
                | State::Registering(_)
                | State::Binding(..)
                | State::Resuming(..)
                | State::Enabling(..)
                | State::AwaitingDomain
                | State::Server(server::Phase::Verifying(_))
        )
    }

    /// Whether the peer is a client.
    pub fn is_client(&self) -> bool {
        self.profile == Profile::Client
    }

    /// The number of stored bytes of a stanza whose end has not arrived.
    #[inline]
    pub fn unfinished_bytes(&self) -> usize {
        self.reader.as_ref().map_or(0, Reader::unfinished_bytes)
    }

    /// Whether the stream has ended.
    pub fn is_closed(&self) -> bool {
        matches!(self.state, State::Closed)
    }

    /// The local domain that the peer has addressed in its header.
    pub fn domain(&self) -> Option<&str> {
        self.domain.as_deref()
    }

    /// The id of its last header (RFC 6120 §4.7.3), which clients log too.
    pub fn id(&self) -> String {
        format!("{:032x}", u128::from_be_bytes(self.id))
    }

    /// The account that is logged in, or was when the stream ended.
    pub fn account(&self) -> Option<&BareJid> {
        match &self.peer {
            Peer::LoggedIn(user) => Some(&user.account),
            Peer::Unknown | Peer::Named(_) | Peer::Relayed(_) => None,
        }
    }

    /// The bound address.
    pub fn jid(&self) -> Option<&FullJid> {
        match &self.state {
            State::Open(jid) | State::Enabling(jid) => Some(jid),
            _ => None,
        }
    }

    /// Whether a resource is bound.
    pub fn is_bound(&self) -> bool {
        self.jid().is_some()
    }

    /// Whether TLS protects it.
    pub fn is_encrypted(&self) -> bool {
        matches!(self.channel, Channel::Tls(_))
    }
}
