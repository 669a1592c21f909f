//! Asks each STUN server for a binding (RFC 8489). At each TURN server, makes two allocations
//! (RFC 8656) with the shared secret, and sends data from one to the other.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::join_all;
use muster_certificates::now;
use muster_config::trimmed;
use muster_proto::sasl::Hash;
use muster_proto::stun_turn::CallServer;
use openssl::hash::{MessageDigest, hash};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UdpSocket;

use super::network::{Stream, in_time};
use super::{Check, Run, Severity};

const MAGIC_COOKIE: [u8; 4] = [0x21, 0x12, 0xa4, 0x42];
const HEADER_BYTES: usize = 20;
const BINDING: u16 = 0x0001;
const ALLOCATE: u16 = 0x0003;
const REFRESH: u16 = 0x0004;
const CREATE_PERMISSION: u16 = 0x0008;
const SEND_INDICATION: u16 = 0x0016;
const USERNAME: u16 = 0x0006;
const MESSAGE_INTEGRITY: u16 = 0x0008;
const ERROR_CODE: u16 = 0x0009;
const LIFETIME: u16 = 0x000d;
const XOR_PEER_ADDRESS: u16 = 0x0012;
const DATA: u16 = 0x0013;
const REALM: u16 = 0x0014;
const NONCE: u16 = 0x0015;
const XOR_RELAYED_ADDRESS: u16 = 0x0016;
const REQUESTED_TRANSPORT: u16 = 0x0019;
/// The value of [`REQUESTED_TRANSPORT`] for UDP.
const UDP: &[u8] = &[17, 0, 0, 0];
/// The attribute with which [`REFRESH`] ends an allocation.
const RELEASE: (u16, &[u8]) = (LIFETIME, &[0; 4]);
/// The interval at which a datagram is repeated.
const RETRANSMIT_AFTER: Duration = Duration::from_millis(500);
/// The time after which relayed data counts as lost.
const RELAY_TIME_MAX: Duration = Duration::from_secs(3);

enum Transport {
    Datagrams(UdpSocket),
    Stream(Stream),
}

/// A response or an indication, with its header.
struct Response(Vec<u8>);

/// A connection to a TURN server, with credentials like those of clients.
struct Caller {
    transport: Transport,
    user: String,
    realm: Vec<u8>,
    nonce: Vec<u8>,
    key: Vec<u8>,
}

/// The result of a probe of a server that answers.
enum Outcome {
    Answered,
    /// The address of the first relay, and the result of the call through both.
    Allocated(Ipv4Addr, Call),
    /// The error code.
    Refused(u16),
    /// An allocation succeeded without credentials.
    OpenRelay,
    /// Why its certificate is invalid.
    Untrusted(&'static str),
}

/// The result of sending data from one relay to another.
enum Call {
    /// The data has arrived.
    Connected {
        /// The relay has also reached a socket of this process from within this machine.
        reaches_programs: bool,
    },
    /// The code with which the server has refused a permission.
    Refused(u16),
    Lost,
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
        Ok((host, Outcome::Allocated(relay, _)))
            if rules.allows_address(host) && !rules.allows_address(relay.into()) =>
        {
            add(
                Severity::Error,
                &format!(
                    "offers the relay address {relay}, which clients on the Internet cannot reach"
                ),
                "Set external-ip=PUBLIC/PRIVATE in the configuration of coturn, with both addresses of its machine.",
            )
        }
        Ok((_, Outcome::Allocated(relay, Call::Connected { reaches_programs }))) => {
            add(
                Severity::Ok,
                &format!("accepts the secret, and carries data between two relays at {relay}"),
                "",
            );
            if reaches_programs {
                add(
                    Severity::Warning,
                    "lets callers send packets to the other programs of this machine",
                    "Load the firewall rule turnserver.nft, which `muster init --turn` writes.",
                );
            }
        }
        Ok((_, Outcome::Allocated(_, Call::Refused(code)))) => add(
            Severity::Error,
            &format!(
                "refuses data between two of its relays with error {code}, so calls that need two relays fail"
            ),
            "Behind NAT, set external-ip=PUBLIC/PRIVATE in the configuration of coturn, with both addresses of its machine.",
        ),
        Ok((_, Outcome::Allocated(relay, Call::Lost))) => add(
            Severity::Error,
            &format!(
                "loses data between two of its relays at {relay}, so calls that need two relays fail"
            ),
            "Open the relay ports in the firewall. They must be the same in turnserver.conf and turnserver.nft.",
        ),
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
    let outcome = async {
        let mut transport = connect(run, server, address).await?;
        if !server.is_relay() {
            let response = transport.send(&request(BINDING, &[], None)).await?;
            return Ok(response.error().map_or(Outcome::Answered, Outcome::Refused));
        }

        let secret = secret.unwrap_or_default();
        let (mut first, from) = Caller::allocate(transport, secret).await?;
        let outcome = async {
            let transport = connect(run, server, address).await?;
            let (mut second, to) = Caller::allocate(transport, secret).await?;
            let call = call((&mut first, from), (&mut second, to)).await?;
            second.release().await?;
            Ok(Outcome::Allocated(*from.ip(), call))
        }
        .await;
        first.release().await?;
        outcome
    };

