//! The TLS contexts of the listeners. Each connection gets its certificate from [`Certificates`].

use std::fs::Permissions;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_actors::select_certificates;
use muster_base::error::StartError;
use muster_base::http_client::reason_of;
use muster_config::{Config, SecretError, Tls, TlsVersion};
use openssl::error::ErrorStack;
use openssl::sha::sha256;
use openssl::ssl::{
    AlpnError, SslAcceptor, SslAcceptorBuilder, SslContext, SslMethod, SslMode, SslOptions,
    SslSessionCacheMode, SslVerifyMode, SslVersion, select_next_proto,
};
use openssl::stack::Stack;
use openssl::x509::store::X509StoreBuilder;
use openssl::x509::{X509, X509PurposeId};

use crate::Certificates;

/// The ALPN protocol of XMPP clients (XEP-0368 §4), preceded by its length.
const ALPN_CLIENT: &[u8] = b"\x0bxmpp-client";
/// The ALPN protocol of other servers.
const ALPN_SERVER: &[u8] = b"\x0bxmpp-server";
/// The ALPN protocol of web clients. HTTP/2 is not offered, because its frames are hard to
/// bound (RFC 9113 §10.5).
const ALPN_HTTP1: &[u8] = b"\x08http/1.1";

/// Why the certificate of clients cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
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

impl From<TlsError> for StartError {
    fn from(error: TlsError) -> Self {
        Self::Resource(error.into())
    }
}

/// The TLS context for XMPP clients.
///
/// # Errors OpenSSL refuses a setting.
pub fn context(tls: &Tls, certificates: &Arc<Certificates>) -> Result<SslContext, TlsError> {
    finish(acceptor(tls, ALPN_CLIENT, certificates))
}

/// The TLS context for HTTPS.
///
/// # Errors As for [`context`].
pub fn http_context(tls: &Tls, certificates: &Arc<Certificates>) -> Result<SslContext, TlsError> {
    finish(acceptor(tls, ALPN_HTTP1, certificates))
}

/// The TLS context for connections with other servers, in both directions. It trusts the
/// authorities of the system and of `federation.ca`.
///
/// # Errors As for [`context`].
pub fn server_context(
    config: &Config,
    certificates: &Arc<Certificates>,
) -> Result<SslContext, TlsError> {
    finish(
        acceptor(&config.tls, ALPN_SERVER, certificates).and_then(|mut builder| {
            trust_servers(&mut builder, config.federation.ca.as_deref())?;
            Ok(builder)
        }),
    )
}

fn finish(builder: Result<SslAcceptorBuilder, ErrorStack>) -> Result<SslContext, TlsError> {
    let what = "the TLS settings or the certificate authorities cannot be used".into();
    Ok(builder
        .map_err(|error| TlsError::Invalid { what, error })?
        .build()
        .into_context())
}

