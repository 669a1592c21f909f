//! Scripted tests with three sites.

#![allow(clippy::unwrap_used)] // all of it is a test

mod connections;
mod cuts;
mod features;
mod filters;
mod homes;
mod invariants;
mod logs;
mod moves;
mod recovery;
mod shared;
mod sleep;
mod steps;
mod subscribers;
mod trust;

use std::time::Duration;

use muster_simulation::sites::*;
use tokio::time::sleep;

/// Whether tests try all moments of a crash, instead of a sample.
fn runs_all_steps() -> bool {
    std::env::var_os("STEPS").is_some()
}

const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}
