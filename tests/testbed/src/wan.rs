//! The network between sites. Each site dials each other site through a proxy, which delays, holds
//! and counts the bytes.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use muster_dev::proxy::{Direction, Proxy, SITE_CONNECT_TIME_MAX};
use parking_lot::Mutex;

use crate::proxy_thread::ProxyThread;

/// The proxies between all sites.
pub struct Wan {
    /// Indexed by sender and receiver.
    directions: Vec<Vec<Direction>>,
    /// The listeners of each site's nodes.
    nodes: Arc<Mutex<Vec<Vec<SocketAddr>>>>,
    /// Indexed by the dialling site and the dialled site.
    proxies: Vec<Vec<SocketAddr>>,
    _thread: ProxyThread,
}

impl Wan {
    /// Listens at free ports. The links are open and have no delay.
    ///
    /// # Errors
    /// A system call fails.
    pub fn open(sites: usize) -> anyhow::Result<Self> {
        let directions: Vec<Vec<_>> = (0..sites)
            .map(|_| (0..sites).map(|_| Direction::default()).collect())
            .collect();
        let nodes = Arc::new(Mutex::new(vec![Vec::new(); sites]));
        let thread = ProxyThread::start("wan")?;
        let serve = |from: usize, to: usize| {
            let directions = [directions[from][to].clone(), directions[to][from].clone()];
            let nodes = nodes.clone();
            let proxy = Proxy {
                directions,
                handshake: Duration::ZERO,
                connect_time_max: SITE_CONNECT_TIME_MAX,
            };
            thread.serve(proxy, move || nodes.lock()[to].clone())
        };
        let proxies = (0..sites).map(|from| (0..sites).map(|to| serve(from, to)).collect());
        let proxies = proxies.collect::<anyhow::Result<_>>()?;
        Ok(Self {
            directions,
            nodes,
            proxies,
            _thread: thread,
        })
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
        self.nodes.lock()[site] = nodes;
    }

    /// Delays each direction between two sites by half of the round trip.
    pub fn set_round_trip(&self, one: usize, other: usize, round_trip: Duration) {
        self.directions[one][other]
            .delay
            .send_replace(round_trip / 2);
        self.directions[other][one]
            .delay
            .send_replace(round_trip / 2);
    }

    /// Cuts these directions, each given as sender and receiver, and opens all others.
    pub fn set_cuts(&self, cuts: &[(usize, usize)]) {
        for (from, directions) in self.directions.iter().enumerate() {
            for (to, direction) in directions.iter().enumerate() {
                direction.is_cut.send_replace(cuts.contains(&(from, to)));
            }
        }
    }

    /// The bytes that have passed from one site to another so far.
    #[must_use]
    pub fn bytes(&self, from: usize, to: usize) -> u64 {
        self.directions[from][to].bytes.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn bytes_are_delayed_counted_and_held_in_one_direction() {
        let wan = Wan::open(2).unwrap();
        let node = TcpListener::bind("127.0.0.1:0").unwrap();
        wan.set_nodes(1, vec![node.local_addr().unwrap()]);
        wan.set_round_trip(0, 1, Duration::from_millis(60));
        let mut near = TcpStream::connect(wan.proxy(0, 1)).unwrap();
        let mut far = node.accept().unwrap().0;
        let mut bytes = [0; 2];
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
        assert_eq!(
            (held.as_str(), wan.bytes(0, 1), wan.bytes(1, 0)),
            ("no", 2, 2)
        );
    }
}
