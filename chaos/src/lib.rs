//! Benchmarks and fault injection. The crate has an engine for many cheap clients, the loads that they put on a server,
//! the faults, and the promises that must hold during faults.

pub mod baseline;
pub mod chart;
mod cli;
pub mod client;
pub mod compare;
mod driver;
mod faults;
mod history;
mod interrupt;
mod invariants;
pub mod load;
pub mod measure;
pub mod million;
mod nodes;
mod self_test;
pub mod site_bench;
mod testbed;
mod traffic;
mod trial;
mod verdict;

pub use cli::harness;
