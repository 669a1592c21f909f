//! The PROXY protocol, versions 1 and 2: a load balancer names the client in a header before the
//! first byte of a connection.
//!
//! The crate `ppp` parses the header. This file reads exactly its bytes, so the bytes of the client
//! stay in the socket.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use ppp::{v1, v2};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::task::{AbortHandle, JoinSet};

/// The time in which a proxy must send the whole header.
const TIME_MAX: Duration = Duration::from_secs(5);
/// The size of the longest header of version 1 (§2.1).
const V1_BYTES_MAX: usize = 107;
/// The size of the fixed part of version 2. Its last two bytes are the length of the rest (§2.2).
const V2_FIXED_BYTES: usize = 16;
/// The size of the longest header of version 2, with its extensions (TLVs).
const V2_BYTES_MAX: usize = 4096;
/// The number of connections of one listener that wait for their headers. A further one
/// closes the oldest.
const PENDING_MAX: usize = 1024;
/// The interval at which refused headers are logged.
const LOG_EVERY: Duration = Duration::from_secs(10);

muster_metrics::declare! {
    Counter muster_proxy_header_errors_total():
        "Connections and requests of proxies that were refused for a missing, late or invalid header.";
}

/// Counts and logs a connection or a request that a proxy has sent without a valid header.
pub fn report(proxy: SocketAddr, error: &dyn std::fmt::Display) {
    static LOGGED: Mutex<Option<Instant>> = Mutex::new(None);
    muster_proxy_header_errors_total().increment(1);
    let mut logged = LOGGED.lock();
    if logged.is_none_or(|at| at.elapsed() >= LOG_EVERY) {
        *logged = Some(Instant::now());
        tracing::warn!(%proxy, %error, "a client of a proxy was refused: compare the settings of the proxy with proxies and proxy_protocol of the listener");
    }
}

/// Reads the header of a connection from `proxy`, and returns the address of the client. That is
/// `proxy` itself if the header names no IP address, as in a health check. `None`: the caller must
/// close the connection.
pub async fn client(tcp: &mut TcpStream, proxy: SocketAddr) -> Option<SocketAddr> {
    let header = async {
        // A health check may connect and close without a byte. That is no error.
        if !matches!(tcp.peek(&mut [0]).await, Ok(1)) {
            return Ok(None);
        }
        read(tcp).await.map(|source| Some(source.unwrap_or(proxy)))
    };
    let late = |_| {
        Err(io::Error::other(
            "the PROXY header did not arrive within 5 seconds",
        ))
    };
    let header = tokio::time::timeout(TIME_MAX, header)
        .await
        .unwrap_or_else(late);
    header
        .inspect_err(|error| report(proxy, error))
        .ok()
        .flatten()
}

/// Reads a header of either version, and returns its source address.
async fn read(tcp: &mut TcpStream) -> io::Result<Option<SocketAddr>> {
    let mut start = [0; 5];
    tcp.read_exact(&mut start).await?;
    if start == v1::PROTOCOL_PREFIX.as_bytes() {
        read_v1(tcp, start.to_vec()).await
    } else if v2::PROTOCOL_PREFIX.starts_with(&start) {
        read_v2(tcp, start.to_vec()).await
    } else {
        Err(io::Error::other(
            "the connection does not begin with a PROXY header",
        ))
    }
}

async fn read_v1(tcp: &mut TcpStream, mut line: Vec<u8>) -> io::Result<Option<SocketAddr>> {
    while line.last() != Some(&b'\n') {
        if line.len() == V1_BYTES_MAX {
            return Err(io::Error::other(
                "the PROXY header is longer than 107 bytes",
            ));
        }
        let mut buffer = [0; V1_BYTES_MAX];
        let arrived = tcp.peek(&mut buffer[line.len()..]).await?;
        let end = buffer[line.len()..].iter().position(|byte| *byte == b'\n');
        // After the end of the connection nothing has arrived, and reading one byte fails.
        let part = &mut buffer[..end.map_or(arrived.max(1), |end| end + 1)];
        tcp.read_exact(part).await?;
        line.extend_from_slice(part);
    }
    Ok(
        match v1::Header::try_from(&line[..])
            .map_err(io::Error::other)?
            .addresses
        {
            v1::Addresses::Tcp4(four) => Some((four.source_address, four.source_port).into()),
            v1::Addresses::Tcp6(six) => {
                Some((six.source_address.to_canonical(), six.source_port).into())
            }
            v1::Addresses::Unknown => None,
        },
    )
}

