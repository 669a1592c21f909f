//! Forwards gossip between nodes. Each node has a public socket here. A datagram leaves through the
//! socket of its sender, so answers take the same way back.

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::net::UdpSocket;
use tokio::sync::watch;

use super::{LinkState, NodeAddresses, State};

/// The maximum size of a UDP datagram.
const DATAGRAM_BYTES_MAX: usize = 65_536;

#[derive(Clone)]
pub(super) struct GossipProxy {
    real: Arc<[SocketAddr]>,
    sockets: Arc<[Arc<UdpSocket>]>,
}

impl GossipProxy {
    pub(super) fn bind(ends: &[NodeAddresses]) -> std::io::Result<Self> {
        let sockets: Result<Vec<_>, std::io::Error> = ends
            .iter()
            .map(|ends| {
                let socket = std::net::UdpSocket::bind(ends.gossip_proxy)?;
                socket.set_nonblocking(true)?;
                Ok(Arc::new(UdpSocket::from_std(socket)?))
            })
            .collect();
        Ok(Self {
            real: ends.iter().map(|ends| ends.gossip).collect(),
            sockets: sockets?.into(),
        })
    }

    /// Forwards datagrams to one node.
    pub(super) async fn serve(self, to: usize, state: watch::Receiver<State>) {
        let mut datagram = vec![0; DATAGRAM_BYTES_MAX];
        loop {
            // An error belongs to an earlier datagram to a dead node, so the
            // socket is still usable.
            let Ok((length, from)) = self.sockets[to].recv_from(&mut datagram).await else {
                tokio::task::yield_now().await;
                continue;
            };
            let Some(from) = self.real.iter().position(|real| *real == from) else {
                continue;
            };
            let link_state = state.borrow().flow(from, to);
            let socket = self.sockets[from].clone();
            let real = self.real[to];
            match link_state {
                LinkState::Held => {}
                // Lost datagrams are not repeated, because gossip tolerates losses.
                LinkState::Open => drop(socket.send_to(&datagram[..length], real).await),
                LinkState::Slow(late) => {
                    let datagram = datagram[..length].to_vec();
                    tokio::spawn(async move {
                        tokio::time::sleep(late).await;
                        let _ = socket.send_to(&datagram, real).await;
                    });
                }
            }
        }
    }
}
