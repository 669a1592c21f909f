//! Listening sockets. They are bound before anything else starts, and accept connections also when
//! file descriptors run out. A port for streams listens only while the node can serve, because
//! programs try another address only after a refusal.

use std::fs::Permissions;
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::time::{Duration, Instant};

use muster_metrics::Outage;
use rustix::io::Errno;
use rustix::net::sockopt;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use socket2::{SockFilter, SockRef};
use tokio::net::{TcpListener, TcpSocket};
use tokio::time::{sleep, timeout};

use crate::error::StartError;
use crate::proxy_protocol::PendingHeaders;

/// The number of connections that the kernel queues until they are accepted.
const BACKLOG: u32 = 4096;
/// File descriptors that clients cannot use: for HTTP connections and for links to up
/// to a hundred nodes.
const RESERVED_DESCRIPTORS: usize = 896;
/// The pause after `accept` has failed for lack of file descriptors.
const PAUSE: Duration = Duration::from_millis(100);
/// The interval at which an open port checks whether it must close.
const OPEN_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The interval at which a closed port checks whether it must open.
const CLOSED_CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// The time for which a closing port waits for the TCP handshakes that have begun.
const HANDSHAKE_TIME_MAX: Duration = Duration::from_millis(250);
/// A BPF program that drops each segment with SYN. The peer repeats that segment after a second,
/// and is refused then.
const DROP_SYN: [SockFilter; 4] = [
    SockFilter::new(0x30, 0, 0, 13), // ldb [13]: the flags of the TCP header
    SockFilter::new(0x45, 0, 1, 0x02), // jset SYN
    SockFilter::new(0x06, 0, 0, 0),  // ret: drop
    SockFilter::new(0x06, 0, 0, u32::MAX), // ret: keep
];
/// The size of the kernel's send buffer for each client, in bytes. It takes about
/// twice as much memory.
const SEND_BUFFER_BYTES: usize = 128 * 1024;
/// The shortest idle time before the first TCP keep-alive probe.
const KEEP_ALIVE_IDLE_MIN: Duration = Duration::from_secs(120);
/// The longest such time. Linux accepts about nine hours.
const KEEP_ALIVE_IDLE_MAX: Duration = Duration::from_secs(8 * 3600);
/// The interval between two keep-alive probes.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// The maximum jitter of both keep-alive times, in seconds. The port of the peer
/// determines the jitter.
const KEEP_ALIVE_JITTER_SECONDS: u16 = 31;
/// The number of unanswered probes after which the connection is closed.
const KEEP_ALIVE_COUNT: u32 = 4;
/// The interval at which the same error is logged again.
const LOG_EVERY: Duration = Duration::from_secs(60);

muster_metrics::declare! {
    Counter muster_accept_errors_total(): "Failures to accept a connection, mostly for lack of file descriptors.";
}

