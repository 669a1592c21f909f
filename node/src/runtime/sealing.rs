//! Encrypts private keys and other secrets before they are written to the store.

use muster_proto::store::StoreError;
use openssl::symm::{Cipher, decrypt_aead, encrypt_aead};

const NONCE_BYTES: usize = 12;
const TAG_BYTES: usize = 16;

/// A key that is derived from the secret of the server.
pub(crate) struct SealingKey(pub(crate) [u8; 32]);

impl SealingKey {
    /// AES-256-GCM: the nonce, the tag, and the ciphertext. Only the same `label` decrypts the result.
    pub(crate) fn encrypt(&self, label: &str, clear: &[u8]) -> Result<Vec<u8>, StoreError> {
        let (nonce, mut tag) = (rand::random::<[u8; NONCE_BYTES]>(), [0; TAG_BYTES]);
        encrypt_aead(Cipher::aes_256_gcm(), &self.0, Some(&nonce), label.as_bytes(), clear, &mut tag)
            .map(|ciphertext| [&nonce[..], &tag, &ciphertext].concat())
            .map_err(|error| StoreError::Failed(error.to_string()))
    }

    /// Reads the result of [`SealingKey::encrypt`]. `None`: the key or the label differs, or the data is damaged.
    pub(crate) fn decrypt(&self, label: &str, encrypted: &[u8]) -> Option<Vec<u8>> {
        let (nonce, rest) = encrypted.split_at_checked(NONCE_BYTES)?;
        let (tag, ciphertext) = rest.split_at_checked(TAG_BYTES)?;
        decrypt_aead(Cipher::aes_256_gcm(), &self.0, Some(nonce), label.as_bytes(), ciphertext, tag).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_secret_and_label_decrypt_a_record() {
        let key = |byte| SealingKey([byte; 32]);
        let encrypted = key(1).encrypt("a.example", b"private").unwrap();
        assert!(!encrypted.windows(7).any(|part| part == b"private"));
        assert_eq!(key(1).decrypt("a.example", &encrypted).unwrap(), b"private");
        assert_eq!(key(2).decrypt("a.example", &encrypted), None);
        assert_eq!(key(1).decrypt("b.example", &encrypted), None);
        assert_eq!(key(1).decrypt("a.example", &encrypted[..20]), None);
    }
}
