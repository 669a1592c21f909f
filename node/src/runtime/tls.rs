//! Loads the certificates for clients from files, and reports those that are invalid or expire soon.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use arc_swap::ArcSwap;
use metrics::gauge;
use openssl::asn1::{Asn1Time, Asn1TimeRef};
use openssl::error::ErrorStack;
use openssl::pkey::PKey;
use openssl::ssl::{
    AlpnError, SslAcceptor, SslAcceptorBuilder, SslContext, SslMethod, SslMode, SslVerifyMode, SslVersion,
    select_next_proto,
};
use openssl::stack::Stack;
use openssl::x509::store::X509StoreBuilder;
use openssl::x509::{X509, X509PurposeId};

use crate::config::{Config, Kind, SecretError, Service, Tls, TlsVersion, read_secret};

/// The ALPN protocol of XMPP clients (XEP-0368 §4), preceded by its length.
const ALPN_CLIENT: &[u8] = b"\x0bxmpp-client";
/// The ALPN protocol of other servers.
const ALPN_SERVER: &[u8] = b"\x0bxmpp-server";
/// The ALPN protocol of web clients.
const ALPN_HTTP1: &[u8] = b"\x08http/1.1";
/// The ALPN protocols of browsers, the best first (RFC 9113 §3.2).
const ALPN_WEB: &[u8] = b"\x02h2\x08http/1.1";
/// The number of days before the expiry of a certificate at which warnings begin.
const WARN_DAYS: i32 = 14;

/// Why the certificate of clients cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A listener needs a certificate, but none is configured.
    #[error("tls.certificate and tls.key must name files: a client listener needs them")]
    Missing,
    /// The key cannot be read.
    #[error(transparent)]
    Key(#[from] SecretError),
    /// The certificate cannot be read.
    #[error("{path} cannot be read: {error}", path = path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        error: std::io::Error,
    },
    /// A file is invalid, or certificate and key do not belong together.
    #[error("{what}: {error}")]
    Invalid {
        /// The step that failed.
        what: String,
        /// OpenSSL's message.
        error: ErrorStack,
    },
}

/// The context of an HTTPS listener, which changes with the certificate.
pub type CurrentContext = Arc<ArcSwap<SslContext>>;

/// The TLS context for XMPP clients.
///
/// # Errors A file is missing, unreadable, or does not fit the others.
pub fn context(tls: &Tls) -> Result<SslContext, TlsError> {
    Ok(acceptor(tls, ALPN_CLIENT)?.build().into_context())
}

/// The TLS context for web pages. Clients choose HTTP/2 or HTTP/1.1.
///
/// # Errors As for [`context`].
pub fn web_context(tls: &Tls) -> Result<SslContext, TlsError> {
    Ok(acceptor(tls, ALPN_WEB)?.build().into_context())
}

/// The TLS context for HTTPS.
///
/// # Errors As for [`context`].
pub fn http_context(tls: &Tls) -> Result<SslContext, TlsError> {
    Ok(acceptor(tls, ALPN_HTTP1)?.build().into_context())
}

fn acceptor(tls: &Tls, protocol: &'static [u8]) -> Result<SslAcceptorBuilder, TlsError> {
    let (Some(certificate), Some(key)) = (&tls.certificate, &tls.key) else { return Err(TlsError::Missing) };
    let chain = chain(certificate)?;
    let key_pem = read_secret(key)?;
    build(tls, protocol, chain, &key_pem).map_err(|error| TlsError::Invalid {
        what: format!(
            "certificate {} and key {} cannot be used together (give the two files that belong together)",
            certificate.display(),
            key.display()
        ),
        error,
    })
}

/// The TLS context for connections with other servers, in both directions. It trusts the authorities of the system and
/// of `federation.ca`.
///
/// # Errors As for [`context`].
pub fn server_context(config: &Config) -> Result<SslContext, TlsError> {
    let mut acceptor = acceptor(&config.tls, ALPN_SERVER)?;
    trust_servers(&mut acceptor, config.federation.ca.as_deref()).map_err(|error| TlsError::Invalid {
        what: "the certificate authorities for federation cannot be used".into(),
        error,
    })?;
    Ok(acceptor.build().into_context())
}

