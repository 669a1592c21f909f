//! The keys that verify tokens, and the check of a JWT against them (RFC 7517, RFC 7519, RFC 8725).
//!
//! The key decides which algorithms are allowed. The header of a token only chooses among them, and
//! its URLs are ignored.

use std::fmt::Display;
use std::io;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, Header, Validation};
use muster_base::lenient::{self, Lenient};
use muster_config::SecretError;
use muster_config::accounts::{SECRET_BYTES_MIN, json_web_keys};
use muster_proto::sasl::bearer::BearerError;
use openssl::bn::BigNum;
use openssl::ec::{EcGroup, EcKey};
use openssl::nid::Nid;
use openssl::pkey::{Id, PKey, Public};
use openssl::rsa::Rsa;
use openssl::x509::X509;
use serde::Deserialize;
use serde_json::Value;

use super::claims::Claims;
use super::{invalid, signature};

/// The size of the smallest RSA key (RFC 7518 §3.3).
const RSA_BITS_MIN: u32 = 2_048;
/// The sizes of the largest modulus and exponent. They decide the cost of a verification, which
/// any client can cause.
const RSA_BITS_MAX: u32 = 8_192;
const RSA_EXPONENT_BITS_MAX: i32 = 32;
/// The number of entries of a JWK set that are examined, including unusable ones.
const ENTRIES_MAX: usize = 64;
/// The number of keys of one issuer. Further keys are not used.
const KEYS_MAX: usize = 32;
/// How far the clock of an issuer may be ahead, in seconds.
pub(super) const CLOCK_SKEW_SECONDS_MAX: u64 = 30;

/// The keys of one issuer.
pub(super) struct Keys(Vec<Key>);

struct Key {
    id: Option<String>,
    algorithms: Vec<Algorithm>,
    key: DecodingKey,
}

/// The members of a JWK that describe a public key or a shared secret (RFC 7517 §4, RFC 7518 §6).
#[derive(Default, Deserialize)]
struct Jwk {
    kty: Lenient<String>,
    kid: Lenient<String>,
    alg: Lenient<String>,
    #[serde(rename = "use")]
    purpose: Lenient<String>,
    key_ops: Lenient<Vec<Value>>,
    crv: Lenient<String>,
    x: Lenient<String>,
    y: Lenient<String>,
    n: Lenient<String>,
    e: Lenient<String>,
    k: Lenient<String>,
    /// Only a private key has it.
    d: Lenient<String>,
}

/// Why the keys of an issuer cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub(super) enum KeyError {
    #[error(transparent)]
    Secret(SecretError),
    #[error(transparent)]
    Read(io::Error),
    #[error(
        "it has no usable key for signatures (RSA with 2048 to 8192 bits, P-256, P-384, Ed25519 or a secret of 32 bytes or more)"
    )]
    NoUsableKey,
    #[error("it has a public key, which belongs in public_key_file")]
    NoSecret,
}

/// A [`KeyError`] with its file or URL.
#[derive(Debug, thiserror::Error)]
#[error("{origin} cannot be used: {cause}")]
pub(crate) struct UnusableKeys {
    origin: String,
    cause: KeyError,
}

impl KeyError {
    pub(super) fn at(self, origin: impl Display) -> UnusableKeys {
        UnusableKeys {
            origin: origin.to_string(),
            cause: self,
        }
    }
}

/// The values that a token must have. A token with an audience is refused if none is expected
/// (RFC 7519 §4.1.3).
#[derive(Clone, Copy)]
pub(super) struct Expected<'a> {
    pub(super) issuer: Option<&'a str>,
    pub(super) audience: Option<&'a str>,
}

/// The header of a JWT, which is not verified yet.
pub(super) fn header(token: &str) -> Result<Header, BearerError> {
    jsonwebtoken::decode_header(token)
        .map_err(|_| invalid("the token is no JWT with a supported algorithm"))
}

