//! Verifiers let a client resume its session (XEP-0198 §5) while the source of its
//! account is unavailable.
//!
//! A login that a source has confirmed leaves a *verifier*, a check value for the password, with
//! its session. A login that matches the verifier may only resume.

use std::fmt;

use base64::{Engine, engine::general_purpose::STANDARD};
use jid::BareJid;
use serde::{Deserialize, Serialize};

use super::{Hash, Keys};

/// The data that checks the password of one session again.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verifier {
    /// For PLAIN: a keyed hash of the account and the password, in Base64.
    Password(String),
    /// For SCRAM: the keys that the source has given for the login.
    Scram(Hash, Keys),
}

impl Verifier {
    /// The verifier of a password. The address is the salt, and the cluster's secret is the key.
    pub fn of_password(account: &BareJid, password: &str, secret: &[u8; 32]) -> Self {
        let text = format!("verifier\0{account}\0{password}");
        Self::Password(STANDARD.encode(Hash::Sha256.hmac(secret, text.as_bytes())))
    }
}

impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Verifier").finish_non_exhaustive()
    }
}

/// The verifier that a login needs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WantedVerifier {
    /// This [`Verifier::Password`].
    Password(Verifier),
    /// SCRAM keys of this hash.
    Scram(Hash),
}

/// A search for a verifier among the sessions of an account.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VerifierQuery {
    /// The verifier.
    pub wanted: WantedVerifier,
    /// The resumption id, if the client has sent it with the login (XEP-0198 §9.2). Only that
    /// session counts then.
    pub session: Option<String>,
}

/// The result of a [`VerifierQuery`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VerifierAnswer {
    /// The verifier of the named session, or of a session without a connection.
    Found(Verifier),
    /// Only sessions with a connection have the verifier.
    Connected,
    /// The password was compared with verifiers, and matches none.
    Mismatch,
    /// No session has a verifier for the mechanism.
    Absent,
}

impl VerifierAnswer {
    /// Whether the login tests a password, so that its failure counts against the rate limits.
    pub fn tests_password(&self) -> bool {
        matches!(self, Self::Found(_) | Self::Mismatch)
    }
}
