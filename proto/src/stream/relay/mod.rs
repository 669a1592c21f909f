//! Logins at another site than the account's home. The *visited* site ends TLS, and the
//! home authenticates.
//!
//! The visited site passes on the elements of a login one at a time, and waits for the
//! answer to each. So it still owns the stream after a failure. After a success it passes
//! on all bytes unread.

mod frame;
mod home;

use std::borrow::Cow;

use jid::BareJid;
use minidom::Element;

pub use self::frame::{
    BadFrame, DATA_BYTES_MAX, FRAME_BYTES_MAX, RelayFrame, RelayedClient, RelayedStream,
};
pub(super) use self::home::RelayedLogin;
use super::framing::StreamStep;
use super::login::{LoginMethod, LoginState};
use super::{Channel, CloseReason, Effect, Framing, Input, Peer, State, Stream, StreamError};
use crate::entities::machine::Env;
use crate::model::sasl::bearer::BearerCheck;
use crate::model::sasl::{Failure, Step};
use crate::model::site::{Location, SiteId};
use crate::ns;
use crate::xml::reader::Reader;
use crate::xml::{Build, el, writer};

/// The bytes that are kept of an answer of the home: a WebSocket header and the start
/// tag of `<success/>`.
const ANSWER_BYTES_MAX: usize = 64;

/// The effects of a stream that concern another site.
#[derive(Debug)]
pub enum RelayEffect {
    /// Ask the home for the [`super::offered_hashes`] of the account, and answer with
    /// [`Input::Hashes`].
    FindHashes(SiteId, BareJid),
    /// Connect to the home, and send [`RelayFrame::Open`] and this [`RelayFrame::Login`]. Answer
    /// with [`Input::Relay`] for each control frame and for data before the takeover, or with
    /// [`Input::RelayLost`].
    Connect(SiteId, Box<RelayedStream>, RelayFrame),
    /// Send this frame to the other site, after all earlier output.
    Send(RelayFrame),
    /// The home has taken over the stream, so the limits for logins no longer apply here.
    TakenOver,
    /// Close the connection to the home.
    Disconnect,
}

/// A login that the home checks.
#[derive(Debug)]
pub(super) struct RemoteLogin {
    pub(super) ns: &'static str,
    method: LoginMethod,
    account: BareJid,
    /// The first bytes that the home has written since the client's last element.
    answer: Vec<u8>,
    /// The home has sent [`RelayFrame::TakenOver`].
    is_takeover_requested: bool,
}

impl RemoteLogin {
    /// Whether the answer begins with `<success/>`. `None`: too few bytes have arrived.
    fn is_success(&self, framing: Framing) -> Option<bool> {
        // RFC 6455 §5.2.
        let header_bytes = match (framing, self.answer.get(1)?) {
            (Framing::Document | Framing::Elements, _) => 0,
            (Framing::WebSocket, 126) => 4,
            (Framing::WebSocket, 127) => 10,
            (Framing::WebSocket, _) => 2,
        };

        let xml = self.answer.get(header_bytes..)?;
        let tag = format!("<success xmlns='{}'", self.ns);
        (!tag.as_bytes().starts_with(xml)).then(|| xml.starts_with(tag.as_bytes()))
    }
}

/// Ends a relay in which the home has sent [`RelayFrame::TakenOver`] without a `<success/>`, as it
/// does after a stream error. The client's bytes are not passed on.
fn end_relay(step: &mut StreamStep<'_>) -> State {
    send(RelayFrame::Disconnected, step);
    State::RelayEnding
}

pub(super) fn send(frame: RelayFrame, step: &mut StreamStep<'_>) {
    step.push(Effect::Relay(RelayEffect::Send(frame)));
}

fn login_frame(element: &Element) -> RelayFrame {
    let mut bytes = Vec::new();
    writer::element(element, "", &mut bytes);
    RelayFrame::Login(String::from_utf8_lossy(&bytes).into_owned())
}

