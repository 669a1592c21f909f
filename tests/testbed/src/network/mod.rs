//! All connections between nodes. Each direction of each pair can be open, delayed or held. A held
//! connection is a black hole: nothing is refused, and nothing arrives.

mod dialer;
mod gossip;
mod links;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use anyhow::Context;
use tokio::sync::watch;

use crate::proxy_thread::ProxyThread;

/// The state of one direction between two nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LinkState {
    /// All traffic passes.
    #[default]
    Open,
    /// Nothing passes. Bytes of a link are delivered later, datagrams never.
    Held,
    /// All traffic is delayed by this time.
    Slow(Duration),
}

/// The real addresses of a node, and the proxy addresses that other nodes use.
#[derive(Clone, Copy, Debug)]
pub struct NodeAddresses {
    /// Its link listener.
    pub link: SocketAddr,
    /// The public address of the node's links.
    pub link_proxy: SocketAddr,
    /// Its gossip socket.
    pub gossip: SocketAddr,
    /// The public address of the node's gossip.
    pub gossip_proxy: SocketAddr,
}

/// One direction of one connection.
#[derive(Debug)]
struct Stream {
    from: usize,
    to: usize,
    /// The number of bytes that the sender has written.
    bytes: AtomicUsize,
}

/// The current state of all links.
#[derive(Clone, Debug)]
pub(super) struct State {
    /// The state of each direction, indexed by sender and receiver.
    flows: Vec<Vec<LinkState>>,
    /// Whether there is a process that could accept a link.
    listening: Vec<bool>,
    /// The streams of all connections.
    streams: Arc<Mutex<Vec<Weak<Stream>>>>,
    /// This stream is held, also if its direction is open.
    stalled: Option<Arc<Stream>>,
}

impl State {
    fn flow(&self, from: usize, to: usize) -> LinkState {
        self.flows[from][to]
    }

    fn add_stream(&self, from: usize, to: usize) -> Arc<Stream> {
        let stream = Arc::new(Stream {
            from,
            to,
            bytes: AtomicUsize::new(0),
        });
        let mut streams = self.streams.lock().expect("the lock is not poisoned");
        streams.retain(|it| it.strong_count() > 0);
        streams.push(Arc::downgrade(&stream));
        stream
    }

    fn is_stalled(&self, stream: &Arc<Stream>) -> bool {
        self.stalled
            .as_ref()
            .is_some_and(|it| Arc::ptr_eq(it, stream))
    }
}

/// The process ids of all nodes, to identify the dialling node.
pub(crate) type Pids = Arc<Mutex<Vec<Option<u32>>>>;

/// The proxies between all nodes. They run on their own thread.
pub struct Network {
    state: Arc<watch::Sender<State>>,
    pids: Pids,
    _thread: ProxyThread,
}

impl Network {
    /// Starts the proxies between the nodes.
    ///
    /// # Errors
    /// An address cannot be used.
    pub(super) fn start(ends: &[NodeAddresses], pids: Pids) -> anyhow::Result<Self> {
        let count = ends.len();
        let state = State {
            flows: vec![vec![LinkState::Open; count]; count],
            listening: vec![false; count],
            streams: Arc::default(),
            stalled: None,
        };
        let (state, _) = watch::channel(state);
        let state = Arc::new(state);
        let thread = ProxyThread::start("wires")?;
        {
            let _inside = thread.runtime.enter();
            let exchange = gossip::GossipProxy::bind(ends).context("the gossip wires")?;
            for (node, ends) in ends.iter().enumerate() {
                thread
                    .runtime
                    .spawn(exchange.clone().serve(node, state.subscribe()));
                let front = links::LinkProxy {
                    node,
                    ends: *ends,
                    pids: pids.clone(),
                };
                thread.runtime.spawn(front.serve(state.subscribe()));
            }
        }
        Ok(Self {
            state,
            pids,
            _thread: thread,
        })
    }

    /// Changes one direction.
    pub fn set(&self, from: usize, to: usize, link_state: LinkState) {
        self.state
            .send_modify(|state| state.flows[from][to] = link_state);
    }

    /// Holds one direction of the connection that has carried the most bytes. Under load, that
    /// connection carries the messages. Pings, gossip and new connections still pass.
    ///
    /// # Errors
    /// The nodes have no connection.
    pub fn stall_messages(&self, from: usize, to: usize) -> anyhow::Result<()> {
        let streams = self
            .state
            .borrow()
            .streams
            .lock()
            .expect("the lock is not poisoned")
            .clone();
        let between = streams
            .iter()
            .filter_map(Weak::upgrade)
            .filter(|it| (it.from, it.to) == (from, to));
        let busiest = between
            .max_by_key(|it| it.bytes.load(Ordering::Relaxed))
            .context("the nodes have no connection")?;

        self.state
            .send_modify(|state| state.stalled = Some(busiest));
        Ok(())
    }

    /// Opens all links.
    pub fn heal(&self) {
        self.state.send_modify(|state| {
            state.stalled = None;
            for link_state in state.flows.iter_mut().flatten() {
                *link_state = LinkState::Open;
            }
        });
    }

    /// Sets the process id of a node. The proxy of a node without a process refuses connections.
    pub fn process(&self, node: usize, pid: Option<u32>) {
        self.pids.lock().expect("the lock is not poisoned")[node] = pid;
        self.state
            .send_modify(|state| state.listening[node] = pid.is_some());
    }
}

/// Waits until a direction is not held, and returns its delay.
async fn wait_until_open(
    state: &mut watch::Receiver<State>,
    from: usize,
    to: usize,
) -> Option<Duration> {
    let state = state
        .wait_for(|state| state.flow(from, to) != LinkState::Held)
        .await
        .ok()?;
    match state.flow(from, to) {
        LinkState::Slow(late) => Some(late),
        LinkState::Open | LinkState::Held => Some(Duration::ZERO),
    }
}