fn build(
    tls: &Tls,
    protocol: &'static [u8],
    chain: Vec<X509>,
    key_pem: &[u8],
) -> Result<SslAcceptorBuilder, ErrorStack> {
    // In federation this node is both TLS client and TLS server.
    let method = if protocol == ALPN_SERVER { SslMethod::tls() } else { SslMethod::tls_server() };
    let mut builder = SslAcceptor::mozilla_intermediate_v5(method)?;
    builder.set_min_proto_version(Some(match tls.version_min {
        TlsVersion::V1_2 => SslVersion::TLS1_2,
        TlsVersion::V1_3 => SslVersion::TLS1_3,
    }))?;
    // Idle connections release their buffers, which saves about 34 KiB each.
    builder.set_mode(SslMode::RELEASE_BUFFERS | SslMode::ACCEPT_MOVING_WRITE_BUFFER);
    // One read takes all received bytes, instead of one read for the head and one for the body of each record.
    builder.set_read_ahead(true);
    builder.set_session_id_context(b"muster")?;
    builder.set_num_tickets(1)?;
    let mut chain = chain.into_iter();
    if let Some(leaf) = chain.next() {
        builder.set_certificate(&leaf)?;
    }
    for certificate in chain {
        builder.add_extra_chain_cert(certificate)?;
    }
    let key = PKey::private_key_from_pem(key_pem)?;
    builder.set_private_key(&key)?;
    builder.check_private_key()?;
    // A client that offers only other protocols gets an alert (RFC 7301 §3.2). This also stops cross-protocol attacks.
    builder.set_alpn_select_callback(move |_, offered| {
        select_next_proto(protocol, offered).ok_or(AlpnError::ALERT_FATAL)
    });
    // Only XMPP listeners request a client certificate, because a browser would prompt its user for one.
    if let Some(ca) = tls.client_ca.as_ref().filter(|_| protocol == ALPN_CLIENT) {
        let authorities = chain_of(ca)?;
        let mut store = X509StoreBuilder::new()?;
        let mut names = Stack::new()?;
        for authority in authorities {
            names.push(authority.subject_name().to_owned()?)?;
            store.add_cert(authority)?;
        }
        builder.set_verify_cert_store(store.build())?;
        builder.set_client_ca_list(names);
        // An invalid certificate does not end the handshake. The component is not offered EXTERNAL then, and may use a
        // password.
        builder.set_verify_callback(SslVerifyMode::PEER, |_, _| true);
    }
    Ok(builder)
}

/// Asks other servers for their certificates. An invalid certificate does not end the handshake, because dialback may
/// follow.
fn trust_servers(builder: &mut SslAcceptorBuilder, ca: Option<&Path>) -> Result<(), ErrorStack> {
    let mut store = X509StoreBuilder::new()?;
    store.set_default_paths()?;
    for authority in ca.map(chain_of).transpose()?.into_iter().flatten() {
        store.add_cert(authority)?;
    }
    builder.set_verify_cert_store(store.build())?;
    // Public authorities issue certificates for servers only, also to a server that connects to another one.
    builder.verify_param_mut().set_purpose(X509PurposeId::SSL_SERVER)?;
    builder.set_verify_callback(SslVerifyMode::PEER, |_, _| true);
    Ok(())
}

fn chain(path: &Path) -> Result<Vec<X509>, TlsError> {
    let pem =
        std::fs::read(path).map_err(|error| TlsError::Unreadable { path: path.to_path_buf(), error })?;
    X509::stack_from_pem(&pem).map_err(|error| TlsError::Invalid {
        what: format!("{} holds no certificate", path.display()),
        error,
    })
}

/// As [`chain`], for a file that the check of the configuration has read already.
fn chain_of(path: &Path) -> Result<Vec<X509>, ErrorStack> {
    X509::stack_from_pem(&std::fs::read(path).unwrap_or_default())
}

