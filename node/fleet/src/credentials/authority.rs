//! The certificate authority of a cluster. It issues the certificates of links.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use data_encoding::HEXLOWER;
use openssl::asn1::Asn1Time;
use openssl::bn::{BigNum, MsbOption};
use openssl::ec::{EcGroup, EcKey};
use openssl::error::ErrorStack;
use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::pkey::{HasPublic, PKey, PKeyRef, Private};
use openssl::x509::extension::{
    AuthorityKeyIdentifier, BasicConstraints, ExtendedKeyUsage, KeyUsage, SubjectAlternativeName,
    SubjectKeyIdentifier,
};
use openssl::x509::{X509, X509Builder, X509Name};
use serde::{Deserialize, Serialize};

use super::CredentialError;

/// The lifetime of a certificate authority, in days.
const AUTHORITY_DAYS: u32 = 20 * 365;
/// The lifetime of the certificate of a node, in days.
const NODE_DAYS: u32 = 90;
/// A certificate is valid from this time before its issue, because the clocks of nodes differ.
const BACKDATING: Duration = Duration::from_secs(24 * 3600);

/// A certificate authority with its private key.
pub struct Authority {
    /// Its own certificate.
    pub certificate: X509,
    key: PKey<Private>,
}

/// A certificate and its private key, as PEM.
#[derive(Clone, Serialize, Deserialize)]
pub struct PemPair {
    /// The certificate.
    pub certificate: String,
    /// The private key.
    pub key: String,
}

impl PemPair {
    pub(crate) fn new(certificate: &X509, key: &PKey<Private>) -> Result<Self, ErrorStack> {
        Ok(Self {
            certificate: text(certificate.to_pem()?),
            key: text(key.private_key_to_pem_pkcs8()?),
        })
    }
}

/// PEM as a string.
pub fn text(pem: Vec<u8>) -> String {
    String::from_utf8_lossy(&pem).into_owned()
}

/// A new P-256 key.
///
/// # Errors
/// OpenSSL has failed.
pub fn new_key() -> Result<PKey<Private>, ErrorStack> {
    PKey::from_ec_key(EcKey::generate(&*EcGroup::from_curve_name(
        Nid::X9_62_PRIME256V1,
    )?)?)
}

impl Authority {
    /// A new certificate authority. Its name is unique, because a node trusts two of them
    /// during a rotation.
    ///
    /// # Errors
    /// OpenSSL has failed.
    pub fn generate() -> Result<Self, ErrorStack> {
        let key = new_key()?;
        let subject = name(&format!(
            "Muster cluster CA {}",
            HEXLOWER.encode(&rand::random::<[u8; 4]>())
        ))?;
        let mut builder = builder(&subject, &key, AUTHORITY_DAYS)?;
        builder.set_issuer_name(&subject)?;
        builder.append_extension(BasicConstraints::new().critical().ca().pathlen(0).build()?)?;
        builder.append_extension(KeyUsage::new().critical().key_cert_sign().build()?)?;
        builder.append_extension(
            SubjectKeyIdentifier::new().build(&builder.x509v3_context(None, None))?,
        )?;
        builder.sign(&key, MessageDigest::sha256())?;
        Ok(Self {
            certificate: builder.build(),
            key,
        })
    }

    /// The certificate authority among `certificates` to which the key belongs. Both
    /// arguments are PEM.
    ///
    /// # Errors
    /// An argument is malformed, or the key belongs to none of the certificates.
    pub fn parse(certificates: &[u8], key: &[u8]) -> Result<Self, CredentialError> {
        let key = PKey::private_key_from_pem(key)?;
        let has_key = |certificate: &X509| {
            certificate
                .public_key()
                .is_ok_and(|public| public.public_eq(&key))
        };
        let certificate = X509::stack_from_pem(certificates)?
            .into_iter()
            .find(has_key);
        Ok(Self {
            certificate: certificate.ok_or(CredentialError::ForeignKey)?,
            key,
        })
    }

    /// Its certificate and its key.
    ///
    /// # Errors
    /// OpenSSL has failed.
    pub fn to_pem(&self) -> Result<PemPair, ErrorStack> {
        PemPair::new(&self.certificate, &self.key)
    }

    /// The certificate of a node for its public key. It serves both sides of a link.
    ///
    /// # Errors
    /// OpenSSL has failed.
    pub fn sign(&self, node: &str, key: &PKeyRef<impl HasPublic>) -> Result<X509, ErrorStack> {
        self.complete(builder(&name(node)?, key, NODE_DAYS)?, node)
    }

    /// The certificate of a site. It is valid as long as this certificate authority, so that it
    /// outlasts every cut.
    ///
    /// # Errors
    /// OpenSSL has failed.
    pub fn sign_site(
        &self,
        site: &str,
        key: &PKeyRef<impl HasPublic>,
        serial: u64,
    ) -> Result<X509, ErrorStack> {
        let mut builder = builder(&name(site)?, key, AUTHORITY_DAYS)?;
        builder
            .set_serial_number(&*BigNum::from_slice(&serial.to_be_bytes())?.to_asn1_integer()?)?;
        builder.set_not_after(self.certificate.not_after())?;
        self.complete(builder, site)
    }

    fn complete(&self, mut builder: X509Builder, node: &str) -> Result<X509, ErrorStack> {
        builder.set_issuer_name(self.certificate.subject_name())?;
        let context = builder.x509v3_context(Some(&self.certificate), None);
        let extensions = [
            BasicConstraints::new().critical().build()?,
            KeyUsage::new().critical().digital_signature().build()?,
            ExtendedKeyUsage::new()
                .server_auth()
                .client_auth()
                .build()?,
            SubjectAlternativeName::new().dns(node).build(&context)?,
            AuthorityKeyIdentifier::new()
                .keyid(false)
                .issuer(false)
                .build(&context)?,
        ];
        extensions
            .into_iter()
            .try_for_each(|extension| builder.append_extension(extension))?;
        builder.sign(&self.key, MessageDigest::sha256())?;
        Ok(builder.build())
    }

    /// A new private key for a node, and its certificate.
    ///
    /// # Errors
    /// OpenSSL has failed.
    pub fn issue(&self, node: &str) -> Result<PemPair, ErrorStack> {
        let key = new_key()?;
        PemPair::new(&self.sign(node, &key)?, &key)
    }
}

fn name(common_name: &str) -> Result<X509Name, ErrorStack> {
    let mut name = X509Name::builder()?;
    name.append_entry_by_nid(Nid::COMMONNAME, common_name)?;
    Ok(name.build())
}

fn builder(
    subject: &X509Name,
    key: &PKeyRef<impl HasPublic>,
    days: u32,
) -> Result<X509Builder, ErrorStack> {
    let mut serial = BigNum::new()?;
    serial.rand(127, MsbOption::ONE, false)?;
    let start = (SystemTime::now() - BACKDATING)
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    let mut builder = X509::builder()?;
    builder.set_version(2)?;
    builder.set_serial_number(&*serial.to_asn1_integer()?)?;
    builder.set_subject_name(subject)?;
    builder.set_pubkey(key)?;
    builder.set_not_before(&*Asn1Time::from_unix(
        start.as_secs().try_into().unwrap_or_default(),
    )?)?;
    builder.set_not_after(&*Asn1Time::days_from_now(days)?)?;
    Ok(builder)
}
