//! Forwards links to one node. It accepts connections at the node's public address, finds the
//! dialling node, and delays or holds bytes.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::{NodeAddresses, Pids, State, dialer, wait_until_open};

/// The size of the buffer. A slow link carries this many bytes per delay.
const CHUNK_BYTES: usize = 64 * 1024;
const REBIND: Duration = Duration::from_millis(20);

pub(super) struct LinkProxy {
    pub(super) node: usize,
    pub(super) ends: NodeAddresses,
    pub(super) pids: Pids,
}

impl LinkProxy {
    /// Accepts connections until the network is dropped.
    pub(super) async fn serve(self, mut state: watch::Receiver<State>) {
        let mut connections = JoinSet::new();
        loop {
            if state
                .wait_for(|state| state.listening[self.node])
                .await
                .is_err()
            {
                return;
            }
            // Its address may be in use for a moment by a connection that has just ended.
            let Ok(listener) = TcpListener::bind(self.ends.link_proxy).await else {
                tokio::time::sleep(REBIND).await;
                continue;
            };
            loop {
                let mut ended = state.clone();
                let accepted = tokio::select! {
                    accepted = listener.accept() => accepted,
                    Some(_) = connections.join_next() => continue,
                    _ = ended.wait_for(|state| !state.listening[self.node]) => break,
                };
                let Ok((near, from)) = accepted else { continue };
                let pids = self.pids.lock().expect("the lock is not poisoned").clone();
                let node = self.node;
                let ends = self.ends;
                let state = state.clone();
                connections.spawn(async move {
                    // The lookup is slow on a machine with many connections, so it must not
                    // block the other links.
                    let found = tokio::task::spawn_blocking(move || dialer::find(from, &pids));
                    if let Ok(Some(dialer)) = found.await {
                        join(near, dialer, node, ends, state).await;
                    }
                });
            }
        }
    }
}

/// A connection between the dialling node and the dialled node.
async fn join(
    near: TcpStream,
    dialer: usize,
    dialed: usize,
    ends: NodeAddresses,
    mut state: watch::Receiver<State>,
) {
    if wait_until_open(&mut state, dialer, dialed).await.is_none() {
        return;
    }
    let Ok(far) = TcpStream::connect(ends.link).await else {
        return;
    };
    if near.set_nodelay(true).is_err() || far.set_nodelay(true).is_err() {
        return;
    }
    let (near_in, near_out) = near.into_split();
    let (far_in, far_out) = far.into_split();
    // When one direction ends, both are closed, as if the process had ended.
    tokio::select! {
        () = pass(near_in, far_out, dialer, dialed, state.clone()) => {}
        () = pass(far_in, near_out, dialed, dialer, state) => {}
    }
}

async fn pass(
    mut input: OwnedReadHalf,
    mut output: OwnedWriteHalf,
    from: usize,
    to: usize,
    mut state: watch::Receiver<State>,
) {
    let mut chunk = vec![0; CHUNK_BYTES];
    let stream = state.borrow().add_stream(from, to);
    loop {
        let read = input.read(&mut chunk).await;
        if state
            .wait_for(|state| !state.is_stalled(&stream))
            .await
            .is_err()
        {
            return;
        }

        let Ok(length @ 1..) = read else {
            // A held link also delays the end of a connection.
            wait_until_open(&mut state, from, to).await;
            return;
        };
        stream.bytes.fetch_add(length, Ordering::Relaxed);

        let Some(late) = wait_until_open(&mut state, from, to).await else {
            return;
        };
        if !late.is_zero() {
            tokio::time::sleep(late).await;
        }
        if output.write_all(&chunk[..length]).await.is_err() {
            return;
        }
    }
}