impl Keys {
    /// Reads a secret file: one shared secret on each line, or a JWK or a JWK set with a shared
    /// secret or a private key. Version 0.1.0 would take the text of a public key as a shared secret.
    pub(super) fn of_secrets(text: &str) -> Result<Self, KeyError> {
        match json_web_keys(text.as_bytes()) {
            Some(json) => {
                let is_secret = |jwk: &Jwk| jwk.k.0.is_some() || jwk.d.0.is_some();
                match Self::of_jwks(&json, is_secret) {
                    Err(_) if Self::of_json(&json).is_ok() => Err(KeyError::NoSecret),
                    keys => keys,
                }
            }
            None => Self::of(text.lines().map(str::as_bytes).filter_map(Key::of_secret)),
        }
    }

    /// Reads public keys: a JWK set, one JWK, or keys and certificates as PEM. Keys for other
    /// purposes are skipped.
    pub(super) fn of_public(text: &str) -> Result<Self, KeyError> {
        if let Ok(json) = serde_json::from_str::<Value>(text) {
            return Self::of_json(&json);
        }
        let read = |block: &str| {
            let block = format!("-----BEGIN{block}").into_bytes();
            let key = X509::from_pem(&block).and_then(|certificate| certificate.public_key());
            Key::of_public(&key.or_else(|_| PKey::public_key_from_pem(&block)).ok()?)
        };
        Self::of(text.split("-----BEGIN").skip(1).filter_map(read))
    }

    /// Reads the public keys of a JWK set or of one JWK. A published secret would let everybody
    /// sign, so it is skipped.
    pub(super) fn of_json(json: &Value) -> Result<Self, KeyError> {
        Self::of_jwks(json, |jwk| jwk.kty.as_deref() != Some("oct"))
    }

    fn of_jwks(json: &Value, is_allowed: fn(&Jwk) -> bool) -> Result<Self, KeyError> {
        let entries = json["keys"]
            .as_array()
            .map_or(std::slice::from_ref(json), Vec::as_slice);
        let jwks = entries.iter().take(ENTRIES_MAX).map(lenient::object);
        Self::of(jwks.filter(is_allowed).filter_map(|jwk| Key::of_jwk(&jwk)))
    }

    fn of(keys: impl Iterator<Item = Key>) -> Result<Self, KeyError> {
        let keys: Vec<_> = keys.take(KEYS_MAX).collect();
        if keys.is_empty() {
            Err(KeyError::NoUsableKey)
        } else {
            Ok(Self(keys))
        }
    }

    /// Whether newer keys could not change the verdict on a token.
    pub(super) fn can_decide(&self, token: &str, header: &Header, expected: Expected<'_>) -> bool {
        let is_named = header.kid.is_some() && self.0.iter().any(|key| key.id == header.kid);
        is_named
            || header.alg.family() == AlgorithmFamily::Hmac
            || self.decode(token, header, expected).is_some()
    }

    /// The claims of a token whose signature, times, issuer and audience are correct.
    pub(super) fn verify(
        &self,
        token: &str,
        header: &Header,
        expected: Expected<'_>,
    ) -> Result<Claims, BearerError> {
        let decoded = self.decode(token, header, expected);
        decoded
            .ok_or_else(|| invalid("no key of the issuer has signed the token"))?
            .map_err(|kind| match kind {
                ErrorKind::ExpiredSignature => invalid("the token has expired"),
                ErrorKind::ImmatureSignature => {
                    invalid("the token is not valid yet; compare the clocks")
                }
                ErrorKind::InvalidIssuer => invalid("the token has another issuer (iss)"),
                ErrorKind::InvalidAudience => invalid("the token is for another audience (aud)"),
                ErrorKind::MissingRequiredClaim(name) => {
                    invalid(format!("the token lacks the claim {name}"))
                }
                _ => invalid("the token is malformed"),
            })
    }

