//! The membership of nodes and sites: joins, drains and removals, the credentials of links, and the
//! rotation of secrets.

pub mod cluster_setup;
pub mod credentials;
pub mod drain;
pub mod duplicate_id;
mod exposure;
pub mod join;
pub mod members_file;
pub mod requests;
pub mod resources;
pub mod rotation;
pub mod routes;
mod site_runtime;
pub mod sites;
pub mod state;
