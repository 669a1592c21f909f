//! The elements of SASL and SASL2 (RFC 6120 §6, XEP-0388). The exchange itself is
//! independent of them.

use std::borrow::Cow;

use base64::{Engine, engine::general_purpose::STANDARD};
use jid::BareJid;
use minidom::Element;

use super::framing::StreamStep;
use super::inline::InlineRequests;
use super::relay::with_initial_response;
use super::{
    AuthenticatedClient, Channel, Effect, Input, Peer, State, Stream, StreamCondition, StreamError,
};
use crate::entities::machine::{Env, SessionRequest};
use crate::entities::session::stream_management::guest_of;
use crate::model::options::Domain;
use crate::model::sasl::bearer::BearerError;
use crate::model::sasl::device_passwords::VISITING;
use crate::model::sasl::upgrade::Upgrade;
use crate::model::sasl::verifier::{Verifier, VerifierQuery, WantedVerifier};
use crate::model::sasl::{
    Credentials, Exchange, Failure, Mechanism, Refusal, SaslContext, Step, account_named,
};
use crate::model::site::Location;
use crate::ns;
use crate::xml::{Build, el};

/// The failed logins after which a connection is closed (RFC 6120 §6.4.5).
pub(super) const FAILURES_MAX: u32 = 5;
/// The failures without a test of a password that a connection has in addition to [`FAILURES_MAX`].
/// A client can try each mechanism before it finds one that works.
const FREE_FAILURES_MAX: u8 = 10;

/// How a client has tried to log in.
#[derive(Clone, Debug, Default)]
pub struct LoginMethod {
    /// The mechanism that the client requested. It may be unknown.
    pub mechanism: String,
    /// The program and the device, as the client has named them.
    pub software: Option<String>,
}

/// A login in progress.
#[derive(Debug)]
pub(super) struct LoginState {
    pub(super) exchange: Exchange,
    /// Requests that came with the login. `None`: the client uses the profile of RFC 6120.
    requests: Option<Box<InlineRequests>>,
    /// The first element, while the account and so its home are unknown. Only a site keeps it.
    pub(super) begin: Option<Box<Element>>,
}

/// The tokens that a client has presented before its session.
#[derive(Debug, Default)]
pub(super) struct PresentedTokens {
    /// The invitation to create an account.
    pub(super) invitation: Option<crate::model::invitations::Token>,
    /// The last part of the resource of a client with a token (XEP-0484). A revocation finds the
    /// session by this part.
    pub(super) device: Option<String>,
    /// The id of the client's device password. It becomes a part of the resource, too.
    pub(super) device_password: Option<String>,
    /// See [`VISITING`].
    pub(super) is_visiting: bool,
    /// The verifier for the session.
    verifier: Option<Verifier>,
    /// See [`Exchange::is_resumption_only`].
    is_resumption_only: bool,
    /// The new address of a guest, while the guest tries to resume the session of
    /// an earlier address.
    new_guest: Option<BareJid>,
}

impl LoginState {
    /// The task that the client wants to do and its account needs.
    fn take_upgrade(&mut self) -> Option<Upgrade> {
        let wants = self
            .requests
            .as_ref()
            .is_some_and(|requests| requests.upgrade);
        self.exchange.take_upgrade().filter(|_| wants)
    }

    /// The mechanism and the client of this login.
    pub(super) fn method(&self) -> LoginMethod {
        let software = self
            .requests
            .as_ref()
            .and_then(|requests| requests.software());
        LoginMethod {
            mechanism: self.exchange.mechanism().name().to_owned(),
            software,
        }
    }

    /// The namespace of this login's elements.
    pub(super) fn ns(&self) -> &'static str {
        if self.requests.is_some() {
            ns::SASL2
        } else {
            ns::SASL
        }
    }
}

impl Stream {
    /// The id of the device password of a client that has logged in and has no session yet.
    pub fn device_password(&self) -> Option<&str> {
        self.presented_tokens.as_ref()?.device_password.as_deref()
    }

    /// The mechanism of the login in progress.
    pub fn login_mechanism(&self) -> Option<Mechanism> {
        match &self.state {
            State::AwaitingSaslResponse(login) | State::CheckingCredentials(login) => {
                Some(login.exchange.mechanism())
            }
            _ => None,
        }
    }

    /// The id that the resource must contain, if the login does not carry the roles of its account.
    pub(super) fn restriction(&self) -> Option<&str> {
        self.device_password().or(self
            .presented_tokens
            .as_ref()?
            .is_visiting
            .then_some(VISITING))
    }

