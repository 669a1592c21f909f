//! A login attempt: the messages so far, and the next step.

use jid::BareJid;

use super::credentials::{Credentials, Derivation, Derived, Hash, Keys, PasswordCheck, prepare};
use super::failure::{Failure, Refusal};
use super::mechanism::Mechanism;
use super::scram::{AwaitingProof, Binding, ClientFirst};
use super::tokens::{ClientTokens, TokenOwner, TokenRequest};
use super::upgrade::{NewKeys, Upgrade};
use crate::accounts::Capabilities;
use crate::machine::Timestamp;
use crate::store::StoreError;
use crate::stream::TlsInfo;

/// Facts about the stream that an exchange needs.
#[derive(Clone, Debug)]
pub struct SaslContext {
    /// The domain of the accounts.
    pub domain: String,
    /// The TLS connection, if there is one.
    pub tls: Option<TlsInfo>,
    /// Whether a mechanism with channel binding was offered.
    pub binding_offered: bool,
    /// The mechanisms and channel bindings that were offered, as XEP-0474 §5.1 writes them. SCRAM proves this list to the client.
    pub offer: String,
    /// The name of the client, if it has sent an id: see [`super::tokens::client_name`].
    pub client: Option<String>,
    /// Fresh and unpredictable, printable ASCII: the server's part of a nonce, and the name of an anonymous user.
    pub nonce: String,
    /// The secret for the salts of unknown users: [`crate::options::Options::sasl_secret`].
    pub secret: [u8; 32],
    /// The number of iterations that unknown users seem to have.
    pub iterations: u32,
    /// The abilities of the provider of the domain's accounts.
    pub provider: Capabilities,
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
    /// Read the tokens of this client of the account.
    Tokens(BareJid, String),
    /// Compare a password with stored keys.
    Derive(Derivation),
    /// Let the provider check the password of an account without keys.
    Verify(PasswordCheck),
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

/// The number of characters of a client's text that are logged.
const LOGGED_CHARS_MAX: usize = 32;
/// Only for the log. For the client this looks like a wrong password.
pub const NO_ACCOUNT: &str = "there is no such account";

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
    /// An administrator has disabled the account.
    is_disabled: bool,
    /// Set if the account lacks keys.
    upgrade: Option<Upgrade>,
    /// The keys that it lacks, derived from the password that the client sent.
    new_keys: Option<NewKeys>,
    state: State,
}

#[derive(Debug)]
enum State {
    /// Waits for the first message of the client.
    Initial,
    /// SCRAM waits for the stored keys.
    Keys { first: ClientFirst, hash: Hash, binding: Vec<u8> },
    /// SCRAM waits for the keys from the source of the account.
    SourceKeys { first: ClientFirst, hash: Hash, binding: Vec<u8> },
    /// SCRAM waits for the proof of the client.
    Proof { challenged: AwaitingProof, known: bool },
    /// PLAIN waits for the stored keys.
    Password { sent: String, prepared: String },
    /// PLAIN waits for the comparison. `known`: the account exists.
    Comparison { known: bool },
    /// EXTERNAL waits until the store has confirmed that the account exists.
    Existence,
    /// The proof of a token waits for the stored keys.
    Token(Vec<u8>),
    /// The proof of a token waits for the tokens of the client.
    Tokens(Vec<u8>),
    /// The exchange has ended.
    Finished,
}

impl Exchange {
    /// Starts an exchange, with the initial response if the client has sent one.
    pub fn start(mechanism: Mechanism, initial: Option<&[u8]>, context: SaslContext) -> (Self, Step) {
        let mut exchange = Self {
            context,
            mechanism,
            account: None,
            owner: None,
            used: None,
            exists: false,
            is_disabled: false,
            upgrade: None,
            new_keys: None,
            state: State::Initial,
        };
        let step = match initial {
            Some(message) => exchange.respond(message),
            // In all supported mechanisms the client sends the first message (RFC 4422 §5, RFC 6120 §6.4.2).
            None => Step::Challenge(Vec::new()),
        };
        (exchange, step)
    }

    /// Handles a response of the client.
    pub fn respond(&mut self, message: &[u8]) -> Step {
        let state = std::mem::replace(&mut self.state, State::Finished);
        let step = match (state, std::str::from_utf8(message)) {
            (State::Initial, _) if matches!(self.mechanism, Mechanism::Token(_)) => self.token(message),
            (State::Initial, Ok(message)) => self.first(message),
            (State::Proof { challenged, known }, Ok(message)) => self.proof(challenged, known, message),
            _ => Err(Failure::MalformedRequest.into()),
        };
        self.or_failure(step)
    }

