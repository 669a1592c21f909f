//! The files and processes of a development cluster.
//!
//! `muster_dev` creates such a cluster. Its nodes read the same files, to show the accounts of the
//! demonstration, to kill and start each other, and to cut the links between sites.

pub mod network;
pub mod processes;
pub mod shell;