    /// The request to resume a session. The [restriction](Self::restriction) of this login is
    /// appended to the id, so only a session with the same restriction matches.
    pub(super) fn resumption_request(&mut self, id: &str, h: u32, env: &Env<'_>) -> Effect {
        // Each login of a guest has a new address, so the id names the earlier one.
        if let Peer::LoggedIn(AuthenticatedClient {
            account,
            anonymous: true,
        }) = &mut self.peer
            && let Some(earlier) = guest_of(
                id,
                account.domain().as_str(),
                &env.options.sasl_secret.current(),
            )
            && env.options.location(&earlier) == Location::Here
        {
            self.presented_tokens.get_or_insert_default().new_guest =
                Some(std::mem::replace(account, earlier));
        }

        let id = [id, self.restriction().unwrap_or_default()].concat();
        Effect::RequestSession(SessionRequest::Resume { id, h })
    }

    /// Gives a guest its new address again, because the resumption has failed.
    pub(super) fn abandon_resumption(&mut self) {
        if let Some(account) = self
            .presented_tokens
            .as_mut()
            .and_then(|presented| presented.new_guest.take())
        {
            self.peer = Peer::LoggedIn(AuthenticatedClient {
                account,
                anonymous: true,
            });
        }
    }

    /// Forgets the result of the last [`Effect::Lookup`] while the stream waits for the client. The
    /// stream then tests no password without a new lookup.
    pub fn withdraw_credentials(&mut self) {
        if let Peer::Named(named) = &mut self.peer {
            named.credentials = None;
        }
        if let State::AwaitingSaslResponse(login) = &mut self.state {
            login.exchange.withdraw_keys();
        }
    }

    /// The verifier for the session that the client has just got, if a source has
    /// confirmed its password.
    pub fn take_verifier(&mut self) -> Option<Verifier> {
        self.presented_tokens.take()?.verifier
    }

    /// Whether the client may only resume a session.
    pub(super) fn is_resumption_only(&self) -> bool {
        self.presented_tokens
            .as_ref()
            .is_some_and(|presented| presented.is_resumption_only)
    }

    /// Keeps the facts of a successful login that the request for a session needs.
    fn note_login(&mut self, exchange: &mut Exchange) {
        if let Some(id) = exchange.device_password() {
            self.presented_tokens
                .get_or_insert_default()
                .device_password = Some(id.to_owned());
        }
        if let Some(verifier) = exchange.take_verifier() {
            self.presented_tokens.get_or_insert_default().verifier = Some(verifier);
        }
        if exchange.is_resumption_only() {
            self.presented_tokens
                .get_or_insert_default()
                .is_resumption_only = true;
        }
    }

    /// Asks for a verifier, unless the client has already shown that it wants a new session.
    fn find_verifier(
        &mut self,
        mut login: Box<LoginState>,
        account: BareJid,
        wanted: WantedVerifier,
        step: &mut StreamStep<'_>,
    ) -> Result<State, StreamError> {
        let requests = login.requests.as_ref();
        let session = requests.and_then(|requests| Some(requests.resume.as_ref()?.previd.clone()));
        if session.is_none() && requests.is_some_and(|requests| requests.bind.is_some()) {
            let next = login.exchange.handle_verifier(None);
            return self.perform_sasl_step(login, next, step);
        }

        Ok(wait_for(
            Effect::FindVerifier(account, Box::new(VerifierQuery { wanted, session })),
            login,
            step,
        ))
    }

