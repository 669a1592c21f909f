//! A thread that runs proxies.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::thread::JoinHandle;

use muster_dev::proxy::Proxy;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// An event loop on its own thread. Dropping it closes all its connections.
pub(crate) struct ProxyThread {
    pub(crate) runtime: Handle,
    thread: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl ProxyThread {
    pub(crate) fn start(name: &str) -> anyhow::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let handle = runtime.handle().clone();
        let (end, ended) = oneshot::channel();
        let thread = std::thread::Builder::new()
            .name(name.into())
            .spawn(move || {
                // The thread ends when the sender is dropped.
                let _ = runtime.block_on(ended);
            })?;
        Ok(Self {
            runtime: handle,
            thread: Some((end, thread)),
        })
    }

    /// Serves a proxy at a free port, and returns its address.
    pub(crate) fn serve(
        &self,
        proxy: Proxy,
        targets: impl Fn() -> Vec<SocketAddr> + Send + 'static,
    ) -> anyhow::Result<SocketAddr> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let _inside = self.runtime.enter();
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?;
        self.runtime
            .spawn(proxy.serve(listener.try_into()?, targets));
        Ok(address)
    }
}

impl Drop for ProxyThread {
    fn drop(&mut self) {
        if let Some((end, thread)) = self.thread.take() {
            drop(end);
            let _ = thread.join();
        }
    }
}
