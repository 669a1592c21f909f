//! Finds the standbys that can lack acknowledged writes.

use super::{Config, Kind, postgres, redis};

/// The standbys for which a write does not wait.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AsynchronousStandbys {
    /// Their names or addresses.
    pub names: Vec<String>,
    /// Whether the store can wait for a standby, and waits for none.
    pub is_avoidable: bool,
}

/// Asks the primary server over a new connection. The caller limits the time.
///
/// # Errors
/// The server cannot be reached, or refuses the query.
pub async fn asynchronous_standbys(config: &Config) -> Result<AsynchronousStandbys, String> {
    match config.kind {
        Kind::Memory | Kind::Sqlite => Ok(AsynchronousStandbys::default()),
        Kind::Redis => redis::asynchronous_standbys(config).await,
        Kind::Postgres => postgres::asynchronous_standbys(config).await,
    }
}
