//! Derives credentials from passwords on blocking threads. Arbiters stay responsive, and some cores stay free.

use std::sync::LazyLock;
use std::thread::available_parallelism;

use muster_cluster::simulation;
use muster_proto::sasl::{self, Credentials, PasswordError};
use muster_proto::store::StoreError;
use tokio::sync::Semaphore;
use tokio::task::{JoinError, spawn_blocking};

/// Derivations that run at once: half of the cores, at least one. Others wait.
static PERMITS: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(available_parallelism().map_or(1, usize::from).div_ceil(2)));

/// Derives credentials for both hashes, with new salts.
///
/// # Errors
/// The password is empty or has prohibited characters.
pub fn derive(password: &str, iterations: u32) -> Result<Credentials, PasswordError> {
    Credentials::derive(password, seed(), iterations)
}

/// Runs [`sasl::is_password`] on a blocking thread.
///
/// # Errors
/// The runtime ends.
pub async fn is_password(
    password: &str,
    found: Option<Credentials>,
    iterations: u32,
) -> Result<bool, StoreError> {
    let password = password.to_owned();
    let compared = offload(move || sasl::is_password(&password, found.as_ref(), iterations)).await;
    compared.map_err(|error| StoreError::Failed(error.to_string()))
}

/// Unpredictable bytes.
pub fn seed<const N: usize>() -> [u8; N] {
    if !simulation::is_active() {
        return rand::random();
    }
    std::array::from_fn(|_| simulation::random().to_le_bytes()[0])
}

/// Runs a key derivation on a blocking thread when a permit is free.
///
/// # Errors
/// As [`offload_with`].
pub async fn offload<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, JoinError> {
    offload_with(&PERMITS, work).await
}

/// Runs slow work on a blocking thread when the semaphore has a permit. A simulation, which has one thread, runs it at once.
///
/// # Errors
/// The work panicked, or the runtime ends.
pub async fn offload_with<T: Send + 'static>(
    permits: &Semaphore,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    if simulation::is_active() {
        return Ok(work());
    }
    let _permit = permits.acquire().await;
    spawn_blocking(work).await
}

/// Prints the figure of `docs/storage.md`.
#[test]
#[ignore = "measures; proves nothing"]
fn cost() {
    const COUNT: u32 = 300;
    let start = std::time::Instant::now();
    for _ in 0..COUNT {
        derive("wherefore art thou", sasl::ITERATIONS).unwrap();
    }
    println!("keys of one password: {:.2?}", start.elapsed() / COUNT);
}
