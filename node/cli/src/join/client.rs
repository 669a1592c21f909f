//! The connection of a new machine to a running node.

use std::net::SocketAddr;
use std::pin::Pin;
use std::time::Duration;

use muster_certificates::tls::handshake_error;
use muster_cluster::JOIN_PREAMBLE;
use muster_fleet::join::token::JoinToken;
use muster_fleet::join::{self, RATE_LIMITED, READY, UNAVAILABLE};
use openssl::sha::sha256;
use openssl::ssl::{Ssl, SslContext, SslMethod, SslRef, SslVersion};
use openssl::x509::X509Ref;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio::time::timeout;
use tokio_openssl::SslStream;

use crate::{Failure, to_failure};

/// The timeout for the connection to one address, including TLS.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(10);
/// The timeout of a request. The node may wait for its store.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(60);
/// The maximum size of a response, in bytes.
const RESPONSE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// A connection to a node that has proved to belong to the cluster of the token.
pub(super) struct Connection {
    stream: SslStream<TcpStream>,
    runtime: Runtime,
    pub(super) local: SocketAddr,
    pub(super) peer: SocketAddr,
}

impl Connection {
    /// Tries the addresses of the token in their order.
    pub(super) fn open(token: &JoinToken) -> Result<Self, Failure> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(to_failure)?;
        let mut problems = String::new();
        for peer in token
            .addresses
            .iter()
            .filter_map(|address| address.parse().ok())
        {
            let attempt =
                runtime.block_on(async { timeout(CONNECT_TIME_MAX, connect(peer, token)).await });
            match attempt.unwrap_or_else(|_| {
                Err("no answer. Check that the firewall allows this TCP port".into())
            }) {
                Ok(stream) => {
                    let local = stream.get_ref().local_addr().map_err(to_failure)?;
                    return Ok(Self {
                        stream,
                        runtime,
                        local,
                        peer,
                    });
                }
                Err(problem) => problems.push_str(&format!("\n  {peer}: {problem}")),
            }
        }
        Err(to_failure(format!(
            "no node of the cluster was reached, and the token was not sent:{problems}"
        )))
    }

    /// Whether the node runs on this machine.
    pub(super) fn is_local(&self) -> bool {
        self.peer.ip().is_loopback() || self.peer.ip() == self.local.ip()
    }

    pub(super) fn request<T: DeserializeOwned>(
        &mut self,
        request: &impl Serialize,
    ) -> Result<T, Failure> {
        let exchange = async {
            join::send(&mut self.stream, request).await?;
            join::receive::<Result<T, String>>(&mut self.stream, RESPONSE_BYTES_MAX).await
        };
        let response = self
            .runtime
            .block_on(async { timeout(RESPONSE_TIME_MAX, exchange).await? });
        let lost = |error| {
            format!(
                "the connection to {} has failed: {error}. Run the command again",
                self.peer
            )
        };
        response.map_err(lost).flatten().map_err(to_failure)
    }
}

async fn connect(
    peer: SocketAddr,
    token: &JoinToken,
) -> Result<SslStream<TcpStream>, Box<dyn std::error::Error>> {
    let mut tcp = TcpStream::connect(peer).await?;
    tcp.write_all(JOIN_PREAMBLE).await?;
    match tcp.read_u8().await {
        Ok(READY) => {}
        Ok(RATE_LIMITED) => return Err("too many attempts. Try again in a minute".into()),
        Ok(UNAVAILABLE) => {
            return Err("this node cannot issue certificates. Its log has the reason".into());
        }
        _ => return Err("this is not a node, or it is busy".into()),
    }
    let mut context = SslContext::builder(SslMethod::tls_client())?;
    context.set_min_proto_version(Some(SslVersion::TLS1_3))?;
    let mut stream = SslStream::new(Ssl::new(&context.build())?, tcp)?;
    let handshake = Pin::new(&mut stream).connect().await;
    handshake.map_err(|error| handshake_error(&error))?;
    if !is_certified(stream.ssl(), &token.fingerprint) {
        let why = "its certificate is not from the certificate authority that the token names. Either the certificates \
                   were rotated after `muster cluster invite`, or another machine intercepts the connection";
        return Err(why.into());
    }
    Ok(stream)
}

/// Whether the certificate authority with this fingerprint has signed the peer's certificate.
fn is_certified(ssl: &SslRef, fingerprint: &[u8; 32]) -> bool {
    let is_pinned = |certificate: &&X509Ref| {
        certificate
            .to_der()
            .is_ok_and(|der| sha256(&der) == *fingerprint)
    };
    let verify = || {
        let authority = ssl
            .peer_cert_chain()?
            .iter()
            .find(is_pinned)?
            .public_key()
            .ok()?;
        ssl.peer_certificate()?.verify(&authority).ok()
    };
    verify() == Some(true)
}
