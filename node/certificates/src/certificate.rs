//! One certificate with its chain and its private key.

use std::path::PathBuf;

use muster_config::{CertificateFiles, read_secret};
use muster_proto::stream::server::matches_wildcard;
use openssl::asn1::{Asn1Time, Asn1TimeRef};
use openssl::error::ErrorStack;
use openssl::pkey::{PKey, Private};
use openssl::ssl::{SslContext, SslMethod, SslRef};
use openssl::x509::{X509, X509VerifyResult};
use rcgen::{CertificateParams, DnType, KeyPair, PKCS_ECDSA_P256_SHA256};

use super::{DAY, now};
use crate::tls::TlsError;

/// The origin of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// A file of the operator.
    File(PathBuf),
    /// An administrator has uploaded it for a domain that was added at run time.
    Uploaded,
    /// A certificate authority.
    Acme {
        /// The URL of its directory.
        directory_url: String,
        /// The time of the order, in seconds since 1970. It rises with each
        /// certificate of a domain.
        issued: u64,
    },
    /// The node has signed it, and uses it until the authority issues the first one.
    Temporary,
}

/// A certificate that the node can present.
pub struct Certificate {
    /// Where the certificate comes from.
    pub source: Source,
    /// The certificate of the server.
    pub leaf: X509,
    /// The other certificates of its chain.
    pub intermediates: Vec<X509>,
    key: PKey<Private>,
    /// Its DNS names, in lower case.
    pub names: Vec<String>,
    /// The start of its validity, in seconds since 1970.
    pub(crate) not_before: u64,
    /// The end of its validity, in seconds since 1970.
    pub not_after: u64,
}

impl Certificate {
    /// Reads a chain and its key. Fails unless OpenSSL can use them together.
    pub(crate) fn from_pem(source: Source, chain: &[u8], key: &[u8]) -> Result<Self, ErrorStack> {
        let leaf = X509::from_pem(chain)?;
        let intermediates: Vec<_> = X509::stack_from_pem(chain)?.into_iter().skip(1).collect();
        Self::new(
            source,
            leaf,
            intermediates,
            PKey::private_key_from_pem_passphrase(key, b"")?,
        )
    }

    /// Fails unless OpenSSL can use the parts together. The certificates can have any order.
    pub fn new(
        source: Source,
        first: X509,
        others: Vec<X509>,
        key: PKey<Private>,
    ) -> Result<Self, ErrorStack> {
        let (leaf, intermediates) = in_order([vec![first], others].concat(), &key);

        let mut trial = SslContext::builder(SslMethod::tls())?;
        trial.set_certificate(&leaf)?;
        trial.set_private_key(&key)?;
        trial.check_private_key()?;
        intermediates
            .iter()
            .try_for_each(|issuer| trial.add_extra_chain_cert(issuer.clone()))?;
        let names = leaf.subject_alt_names().into_iter().flatten();
        let names = names
            .filter_map(|name| name.dnsname().map(str::to_lowercase))
            .collect();
        let not_before = seconds(leaf.not_before())?;
        let not_after = seconds(leaf.not_after())?;
        Ok(Self {
            source,
            leaf,
            intermediates,
            key,
            names,
            not_before,
            not_after,
        })
    }

    /// Reads the files of the operator.
    ///
    /// # Errors
    /// A file cannot be read, all users can read the key, or the certificate and the key are
    /// malformed or do not belong together.
    pub fn read(files: &CertificateFiles) -> Result<Self, TlsError> {
        let path = &files.certificate;
        let chain = muster_text::read_bytes(path).map_err(|error| TlsError::Unreadable {
            path: path.clone(),
            error,
        })?;
        Self::from_pem(Source::File(path.clone()), &chain, &read_secret(&files.key)?).map_err(|error| {
            let what = format!(
                "certificate {} and key {} cannot be used together (give the two files that belong together)",
                path.display(),
                files.key.display()
            );
            TlsError::Invalid { what, error }
        })
    }

    /// A self-signed certificate. `None`: a name is invalid.
    pub(super) fn temporary(names: Vec<String>) -> Option<Self> {
        let mut params = CertificateParams::new(names).ok()?;
        params
            .distinguished_name
            .push(DnType::CommonName, "Temporary certificate of Muster");
        // Browsers refuse two certificates with one issuer and one serial number. rcgen derives the
        // number from the key.
        let today = std::time::SystemTime::now();
        let day = std::time::Duration::from_secs(DAY);
        (params.not_before, params.not_after) = ((today - day).into(), (today + day * 365).into());
        let key = generate_key().ok()?;
        let chain = params.self_signed(&key).ok()?.pem();
        Self::from_pem(
            Source::Temporary,
            chain.as_bytes(),
            key.serialize_pem().as_bytes(),
        )
        .ok()
    }

