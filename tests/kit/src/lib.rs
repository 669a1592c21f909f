//! The tools that all tests share: a blocking XMPP client, waiting, and free ports. Each
//! panics if it fails. The module [`protocol`] has the parts that other test clients use too.
//!
//! [`muster_dev`] has the launchers of databases and the proxy that delays and cuts, because
//! `muster up` needs them too.
//!
//! Begin with the module `client`, and with `eventually`, which repeats a check until it passes.

pub mod client;
pub mod duplicates;
pub mod platform;
pub mod protocol;

use std::fmt::Debug;
use std::net::SocketAddr;
use std::time::Duration;

/// The timeout of a wait. It only detects a hang.
pub const WAIT_TIME_MAX: Duration = Duration::from_secs(60);

/// Repeats a check until it gives a value. Its error describes what it has seen.
#[track_caller]
pub fn eventually<T>(check: impl FnMut() -> Result<T, String>) -> T {
    match muster_dev::retry(WAIT_TIME_MAX, check) {
        Ok(value) => value,
        Err(seen) => panic!("timeout: {seen}"),
    }
}

/// Waits until a condition holds.
#[track_caller]
pub fn wait_until(mut holds: impl FnMut() -> bool) {
    eventually(|| {
        holds()
            .then_some(())
            .ok_or_else(|| "the condition does not hold".into())
    });
}

/// Reads a state until it is the expected one, and returns that state.
#[track_caller]
pub fn poll_until<T: Debug>(
    what: &str,
    read: impl Fn() -> T,
    is_expected: impl Fn(&T) -> bool,
) -> T {
    eventually(|| match read() {
        state if is_expected(&state) => Ok(state),
        state => Err(format!(
            "this did not happen: {what}. The last state: {state:?}"
        )),
    })
}

/// A free address on loopback: see [`muster_dev::free_address`].
pub fn free_address() -> SocketAddr {
    muster_dev::free_address().expect("a free port")
}

/// The port of a [`free_address`].
pub fn free_port() -> u16 {
    free_address().port()
}
