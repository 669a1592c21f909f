//! A login attempt: the messages so far, and the next step.

mod bearer;
mod certificate;
mod outage;
mod scram;

use jid::{BareJid, Jid};

use super::bearer::{BearerCheck, BearerSupport, is_jwt_password};
use super::channel::TlsInfo;
use super::credentials::{Credentials, Derivation, Derived, PasswordCheck, prepare};
use super::device_passwords::{self, DevicePassword};
use super::failure::{Failure, Refusal};
use super::guests::GUEST_MARK;
use super::mechanism::Mechanism;
use super::provider::Capabilities;
use super::scram::{AwaitingProof, ClientFirst};
use super::tokens::{ClientTokens, TokenOwner, TokenRequest};
use super::upgrade::{NewKeys, Upgrade};
use super::verifier::{Verifier, WantedVerifier};
use crate::base::hash::Hash;
use crate::base::time::Timestamp;
use crate::model::imported::Imported;
use crate::store::StoreError;

/// Facts about the stream that an exchange needs.
#[derive(Clone, Debug)]
pub struct SaslContext {
    /// The domain of the accounts.
    pub domain: String,
    /// The TLS connection, if there is one.
    pub tls: Option<TlsInfo>,
    /// Whether a mechanism with channel binding was offered.
    pub binding_offered: bool,
    /// The mechanisms and channel bindings that were offered, as XEP-0474 §5.1 writes them. SCRAM
    /// proves this list to the client.
    pub offer: String,
    /// The name of the client, if it has sent an id: see [`super::tokens::client_name`].
    pub client: Option<String>,
    /// Fresh and unpredictable, printable ASCII: the server's part of a nonce, and the name of
    /// an anonymous user.
    pub nonce: String,
    /// The beginning of the name of an anonymous user: the prefix of this site.
    pub guest_prefix: String,
    /// The secret for the salts of unknown users: [`crate::options::Options::sasl_secret`].
    pub secret: [u8; 32],
    /// The number of iterations that unknown users seem to have.
    pub iterations: u32,
    /// The abilities of the provider of the domain's accounts.
    pub provider: Capabilities,
    /// The start of the exchange.
    pub now: Timestamp,
    /// The rules for accounts that came from another server.
    pub imported: Imported,
}

/// The next step of an exchange.
#[derive(Debug)]
pub enum Step {
    /// Send this challenge and wait for a response.
    Challenge(Vec<u8>),
    /// Read the credentials of this account.
    Lookup(BareJid),
    /// Read the credentials of this account together with the keys that its source holds.
    FetchKeys(BareJid),
    /// The client has proved the fetched keys of an unclaimed account: give the
    /// account to their user.
    Claim(BareJid),
    /// Read the tokens of this client of the account.
    Tokens(BareJid, String),
    /// Read the tokens that this client of the account has given up.
    GivenUpTokens(BareJid, String),
    /// Compare a password with stored keys.
    Derive(Derivation),
    /// Let the provider check the password of an account without keys.
    Verify(PasswordCheck),
    /// The source is unavailable: search the sessions of this account for a verifier.
    FindVerifier(BareJid, WantedVerifier),
    /// Let the provider check a bearer token.
    VerifyBearer(BearerCheck),
    /// The login succeeded.
    Success {
        /// The account.
        account: BareJid,
        /// Whether the account ends with the stream.
        anonymous: bool,
        /// The last message of the mechanism, for example the proof of the server.
        data: Option<Vec<u8>>,
    },
    /// The login failed. The account may not exist.
    Failure(Refusal, Option<BareJid>),
}

