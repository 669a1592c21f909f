//! Tokens (XEP-0484): a client gets a token when it logs in, and uses it for the next login
//! in one round trip.
//!
//! The store does not contain tokens, only a nonce for each. A token is derived from the nonce, the
//! secret of the domain and the keys of the account's password. So all nodes can check a token, the
//! store reveals none, and a new password revokes all of them.

use std::time::Duration;

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq;

use super::credentials::Credentials;
use super::device_passwords;
use super::failure::{Failure, Refusal};
use super::mechanism::Mechanism;
use crate::base::hash::Hash;
use crate::base::time::Timestamp;
use crate::store::{Write, table};

table! {
    /// The tokens of each client, by its [`client_name`].
    pub TOKENS: Map<str, ClientTokens> = "tokens", Codec::JSON,
    owner: Account, removal: Erase, moved: Last, readers: None, damaged: Skip, flags: [Revocable];

    /// The tokens that each client has given up last (§3.6). They permit no login, and only choose
    /// the error for a client that still uses one.
    pub GIVEN_UP_TOKENS: Map<str, ClientTokens> = "given-up-tokens", Codec::JSON,
    owner: Account, removal: Erase, moved: Last, readers: None, damaged: Skip;
}

/// The number of clients of one account that can have tokens. Beyond it the client whose token
/// expires first loses its token.
pub const CLIENTS_MAX: usize = 32;
/// A used token that is older than this is replaced.
const ROTATION_TIME: Duration = Duration::from_secs(24 * 60 * 60);
/// The maximum length of the stored name of a program or device, in characters.
const NAME_CHARS_MAX: usize = 64;
/// Bytes of the id of a device in a resource, before their encoding in Base64.
const DEVICE_BYTES: usize = 9;

/// The tokens of one client: the token in use, and the new token that the client has
/// not used yet (§5).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ClientTokens {
    current: Option<Token>,
    new: Option<Token>,
    /// The name of the program, from the client.
    pub software: Option<String>,
    /// The name of the device, from the client.
    pub device: Option<String>,
    /// When the client got its first token.
    pub since: Timestamp,
    /// The id of the device password with which the client got its tokens. They end
    /// with that password.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub device_password: Option<String>,
}

/// The data from which a token is derived.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Token {
    nonce: String,
    /// The only mechanism that accepts the token (§3.4).
    mechanism: String,
    issued: Timestamp,
    expires: Timestamp,
}

/// The owner of a token, and the secrets for its derivation.
#[derive(Clone, Debug)]
pub struct TokenOwner {
    /// The account and the client.
    name: String,
    /// The secret of the domain, and a part of the account's keys.
    key: Vec<u8>,
    /// See [`ClientTokens::device_password`].
    device_password: Option<String>,
}

/// Requests of a client about its tokens during a login.
#[derive(Clone, Debug, Default)]
pub struct TokenRequest {
    /// A new token for this mechanism.
    pub request: Option<Mechanism>,
    /// Whether to invalidate the used token.
    pub invalidate: bool,
    /// The name of the program.
    pub software: Option<String>,
    /// The name of the device.
    pub device: Option<String>,
}

/// The name under which the tokens of a client are stored: a hash, so that the id of the
/// client is not stored.
pub fn client_name(agent: &str) -> String {
    URL_SAFE_NO_PAD.encode(&Hash::Sha256.digest(agent.as_bytes())[..16])
}

/// The part of a resource's name that is the same each time for a client of this name
/// (XEP-0386 §3.2.1).
pub fn device_id(account: &str, client: &str, secret: &[u8; 32]) -> String {
    let id = Hash::Sha256.hmac(secret, format!("resource {account} {client}").as_bytes());
    URL_SAFE_NO_PAD.encode(&id[..DEVICE_BYTES])
}

/// The device of a resource: its last part if that has the length of a result of [`device_id`], or
/// else the whole resource.
pub fn device_of(resource: &str) -> &str {
    resource
        .rsplit('/')
        .next()
        .filter(|id| id.len() == DEVICE_BYTES * 4 / 3)
        .unwrap_or(resource)
}

/// Whether a resource belongs to a device. `device` is a whole resource, a result of [`device_id`],
/// or the id of a device password.
pub fn is_device(resource: &str, device: &str) -> bool {
    resource
        .strip_suffix(device)
        .is_some_and(|tag| tag.is_empty() || tag.ends_with('/'))
        || (device_passwords::is_id(device) && resource.split('/').any(|part| part == device))
}

