//! The supervisor of background tasks. A task supplies a name and one step. The supervisor owns the
//! loop, the backoff and the status.
//!
//! A task runs on the thread that starts it. Actix's supervisor does not fit, because it restarts
//! no actor that has panicked.

mod follow;
mod overdue;
mod singleton;
mod status;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use muster_backoff::Backoff;
use muster_cluster::simulation;
use parking_lot::Mutex;
use tokio::sync::{Notify, SetOnce};
use tokio::time::{sleep, timeout};

pub use follow::{Changes, Refresher};
pub use overdue::report_progress;
pub use singleton::{Assignment, Assignments, OnOwner, Singleton};
pub use status::TaskStatus;
use status::{Instance, Record};

// queue: Background tasks | one step each | – | {RESTART}; after an error at most the interval | –

/// The pauses after a panic. After an error, the longest pause is the interval of the task.
const RESTART: Backoff = Backoff::millis(1_000, 60_000);

/// The time of a task's next step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// After the interval of the task.
    Interval,
    /// After this pause.
    After(Duration),
    /// After this pause, which replaces the backoff. The step has failed with this error, and
    /// logs its own failures.
    Retry(Duration, String),
    /// The task is complete.
    End,
}

/// The result of one step. The supervisor logs and counts an error, and repeats the
/// step with backoff.
pub type Outcome = Result<Next, Box<dyn std::error::Error>>;

/// An asynchronous closure without its type. So the program has one copy of the supervisor's code,
/// and not one for each task.
trait Work<T> {
    fn run(&mut self) -> LocalBoxFuture<'_, T>;
}

impl<T, F: AsyncFnMut() -> T> Work<T> for F {
    fn run(&mut self) -> LocalBoxFuture<'_, T> {
        Box::pin(async { self().await })
    }
}

/// The background tasks of one node. Clones share them.
#[derive(Clone, Default)]
pub struct Tasks(Arc<Shared>);

#[derive(Default)]
struct Shared {
    records: Mutex<BTreeMap<&'static str, Arc<Record>>>,
    is_stopped: AtomicBool,
    /// The name of the first critical task that has ended.
    failure: SetOnce<&'static str>,
}

impl Tasks {
    /// Runs a step now, and again after each pause. The closure keeps its state after
    /// an error or a panic.
    ///
    /// A step that can take more than some minutes calls [`report_progress`]. Otherwise it is
    /// reported as overdue.
    pub fn every(
        &self,
        name: &'static str,
        interval: Duration,
        step: impl AsyncFnMut() -> Outcome + 'static,
    ) {
        self.repeat(name, interval, Arc::default(), Box::new(step));
    }

    /// Runs work that waits for its own input, such as a listener. The work starts again after a
    /// panic, and ends by returning.
    pub fn serve(&self, name: &'static str, work: impl AsyncFnMut() + 'static) {
        self.serve_boxed(name, Box::new(work));
    }

    fn serve_boxed(&self, name: &'static str, mut work: Box<dyn Work<()>>) {
        let mut instance = self.register(name, false);
        actix_rt::spawn(async move {
            let mut panics = 0;
            while instance.catch_panic(work.run()).await.is_none() {
                sleep(RESTART.pause(panics, simulation::random())).await;
                panics += 1;
                instance.clear_failures();
            }
            instance.record_success();
        });
    }

    /// Runs work without which the node must not continue. Its end or its panic completes
    /// [`Tasks::failure`].
    pub fn critical(&self, name: &'static str, work: impl Future + 'static) {
        self.critical_boxed(name, Box::pin(async { drop(work.await) }));
    }

    fn critical_boxed(&self, name: &'static str, work: LocalBoxFuture<'static, ()>) {
        let tasks = self.clone();
        let mut instance = self.register(name, true);
        actix_rt::spawn(async move {
            instance.catch_panic(work).await;
            if !tasks.is_stopped() && tasks.0.failure.set(name).is_ok() {
                tracing::error!(task = name, "a critical task has ended, so the node stops");
            }
        });
    }

    /// Completes with the name of a critical task that has ended before [`Tasks::stop`]. The caller
    /// must end the node.
    pub async fn failure(&self) -> &'static str {
        self.0.failure.wait().await
    }

    /// Announces the end of the node. No further step begins, and critical tasks may end.
    pub fn stop(&self) {
        self.0.is_stopped.store(true, Ordering::Release);
    }

    /// Whether [`Tasks::stop`] was called.
    pub fn is_stopped(&self) -> bool {
        self.0.is_stopped.load(Ordering::Acquire)
    }

    /// The status of each task that has ever started, in the order of their names.
    pub fn status(&self) -> Vec<TaskStatus> {
        self.0
            .records
            .lock()
            .values()
            .map(|record| record.status.lock().clone())
            .collect()
    }

    /// For tests: one instance of this task panics once, at the place where it waits.
    pub fn inject_panic(&self, name: &str) {
        if let Some(record) = self.0.records.lock().get(name) {
            record.injected_panic.notify_one();
        }
    }

    /// Counts a new instance of a task. All instances with one name share a record.
    fn register(&self, name: &'static str, is_critical: bool) -> Instance {
        let mut records = self.0.records.lock();
        Instance::new(
            records
                .entry(name)
                .or_insert_with(|| Record::new(name, is_critical))
                .clone(),
        )
    }

    /// As [`Tasks::every`]. `wake` ends a pause early.
    fn repeat(
        &self,
        name: &'static str,
        interval: Duration,
        wake: Arc<Notify>,
        mut step: Box<dyn Work<Outcome>>,
    ) {
        let tasks = self.clone();
        let mut instance = self.register(name, false);

        actix_rt::spawn(async move {
            let record = instance.record.clone();
            let mut pause = None;
            loop {
                let pause_and_step = async {
                    match pause {
                        None => {}
                        Some(Duration::ZERO) => tokio::task::yield_now().await,
                        Some(pause) => _ = timeout(pause, wake.notified()).await,
                    }

                    if tasks.is_stopped() {
                        return Ok(Next::End);
                    }
                    // `watch` reports a step that makes no progress for too long. It does
                    // not cancel the step.
                    overdue::watch(&record, interval, step.run()).await
                };

                let failures = instance.failures;
                pause = Some(match instance.catch_panic(pause_and_step).await {
                    // `None`: the step has panicked.
                    None => RESTART.pause(failures, simulation::random()),
                    Some(Err(error)) => {
                        // `report_error` logs the error, and `record_error`
                        // counts it in the status.
                        instance.report_error(&error.to_string());
                        instance.record_error(error.to_string());
                        let backoff = Backoff {
                            max: interval,
                            ..RESTART
                        };
                        backoff.pause(failures, simulation::random())
                    }
                    Some(Ok(next)) => {
                        match &next {
                            Next::Retry(_, error) => instance.record_error(error.clone()),
                            _ => instance.record_success(),
                        }
                        match next {
                            Next::Interval => interval,
                            Next::After(pause) | Next::Retry(pause, _) => pause,
                            Next::End => return,
                        }
                    }
                });
            }
        });
    }
}
