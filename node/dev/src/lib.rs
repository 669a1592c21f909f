//! Development clusters (`muster up`), and the only launchers of private PostgreSQL, Redis
//! and OpenLDAP servers.
//!
//! The crate does not depend on the server, so the tests of every crate can use it. [`up::Server`]
//! names what it needs from the server.
//!
//! Begin with the module `up`. The launchers are `postgres`, `redis` and `slapd`. `proxy` delays
//! and cuts the connections between sites.

/// Prints a line and ignores errors. A closed pipe or terminal must not interrupt the command.
macro_rules! say {
    ($($words:tt)*) => {{
        use std::io::Write as _;
        let _ = writeln!(std::io::stdout(), $($words)*);
    }};
}

pub mod child;
mod ports;
pub mod postgres;
pub mod proxy;
pub mod redis;
pub mod slapd;
pub mod up;

use std::time::{Duration, Instant};

pub use ports::free_address;

/// The timeout for the start of a private server, which loads its data first.
const START_TIME_MAX: Duration = Duration::from_secs(60);
/// The pause between two attempts. Calls of the API stay below its rate limit.
const RETRY_INTERVAL: Duration = Duration::from_millis(25);

/// Repeats an attempt until it succeeds, and blocks meanwhile. After `time_max` it
/// returns the last error.
///
/// # Errors
/// No attempt has succeeded within `time_max`.
pub fn retry<T, E>(time_max: Duration, mut attempt: impl FnMut() -> Result<T, E>) -> Result<T, E> {
    let start = Instant::now();
    loop {
        match attempt() {
            Err(_) if start.elapsed() < time_max => std::thread::sleep(RETRY_INTERVAL),
            outcome => return outcome,
        }
    }
}

/// 256 random bits in hexadecimal.
fn random_secret() -> String {
    data_encoding::HEXLOWER.encode(&rand::random::<[u8; 32]>())
}
