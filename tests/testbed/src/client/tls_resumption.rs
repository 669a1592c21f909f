//! TLS connections that resume earlier sessions (RFC 8446 §4.6.1). OpenSSL offers this only through
//! unsafe functions, so these connections use rustls.

use std::collections::HashMap;
use std::io::{self, Read, Write};
use std::sync::Arc;

use mio::net::TcpStream;
use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{
    ClientConfig, ClientConnection, DigitallySignedStruct, HandshakeKind, SignatureScheme,
};

use super::ClientId;

/// The size of a client's store of tickets. rustls keeps none in a smaller one.
const TICKETS_MAX: usize = 16;

/// The configuration for TLS connections. Each client keeps its own tickets.
pub(super) struct ResumptionConfig {
    common: ClientConfig,
    of_clients: HashMap<ClientId, Arc<ClientConfig>>,
}

/// A connection.
pub(super) struct ResumingStream {
    tls: ClientConnection,
    socket: TcpStream,
}

impl ResumptionConfig {
    pub(super) fn new() -> anyhow::Result<Self> {
        #[expect(
            deprecated,
            reason = "these test clients need no post-quantum keys, and the other provider compiles a large C library"
        )]
        let provider = Arc::new(ring::default_provider());
        let config = ClientConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()?;
        let common = config
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(AcceptAnyCertificate(provider)))
            .with_no_client_auth();
        Ok(Self {
            common,
            of_clients: HashMap::new(),
        })
    }

    pub(super) fn begin(
        &mut self,
        id: ClientId,
        domain: &str,
        socket: TcpStream,
    ) -> io::Result<ResumingStream> {
        let config = self.of_clients.entry(id).or_insert_with(|| {
            let mut config = self.common.clone();
            config.resumption = Resumption::in_memory_sessions(TICKETS_MAX);
            Arc::new(config)
        });
        let name = ServerName::try_from(domain.to_owned()).map_err(io::Error::other)?;
        let tls = ClientConnection::new(config.clone(), name).map_err(io::Error::other)?;
        Ok(ResumingStream { tls, socket })
    }
}

impl ResumingStream {
    /// Continues the handshake. Returns whether it is complete.
    pub(super) fn handshake(&mut self) -> io::Result<bool> {
        while self.tls.is_handshaking() {
            match self.tls.complete_io(&mut self.socket) {
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }

    pub(super) fn is_handshaking(&self) -> bool {
        self.tls.is_handshaking()
    }

    /// Whether an earlier TLS session was resumed.
    pub(super) fn has_resumed(&self) -> bool {
        self.tls.handshake_kind() == Some(HandshakeKind::Resumed)
    }

    pub(super) fn socket(&mut self) -> &mut TcpStream {
        &mut self.socket
    }

    pub(super) fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        rustls::Stream::new(&mut self.tls, &mut self.socket).read(buffer)
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        rustls::Stream::new(&mut self.tls, &mut self.socket).write(bytes)
    }
}

/// Accepts any certificate, because every target is on this machine.
#[derive(Debug)]
struct AcceptAnyCertificate(Arc<CryptoProvider>);

impl ServerCertVerifier for AcceptAnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}