async fn read_v2(tcp: &mut TcpStream, mut bytes: Vec<u8>) -> io::Result<Option<SocketAddr>> {
    let known = bytes.len();
    bytes.resize(V2_FIXED_BYTES, 0);
    tcp.read_exact(&mut bytes[known..]).await?;
    let length = V2_FIXED_BYTES + usize::from(u16::from_be_bytes([bytes[14], bytes[15]]));
    if length > V2_BYTES_MAX {
        return Err(io::Error::other(
            "the PROXY header is longer than 4096 bytes",
        ));
    }
    bytes.resize(length, 0);
    tcp.read_exact(&mut bytes[V2_FIXED_BYTES..]).await?;
    let header = v2::Header::try_from(&bytes[..]).map_err(io::Error::other)?;
    Ok(match header.addresses {
        _ if header.command == v2::Command::Local => None,
        v2::Addresses::IPv4(four) => Some((four.source_address, four.source_port).into()),
        v2::Addresses::IPv6(six) => {
            Some((six.source_address.to_canonical(), six.source_port).into())
        }
        v2::Addresses::Unspecified | v2::Addresses::Unix(_) => None,
    })
}

/// The connections of a listener that wait for their headers. Each has its own task, so
/// none delays another.
#[derive(Default)]
pub struct PendingHeaders {
    tasks: JoinSet<Option<(TcpStream, SocketAddr)>>,
    oldest_first: VecDeque<(SocketAddr, AbortHandle)>,
}

impl PendingHeaders {
    /// Starts to read the header of a connection.
    pub fn push(&mut self, mut tcp: TcpStream, proxy: SocketAddr) {
        if self.oldest_first.len() == PENDING_MAX {
            self.oldest_first.retain(|(_, task)| !task.is_finished());
        }
        if self.oldest_first.len() == PENDING_MAX
            && let Some((proxy, oldest)) = self.oldest_first.pop_front()
        {
            oldest.abort();
            report(proxy, &"too many connections wait for their PROXY headers");
        }
        let task = self
            .tasks
            .spawn_local(async move { client(&mut tcp, proxy).await.map(|client| (tcp, client)) });
        self.oldest_first.push_back((proxy, task));
    }

