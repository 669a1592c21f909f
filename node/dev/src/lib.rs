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

pub mod network;
pub mod processes;
pub mod proxy;
pub mod shell;
pub mod slapd;
pub mod up;

/// 256 random bits in hexadecimal.
fn random_secret() -> String {
    data_encoding::HEXLOWER.encode(&rand::random::<[u8; 32]>())
}
