//! The threads that run all connections. A connection belongs to one runtime, but the callers have
//! many runtimes or none. Each thread starts with its first request.

use std::io;
use std::sync::mpsc;

use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle};
use tokio::task::JoinSet;

/// Users can name other hosts. Their floods and their slow DNS lookups must not delay the
/// configured services, so they have a thread of their own.
#[derive(Clone, Copy)]
pub(super) enum Thread {
    Configured,
    OtherHosts,
}

impl Thread {
    pub(super) fn handle(self) -> io::Result<Handle> {
        static HANDLES: Mutex<[Option<Handle>; 2]> = Mutex::new([None, None]);
        let mut handles = HANDLES.lock();
        if let Some(handle) = &handles[self as usize] {
            return Ok(handle.clone());
        }

        // The new thread owns the runtime, because dropping one on an asynchronous thread panics.
        let (sender, started) = mpsc::channel();
        let run = move || {
            let mut builder = Builder::new_current_thread();
            match builder.enable_all().thread_name("http-blocking").build() {
                Ok(runtime) => {
                    _ = sender.send(Ok(runtime.handle().clone()));
                    runtime.block_on(std::future::pending::<()>());
                }
                Err(error) => _ = sender.send(Err(error)),
            }
        };
        std::thread::Builder::new()
            .name("http-client".into())
            .spawn(run)?;
        let handle = started.recv().map_err(io::Error::other)??;
        Ok(handles[self as usize].insert(handle).clone())
    }

    /// Runs `work` until it ends, or until the caller drops the future.
    pub(super) fn run<T, F>(self, work: F) -> impl Future<Output = io::Result<T>> + use<T, F>
    where
        T: Send + 'static,
        F: Future<Output = io::Result<T>> + Send + 'static,
    {
        // The box keeps the futures of the callers small.
        let work = Box::pin(work);
        async move {
            let mut task = JoinSet::new();
            task.spawn_on(work, &self.handle()?);
            task.join_next().await.expect("the set has a task")?
        }
    }

    /// Starts `work`. The returned function blocks until its end, on any thread but this one.
    pub(super) fn start<T, F>(
        self,
        work: F,
    ) -> io::Result<impl FnOnce() -> io::Result<T> + use<T, F>>
    where
        T: Send + 'static,
        F: Future<Output = io::Result<T>> + Send + 'static,
    {
        let (sender, outcome) = mpsc::sync_channel(1);
        let work = Box::pin(work);
        self.handle()?.spawn(async move {
            let outcome = work.await;
            _ = sender.send(outcome);
        });
        Ok(move || outcome.recv().map_err(io::Error::other)?)
    }

    pub(super) fn block_on<T: Send + 'static>(
        self,
        work: impl Future<Output = io::Result<T>> + Send + 'static,
    ) -> io::Result<T> {
        self.start(work)?()
    }
}