    /// Whether no connection waits.
    pub fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }

    /// The next connection with a valid header, and its client. `None`: no connection waits. The
    /// future can be cancelled.
    pub async fn next(&mut self) -> Option<(TcpStream, SocketAddr)> {
        loop {
            if let Ok(Some(connection)) = self.tasks.join_next().await? {
                return Some(connection);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpListener;

    use super::*;

    const PROXY: &str = "10.0.0.1:9";

    async fn connection(listener: &TcpListener) -> (TcpStream, TcpStream) {
        let near = TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        near.set_nodelay(true).unwrap();
        (near, listener.accept().await.unwrap().0)
    }

    /// Sends bytes in packets of a size. Returns the client, and the bytes that were
    /// left in the socket.
    async fn outcome(bytes: &[u8], packet_bytes: usize) -> Option<(String, Vec<u8>)> {
        let (mut near, mut far) =
            connection(&TcpListener::bind("127.0.0.1:0").await.unwrap()).await;
        let send = async move {
            for packet in bytes.chunks(packet_bytes) {
                near.write_all(packet).await.unwrap();
                tokio::task::yield_now().await;
            }
        };
        let client = tokio::join!(send, client(&mut far, PROXY.parse().unwrap())).1?;
        let mut rest = Vec::new();
        far.read_to_end(&mut rest).await.unwrap();
        Some((client.to_string(), rest))
    }

    fn binary(command: u8, family: u8, payload: &[u8]) -> Vec<u8> {
        let length = u16::try_from(payload.len()).unwrap().to_be_bytes();
        [v2::PROTOCOL_PREFIX, &[command, family], &length, payload].concat()
    }

    const FOUR: [u8; 12] = [192, 0, 2, 7, 10, 0, 0, 2, 0, 80, 0, 1];

    #[tokio::test]
    async fn a_header_names_the_client_and_leaves_the_following_bytes() {
        let six = [
            &[0x20, 1, 0xd, 0xb8][..],
            &[0; 11],
            &[7],
            &[0; 16],
            &[0, 80, 0, 1],
        ]
        .concat();
        let extended = [&FOUR[..], &[0xea, 1, 0], &[b'\n'; 256]].concat();
        for (header, expected) in [
            (
                b"PROXY TCP4 192.0.2.7 10.0.0.2 80 1\r\n".to_vec(),
                "192.0.2.7:80",
            ),
            (
                b"PROXY TCP6 2001:db8::7 ::1 80 1\r\n".to_vec(),
                "[2001:db8::7]:80",
            ),
            (
                b"PROXY TCP6 ::ffff:192.0.2.7 ::1 80 1\r\n".to_vec(),
                "192.0.2.7:80",
            ),
            (b"PROXY UNKNOWN\r\n".to_vec(), PROXY),
            (binary(0x21, 0x11, &FOUR), "192.0.2.7:80"),
            (binary(0x21, 0x21, &six), "[2001:db8::7]:80"),
            (binary(0x21, 0x11, &extended), "192.0.2.7:80"),
            (binary(0x20, 0x11, &FOUR), PROXY),
            (binary(0x20, 0, &[]), PROXY),
        ] {
            for packet_bytes in [1, 7, 4096] {
                let rest = b"\x16\x03\r\nPROXY".to_vec();
                let found = outcome(&[&header[..], &rest].concat(), packet_bytes).await;
                assert_eq!(
                    found,
                    Some((expected.to_owned(), rest)),
                    "{header:?} in packets of {packet_bytes}"
                );
            }
        }
    }

    #[tokio::test]
    async fn a_missing_invalid_or_oversized_header_is_refused() {
        for bytes in [
            Vec::new(),
            b"<stream:stream>".to_vec(),
            b"PROXY TCP4 192.0.2.7".to_vec(),
            b"PROXY TCP4 192.0.2.777 10.0.0.2 80 1\r\n".to_vec(),
            b"PROXY TCP4 192.0.2.7 10.0.0.2 80 1\n".to_vec(),
            format!("PROXY UNKNOWN {}\r\n", "x".repeat(100)).into_bytes(),
            binary(0x31, 0x11, &FOUR),
            binary(0x21, 0x21, &FOUR),
            binary(0x21, 0x11, &[0; V2_BYTES_MAX]),
        ] {
            assert_eq!(outcome(&bytes, 8192).await, None, "{bytes:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_unfinished_header_times_out() {
        let (mut near, mut far) =
            connection(&TcpListener::bind("127.0.0.1:0").await.unwrap()).await;
        near.write_all(b"PROXY TCP4").await.unwrap();
        assert_eq!(client(&mut far, PROXY.parse().unwrap()).await, None);
    }

    #[tokio::test]
    async fn silent_connections_do_not_keep_others_out() {
        crate::listen::raise_descriptor_limit();
        let test = async {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let mut pending = PendingHeaders::default();
            let mut all = Vec::new();
            for _ in 0..=PENDING_MAX {
                let (near, far) = connection(&listener).await;
                pending.push(far, PROXY.parse().unwrap());
                all.push(near);
            }
            assert!(pending.oldest_first.len() <= PENDING_MAX);
            all[PENDING_MAX]
                .write_all(&binary(0x21, 0x11, &FOUR))
                .await
                .unwrap();
            assert_eq!(pending.next().await.unwrap().1.to_string(), "192.0.2.7:80");
            assert_eq!(
                all[0].read(&mut [0]).await.unwrap(),
                0,
                "the oldest connection is closed"
            );
        };
        tokio::task::LocalSet::new().run_until(test).await;
    }
}
