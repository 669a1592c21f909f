//! The failures of a worker's attempts.

use muster_store::StoreError;
use tokio::time::error::Elapsed;

use super::queue::LATE;
use crate::Risk;

/// Why an attempt has failed as a whole. The worker tries again. The text goes to the log, and to
/// the requests that expire meanwhile.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum WorkerError {
    /// The server or its client library has reported this error.
    #[error("{0}")]
    Server(String),
    #[error("{}", LATE)]
    Late,
    /// The server must not be used. The text has the remedy.
    #[error("{0}")]
    NotDurable(Risk),
    #[error("another server has taken over")]
    Replaced,
    #[error("the primary of PostgreSQL does not serve the connection")]
    ConnectionLost,
    #[error("no standby in storage.url has received the write")]
    StandbyLate,
}

impl From<Elapsed> for WorkerError {
    fn from(_: Elapsed) -> Self {
        Self::Late
    }
}

impl From<StoreError> for WorkerError {
    fn from(error: StoreError) -> Self {
        Self::Server(error.to_string())
    }
}
