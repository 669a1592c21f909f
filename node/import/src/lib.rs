//! Readers for the data of other XMPP servers.
//!
//! [`Source::open`] recognises the format. [`Source::read`] reads the whole source once and sorts it in
//! compressed temporary files. [`Records`] then yields the [`Record`]s in a fixed order, in bounded memory.
//! All calls block. The source is never changed.

pub mod model;

use std::path::PathBuf;

pub use model::*;

/// What the operator says about a source.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The domain of an ejabberd database that has no column `server_host`. Without it, the reader takes the
    /// name of the file (`example.org.sql`) or the only domain that the data shows.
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

/// How much of a source has been read, in bytes of files or in rows of a database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The amount that has been read.
    pub done: u64,
    /// The whole amount. It is at least `done`.
    pub total: u64,
}

/// A source whose format is known. It displays as format and location, without a password.
#[derive(Debug)]
pub struct Source(String);

impl Source {
    /// Recognises a directory, a file, or a URL that begins with `postgres://` or `mysql://`.
    ///
    /// # Errors
    /// The location cannot be opened or has no known format.
    pub fn open(location: &str, _options: &Options) -> Result<Self, Error> {
        Err(Error(format!("{location} has no known format.")))
    }

    /// Reads the whole source and calls `progress` from time to time.
    ///
    /// # Errors
    /// The source or a temporary file fails as a whole. A bad record becomes a [`Record::Skipped`] instead.
    pub fn read(self, _progress: &mut dyn FnMut(Progress)) -> Result<Records, Error> {
        Ok(Records(Vec::new().into_iter()))
    }
}

impl std::fmt::Display for Source {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

/// The records of a source. An error means that a temporary file failed, and it ends the sequence.
#[derive(Debug)]
pub struct Records(std::vec::IntoIter<Record>);

impl Records {
    /// How far the iteration has come. The unit is close to one record, and the total is exact.
    pub fn progress(&self) -> Progress {
        Progress::default()
    }
}

impl Iterator for Records {
    type Item = Result<Record, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        self.0.next().map(Ok)
    }
}
