//! Asks each STUN server for a binding (RFC 8489), and each TURN server for an allocation
//! (RFC 8656) with the shared secret.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::join_all;
use muster_proto::sasl::Hash;
use muster_proto::stun_turn::CallServer;
use openssl::hash::{MessageDigest, hash};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UdpSocket;

use super::network::{Stream, in_time};
use super::{Check, Run, Severity};
use muster_config::trimmed;
use muster_runtime::certificates::now;

const MAGIC_COOKIE: [u8; 4] = [0x21, 0x12, 0xa4, 0x42];
const HEADER_BYTES: usize = 20;
const BINDING: u16 = 0x0001;
const ALLOCATE: u16 = 0x0003;
const REFRESH: u16 = 0x0004;
const USERNAME: u16 = 0x0006;
const MESSAGE_INTEGRITY: u16 = 0x0008;
const ERROR_CODE: u16 = 0x0009;
const LIFETIME: u16 = 0x000d;
const REALM: u16 = 0x0014;
const NONCE: u16 = 0x0015;
const XOR_RELAYED_ADDRESS: u16 = 0x0016;
const REQUESTED_TRANSPORT: u16 = 0x0019;
/// The value of [`REQUESTED_TRANSPORT`] for UDP.
const UDP: &[u8] = &[17, 0, 0, 0];
/// The interval at which a datagram is repeated.
const RETRANSMIT_AFTER: Duration = Duration::from_millis(500);

enum Transport {
    Datagrams(UdpSocket),
    Stream(Stream),
}

/// A response with its header.
struct Response(Vec<u8>);

