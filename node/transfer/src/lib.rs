//! Data that enters or leaves the service as a whole: backups, restores, exports, and the requests
//! that let a node run an import.
//!
//! `muster_import` reads the data of other servers.

pub mod backup;
pub mod export;
pub mod import_requests;
pub mod imports;
pub mod routes;
