//! Finds the standbys that can lack acknowledged writes.

use super::{Config, Kind, postgres, redis};

/// A standby for which a write does not wait.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AsynchronousStandby {
    /// Its name or address.
    pub name: String,
    /// Whether its primary can wait for a standby, and waits for none.
    pub is_avoidable: bool,
}

/// Asks the primary server over a new connection, and with Citus each worker. The
/// caller limits the time.
///
/// # Errors
/// The server cannot be reached, or refuses the query.
pub async fn asynchronous_standbys(config: &Config) -> Result<Vec<AsynchronousStandby>, String> {
    match config.kind {
        Kind::Memory | Kind::Sqlite => Ok(Vec::new()),
        Kind::Redis => redis::asynchronous_standbys(config).await,
        Kind::Postgres => postgres::asynchronous_standbys(config).await,
    }
}
