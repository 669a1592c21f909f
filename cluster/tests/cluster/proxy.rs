//! A proxy in front of a node's link address. A test can cut it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use muster_cluster::Config;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;

/// The time that bytes take in one direction.
pub(crate) const LATENCY: Duration = Duration::from_millis(1);

#[derive(Default)]
struct Switch {
    blocked: AtomicBool,
    /// Bytes of the dialling side are lost.
    deaf: AtomicBool,
    /// Bytes of the accepting side are lost.
    mute: AtomicBool,
    accepted: AtomicUsize,
    /// Connections that stand, by number, and the one on which everything is lost.
    standing: Mutex<BTreeSet<usize>>,
    hung: Mutex<Option<usize>>,
    cut: Notify,
}

#[derive(Clone, Default)]
pub(crate) struct Proxy {
    switch: Arc<Switch>,
}

impl Proxy {
    /// Puts itself between the node's link listener and all who dial it.
    pub(crate) async fn before(config: &mut Config) -> Proxy {
        let front = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let network = config.network.as_mut().unwrap();
        let back = muster_kit::free_address();
        network.link.bind = back;
        network.link.advertise = Some(front.local_addr().unwrap());
        let proxy = Proxy::default();
        let serving = proxy.clone();
        tokio::spawn(async move {
            while let Ok((near, _)) = front.accept().await {
                serving.relay(near, async move { TcpStream::connect(back).await.ok() });
            }
        });
        proxy
    }

    /// Passes the bytes between an accepted connection and the one that `connect` opens.
    pub(crate) fn relay<S>(
        &self,
        near: S,
        connect: impl Future<Output = Option<S>> + Send + 'static,
    ) where
        S: AsyncRead + AsyncWrite + Send + 'static,
    {
        let switch = self.switch.clone();
        let number = self.switch.accepted.fetch_add(1, Ordering::Relaxed);
        tokio::spawn(async move {
            if switch.blocked.load(Ordering::Relaxed) {
                return switch.cut.notified().await;
            }
            let Some(far) = connect.await else { return };
            let (near_in, near_out) = tokio::io::split(near);
            let (far_in, far_out) = tokio::io::split(far);
            let is_lost = |lost: &AtomicBool| {
                lost.load(Ordering::Relaxed) || *switch.hung.lock() == Some(number)
            };
            switch.standing.lock().insert(number);
            tokio::select! {
                () = pass(near_in, far_out, || is_lost(&switch.deaf)) => {}
                () = pass(far_in, near_out, || is_lost(&switch.mute)) => {}
                () = switch.cut.notified() => {}
            }
            switch.standing.lock().remove(&number);
        });
    }

    /// Breaks all connections; new ones are possible.
    pub(crate) fn cut(&self) {
        self.switch.cut.notify_waiters();
    }

    /// Breaks all connections, and takes new ones without ever passing a byte.
    pub(crate) fn block(&self, blocked: bool) {
        self.switch.blocked.store(blocked, Ordering::Relaxed);
        self.cut();
    }

    /// Keeps the connection, but loses the bytes towards the node, from the node, or both.
    pub(crate) fn lose(&self, towards: bool, from: bool) {
        self.switch.deaf.store(towards, Ordering::Relaxed);
        self.switch.mute.store(from, Ordering::Relaxed);
    }

    /// Keeps all connections, but loses the bytes of the newest one.
    pub(crate) fn hang_youngest(&self) {
        *self.switch.hung.lock() = self.switch.standing.lock().last().copied();
    }
}

async fn pass(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    is_lost: impl Fn() -> bool,
) {
    let mut bytes = vec![0; 64 << 10];
    while let Ok(count @ 1..) = from.read(&mut bytes).await {
        tokio::time::sleep(LATENCY).await;
        if !is_lost() && to.write_all(&bytes[..count]).await.is_err() {
            return;
        }
    }
}
