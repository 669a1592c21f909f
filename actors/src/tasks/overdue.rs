//! Notices a step that hangs. The supervisor only reports it, because a cancelled step could keep a
//! lock in the store.
//!
//! The check runs beside the step, on its thread. So it does not notice a step that
//! blocks the thread.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::status::Record;

/// A step is overdue after this time without progress, or after the interval of its task
/// if that is longer.
const OVERDUE_TIME_MIN: Duration = Duration::from_secs(15 * 60);
/// The interval at which a running step is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

tokio::task_local! {
    /// The start of the running step, or its last progress. `None`: the step waits for a permit.
    static LAST_PROGRESS: Cell<Option<Instant>>;
}

/// Tells the supervisor that the running step has finished a part of its work. Outside a step, the
/// call has no effect.
///
/// A step whose work grows with the users calls this in its loop. `AccountService` calls it after
/// each write and each paced step.
pub fn report_progress() {
    _ = LAST_PROGRESS.try_with(|last| last.set(Some(Instant::now())));
}

/// Waits for the steps of other instances. That time does not count for the running step.
pub(super) async fn wait_for_permit<T>(acquire: impl Future<Output = T>) -> T {
    LAST_PROGRESS.with(|last| last.set(None));
    let permit = acquire.await;
    report_progress();
    permit
}

/// Runs a step, and counts it in the `record` while it is overdue. `interval` is that of its task.
pub(super) async fn watch<T>(
    record: &Record,
    interval: Duration,
    step: impl Future<Output = T>,
) -> T {
    let watched = async {
        tokio::select! {
            biased;
            output = step => output,
            never = check(record, interval.max(OVERDUE_TIME_MIN)) => match never {},
        }
    };
    LAST_PROGRESS
        .scope(Cell::new(Some(Instant::now())), watched)
        .await
}

/// Never returns. It counts the step as overdue for as long as the step has made no
/// progress for `time_max`.
async fn check(record: &Record, time_max: Duration) -> std::convert::Infallible {
    let is_overdue = || {
        LAST_PROGRESS
            .with(Cell::get)
            .is_some_and(|last| last.elapsed() >= time_max)
    };
    loop {
        while !is_overdue() {
            sleep(CHECK_INTERVAL).await;
        }

        let _overdue = record.count_overdue();
        while is_overdue() {
            sleep(CHECK_INTERVAL).await;
        }
    }
}
