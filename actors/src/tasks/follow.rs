//! Tasks that keep a copy of stored data. They read a change when they are told, and compare all
//! data at an interval.
//!
//! The supervisor repeats the step of such a task, which calls its `read` function. A task that is
//! restricted to the owner of a name runs on only one node of the cluster.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::{Next, OnOwner, Outcome, Tasks};

/// The number of waiting keys. A further key causes a comparison of all data.
pub(super) const KEYS_MAX: usize = 1_024;

/// The data that one step must read.
#[derive(Debug, PartialEq, Eq)]
pub struct Changes<K> {
    /// The keys that were reported as changed, each once.
    pub keys: Vec<K>,
    /// Whether all data must be compared: at the start, after the interval, after a
    /// failure, or on request.
    pub is_all: bool,
}

impl<K> Changes<K> {
    /// Whether `keys` may lack a changed key, because the list was full. Only a task that has no
    /// data to compare needs this; the others follow `is_all`.
    pub fn may_lack_keys(&self) -> bool {
        self.keys.len() >= KEYS_MAX
    }
}

/// The requests for the next step, and the channel that reports its success.
type Pending<K> = (Changes<K>, Option<watch::Sender<()>>);

fn nothing<K>() -> Pending<K> {
    (
        Changes {
            keys: Vec::new(),
            is_all: false,
        },
        None,
    )
}

/// Tells a task of [`Tasks::follow`] about changes. Requests wait until the task has started.
pub struct Refresher<K> {
    pending: Arc<Mutex<Pending<K>>>,
    wake: Arc<Notify>,
}

impl<K> Default for Refresher<K> {
    fn default() -> Self {
        Self {
            pending: Arc::new(Mutex::new(nothing())),
            wake: Arc::default(),
        }
    }
}

impl<K: PartialEq> Refresher<K> {
    /// Requests a step that begins after this call. The step reads one key, or all data for `None`.
    pub fn request(&self, key: Option<K>) {
        self.add(&mut self.pending.lock().0, key);
    }

    /// As [`Refresher::request`], and waits for that step. Returns whether the step has succeeded.
    pub async fn refresh(&self, key: Option<K>) -> bool {
        let mut success = {
            let (changes, success) = &mut *self.pending.lock();
            self.add(changes, key);
            success.get_or_insert_default().subscribe()
        };
        success.changed().await.is_ok()
    }

    fn add(&self, changes: &mut Changes<K>, key: Option<K>) {
        match key {
            Some(key) if changes.keys.contains(&key) => {}
            Some(key) if changes.keys.len() < KEYS_MAX => changes.keys.push(key),
            _ => changes.is_all = true,
        }
        self.wake.notify_one();
    }
}

impl Tasks {
    /// As [`Tasks::every`], and `refresher` requests further steps. Steps for single keys do not
    /// delay the next comparison.
    pub fn follow<K: 'static>(
        &self,
        name: &'static str,
        interval: Duration,
        refresher: &Refresher<K>,
        read: impl AsyncFnMut(Changes<K>) -> Outcome + 'static,
    ) {
        self.on_owner(|_| true)
            .follow(name, interval, refresher, read);
    }
}

impl OnOwner {
    /// As [`Tasks::follow`], on the owner of `name`. On other nodes,
    /// [`Refresher::refresh`] returns false.
    pub fn follow<K: 'static>(
        self,
        name: &'static str,
        interval: Duration,
        refresher: &Refresher<K>,
        mut read: impl AsyncFnMut(Changes<K>) -> Outcome + 'static,
    ) {
        let pending = refresher.pending.clone();
        let wake = refresher.wake.clone();
        let mut next_comparison = None;

        let step = async move || {
            // This step covers all earlier requests, so none of them may end the next pause.
            _ = wake.notified().now_or_never();
            let (mut changes, success) = std::mem::replace(&mut *pending.lock(), nothing());

            // A failure leaves `None`, so the next step compares all data.
            let planned = next_comparison
                .take()
                .filter(|at| !changes.is_all && *at > Instant::now());
            changes.is_all = planned.is_none();
            if !(self.owns)(name) {
                return Ok(Next::Interval);
            }

            let next = read(changes).await?;
            // Dropping the sender without a value tells the waiting callers that
            // the step has failed.
            if let Some(success) = &success
                && !matches!(next, Next::Retry(..))
            {
                success.send_replace(());
            }

            let pause = match next {
                Next::Interval => interval,
                Next::After(pause) => pause,
                Next::Retry(..) | Next::End => return Ok(next),
            };
            let at = *next_comparison.insert(planned.unwrap_or(Instant::now() + pause));
            Ok(Next::After(at.duration_since(Instant::now())))
        };

        self.tasks
            .repeat(name, interval, refresher.wake.clone(), Box::new(step));
    }
}
