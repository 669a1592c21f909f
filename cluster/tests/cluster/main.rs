//! Clusters of integers over loopback: real sockets, certificates, gossip; a register in memory.

// clippy.toml allows it in unit tests; these are all tests.
#![allow(clippy::unwrap_used)]

mod admission;
mod authority;
mod faults;
mod forms;
mod identity;
mod many;
mod partitions;
mod proxy;
mod stage;
mod strangers;
mod versions;
