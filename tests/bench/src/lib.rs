//! Benchmarks: loads for any XMPP server, and the comparisons that `muster-bench` makes with them.
//!
//! The clients and the clusters of real processes come from `muster_testbed`. This crate says what
//! the clients do, and reports the measurements.
//!
//! Begin with the module `load`, which has one file for each behaviour of clients. `compare` runs
//! the same loads against other servers.

pub mod baseline;
mod certificate;
pub mod compare;
pub mod load;
pub mod million;
mod nodes;
pub mod resumptions;
pub mod site_bench;
pub mod wide;
