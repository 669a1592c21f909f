//! The tests that play histories of whole clusters. They are one program, because each program
//! takes long to link.

#![allow(clippy::unwrap_used)] // all of it is a test

#[cfg(feature = "sabotage")]
mod broken;
mod external;
mod platform;
mod regressions;
mod seeds;
mod sites;
mod tasks;
#[cfg(feature = "next-version")]
mod upgrades;

/// The number in this environment variable.
fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}
