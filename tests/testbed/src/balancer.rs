//! The address of a cluster for servers of other domains. Connections go to its running nodes in
//! turn, like those through a balancer, and can be held.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use muster_dev::proxy::{Direction, Proxy};
use parking_lot::Mutex;

use crate::proxy_thread::ProxyThread;

/// The load balancer of one cluster.
pub struct Balancer {
    /// Where other servers connect.
    pub address: SocketAddr,
    nodes: Arc<Mutex<Vec<SocketAddr>>>,
    link: Direction,
    opened: Arc<Mutex<Vec<Instant>>>,
    _thread: ProxyThread,
}

impl Balancer {
    /// Listens at a free port. The balancer has no nodes yet.
    ///
    /// # Errors
    /// A system call fails.
    pub fn open() -> anyhow::Result<Self> {
        let nodes = Arc::<Mutex<Vec<SocketAddr>>>::default();
        let opened = Arc::<Mutex<Vec<Instant>>>::default();
        let link = Direction::default();
        let thread = ProxyThread::start("balancer")?;
        let directions = [link.clone(), link.clone()];
        let known = nodes.clone();
        let seen = opened.clone();
        let proxy = Proxy {
            directions,
            handshake: Duration::ZERO,
            connect_time_max: Duration::MAX,
        };
        let address = thread.serve(proxy, move || {
            seen.lock().push(Instant::now());
            known.lock().clone()
        })?;
        Ok(Self {
            address,
            nodes,
            link,
            opened,
            _thread: thread,
        })
    }

    /// Forwards new connections to these nodes.
    pub fn set_nodes(&self, nodes: Vec<SocketAddr>) {
        *self.nodes.lock() = nodes;
    }

    /// Holds or releases both directions of all connections.
    pub fn hold(&self, is_held: bool) {
        self.link.is_cut.send_replace(is_held);
    }

    /// When connections were opened.
    #[must_use]
    pub fn opened(&self) -> Vec<Instant> {
        self.opened.lock().clone()
    }
}
