//! Ends the process after a panic in work that has no supervisor, such as a worker of the store.
//! Other nodes then take over.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::thread::{Builder, Thread};

/// Runs `work`, and aborts the process if it panics. The work may return or be dropped. `name`
/// appears in the log.
pub async fn task<T>(name: &str, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    poll_fn(|cx| abort_on_panic(name, || work.as_mut().poll(cx))).await
}

/// As [`task`], on a new thread with this name.
///
/// # Errors
/// The thread cannot be started.
pub fn thread(name: &str, work: impl FnOnce() + Send + 'static) -> std::io::Result<Thread> {
    let name = name.to_owned();
    let handle = Builder::new()
        .name(name.clone())
        .spawn(move || abort_on_panic(&name, work))?;
    Ok(handle.thread().clone())
}

fn abort_on_panic<T>(task: &str, work: impl FnOnce() -> T) -> T {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| {
        tracing::error!(task, "a critical task has ended, so the node stops");
        std::process::abort()
    })
}
