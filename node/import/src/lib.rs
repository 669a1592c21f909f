//! Readers for the data of other XMPP servers: Prosody, ejabberd, and exports in the
//! format of XEP-0227.
//!
//! This crate turns all formats into the same records, and never changes the source. It does not
//! know the store of Muster: `muster_import_writer` stores the records.
//!
//! Begin with [`Source::open`], which recognises the format. [`Source::read`] reads the whole
//! source once and sorts it in compressed temporary files. [`Records`] then yields the
//! [`Record`]s in a fixed order, in bounded memory. All calls block, so asynchronous code needs
//! a thread for them. [`Source::read_scope`] leaves out the messages that an earlier run has read.

mod account;
mod collector;
mod detect;
mod ejabberd;
mod hats;
mod input;
pub mod model;
mod prosody;
mod records;
pub mod settings;
mod sorter;
mod source;
mod sql;
mod stanzas;
mod subscribers;
#[cfg(test)]
mod tests;
mod uploads;
mod xep0227;
mod xml;

use std::fmt::Display;
use std::path::{Path, PathBuf};

pub use model::*;
pub use records::Records;
pub use source::Source;
pub use sql::{Checkpoint, Checkpoints, Coverage, Margins, Scope, Summary};

/// The operator's options for a source.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The domain of an ejabberd database that has no column `server_host`. Without it, the reader
    /// takes the domain that messages or PEP nodes show, or else the name of the file
    /// (`example.org.sql`).
    pub domain: Option<String>,
    /// The directory of uploaded files, if it is not inside the source.
    pub uploads: Option<PathBuf>,
    /// The directory for temporary files. The default is `$TMPDIR`, or else `/var/tmp`.
    pub temporary_directory: Option<PathBuf>,
}

/// Why a source cannot be read. The text is for the operator and contains no password.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Error(String);

impl Error {
    fn unreadable(path: &Path, reason: &dyn Display) -> Self {
        Self(format!("Cannot read {}: {reason}", path.display()))
    }

    fn temporary(directory: &Path, reason: &dyn Display) -> Self {
        let advice = "Set TMPDIR to a directory with free space of half the size of the source.";
        Self(format!(
            "A temporary file in {} has failed: {reason}. {advice}",
            directory.display()
        ))
    }
}

/// How much of a source has been read, in bytes of files or in rows of a database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The amount that has been read.
    pub done: u64,
    /// The whole amount. It is at least `done`.
    pub total: u64,
}
