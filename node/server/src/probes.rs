//! Health probes on a dedicated thread. Other requests cannot crowd them out, and a busy
//! node still answers.
//!
//! This file implements only the HTTP/1.1 that probes need: one `GET` or `HEAD` request
//! on each connection.

use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, TcpListener as StdListener};
use std::sync::Arc;
use std::time::Duration;

use muster_actors::network;
use muster_api::state::Shared;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;

use super::health;

/// The timeout for a request and its response.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(2);
/// Largest request, in bytes.
const REQUEST_BYTES_MAX: usize = 8 * 1024;
/// The maximum number of connections. A new one evicts the oldest connection of the address
/// that has the most.
const CONNECTIONS_MAX: usize = 64;

/// The thread that answers probes; it ends when this is dropped.
pub struct Probes {
    _running: oneshot::Sender<()>,
}

/// Answers on these listeners.
///
/// # Errors
/// A thread or its runtime cannot be started.
pub fn serve(listeners: Vec<StdListener>, shared: &Arc<Shared>) -> io::Result<Probes> {
    let (running, stopped) = oneshot::channel();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let listeners: Vec<_> = {
        let _inside = runtime.enter();
        listeners
            .into_iter()
            .map(TcpListener::from_std)
            .collect::<Result<_, _>>()?
    };
    let shared = shared.clone();
    muster_cluster::critical::thread("probes", move || {
        runtime.block_on(async {
            let mut accepting = JoinSet::new();
            for listener in listeners {
                accepting.spawn(muster_cluster::critical::task(
                    "probes",
                    accept(listener, shared.clone()),
                ));
            }
            // The sender is dropped, never used.
            let _ = stopped.await;
        });
    })?;
    Ok(Probes { _running: running })
}

async fn accept(listener: TcpListener, shared: Arc<Shared>) {
    let mut connections = JoinSet::new();
    let mut oldest_first: VecDeque<(IpAddr, AbortHandle)> = VecDeque::new();
    let outage = muster_metrics::Outage::of("listener", "probes");
    loop {
        while connections.try_join_next().is_some() {}
        match listener.accept().await {
            Ok((socket, peer)) => {
                if let Some(seconds) = outage.ends() {
                    tracing::info!(seconds, "health probes are accepted again");
                }
                oldest_first.retain(|(_, connection)| !connection.is_finished());
                if oldest_first.len() >= CONNECTIONS_MAX {
                    evict(&mut oldest_first).inspect(AbortHandle::abort);
                }
                let shared = shared.clone();
                let connection = connections.spawn(async move {
                    // Errors and timeouts concern only this probe.
                    drop(timeout(REQUEST_TIME_MAX, answer(socket, &shared)).await);
                });
                oldest_first.push_back((network(peer.ip()), connection));
            }
            Err(error) => {
                if outage.begins() {
                    tracing::warn!(%error, "health probes cannot be accepted");
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

/// Removes the oldest connection of the address that has the most.
fn evict<T>(oldest_first: &mut VecDeque<(IpAddr, T)>) -> Option<T> {
    let count = |address| {
        oldest_first
            .iter()
            .filter(|(other, _)| *other == address)
            .count()
    };
    let index = (0..oldest_first.len())
        .rev()
        .max_by_key(|index| count(oldest_first[*index].0))?;
    oldest_first.remove(index).map(|(_, connection)| connection)
}

async fn answer(mut socket: TcpStream, shared: &Shared) -> io::Result<()> {
    let mut request = Vec::with_capacity(512);
    while !request.windows(4).any(|four| four == b"\r\n\r\n") {
        if request.len() > REQUEST_BYTES_MAX || socket.read_buf(&mut request).await? == 0 {
            return Ok(());
        }
    }
    socket
        .write_all(response(&request, shared).as_bytes())
        .await?;
    socket.shutdown().await
}

fn response(request: &[u8], shared: &Shared) -> String {
    let line = String::from_utf8_lossy(
        request
            .split(|byte| *byte == b'\r')
            .next()
            .unwrap_or_default(),
    );
    let mut words = line.split(' ');
    let method = words.next().unwrap_or_default();
    let path = words.next().unwrap_or_default();
    let (status, body) = match (method, path.split('?').next().unwrap_or_default()) {
        ("GET" | "HEAD", "/live") => health::liveness(shared),
        ("GET" | "HEAD", "/ready") => health::readiness(shared),
        ("GET" | "HEAD", _) => (404, "only /live and /ready are here\n".to_owned()),
        _ => (405, "only GET and HEAD are answered\n".to_owned()),
    };
    let reason = match status {
        200 => "OK",
        404 => "Not Found",
        405 => "Method Not Allowed",
        _ => "Service Unavailable",
    };
    let head = format!(
        "HTTP/1.1 {status} {reason}\r\ncontent-type: text/plain; charset=utf-8\r\ncontent-length: {}\r\n\
         connection: close\r\n\r\n",
        body.len()
    );
    if method == "HEAD" { head } else { head + &body }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_displaces_only_its_own_connections() {
        let probe = IpAddr::from([192, 0, 2, 1]);
        let flood = IpAddr::from([192, 0, 2, 2]);
        let mut oldest_first = VecDeque::from([(probe, 0), (flood, 1), (flood, 2), (flood, 3)]);
        assert_eq!(
            [evict(&mut oldest_first), evict(&mut oldest_first)],
            [Some(1), Some(2)]
        );
    }
}