/// A login attempt.
#[derive(Debug)]
pub struct Exchange {
    context: SaslContext,
    mechanism: Mechanism,
    /// The account, once it is known.
    account: Option<BareJid>,
    /// Set if the client can have tokens.
    owner: Option<TokenOwner>,
    /// The client's tokens before and after this login, if it used one.
    used: Option<(ClientTokens, ClientTokens)>,
    /// The lookup has found the account.
    exists: bool,
    /// Set if the account is disabled: see [`Credentials::explanation`].
    explanation: Option<String>,
    /// A source manages the account.
    is_external: bool,
    /// The account is not yet stored for the user who has its name in the source.
    is_unclaimed: bool,
    /// The verifier for the session, if the source confirms the login.
    verifier: Option<Verifier>,
    /// Set if the source is unavailable, and the client has shown no device password.
    outage: Option<Refusal>,
    /// Set if the account lacks keys.
    upgrade: Option<Upgrade>,
    /// The keys that it lacks, derived from the password that the client sent.
    new_keys: Option<NewKeys>,
    /// The id of the device password that the client has used, directly or through a token.
    device_password: Option<String>,
    state: State,
}

#[derive(Debug)]
enum State {
    /// Waits for the first message of the client.
    Initial,
    /// SCRAM waits for the stored keys.
    Keys {
        first: ClientFirst,
        hash: Hash,
        binding: Vec<u8>,
    },
    /// SCRAM waits for the keys from the source of the account.
    SourceKeys {
        first: ClientFirst,
        hash: Hash,
        binding: Vec<u8>,
        devices: Vec<DevicePassword>,
    },
    /// SCRAM waits for the proof of the client. `no_keys`: why only a device password can succeed.
    Proof {
        challenged: AwaitingProof,
        no_keys: Option<Refusal>,
    },
    /// SCRAM waits for the account of a new user. The bytes are the proof of the server.
    Claim(Vec<u8>),
    /// PLAIN waits for the stored keys.
    Password { sent: String, prepared: String },
    /// PLAIN waits for the comparison. `known`: the account exists.
    Comparison { known: bool },
    /// EXTERNAL waits until the store has confirmed that the account exists.
    Existence,
    /// The proof of a token waits for the stored keys.
    Token(Vec<u8>),
    /// The proof of a token waits for the tokens of the client. The texts are the ids of the
    /// valid device passwords.
    Tokens(Vec<u8>, Vec<String>),
    /// The proof fits no valid token. It gets this refusal, unless it fits a token that its owner
    /// has given up.
    GivenUpTokens(Vec<u8>, Box<TokenOwner>, Refusal),
    /// A bearer token waits for the verdict of the provider.
    Bearer,
    /// The client's next message gets this refusal.
    Rejected(Refusal),
    /// The exchange has ended.
    Finished,
}

impl Exchange {
    /// Starts an exchange, with the initial response if the client has sent one.
    pub fn start(
        mechanism: Mechanism,
        initial: Option<&[u8]>,
        context: SaslContext,
    ) -> (Self, Step) {
        // Clients such as Strophe.js omit a message without content, and cannot answer a
        // challenge (XEP-0175).
        let has_one_identity = |tls: &TlsInfo| tls.identities_at(&context.domain).len() == 1;
        let initial: Option<&[u8]> = match mechanism {
            Mechanism::Anonymous => Some(&[]),
            Mechanism::External if context.tls.as_ref().is_some_and(has_one_identity) => {
                Some(initial.unwrap_or_default())
            }
            _ => initial,
        };
        let mut exchange = Self {
            context,
            mechanism,
            account: None,
            owner: None,
            used: None,
            exists: false,
            explanation: None,
            is_external: false,
            is_unclaimed: false,
            verifier: None,
            outage: None,
            upgrade: None,
            new_keys: None,
            device_password: None,
            state: State::Initial,
        };
        let step = match initial {
            Some(message) => exchange.respond(message),
            // In all supported mechanisms the client sends the first message
            // (RFC 4422 §5, RFC 6120 §6.4.2).
            None => Step::Challenge(Vec::new()),
        };
        (exchange, step)
    }

    /// Handles a response of the client.
    pub fn respond(&mut self, message: &[u8]) -> Step {
        let state = std::mem::replace(&mut self.state, State::Finished);
        let step = match (state, std::str::from_utf8(message)) {
            (State::Initial, _) if matches!(self.mechanism, Mechanism::Token(_)) => {
                self.token(message)
            }
            (State::Initial, Ok(message)) => self.first(message),
            (
                State::Proof {
                    challenged,
                    no_keys,
                },
                Ok(message),
            ) => self.proof(challenged, no_keys, message),
            (State::Rejected(refusal), _) => Err(refusal),
            _ => Err(Failure::MalformedRequest.into()),
        };
        self.or_failure(step)
    }

