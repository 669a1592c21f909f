//! The connections of the probes: name resolution, TCP, TLS and HTTP, each with a timeout.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::Pin;
use std::time::Duration;

use muster_actors::NameServers;
use muster_certificates::tls::{chain_of, handshake_error};
use muster_config::{Config, Listener};
use openssl::error::ErrorStack;
use openssl::ssl::{SslConnector, SslMethod, SslVerifyMode};
use openssl::x509::{X509, X509VerifyResult};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_openssl::SslStream;
use url::{Position, Url};

/// The timeout of one probe.
const PROBE_TIME_MAX: Duration = Duration::from_secs(5);
/// The size of the largest answer that is read.
const ANSWER_BYTES_MAX: usize = 64 * 1024;
/// The ALPN protocol of HTTP requests, preceded by its length.
pub(super) const ALPN_HTTP: &[u8] = b"\x08http/1.1";

/// The two directions of a connection.
pub(super) trait Duplex: AsyncRead + AsyncWrite + Unpin {}
impl<T: AsyncRead + AsyncWrite + Unpin> Duplex for T {}

/// A connection, with or without TLS.
pub(super) type Stream = Box<dyn Duplex>;

/// The certificate that a server has presented.
pub(super) struct Presented {
    pub(super) leaf: Option<X509>,
    /// Why it is not valid for the name. `None`: it is valid.
    pub(super) error: Option<&'static str>,
}

/// The head and the body of an HTTP response.
pub(super) struct HttpResponse {
    pub(super) status: u16,
    pub(super) location: Option<String>,
    pub(super) body: String,
}

/// The name servers and the trusted certificate authorities.
pub(super) struct Network {
    pub(super) name_servers: NameServers,
    pub(super) tls: SslConnector,
}

impl Network {
    /// Trusts the authorities of the system, of `federation.ca`, and of a development cluster.
    pub(super) async fn new(config: &Config) -> io::Result<Self> {
        let development = config
            .admin
            .cluster_directory
            .as_deref()
            .map(|directory| muster_demo::network::root(directory).join("ca.pem"));
        let files = [config.federation.ca.clone(), development];
        // Reading the authorities of the system takes tens of milliseconds.
        let tls = tokio::task::spawn_blocking(move || {
            let mut builder = SslConnector::builder(SslMethod::tls_client())?;
            for file in files.iter().flatten() {
                chain_of(file)?
                    .into_iter()
                    .try_for_each(|root| builder.cert_store_mut().add_cert(root))?;
            }
            // The probes report an invalid certificate, and continue.
            builder.set_verify(SslVerifyMode::NONE);
            Ok::<_, ErrorStack>(builder.build())
        });
        Ok(Self {
            name_servers: NameServers::new(&config.options.federation.rules()),
            tls: tls.await??,
        })
    }

    /// The addresses of a host as a program on this machine finds them.
    pub(super) async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        let mut addresses = NameServers::static_addresses(host);
        if addresses.is_empty() {
            addresses = self
                .name_servers
                .published_addresses(host)
                .await
                .unwrap_or_default();
        }
        // The system also knows search domains, such as those of Kubernetes.
        if addresses.is_empty() {
            let found = tokio::net::lookup_host((host, port)).await;
            return found
                .map(Iterator::collect)
                .map_err(|_| io::Error::other(format!("{host} has no address")));
        }
        Ok(addresses
            .into_iter()
            .map(|ip| SocketAddr::new(ip, port))
            .collect())
    }

    /// Connects to the first address of a host that answers.
    pub(super) async fn connect(&self, host: &str, port: u16) -> io::Result<Stream> {
        Ok(Box::new(
            TcpStream::connect(&self.resolve(host, port).await?[..]).await?,
        ))
    }

    /// Performs a TLS handshake. `alpn` can be empty.
    pub(super) async fn encrypt(
        &self,
        stream: Stream,
        name: &str,
        alpn: &[u8],
    ) -> io::Result<(Stream, Presented)> {
        let mut ssl = self.tls.configure()?.into_ssl(name)?;
        if !alpn.is_empty() {
            ssl.set_alpn_protos(alpn)?;
        }
        let mut stream = SslStream::new(ssl, stream)?;
        let handshake = Pin::new(&mut stream).connect().await;
        // Another connection of this thread would take the errors of the verification for its own.
        drop(ErrorStack::get());
        handshake.map_err(|error| handshake_error(&error))?;
        let result = stream.ssl().verify_result();
        let error = (result != X509VerifyResult::OK).then(|| result.error_string());
        let presented = Presented {
            leaf: stream.ssl().peer_certificate(),
            error,
        };
        Ok((Box::new(stream), presented))
    }
}

