//! Tells systemd that the node has started (`Type=notify`, see sd_notify(3)).

use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use muster_server::node::Running;

/// The time after which a node that is not ready counts as started. It may wait for other nodes,
/// and systemd must not end it.
const WAIT_TIME_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Notifies systemd when the node accepts clients. Does nothing if systemd has not asked for it.
pub(super) async fn notify_when_ready(running: &Running) {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET") else {
        return;
    };
    let ready = async {
        while !running.is_ready() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    if tokio::time::timeout(WAIT_TIME_MAX, ready).await.is_err() {
        tracing::warn!(
            "the node is not ready yet; it keeps waiting for the store or for other nodes"
        );
    }
    if let Err(error) = send(&socket, "READY=1") {
        tracing::warn!(%error, "systemd was not notified of the start");
    }
}

fn send(socket: &OsStr, state: &str) -> io::Result<usize> {
    let address = match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &address)
}