    /// Handles the credentials from the store.
    pub fn handle_credentials(
        &mut self,
        mut credentials: Result<Option<Credentials>, StoreError>,
    ) -> Step {
        let state = std::mem::replace(&mut self.state, State::Finished);
        if let Ok(Some(found)) = &mut credentials {
            found
                .devices
                .retain(|device| device.is_valid(self.context.now));
            self.note_account(found);
            let can_upgrade =
                found.has_keys() && found.external.is_none() && !self.context.provider.is_read_only;
            self.upgrade = Upgrade::of(found, &self.context.nonce, self.context.iterations)
                .filter(|_| can_upgrade);
        }
        let step = match (state, credentials) {
            (_, Err(error)) => Err(Failure::TemporaryAuthFailure.because(error.to_string())),
            (
                State::Keys {
                    first,
                    hash,
                    binding,
                },
                Ok(found),
            ) if self.context.provider.fetches_keys(found.as_ref()) => {
                let devices = found.map(|found| found.devices).unwrap_or_default();
                self.state = State::SourceKeys {
                    first,
                    hash,
                    binding,
                    devices,
                };
                self.account
                    .clone()
                    .map(Step::FetchKeys)
                    .ok_or(Failure::NotAuthorized.into())
            }
            (
                State::Keys {
                    first,
                    hash,
                    binding,
                }
                | State::SourceKeys {
                    first,
                    hash,
                    binding,
                    ..
                },
                Ok(found),
            ) => {
                let keys = found
                    .as_ref()
                    .filter(|_| self.is_external)
                    .and_then(|found| found.keys(hash));
                self.verifier = keys.map(|keys| Verifier::Scram(hash, keys.clone()));
                Ok(self.challenge(first, hash, &binding, found, None))
            }
            (State::Password { prepared, .. }, Ok(found))
                if device_passwords::has_form(&prepared) =>
            {
                self.compare_with_devices(prepared, found)
            }
            (State::Password { sent, prepared }, Ok(found)) => Ok(match self.account.clone() {
                Some(account) if self.context.provider.verifies(found.as_ref()) => {
                    self.state = State::Comparison {
                        known: found.is_some(),
                    };
                    self.verifier =
                        Some(Verifier::of_password(&account, &sent, &self.context.secret));
                    Step::Verify(PasswordCheck {
                        account,
                        password: sent,
                    })
                }
                _ => self.compare(prepared, found),
            }),
            (State::Existence, Ok(Some(_))) => self.success(None),
            (State::Token(proof), Ok(Some(found))) => {
                match (self.account.clone(), self.context.client.clone()) {
                    (Some(account), Some(client)) => {
                        self.state = State::Tokens(
                            proof,
                            found.devices.into_iter().map(|it| it.id).collect(),
                        );
                        Ok(Step::Tokens(account, client))
                    }
                    _ => Err(Failure::NotAuthorized.because("the client sends no id")),
                }
            }
            _ => Err(Refusal::unknown_account()),
        };
        self.or_failure(step)
    }

    fn note_account(&mut self, found: &Credentials) {
        (self.exists, self.is_external) = (true, found.external.is_some());
        self.explanation = found.explanation();
        self.is_unclaimed = found
            .external
            .as_ref()
            .is_some_and(|external| external.is_unclaimed());
        if let (Some(account), Some(client)) = (&self.account, &self.context.client) {
            self.owner = Some(TokenOwner::new(
                account.as_str(),
                client,
                found,
                &self.context.secret,
            ));
        }
    }

    /// Notes the device password of this login. The client must not set keys of the main password.
    fn note_device_password(&mut self, id: Option<String>) {
        if let Some(id) = id {
            for owner in self.owner.iter_mut() {
                owner.bind_to_device_password(&id);
            }
            (
                self.device_password,
                self.upgrade,
                self.verifier,
                self.outage,
            ) = (Some(id), None, None, None);
        }
    }