/// The element that begins a login, with the client's first response as its initial response.
pub(super) fn with_initial_response(mut begin: Element, response: &Element) -> Element {
    let text = Some(response.text())
        .filter(|text| !text.trim().is_empty())
        .unwrap_or_else(|| "=".into());

    if begin.ns() == ns::SASL2 {
        begin.append_child(el("initial-response", ns::SASL2).text_of(text));
    } else {
        begin.append_text_node(text)
    }
    begin
}

/// Passes on a further element of a login.
pub(super) fn pass_on(
    mut login: Box<RemoteLogin>,
    element: &Element,
    step: &mut StreamStep<'_>,
) -> State {
    login.answer.clear();
    send(login_frame(element), step);
    State::AwaitingHome(login)
}

/// Handles any input except bytes, after the home has taken over.
pub(super) fn handle_relayed_input(
    state: State,
    input: Input<'_>,
    step: &mut StreamStep<'_>,
) -> State {
    let last = match (&state, input) {
        (_, Input::RelayLost(_)) => {
            step.push(Effect::Close(CloseReason::Lost));
            return State::Closed;
        }
        (State::Relayed, Input::End(error)) => RelayFrame::End(error),
        (State::Relayed, Input::PeerClosed) => RelayFrame::Disconnected,
        // The home runs the timers.
        _ => return state,
    };

    send(last, step);
    State::RelayEnding
}

impl Stream {
    /// Whether the home has taken over the stream.
    pub fn is_relayed(&self) -> bool {
        matches!(self.state, State::Relayed | State::RelayEnding)
    }

    /// Passes on all bytes if the home has taken over. The last WebSocket message of the
    /// login ends here first.
    pub(super) fn relay_bytes(&self, bytes: &mut &[u8], step: &mut StreamStep<'_>) -> bool {
        let relays = matches!(self.state, State::Relayed) && !self.is_in_message();
        if relays {
            send(RelayFrame::Data(std::mem::take(bytes).to_vec()), step);
        }
        relays
    }

    /// Performs the first step of an exchange here, unless the step names an account
    /// with another home.
    pub(super) fn route_login(
        &mut self,
        mut login: Box<LoginState>,
        next: Step,
        begin: Cow<'_, Element>,
        step: &mut StreamStep<'_>,
    ) -> Result<State, StreamError> {
        match &next {
            Step::Lookup(account)
            | Step::VerifyBearer(BearerCheck {
                account: Some(account),
                ..
            }) if step.options.location(account) != Location::Here => {
                return self.relay_login(&login, account.clone(), &begin, step);
            }
            // The client's response or its token will name the account.
            Step::Challenge(_) | Step::VerifyBearer(_) if step.options.sites.is_enabled() => {
                login.begin = Some(Box::new(begin.into_owned()));
            }
            _ => {}
        }

        self.perform_sasl_step(login, next, step)
    }

    /// Passes a login to the home of its account. Every obstacle is temporary, because a client
    /// discards its token after `not-authorized`.
    pub(super) fn relay_login(
        &mut self,
        login: &LoginState,
        account: BareJid,
        begin: &Element,
        step: &mut StreamStep<'_>,
    ) -> Result<State, StreamError> {
        let login = Box::new(RemoteLogin {
            ns: login.ns(),
            method: login.method(),
            account,
            answer: Vec::new(),
            is_takeover_requested: false,
        });

        let is_offer_guessed = matches!(&self.peer, Peer::Named(named) if named.is_offer_guessed && named.account == login.account);
        let why = match (step.options.location(&login.account), &self.peer) {
            (Location::Moving | Location::Here, _) => "the account moves to another site",
            (_, Peer::Relayed(_)) => "the sites disagree about the home of the account",
            (Location::At(home), _) if is_offer_guessed || step.options.sites.is_down(home) => {
                "the home site of the account cannot be reached"
            }
            (Location::At(home), _) => {
                let stream = Box::new(self.to_relayed(step));
                step.push(Effect::Relay(RelayEffect::Connect(
                    home,
                    stream,
                    login_frame(begin),
                )));
                return Ok(State::AwaitingHome(login));
            }
        };

        self.refuse_remote_login(*login, why.into(), step)
    }

