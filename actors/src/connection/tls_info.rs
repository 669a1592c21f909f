//! Facts about a TLS connection for the login: channel bindings, and the accounts that the client's
//! certificate names.

use jid::BareJid;
use muster_proto::stream::TlsInfo;
use openssl::error::ErrorStack;
use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::ssl::{SslRef, SslVersion};
use openssl::x509::{X509Ref, X509VerifyResult};
use x509_parser::der_parser::asn1_rs::FromDer;
use x509_parser::prelude::{GeneralName, X509Certificate};

/// RFC 9266 §4.
const EXPORTER_LABEL: &str = "EXPORTER-Channel-Binding";
const EXPORTER_BYTES: usize = 32;
/// The size of the longest hash.
const FINISHED_BYTES_MAX: usize = 64;
/// `id-on-xmppAddr` (RFC 6120 §13.7.1.4).
const XMPP_ADDR: &str = "1.3.6.1.5.5.7.8.5";

muster_metrics::declare! {
    Counter muster_tls_handshakes_total(kind = ["full", "resumed"]):
        "Completed TLS handshakes of XMPP streams and WebSockets. A resumed one has used a session ticket.";
}

/// Reads the facts after the handshake.
pub fn of(ssl: &SslRef) -> TlsInfo {
    let kind = if ssl.session_reused() {
        "resumed"
    } else {
        "full"
    };
    muster_tls_handshakes_total(kind).increment(1);

    let facts = TlsInfo {
        exporter: exporter(ssl),
        unique: unique(ssl),
        server_end_point: server_end_point(ssl),
        client_identities: client_identities(ssl),
        server_names: server_names(ssl),
    };

    // A rejected certificate leaves errors in the queue of the thread. The next read of any
    // connection would mistake them for its own (SSL_get_error(3)).
    drop(ErrorStack::get());
    facts
}

/// The channel binding `tls-exporter` (RFC 9266).
fn exporter(ssl: &SslRef) -> Option<Vec<u8>> {
    // With TLS 1.2 the binding is unique only with the extended master secret. Clients use
    // `tls-unique` there.
    if ssl.version2() != Some(SslVersion::TLS1_3) {
        return None;
    }

    let mut bytes = vec![0; EXPORTER_BYTES];
    ssl.export_keying_material(&mut bytes, EXPORTER_LABEL, Some(&[]))
        .ok()?;
    Some(bytes)
}

/// The channel binding `tls-unique`: the client's Finished message, or the server's in a resumed
/// session (RFC 5929 §3.1).
fn unique(ssl: &SslRef) -> Option<Vec<u8>> {
    let mut bytes = [0; FINISHED_BYTES_MAX];
    let length = match ssl.session_reused() {
        false => ssl.peer_finished(&mut bytes),
        true if ssl.version2() == Some(SslVersion::TLS1_3) || ssl.extms_support() == Some(true) => {
            ssl.finished(&mut bytes)
        }
        // An attacker can give two resumed sessions the same messages (RFC 7627 §5.4).
        true => 0,
    };

    bytes
        .get(..length)
        .filter(|bytes| !bytes.is_empty())
        .map(<[u8]>::to_vec)
}

/// The channel binding `tls-server-end-point`. A client that resumes a session knows only the
/// certificate of its full handshake, which may have been replaced since. So each ticket
/// carries the binding.
pub fn server_end_point(ssl: &SslRef) -> Option<Vec<u8>> {
    muster_openssl::ticket_data(ssl).or_else(|| end_point(ssl.certificate()?))
}

/// The hash of the server's certificate. The hash function is that of its signature, but SHA-256
/// instead of MD5 and SHA-1 (RFC 5929 §4.1).
fn end_point(certificate: &X509Ref) -> Option<Vec<u8>> {
    let digest = certificate
        .signature_algorithm()
        .object()
        .nid()
        .signature_algorithms()
        .map(|algorithms| algorithms.digest)
        .filter(|digest| ![Nid::MD5, Nid::SHA1, Nid::UNDEF].contains(digest))
        .and_then(MessageDigest::from_nid)
        .unwrap_or_else(MessageDigest::sha256);
    certificate.digest(digest).ok().map(|hash| hash.to_vec())
}

/// The accounts that the peer's certificate names, if that certificate is valid.
fn client_identities(ssl: &SslRef) -> Vec<BareJid> {
    if ssl.verify_result() != X509VerifyResult::OK {
        return Vec::new();
    }

    ssl.peer_certificate()
        .and_then(|certificate| certificate.to_der().ok())
        .map_or_else(Vec::new, |der| xmpp_addrs(&der))
}

/// The DNS names in the peer's certificate, if that certificate is valid.
fn server_names(ssl: &SslRef) -> Vec<String> {
    if ssl.verify_result() != X509VerifyResult::OK {
        return Vec::new();
    }

    let names = ssl
        .peer_certificate()
        .and_then(|certificate| certificate.subject_alt_names());
    names
        .iter()
        .flatten()
        .filter_map(|name| name.dnsname().map(ToOwned::to_owned))
        .collect()
}

/// The `xmppAddr` entries among the alternative names of a certificate.
fn xmpp_addrs(der: &[u8]) -> Vec<BareJid> {
    let Ok((_, certificate)) = X509Certificate::from_der(der) else {
        return Vec::new();
    };

    let Ok(Some(names)) = certificate.subject_alternative_name() else {
        return Vec::new();
    };

    let addresses = names
        .value
        .general_names
        .iter()
        .filter_map(|name| match name {
            GeneralName::OtherName(oid, value) if oid.to_id_string() == XMPP_ADDR => {
                xmpp_addr(value)
            }
            _ => None,
        });
    addresses.collect()
}

/// The value is a UTF8String, in the explicit tag 0 of `OtherName`.
fn xmpp_addr(value: &[u8]) -> Option<BareJid> {
    use x509_parser::der_parser::asn1_rs::{Any, Tag};
    let (_, mut any) = Any::from_der(value).ok()?;
    if any.tag() != Tag::Utf8String {
        (_, any) = Any::from_der(any.data).ok()?;
    }

    std::str::from_utf8(any.data)
        .ok()
        .and_then(|text| BareJid::strict(text).ok())
}