impl TokenOwner {
    /// The owner with this client name, of an account with these keys.
    pub fn new(account: &str, client: &str, keys: &Credentials, secret: &[u8; 32]) -> Self {
        let key = [&secret[..], &keys.fingerprint()].concat();
        Self {
            name: format!("{account} {client}"),
            key,
            device_password: None,
        }
    }

    /// Makes the tokens depend on a device password. A node that does not know device passwords
    /// then refuses them.
    pub(super) fn bind_to_device_password(&mut self, id: &str) {
        self.key.extend(id.as_bytes());
        self.device_password = Some(id.to_owned());
    }
}

impl Token {
    fn new(nonce: String, mechanism: Mechanism, now: Timestamp, days: u64) -> Self {
        let expires = now.after(Duration::from_secs(days * 24 * 60 * 60));
        Self {
            nonce,
            mechanism: mechanism.name().to_owned(),
            issued: now,
            expires,
        }
    }

    /// The token as the client has it.
    fn derive(&self, owner: &TokenOwner) -> String {
        let Self {
            nonce,
            mechanism,
            expires,
            ..
        } = self;
        let what = format!("token {} {nonce} {mechanism} {}", owner.name, expires.0);
        URL_SAFE_NO_PAD.encode(Hash::Sha256.hmac(&owner.key, what.as_bytes()))
    }
}

impl ClientTokens {
    /// Checks the message that a client sends instead of a password:
    /// `HMAC(token, "Initiator" + binding)`. Returns the proof of the server.
    ///
    /// # Errors
    /// `not-authorized` if no token of the client matches, `credentials-expired` if the
    /// matching token is too old.
    pub(super) fn check(
        &mut self,
        proof: &[u8],
        mechanism: Mechanism,
        binding: &[u8],
        owner: &TokenOwner,
        now: Timestamp,
    ) -> Result<Vec<u8>, Refusal> {
        let sign = |token: &str, who: &str| {
            Hash::Sha256.hmac(token.as_bytes(), &[who.as_bytes(), binding].concat())
        };
        let fits = |token: &Option<Token>| {
            let token = token
                .as_ref()
                .filter(|token| token.mechanism == mechanism.name())?;
            let secret = token.derive(owner);
            bool::from(sign(&secret, "Initiator").ct_eq(proof)).then_some((secret, token.expires))
        };
        let is_new = fits(&self.new);
        let used = is_new.clone().or_else(|| fits(&self.current));
        let why = "the token is wrong, or a new password or a newer token has replaced it";
        let (secret, expires) = used.ok_or_else(|| Failure::NotAuthorized.because(why))?;
        if expires <= now {
            return Err(Failure::CredentialsExpired.because("the token has expired"));
        }
        if is_new.is_some() {
            self.current = self.new.take();
        }
        Ok(sign(&secret, "Responder"))
    }

    /// The new tokens of a client that has logged in, if they change. `used` are its former tokens
    /// if it used one. Also returns the new token and its expiry, if the client gets one.
    pub fn after_login(
        used: Option<(Self, Self)>,
        token_request: TokenRequest,
        owner: &TokenOwner,
        nonce: String,
        now: Timestamp,
        days: u64,
    ) -> (Option<Option<Self>>, Option<(String, Timestamp)>) {
        let (before, mut after) = used.clone().unwrap_or_default();
        if token_request.invalidate {
            after = Self::default();
        }
        let is_old = |token: &&Token| now.since(token.issued) >= ROTATION_TIME;
        let rotated = after
            .current
            .as_ref()
            .filter(is_old)
            .and_then(|old| Mechanism::token(&old.mechanism));
        let Some(mechanism) = token_request.request.or(rotated).filter(|_| days > 0) else {
            let is_same = before == after;
            let left = (after.current.is_some() || after.new.is_some()).then_some(after);
            return ((!is_same).then_some(left), None);
        };
        let token = Token::new(nonce, mechanism, now, days);
        let given = (token.derive(owner), token.expires);
        let name =
            |name: Option<String>| name.map(|name| name.chars().take(NAME_CHARS_MAX).collect());
        after.new = Some(token);
        after.device_password.clone_from(&owner.device_password);
        (after.software, after.device) = (name(token_request.software), name(token_request.device));
        if after.since == Timestamp(0) {
            after.since = now;
        }
        (Some(Some(after)), Some(given))
    }

