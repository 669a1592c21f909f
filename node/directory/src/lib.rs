//! Runs the synchronisation of domains with their LDAP directories, and shows its state.
//!
//! `muster_sync` decides what a pass changes, and `muster_ldap` is the client.

pub mod requests;
pub mod routes;
pub mod runner;
pub mod status;
