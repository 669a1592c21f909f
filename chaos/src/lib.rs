//! Fault injection: the faults, the traffic of clients, and the promises that must
//! hold during faults.
//!
//! The cluster under test consists of real processes, which `muster_testbed` starts.
//! `tests/simulation` checks similar promises with simulated nodes and a virtual clock.
//!
//! Begin with `trial`, which is one run. During a run, `driver` and `traffic` act as clients, and
//! `faults` disturb the cluster. `history` records what happens. Afterwards `invariants` check that
//! record, and `verdict` writes the report.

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
