//! Synchronises the accounts, profiles and groups of a domain with its LDAP directory. This crate
//! reads the directory through `muster_ldap`, and `muster_directory` runs it as a task.
//!
//! A *pass* lists all users without their profiles, and all groups. It compares them with
//! its records of the previous passes, and writes only differences. Profiles are read only
//! for changed entries.
//!
//! A pass changes the account, then its groups, and last its record. A name with a new id is
//! retired first. Every step can be repeated, so another node can continue.
//!
//! Begin with `Synchroniser` in the module `pass`. `hold` makes a mass removal wait
//! for an administrator.

mod access;
mod directory;
mod groups;
mod hold;
mod homes;
mod id_attribute;
mod listing;
mod nesting;
mod pass;
mod plan;
mod profiles;
mod records;
mod report;
#[cfg(test)]
mod tests;

use muster_proto::store::StoreError;

pub use directory::{Reader, external};
pub use hold::confirm;
pub use pass::{Node, Synchroniser};
pub use report::{Hold, Report, Skipped};

/// The reason why a pass has ended early. The stored changes stay valid.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Directory(#[from] muster_ldap::Error),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("another node synchronises the domain now")]
    NotResponsible,
}

/// A hash that is the same in all versions. It detects changes, and is never zero.
fn hash(parts: &[&[u8]]) -> u64 {
    parts
        .iter()
        .fold(0, |seed, part| {
            xxhash_rust::xxh3::xxh3_64_with_seed(part, seed)
        })
        .max(1)
}
