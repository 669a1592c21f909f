//! Fault injection: the faults, the traffic of clients, and the promises that must
//! hold during faults.

mod cli;
mod driver;
mod faults;
mod history;
mod invariants;
mod self_test;
mod traffic;
mod trial;
mod verdict;

pub use cli::harness;