    /// A certificate of an authority as text: a comment with its source, the chain, and the key.
    /// `None` for other sources.
    pub fn to_record(&self) -> Option<Vec<u8>> {
        let Source::Acme {
            directory_url,
            issued,
        } = &self.source
        else {
            return None;
        };
        let mut record = format!("# {issued} {directory_url}\n").into_bytes();
        for certificate in std::iter::once(&self.leaf).chain(&self.intermediates) {
            record.extend(certificate.to_pem().ok()?);
        }
        record.extend(self.key.private_key_to_pem_pkcs8().ok()?);
        Some(record)
    }

    /// Reads the result of [`Certificate::to_record`].
    pub fn from_record(record: &[u8]) -> Option<Self> {
        let comment = std::str::from_utf8(record).ok()?.lines().next()?;
        let (issued, directory_url) = comment.strip_prefix("# ")?.split_once(' ')?;
        let source = Source::Acme {
            directory_url: directory_url.to_owned(),
            issued: issued.parse().ok()?,
        };
        let certificate = Self::from_pem(source, record, record).ok();
        // The next TLS connection of this thread would take errors in OpenSSL's queue for its own.
        drop(ErrorStack::get());
        certificate
    }

    /// The time of its order; 0 unless an authority has issued it.
    pub fn issued(&self) -> u64 {
        match self.source {
            Source::Acme { issued, .. } => issued,
            Source::File(_) | Source::Uploaded | Source::Temporary => 0,
        }
    }

    /// Uses the certificate for one connection.
    pub(crate) fn present(&self, ssl: &mut SslRef) -> Result<(), ErrorStack> {
        ssl.set_certificate(&self.leaf)?;
        ssl.set_private_key(&self.key)?;
        self.intermediates
            .iter()
            .try_for_each(|issuer| ssl.add_chain_cert(issuer.clone()))
    }

    /// Whether the certificate is valid for a name.
    pub fn covers(&self, name: &str) -> bool {
        self.names
            .iter()
            .any(|pattern| matches_wildcard(pattern, name))
    }

    /// The length of its validity, in seconds.
    pub fn lifetime(&self) -> u64 {
        self.not_after.saturating_sub(self.not_before)
    }

    /// Seconds until it expires; negative when it has.
    pub fn seconds_left(&self) -> i64 {
        self.not_after.cast_signed() - now().cast_signed()
    }

    /// Whole days until it expires; negative when it has.
    pub fn days_left(&self) -> i32 {
        i32::try_from(self.seconds_left().div_euclid(DAY.cast_signed())).unwrap_or(i32::MAX)
    }

    /// The file, or another description of the source.
    pub fn origin(&self) -> String {
        match &self.source {
            Source::File(path) => path
                .canonicalize()
                .as_ref()
                .unwrap_or(path)
                .display()
                .to_string(),
            Source::Acme { directory_url, .. } => format!("ACME ({directory_url})"),
            Source::Uploaded => "uploaded".to_owned(),
            Source::Temporary => "temporary, self-signed".to_owned(),
        }
    }
}

/// Splits a chain that is not empty into the certificate of the key and the others. Each issuer
/// follows its subject (RFC 5246 §7.4.2).
fn in_order(mut chain: Vec<X509>, key: &PKey<Private>) -> (X509, Vec<X509>) {
    let has_key = |it: &X509| it.public_key().is_ok_and(|public| public.public_eq(key));
    let leaf = chain.remove(chain.iter().position(has_key).unwrap_or(0));

    let mut issuers = Vec::<X509>::new();
    while let Some(index) = chain
        .iter()
        .position(|it| it.issued(issuers.last().unwrap_or(&leaf)) == X509VerifyResult::OK)
    {
        issuers.push(chain.remove(index));
    }
    issuers.extend(chain);
    (leaf, issuers)
}

/// Seconds since 1970.
fn seconds(time: &Asn1TimeRef) -> Result<u64, ErrorStack> {
    let since = Asn1Time::from_unix(0)?.diff(time)?;
    Ok(
        u64::try_from(i64::from(since.days) * DAY.cast_signed() + i64::from(since.secs))
            .unwrap_or(0),
    )
}

/// A new key for a certificate of this server. It uses P-256, because each full TLS handshake needs
/// a signature. OpenSSL signs far more slowly with P-384, which is the default of rcgen.
///
/// # Errors
/// The system gives no random numbers.
pub fn generate_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_stands_for_one_label() {
        assert!(matches_wildcard("example.org", "example.org"));
        assert!(matches_wildcard("*.example.org", "chat.example.org"));
        assert!(!matches_wildcard("*.example.org", "a.chat.example.org"));
        assert!(!matches_wildcard("*.example.org", "example.org"));
    }

    #[test]
    fn a_generated_key_uses_p256() {
        let pem = generate_key().unwrap().serialize_pem();
        let key = PKey::private_key_from_pem(pem.as_bytes()).unwrap();

        assert_eq!(key.bits(), 256);
    }
}