    match outcome.await {
        Ok(outcome) | Err(Stop::Found(outcome)) => Ok((address.ip(), outcome)),
        Err(Stop::Failed(error)) => Err(error),
    }
}

/// The reason for which a probe ends early.
enum Stop {
    Found(Outcome),
    Failed(io::Error),
}

impl From<io::Error> for Stop {
    fn from(error: io::Error) -> Self {
        Self::Failed(error)
    }
}

async fn connect(
    run: &Run<'_>,
    server: &CallServer,
    address: SocketAddr,
) -> Result<Transport, Stop> {
    if server.transport == "udp" {
        return Ok(Transport::Datagrams(socket_towards(address).await?));
    }

    let stream: Stream = Box::new(tokio::net::TcpStream::connect(address).await?);
    if !server.kind.ends_with('s') {
        return Ok(Transport::Stream(stream));
    }
    let (encrypted, presented) = run.network.encrypt(stream, &server.host, b"").await?;
    match presented.error {
        Some(why) => Err(Stop::Found(Outcome::Untrusted(why))),
        None => Ok(Transport::Stream(encrypted)),
    }
}

/// A connected UDP socket. Connecting it sends nothing.
async fn socket_towards(address: SocketAddr) -> io::Result<UdpSocket> {
    let any: IpAddr = if address.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(address).await?;
    Ok(socket)
}

/// Sends data from one relay to another, and to a socket that stands for any other program of this
/// machine.
async fn call(
    (sender, from): (&mut Caller, SocketAddrV4),
    (receiver, to): (&mut Caller, SocketAddrV4),
) -> io::Result<Call> {
    if let Some(code) = sender.permit(to).await?.or(receiver.permit(from).await?) {
        return Ok(Call::Refused(code));
    }
    let data = rand::random::<[u8; 16]>();

    // This packet goes first, so it has arrived or is dropped when the data of the call arrives.
    let program = own_socket(from).await;
    if let Some((_, address)) = program
        && sender.permit(address).await?.is_none()
    {
        sender.relay(address, &data).await?;
    }

    let is_data = |message: &Response| message.attribute(DATA) == Some(&data[..]);
    let arrival = async {
        loop {
            sender.relay(to, &data).await?;
            if receiver.transport.receive(is_data).await?.is_some() {
                return io::Result::Ok(());
            }
        }
    };
    let Ok(arrived) = tokio::time::timeout(RELAY_TIME_MAX, arrival).await else {
        return Ok(Call::Lost);
    };
    arrived?;

    // A relay on another machine reaches this one as the Internet does. Only an address of this
    // machine can be bound.
    let source = program.and_then(|(socket, _)| socket.recv_from(&mut [0; 16]).ok());
    let reaches_programs =
        source.is_some_and(|(_, source)| std::net::UdpSocket::bind((source.ip(), 0)).is_ok());
    Ok(Call::Connected { reaches_programs })
}

/// A socket that does not block, at the address from which this machine reaches a relay. `None`:
/// the machine has no such address.
async fn own_socket(relay: SocketAddrV4) -> Option<(std::net::UdpSocket, SocketAddrV4)> {
    let own = socket_towards(relay.into()).await.ok()?.local_addr().ok()?;
    let socket = std::net::UdpSocket::bind((own.ip(), 0)).ok()?;
    socket.set_nonblocking(true).ok()?;

    match socket.local_addr().ok()? {
        SocketAddr::V4(address) => Some((socket, address)),
        SocketAddr::V6(_) => None,
    }
}

impl Caller {
    /// Logs in, and allocates a relay. Returns its address, too.
    async fn allocate(
        mut transport: Transport,
        secret: &[u8],
    ) -> Result<(Self, SocketAddrV4), Stop> {
        let udp = (REQUESTED_TRANSPORT, UDP);
        let challenge = transport.send(&request(ALLOCATE, &[udp], None)).await?;
        let (realm, nonce) = match (
            challenge.error(),
            challenge.attribute(REALM).zip(challenge.attribute(NONCE)),
        ) {
            (Some(401), Some(parameters)) => parameters,
            (Some(code), _) => return Err(Stop::Found(Outcome::Refused(code))),
            (None, _) => {
                transport.send(&request(REFRESH, &[RELEASE], None)).await?;
                return Err(Stop::Found(Outcome::OpenRelay));
            }
        };

        let user = format!("{}:muster-doctor", now() + 300);
        let password = STANDARD.encode(Hash::Sha1.hmac(secret, user.as_bytes()));
        let key = hash(
            MessageDigest::md5(),
            &[user.as_bytes(), realm, password.as_bytes()].join(&b':'),
        );
        let mut caller = Self {
            transport,
            user,
            realm: realm.to_vec(),
            nonce: nonce.to_vec(),
            key: key.map_err(io::Error::from)?.to_vec(),
        };

        let response = caller.ask(ALLOCATE, udp).await?;
        if let Some(code) = response.error() {
            return Err(Stop::Found(Outcome::Refused(code)));
        }
        // A relay has an IPv4 address unless the request asks for IPv6.
        match response.attribute(XOR_RELAYED_ADDRESS) {
            Some(&[_, 1, high, low, a, b, c, d]) => {
                let port = u16::from_be_bytes([high, low]);
                Ok((caller, masked(SocketAddrV4::new([a, b, c, d].into(), port))))
            }
            _ => Err(io::Error::other("the answer has no relay address").into()),
        }
    }

