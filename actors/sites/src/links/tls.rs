//! TLS between sites: version 1.3, with certificates of the sites' own certificate
//! authority on both sides.
//!
//! The handshake completes with any certificate, and its result is checked afterwards. So a refused
//! site learns the reason, and a cluster without a certificate can present a token.

use std::io;
use std::pin::Pin;
use std::time::Duration;

use muster_actors::other_sites::SiteStream;
use muster_proto::site::greeting::SiteCertificate;
use openssl::error::ErrorStack;
use openssl::hash::MessageDigest;
use openssl::pkey::PKey;
use openssl::ssl::{Ssl, SslContext, SslContextBuilder, SslRef, SslVerifyMode};
use openssl::x509::{X509, X509VerifyResult};
use rustix::net::sockopt;
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_openssl::SslStream;

use super::connections::{GREETING_BYTES_MAX, Opening};
use super::frames::{read_json, write_json};

/// The TCP user timeout, and the idle time before keep-alive probes.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// The time limit to reach one address of the primary site with a token.
const JOIN_CONNECT_TIME_MAX: Duration = Duration::from_secs(5);
/// The time limit for the answer to a token.
pub(crate) const JOIN_TIME_MAX: Duration = Duration::from_secs(60);

/// The certificate and the key of this site.
#[derive(Clone)]
pub struct SiteTls(SslContext);

/// The request of a cluster that wants to become a site. The sender is not authenticated.
pub struct SiteJoinRequest {
    /// The request.
    pub body: Value,
    /// The receiver of the answer.
    pub reply: oneshot::Sender<Result<Value, String>>,
}

/// The result of the check of a peer's certificate.
pub(crate) enum PeerCertificate {
    Valid(SiteCertificate),
    /// The certificate is missing or invalid, for this reason.
    Invalid(&'static str),
    /// The connection is simulated.
    Simulated,
}

/// A connection before the greetings.
pub(crate) struct SecuredStream {
    pub(crate) stream: Box<dyn SiteStream>,
    pub(crate) certificate: PeerCertificate,
}

impl SiteTls {
    /// Reads the certificate authorities, the certificate and the private key, all as PEM.
    ///
    /// # Errors
    /// A part cannot be read, or the key does not belong to the certificate.
    pub fn new(authority: &str, certificate: &str, key: &str) -> Result<Self, ErrorStack> {
        let mut builder = context_builder()?;
        for trusted in X509::stack_from_pem(authority.as_bytes())? {
            builder.cert_store_mut().add_cert(trusted)?;
        }

        builder.set_certificate(&*X509::from_pem(certificate.as_bytes())?)?;
        builder.set_private_key(&*PKey::private_key_from_pem(key.as_bytes())?)?;
        builder.check_private_key()?;
        Ok(Self(builder.build()))
    }

    async fn handshake(&self, tcp: TcpStream, is_client: bool) -> io::Result<SslStream<TcpStream>> {
        tcp.set_nodelay(true)?;
        sockopt::set_tcp_user_timeout(&tcp, SILENCE_MAX.as_millis() as u32)?;
        sockopt::set_tcp_keepidle(&tcp, SILENCE_MAX)?;
        sockopt::set_tcp_keepintvl(&tcp, SILENCE_MAX / 6)?;
        sockopt::set_socket_keepalive(&tcp, true)?;

        let mut stream = SslStream::new(Ssl::new(&self.0)?, tcp)?;
        let pinned = Pin::new(&mut stream);
        let done = if is_client {
            pinned.connect().await
        } else {
            pinned.accept().await
        };
        done.map_err(|error| io::Error::other(format!("TLS has failed: {error}")))?;
        Ok(stream)
    }

    /// Runs the handshake on a new connection.
    pub(crate) async fn secure(
        &self,
        tcp: TcpStream,
        is_client: bool,
    ) -> io::Result<SecuredStream> {
        let stream = self.handshake(tcp, is_client).await?;
        let certificate = peer_certificate(stream.ssl())
            .map_or_else(PeerCertificate::Invalid, PeerCertificate::Valid);
        Ok(SecuredStream {
            stream: Box::new(stream),
            certificate,
        })
    }
}

impl SiteJoinRequest {
    /// Sends a request to the first of these addresses whose certificate has this SHA-256 digest.
    ///
    /// # Errors
    /// No such node answers, or the node refuses the request. The text is for the operator.
    pub async fn send(
        addresses: &[String],
        digest: &[u8; 32],
        body: Value,
    ) -> Result<Value, String> {
        let tls = SiteTls(
            context_builder()
                .map_err(|error| error.to_string())?
                .build(),
        );
        let connect = async |address: &str| -> io::Result<_> {
            let stream = tls
                .handshake(TcpStream::connect(address).await?, true)
                .await?;
            let found = stream
                .ssl()
                .peer_certificate()
                .map(|it| it.digest(MessageDigest::sha256()))
                .transpose()?;
            if found.is_some_and(|found| *found == digest[..]) {
                Ok(stream)
            } else {
                Err(io::Error::other(
                    "the certificate is not the one that the token names",
                ))
            }
        };

        let mut failures = Vec::new();
        for address in addresses {
            let connected = timeout(JOIN_CONNECT_TIME_MAX, connect(address)).await;
            match connected.unwrap_or_else(|late| Err(late.into())) {
                Ok(mut stream) => {
                    let exchange = async {
                        write_json(&mut stream, &Opening::Join(body)).await?;
                        read_json::<Result<Value, String>>(&mut stream, GREETING_BYTES_MAX).await
                    };
                    let answer = timeout(JOIN_TIME_MAX, exchange)
                        .await
                        .unwrap_or_else(|late| Err(late.into()));
                    return answer
                        .map_err(|error| format!("{address} has not answered: {error}"))?;
                }
                Err(error) => failures.push(format!("{address}: {error}")),
            }
        }

        Err(format!(
            "the primary site cannot be reached ({}). Check its addresses and the firewalls",
            failures.join("; ")
        ))
    }
}

/// The TLS settings of links, with a handshake that accepts any certificate. [`peer_certificate`]
/// checks it afterwards.
fn context_builder() -> Result<SslContextBuilder, ErrorStack> {
    let mut builder = muster_cluster::link_context_builder()?;
    builder.set_verify_callback(SslVerifyMode::PEER, |_, _| true);
    Ok(builder)
}

/// The site's name and the serial number in the peer's certificate, or the reason
/// why it is invalid.
fn peer_certificate(ssl: &SslRef) -> Result<SiteCertificate, &'static str> {
    let certificate = ssl.peer_certificate().ok_or("there is no certificate")?;
    if ssl.verify_result() != X509VerifyResult::OK {
        return Err(ssl.verify_result().error_string());
    }

    let name = certificate
        .subject_alt_names()
        .and_then(|names| Some(names.iter().next()?.dnsname()?.to_owned()));
    let serial = certificate
        .serial_number()
        .to_bn()
        .and_then(|number| number.to_dec_str());

    match (name, serial.ok().and_then(|serial| serial.parse().ok())) {
        (Some(name), Some(serial)) => Ok(SiteCertificate { name, serial }),
        _ => Err("the certificate names no site"),
    }
}
