//! A network in memory, for nodes that run on the paused clock of their test. No lease ends because
//! the machine is slow.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use muster_cluster::simulation::{self, BoxedFuture, Environment, Pipe};
use muster_cluster::{Epoch, GossipReport, NodeId};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf, duplex};
use tokio::sync::mpsc;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use crate::proxy::Proxy;

/// Gossip reports a node as dead after this silence.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// The state that all simulated nodes of a test share.
pub(crate) struct SimulatedNetwork {
    start: Instant,
    draws: AtomicU64,
    /// The index is the port of a node.
    listeners: Mutex<Vec<(mpsc::UnboundedSender<End>, Proxy)>>,
    reports: Mutex<BTreeMap<NodeId, (Instant, GossipReport)>>,
}

impl SimulatedNetwork {
    /// Gives this thread the clock of the new network.
    pub(crate) fn enter() -> Arc<SimulatedNetwork> {
        let network = Arc::new(SimulatedNetwork {
            start: Instant::now(),
            draws: AtomicU64::default(),
            listeners: Mutex::default(),
            reports: Mutex::default(),
        });
        simulation::enter(Some(
            network.add(NodeId::new("test").unwrap(), Proxy::default()),
        ));
        network
    }

    /// Adds a node. All connections to it pass the proxy.
    pub(crate) fn add(self: &Arc<Self>, node: NodeId, proxy: Proxy) -> Arc<dyn Environment> {
        let (sender, receiver) = mpsc::unbounded_channel();
        let mut listeners = self.listeners.lock();
        let port = u16::try_from(listeners.len()).unwrap();
        listeners.push((sender, proxy));
        Arc::new(Host {
            network: self.clone(),
            node,
            port,
            accepted: Arc::new(receiver.into()),
        })
    }
}

/// One node's access to the network. Connections to it are refused after it is dropped.
struct Host {
    network: Arc<SimulatedNetwork>,
    node: NodeId,
    port: u16,
    accepted: Arc<tokio::sync::Mutex<mpsc::UnboundedReceiver<End>>>,
}

impl Environment for Host {
    fn address(&self) -> SocketAddr {
        ([127, 0, 0, 1], self.port).into()
    }

    fn now(&self) -> Duration {
        Duration::from_secs(3_600) + self.network.start.elapsed()
    }

    fn wall_clock(&self) -> Duration {
        // An incarnation is the time of a start, so nodes that start together need different times.
        let starts = Duration::from_micros(self.network.listeners.lock().len() as u64);
        Duration::from_secs(1_800_000_000) + self.now() + starts
    }

    fn random(&self) -> u64 {
        xxh3_64(
            &self
                .network
                .draws
                .fetch_add(1, Ordering::Relaxed)
                .to_le_bytes(),
        )
    }

    fn dial(&self, to: SocketAddr) -> BoxedFuture<io::Result<Box<dyn Pipe>>> {
        let (listener, proxy) = self.network.listeners.lock()[usize::from(to.port())].clone();
        Box::pin(async move {
            if listener.is_closed() {
                return Err(io::ErrorKind::ConnectionRefused.into());
            }
            let (dialling, near) = End::pair();
            proxy.relay(near, async move {
                let (accepting, far) = End::pair();
                listener.send(accepting).ok().map(|()| far)
            });
            Ok(Box::new(dialling) as Box<dyn Pipe>)
        })
    }

    fn accept(&self) -> BoxedFuture<Box<dyn Pipe>> {
        let accepted = self.accepted.clone();
        Box::pin(
            async move { Box::new(accepted.lock().await.recv().await.unwrap()) as Box<dyn Pipe> },
        )
    }

    fn commits(&self, _: &'static str, _: &str, _: Epoch) {}

    fn gossip(&self, mine: GossipReport) -> Vec<(NodeId, GossipReport)> {
        let mut reports = self.network.reports.lock();
        reports.insert(self.node.clone(), (Instant::now(), mine));
        let aged = |(at, report): &(Instant, GossipReport)| GossipReport {
            alive: at.elapsed() < SILENCE_MAX,
            ..report.clone()
        };
        reports
            .iter()
            .map(|(node, report)| (node.clone(), aged(report)))
            .collect()
    }
}

/// One end of a connection.
struct End {
    stream: DuplexStream,
    /// Both ends hold it.
    connection: Arc<()>,
}

impl End {
    fn pair() -> (End, End) {
        let (one, other) = duplex(64 << 10);
        let connection = Arc::new(());
        (
            End {
                stream: one,
                connection: connection.clone(),
            },
            End {
                stream: other,
                connection,
            },
        )
    }
}

impl Pipe for End {
    fn is_closed_by_peer(&self) -> bool {
        Arc::strong_count(&self.connection) == 1
    }
}

impl AsyncRead for End {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        to: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, to)
    }
}

impl AsyncWrite for End {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
