//! The address of a cluster for servers of other domains. Connections go to its running nodes in turn, like those through a
//! balancer, and can be delayed or held.

use std::net::{Ipv4Addr, SocketAddr, TcpListener as Listener};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{oneshot, watch};

use super::network::LinkState;

const CHUNK_BYTES: usize = 64 * 1024;

/// The load balancer of one cluster.
pub struct Balancer {
    /// Where other servers connect.
    pub address: SocketAddr,
    nodes: Arc<Mutex<Vec<SocketAddr>>>,
    flow: watch::Sender<LinkState>,
    opened: Arc<Mutex<Vec<Instant>>>,
    thread: Option<JoinHandle<()>>,
    end: Option<oneshot::Sender<()>>,
}

impl Balancer {
    /// Listens at a free port. The balancer has no nodes yet.
    ///
    /// # Errors
    /// A system call fails.
    pub fn open() -> anyhow::Result<Self> {
        let listener = Listener::bind((Ipv4Addr::LOCALHOST, 0))?;
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?;
        let (nodes, opened) =
            (Arc::<Mutex<Vec<SocketAddr>>>::default(), Arc::<Mutex<Vec<Instant>>>::default());
        let (link_state, flows) = watch::channel(LinkState::Open);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (end, ended) = oneshot::channel();
        let (known, seen) = (nodes.clone(), opened.clone());
        let thread = std::thread::Builder::new().name("gate".into()).spawn(move || {
            runtime.block_on(async {
                tokio::select! {
                    () = serve(listener, known, flows, seen) => {}
                    _ = ended => {}
                }
            });
        })?;
        Ok(Self { address, nodes, flow: link_state, opened, thread: Some(thread), end: Some(end) })
    }

    /// Forwards new connections to these nodes.
    pub fn set_nodes(&self, nodes: Vec<SocketAddr>) {
        *self.nodes.lock().expect("the lock is not poisoned") = nodes;
    }

    /// Changes both directions of all connections.
    pub fn set(&self, link_state: LinkState) {
        self.flow.send_replace(link_state);
    }

    /// When connections were opened.
    #[must_use]
    pub fn opened(&self) -> Vec<Instant> {
        self.opened.lock().expect("the lock is not poisoned").clone()
    }
}

impl Drop for Balancer {
    fn drop(&mut self) {
        drop(self.end.take());
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

async fn serve(
    listener: Listener,
    nodes: Arc<Mutex<Vec<SocketAddr>>>,
    flows: watch::Receiver<LinkState>,
    opened: Arc<Mutex<Vec<Instant>>>,
) {
    let Ok(listener) = TcpListener::from_std(listener) else { return };
    let mut turn = 0;
    loop {
        let Ok((near, _)) = listener.accept().await else { continue };
        opened.lock().expect("the lock is not poisoned").push(Instant::now());
        let nodes = nodes.lock().expect("the lock is not poisoned").clone();
        turn += 1;
        tokio::spawn(join(near, nodes, turn, flows.clone()));
    }
}

/// Proxies a connection to the next node that accepts it, round-robin.
async fn join(near: TcpStream, nodes: Vec<SocketAddr>, turn: usize, mut flows: watch::Receiver<LinkState>) {
    if wait_until_open(&mut flows).await.is_none() {
        return;
    }
    for step in 0..nodes.len() {
        let Ok(far) = TcpStream::connect(nodes[(turn + step) % nodes.len()]).await else { continue };
        let (near_in, near_out) = near.into_split();
        let (far_in, far_out) = far.into_split();
        // When one direction ends, both are closed, as if the process had ended.
        return tokio::select! {
            () = pass(near_in, far_out, flows.clone()) => {}
            () = pass(far_in, near_out, flows) => {}
        };
    }
}

/// Waits until the link is not held, and returns its delay.
async fn wait_until_open(flows: &mut watch::Receiver<LinkState>) -> Option<Duration> {
    match *flows.wait_for(|link_state| *link_state != LinkState::Held).await.ok()? {
        LinkState::Slow(late) => Some(late),
        LinkState::Open | LinkState::Held => Some(Duration::ZERO),
    }
}

async fn pass(
    mut input: impl AsyncRead + Unpin,
    mut output: impl AsyncWrite + Unpin,
    mut flows: watch::Receiver<LinkState>,
) {
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        let Ok(length @ 1..) = input.read(&mut chunk).await else {
            // A held link also delays the end of a connection.
            wait_until_open(&mut flows).await;
            return;
        };
        let Some(late) = wait_until_open(&mut flows).await else { return };
        tokio::time::sleep(late).await;
        if output.write_all(&chunk[..length]).await.is_err() {
            return;
        }
    }
}