    /// The id of the device password of a successful login.
    pub fn device_password(&self) -> Option<&str> {
        self.device_password.as_deref()
    }

    /// Handles the tokens from the store.
    pub fn handle_tokens(
        &mut self,
        found: Result<Option<ClientTokens>, StoreError>,
        now: Timestamp,
    ) -> Step {
        let step = match (std::mem::replace(&mut self.state, State::Finished), found) {
            (State::GivenUpTokens(proof, mut owner, refusal), found) => {
                let is_proved = found.ok().flatten().is_some_and(|mut tokens| {
                    if let Some(id) = &tokens.device_password {
                        owner.bind_to_device_password(id);
                    }
                    // An expired token gets the same answer, so the date does not matter.
                    self.check(&proof, &mut tokens, &owner, Timestamp(0))
                        .is_ok()
                });
                // XEP-0484 §4.2.
                Err(if is_proved {
                    Failure::CredentialsExpired.because("the client has given up the token")
                } else {
                    refusal
                })
            }
            (_, Err(error)) => Err(Failure::TemporaryAuthFailure.because(error.to_string())),
            (State::Tokens(proof, valid), Ok(found)) => {
                let is_valid = |tokens: &ClientTokens| {
                    let id = tokens.device_password.as_ref();
                    id.is_none_or(|id| valid.contains(id))
                };
                // The login can bind `self.owner` to another device password.
                let owner = self.owner.clone();
                let step = self.use_token(&proof, found.filter(is_valid), now);
                match (step, owner, &self.account, &self.context.client) {
                    (Err(refusal), Some(owner), Some(account), Some(client))
                        if refusal.failure == Failure::NotAuthorized =>
                    {
                        self.state = State::GivenUpTokens(proof, Box::new(owner), refusal);
                        Ok(Step::GivenUpTokens(account.clone(), client.clone()))
                    }
                    (step, ..) => step,
                }
            }
            _ => Err(Failure::NotAuthorized.into()),
        };
        self.or_failure(step)
    }

    /// Logs the client in, if the proof fits one of its valid tokens.
    fn use_token(
        &mut self,
        proof: &[u8],
        tokens: Option<ClientTokens>,
        now: Timestamp,
    ) -> Result<Step, Refusal> {
        let why = "the token was revoked, or the client never had one";
        let tokens = tokens.ok_or_else(|| Failure::NotAuthorized.because(why))?;
        self.note_device_password(tokens.device_password.clone());
        let owner = self.owner.as_ref().ok_or(Failure::NotAuthorized)?;

        let mut after = tokens.clone();
        let answer = self.check(proof, &mut after, owner, now)?;
        self.used = Some((tokens, after));
        self.success(Some(answer))
    }

    /// Calls [`ClientTokens::check`] with the mechanism and the channel binding of this login.
    fn check(
        &self,
        proof: &[u8],
        tokens: &mut ClientTokens,
        owner: &TokenOwner,
        now: Timestamp,
    ) -> Result<Vec<u8>, Refusal> {
        let binding = match self.mechanism {
            Mechanism::Token(Some(name)) => self.binding(name).ok_or(Failure::NotAuthorized)?,
            _ => Vec::new(),
        };
        tokens.check(proof, self.mechanism, &binding, owner, now)
    }

    /// The changes of the client's tokens after its login, and the new token: see
    /// [`ClientTokens::after_login`].
    pub fn renew_tokens(
        self,
        token_request: TokenRequest,
        nonce: String,
        now: Timestamp,
        days: u64,
    ) -> (Option<Option<ClientTokens>>, Option<(String, Timestamp)>) {
        let (Some(owner), None) = (self.owner, self.outage) else {
            return (None, None);
        };
        ClientTokens::after_login(self.used, token_request, &owner, nonce, now, days)
    }

