//! The stored form of a password: SCRAM keys (RFC 5802 §3), one set for each hash.

use std::fmt;

use base64::{Engine, engine::general_purpose::STANDARD};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use subtle::ConstantTimeEq;

use super::External;
use super::device_passwords::DevicePassword;
use super::upgrade::{NewKeys, Upgrade};
use crate::base::hash::Hash;
use crate::model::suspension::SuspensionReason;

/// The default number of PBKDF2 iterations for new passwords. A derivation takes some milliseconds
/// of CPU time: on the server for PLAIN, on the client for SCRAM.
pub const ITERATIONS: u32 = 10_000;
/// The minimum number of iterations (RFC 7677 §4).
pub const ITERATIONS_MIN: u32 = 4_096;
/// The maximum number of PBKDF2 iterations. Each login with PLAIN runs them on the server.
pub const ITERATIONS_MAX: u32 = 1_000_000;

/// Why a password cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PasswordError {
    /// The password contains control characters or other characters that are not text.
    #[error("it contains prohibited characters")]
    Prohibited,
    /// The password is empty.
    #[error("it is empty")]
    Empty,
}

/// Prepares a password for hashing. SCRAM clients prepare theirs with SASLprep (RFC 4013), so the
/// server must do the same. SASLprep only knows Unicode 3.2. Passwords that it refuses, for example
/// with emoji, are prepared as OpaqueString (RFC 8265 §4.2).
///
/// # Errors
/// The password contains prohibited characters, or is empty after the preparation.
pub fn prepare(password: &str) -> Result<String, PasswordError> {
    let prepared = match stringprep::saslprep(password) {
        Ok(prepared) => prepared,
        Err(_) => jid::opaque(password).map_err(|_| PasswordError::Prohibited)?,
    };
    if prepared.is_empty() {
        Err(PasswordError::Empty)
    } else {
        Ok(prepared.into_owned())
    }
}

/// The stored form of a password. An account can have any subset of the keys, or none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Credentials {
    /// For SCRAM-SHA-1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sha1: Option<Keys>,
    /// For SCRAM-SHA-256.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sha256: Option<Keys>,
    /// For SCRAM-SHA-512. Imported passwords can lack these keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sha512: Option<Keys>,
    /// The hash of the keys that the password had before a login added others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub original: Option<Hash>,
    /// Distinguishes the account from removed accounts of the same name. `None`: there were none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generation: Option<u64>,
    /// An administrator or the source of the account has disabled it, so no client can log in.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub disabled: bool,
    /// Why an administrator has disabled the account.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<SuspensionReason>,
    /// The device passwords, oldest first. A new main password and the revocation of all
    /// access remove them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub devices: Vec<DevicePassword>,
    /// The subject of the first token, unless it is the id in `external`. Only an
    /// administrator's link replaces it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    /// The system that manages the account. `None`: the account is local.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub external: Option<External>,
}

/// The keys of one SCRAM mechanism (RFC 5802 §3).
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keys {
    /// The salt.
    #[serde(with = "base64_text")]
    pub salt: Vec<u8>,
    /// The number of PBKDF2 iterations.
    pub iterations: u32,
    /// The key that verifies the proof of a client.
    #[serde(with = "base64_text")]
    pub stored_key: Vec<u8>,
    /// The key for the proof of the server.
    #[serde(with = "base64_text")]
    pub server_key: Vec<u8>,
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keys")
            .field("iterations", &self.iterations)
            .finish_non_exhaustive()
    }
}

impl Credentials {
    /// Derives the keys of a password, which is slow on purpose. The salts come from `random`,
    /// which must come from a cryptographic generator.
    ///
    /// # Errors
    /// The password contains prohibited characters or is empty.
    pub fn derive(
        password: &str,
        random: [u8; 32],
        iterations: u32,
    ) -> Result<Self, PasswordError> {
        let password = prepare(password)?;
        let (first, second) = random.split_at(16);
        let third = Hash::Sha256.digest(&random);
        Ok(Self {
            sha1: Some(Keys::derive(
                Hash::Sha1,
                password.as_bytes(),
                first,
                iterations,
            )),
            sha256: Some(Keys::derive(
                Hash::Sha256,
                password.as_bytes(),
                second,
                iterations,
            )),
            sha512: Some(Keys::derive(
                Hash::Sha512,
                password.as_bytes(),
                &third[..16],
                iterations,
            )),
            ..Self::default()
        })
    }

    /// The keys against which a password is checked. Added keys do not change the choice.
    pub(super) fn primary(&self) -> Option<(Hash, Keys)> {
        self.original
            .into_iter()
            .chain(Hash::ALL)
            .find_map(|hash| Some((hash, self.keys(hash)?.clone())))
    }

    /// A secret value that changes with the password, and only then. An account of a source has no
    /// keys. Its value is not secret, and changes with the user, the time of the last password
    /// change and the generation.
    pub fn fingerprint(&self) -> Vec<u8> {
        match &self.external {
            Some(external) if external.id.is_empty() => vec![],
            Some(External {
                id,
                password_changed,
                ..
            }) => format!("{id} {password_changed} {}", self.generation.unwrap_or(0)).into_bytes(),
            None => self
                .primary()
                .map(|(_, keys)| keys.stored_key)
                .unwrap_or_default(),
        }
    }

    /// Why the account has no access, as a text for its authenticated user. `None`: the
    /// account is enabled.
    pub fn explanation(&self) -> Option<String> {
        self.disabled.then(|| match &self.reason {
            Some(reason) => format!("This account is disabled. Reason: {reason}"),
            None if self.awaits_confirmation() => {
                "This account is paused. To continue, log in once with single sign-on, in the web chat or on the account page.".to_owned()
            }
            None => "This account is disabled. Please contact its administrator.".to_owned(),
        })
    }