/// Warnings about the certificate that do not prevent the start. Each warning names its fix.
pub fn warnings(config: &Config) -> Vec<String> {
    let Some(file) = &config.tls.certificate else { return Vec::new() };
    let Ok(Some(leaf)) = chain(file).map(|chain| chain.into_iter().next()) else { return Vec::new() };
    let mut warnings = Vec::new();
    let file = file.display();
    let days = days_left(leaf.not_after());
    gauge!("muster_certificate_days_left").set(f64::from(days));
    if days < 0 {
        warnings.push(format!(
            "the certificate in {file} expired on {}: clients refuse it; replace the file, which is reloaded without a restart",
            leaf.not_after()
        ));
    } else if days < WARN_DAYS {
        warnings.push(format!("the certificate in {file} expires in {days} days; renew it"));
    }
    if days_left(leaf.not_before()) > 0 {
        warnings.push(format!(
            "the certificate in {file} is not valid before {}; check the clock",
            leaf.not_before()
        ));
    }
    let names: Vec<String> = leaf
        .subject_alt_names()
        .into_iter()
        .flatten()
        .filter_map(|name| name.dnsname().map(str::to_lowercase))
        .collect();
    let domains = config.options.domains.iter().map(|domain| domain.name.as_str());
    let upload_host = upload_host(config);
    for name in domains.chain(upload_host.as_deref()) {
        if !names.iter().any(|known| covers(known, &jid::dns_name(name))) {
            warnings.push(format!(
                "the certificate in {file} does not name {name}: clients refuse it; create one with that subjectAltName"
            ));
        }
    }
    warnings
}

/// The host name in the URLs of uploaded files, if this node serves them.
fn upload_host(config: &Config) -> Option<String> {
    config.listeners.iter().find(|it| it.kind == Kind::Upload || it.services().contains(&Service::Upload))?;
    config.upload.host().filter(|_| config.upload.url.as_ref().is_some_and(|url| url.starts_with("https:")))
}

/// The expiry of a certificate.
pub struct Expiry {
    /// The file of the certificate.
    pub file: PathBuf,
    /// The clients that see the certificate.
    pub purpose: &'static str,
    /// The expiry time, as text.
    pub until: String,
    /// Days from now; negative when it has expired.
    pub days: i32,
}

/// When the certificates of this node expire.
pub fn expiries(config: &Config) -> Vec<Expiry> {
    let files = [(&config.tls.certificate, "clients"), (&config.cluster.certificate, "other nodes")];
    let expiry = |(file, purpose): (&Option<PathBuf>, &'static str)| {
        let file = file.clone()?;
        let leaf = chain(&file).ok()?.into_iter().next()?;
        let until = leaf.not_after();
        let file = file.canonicalize().unwrap_or(file);
        Some(Expiry { file, purpose, until: until.to_string(), days: days_left(until) })
    };
    files.into_iter().filter_map(expiry).collect()
}

/// RFC 9525 §6.3: a wildcard stands for one whole label, the leftmost.
fn covers(pattern: &str, name: &str) -> bool {
    match pattern.strip_prefix("*.") {
        Some(parent) => name.split_once('.').is_some_and(|(_, rest)| rest == parent),
        None => pattern == name,
    }
}

fn days_left(until: &Asn1TimeRef) -> i32 {
    let now = Asn1Time::days_from_now(0);
    now.and_then(|now| now.diff(until))
        .map_or(0, |left| if left.secs < 0 { left.days - 1 } else { left.days })
}

/// The modification times of all certificate and key files.
pub fn changed_at(config: &Config) -> Vec<Option<SystemTime>> {
    let (tls, cluster) = (&config.tls, &config.cluster);
    [&tls.certificate, &tls.key, &tls.client_ca, &cluster.ca, &cluster.certificate, &cluster.key]
        .into_iter()
        .flatten()
        .map(|path| std::fs::metadata(path).and_then(|metadata| metadata.modified()).ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_stands_for_one_label() {
        assert!(covers("example.org", "example.org"));
        assert!(covers("*.example.org", "chat.example.org"));
        assert!(!covers("*.example.org", "a.chat.example.org"));
        assert!(!covers("*.example.org", "example.org"));
    }
}
