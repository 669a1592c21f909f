//! A client for LDAP directories (RFC 4511): logins by search and bind, and complete listings
//! of users and groups.
//!
//! `muster_identity` uses this crate to check passwords, and `muster_sync` uses it to synchronise
//! accounts. The crate itself changes no account.
//!
//! Begin with [`Directory`], which has several equivalent servers. It pools connections, and
//! continues with the next server when one is slow or fails. An [`Error`] always means "unknown":
//! it never stands for a wrong password or an absent user.

mod ber;
mod connection;
mod diagnosis;
mod directory;
mod dn;
mod entry;
mod error;
mod group;
#[cfg(test)]
mod hostile_tests;
mod message;
mod reader;
mod server;
mod settings;
#[cfg(test)]
mod tests;
mod user;

pub use connection::Refusal;
pub use diagnosis::{Diagnosis, Step};
pub use directory::{Directory, Lookup, Unusable};
pub use dn::Dn;
pub use entry::Malformed;
pub use error::Error;
pub use group::{Group, Member};
pub use reader::{Groups, Reader, UserQuery, Users};
pub use settings::{Preset, Problem, Scram, Settings};
pub use user::{Profile, User};
