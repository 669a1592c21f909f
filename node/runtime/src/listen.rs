//! Listening sockets. They are bound before anything else starts, and accept connections also when file descriptors run
//! out.

use std::fs::Permissions;
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::net::sockopt;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::net::{TcpListener, TcpSocket};
use tokio::task::JoinSet;

use crate::error::StartError;
use crate::proxy_protocol::PendingHeaders;

/// The number of connections that the kernel queues until they are accepted.
const BACKLOG: u32 = 4096;
/// File descriptors that clients cannot use: for HTTP connections and for links to up to a hundred nodes.
const RESERVED_DESCRIPTORS: usize = 896;
/// The pause after `accept` has failed for lack of file descriptors.
const PAUSE: Duration = Duration::from_millis(100);
/// The size of the kernel's send buffer for each client, in bytes. It takes about twice as much memory.
const SEND_BUFFER_BYTES: usize = 128 * 1024;
/// The shortest idle time before the first TCP keep-alive probe.
const KEEP_ALIVE_IDLE_MIN: Duration = Duration::from_secs(120);
/// The longest such time. Linux accepts about nine hours.
const KEEP_ALIVE_IDLE_MAX: Duration = Duration::from_secs(8 * 3600);
/// The interval between two keep-alive probes.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// The maximum jitter of both keep-alive times, in seconds. The port of the peer determines the jitter.
const KEEP_ALIVE_JITTER_SECONDS: u16 = 31;
/// The number of unanswered probes after which the connection is closed.
const KEEP_ALIVE_COUNT: u32 = 4;
/// The interval at which the same error is logged again.
const LOG_EVERY: Duration = Duration::from_secs(60);

muster_metrics::declare! {
    Counter muster_accept_errors_total(): "Failures to accept a connection, mostly for lack of file descriptors.";
}

/// Raises the soft limit of open files to the hard limit, because each connection needs a file descriptor.
pub fn raise_descriptor_limit() {
    let limit = getrlimit(Resource::Nofile);
    if limit.current == limit.maximum {
        return tracing::debug!(limit = limit.current, "open files: the limit is at its maximum");
    }
    match setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum }) {
        Ok(()) => {
            tracing::debug!(from = limit.current, to = limit.maximum, "open files: the soft limit was raised")
        }
        Err(error) => {
            tracing::warn!(%error, limit = limit.current, "open files: the soft limit could not be raised");
        }
    }
}

/// Binds an address.
///
/// # Errors The address is in use, or does not belong to this machine.
pub fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    // A restarted node takes its port back while old connections linger in TIME_WAIT.
    socket.set_reuseaddr(true)?;
    // Accepted connections inherit the buffer size. If it cannot be set, the kernel's default applies.
    let _ = sockopt::set_socket_send_buffer_size(&socket, SEND_BUFFER_BYTES);
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Binds a Unix socket that only this user can connect to. A socket of a dead node is replaced.
///
/// # Errors The socket cannot be bound, or another process uses it.
pub fn bind_unix(path: &Path) -> Result<UnixListener, StartError> {
    let failed = |error| StartError::Socket { path: path.to_path_buf(), error };
    let is_left_behind =
        std::fs::symlink_metadata(path).is_ok_and(|metadata| metadata.file_type().is_socket());
    if is_left_behind {
        if UnixStream::connect(path).is_ok() {
            return Err(failed(io::ErrorKind::AddrInUse.into()));
        }
        std::fs::remove_file(path).map_err(failed)?;
    }
    let listener = UnixListener::bind(path).map_err(failed)?;
    std::fs::set_permissions(path, Permissions::from_mode(0o600)).map_err(failed)?;
    Ok(listener)
}

/// The maximum number of clients. Each needs a file descriptor, and some are reserved for probes, links and the store.
pub fn connections_max() -> usize {
    let limit = getrlimit(Resource::Nofile).current.and_then(|limit| usize::try_from(limit).ok());
    limit.map_or(usize::MAX, without_reserve)
}

fn without_reserve(limit: usize) -> usize {
    limit.saturating_sub(RESERVED_DESCRIPTORS).max(limit / 2)
}

/// The number of connections on one listener that are delayed because of their address. Further ones are closed.
const DELAYED_MAX: usize = 1024;

