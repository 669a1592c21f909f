//! Lets the work on many addresses share its commits. Each address still waits for its own writes
//! before it makes the next ones, so an interruption leaves it as if it were written alone.

use std::cell::{Cell, RefCell};

use futures_util::future::try_join_all;
use tokio::sync::{Notify, oneshot};

use super::Target;
use crate::{ImportError, Result};

/// The state of [`Target::in_lockstep`].
#[derive(Default)]
pub(super) struct Lockstep {
    /// The number of jobs that have not ended.
    running: Cell<usize>,
    /// One sender for each job that waits for the next flush.
    waiting: RefCell<Vec<oneshot::Sender<()>>>,
    /// A job has ended, or has begun to wait.
    changed: Notify,
}

impl Target<'_> {
    /// Runs jobs concurrently, and returns their results in order. When all unfinished jobs wait in
    /// [`Target::commit`], one flush stores their writes. So no job may wait for another one.
    ///
    /// # Errors
    /// The error of a job, or that of [`Target::flush`].
    pub async fn in_lockstep<T, E: From<ImportError>>(
        &self,
        jobs: impl ExactSizeIterator<Item = impl Future<Output = std::result::Result<T, E>>>,
    ) -> std::result::Result<Vec<T>, E> {
        let lockstep = &self.lockstep;
        lockstep.running.set(jobs.len());
        let jobs = jobs.map(|job| async {
            let outcome = job.await;
            lockstep.running.update(|running| running - 1);
            lockstep.changed.notify_one();
            outcome
        });

        let outcome = tokio::select! {
            outcomes = try_join_all(jobs) => outcomes,
            error = self.keep_flushing() => Err(error.into()),
        };
        lockstep.running.set(0);
        lockstep.waiting.take();
        outcome
    }

    /// Waits until the queued writes are stored. A job of [`Target::in_lockstep`] calls this in
    /// place of [`Target::flush`], and never twice at the same time.
    ///
    /// # Errors
    /// As [`Target::flush`].
    pub async fn commit(&self) -> Result {
        let lockstep = &self.lockstep;
        if lockstep.running.get() == 0 {
            return self.flush().await;
        }

        let (sender, stored) = oneshot::channel();
        lockstep.waiting.borrow_mut().push(sender);
        lockstep.changed.notify_one();
        stored
            .await
            .map_err(|_| ImportError::Refused("a shared write has failed".into()))
    }

    /// Flushes whenever all running jobs wait. Returns only if that fails.
    async fn keep_flushing(&self) -> ImportError {
        let lockstep = &self.lockstep;
        loop {
            lockstep.changed.notified().await;
            if lockstep.waiting.borrow().len() < lockstep.running.get() {
                continue;
            }

            if let Err(error) = self.flush().await {
                return error;
            }
            for job in lockstep.waiting.take() {
                _ = job.send(());
            }
        }
    }
}
