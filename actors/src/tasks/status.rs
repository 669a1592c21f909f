//! Records the successes and failures of tasks for the log, the metrics and the API.
//!
//! A *step* is one run of a task's function. A task can have several instances with one name, for
//! example one for each domain. An `Outage` limits the log to one line when failures begin and one
//! when they end.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures_util::FutureExt;
use muster_metrics::Outage;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use utoipa::ToSchema;

use crate::runtime::clock::now;

/// The log and Health have a warning when a task has failed so many times in a row.
const FAILURES_FOR_WARNING: u32 = 5;

muster_metrics::declare! {
    Gauge muster_task_failing(task): "Instances of a background task whose last step has failed.";
    Gauge muster_task_overdue(task): "Instances of a background task whose running step has made no progress for too long.";
    Gauge muster_task_last_success_seconds(task): "Time of the last successful step of a background task, since 1970.";
    Counter muster_task_errors_total(task): "Steps of a background task that have returned an error.";
    Counter muster_task_panics_total(task): "Panics of a background task.";
}

/// The state of a background task on one node. Times are in milliseconds since 1970.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct TaskStatus {
    /// The name in logs and metrics.
    pub name: String,
    /// Whether the end of the task stops the node.
    pub critical: bool,
    /// The number of running instances, for example one for each listener. Zero:
    /// the task is complete.
    pub running: u32,
    /// The number of instances whose last step has failed.
    pub failing: u32,
    /// The time since which `failing` is above zero.
    pub failing_since: Option<u64>,
    /// Whether an instance has returned five errors in a row that no outage of the store explains.
    /// It ends when `failing` is zero.
    pub keeps_failing: bool,
    /// The number of instances whose running step has made no progress for 15 minutes, or for the
    /// task's interval if that is longer.
    pub overdue: u32,
    /// The number of panics since the start of the node.
    pub panics: u64,
    /// The end of the last successful step. A task that waits for input has no steps.
    pub last_success_at: Option<u64>,
    /// The time of `last_error`.
    pub last_error_at: Option<u64>,
    /// The text of the last error or panic.
    pub last_error: Option<String>,
}

/// The state that all instances of a task share.
pub(super) struct Record {
    name: &'static str,
    pub(super) status: Mutex<TaskStatus>,
    pub(super) injected_panic: Notify,
    /// With this handle, a successful step allocates nothing.
    last_success: muster_metrics::Gauge,
}

impl Record {
    pub(super) fn new(name: &'static str, critical: bool) -> Arc<Self> {
        muster_task_failing(name).set(0);
        muster_task_overdue(name).set(0);
        muster_task_errors_total(name).increment(0);
        muster_task_panics_total(name).increment(0);

        let status = Mutex::new(TaskStatus {
            name: name.into(),
            critical,
            ..TaskStatus::default()
        });
        let last_success = muster_task_last_success_seconds(name);
        Arc::new(Self {
            name,
            status,
            injected_panic: Notify::new(),
            last_success,
        })
    }

    /// Counts a step as overdue until the result is dropped.
    pub(super) fn count_overdue(&self) -> OverdueStep<'_> {
        tracing::warn!(task = self.name, "a step of a background task is overdue");

        let mut status = self.status.lock();
        status.overdue += 1;
        muster_task_overdue(self.name).set(status.overdue);
        OverdueStep(self)
    }
}

/// A step that counts in [`TaskStatus::overdue`].
pub(super) struct OverdueStep<'a>(&'a Record);

impl Drop for OverdueStep<'_> {
    fn drop(&mut self) {
        let mut status = self.0.status.lock();
        status.overdue -= 1;
        muster_task_overdue(self.0.name).set(status.overdue);
    }
}

/// One running instance of a task.
pub(super) struct Instance {
    pub(super) record: Arc<Record>,
    /// The number of failures since the last success.
    pub(super) failures: u32,
    outage: Outage,
}

impl Instance {
    pub(super) fn new(record: Arc<Record>) -> Self {
        record.status.lock().running += 1;
        Self {
            outage: Outage::of("task", record.name),
            record,
            failures: 0,
        }
    }

    /// The output of `work`. `None`: a panic was caught and recorded.
    pub(super) async fn catch_panic<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        let work = async {
            tokio::select! {
                biased;
                () = self.record.injected_panic.notified() => panic!("a test has injected this panic"),
                output = work => output,
            }
        };

        let panic = match AssertUnwindSafe(work).catch_unwind().await {
            Ok(output) => return Some(output),
            Err(panic) => panic,
        };

        let why = panic
            .downcast_ref::<String>()
            .map(String::as_str)
            .or(panic.downcast_ref::<&str>().copied());
        tracing::error!(
            task = self.record.name,
            why,
            "a background task has panicked"
        );

        self.record_failure(format!("panic: {}", why.unwrap_or_default()));
        muster_task_panics_total(self.record.name).increment(1);
        self.record.status.lock().panics += 1;
        None
    }

    /// Warns in the log and in the status if an error persists, and no outage of the
    /// store explains it.
    pub(super) fn report_error(&self, error: &str) {
        let task = self.record.name;
        // The caller records this error afterwards, so `failures` does not include it yet.
        let keeps_failing =
            self.failures >= FAILURES_FOR_WARNING - 1 && !crate::storage::has_outage();
        self.record.status.lock().keeps_failing |= keeps_failing;

        if keeps_failing && self.outage.begins() {
            tracing::warn!(task, error, "a background task keeps failing");
        } else {
            tracing::debug!(
                task,
                error,
                "a background task has failed and will be repeated"
            );
        }
    }

    pub(super) fn record_error(&mut self, error: String) {
        muster_task_errors_total(self.record.name).increment(1);
        self.record_failure(error);
    }

    fn record_failure(&mut self, error: String) {
        let mut status = self.record.status.lock();
        status.failing += u32::from(self.failures == 0);
        status.failing_since.get_or_insert(now().0);
        status.last_error = Some(error);
        status.last_error_at = Some(now().0);
        muster_task_failing(self.record.name).set(status.failing);
        self.failures = self.failures.saturating_add(1);
    }

    pub(super) fn record_success(&mut self) {
        if let Some(seconds) = self.outage.ends() {
            tracing::info!(
                task = self.record.name,
                seconds,
                "a background task works again"
            );
        }

        self.record.status.lock().last_success_at = Some(now().0);
        self.record.last_success.set((now().0 / 1_000) as f64);
        self.clear_failures();
    }

    /// Ends this instance's run of failures, so that it no longer counts as failing.
    pub(super) fn clear_failures(&mut self) {
        if std::mem::take(&mut self.failures) > 0 {
            let mut status = self.record.status.lock();
            status.failing -= 1;
            status.failing_since = status.failing_since.filter(|_| status.failing > 0);
            status.keeps_failing &= status.failing > 0;
            muster_task_failing(self.record.name).set(status.failing);
        }
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        self.clear_failures();
        self.record.status.lock().running -= 1;
    }
}
