//! The network between sites. Each site dials each other site through a proxy, which delays, holds and counts the bytes.
//!
//! A delay does not limit the throughput: the proxy keeps reading while earlier bytes wait.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

const CHUNK_BYTES: usize = 64 * 1024;
/// Reads of one direction of a connection that can wait for their delay.
const CHUNKS_MAX: usize = 1024;
/// A connection that is opened during a cut is dropped after this time, as its dialler has given up by then.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(15);

/// One direction between two sites.
#[derive(Clone, Copy, Debug, Default)]
struct Direction {
    delay: Duration,
    /// Nothing passes. The bytes of a connection that outlives the cut arrive afterwards.
    is_cut: bool,
}

#[derive(Debug)]
struct State {
    /// Indexed by sender and receiver.
    directions: Vec<Vec<Direction>>,
    /// The listeners of each site's nodes.
    nodes: Vec<Vec<SocketAddr>>,
}

/// The state and the counters that all connections share.
#[derive(Clone)]
struct Links {
    state: watch::Sender<State>,
    /// Bytes that have passed, indexed by sender and receiver.
    bytes: Arc<Vec<Vec<AtomicU64>>>,
}

/// The proxies between all sites. They run on their own thread.
pub struct Wan {
    links: Links,
    /// Indexed by the dialling site and the dialled site.
    proxies: Vec<Vec<SocketAddr>>,
    thread: Option<JoinHandle<()>>,
    end: Option<oneshot::Sender<()>>,
}

impl Wan {
    /// Listens at free ports. The links are open and have no delay.
    ///
    /// # Errors
    /// A system call fails.
    pub fn open(sites: usize) -> anyhow::Result<Self> {
        let directions = vec![vec![Direction::default(); sites]; sites];
        let state = watch::Sender::new(State { directions, nodes: vec![Vec::new(); sites] });
        let bytes = (0..sites).map(|_| (0..sites).map(|_| AtomicU64::new(0)).collect()).collect();
        let links = Links { state, bytes: Arc::new(bytes) };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let mut proxies = vec![Vec::new(); sites];
        for (from, proxies) in proxies.iter_mut().enumerate() {
            for to in 0..sites {
                let listener = runtime.block_on(TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))?;
                proxies.push(listener.local_addr()?);
                runtime.spawn(links.clone().accept(listener, from, to));
            }
        }
        let (end, ended) = oneshot::channel();
        let thread = std::thread::Builder::new().name("wan".into()).spawn(move || {
            // The thread ends when the sender is dropped.
            let _ = runtime.block_on(ended);
        })?;
        Ok(Self { links, proxies, thread: Some(thread), end: Some(end) })
    }

    /// The number of sites.
    #[must_use]
    pub fn sites(&self) -> usize {
        self.proxies.len()
    }

    /// The address at which the nodes of one site reach another site.
    #[must_use]
    pub fn proxy(&self, from: usize, to: usize) -> SocketAddr {
        self.proxies[from][to]
    }

    /// Forwards new connections for a site to these listeners in turn.
    pub fn set_nodes(&self, site: usize, nodes: Vec<SocketAddr>) {
        self.links.state.send_modify(|state| state.nodes[site] = nodes);
    }

    /// Delays each direction between two sites by half of the round trip.
    pub fn set_round_trip(&self, one: usize, other: usize, round_trip: Duration) {
        self.links.state.send_modify(|state| {
            state.directions[one][other].delay = round_trip / 2;
            state.directions[other][one].delay = round_trip / 2;
        });
    }

    /// Cuts these directions, each given as sender and receiver, and opens all others.
    pub fn set_cuts(&self, cuts: &[(usize, usize)]) {
        self.links.state.send_modify(|state| {
            for (from, directions) in state.directions.iter_mut().enumerate() {
                for (to, direction) in directions.iter_mut().enumerate() {
                    direction.is_cut = cuts.contains(&(from, to));
                }
            }
        });
    }

    /// The bytes that have passed from one site to another so far.
    #[must_use]
    pub fn bytes(&self, from: usize, to: usize) -> u64 {
        self.links.bytes[from][to].load(Ordering::Relaxed)
    }
}