    /// Handles an element of SASL or SASL2.
    pub(super) fn sasl(
        &mut self,
        state: State,
        element: &Element,
        step: &mut StreamStep<'_>,
    ) -> Result<State, StreamError> {
        let ns = if element.ns() == ns::SASL2 {
            ns::SASL2
        } else {
            ns::SASL
        };
        let first_name = if ns == ns::SASL2 {
            "authenticate"
        } else {
            "auth"
        };
        let begins = element.name() == first_name;

        // An element that continues the login returns from its arm. The other arms
        // yield the failure.
        let mut begun = None;
        let failure = match (state, element.name()) {
            (State::AwaitingStartTls, _) if begins => Failure::EncryptionRequired,
            (State::Unauthenticated, _) if begins && self.refuses_all_logins(step) => {
                Failure::AccountDisabled
            }
            (State::Unauthenticated, _) if begins => match self.start_login(element, step) {
                Ok((login, next)) => {
                    return self.route_login(login, next, Cow::Borrowed(element), step);
                }
                Err(failure) => failure,
            },
            (State::AwaitingSaslResponse(mut login), "response") if login.ns() == ns => {
                match decode(element) {
                    Ok(message) => {
                        let next = login.exchange.respond(&message.unwrap_or_default());
                        return match login
                            .begin
                            .take()
                            .map(|begin| with_initial_response(*begin, element))
                        {
                            Some(begin) => self.route_login(login, next, Cow::Owned(begin), step),
                            None => self.perform_sasl_step(login, next, step),
                        };
                    }
                    Err(failure) => {
                        begun = Some(login);
                        failure
                    }
                }
            }
            (State::AwaitingSaslResponse(login), "abort") => {
                begun = Some(login);
                Failure::Aborted
            }
            (State::Unauthenticated, "abort") => Failure::Aborted,
            _ => Failure::MalformedRequest,
        };

        let named = || LoginMethod {
            mechanism: name(element.attr("mechanism").unwrap_or_default()),
            software: InlineRequests::read(element).software(),
        };
        let method = begun.as_ref().map_or_else(named, |begun| begun.method());
        let account = match begun {
            Some(begun) => begun.exchange.account().cloned(),
            None => initial(element).ok().flatten().and_then(|message| {
                account_named(&message, self.domain.as_deref().unwrap_or_default())
            }),
        };

        let refusal = Refusal {
            is_guess: false,
            ..Refusal::from(failure)
        };
        self.refuse_login(ns, refusal, method, account, step)
    }

    /// Why the domain of the stream accepts no logins.
    fn unavailability(&self, env: &Env<'_>) -> Option<String> {
        env.options.unavailability(self.domain.as_deref()?)
    }

    /// Whether the domain of the stream refuses logins without a check of the credentials.
    fn refuses_all_logins(&self, env: &Env<'_>) -> bool {
        self.domain
            .as_deref()
            .is_some_and(|domain| env.options.refusal_before_login(domain).is_some())
    }

    /// Begins an exchange from `<auth/>` or `<authenticate/>`, and returns it with its first step.
    fn start_login(
        &mut self,
        element: &Element,
        env: &Env<'_>,
    ) -> Result<(Box<LoginState>, Step), Failure> {
        let domain = self
            .domain
            .as_deref()
            .and_then(|name| env.options.domain(name));
        let domain = domain.as_deref().ok_or(Failure::TemporaryAuthFailure)?;

        let name = element.attr("mechanism").unwrap_or_default();
        let mechanism = if element.has_child("fast", ns::FAST) {
            self.choose_for_token(name, domain, env)?
        } else {
            self.choose_mechanism(name, domain, env)?
        };
        let initial = initial(element)?;

        let is_bound =
            |mechanism: &Mechanism| matches!(mechanism, Mechanism::Scram { bound: true, .. });
        let requests = (element.ns() == ns::SASL2).then(|| Box::new(InlineRequests::read(element)));
        let at = SaslContext {
            domain: domain.name.clone(),
            tls: match &self.channel {
                Channel::Tls(tls_info) => tls_info.as_deref().cloned(),
                Channel::Clear | Channel::Plain => None,
            },
            binding_offered: self.mechanisms(domain, env).iter().any(is_bound),
            offer: self.downgrade_protection_input(domain, env),
            client: requests.as_ref().and_then(|requests| requests.client()),
            nonce: self.nonces.generate(env),
            guest_prefix: env.options.own_prefix(),
            secret: env.options.sasl_secret.current(),
            iterations: env.options.sasl_iterations,
            provider: domain.provider,
            now: env.date,
            imported: env
                .options
                .runtime_settings
                .for_domain(&domain.name)
                .imported
                .clone(),
        };

        let (exchange, next) = Exchange::start(mechanism, initial.as_deref(), at);
        let login = LoginState {
            exchange,
            requests,
            begin: None,
        };
        Ok((Box::new(login), next))
    }

    /// The mechanism with this name, if the stream has offered it.
    fn choose_mechanism(
        &self,
        name: &str,
        domain: &Domain,
        env: &Env<'_>,
    ) -> Result<Mechanism, Failure> {
        let mechanism = Mechanism::parse(name).ok_or(Failure::InvalidMechanism)?;
        if self.mechanisms(domain, env).contains(&mechanism) {
            Ok(mechanism)
        } else if mechanism.needs_encryption(&self.channel) {
            Err(Failure::EncryptionRequired)
        } else {
            Err(Failure::InvalidMechanism)
        }
    }