/// The result of a probe of a server that answers.
enum Outcome {
    Answered,
    /// The address of the relay.
    Allocated(Ipv4Addr),
    /// The error code.
    Refused(u16),
    /// An allocation succeeded without credentials.
    OpenRelay,
    /// Why its certificate is invalid.
    Untrusted(&'static str),
}

pub(super) async fn check(run: &Run<'_>) {
    let calls = &run.config.calls;
    let servers: Vec<_> = calls
        .servers
        .iter()
        .filter_map(|uri| Some((uri, CallServer::parse(uri)?)))
        .collect();
    if !servers.iter().any(|(_, server)| server.is_relay()) {
        let fix =
            "Without one, many calls between home networks fail. See [calls] in the settings.";
        run.add(
            Check::Turn,
            Severity::Skipped,
            "No TURN server is configured.",
            fix,
        );
    }
    let secret = calls
        .secret_file
        .as_ref()
        .and_then(|file| file.read().ok())
        .map(trimmed);
    join_all(
        servers
            .iter()
            .map(|(uri, server)| check_server(run, uri, server, secret.as_deref())),
    )
    .await;
}

async fn check_server(run: &Run<'_>, uri: &str, server: &CallServer, secret: Option<&[u8]>) {
    let add =
        |level, what: &str, fix: &str| run.add(Check::Turn, level, format!("{uri} {what}."), fix);
    if server.kind.ends_with('s') && server.transport == "udp" {
        return add(
            Severity::Skipped,
            "uses DTLS, which this check does not support",
            "",
        );
    }
    let rules = run.config.options.federation.rules();
    match in_time(probe(run, server, secret)).await {
        Ok((_, Outcome::Answered)) => add(Severity::Ok, "answers a STUN request", ""),
        Ok((host, Outcome::Allocated(relay)))
            if rules.allows_address(host) && !rules.allows_address(relay.into()) =>
        {
            add(
                Severity::Error,
                &format!(
                    "offers the relay address {relay}, which clients on the Internet cannot reach"
                ),
                "Set external-ip in the configuration of coturn to the public address.",
            )
        }
        Ok((_, Outcome::Allocated(relay))) => {
            add(
                Severity::Ok,
                &format!("accepts the secret, and allocates a relay at {relay}"),
                "",
            );
        }
        Ok((_, Outcome::Refused(401))) => add(
            Severity::Error,
            "refuses the credentials, so relayed calls fail",
            "Give calls.secret_file the value of static-auth-secret, set use-auth-secret in coturn, and compare the clocks.",
        ),
        Ok((_, Outcome::Refused(code))) => add(
            Severity::Error,
            &format!("refuses the request with error {code}"),
            "Read the log of the TURN server, and check its quotas and its range of relay ports.",
        ),
        Ok((_, Outcome::OpenRelay)) => {
            add(
                Severity::Warning,
                "relays for anybody, without credentials",
                "Set use-auth-secret in coturn.",
            );
        }
        Ok((_, Outcome::Untrusted(why))) => {
            add(
                Severity::Error,
                &format!("has an invalid certificate: {why}"),
                "Give it a certificate for this name.",
            );
        }
        Err(error) => add(
            Severity::Error,
            &format!("cannot be reached: {error}"),
            &format!(
                "Start the server, check its DNS record, and open port {}/{} in the firewall.",
                server.port, server.transport
            ),
        ),
    }
}

/// Probes the first address of a server, and returns that address with the
/// outcome. IPv4 comes first.
async fn probe(
    run: &Run<'_>,
    server: &CallServer,
    secret: Option<&[u8]>,
) -> io::Result<(IpAddr, Outcome)> {
    let addresses = run.network.resolve(&server.host, server.port).await?;
    let address = addresses
        .into_iter()
        .min_by_key(SocketAddr::is_ipv6)
        .ok_or(io::ErrorKind::NotFound)?;
    let mut transport = if server.transport == "udp" {
        let any: IpAddr = if address.is_ipv4() {
            Ipv4Addr::UNSPECIFIED.into()
        } else {
            Ipv6Addr::UNSPECIFIED.into()
        };
        let socket = UdpSocket::bind((any, 0)).await?;
        socket.connect(address).await?;
        Transport::Datagrams(socket)
    } else {
        let mut stream: Stream = Box::new(tokio::net::TcpStream::connect(address).await?);
        if server.kind.ends_with('s') {
            let (encrypted, presented) = run.network.encrypt(stream, &server.host, b"").await?;
            if let Some(why) = presented.error {
                return Ok((address.ip(), Outcome::Untrusted(why)));
            }
            stream = encrypted;
        }
        Transport::Stream(stream)
    };
    let outcome = if server.is_relay() {
        allocate(&mut transport, secret.unwrap_or_default()).await?
    } else {
        transport
            .send(&request(BINDING, &[], None))
            .await?
            .error()
            .map_or(Outcome::Answered, Outcome::Refused)
    };
    Ok((address.ip(), outcome))
}

/// Allocates a relay with credentials like those of clients, and releases it.
async fn allocate(transport: &mut Transport, secret: &[u8]) -> io::Result<Outcome> {
    let release = (LIFETIME, &[0_u8; 4][..]);
    let challenge = transport
        .send(&request(ALLOCATE, &[(REQUESTED_TRANSPORT, UDP)], None))
        .await?;
    let (realm, nonce) = match (
        challenge.error(),
        challenge.attribute(REALM).zip(challenge.attribute(NONCE)),
    ) {
        (Some(401), Some(parameters)) => parameters,
        (Some(code), _) => return Ok(Outcome::Refused(code)),
        (None, _) => {
            return transport
                .send(&request(REFRESH, &[release], None))
                .await
                .map(|_| Outcome::OpenRelay);
        }
    };
    let user = format!("{}:muster-doctor", now() + 300);
    let password = STANDARD.encode(Hash::Sha1.hmac(secret, user.as_bytes()));
    let key = hash(
        MessageDigest::md5(),
        &[user.as_bytes(), realm, password.as_bytes()].join(&b':'),
    )?;
    let signed = |method, first| {
        request(
            method,
            &[
                first,
                (USERNAME, user.as_bytes()),
                (REALM, realm),
                (NONCE, nonce),
            ],
            Some(&key),
        )
    };
    let response = transport
        .send(&signed(ALLOCATE, (REQUESTED_TRANSPORT, UDP)))
        .await?;
    if let Some(code) = response.error() {
        return Ok(Outcome::Refused(code));
    }
    transport.send(&signed(REFRESH, release)).await?;
    // A relay has an IPv4 address unless the request asks for IPv6.
    match response.attribute(XOR_RELAYED_ADDRESS) {
        Some(&[_, 1, _, _, a, b, c, d]) => Ok(Outcome::Allocated(
            (u32::from_be_bytes([a, b, c, d]) ^ u32::from_be_bytes(MAGIC_COOKIE)).into(),
        )),
        _ => Err(io::Error::other("the answer has no relay address")),
    }
}

/// Encodes a request. With a key, it ends with [`MESSAGE_INTEGRITY`].
fn request(method: u16, attributes: &[(u16, &[u8])], key: Option<&[u8]>) -> Vec<u8> {
    let length = |bytes: usize| u16::try_from(bytes).unwrap_or(u16::MAX).to_be_bytes();
    let encode = |kind: u16, value: &[u8]| {
        let padding = &[0; 3][..value.len().next_multiple_of(4) - value.len()];
        [
            &kind.to_be_bytes()[..],
            &length(value.len()),
            value,
            padding,
        ]
        .concat()
    };
    let body: Vec<u8> = attributes
        .iter()
        .flat_map(|(kind, value)| encode(*kind, value))
        .collect();
    // The length includes the signature: a header of 4 bytes, and 20 bytes of HMAC-SHA1.
    let total = length(body.len() + if key.is_some() { 24 } else { 0 });
    let id = rand::random::<[u8; 12]>();
    let mut message = [&method.to_be_bytes()[..], &total, &MAGIC_COOKIE, &id, &body].concat();
    if let Some(key) = key {
        message.extend(encode(MESSAGE_INTEGRITY, &Hash::Sha1.hmac(key, &message)));
    }
    message
}

impl Transport {
    /// Sends a request, and waits for its response. The caller limits the time.
    async fn send(&mut self, request: &[u8]) -> io::Result<Response> {
        let is_response = |bytes: &[u8]| bytes.get(4..HEADER_BYTES) == request.get(4..HEADER_BYTES);
        match self {
            Self::Datagrams(socket) => loop {
                socket.send(request).await?;
                let mut bytes = vec![0; 2048];
                let deadline = tokio::time::Instant::now() + RETRANSMIT_AFTER;
                while let Ok(count) =
                    tokio::time::timeout_at(deadline, socket.recv(&mut bytes)).await
                {
                    let received = &bytes[..count?];
                    if is_response(received) {
                        return Ok(Response(received.to_vec()));
                    }
                }
            },
            Self::Stream(stream) => {
                stream.write_all(request).await?;
                let mut bytes = vec![0; HEADER_BYTES];
                stream.read_exact(&mut bytes).await?;
                if !is_response(&bytes) {
                    return Err(io::Error::other("the answer is not STUN"));
                }
                bytes.resize(
                    HEADER_BYTES + usize::from(u16::from_be_bytes([bytes[2], bytes[3]])),
                    0,
                );
                stream.read_exact(&mut bytes[HEADER_BYTES..]).await?;
                Ok(Response(bytes))
            }
        }
    }
}

impl Response {
    fn attribute(&self, wanted: u16) -> Option<&[u8]> {
        let mut rest = self.0.get(HEADER_BYTES..)?;
        loop {
            let (&[a, b, c, d], tail) = rest.split_first_chunk()?;
            let length = usize::from(u16::from_be_bytes([c, d]));
            if u16::from_be_bytes([a, b]) == wanted {
                return tail.get(..length);
            }
            rest = tail.get(length.next_multiple_of(4)..)?;
        }
    }

    /// The code of an error response.
    fn error(&self) -> Option<u16> {
        let &[_, _, class, number, ..] = self.attribute(ERROR_CODE)? else {
            return None;
        };
        Some(u16::from(class & 7) * 100 + u16::from(number))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn fuzz_answers_of_a_stun_server() {
        let sample = request(
            ALLOCATE,
            &[(REALM, b"realm"), (ERROR_CODE, &[0, 0, 4, 1])],
            Some(b"key"),
        );
        muster_mutation::fuzz(&[&sample], 2 << 20, |_, answer| {
            let stream = tokio::io::join(io::Cursor::new(answer.to_vec()), tokio::io::sink());
            let response = Transport::Stream(Box::new(stream))
                .send(&sample)
                .now_or_never()
                .unwrap();
            response.is_ok_and(|it| it.error().is_some() && it.attribute(NONCE).is_none())
        });
    }
}