    /// Whether the account has the keys of any hash.
    pub fn has_keys(&self) -> bool {
        Hash::ALL.into_iter().any(|hash| self.keys(hash).is_some())
    }

    /// The keys for this hash, if the account has them.
    pub fn keys(&self, hash: Hash) -> Option<&Keys> {
        match hash {
            Hash::Sha1 => self.sha1.as_ref(),
            Hash::Sha256 => self.sha256.as_ref(),
            Hash::Sha512 => self.sha512.as_ref(),
        }
    }
}

impl Keys {
    /// Derives keys from a prepared password.
    pub(crate) fn derive(hash: Hash, password: &[u8], salt: &[u8], iterations: u32) -> Self {
        // Another site can have chosen the stored number. No password matches keys
        // above the maximum.
        Self::of_salted(
            hash,
            &hash.pbkdf2(password, salt, iterations.min(ITERATIONS_MAX)),
            salt,
            iterations,
        )
    }

    /// Keys that match no password. They are the same for each call with this owner.
    pub(super) fn fake(hash: Hash, owner: &str, secret: &[u8; 32], iterations: u32) -> Self {
        let len = hash.digest(b"").len();
        let source = if len > 32 { hash } else { Hash::Sha256 };
        let derive =
            |what: &str| source.hmac(secret, format!("{what} {hash:?} {owner}").as_bytes());
        let key = |what: &str| derive(what)[..len].to_vec();
        let salt = derive("salt")[..16].to_vec();
        Self {
            salt,
            iterations,
            stored_key: key("stored key"),
            server_key: key("server key"),
        }
    }

    /// Derives keys from a `SaltedPassword`.
    pub(super) fn of_salted(hash: Hash, salted: &[u8], salt: &[u8], iterations: u32) -> Self {
        let stored_key = hash.digest(&hash.hmac(salted, b"Client Key"));
        let server_key = hash.hmac(salted, b"Server Key");
        Self {
            salt: salt.to_vec(),
            iterations,
            stored_key,
            server_key,
        }
    }
}

/// A password that will be compared with stored keys, for login with PLAIN. The comparison is slow
/// and belongs on a thread for slow work.
pub struct Derivation {
    password: String,
    hash: Hash,
    salt: Vec<u8>,
    iterations: u32,
    expected: Vec<u8>,
    account_exists: bool,
    upgrade: Option<Upgrade>,
}

impl fmt::Debug for Derivation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Derivation").finish_non_exhaustive()
    }
}

/// Whether this is the password of the account with these credentials. A wrong one costs at least
/// `iterations`, so the time does not tell an unknown account from one with weaker imported keys.
pub fn is_password(password: &str, stored: Option<&Credentials>, iterations: u32) -> bool {
    let Ok(password) = prepare(password) else {
        return false;
    };
    let nothing = || Keys {
        salt: vec![0; 16],
        iterations,
        stored_key: vec![0; 32],
        server_key: vec![],
    };
    let keys = stored.and_then(Credentials::primary);
    let known = keys.is_some();
    let (hash, keys) = keys.unwrap_or_else(|| (Hash::Sha256, nothing()));
    let missing = iterations.saturating_sub(keys.iterations);

    let derived = Derivation::new(password, hash, keys, known, None).run();
    if !derived.is_correct && missing > 0 {
        std::hint::black_box(Keys::derive(Hash::Sha256, b"padding", &[0; 16], missing));
    }
    derived.is_correct
}

/// A password that the provider of the account has to check.
pub struct PasswordCheck {
    /// The account. It may not exist.
    pub account: jid::BareJid,
    /// The password as the client has sent it, without preparation.
    pub password: String,
}

impl fmt::Debug for PasswordCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PasswordCheck")
            .field("account", &self.account)
            .finish_non_exhaustive()
    }
}

/// The result of a [`Derivation`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Derived {
    /// Whether the password was correct.
    pub(super) is_correct: bool,
    /// The keys that the account lacks, if the password was correct.
    pub(super) new_keys: Option<NewKeys>,
}

impl Derivation {
    /// Compares a prepared `password` with stored keys. If `account_exists` is false, the
    /// comparison takes as long and fails. `upgrade` are keys to derive from a correct password.
    pub(super) fn new(
        password: String,
        hash: Hash,
        keys: Keys,
        account_exists: bool,
        upgrade: Option<Upgrade>,
    ) -> Self {
        let Keys {
            salt,
            iterations,
            stored_key: expected,
            ..
        } = keys;
        Self {
            password,
            hash,
            salt,
            iterations,
            expected,
            account_exists,
            upgrade,
        }
    }

    /// Derives the keys and compares them. Takes milliseconds.
    pub fn run(self) -> Derived {
        let keys = Keys::derive(
            self.hash,
            self.password.as_bytes(),
            &self.salt,
            self.iterations,
        );
        let is_correct = bool::from(keys.stored_key.ct_eq(&self.expected)) & self.account_exists;
        let new_keys = self
            .upgrade
            .filter(|_| is_correct)
            .map(|keys| keys.derive(self.password.as_bytes()));
        Derived {
            is_correct,
            new_keys,
        }
    }
}

/// Bytes as base64 in JSON.
mod base64_text {
    use super::{Deserialize, Deserializer, Engine, STANDARD, Serializer};

    pub(super) fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(bytes))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Vec<u8>, D::Error> {
        let text = String::deserialize(deserializer)?;
        STANDARD.decode(text).map_err(serde::de::Error::custom)
    }
}
