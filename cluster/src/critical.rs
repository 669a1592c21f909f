//! Ends the process after a panic in work that has its own thread and no supervisor, such as a worker of the store.

/// Aborts the process if a panic drops it. Other nodes then take over. The text names the work in the log.
pub struct AbortOnPanic(pub &'static str);

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            tracing::error!(task = self.0, "a critical task has ended, so the node stops");
            std::process::abort();
        }
    }
}
