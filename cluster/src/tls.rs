//! TLS of the links: version 1.3 only, with certificates of the cluster's own certificate
//! authority on both sides.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use openssl::error::ErrorStack;
use openssl::pkey::PKey;
use openssl::ssl::{
    Ssl, SslContext, SslContextBuilder, SslMethod, SslMode, SslRef, SslSessionCacheMode,
    SslVerifyMode, SslVersion,
};
use openssl::x509::store::X509StoreBuilder;
use openssl::x509::{X509, X509Ref};
use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::TcpStream;
use tokio_openssl::SslStream;

use crate::{NodeId, StartError, TlsMaterial};

/// Creates TLS sessions for both sides of links.
#[derive(Clone)]
pub(crate) struct Tls {
    context: SslContext,
}

impl std::fmt::Debug for Tls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Tls")
    }
}

impl Tls {
    /// Reads the material and checks that it fits the node.
    ///
    /// # Errors
    /// A part cannot be read, the key is not the certificate's, or the
    /// certificate has another name.
    pub(crate) fn new(
        material: &TlsMaterial,
        node: &NodeId,
        cluster: &str,
    ) -> Result<Tls, StartError> {
        let chain = certificates("certificate chain", &material.chain)?;
        let own = chain.first().expect("certificates() returns at least one");
        if !is_valid_for(own, node, cluster) {
            return Err(StartError::CertificateName(
                node.clone(),
                cluster.to_owned(),
            ));
        }

        let authorities = certificates("certificate authority", &material.ca)?;
        let key = PKey::private_key_from_pem(&material.key.0).map_err(tls_error("private key"))?;

        let mut store = X509StoreBuilder::new().map_err(tls_error("certificate authority"))?;
        for authority in authorities {
            store
                .add_cert(authority)
                .map_err(tls_error("certificate authority"))?;
        }

        let mut builder = link_context_builder().map_err(tls_error("settings"))?;
        builder.set_cert_store(store.build());
        builder
            .set_certificate(own)
            .map_err(tls_error("certificate chain"))?;
        for issuer in &chain[1..] {
            builder
                .add_extra_chain_cert(issuer.clone())
                .map_err(tls_error("certificate chain"))?;
        }

        builder
            .set_private_key(&key)
            .map_err(tls_error("private key"))?;
        builder
            .check_private_key()
            .map_err(tls_error("private key does not fit the certificate"))?;

        Ok(Tls {
            context: builder.build(),
        })
    }

    /// One connection's TLS.
    pub(crate) fn session(&self) -> Result<Ssl, ErrorStack> {
        Ssl::new(&self.context)
    }
}

/// The TLS settings of links between nodes and between sites: version 1.3, a required certificate,
/// and no resumption.
///
/// # Errors
/// OpenSSL refuses a setting.
pub fn link_context_builder() -> Result<SslContextBuilder, ErrorStack> {
    let mut builder = SslContextBuilder::new(SslMethod::tls())?;
    builder.set_min_proto_version(Some(SslVersion::TLS1_3))?;
    builder.set_verify(SslVerifyMode::PEER | SslVerifyMode::FAIL_IF_NO_PEER_CERT);
    // A node has few links, and they are busy. So they keep their buffers, unlike clients.
    builder.set_mode(
        SslMode::AUTO_RETRY | SslMode::ACCEPT_MOVING_WRITE_BUFFER | SslMode::ENABLE_PARTIAL_WRITE,
    );
    // One read takes all received bytes, instead of one read for the head and one for the
    // body of each record.
    builder.set_read_ahead(true);
    // Links live long. Resumption would only prolong the use of an old certificate.
    builder.set_session_cache_mode(SslSessionCacheMode::OFF);
    builder.set_num_tickets(0)?;
    Ok(builder)
}

/// Reads a TLS stream, and calls OpenSSL only if it can have data.
///
/// A task polls its reader after each write. OpenSSL would prepare a read each time, and
/// allocate a buffer for a client.
#[derive(Clone, Copy, Debug, Default)]
pub struct TlsReader {
    /// OpenSSL has no complete record, so only new bytes from TCP can complete a read.
    is_drained: bool,
}

impl TlsReader {
    /// As [`AsyncRead::poll_read`]. All reads of the stream must pass this reader.
    ///
    /// # Errors
    /// The connection has failed, or the peer has violated TLS.
    pub fn poll_read(
        &mut self,
        stream: &mut SslStream<TcpStream>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.is_drained {
            ready!(stream.get_ref().poll_read_ready(cx))?;
        }
        let read = Pin::new(&mut *stream).poll_read(cx, buffer);

        // During a handshake a write can read records, too. Before version 1.3 a write can also
        // begin a renegotiation.
        let ssl = stream.ssl();
        self.is_drained = read.is_pending()
            && ssl.is_init_finished()
            && ssl.version2() == Some(SslVersion::TLS1_3);
        read
    }
}

/// Whether the verified certificate of the peer is valid for the node.
pub(crate) fn peer_is(ssl: &SslRef, node: &NodeId, cluster: &str) -> bool {
    ssl.peer_certificate()
        .is_some_and(|certificate| is_valid_for(&certificate, node, cluster))
}

/// A certificate names its node, or the cluster. All nodes can share one that names the cluster.
/// Only exact DNS names in the subjectAltName count. Wildcards and common names do not.
fn is_valid_for(certificate: &X509Ref, node: &NodeId, cluster: &str) -> bool {
    let is_valid = |name: &str| {
        [node.as_str(), cluster]
            .iter()
            .any(|own| name.eq_ignore_ascii_case(own))
    };
    certificate
        .subject_alt_names()
        .is_some_and(|names| names.iter().filter_map(|n| n.dnsname()).any(is_valid))
}

fn certificates(what: &'static str, pem: &[u8]) -> Result<Vec<X509>, StartError> {
    let chain = X509::stack_from_pem(pem).map_err(tls_error(what))?;
    if chain.is_empty() {
        return Err(StartError::Tls {
            what,
            reason: "holds no certificate in PEM form".to_owned(),
        });
    }
    Ok(chain)
}

fn tls_error(what: &'static str) -> impl Fn(ErrorStack) -> StartError {
    move |error| StartError::Tls {
        what,
        reason: error.to_string(),
    }
}