impl Drop for Wan {
    fn drop(&mut self) {
        drop(self.end.take());
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl Links {
    async fn accept(self, listener: TcpListener, from: usize, to: usize) {
        for turn in 0.. {
            if let Ok((near, _)) = listener.accept().await {
                tokio::spawn(self.clone().connect(near, from, to, turn));
            }
        }
    }

    /// Joins a connection with the next node that accepts it.
    async fn connect(self, near: TcpStream, from: usize, to: usize, turn: usize) -> Option<()> {
        // The handshake of TCP needs both directions.
        let handshake =
            async { (self.wait_until_open(from, to).await, self.wait_until_open(to, from).await) };
        tokio::time::timeout(CONNECT_TIME_MAX, handshake).await.ok()?;
        let nodes = self.state.borrow().nodes[to].clone();
        for node in nodes.iter().cycle().skip(turn % nodes.len().max(1)).take(nodes.len()) {
            let Ok(far) = TcpStream::connect(node).await else { continue };
            near.set_nodelay(true).and(far.set_nodelay(true)).ok()?;
            let ((near_in, near_out), (far_in, far_out)) = (near.into_split(), far.into_split());
            tokio::join!(self.pass(near_in, far_out, from, to), self.pass(far_in, near_out, to, from));
            break;
        }
        Some(())
    }

    /// Waits until a direction is not cut, and returns its delay.
    async fn wait_until_open(&self, from: usize, to: usize) -> Duration {
        let mut state = self.state.subscribe();
        let open = state.wait_for(|state| !state.directions[from][to].is_cut).await;
        open.map_or(Duration::ZERO, |state| state.directions[from][to].delay)
    }

    /// Forwards one direction of a connection. Its end is delayed and held like its bytes.
    async fn pass(&self, mut input: OwnedReadHalf, mut output: OwnedWriteHalf, from: usize, to: usize) {
        let (sender, mut receiver) = mpsc::channel::<(Instant, Vec<u8>)>(CHUNKS_MAX);
        let read = async move {
            let mut buffer = vec![0; CHUNK_BYTES];
            loop {
                let length = input.read(&mut buffer).await.unwrap_or(0);
                let delay = self.wait_until_open(from, to).await;
                let chunk = (Instant::now() + delay, buffer[..length].to_vec());
                if sender.send(chunk).await.is_err() || length == 0 {
                    return;
                }
            }
        };
        let write = async move {
            while let Some((due, chunk)) = receiver.recv().await {
                if due > Instant::now() {
                    tokio::time::sleep_until(due).await;
                }
                self.wait_until_open(from, to).await;
                if output.write_all(&chunk).await.is_err() {
                    return;
                }
                self.bytes[from][to].fetch_add(chunk.len() as u64, Ordering::Relaxed);
            }
        };
        tokio::join!(read, write);
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn bytes_are_delayed_counted_and_held_in_one_direction() {
        let (wan, node) = (Wan::open(2).unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
        wan.set_nodes(1, vec![node.local_addr().unwrap()]);
        wan.set_round_trip(0, 1, Duration::from_millis(60));
        let mut near = TcpStream::connect(wan.proxy(0, 1)).unwrap();
        let (mut far, mut bytes) = (node.accept().unwrap().0, [0; 2]);
        wan.set_cuts(&[(1, 0)]);
        far.write_all(b"no").unwrap();
        let sent = std::time::Instant::now();
        near.write_all(b"go").unwrap();
        far.read_exact(&mut bytes).unwrap();
        assert!(sent.elapsed() >= Duration::from_millis(30));
        assert_eq!(wan.bytes(1, 0), 0);
        drop(far);
        wan.set_cuts(&[]);
        let mut held = String::new();
        near.read_to_string(&mut held).unwrap();
        assert_eq!((held.as_str(), wan.bytes(0, 1), wan.bytes(1, 0)), ("no", 2, 2));
    }
}