    /// Handles the result of a comparison.
    pub fn handle_derived(&mut self, derived: Derived) -> Step {
        self.new_keys = derived.new_keys;
        let step = match std::mem::replace(&mut self.state, State::Finished) {
            State::Comparison { known: true } if derived.is_correct => self.success(None),
            State::Comparison { known: false } => Err(Refusal::unknown_account()),
            _ => Err(Failure::NotAuthorized.into()),
        };
        self.or_failure(step)
    }

    /// Handles the provider's verdict on a password. The account can be new, or differ from the
    /// one of the lookup.
    pub fn handle_verified(&mut self, verdict: Result<Box<Credentials>, Refusal>) -> Step {
        let step = match (std::mem::replace(&mut self.state, State::Finished), verdict) {
            (State::Claim(proof), verdict) => verdict.and_then(|found| {
                self.note_account(&found);
                self.success(Some(proof))
            }),
            (state, Err(refusal)) => self.source_refused(state, refusal),
            (State::Comparison { .. }, Ok(found)) => {
                self.note_account(&found);
                self.success(None)
            }
            _ => Err(Failure::NotAuthorized.into()),
        };
        self.or_failure(step)
    }

    /// The keys that the account lacks and the client has to derive. This requires a login with the
    /// password: a client with only a token must not set keys.
    pub fn take_upgrade(&mut self) -> Option<Upgrade> {
        self.upgrade.take().filter(|upgrade| {
            upgrade.has_task() && matches!(self.mechanism, Mechanism::Scram { .. })
        })
    }

    /// The keys that the account lacked, if the client sent its password.
    pub fn take_new_keys(&mut self) -> Option<NewKeys> {
        self.new_keys.take()
    }

    /// The account, if it is known already.
    pub fn account(&self) -> Option<&BareJid> {
        self.account.as_ref()
    }

    /// The mechanism that the client chose.
    pub fn mechanism(&self) -> Mechanism {
        self.mechanism
    }

    fn or_failure(&mut self, step: Result<Step, Refusal>) -> Step {
        step.unwrap_or_else(|mut refusal| {
            // Certificates and login tokens cannot be guessed. A client with an old token must not
            // block the password.
            refusal.is_guess &=
                !matches!(self.mechanism, Mechanism::External | Mechanism::Token(_));
            Step::Failure(refusal, self.account.clone())
        })
    }

    fn success(&mut self, data: Option<Vec<u8>>) -> Result<Step, Refusal> {
        let account = self.account.clone().ok_or(Failure::NotAuthorized)?;
        // Only clients with the correct password are told that the account is disabled.
        if let Some(explanation) = &self.explanation {
            return Err(Refusal::explained(explanation.clone()));
        }
        Ok(Step::Success {
            account,
            anonymous: false,
            data,
        })
    }

    fn first(&mut self, message: &str) -> Result<Step, Refusal> {
        match self.mechanism {
            Mechanism::Scram { hash, bound } => self.scram(hash, bound, message),
            Mechanism::Plain => self.plain(message),
            Mechanism::OAuthBearer => self.oauth_bearer(message),
            Mechanism::External => self.external(message),
            Mechanism::Anonymous => {
                let mut name = self.context.guest_prefix.clone() + GUEST_MARK;
                name.extend(
                    self.context
                        .nonce
                        .chars()
                        .filter(char::is_ascii_alphanumeric),
                );
                let account = self
                    .account_of(&name)
                    .ok_or(Failure::TemporaryAuthFailure)?;
                Ok(Step::Success {
                    account,
                    anonymous: true,
                    data: None,
                })
            }
            Mechanism::Token(_) => Err(Failure::MalformedRequest.into()),
        }
    }

    /// `authcid NUL proof` (draft-schmaus-kitten-sasl-ht §3.1).
    fn token(&mut self, message: &[u8]) -> Result<Step, Refusal> {
        let end = message
            .iter()
            .position(|byte| *byte == 0)
            .ok_or(Failure::MalformedRequest)?;
        let user = std::str::from_utf8(&message[..end]).map_err(|_| Failure::MalformedRequest)?;
        self.account = self.account_of(user);
        let account = self.account.clone().ok_or_else(Refusal::unknown_account)?;
        self.state = State::Token(message[end + 1..].to_vec());
        Ok(Step::Lookup(account))
    }