    /// Handles the credentials from the store.
    pub fn handle_credentials(&mut self, credentials: Result<Option<Credentials>, StoreError>) -> Step {
        let state = std::mem::replace(&mut self.state, State::Finished);
        if let Ok(Some(found)) = &credentials {
            self.note_account(found);
            let can_upgrade =
                found.has_keys() && found.external.is_none() && !self.context.provider.is_read_only;
            self.upgrade =
                Upgrade::of(found, &self.context.nonce, self.context.iterations).filter(|_| can_upgrade);
        }
        let step = match (state, credentials) {
            (_, Err(error)) => Err(Failure::TemporaryAuthFailure.because(error.to_string())),
            (State::Keys { first, hash, binding }, Ok(found))
                if self.context.provider.fetches_keys(found.as_ref()) =>
            {
                self.state = State::SourceKeys { first, hash, binding };
                self.account.clone().map(Step::FetchKeys).ok_or(Failure::NotAuthorized.into())
            }
            (
                State::Keys { first, hash, binding } | State::SourceKeys { first, hash, binding },
                Ok(found),
            ) => Ok(self.challenge(first, hash, &binding, found)),
            (State::Password { sent, prepared }, Ok(found)) => Ok(match self.account.clone() {
                Some(account) if self.context.provider.verifies(found.as_ref()) => {
                    self.state = State::Comparison { known: found.is_some() };
                    Step::Verify(PasswordCheck { account, password: sent })
                }
                _ => self.compare(prepared, found),
            }),
            (State::Existence, Ok(Some(_))) => self.success(None),
            (State::Token(proof), Ok(Some(_))) => match (self.account.clone(), self.context.client.clone()) {
                (Some(account), Some(client)) => {
                    self.state = State::Tokens(proof);
                    Ok(Step::Tokens(account, client))
                }
                _ => Err(Failure::NotAuthorized.because("the client sends no id")),
            },
            _ => Err(Failure::NotAuthorized.because(NO_ACCOUNT)),
        };
        self.or_failure(step)
    }

    fn note_account(&mut self, found: &Credentials) {
        (self.exists, self.is_disabled) = (true, found.disabled);
        if let (Some(account), Some(client)) = (&self.account, &self.context.client) {
            self.owner = Some(TokenOwner::new(account.as_str(), client, found, &self.context.secret));
        }
    }

    /// Handles the tokens from the store.
    pub fn handle_tokens(&mut self, found: Result<Option<ClientTokens>, StoreError>, now: Timestamp) -> Step {
        let step = match (std::mem::replace(&mut self.state, State::Finished), found) {
            (State::Tokens(proof), Ok(Some(tokens))) => self.check(&proof, tokens, now),
            (_, Err(error)) => Err(Failure::TemporaryAuthFailure.because(error.to_string())),
            _ => Err(Failure::NotAuthorized.because("the token was revoked, or the client never had one")),
        };
        self.or_failure(step)
    }

    fn check(&mut self, proof: &[u8], tokens: ClientTokens, now: Timestamp) -> Result<Step, Refusal> {
        let Some(owner) = &self.owner else { return Err(Failure::NotAuthorized.into()) };
        let binding = match self.mechanism {
            Mechanism::Token(Some(name)) => self.binding(name).ok_or(Failure::NotAuthorized)?,
            _ => Vec::new(),
        };
        let mut after = tokens.clone();
        let answer = after.check(proof, self.mechanism, &binding, owner, now)?;
        self.used = Some((tokens, after));
        self.success(Some(answer))
    }

    /// The changes of the client's tokens after its login, and the new token: see [`ClientTokens::after_login`].
    pub fn renew_tokens(
        self,
        token_request: TokenRequest,
        nonce: String,
        now: Timestamp,
        days: u64,
    ) -> (Option<Option<ClientTokens>>, Option<(String, Timestamp)>) {
        let Some(owner) = self.owner else { return (None, None) };
        ClientTokens::after_login(self.used, token_request, &owner, nonce, now, days)
    }

    /// Handles the result of a comparison.
    pub fn handle_derived(&mut self, derived: Derived) -> Step {
        self.new_keys = derived.new_keys;
        let step = match std::mem::replace(&mut self.state, State::Finished) {
            State::Comparison { known: true } if derived.is_correct => self.success(None),
            State::Comparison { known: false } => Err(Failure::NotAuthorized.because(NO_ACCOUNT)),
            _ => Err(Failure::NotAuthorized.into()),
        };
        self.or_failure(step)
    }

