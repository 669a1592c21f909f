//! Compares the clock of the store's server with that of this machine.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use super::config::{Config, Kind};
use super::{postgres, redis};

/// One reading of another machine's clock.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ClockOffset {
    /// Seconds by which the other clock is ahead.
    pub seconds: f64,
    /// The duration of the reading. The error of `seconds` is at most half of it.
    pub round_trip: Duration,
}

impl ClockOffset {
    /// Awaits a reading of the other clock, in seconds since 1970.
    ///
    /// # Errors
    /// The error of the reading.
    pub async fn measure<E>(reading: impl Future<Output = Result<f64, E>>) -> Result<Self, E> {
        let started = Instant::now();
        let before = SystemTime::now();
        let other = reading.await?;
        let round_trip = started.elapsed();

        // Assume that the other clock was read in the middle of the round trip.
        let own = (before + round_trip / 2)
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        Ok(Self {
            seconds: other - own.as_secs_f64(),
            round_trip,
        })
    }
}

/// Reads the clock of the store over a new connection. `None`: the store has no server. The
/// caller limits the time.
///
/// # Errors
/// The server cannot be reached, or refuses the query.
pub async fn clock_offset(config: &Config) -> Result<Option<ClockOffset>, String> {
    match config.kind {
        Kind::Memory | Kind::Sqlite => Ok(None),
        Kind::Redis => redis::clock_offset(config).await.map(Some),
        Kind::Postgres => postgres::clock_offset(config).await.map(Some),
    }
}
