//! Reserves ports for servers that bind them later, or restart.
//!
//! A process reserves a block of ports by binding the first one for UDP. `tests/kit/kit.py`
//! follows the same rule.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;

use parking_lot::Mutex;
use rand::seq::SliceRandom;

/// These ports are below Linux's ephemeral range, so the kernel assigns them to no other socket.
const PORTS: Range<u16> = 27_008..32_768;
const BLOCK_LEN: u16 = 32;

/// The blocks of one process.
#[derive(Default)]
struct ReservedPorts {
    locks: Vec<UdpSocket>,
    unused: Vec<SocketAddr>,
}

impl ReservedPorts {
    fn take(&mut self) -> io::Result<SocketAddr> {
        loop {
            match self.unused.pop() {
                Some(address) => return Ok(address),
                None => self.reserve_block()?,
            }
        }
    }

    fn reserve_block(&mut self) -> io::Result<()> {
        let mut blocks = Vec::from_iter(PORTS.step_by(BLOCK_LEN.into()));
        // Servers can outlive the process that has reserved their ports. A random order
        // rarely meets them.
        blocks.shuffle(&mut rand::rng());
        let address = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let locked = blocks
            .into_iter()
            .find_map(|first| Some((first, UdpSocket::bind(address(first)).ok()?)));
        let (first, lock) =
            locked.ok_or_else(|| io::Error::other(format!("no port in {PORTS:?} is free")))?;
        let is_free =
            |it: &SocketAddr| TcpListener::bind(it).is_ok() && UdpSocket::bind(it).is_ok();
        self.unused.extend(
            (first + 1..first + BLOCK_LEN)
                .rev()
                .map(address)
                .filter(is_free),
        );
        self.locks.push(lock);
        Ok(())
    }
}

/// An address on loopback that is free for TCP and UDP. No other call in any process returns it
/// while this process runs.
///
/// # Errors
/// No port is free.
pub fn free_address() -> io::Result<SocketAddr> {
    static RESERVED: Mutex<Option<ReservedPorts>> = Mutex::new(None);
    RESERVED.lock().get_or_insert_default().take()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn processes_get_different_ports_although_no_server_has_bound_them() {
        let mut processes: [ReservedPorts; 20] = Default::default();
        let ports =
            BTreeSet::from_iter((0..800).map(|turn| processes[turn % 20].take().unwrap().port()));
        assert_eq!(ports.range(PORTS).count(), 800);
    }
}