    /// Handles the provider's verdict on a password. The account can be new, or differ from the one of the lookup.
    pub fn handle_verified(&mut self, verdict: Result<Box<Credentials>, Refusal>) -> Step {
        let step = match (std::mem::replace(&mut self.state, State::Finished), verdict) {
            (_, Err(refusal)) => Err(refusal),
            (State::Comparison { .. }, Ok(found)) => {
                self.note_account(&found);
                self.success(None)
            }
            _ => Err(Failure::NotAuthorized.into()),
        };
        self.or_failure(step)
    }

    /// The keys that the account lacks and the client has to derive. This requires a login with the password: a client with
    /// only a token must not set keys.
    pub fn take_upgrade(&mut self) -> Option<Upgrade> {
        self.upgrade
            .take()
            .filter(|upgrade| upgrade.has_task() && matches!(self.mechanism, Mechanism::Scram { .. }))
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
        step.unwrap_or_else(|refusal| Step::Failure(refusal, self.account.clone()))
    }

    fn success(&mut self, data: Option<Vec<u8>>) -> Result<Step, Refusal> {
        let account = self.account.clone().ok_or(Failure::NotAuthorized)?;
        // Only clients with the correct password are told that the account is disabled.
        if self.is_disabled {
            return Err(Failure::AccountDisabled.into());
        }
        Ok(Step::Success { account, anonymous: false, data })
    }

    fn first(&mut self, message: &str) -> Result<Step, Refusal> {
        match self.mechanism {
            Mechanism::Scram { hash, bound } => self.scram(hash, bound, message),
            Mechanism::Plain => self.plain(message),
            Mechanism::External => self.external(message),
            Mechanism::Anonymous => {
                let name: String = self.context.nonce.chars().filter(char::is_ascii_alphanumeric).collect();
                let account = self.account_of(&name).ok_or(Failure::TemporaryAuthFailure)?;
                Ok(Step::Success { account, anonymous: true, data: None })
            }
            Mechanism::Token(_) => Err(Failure::MalformedRequest.into()),
        }
    }

    /// `authcid NUL proof` (draft-schmaus-kitten-sasl-ht §3.1).
    fn token(&mut self, message: &[u8]) -> Result<Step, Refusal> {
        let end = message.iter().position(|byte| *byte == 0).ok_or(Failure::MalformedRequest)?;
        let user = std::str::from_utf8(&message[..end]).map_err(|_| Failure::MalformedRequest)?;
        self.account = self.account_of(user);
        let account = self.account.clone().ok_or_else(|| Failure::NotAuthorized.because(NO_ACCOUNT))?;
        self.state = State::Token(message[end + 1..].to_vec());
        Ok(Step::Lookup(account))
    }

    fn scram(&mut self, hash: Hash, bound: bool, message: &str) -> Result<Step, Refusal> {
        let first = ClientFirst::parse(message)?;
        self.account = self.account_of(&first.user);
        let binding = match (&first.binding, bound) {
            (Binding::Unsupported, false) => Vec::new(),
            // An attacker has removed `-PLUS` from the offered mechanisms (RFC 5802 §6).
            (Binding::NotOffered, false) if self.context.binding_offered => {
                let why = "the client did not see that channel binding is offered: possible downgrade attack";
                return Err(Failure::NotAuthorized.because(why));
            }
            (Binding::NotOffered, false) => Vec::new(),
            (Binding::Used(name), true) => self.binding(name).ok_or_else(|| {
                let name: String = name.chars().take(LOGGED_CHARS_MAX).collect();
                Failure::MalformedRequest.because(format!("channel binding {name} is not offered"))
            })?,
            (Binding::Used(_), false) | (Binding::Unsupported | Binding::NotOffered, true) => {
                let why = "the client uses channel binding with one of the mechanism's two names only";
                return Err(Failure::MalformedRequest.because(why));
            }
        };
        self.check_authzid(first.authzid.as_deref())?;
        Ok(match self.account.clone() {
            Some(account) => {
                self.state = State::Keys { first, hash, binding };
                Step::Lookup(account)
            }
            // An account of this name cannot exist. The client is not told before its proof.
            None => self.challenge(first, hash, &binding, None),
        })
    }

    fn binding(&self, name: &str) -> Option<Vec<u8>> {
        let tls = self.context.tls.as_ref()?;
        tls.bindings().find(|(known, _)| *known == name).map(|(_, data)| data.to_vec())
    }

    fn challenge(
        &mut self,
        first: ClientFirst,
        hash: Hash,
        binding: &[u8],
        found: Option<Credentials>,
    ) -> Step {
        let keys = found.and_then(|found| found.keys(hash).cloned());
        let known = keys.is_some();
        let keys = keys.unwrap_or_else(|| self.fake_keys(hash, &first.user));
        let (message, challenged) = AwaitingProof::new(first, hash, keys, &self.context, binding);
        self.state = State::Proof { challenged, known };
        Step::Challenge(message.into_bytes())
    }