    /// The state that the home needs to continue this stream.
    fn to_relayed(&self, env: &Env<'_>) -> RelayedStream {
        let domain = self.domain.clone().unwrap_or_default();
        let mechanisms = env
            .options
            .domain(&domain)
            .map(|domain| self.mechanisms(&domain, env));

        RelayedStream {
            id: self.id,
            framing: self.framing,
            tls: match &self.channel {
                Channel::Tls(tls_info) => tls_info.as_deref().cloned(),
                Channel::Clear | Channel::Plain => None,
            },
            start_tag: self
                .reader
                .as_ref()
                .filter(|_| self.framing == Framing::Document)
                .map(Reader::start_tag),
            domain,
            lang: self.lang.clone(),
            mechanisms: mechanisms
                .into_iter()
                .flatten()
                .map(|it| it.name().to_owned())
                .collect(),
        }
    }

    /// Handles an input during a login that the home checks.
    pub(super) fn handle_home_answer(
        &mut self,
        state: State,
        input: Input<'_>,
        step: &mut StreamStep<'_>,
    ) -> Result<State, StreamError> {
        match (state, input) {
            (State::AwaitingHome(login), Input::Relay(RelayFrame::Continue)) => {
                Ok(State::AwaitingRelayedResponse(login))
            }
            // The home has written, logged and counted the failure.
            (State::AwaitingHome(_), Input::Relay(RelayFrame::Failed)) => {
                self.end_remote_login(step)
            }
            (state, Input::Relay(RelayFrame::Data(bytes))) => {
                step.write(|_, out| out.extend_from_slice(&bytes));
                let State::AwaitingHome(mut login) = state else {
                    return Ok(state);
                };
                login
                    .answer
                    .extend(bytes.iter().take(ANSWER_BYTES_MAX - login.answer.len()));
                Ok(self.check_takeover(login, step))
            }
            (State::AwaitingHome(mut login), Input::Relay(RelayFrame::TakenOver)) => {
                login.is_takeover_requested = true;
                Ok(self.check_takeover(login, step))
            }
            (_, Input::Relay(RelayFrame::TakenOver)) => Ok(end_relay(step)),
            (State::AwaitingHome(login), Input::RelayLost(why)) => {
                self.refuse_remote_login(*login, why.into(), step)
            }
            // The client must send the next element. If the relay was lost, it
            // learns so after that.
            (state, _) => Ok(state),
        }
    }

    /// Ends a login that has failed at the home, or that the client has abandoned.
    pub(super) fn end_remote_login(
        &mut self,
        step: &mut StreamStep<'_>,
    ) -> Result<State, StreamError> {
        step.push(Effect::Relay(RelayEffect::Disconnect));
        self.count_failure(false)
    }

    /// Gives the stream to the home once it has asked for that and has written a success. With
    /// SASL2 the request can come first.
    fn check_takeover(&mut self, login: Box<RemoteLogin>, step: &mut StreamStep<'_>) -> State {
        match login
            .is_success(self.framing)
            .filter(|_| login.is_takeover_requested)
        {
            None => State::AwaitingHome(login),
            Some(false) => end_relay(step),
            Some(true) => {
                step.push(Effect::Relay(RelayEffect::TakenOver));
                self.reader = None;
                self.peer = Peer::Unknown;
                if let Channel::Tls(tls_info) = &mut self.channel {
                    *tls_info = None;
                }
                State::Relayed
            }
        }
    }

    /// Refuses a login that could not reach its home, with a temporary failure.
    fn refuse_remote_login(
        &mut self,
        login: RemoteLogin,
        why: Cow<'static, str>,
        step: &mut StreamStep<'_>,
    ) -> Result<State, StreamError> {
        let refusal = Failure::TemporaryAuthFailure.because(why);
        self.refuse_login(login.ns, refusal, login.method, Some(login.account), step)
    }
}