/// Decides about new connections.
pub trait AdmissionPolicy: 'static {
    /// The permit of an accepted connection.
    type Permit: 'static;

    /// Whether no connection can be accepted, given the number of delayed ones. Then new connections are closed at
    /// once, so that the clients try another node.
    fn is_full(&self, waiting: usize) -> bool;

    /// Whether a connection from this address begins with a PROXY header, which names the client.
    fn is_proxy(&self, peer: SocketAddr) -> bool;

    /// A permit for a connection from this address, and its delay. `None` refuses the connection.
    fn admit(&self, peer: SocketAddr) -> Option<(Self::Permit, Duration)>;

    /// The silence after which the server pings a client.
    fn idle_time_max(&self) -> Duration;

    /// Takes over a connection.
    fn accept(&self, socket: TcpStream, permit: Self::Permit);
}

/// Accepts connections until the future is dropped.
pub async fn accept_all<A: AdmissionPolicy>(listener: &TcpListener, admission: A) {
    let mut logged: Option<Instant> = None;
    let mut report_error = |error: &dyn std::fmt::Display| {
        muster_accept_errors_total().increment(1);
        if logged.is_none_or(|at| at.elapsed() >= LOG_EVERY) {
            logged = Some(Instant::now());
            tracing::error!(%error, "new connections are refused: raise the limit of open files (LimitNOFILE, ulimit -n)");
        }
    };
    let admission = Rc::new(admission);
    // The tasks end with this future.
    let mut delayed = JoinSet::new();
    let mut pending = PendingHeaders::default();
    loop {
        while delayed.try_join_next().is_some() {}
        let next = next_client(listener, &mut pending, &*admission).await;
        match next.and_then(|(socket, peer)| Ok((socket.into_std()?, peer))) {
            Ok(_) if admission.is_full(delayed.len()) => {
                report_error(&"clients use all available file descriptors")
            }
            Ok((socket, peer)) => {
                let Some((permit, wait)) = admission.admit(peer) else { continue };
                // If the connection is closed already, the next read notices it.
                let _ = keep_alive(&socket, peer, admission.idle_time_max());
                if !wait.is_zero() {
                    if delayed.len() < DELAYED_MAX {
                        let admission = admission.clone();
                        delayed.spawn_local(async move {
                            tokio::time::sleep(wait).await;
                            admission.accept(socket, permit);
                        });
                    }
                    continue;
                }
                admission.accept(socket, permit);
            }
            Err(error) if is_exhaustion(&error) => {
                report_error(&error);
                tokio::time::sleep(PAUSE).await;
            }
            Err(_) => muster_accept_errors_total().increment(1),
        }
    }
}

/// The next connection whose client is known. Connections with a header go first, so a backlog stays in the kernel.
async fn next_client(
    listener: &TcpListener,
    pending: &mut PendingHeaders,
    admission: &impl AdmissionPolicy,
) -> io::Result<(tokio::net::TcpStream, SocketAddr)> {
    loop {
        let (socket, peer) = tokio::select! {
            biased;
            Some(connection) = pending.next() => return Ok(connection),
            accepted = listener.accept() => accepted?,
        };
        if !admission.is_proxy(peer) {
            return Ok((socket, peer));
        }
        pending.push(socket, peer);
    }
}

/// Turns on TCP keep-alive, which detects vanished peers within three to five and a half minutes by default.
/// A probe wakes the radio of an idle phone, so probes become rarer with the server's pings.
///
/// The kernel coalesces distant timers, and would probe thousands of clients at the same moment. That overflows the packet queue,
/// and the dropped probes would be repeated together. So each connection has its own interval.
fn keep_alive(socket: &TcpStream, peer: SocketAddr, idle_time_max: Duration) -> rustix::io::Result<()> {
    let jitter = keep_alive_jitter(peer);
    let idle = (idle_time_max / 5 * 2).clamp(KEEP_ALIVE_IDLE_MIN, KEEP_ALIVE_IDLE_MAX);
    sockopt::set_tcp_keepidle(socket, idle + jitter)?;
    sockopt::set_tcp_keepintvl(socket, KEEP_ALIVE_INTERVAL + jitter)?;
    sockopt::set_tcp_keepcnt(socket, KEEP_ALIVE_COUNT)?;
    sockopt::set_socket_keepalive(socket, true)
}

