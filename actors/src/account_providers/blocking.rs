//! Derivations of keys in a process without a node, such as an import.

use std::sync::LazyLock;

use tokio::sync::Semaphore;

/// Runs CPU-bound work on a blocking thread. At most one such thread runs for each core.
pub async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    static CORES: LazyLock<Semaphore> = LazyLock::new(|| {
        Semaphore::new(std::thread::available_parallelism().map_or(1, usize::from))
    });
    let _permit = CORES.acquire().await;
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))
}