    /// When the last token expires.
    pub fn expires(&self) -> Timestamp {
        let tokens = [&self.current, &self.new];
        tokens
            .into_iter()
            .flatten()
            .map(|token| token.expires)
            .max()
            .unwrap_or_default()
    }

    /// When the client got its last token.
    pub fn renewed(&self) -> Timestamp {
        let tokens = [&self.current, &self.new];
        tokens
            .into_iter()
            .flatten()
            .map(|token| token.issued)
            .max()
            .unwrap_or_default()
    }
}

/// The clients that lose their tokens when `client` gets one: those whose tokens have expired, and
/// the oldest above the limit.
pub fn outdated(stored: &[(String, ClientTokens)], client: &str, now: Timestamp) -> Vec<String> {
    let others = stored.iter().filter(|(name, _)| name != client);
    let mut all: Vec<_> = others
        .map(|(name, tokens)| (tokens.expires(), name.clone()))
        .collect();
    all.sort();
    let too_many = (all.len() + 1).saturating_sub(CLIENTS_MAX);
    let is_outdated =
        |(at, (expires, _)): &(usize, (Timestamp, String))| *at < too_many || *expires <= now;
    all.into_iter()
        .enumerate()
        .filter(is_outdated)
        .map(|(_, (_, name))| name)
        .collect()
}

/// The writes that store the tokens of a client. `stored` are the tokens of all clients.
pub fn writes(
    account: &str,
    client: String,
    tokens: Option<ClientTokens>,
    stored: &[(String, ClientTokens)],
    now: Timestamp,
) -> Vec<Write> {
    let Some(tokens) = tokens else {
        return vec![TOKENS.remove(account, &client)];
    };
    // The client may have ended its token at another node while this login was in progress.
    let is_known = stored.iter().any(|(name, _)| *name == client);
    if tokens.current.is_some() && !is_known {
        return vec![];
    }
    let gone = outdated(stored, &client, now).into_iter();
    gone.map(|gone| TOKENS.remove(account, &gone))
        .chain([TOKENS.set(account, &client, &tokens)])
        .collect()
}