    /// `None`: no key has signed the token.
    fn decode(
        &self,
        token: &str,
        header: &Header,
        expected: Expected<'_>,
    ) -> Option<Result<Claims, ErrorKind>> {
        signature::install();
        let mut rules = Validation::new(header.alg);
        // The two values cancel out for `exp`, so the tolerance applies only to `nbf`.
        (rules.leeway, rules.reject_tokens_expiring_in_less_than) =
            (CLOCK_SKEW_SECONDS_MAX, CLOCK_SKEW_SECONDS_MAX);
        rules.validate_nbf = true;
        rules.iss = expected.issuer.map(|issuer| [issuer.to_owned()].into());
        rules.aud = expected
            .audience
            .map(|audience| [audience.to_owned()].into());
        let required = [
            expected.issuer.and(Some("iss")),
            expected.audience.and(Some("aud")),
        ];
        rules
            .required_spec_claims
            .extend(required.into_iter().flatten().map(str::to_owned));
        let fits = |key: &&Key| {
            key.algorithms.contains(&header.alg)
                && key
                    .id
                    .as_ref()
                    .zip(header.kid.as_ref())
                    .is_none_or(|(a, b)| a == b)
        };
        let decode = |key: &Key| {
            jsonwebtoken::decode(token, &key.key, &rules).map_err(|error| error.into_kind())
        };
        let mut results = self.0.iter().filter(fits).map(decode);
        Some(
            results
                .find(|result| !matches!(result, Err(ErrorKind::InvalidSignature)))?
                .map(|data| data.claims),
        )
    }
}

impl Key {
    fn of_secret(secret: &[u8]) -> Option<Self> {
        let key = DecodingKey::from_secret(secret).ok()?;
        (secret.len() >= SECRET_BYTES_MIN).then(|| Self {
            id: None,
            algorithms: AlgorithmFamily::Hmac.algorithms().to_vec(),
            key,
        })
    }

    fn of_public(key: &PKey<Public>) -> Option<Self> {
        let der = key.public_key_to_der().ok()?;
        let curve = key.ec_key().ok().and_then(|key| key.group().curve_name());
        let (key, algorithms) = match (key.id(), curve) {
            (Id::RSA, _)
                if (RSA_BITS_MIN..=RSA_BITS_MAX).contains(&key.bits())
                    && key.rsa().ok()?.e().num_bits() <= RSA_EXPONENT_BITS_MAX =>
            {
                (
                    DecodingKey::from_rsa_der(&der),
                    AlgorithmFamily::Rsa.algorithms().to_vec(),
                )
            }
            (_, Some(Nid::X9_62_PRIME256V1)) => {
                (DecodingKey::from_ec_der(&der), vec![Algorithm::ES256])
            }
            (_, Some(Nid::SECP384R1)) => (DecodingKey::from_ec_der(&der), vec![Algorithm::ES384]),
            (Id::ED25519, _) => (DecodingKey::from_ed_der(&der), vec![Algorithm::EdDSA]),
            _ => return None,
        };
        Some(Self {
            id: None,
            algorithms,
            key,
        })
    }

