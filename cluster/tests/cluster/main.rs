//! Tests of clusters that exchange integers, with a register in memory.
//!
//! Tests of sockets, certificates and gossip use loopback. Tests of leases and failures use a
//! simulated network and a paused clock.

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
mod network;
mod panics;
mod partitions;
mod proxy;
mod versions;
