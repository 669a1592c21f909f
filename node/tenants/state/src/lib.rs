//! The settings and the domains that the store keeps, and each node's copy of them.
//!
//! All subjects read this copy. `muster_tenants` has the administrative operations that change it.

pub mod choices;
pub mod domains;
pub mod settings;