    /// The token mechanism with this name, if the stream has offered it (XEP-0484 §3.4).
    fn choose_for_token(
        &self,
        name: &str,
        domain: &Domain,
        env: &Env<'_>,
    ) -> Result<Mechanism, Failure> {
        let offered = self.token_mechanisms(domain, env);
        Mechanism::token(name)
            .filter(|chosen| offered.contains(chosen))
            .ok_or(Failure::InvalidMechanism)
    }

    /// Passes the result of a lookup or a password check to the exchange.
    pub(super) fn handle_credentials_input(
        &mut self,
        mut login: Box<LoginState>,
        input: Input<'_>,
        step: &mut StreamStep<'_>,
    ) -> Result<State, StreamError> {
        let next = match input {
            Input::Credentials(found) => login.exchange.handle_credentials(found),
            Input::Tokens(found) => login.exchange.handle_tokens(found, step.date),
            Input::Derived(derived) => login.exchange.handle_derived(derived),
            Input::PasswordVerified(verdict) => login.exchange.handle_verified(verdict),
            Input::Verifier(found) => login.exchange.handle_verifier(found.map(|found| *found)),
            Input::BearerVerified(verdict) => match (&verdict.outcome, &login.begin) {
                (Err(BearerError::OtherHome(account)), Some(begin)) => {
                    return self.relay_login(&login, account.clone(), begin, step);
                }
                _ => login.exchange.handle_bearer(*verdict),
            },
            _ => return Ok(State::CheckingCredentials(login)),
        };

        self.perform_sasl_step(login, next, step)
    }

    /// Performs the next step of an exchange.
    pub(super) fn perform_sasl_step(
        &mut self,
        mut login: Box<LoginState>,
        next: Step,
        step: &mut StreamStep<'_>,
    ) -> Result<State, StreamError> {
        let ns = login.ns();
        match next {
            Step::Challenge(data) => {
                step.element(&el("challenge", ns).text_of(STANDARD.encode(data)));
                Ok(State::AwaitingSaslResponse(login))
            }
            Step::Lookup(account) => match self.take_cached_credentials(&account) {
                Some(found) => {
                    let next = login.exchange.handle_credentials(Ok(found));
                    self.perform_sasl_step(login, next, step)
                }
                None => Ok(wait_for(Effect::Lookup(account), login, step)),
            },
            Step::FetchKeys(account) => Ok(wait_for(Effect::FetchKeys(account), login, step)),
            Step::Claim(account) => Ok(wait_for(Effect::Claim(account), login, step)),
            Step::Tokens(account, client) => Ok(wait_for(
                Effect::FindTokens { account, client },
                login,
                step,
            )),
            Step::GivenUpTokens(account, client) => Ok(wait_for(
                Effect::FindGivenUpTokens { account, client },
                login,
                step,
            )),
            Step::Derive(derivation) => Ok(wait_for(Effect::Derive(derivation), login, step)),
            Step::Verify(check) => Ok(wait_for(Effect::VerifyPassword(check), login, step)),
            Step::VerifyBearer(check) => Ok(wait_for(Effect::VerifyBearer(check), login, step)),
            Step::FindVerifier(account, wanted) => self.find_verifier(login, account, wanted, step),
            Step::Success {
                account, anonymous, ..
            } if self.unavailability(step).is_some() => {
                let explanation = step
                    .options
                    .explanation(account.domain().as_str())
                    .filter(|_| !anonymous);
                let refusal = Failure::AccountDisabled.because("the domain is suspended");
                let refusal = Refusal {
                    is_guess: false,
                    explanation,
                    ..refusal
                };
                self.refuse_login(ns, refusal, login.method(), Some(account), step)
            }
            Step::Success {
                account,
                anonymous,
                data,
            } => {
                let data = data.map(|data| STANDARD.encode(data));
                if matches!(&self.peer, Peer::Relayed(it) if it.is_of_branch)
                    && step.options.has_role(&account)
                {
                    // With an upgrade, the branch could replace the keys.
                    self.presented_tokens.get_or_insert_default().is_visiting = true;
                } else if let Some(upgrade) = login.take_upgrade() {
                    return Ok(Self::start_task(login, upgrade, data, step));
                }

                step.push(Effect::LoggedIn(account.clone(), login.method()));
                if let Some(keys) = login.exchange.take_new_keys() {
                    step.push(Effect::SaveKeys {
                        account: account.clone(),
                        keys,
                    });
                }

                self.note_login(&mut login.exchange);
                self.peer = Peer::LoggedIn(AuthenticatedClient { account, anonymous });
                if let Channel::Tls(tls_info) = &mut self.channel {
                    *tls_info = None;
                }

                if let Some(requests) = login.requests {
                    return Ok(self.start_inline_requests(requests, login.exchange, data, step));
                }

                step.element(&el("success", ns).text_of(data.unwrap_or_default()));
                self.restart();
                Ok(State::Reopening)
            }
            Step::Failure(refusal, account) => {
                self.refuse_login(ns, refusal, login.method(), account, step)
            }
        }
    }