/// The writes that record the tokens which a client gives up. `stored` are the valid tokens of all
/// clients, and `given_up` the earlier records.
pub fn give_up(
    account: &str,
    client: &str,
    stored: &[(String, ClientTokens)],
    given_up: &[(String, ClientTokens)],
    now: Timestamp,
) -> Vec<Write> {
    let Some((_, tokens)) = stored.iter().find(|(name, _)| name == client) else {
        return vec![];
    };
    let anonymous = ClientTokens {
        software: None,
        device: None,
        ..tokens.clone()
    };

    let gone = outdated(given_up, client, now).into_iter();
    gone.map(|gone| GIVEN_UP_TOKENS.remove(account, &gone))
        .chain([GIVEN_UP_TOKENS.set(account, client, &anonymous)])
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 24 * 60 * 60 * 1_000;

    fn owner(password: &str) -> TokenOwner {
        let keys = Credentials::derive(password, [5; 32], 16).unwrap();
        TokenOwner::new("juliet@capulet.lit", "phone", &keys, &[3; 32])
    }

    fn mechanism() -> Mechanism {
        Mechanism::token("HT-SHA-256-NONE").unwrap()
    }

    fn sign(token: &str, who: &str) -> Vec<u8> {
        Hash::Sha256.hmac(token.as_bytes(), who.as_bytes())
    }

    fn first(owner: &TokenOwner) -> (ClientTokens, String) {
        let token_request = TokenRequest {
            request: Some(mechanism()),
            ..TokenRequest::default()
        };
        let (stored, given) =
            ClientTokens::after_login(None, token_request, owner, "1".into(), Timestamp(DAY), 30);
        (stored.unwrap().unwrap(), given.unwrap().0)
    }

    fn check(
        tokens: &mut ClientTokens,
        token: &str,
        owner: &TokenOwner,
        now: u64,
    ) -> Result<Vec<u8>, Failure> {
        let proof = sign(token, "Initiator");
        let checked = tokens.check(&proof, mechanism(), b"", owner, Timestamp(now));
        checked.map_err(|refusal| refusal.failure)
    }

    #[test]
    fn a_token_is_good_until_it_expires_or_the_password_changes() {
        let owner = owner("r0m30");
        let (tokens, token) = first(&owner);
        assert!(!serde_json::to_string(&tokens).unwrap().contains(&token));
        assert_eq!(
            check(&mut tokens.clone(), &token, &owner, 2 * DAY),
            Ok(sign(&token, "Responder"))
        );
        assert_eq!(
            check(&mut tokens.clone(), "other", &owner, 2 * DAY),
            Err(Failure::NotAuthorized)
        );
        assert_eq!(
            check(&mut tokens.clone(), &token, &owner, 31 * DAY),
            Err(Failure::CredentialsExpired)
        );
        assert_eq!(
            check(&mut tokens.clone(), &token, &self::owner("paris"), 2 * DAY),
            Err(Failure::NotAuthorized)
        );
        let bound = Mechanism::token("HT-SHA-256-EXPR").unwrap();
        let proof = sign(&token, "Initiator");
        assert!(
            tokens
                .clone()
                .check(&proof, bound, b"", &owner, Timestamp(DAY))
                .is_err()
        );
    }

    #[test]
    fn an_old_token_is_replaced_and_good_until_the_new_one_is_used() {
        let owner = owner("r0m30");
        let (mut tokens, old) = first(&owner);
        let logs_in = |tokens: &mut ClientTokens, token: &str, now: u64| {
            let before = tokens.clone();
            check(tokens, token, &owner, now).unwrap();
            let used = Some((before, tokens.clone()));
            let token_request = TokenRequest::default();
            let (stored, given) = ClientTokens::after_login(
                used,
                token_request,
                &owner,
                now.to_string(),
                Timestamp(now),
                30,
            );
            for stored in stored.into_iter().flatten() {
                *tokens = stored;
            }
            given.map(|(token, _)| token)
        };
        assert_eq!(logs_in(&mut tokens, &old, DAY + 1), None);
        let new = logs_in(&mut tokens, &old, 3 * DAY).expect("another token");
        // The client did not receive the new token.
        let newer = logs_in(&mut tokens, &old, 3 * DAY + 1).expect("another token");
        assert_ne!(newer, new);
        assert_eq!(logs_in(&mut tokens, &newer, 3 * DAY + 2), None);
        assert_eq!(
            check(&mut tokens, &old, &owner, 3 * DAY + 3),
            Err(Failure::NotAuthorized)
        );
    }

    #[test]
    fn a_client_ends_its_token() {
        let owner = owner("r0m30");
        let (before, token) = first(&owner);
        let mut after = before.clone();
        check(&mut after, &token, &owner, DAY).unwrap();
        let token_request = TokenRequest {
            invalidate: true,
            ..TokenRequest::default()
        };
        let outcome = ClientTokens::after_login(
            Some((before, after)),
            token_request,
            &owner,
            "2".into(),
            Timestamp(9 * DAY),
            30,
        );
        assert_eq!(outcome, (Some(None), None));
    }

    #[test]
    fn a_slow_log_in_does_not_bring_an_ended_token_back() {
        let owner = owner("r0m30");
        let (new, token) = first(&owner);
        let mut used = new.clone();
        check(&mut used, &token, &owner, DAY).unwrap();
        let writes = |tokens: &ClientTokens, stored: &[(String, ClientTokens)]| {
            writes(
                "juliet@capulet.lit",
                "phone".into(),
                Some(tokens.clone()),
                stored,
                Timestamp(DAY),
            )
            .len()
        };
        let stored = [("phone".to_owned(), new.clone())];
        assert_eq!(
            (
                writes(&new, &[]),
                writes(&used, &stored),
                writes(&used, &[])
            ),
            (1, 1, 0)
        );
    }

    #[test]
    fn few_clients_have_tokens() {
        let tokens = |expires: u64| {
            let token = Token::new("1".into(), mechanism(), Timestamp(expires), 0);
            ClientTokens {
                new: Some(token),
                ..ClientTokens::default()
            }
        };
        let stored: Vec<_> = (0..40).map(|n| (format!("c{n}"), tokens(n))).collect();
        let gone = outdated(&stored, "c39", Timestamp(2));
        assert_eq!(gone, ["c0", "c1", "c2", "c3", "c4", "c5", "c6", "c7"]);
        assert_eq!(outdated(&stored[..4], "new", Timestamp(1)), ["c0", "c1"]);
    }
}
