//! Certificates for the measured servers.

use openssl::asn1::Asn1Time;
use openssl::bn::{BigNum, MsbOption};
use openssl::ec::{EcGroup, EcKey};
use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::pkey::PKey;
use openssl::rsa::Rsa;
use openssl::x509::extension::SubjectAlternativeName;
use openssl::x509::{X509, X509NameBuilder};

const DAYS: u32 = 30;

/// The key of a certificate.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(crate) enum KeyKind {
    /// ECDSA on P-256, as `muster up` uses it
    P256,
    /// RSA with 3,072 bits
    Rsa3072,
}

/// A certificate for a domain, signed by itself, and its key, both in PEM.
pub(crate) fn make(domain: &str, kind: KeyKind) -> anyhow::Result<(String, String)> {
    let group = EcGroup::from_curve_name(Nid::X9_62_PRIME256V1)?;
    let key = match kind {
        KeyKind::P256 => PKey::from_ec_key(EcKey::generate(&group)?)?,
        KeyKind::Rsa3072 => PKey::from_rsa(Rsa::generate(3072)?)?,
    };
    let mut name = X509NameBuilder::new()?;
    name.append_entry_by_text("CN", domain)?;
    let name = name.build();
    let mut serial = BigNum::new()?;
    serial.rand(120, MsbOption::MAYBE_ZERO, false)?;
    let mut certificate = X509::builder()?;
    certificate.set_version(2)?;
    certificate.set_serial_number(&*serial.to_asn1_integer()?)?;
    certificate.set_subject_name(&name)?;
    certificate.set_issuer_name(&name)?;
    certificate.set_pubkey(&key)?;
    certificate.set_not_before(&*Asn1Time::days_from_now(0)?)?;
    certificate.set_not_after(&*Asn1Time::days_from_now(DAYS)?)?;
    let names = SubjectAlternativeName::new()
        .dns(domain)
        .build(&certificate.x509v3_context(None, None))?;
    certificate.append_extension(names)?;
    certificate.sign(&key, MessageDigest::sha256())?;
    let pem = String::from_utf8(certificate.build().to_pem()?)?;
    Ok((pem, String::from_utf8(key.private_key_to_pem_pkcs8()?)?))
}