    /// RFC 4616 §2: `[authzid] NUL authcid NUL passwd`.
    fn plain(&mut self, message: &str) -> Result<Step, Refusal> {
        let mut parts = message.split('\0');
        let parts = [parts.next(), parts.next(), parts.next(), parts.next()];
        let [Some(authzid), Some(user), Some(password), None] = parts else {
            return Err(Failure::MalformedRequest.into());
        };
        self.account = self.account_of(user);
        if user.is_empty() || password.is_empty() {
            return Err(Failure::MalformedRequest.because("the user name or the password is empty"));
        }
        self.check_authzid(Some(authzid).filter(|authzid| !authzid.is_empty()))?;
        let takes_jwt = self.context.provider.bearer == BearerSupport::AlsoAsPassword;
        if takes_jwt && self.account.is_some() && is_jwt_password(password) {
            return Ok(self.verify_bearer(password));
        }
        let prepared = prepare(password).map_err(|error| Refusal {
            is_guess: false,
            ..Failure::NotAuthorized.because(error.to_string())
        })?;
        Ok(match self.account.clone() {
            Some(account) => {
                self.state = State::Password {
                    sent: password.to_owned(),
                    prepared,
                };
                Step::Lookup(account)
            }
            None => self.compare(prepared, None),
        })
    }

    /// Checks a password that has the form of a device password. No provider gets it: a directory
    /// would count a revoked one as a failed login, and lock the account.
    fn compare_with_devices(
        &mut self,
        password: String,
        found: Option<Credentials>,
    ) -> Result<Step, Refusal> {
        let mut devices = found.iter().flat_map(|found| &found.devices);
        let Some(device) = devices.find(|device| device.matches(&password)) else {
            return Ok(self.compare(password, found));
        };
        self.note_device_password(Some(device.id.clone()));
        self.success(None)
    }

    fn compare(&mut self, password: String, found: Option<Credentials>) -> Step {
        let keys = found.and_then(|found| found.primary());
        let known = keys.is_some();
        let (hash, keys) =
            keys.unwrap_or_else(|| (Hash::Sha256, self.fake_keys(Hash::Sha256, &password)));
        self.state = State::Comparison { known: self.exists };
        Step::Derive(Derivation::new(
            password,
            hash,
            keys,
            known,
            self.upgrade.take(),
        ))
    }

    fn account_of(&self, user: &str) -> Option<BareJid> {
        let SaslContext {
            domain, imported, ..
        } = &self.context;
        imported
            .respell(user, domain)
            .or_else(|| account_of(user, domain))
    }

    /// A client can only act for its own account (RFC 6120 §6.3.8). Some clients write its user
    /// name or a full address.
    fn check_authzid(&self, authzid: Option<&str>) -> Result<(), Failure> {
        let Some(authzid) = authzid else {
            return Ok(());
        };
        if self.account.is_some() && self.account == self.account_of(authzid) {
            return Ok(());
        }
        let wanted = Jid::new(authzid)
            .map_err(|_| Failure::InvalidAuthzid)?
            .to_bare();
        let wanted = self
            .context
            .imported
            .respell_address(&wanted)
            .unwrap_or(wanted);
        if self
            .account
            .as_ref()
            .is_none_or(|account| *account == wanted)
        {
            Ok(())
        } else {
            Err(Failure::InvalidAuthzid)
        }
    }
}

/// The account of a simple user name (RFC 6120 §6.3.7).
fn account_of(user: &str, domain: &str) -> Option<BareJid> {
    BareJid::of(user, domain).ok()
}

/// The account in the first message of a client, in SCRAM or PLAIN. The log names it if the
/// mechanism itself is refused.
pub fn account_named(message: &[u8], domain: &str) -> Option<BareJid> {
    let message = std::str::from_utf8(message).ok()?;
    match ClientFirst::parse(message) {
        Ok(first) => account_of(&first.user, domain),
        Err(_) => account_of(message.split('\0').nth(1)?, domain),
    }
}
