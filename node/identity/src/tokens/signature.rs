//! The cryptography of `jsonwebtoken`, by OpenSSL (RFC 7518 §3, RFC 8037 §3.1). It only verifies.
//!
//! A `DecodingKey` holds a shared secret, or a public key as DER (`SubjectPublicKeyInfo`).

use jsonwebtoken::crypto::{CryptoProvider, JwtVerifier, KeyUtils};
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::signature::{self, Verifier};
use jsonwebtoken::{Algorithm, AlgorithmFamily};
use openssl::bn::BigNum;
use openssl::ecdsa::EcdsaSig;
use openssl::error::ErrorStack;
use openssl::hash::MessageDigest;
use openssl::pkey::PKey;
use openssl::rsa::Padding;
use openssl::sign::{self, RsaPssSaltlen, Signer};

static OPENSSL: CryptoProvider = CryptoProvider {
    signer_factory: |_, _| Err(ErrorKind::UnsupportedAlgorithm.into()),
    verifier_factory: |algorithm, key| {
        if algorithm.family() == key.family() {
            Ok(Box::new(Check {
                algorithm: *algorithm,
                key: key.try_get_as_bytes()?.to_vec(),
            }))
        } else {
            Err(ErrorKind::InvalidAlgorithm.into())
        }
    },
    key_utils: KeyUtils::new_unimplemented(),
};

/// Makes `jsonwebtoken` use OpenSSL. Further calls have no effect.
pub(super) fn install() {
    _ = OPENSSL.install_default();
}

struct Check {
    algorithm: Algorithm,
    key: Vec<u8>,
}

impl Check {
    fn is_valid(&self, message: &[u8], signature: &[u8]) -> Result<bool, ErrorStack> {
        use Algorithm::{ES384, HS384, HS512, PS256, PS384, PS512, RS384, RS512};
        let digest = match self.algorithm {
            HS384 | RS384 | PS384 | ES384 => MessageDigest::sha384(),
            HS512 | RS512 | PS512 => MessageDigest::sha512(),
            _ => MessageDigest::sha256(),
        };
        let public_key = || PKey::public_key_from_der(&self.key);
        match self.algorithm.family() {
            AlgorithmFamily::Hmac => {
                let key = PKey::hmac(&self.key)?;
                let expected = Signer::new(digest, &key)?.sign_oneshot_to_vec(message)?;
                Ok(expected.len() == signature.len() && openssl::memcmp::eq(&expected, signature))
            }
            AlgorithmFamily::Rsa => {
                let key = public_key()?;
                let mut verifier = sign::Verifier::new(digest, &key)?;
                if matches!(self.algorithm, PS256 | PS384 | PS512) {
                    verifier.set_rsa_padding(Padding::PKCS1_PSS)?;
                    verifier.set_rsa_pss_saltlen(RsaPssSaltlen::DIGEST_LENGTH)?;
                }
                verifier.verify_oneshot(signature, message)
            }
            AlgorithmFamily::Ec if signature.len() != 2 * digest.size() => Ok(false),
            AlgorithmFamily::Ec => {
                let (r, s) = signature.split_at(digest.size());
                let der = EcdsaSig::from_private_components(
                    BigNum::from_slice(r)?,
                    BigNum::from_slice(s)?,
                )?;
                let key = public_key()?;
                sign::Verifier::new(digest, &key)?.verify_oneshot(&der.to_der()?, message)
            }
            AlgorithmFamily::Ed => {
                let key = public_key()?;
                sign::Verifier::new_without_digest(&key)?.verify_oneshot(signature, message)
            }
        }
    }
}

impl Verifier<Vec<u8>> for Check {
    fn verify(&self, message: &[u8], signature: &Vec<u8>) -> Result<(), signature::Error> {
        matches!(self.is_valid(message, signature), Ok(true))
            .then_some(())
            .ok_or_else(signature::Error::new)
    }
}

impl JwtVerifier for Check {
    fn algorithm(&self) -> Algorithm {
        self.algorithm
    }
}
