//! Keys that an account lacks because it was imported, or is older than their hash (XEP-0480).
//!
//! A user who logs in with the password completes them. The server derives the keys itself if the
//! client sent the password (PLAIN). After SCRAM it gives the client the task to derive them.

use serde_json::{Map, Value};
use subtle::ConstantTimeEq;

use super::credentials::{Credentials, Keys};
use super::failure::Failure;
use crate::base::hash::Hash;

/// The hash of the client's task.
const HASH: Hash = Hash::Sha512;
/// The name of the client's task: see XEP-0480 §2.1.
pub const TASK: &str = "UPGR-SCRAM-SHA-512";

/// Parameters for keys that an account lacks.
#[derive(Clone, Debug)]
pub struct Upgrade {
    /// The salt.
    pub salt: Vec<u8>,
    /// The number of PBKDF2 iterations.
    pub iterations: u32,
    /// The hashes without keys.
    missing: Vec<Hash>,
    /// The fingerprint of the password.
    fingerprint: Vec<u8>,
}

/// Derived keys that an account lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewKeys {
    keys: Vec<(Hash, Keys)>,
    fingerprint: Vec<u8>,
}

impl Upgrade {
    /// The upgrade of these credentials; `None` if they lack nothing. `nonce` is fresh.
    pub(super) fn of(found: &Credentials, nonce: &str, iterations: u32) -> Option<Self> {
        let missing: Vec<_> = Hash::ALL
            .into_iter()
            .filter(|hash| found.keys(*hash).is_none())
            .collect();
        // Device passwords have keys for all hashes, and need the same salt as the main password.
        let (salt, iterations) = match found.challenge_keys(*missing.first()?) {
            Some(keys) => (keys.salt.clone(), keys.iterations),
            None => (
                Hash::Sha256.digest(nonce.as_bytes())[..16].to_vec(),
                iterations,
            ),
        };
        Some(Self {
            salt,
            iterations,
            missing,
            fingerprint: found.fingerprint(),
        })
    }

    /// Whether the account lacks the keys that [`TASK`] derives.
    pub(super) fn has_task(&self) -> bool {
        self.missing.contains(&HASH)
    }

    /// Derives the keys from a prepared password. Takes milliseconds.
    pub(super) fn derive(self, password: &[u8]) -> NewKeys {
        let derive = |hash: &Hash| {
            (
                *hash,
                Keys::derive(*hash, password, &self.salt, self.iterations),
            )
        };
        let keys = self.missing.iter().map(derive).collect();
        NewKeys {
            keys,
            fingerprint: self.fingerprint,
        }
    }

    /// Takes the `SaltedPassword` (RFC 5802 §3) that the client has derived.
    ///
    /// # Errors
    /// `malformed-request` if it has another length than the hash.
    pub fn finish(self, salted: &[u8]) -> Result<NewKeys, Failure> {
        if salted.len() != HASH.digest(b"").len() {
            return Err(Failure::MalformedRequest);
        }
        let keys = vec![(
            HASH,
            Keys::of_salted(HASH, salted, &self.salt, self.iterations),
        )];
        Ok(NewKeys {
            keys,
            fingerprint: self.fingerprint,
        })
    }
}

impl NewKeys {
    /// Adds the keys to stored credentials, as JSON. `None` if the password has changed since the
    /// login, or if the credentials cannot be read.
    pub fn add_to(&self, stored: &[u8]) -> Option<Vec<u8>> {
        let found: Credentials = serde_json::from_slice(stored).ok()?;
        if !bool::from(found.fingerprint().ct_eq(&self.fingerprint)) {
            return None;
        }
        let mut all: Map<String, Value> = serde_json::from_slice(stored).ok()?;
        all.insert(
            "original".to_owned(),
            serde_json::to_value(found.primary()?.0).ok()?,
        );
        for (hash, keys) in &self.keys {
            all.insert(
                serde_json::to_value(hash).ok()?.as_str()?.to_owned(),
                serde_json::to_value(keys).ok()?,
            );
        }
        serde_json::to_vec(&all).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn old(password: &str) -> Credentials {
        Credentials {
            sha512: None,
            ..Credentials::derive(password, [5; 32], 16).unwrap()
        }
    }

    #[test]
    fn any_single_set_of_keys_checks_the_password_and_is_completed() {
        let Credentials {
            sha1,
            sha256,
            sha512,
            ..
        } = Credentials::derive("r0m30", [5; 32], 16).unwrap();
        let none = Credentials::default;
        for imported in [
            Credentials { sha1, ..none() },
            Credentials { sha256, ..none() },
            Credentials { sha512, ..none() },
        ] {
            assert!(crate::sasl::is_password("r0m30", Some(&imported), 16));
            assert!(!crate::sasl::is_password("paris", Some(&imported), 16));
            let new = Upgrade::of(&imported, "nonce", 16)
                .unwrap()
                .derive(b"r0m30");
            let stored = new.add_to(&serde_json::to_vec(&imported).unwrap()).unwrap();
            let completed: Credentials = serde_json::from_slice(&stored).unwrap();
            assert!(Upgrade::of(&completed, "nonce", 16).is_none());
            assert_eq!(
                completed.fingerprint(),
                imported.fingerprint(),
                "tokens stay valid"
            );
        }
    }

    #[test]
    fn keys_are_added_unless_the_password_has_changed() {
        let credentials = old("r0m30");
        let upgrade = Upgrade::of(&credentials, "nonce", 16).unwrap();
        let salted = HASH.pbkdf2(b"r0m30", &upgrade.salt, 16);
        assert_eq!(
            upgrade.clone().finish(&salted[1..]),
            Err(Failure::MalformedRequest)
        );
        let new = upgrade.clone().finish(&salted).unwrap();
        assert_eq!(new, upgrade.derive(b"r0m30"));

        let mut stored = serde_json::to_value(&credentials).unwrap();
        stored["generation"] = 7.into();
        let after = new.add_to(stored.to_string().as_bytes()).unwrap();
        let read: Credentials = serde_json::from_slice(&after).unwrap();
        assert_eq!(read.sha512, Some(new.keys[0].1.clone()));
        assert_eq!(
            serde_json::from_slice::<Value>(&after).unwrap()["generation"],
            7
        );
        assert!(Upgrade::of(&read, "nonce", 16).is_none());

        let changed = serde_json::to_vec(&old("paris")).unwrap();
        assert_eq!(new.add_to(&changed), None);
    }
}
