//! Reads a certificate that an administrator of a domain has uploaded, or that an
//! ACME server has sent.
//!
//! Handshakes run on the threads that serve all domains, so the key must be cheap to use. OpenSSL
//! already computes while it reads a DSA key or an encrypted key. Therefore OpenSSL gets only
//! blocks whose type and size are known.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use openssl::bn::{BigNum, BigNumRef};
use openssl::ec::EcKey;
use openssl::error::ErrorStack;
use openssl::nid::Nid;
use openssl::pkey::{Id, PKey, Private};
use openssl::rsa::{Padding, Rsa};
use openssl::x509::X509;

use super::{Certificate, Source, now};

/// The number of certificates in a chain.
const CHAIN_LEN_MAX: usize = 6;
/// The size of a chain in DER, in bytes.
const CHAIN_BYTES_MAX: usize = 16 * 1024;
/// The size of a key in DER, in bytes. The largest RSA key has about 2,400.
const KEY_BYTES_MAX: usize = 2_560;
/// The size of an RSA key. Twice the size costs about eight times as much.
const RSA_BITS_MAX: i32 = 4_096;
/// The size of the public exponent. The usual one is 65,537.
const RSA_EXPONENT_BITS_MAX: i32 = 17;
/// The clock of an authority may be ahead by so many seconds.
const CLOCK_SKEW_MAX: u64 = 300;
const CURVES: [Nid; 3] = [Nid::X9_62_PRIME256V1, Nid::SECP384R1, Nid::SECP521R1];
/// The identifiers of RSA, ECDSA and Ed25519 in DER.
const ALGORITHMS: [&[u8]; 3] = [
    b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x01",
    b"\x06\x07\x2a\x86\x48\xce\x3d\x02\x01",
    b"\x06\x03\x2b\x65\x70",
];

const UNUSABLE: &str = "the certificate and the key cannot be used together; give the PEM chain and its unencrypted private key";

impl Certificate {
    /// Reads a chain and its key from one PEM text.
    ///
    /// # Errors
    /// A limit is exceeded, or the parts do not belong together. The text is for the administrator.
    pub fn from_upload(pem: &[u8]) -> Result<Self, String> {
        let certificate = read(&String::from_utf8_lossy(pem));
        // The next TLS connection of this thread would take errors in OpenSSL's queue for its own.
        drop(ErrorStack::get());
        certificate
    }

    /// Checks a new certificate before it replaces another one. `names` are in ASCII.
    ///
    /// # Errors
    /// It has none of the names, or is not valid now. The text is for the administrator.
    pub fn check_usable(&self, names: &[&str]) -> Result<(), String> {
        if !names.iter().any(|name| self.covers(name)) {
            let wanted = names.join(" or ");
            let own = self.names.join(", ");
            return Err(format!(
                "the certificate does not name {wanted}; its names are: {}",
                own.escape_debug()
            ));
        }
        if self.not_before > now() + CLOCK_SKEW_MAX || self.seconds_left() <= 0 {
            let from = self.leaf.not_before();
            let until = self.leaf.not_after();
            return Err(format!(
                "the certificate is valid only from {from} until {until}"
            ));
        }
        Ok(())
    }
}

fn read(pem: &str) -> Result<Certificate, String> {
    let blocks: Vec<_> = pem
        .split("-----BEGIN ")
        .skip(1)
        .map(block)
        .collect::<Option<_>>()
        .ok_or(UNUSABLE)?;
    let chain = Vec::from_iter(
        blocks
            .iter()
            .filter(|(label, _)| *label == "CERTIFICATE")
            .map(|(_, der)| der),
    );
    if chain.len() > CHAIN_LEN_MAX
        || chain.iter().map(|der| der.len()).sum::<usize>() > CHAIN_BYTES_MAX
    {
        return Err(format!(
            "a chain may have {CHAIN_LEN_MAX} certificates and {CHAIN_BYTES_MAX} bytes"
        ));
    }
    let (label, der) = blocks
        .iter()
        .find(|(label, _)| label.ends_with("PRIVATE KEY"))
        .ok_or(UNUSABLE)?;
    let key = cheap_key(label, der).ok_or_else(|| {
        format!(
            "the key must be unencrypted, and be ECDSA (P-256, P-384 or P-521), Ed25519, \
             or RSA with at most {RSA_BITS_MAX} bits, two primes and the usual exponent"
        )
    })?;
    let mut chain = chain.into_iter().map(|der| X509::from_der(der).ok());
    let (leaf, intermediates) = chain
        .next()
        .flatten()
        .zip(chain.collect())
        .ok_or(UNUSABLE)?;
    Certificate::new(Source::Uploaded, leaf, intermediates, key).map_err(|_| UNUSABLE.to_owned())
}

/// The label and the bytes of a block (RFC 7468), from the text after `BEGIN`.
fn block(text: &str) -> Option<(&str, Vec<u8>)> {
    let (label, rest) = text.split_once("-----")?;
    let encoded: String = rest.split_once("-----END ")?.0.split_whitespace().collect();
    Some((label, STANDARD.decode(encoded).ok()?))
}

