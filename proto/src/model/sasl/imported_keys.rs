//! The form of imported SCRAM keys, which the keys of unknown users imitate.

use crate::model::imported::KeyParameters;
use crate::model::sasl::{Hash, Keys};

/// Prosody's salts are UUIDs as text.
const UUID: &[u8] = b"xxxxxxxx-xxxx-4xxx-yxxx-xxxxxxxxxxxx";

impl KeyParameters {
    /// The parameters of these keys.
    pub fn of(keys: &Keys) -> Self {
        let is_uuid = keys.salt.len() == UUID.len() && keys.salt[8] == b'-' && keys.salt.is_ascii();
        Self {
            iterations: keys.iterations,
            salt_bytes: keys.salt.len(),
            is_uuid,
        }
    }

    /// A salt of this form, derived from a secret seed. It has at most 64 bytes.
    pub(crate) fn salt(self, seed: &[u8]) -> Vec<u8> {
        let random = Hash::Sha512.digest(seed).into_iter().take(self.salt_bytes);
        let character = |(byte, place): (u8, &u8)| match place {
            b'x' => b"0123456789abcdef"[usize::from(byte % 16)],
            b'y' => b"89ab"[usize::from(byte % 4)],
            fixed => *fixed,
        };
        if self.is_uuid {
            random.zip(UUID).map(character).collect()
        } else {
            random.collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_salt_of_an_unknown_user_has_the_form_of_imported_salts() {
        for salt in [&b"0b5f6c1e-77a2-4c58-9d0e-3f2a61b7c9d4"[..], &[7; 24]] {
            let keys = Keys {
                salt: salt.to_vec(),
                iterations: 4_096,
                stored_key: vec![],
                server_key: vec![],
            };
            let parameters = KeyParameters::of(&keys);
            assert_eq!(
                KeyParameters::of(&Keys {
                    salt: parameters.salt(b"seed"),
                    ..keys
                }),
                parameters
            );
            assert_ne!(parameters.salt(b"seed"), parameters.salt(b"other"));
        }
    }
}