fn acceptor(
    tls: &Tls,
    protocol: &'static [u8],
    certificates: &Arc<Certificates>,
) -> Result<SslAcceptorBuilder, ErrorStack> {
    // In federation this node is both TLS client and TLS server.
    let method = if protocol == ALPN_SERVER {
        SslMethod::tls()
    } else {
        SslMethod::tls_server()
    };
    let mut builder = SslAcceptor::mozilla_intermediate_v5(method)?;
    builder.set_min_proto_version(Some(match tls.version_min {
        TlsVersion::V1_2 => SslVersion::TLS1_2,
        TlsVersion::V1_3 => SslVersion::TLS1_3,
    }))?;
    // Idle connections release their buffers, which saves about 34 KiB each.
    builder.set_mode(SslMode::RELEASE_BUFFERS | SslMode::ACCEPT_MOVING_WRITE_BUFFER);
    // One read takes all received bytes, instead of one read for the head and one for the
    // body of each record.
    builder.set_read_ahead(true);
    // Without intermediate certificates, OpenSSL would try to build a chain in each handshake.
    builder.set_mode(SslMode::NO_AUTO_CHAIN);
    builder.set_session_cache_mode(SslSessionCacheMode::OFF);
    if protocol == ALPN_SERVER {
        // The certificate of another server is checked for each connection.
        builder.set_options(SslOptions::NO_TICKET);
        builder.set_num_tickets(0)?;
    } else {
        certificates.tickets.install(&mut builder)?;
    }
    let certificates = certificates.clone();
    select_certificates(&mut builder, move |ssl, name| {
        // A ticket is valid only for the protocol and the name of its first connection.
        let scope = sha256(&[protocol, name.unwrap_or_default().as_bytes()].concat());
        muster_openssl::set_session_id_context(ssl, &scope)?;
        certificates
            .select(name)
            .map_or(Ok(()), |certificate| certificate.present(ssl))
    })?;
    // A client that offers only other protocols gets an alert (RFC 7301 §3.2). This also stops
    // cross-protocol attacks.
    builder.set_alpn_select_callback(move |_, offered| {
        // A client that offers only HTTP/2 gets no protocol, so it can fall back to HTTP/1.1.
        let is_http2 = protocol == ALPN_HTTP1 && offered == b"\x02h2";
        select_next_proto(protocol, offered).ok_or(if is_http2 {
            AlpnError::NOACK
        } else {
            AlpnError::ALERT_FATAL
        })
    });
    // Only XMPP listeners request a client certificate, because a browser would
    // prompt its user for one.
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
        // An invalid certificate does not end the handshake. The component is not offered EXTERNAL
        // then, and may use a password.
        builder.set_verify_callback(SslVerifyMode::PEER, |_, _| true);
    }
    Ok(builder)
}

/// Asks other servers for their certificates. An invalid certificate does not end the handshake,
/// because dialback may follow.
fn trust_servers(builder: &mut SslAcceptorBuilder, ca: Option<&Path>) -> Result<(), ErrorStack> {
    let mut store = X509StoreBuilder::new()?;
    store.set_default_paths()?;
    for authority in ca.map(chain_of).transpose()?.into_iter().flatten() {
        store.add_cert(authority)?;
    }
    builder.set_verify_cert_store(store.build())?;
    // Public authorities issue certificates for servers only, also to a server that
    // connects to another one.
    builder
        .verify_param_mut()
        .set_purpose(X509PurposeId::SSL_SERVER)?;
    builder.set_verify_callback(SslVerifyMode::PEER, |_, _| true);
    Ok(())
}

/// The certificates in a file that the check of the configuration has read already.
///
/// # Errors
/// A certificate in the file is malformed. A file that cannot be read counts as empty.
pub fn chain_of(path: &Path) -> Result<Vec<X509>, ErrorStack> {
    X509::stack_from_pem(&muster_text::read_bytes(path).unwrap_or_default())
}

/// The error of a failed handshake, with a text for people.
pub fn handshake_error(error: &openssl::ssl::Error) -> std::io::Error {
    let reason = error.ssl_error().and_then(reason_of);
    let reason = reason.map_or_else(|| error.to_string(), str::to_owned);
    std::io::Error::other(format!("the TLS handshake failed ({reason})"))
}

/// The digest and the permissions of each file of certificates, keys and authorities. `None`: the
/// file is unreadable.
///
/// Modification times would miss changes, because copies and archives can keep them. Permissions
/// decide whether a key is accepted.
pub fn file_states(config: &Config) -> Vec<Option<([u8; 32], Permissions)>> {
    let tls = &config.tls;
    let cluster = &config.cluster;
    let of_domains = config.domain_certificates.iter().flatten();
    let authorities = [&tls.client_ca, &cluster.ca, &config.federation.ca];

    [
        &tls.certificate,
        &tls.key,
        &cluster.certificate,
        &cluster.key,
    ]
    .into_iter()
    .chain(authorities)
    .flatten()
    .chain(of_domains.flat_map(|files| [&files.certificate, &files.key]))
    .map(|path| {
        Some((
            sha256(&std::fs::read(path).ok()?),
            std::fs::metadata(path).ok()?.permissions(),
        ))
    })
    .collect()
}