/// Reads a key, if it is within the limits.
fn cheap_key(label: &str, der: &[u8]) -> Option<PKey<Private>> {
    let key = match label {
        _ if der.len() > KEY_BYTES_MAX => return None,
        "RSA PRIVATE KEY" => Rsa::private_key_from_der(der)
            .and_then(PKey::from_rsa)
            .ok()?,
        "EC PRIVATE KEY" => EcKey::private_key_from_der(der)
            .and_then(PKey::from_ec_key)
            .ok()?,
        "PRIVATE KEY" if has_known_algorithm(der) => PKey::private_key_from_pkcs8(der).ok()?,
        _ => return None,
    };
    let is_cheap = match key.id() {
        Id::RSA => is_ordinary(&key.rsa().ok()?)?,
        Id::EC => CURVES.contains(&key.ec_key().ok()?.group().curve_name()?),
        other => other == Id::ED25519,
    };
    is_cheap.then_some(key)
}

/// RFC 5958 §2: a key is a sequence that begins with its version and its algorithm.
fn has_known_algorithm(der: &[u8]) -> bool {
    let ([0x30, 0..=0x7f, body @ ..] | [0x30, 0x81, _, body @ ..] | [0x30, 0x82, _, _, body @ ..]) =
        der
    else {
        return false;
    };
    matches!(body, [2, 1, _, 0x30, 0..=0x7f, rest @ ..] if ALGORITHMS.iter().any(|id| rest.starts_with(id)))
}

/// Whether an RSA key costs what its size suggests. Each of its numbers can make a signature slow.
fn is_ordinary(key: &Rsa<Private>) -> Option<bool> {
    let within = |number: &BigNumRef, bits_max| {
        number
            .to_owned()
            .ok()
            .filter(|it| it.num_bits() <= bits_max)
    };
    let with_exponent = |d| {
        let n = within(key.n(), RSA_BITS_MAX)?;
        let e = within(key.e(), RSA_EXPONENT_BITS_MAX)?;
        let [p, q, dp, dq, inverse] = [key.p(), key.q(), key.dmp1(), key.dmq1(), key.iqmp()]
            .map(|it| within(it?, RSA_BITS_MAX / 2 + 64));
        Rsa::from_private_components(n, e, d, p?, q?, dp?, dq?, inverse?).ok()
    };
    let with_two_primes = with_exponent(within(key.d(), RSA_BITS_MAX)?)?;
    // With wrong primes, OpenSSL repeats each signature slowly with the private exponent. This
    // copy cannot do that.
    let only_primes = with_exponent(BigNum::from_u32(1).ok()?)?;
    let [mut signature, mut text] = [(); 2].map(|()| vec![0; key.size() as usize]);
    only_primes
        .private_encrypt(b"trial", &mut signature, Padding::PKCS1)
        .ok()?;
    only_primes
        .public_decrypt(&signature, &mut text, Padding::PKCS1)
        .ok()?;
    Some(
        key.e().num_bits() > 1
            && with_two_primes.private_key_to_der().ok()? == key.private_key_to_der().ok()?,
    )
}

#[cfg(test)]
mod tests {
    use openssl::ec::EcGroup;
    use openssl::symm::Cipher;

    use super::*;

    fn is_accepted(pem: Result<Vec<u8>, ErrorStack>) -> bool {
        let pem = String::from_utf8(pem.unwrap()).unwrap();
        let (label, der) = block(pem.strip_prefix("-----BEGIN ").unwrap()).unwrap();
        cheap_key(label, &der).is_some()
    }

    #[test]
    fn only_keys_of_a_known_cost_are_accepted() {
        let on_curve = |name| EcKey::generate(&EcGroup::from_curve_name(name).unwrap()).unwrap();
        assert!(
            CURVES
                .into_iter()
                .all(|name| is_accepted(on_curve(name).private_key_to_pem()))
        );
        assert!(!is_accepted(on_curve(Nid::SECP256K1).private_key_to_pem()));
        let edwards = PKey::generate_ed25519().unwrap();
        assert!(is_accepted(edwards.private_key_to_pem_pkcs8()));
        assert!(!is_accepted(edwards.private_key_to_pem_pkcs8_passphrase(
            Cipher::aes_128_cbc(),
            b""
        )));
        assert!(!has_known_algorithm(
            &PKey::generate_ed448()
                .unwrap()
                .private_key_to_pkcs8()
                .unwrap()
        ));

        let key = Rsa::generate(2_048).unwrap();
        let with_dp = |dp| {
            let numbers = [
                Some(key.n()),
                Some(key.e()),
                Some(key.d()),
                key.p(),
                key.q(),
                key.dmq1(),
                key.iqmp(),
            ];
            let [n, e, d, p, q, dq, inverse] = numbers.map(|it| it.unwrap().to_owned().unwrap());
            is_accepted(
                Rsa::from_private_components(n, e, d, p, q, dp, dq, inverse)
                    .unwrap()
                    .private_key_to_pem(),
            )
        };
        let dp = key.dmp1().unwrap();
        let one = BigNum::from_u32(1).unwrap();
        let equivalent_but_long = dp + &(&(key.p().unwrap() - &one) << 4_000);
        assert_eq!(
            [dp.to_owned().unwrap(), dp + &one, equivalent_but_long].map(with_dp),
            [true, false, false]
        );
        let exponent = BigNum::from_u32((1 << RSA_EXPONENT_BITS_MAX) + 1).unwrap();
        assert!(!is_accepted(
            Rsa::generate_with_e(2_048, &exponent)
                .unwrap()
                .private_key_to_pem()
        ));
    }
}