    fn of_jwk(jwk: &Jwk) -> Option<Self> {
        let bytes = |member: &Lenient<String>| {
            URL_SAFE_NO_PAD
                .decode(member.as_deref()?.trim_end_matches('='))
                .ok()
        };
        let number = |member: &Lenient<String>| BigNum::from_slice(&bytes(member)?).ok();
        let point = |curve| {
            let group = EcGroup::from_curve_name(curve).ok()?;
            let x = number(&jwk.x)?;
            let y = number(&jwk.y)?;
            PKey::from_ec_key(EcKey::from_public_key_affine_coordinates(&group, &x, &y).ok()?).ok()
        };
        let may_verify = jwk
            .key_ops
            .as_ref()
            .is_none_or(|all| all.iter().any(|name| name == "verify"));
        let is_for_signatures = jwk.purpose.as_deref().is_none_or(|it| it == "sig");
        let public = |key: PKey<Public>| Self::of_public(&key);
        let key = match (jwk.kty.as_deref()?, jwk.crv.as_deref()) {
            _ if !may_verify || !is_for_signatures => return None,
            ("oct", _) => Self::of_secret(&bytes(&jwk.k)?),
            ("RSA", _) => {
                let rsa = Rsa::from_public_components(number(&jwk.n)?, number(&jwk.e)?).ok()?;
                public(PKey::from_rsa(rsa).ok()?)
            }
            ("EC", Some("P-256")) => public(point(Nid::X9_62_PRIME256V1)?),
            ("EC", Some("P-384")) => public(point(Nid::SECP384R1)?),
            ("OKP", Some("Ed25519")) => {
                public(PKey::public_key_from_raw_bytes(&bytes(&jwk.x)?, Id::ED25519).ok()?)
            }
            _ => return None,
        };
        let mut key = Self {
            id: jwk.kid.0.clone(),
            ..key?
        };
        key.algorithms.retain(|own| {
            jwk.alg
                .as_deref()
                .is_none_or(|name| name.parse().ok() == Some(*own))
        });
        (!key.algorithms.is_empty()).then_some(key)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn rsa(bits: usize, exponent_bits: usize) -> Value {
        let [n, e] = [bits, exponent_bits].map(|bits| URL_SAFE_NO_PAD.encode(vec![0xff; bits / 8]));
        json!({"kty": "RSA", "n": n, "e": e})
    }

    #[test]
    fn the_number_and_the_size_of_keys_are_limited() {
        let count = |keys: Vec<Value>| {
            Keys::of_public(&json!({"keys": keys}).to_string()).map_or(0, |it| it.0.len())
        };
        assert_eq!(
            count(vec![rsa(8_192, 24), rsa(8_200, 24), rsa(3_072, 3_000)]),
            1
        );
        assert_eq!(count(vec![rsa(2_048, 24); 100]), KEYS_MAX);
        assert_eq!(
            count([vec![json!({}); ENTRIES_MAX], vec![rsa(2_048, 24)]].concat()),
            0
        );
    }

    #[test]
    fn a_json_web_key_is_a_secret_only_in_the_secret_file() {
        let secret = |bytes| json!({"kty": "oct", "k": URL_SAFE_NO_PAD.encode(vec![7; bytes])});
        let families = |keys: Result<Keys, KeyError>| {
            let all = keys.map_or(vec![], |keys| keys.0);
            Vec::from_iter(all.iter().map(|it| it.key.family()))
        };

        for text in [
            format!("{:#}", secret(32)),
            json!({"keys": [secret(32)]}).to_string(),
        ] {
            assert_eq!(families(Keys::of_secrets(&text)), [AlgorithmFamily::Hmac]);
            assert_eq!(families(Keys::of_public(&text)), []);
        }
        assert_eq!(families(Keys::of_secrets(&secret(31).to_string())), []);
        // The text of a public key must never become a shared secret.
        let mut key = rsa(2_048, 24);
        let refused = Keys::of_secrets(&key.to_string());
        assert!(matches!(refused, Err(KeyError::NoSecret)));
        key["d"] = "AQAB".into();
        let private = Keys::of_secrets(&key.to_string());
        assert_eq!(families(private), [AlgorithmFamily::Rsa]);
    }

    #[test]
    fn fuzz_key_sets() {
        let x = "A".repeat(43);
        let keys = [
            rsa(2_048, 24),
            json!({"kty": "OKP", "crv": "Ed25519", "x": x, "alg": "EdDSA", "key_ops": ["verify"]}),
            json!({"kty": "EC", "crv": "P-256", "x": x, "y": x}),
        ];
        let samples = keys.map(|key| json!({"keys": [key]}).to_string());
        muster_mutation::fuzz(&samples, 8 << 20, |_, set| {
            muster_actors::json::check(set, 2 << 20).is_ok()
                && Keys::of_public(&String::from_utf8_lossy(set)).is_ok()
        });
    }
}