    /// The stored credentials of the account, if they were looked up when the client named it in
    /// its header. They are valid for the first attempt only, because each lookup counts as one
    /// attempt against the limits.
    fn take_cached_credentials(&mut self, account: &BareJid) -> Option<Option<Credentials>> {
        match &mut self.peer {
            Peer::Named(named) => named
                .credentials
                .take()
                .filter(|_| named.account == *account),
            _ => None,
        }
    }

    /// Reports a failed login. The client may try again a few times (RFC 6120 §6.4.5).
    pub(super) fn refuse_login(
        &mut self,
        ns: &'static str,
        refusal: Refusal,
        method: LoginMethod,
        account: Option<BareJid>,
        step: &mut StreamStep<'_>,
    ) -> Result<State, StreamError> {
        // The next attempt needs its own lookup, which counts against the limits.
        self.withdraw_credentials();

        let unavailability = self.unavailability(step);
        let failure = match refusal.failure {
            // A suspended domain does not ask its sources. The password can be correct, so the
            // client must not discard it.
            Failure::NotAuthorized if unavailability.is_some() => Failure::AccountDisabled,
            failure => failure,
        };
        let is_free = !refusal.is_guess && failure != Failure::TemporaryAuthFailure;
        let text = refusal.explanation.clone().or(unavailability);

        step.push(Effect::LoginFailed {
            account,
            method,
            refusal,
        });

        let text = text.map(|text| el("text", ns).text_of(text.as_str()));
        step.element(
            &el("failure", ns)
                .child(Element::bare(failure.name(), ns::SASL))
                .children_of(text),
        );
        self.count_failure(is_free)
    }

    /// Counts a failed login, and returns the state for the next attempt. It ends the stream after
    /// too many failures. `is_free`: the failure counts against [`FREE_FAILURES_MAX`] first.
    pub(super) fn count_failure(&mut self, is_free: bool) -> Result<State, StreamError> {
        if is_free && self.free_failures < FREE_FAILURES_MAX {
            self.free_failures += 1
        } else {
            self.failures += 1
        }

        if self.failures >= FAILURES_MAX {
            return Err(StreamError::with_text(
                StreamCondition::PolicyViolation,
                "too many failed logins",
            ));
        }

        Ok(if self.channel == Channel::Clear {
            State::AwaitingStartTls
        } else {
            State::Unauthenticated
        })
    }
}

/// Requests a lookup or a check, and waits for its answer.
fn wait_for(effect: Effect, login: Box<LoginState>, step: &mut StreamStep<'_>) -> State {
    step.push(effect);
    State::CheckingCredentials(login)
}

/// A mechanism's name as a client wrote it, for the log: 20 characters at most (RFC 4422 §3.1).
fn name(written: &str) -> String {
    written
        .chars()
        .filter(char::is_ascii_graphic)
        .take(20)
        .collect()
}

/// The client's first message, if it came together with the choice of a mechanism.
fn initial(element: &Element) -> Result<Option<Vec<u8>>, Failure> {
    if element.ns() != ns::SASL2 {
        return decode(element);
    }
    let initial = element.get_child("initial-response", ns::SASL2);
    Ok(initial
        .map(decode)
        .transpose()?
        .map(Option::unwrap_or_default))
}

/// The content of an element: nothing, or base64, where `=` is data of length zero
/// (RFC 6120 §6.4.2).
pub(super) fn decode(element: &Element) -> Result<Option<Vec<u8>>, Failure> {
    let mut text = element.text();
    // The encoders of Perl and Python break long lines.
    text.retain(|c| !c.is_ascii_whitespace());
    match text.as_str() {
        "" => Ok(None),
        "=" => Ok(Some(Vec::new())),
        text => STANDARD
            .decode(text)
            .map(Some)
            .map_err(|_| Failure::IncorrectEncoding),
    }
}