    /// Sends a signed request with one attribute, and waits for its response.
    async fn ask(&mut self, method: u16, attribute: (u16, &[u8])) -> io::Result<Response> {
        let attributes = [
            attribute,
            (USERNAME, self.user.as_bytes()),
            (REALM, &self.realm),
            (NONCE, &self.nonce),
        ];
        let request = request(method, &attributes, Some(&self.key));
        self.transport.send(&request).await
    }

    /// Lets the relay exchange data with a peer. Returns the code of a refusal.
    async fn permit(&mut self, peer: SocketAddrV4) -> io::Result<Option<u16>> {
        let peer = peer_address(peer);
        Ok(self
            .ask(CREATE_PERMISSION, (XOR_PEER_ADDRESS, &peer))
            .await?
            .error())
    }

    /// Has the relay send data to a peer.
    async fn relay(&mut self, peer: SocketAddrV4, data: &[u8]) -> io::Result<()> {
        let peer = peer_address(peer);
        let indication = request(
            SEND_INDICATION,
            &[(XOR_PEER_ADDRESS, &peer), (DATA, data)],
            None,
        );
        self.transport.write(&indication).await
    }

    async fn release(mut self) -> io::Result<()> {
        self.ask(REFRESH, RELEASE).await.map(drop)
    }
}

/// Applies the XOR of STUN to an address, or removes it (RFC 8489 §14.2).
fn masked(address: SocketAddrV4) -> SocketAddrV4 {
    let [high, low, ..] = MAGIC_COOKIE;
    let ip = address.ip().to_bits() ^ u32::from_be_bytes(MAGIC_COOKIE);
    SocketAddrV4::new(ip.into(), address.port() ^ u16::from_be_bytes([high, low]))
}

/// The value of [`XOR_PEER_ADDRESS`].
fn peer_address(peer: SocketAddrV4) -> Vec<u8> {
    let peer = masked(peer);
    [&[0, 1][..], &peer.port().to_be_bytes(), &peer.ip().octets()].concat()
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
        let is_response =
            |message: &Response| message.0.get(4..HEADER_BYTES) == request.get(4..HEADER_BYTES);
        loop {
            self.write(request).await?;
            if let Some(response) = self.receive(is_response).await? {
                return Ok(response);
            }
        }
    }

    async fn write(&mut self, message: &[u8]) -> io::Result<()> {
        match self {
            Self::Datagrams(socket) => socket.send(message).await.map(drop),
            Self::Stream(stream) => stream.write_all(message).await,
        }
    }

    /// Waits for a message, and skips all others. `None`: a datagram may have been lost.
    async fn receive(
        &mut self,
        is_wanted: impl Fn(&Response) -> bool,
    ) -> io::Result<Option<Response>> {
        let deadline = tokio::time::Instant::now() + RETRANSMIT_AFTER;
        loop {
            let mut bytes = vec![0; 2048];
            match self {
                Self::Datagrams(socket) => {
                    let Ok(count) =
                        tokio::time::timeout_at(deadline, socket.recv(&mut bytes)).await
                    else {
                        return Ok(None);
                    };
                    bytes.truncate(count?);
                }
                Self::Stream(stream) => {
                    stream.read_exact(&mut bytes[..HEADER_BYTES]).await?;
                    if bytes[4..8] != MAGIC_COOKIE {
                        return Err(io::Error::other("the answer is not STUN"));
                    }
                    let length = usize::from(u16::from_be_bytes([bytes[2], bytes[3]]));
                    bytes.resize(HEADER_BYTES + length, 0);
                    stream.read_exact(&mut bytes[HEADER_BYTES..]).await?;
                }
            }

            let message = Response(bytes);
            if is_wanted(&message) {
                return Ok(Some(message));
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