    fn proof(&mut self, challenged: AwaitingProof, known: bool, message: &str) -> Result<Step, Refusal> {
        match challenged.finish(message) {
            Err(Failure::MalformedRequest) => Err(Failure::MalformedRequest.into()),
            Ok(_) | Err(_) if !known && self.exists => {
                Err(Failure::NotAuthorized.because("the account has no keys for this mechanism"))
            }
            Ok(_) | Err(_) if !known => Err(Failure::NotAuthorized.because(NO_ACCOUNT)),
            Ok(proof) => self.success(Some(proof.into_bytes())),
            Err(failure) => Err(failure.because("the password or the channel binding is wrong")),
        }
    }

    /// Keys for an unknown user. They are the same for each attempt, so unknown users cannot be distinguished from
    /// known ones (RFC 5802 §9).
    fn fake_keys(&self, hash: Hash, user: &str) -> Keys {
        // All spellings of a name mean the same account, so they have the same salt.
        let owner = match &self.account {
            Some(account) => account.to_string(),
            None => format!("{user}@{}", self.context.domain),
        };
        let len = hash.digest(b"").len();
        let source = if len > 32 { hash } else { Hash::Sha256 };
        let derive =
            |what: &str| source.hmac(&self.context.secret, format!("{what} {hash:?} {owner}").as_bytes());
        let key = |what: &str| derive(what)[..len].to_vec();
        Keys {
            salt: derive("salt")[..16].to_vec(),
            iterations: self.context.iterations,
            stored_key: key("stored key"),
            server_key: key("server key"),
        }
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
        let prepared =
            prepare(password).map_err(|error| Failure::NotAuthorized.because(error.to_string()))?;
        Ok(match self.account.clone() {
            Some(account) => {
                self.state = State::Password { sent: password.to_owned(), prepared };
                Step::Lookup(account)
            }
            None => self.compare(prepared, None),
        })
    }

    fn compare(&mut self, password: String, found: Option<Credentials>) -> Step {
        let keys = found.and_then(|found| found.primary());
        let known = keys.is_some();
        let keys = keys.unwrap_or_else(|| (Hash::Sha256, self.fake_keys(Hash::Sha256, &password)));
        self.state = State::Comparison { known };
        Step::Derive(Derivation::new(password, keys, known, self.upgrade.take()))
    }

    /// The certificate names the accounts (XEP-0178 §3). If there are several, the client chooses one.
    fn external(&mut self, authzid: &str) -> Result<Step, Refusal> {
        let tls = self.context.tls.as_ref().ok_or(Failure::EncryptionRequired)?;
        let names = tls.identities_at(&self.context.domain);
        let account = match (authzid, names.as_slice()) {
            (_, []) => {
                let why = "the client's certificate names no account of this domain";
                return Err(Failure::NotAuthorized.because(why));
            }
            ("", [only]) => (*only).clone(),
            ("", _) => {
                let why = "the client's certificate names several accounts, and the client chose none";
                return Err(Failure::InvalidAuthzid.because(why));
            }
            (authzid, names) => {
                let wanted = BareJid::new(authzid).map_err(|_| Failure::InvalidAuthzid)?;
                if !names.contains(&&wanted) {
                    let why = "the client's certificate does not name the account that it chose";
                    return Err(Failure::InvalidAuthzid.because(why));
                }
                wanted
            }
        };
        self.account = Some(account.clone());
        self.state = State::Existence;
        Ok(Step::Lookup(account))
    }

    fn account_of(&self, user: &str) -> Option<BareJid> {
        account_of(user, &self.context.domain)
    }

    /// A client can only act for its own account (RFC 6120 §6.3.8).
    fn check_authzid(&self, authzid: Option<&str>) -> Result<(), Failure> {
        let Some(authzid) = authzid else { return Ok(()) };
        let wanted = BareJid::new(authzid).map_err(|_| Failure::InvalidAuthzid)?;
        if self.account.as_ref().is_none_or(|account| *account == wanted) {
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

/// The account in the first message of a client, in SCRAM or PLAIN. The log names it if the mechanism itself is
/// refused.
pub fn account_named(message: &[u8], domain: &str) -> Option<BareJid> {
    let message = std::str::from_utf8(message).ok()?;
    match ClientFirst::parse(message) {
        Ok(first) => account_of(&first.user, domain),
        Err(_) => account_of(message.split('\0').nth(1)?, domain),
    }
}