/// Raises the soft limit of open files to the hard limit, because each connection needs
/// a file descriptor.
pub fn raise_descriptor_limit() {
    let limit = getrlimit(Resource::Nofile);
    if limit.current == limit.maximum {
        return tracing::debug!(
            limit = limit.current,
            "open files: the limit is at its maximum"
        );
    }
    match setrlimit(
        Resource::Nofile,
        Rlimit {
            current: limit.maximum,
            maximum: limit.maximum,
        },
    ) {
        Ok(()) => {
            tracing::debug!(
                from = limit.current,
                to = limit.maximum,
                "open files: the soft limit was raised"
            )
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
    reserve(address, Some(SEND_BUFFER_BYTES))?.listen(BACKLOG)
}

fn reserve(address: SocketAddr, send_buffer_bytes: Option<usize>) -> io::Result<TcpSocket> {
    let socket = if address.is_ipv4() {
        TcpSocket::new_v4()?
    } else {
        TcpSocket::new_v6()?
    };
    // A restarted node takes its port back while old connections linger in TIME_WAIT.
    socket.set_reuseaddr(true)?;
    // Accepted connections inherit the buffer size. If it cannot be set, the
    // kernel's default applies.
    let _ = send_buffer_bytes.map(|bytes| sockopt::set_socket_send_buffer_size(&socket, bytes));
    socket.bind(address)?;
    Ok(socket)
}

/// A bound address that refuses connections until [`accept_all`] opens it.
pub struct Port {
    address: SocketAddr,
    /// `None`: the kernel chooses the size.
    send_buffer_bytes: Option<usize>,
    /// While the port is closed, this socket keeps the kernel from giving it to an
    /// outgoing connection.
    reserved: Option<TcpSocket>,
}

impl Port {
    /// Binds an address.
    ///
    /// # Errors As [`bind`].
    pub fn reserve(address: SocketAddr) -> io::Result<Self> {
        Self::new(address, Some(SEND_BUFFER_BYTES))
    }

    /// As [`Self::reserve`], without the small send buffer, which would limit a link
    /// with a long delay.
    pub fn reserve_for_links(address: SocketAddr) -> io::Result<Self> {
        Self::new(address, None)
    }

    fn new(address: SocketAddr, send_buffer_bytes: Option<usize>) -> io::Result<Self> {
        let socket = reserve(address, send_buffer_bytes)?;
        Ok(Self {
            address: socket.local_addr()?,
            send_buffer_bytes,
            reserved: Some(socket),
        })
    }

    /// The bound address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    fn listen(&mut self) -> io::Result<TcpListener> {
        self.reserved
            .take()
            .map_or_else(|| reserve(self.address, self.send_buffer_bytes), Ok)?
            .listen(BACKLOG)
    }
}

/// Binds a Unix socket that only this user can connect to. A socket of a dead node is replaced.
///
/// # Errors The socket cannot be bound, or another process uses it.
pub fn bind_unix(path: &Path) -> Result<UnixListener, StartError> {
    let failed = |error| StartError::Socket {
        path: path.to_path_buf(),
        error,
    };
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

/// The maximum number of clients. Each needs a file descriptor, and some are reserved for probes,
/// links and the store.
pub fn connections_max() -> usize {
    let limit = getrlimit(Resource::Nofile)
        .current
        .and_then(|limit| usize::try_from(limit).ok());
    limit.map_or(usize::MAX, without_reserve)
}

fn without_reserve(limit: usize) -> usize {
    limit.saturating_sub(RESERVED_DESCRIPTORS).max(limit / 2)
}

/// Decides about new connections.
pub trait AdmissionPolicy: 'static {
    /// The permit of an accepted connection.
    type Permit: 'static;

    /// Whether the node can serve new connections. Otherwise the port closes.
    fn takes_connections(&self) -> bool;

    /// The port has followed [`Self::takes_connections`]. After `false`, [`Self::accept`] has got
    /// all its connections.
    fn report_open(&self, _is_open: bool) {}

    /// Whether no connection can be accepted. Then the port closes too.
    fn is_full(&self) -> bool {
        false
    }

    /// Whether a connection from this address begins with a PROXY header, which names the client.
    fn is_proxy(&self, _peer: SocketAddr) -> bool {
        false
    }

    /// A permit for a connection from this address. `None` refuses the connection.
    fn admit(&self, peer: SocketAddr) -> Option<Self::Permit>;

    /// The silence after which the server pings a client.
    fn idle_time_max(&self) -> Duration;

    /// Takes over a connection.
    fn accept(&self, socket: TcpStream, permit: Self::Permit);
}

/// Opens and closes the port as the policy demands, and accepts its connections. Runs until the
/// future is dropped.
pub async fn accept_all<A: AdmissionPolicy>(port: &mut Port, admission: A) {
    let mut acceptor = Acceptor {
        admission,
        pending: PendingHeaders::default(),
        logged: None,
    };
    let address = port.address;
    let outage = Outage::of("listener", port.address.to_string());
    loop {
        while !acceptor.wants_connections() {
            let has_waiting = !acceptor.pending.is_empty();
            // A full node stays ready, because its present clients need it.
            acceptor
                .admission
                .report_open(has_waiting || acceptor.admission.takes_connections());
            let _ = timeout(CLOSED_CHECK_INTERVAL, acceptor.accept(None)).await;
        }
        let listener = port.listen();
        acceptor.admission.report_open(listener.is_ok());
        match listener {
            Ok(listener) => {
                outage
                    .ends()
                    .inspect(|seconds| tracing::info!(%address, seconds, "the port is open again"));
                acceptor.serve(listener).await;
                port.reserved = reserve(address, port.send_buffer_bytes).ok();
            }
            Err(error) => {
                if outage.begins() {
                    tracing::error!(%address, %error, "a port cannot be opened, so this node is not ready: stop the program that uses it");
                }
                sleep(PAUSE).await;
            }
        }
    }
}

/// The connections of one port that the actors have not taken yet.
struct Acceptor<A> {
    admission: A,
    pending: PendingHeaders,
    logged: Option<Instant>,
}

impl<A: AdmissionPolicy> Acceptor<A> {
    fn wants_connections(&mut self) -> bool {
        let is_full = self.admission.is_full();
        if is_full {
            self.report_exhaustion(&"clients use all available file descriptors");
        }
        !is_full && self.admission.takes_connections()
    }

    /// Accepts connections while they are wanted. The kernel would reset those in its queue, so
    /// these are accepted too.
    async fn serve(&mut self, listener: TcpListener) {
        while self.wants_connections() {
            let _ = timeout(OPEN_CHECK_INTERVAL, self.accept(Some(&listener))).await;
        }
        // Newer kernels refuse the filter to an unprivileged process. New connections would then
        // prolong the wait for handshakes, so the port closes when its queue is empty. That resets
        // the handshakes of the last moment.
        let has_filter = SockRef::from(&listener).attach_filter(&DROP_SYN).is_ok();
        let wait = if has_filter {
            HANDSHAKE_TIME_MAX
        } else {
            Duration::from_millis(1)
        };
        for _ in 0..2 * BACKLOG {
            if timeout(wait, self.accept(Some(&listener))).await != Ok(true) {
                return;
            }
        }
    }

    /// Passes on the next connection. Returns `false` if the process lacks the resources. The
    /// future can be cancelled.
    async fn accept(&mut self, listener: Option<&TcpListener>) -> bool {
        let accepted = async {
            match listener {
                Some(listener) => listener.accept().await,
                None => std::future::pending().await,
            }
        };
        // Connections with a header go first, so a backlog stays in the kernel.
        let next = tokio::select! {
            biased;
            Some(connection) = self.pending.next() => Ok(connection),
            accepted = accepted => match accepted {
                Ok((socket, peer)) if self.admission.is_proxy(peer) => {
                    self.pending.push(socket, peer);
                    return true;
                }
                accepted => accepted,
            },
        };
        match next.and_then(|(socket, peer)| Ok((socket.into_std()?, peer))) {
            Ok((socket, peer)) if !self.admission.is_full() => self.admit(socket, peer),
            Err(error) if is_exhaustion(&error) => {
                self.report_exhaustion(&error);
                sleep(PAUSE).await;
                return false;
            }
            Ok(_) | Err(_) => muster_accept_errors_total().increment(1),
        }
        true
    }

    fn admit(&self, socket: TcpStream, peer: SocketAddr) {
        let Some(permit) = self.admission.admit(peer) else {
            return;
        };
        // If the connection is closed already, the next read notices it.
        let _ = keep_alive(&socket, peer, self.admission.idle_time_max());
        self.admission.accept(socket, permit);
    }

    /// Logs and counts a lack of resources, once in each interval while it lasts.
    fn report_exhaustion(&mut self, error: &dyn std::fmt::Display) {
        if self.logged.is_none_or(|at| at.elapsed() >= LOG_EVERY) {
            self.logged = Some(Instant::now());
            muster_accept_errors_total().increment(1);
            tracing::error!(%error, "new connections are refused: raise the limit of open files (LimitNOFILE, ulimit -n)");
        }
    }
}

/// Turns on TCP keep-alive, which detects vanished peers within three to five and a half
/// minutes by default. A probe wakes the radio of an idle phone, so probes become rarer with
/// the server's pings.
///
/// The kernel coalesces distant timers, and would probe thousands of clients at the same moment.
/// That overflows the packet queue, and the dropped probes would be repeated together. So each
/// connection has its own interval.
fn keep_alive(
    socket: &TcpStream,
    peer: SocketAddr,
    idle_time_max: Duration,
) -> rustix::io::Result<()> {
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
    use std::cell::Cell;
    use std::rc::Rc;

    use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
    use tokio::sync::watch;
    use tokio::task::LocalSet;

    use super::*;

    /// The state of a node, which a test changes.
    #[derive(Default)]
    struct Node {
        is_full: Cell<bool>,
        is_draining: Cell<bool>,
        is_open: watch::Sender<bool>,
    }

    /// Admits all connections, and passes them to the test.
    struct TestPolicy {
        node: Rc<Node>,
        accepted: UnboundedSender<TcpStream>,
    }

    impl AdmissionPolicy for TestPolicy {
        type Permit = ();

        fn takes_connections(&self) -> bool {
            !self.node.is_draining.get()
        }

        fn report_open(&self, is_open: bool) {
            self.node.is_open.send_replace(is_open);
        }

        fn is_full(&self) -> bool {
            self.node.is_full.get()
        }

        fn admit(&self, _: SocketAddr) -> Option<()> {
            Some(())
        }

        fn idle_time_max(&self) -> Duration {
            Duration::from_secs(1_000)
        }

        fn accept(&self, socket: TcpStream, (): ()) {
            self.accepted.send(socket).unwrap();
        }
    }

    impl Node {
        /// Waits for the next report with this value.
        async fn reports(&self, is_open: bool) {
            let mut reports = self.is_open.subscribe();
            while reports.changed().await.is_ok() && *reports.borrow() != is_open {}
        }
    }

    /// An open port for tests: its node, its address, and the admitted connections.
    async fn listening() -> (Rc<Node>, SocketAddr, UnboundedReceiver<TcpStream>) {
        let mut port = Port::reserve(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        let node = Rc::<Node>::default();
        let address = port.address();
        let (came, accepted) = unbounded_channel();
        assert!(is_refused(address), "the node is starting");
        let policy = TestPolicy {
            node: node.clone(),
            accepted: came,
        };
        tokio::task::spawn_local(async move { accept_all(&mut port, policy).await });
        node.reports(true).await;
        (node, address, accepted)
    }

    fn is_refused(address: SocketAddr) -> bool {
        TcpStream::connect(address)
            .is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
    }

    #[tokio::test]
    async fn accepted_connections_have_tcp_keep_alive_with_jitter() {
        let test = async {
            let (_, address, mut accepted) = listening().await;
            let client = TcpStream::connect(address).unwrap();
            let socket = accepted.recv().await.unwrap();
            assert!(sockopt::socket_keepalive(&socket).unwrap());
            assert_eq!(
                sockopt::socket_send_buffer_size(&socket).unwrap(),
                2 * SEND_BUFFER_BYTES
            );
            let spread_of = |port| keep_alive_jitter(SocketAddr::from(([192, 0, 2, 1], port)));
            let own = spread_of(client.local_addr().unwrap().port());
            assert_eq!(
                sockopt::tcp_keepidle(&socket).unwrap(),
                Duration::from_secs(400) + own
            );
            assert_eq!(
                sockopt::tcp_keepintvl(&socket).unwrap(),
                KEEP_ALIVE_INTERVAL + own
            );
            assert_ne!(spread_of(50_000), spread_of(50_001), "not all at once");
        };
        LocalSet::new().run_until(test).await;
    }

    #[tokio::test]
    async fn connections_above_the_limit_are_refused() {
        let test = async {
            let (node, address, _accepted) = listening().await;
            node.is_full.set(true);
            node.reports(true).await;
            assert!(is_refused(address));
        };
        LocalSet::new().run_until(test).await;
    }

    #[tokio::test]
    async fn a_port_that_closes_passes_on_each_established_connection_and_opens_again() {
        let test = async {
            let (node, address, mut accepted) = listening().await;
            // This thread is blocked, so these wait in the kernel.
            let queued = Vec::from_iter((0..20).map(|_| TcpStream::connect(address).unwrap()));
            node.is_draining.set(true);
            let late = tokio::task::spawn_local(async move {
                let mut late = vec![];
                while let Ok(connection) = tokio::net::TcpStream::connect(address).await {
                    late.push(connection);
                    sleep(HANDSHAKE_TIME_MAX / 10).await;
                }
                late
            });
            node.reports(false).await;
            let passed = accepted.len();
            assert_eq!(passed, queued.len() + late.await.unwrap().len());
            assert!(is_refused(address));

            node.is_draining.set(false);
            node.reports(true).await;
            while accepted.try_recv().is_ok() {}
            let client = TcpStream::connect(address).unwrap();
            assert_eq!(
                accepted.recv().await.unwrap().peer_addr().unwrap(),
                client.local_addr().unwrap()
            );
        };
        LocalSet::new().run_until(test).await;
    }

    #[test]
    fn only_its_user_can_connect_to_a_unix_socket_and_a_dead_one_is_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("admin");
        let first = bind_unix(&path).unwrap();
        assert_eq!(
            std::fs::metadata(&path).unwrap().permissions().mode() & 0o777,
            0o600
        );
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
