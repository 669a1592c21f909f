//! A thread of the store, as its callers see it.

use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::Thread;

use super::{Request, StartError};

// queue: Requests to SQLite | `storage.queue_bytes_max` | FIFO; the view's register first | – | The request fails. A query whose caller has gone is skipped.

/// Sends requests to a thread.
#[derive(Clone)]
pub(super) struct Worker {
    requests: Sender<Request>,
    thread: Thread,
}

impl Worker {
    /// Starts a thread with this name. Its channel ends when all clones of the result are dropped.
    pub(super) fn start(
        name: &str,
        run: impl FnOnce(&Receiver<Request>) + Send + 'static,
    ) -> Result<Self, StartError> {
        let (requests, receiver) = mpsc::channel();
        let started = muster_cluster::critical::thread(name, move || run(&receiver));
        Ok(Self {
            requests,
            thread: started.map_err(StartError::Thread)?,
        })
    }

    /// Queues a request. If the thread has ended, the request fails as unavailable.
    pub(super) fn send(&self, request: Request) {
        let can_wait = request.can_wait();
        // Between two commits the writer is parked outside the channel, so that archived
        // messages do not wake it.
        if self.requests.send(request).is_ok() && !can_wait {
            self.thread.unpark();
        }
    }
}
