//! Tests of clusters that exchange integers over loopback, with real sockets, certificates and gossip, and a register in memory.

// clippy.toml allows it in unit tests; these are all tests.
#![allow(clippy::unwrap_used)]

mod admission;
mod authority;
mod faults;
mod fixture;
mod foreign_nodes;
mod formation;
mod identity;
mod large;
mod panics;
mod partitions;
mod proxy;
mod versions;
