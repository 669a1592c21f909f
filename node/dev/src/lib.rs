//! Development clusters (`muster up`), and the only launchers of private PostgreSQL, Redis and OpenLDAP servers.
//!
//! The crate does not depend on the server, so the tests of every crate can use it. [`up::Server`] names what it needs from the server.

/// Prints a line and ignores errors. A closed pipe or terminal must not interrupt the command.
macro_rules! say {
    ($($words:tt)*) => {{
        use std::io::Write as _;
        let _ = writeln!(std::io::stdout(), $($words)*);
    }};
}

pub mod child;
pub mod network;
pub mod postgres;
pub mod processes;
pub mod proxy;
pub mod redis;
pub mod shell;
pub mod slapd;
pub mod up;

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The timeout for the start of a private server, which loads its data first.
const START_TIME_MAX: Duration = Duration::from_secs(60);
/// The pause between two attempts. Calls of the API stay below its rate limit.
const RETRY_INTERVAL: Duration = Duration::from_millis(25);
/// The number of ports that one search tries.
const PORT_ATTEMPTS_MAX: usize = 1_000;

/// Repeats an attempt until it succeeds, and blocks meanwhile. After `time_max` it returns the last error.
pub fn retry<T, E>(time_max: Duration, mut attempt: impl FnMut() -> Result<T, E>) -> Result<T, E> {
    let start = Instant::now();
    loop {
        match attempt() {
            Err(_) if start.elapsed() < time_max => std::thread::sleep(RETRY_INTERVAL),
            outcome => return outcome,
        }
    }
}

/// An address on loopback that is free for TCP and UDP. A process gets each port once, but another program can take it.
///
/// # Errors
/// No port is free.
pub fn free_address() -> io::Result<SocketAddr> {
    static TAKEN: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());
    for _ in 0..PORT_ATTEMPTS_MAX {
        let address = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?;
        if TAKEN.lock().insert(address.port()) && UdpSocket::bind(address).is_ok() {
            return Ok(address);
        }
    }
    Err(io::ErrorKind::AddrInUse.into())
}

/// 256 random bits in hexadecimal.
fn random_secret() -> String {
    data_encoding::HEXLOWER.encode(&rand::random::<[u8; 32]>())
}