fn keep_alive_jitter(peer: SocketAddr) -> Duration {
    Duration::from_secs(u64::from(peer.port() % KEEP_ALIVE_JITTER_SECONDS))
}

fn is_exhaustion(error: &io::Error) -> bool {
    let exhausted = [Errno::MFILE, Errno::NFILE, Errno::NOBUFS, Errno::NOMEM];
    Errno::from_io_error(error).is_some_and(|errno| exhausted.contains(&errno))
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
    use tokio::task::LocalSet;

    use super::*;

    /// Admits all connections or none, and reports their addresses.
    struct TestPolicy {
        is_full: bool,
        wait: Duration,
        accepted: UnboundedSender<TcpStream>,
    }

    impl AdmissionPolicy for TestPolicy {
        type Permit = ();

        fn is_full(&self, _: usize) -> bool {
            self.is_full
        }

        fn is_proxy(&self, _: SocketAddr) -> bool {
            false
        }

        fn admit(&self, _: SocketAddr) -> Option<((), Duration)> {
            Some(((), self.wait))
        }

        fn idle_time_max(&self) -> Duration {
            Duration::from_secs(1_000)
        }

        fn accept(&self, socket: TcpStream, (): ()) {
            self.accepted.send(socket).unwrap();
        }
    }

    /// A listener for tests: its address, and the admitted connections.
    fn listening(is_full: bool, wait: Duration) -> (SocketAddr, UnboundedReceiver<TcpStream>) {
        let listener = bind(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        let address = listener.local_addr().unwrap();
        let (came, accepted) = unbounded_channel();
        tokio::task::spawn_local(async move {
            accept_all(&listener, TestPolicy { is_full, wait, accepted: came }).await
        });
        (address, accepted)
    }

    #[tokio::test]
    async fn accepted_connections_have_tcp_keep_alive_with_jitter() {
        let test = async {
            let (address, mut accepted) = listening(false, Duration::from_millis(10));
            let client = TcpStream::connect(address).unwrap();
            let socket = accepted.recv().await.unwrap();
            assert!(sockopt::socket_keepalive(&socket).unwrap());
            assert_eq!(sockopt::socket_send_buffer_size(&socket).unwrap(), 2 * SEND_BUFFER_BYTES);
            let spread_of = |port| keep_alive_jitter(SocketAddr::from(([192, 0, 2, 1], port)));
            let own = spread_of(client.local_addr().unwrap().port());
            assert_eq!(sockopt::tcp_keepidle(&socket).unwrap(), Duration::from_secs(400) + own);
            assert_eq!(sockopt::tcp_keepintvl(&socket).unwrap(), KEEP_ALIVE_INTERVAL + own);
            assert_ne!(spread_of(50_000), spread_of(50_001), "not all at once");
        };
        LocalSet::new().run_until(test).await;
    }

    #[tokio::test]
    async fn connections_above_the_limit_are_closed_at_once() {
        let test = async {
            let (address, mut accepted) = listening(true, Duration::ZERO);
            let mut client = tokio::net::TcpStream::connect(address).await.unwrap();
            let read = tokio::io::AsyncReadExt::read(&mut client, &mut [0]).await;
            assert!(matches!(read, Ok(0) | Err(_)), "its connection ends");
            assert!(accepted.try_recv().is_err());
        };
        LocalSet::new().run_until(test).await;
    }

    #[test]
    fn only_its_user_can_connect_to_a_unix_socket_and_a_dead_one_is_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("admin");
        let first = bind_unix(&path).unwrap();
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert!(bind_unix(&path).is_err(), "somebody answers there");
        drop(first);
        drop(bind_unix(&path).unwrap());
        let file = directory.path().join("file");
        std::fs::write(&file, "not a socket").unwrap();
        assert!(bind_unix(&file).is_err());
        assert!(file.exists(), "a file that is no socket is not removed");
    }

    #[test]
    fn only_a_lack_of_resources_pauses_the_listener() {
        assert!(is_exhaustion(&io::Error::from(Errno::MFILE)));
        assert!(!is_exhaustion(&io::Error::from(Errno::CONNABORTED)));
        assert_eq!((without_reserve(80), without_reserve(1024)), (40, 512));
    }
}
