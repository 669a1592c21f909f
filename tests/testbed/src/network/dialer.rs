//! Finds the node that opened a connection. On loopback a connection shows only a port;
//! `/proc/net/tcp` shows the process (proc(5)).

use std::fs;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};

/// Attempts to read `/proc/net/tcp`. The kernel may skip a line while connections open and close.
const READS_MAX: usize = 5;

/// The index of the process that owns the socket with this local address.
pub(super) fn find(local: SocketAddr, pids: &[Option<u32>]) -> Option<usize> {
    let SocketAddr::V4(local) = local else {
        return None;
    };
    let inode = (0..READS_MAX).find_map(|_| inode(local))?;
    let wanted = format!("socket:[{inode}]");
    pids.iter()
        .position(|pid| pid.is_some_and(|pid| holds(pid, &wanted)))
}

fn inode(local: SocketAddrV4) -> Option<String> {
    let table = fs::read_to_string("/proc/net/tcp").ok()?;
    let shown = shown(local);
    table.lines().find_map(|line| {
        let fields: Vec<_> = line.split_whitespace().collect();
        // A connection in TIME_WAIT has no inode.
        let inode = fields.get(9).filter(|inode| **inode != "0")?;
        (fields.get(1) == Some(&shown.as_str())).then(|| (*inode).to_owned())
    })
}

/// Formats an address as in `/proc/net/tcp`, in native byte order.
fn shown(address: SocketAddrV4) -> String {
    let ip: Ipv4Addr = *address.ip();
    format!(
        "{:08X}:{:04X}",
        u32::from_ne_bytes(ip.octets()),
        address.port()
    )
}

fn holds(pid: u32, wanted: &str) -> bool {
    let Ok(entries) = fs::read_dir(format!("/proc/{pid}/fd")) else {
        return false;
    };
    entries
        .flatten()
        .any(|entry| fs::read_link(entry.path()).is_ok_and(|link| link.as_os_str() == wanted))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn a_connection_of_this_process_is_known() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let dialed = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let local = dialed.local_addr().unwrap();
        assert_eq!(find(local, &[None, Some(std::process::id())]), Some(1));
        assert_eq!(find(local, &[None, None]), None);
    }
}