/// Limits the time of a probe.
pub(super) async fn in_time<T>(probe: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let late = |_| io::Error::new(io::ErrorKind::TimedOut, "no answer came in time");
    tokio::time::timeout(PROBE_TIME_MAX, probe)
        .await
        .map_err(late)?
}

/// The address at which this machine reaches one of its listeners.
pub(super) fn local_address(listener: &Listener) -> SocketAddr {
    let ip = match listener.address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(ip, listener.address.port())
}

/// Connects to a listener of this node. If this machine is one of the listener's proxies, it
/// sends a PROXY header.
pub(super) async fn connect_locally(listener: &Listener) -> io::Result<Stream> {
    // A listener on [::] also accepts IPv4, and a machine can lack the address ::1.
    let four = SocketAddr::from((Ipv4Addr::LOCALHOST, listener.address.port()));
    let addresses = [local_address(listener), four];
    let count = if listener.address.ip().is_unspecified() {
        2
    } else {
        1
    };
    let mut tcp = TcpStream::connect(&addresses[..count]).await?;
    if listener.proxy_protocol && listener.is_proxy(tcp.local_addr()?.ip()) {
        tcp.write_all(b"PROXY TCP4 127.0.0.1 127.0.0.1 1 1\r\n")
            .await?;
    }
    Ok(Box::new(tcp))
}

/// Sends a text, and reads until the answer is complete or the connection ends.
pub(super) async fn exchange(
    stream: &mut Stream,
    text: &str,
    is_complete: impl Fn(&str) -> bool,
) -> io::Result<String> {
    stream.write_all(text.as_bytes()).await?;
    let mut answer = String::new();
    let mut buffer = vec![0; 4096];
    while !is_complete(&answer) && answer.len() < ANSWER_BYTES_MAX {
        match stream.read(&mut buffer).await {
            Ok(0) => break,
            Ok(count) => answer.push_str(&String::from_utf8_lossy(&buffer[..count])),
            Err(error) if answer.is_empty() => return Err(error),
            // Many servers close without ending TLS.
            Err(_) => break,
        }
    }
    Ok(answer)
}

/// Sends one HTTP request. The body of a chunked response keeps its chunk headers.
pub(super) async fn http(
    mut stream: Stream,
    method: &str,
    url: &Url,
    body: &str,
) -> io::Result<HttpResponse> {
    let host = &url[Position::BeforeHost..Position::AfterPort];
    let target = &url[Position::BeforePath..];
    let head = format!(
        "host: {host}\r\nuser-agent: muster-doctor\r\nconnection: close\r\ncontent-length: {}",
        body.len()
    );
    let answer = exchange(
        &mut stream,
        &format!("{method} {target} HTTP/1.1\r\n{head}\r\n\r\n{body}"),
        |_| false,
    )
    .await?;
    let parse = || {
        let (head, body) = answer.split_once("\r\n\r\n")?;
        let status = head
            .strip_prefix("HTTP/")?
            .split(' ')
            .nth(1)?
            .get(..3)?
            .parse()
            .ok()?;
        let mut headers = head.lines().filter_map(|line| line.split_once(':'));
        let location = headers.find(|(name, _)| name.eq_ignore_ascii_case("location"));
        Some(HttpResponse {
            status,
            location: location.map(|(_, url)| url.trim().to_owned()),
            body: body.to_owned(),
        })
    };
    parse().ok_or_else(|| io::Error::other("the answer is not HTTP"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_failed_handshake_names_only_its_reason() {
        let options = muster_proto::testing::options();
        let tls = SslConnector::builder(SslMethod::tls_client()).unwrap();
        let network = Network {
            name_servers: NameServers::new(&options.federation.rules()),
            tls: tls.build(),
        };
        let (near, mut far) = tokio::io::duplex(ANSWER_BYTES_MAX);
        far.write_all(b"HTTP/1.1 400 Bad Request").await.unwrap();

        let outcome = network.encrypt(Box::new(near), "capulet.lit", b"").await;
        assert_eq!(
            outcome.err().unwrap().to_string(),
            "the TLS handshake failed (wrong version number)"
        );
    }
}
