//! Backups: one file with the records of the store, the secret of the server and the uploaded
//! files. `docs/backup.md` describes them.
//!
//! A restore uses ordinary writes. A marker in the store keeps nodes out until the last one.

#[cfg(test)]
mod cost_tests;
pub mod create;
pub mod files;
mod format;
pub mod history;
pub mod restore;
mod secret;
pub mod selective;
pub mod status;
mod target;
#[cfg(test)]
mod tests;
mod upload_check;

use std::collections::BTreeMap;
use std::io::{self, Read};

use muster_actors::storage::{Position, Record, ScanError};
use muster_proto::choices::CHOICES;
use muster_proto::hooks::FEATURES;
use muster_proto::maintenance;
use muster_proto::store::{CLUSTER, StoreError, catalogue};

pub use create::{Files, create};
pub(crate) use format::Header;
pub use format::MAGIC;
use format::{Item, Reader};
pub use restore::{Choices, restore};
pub use secret::Outcome as SecretOutcome;

/// The name of a backup in a directory. Each `0` stands for a digit of the time in UTC.
pub const DATED_NAME: &str = "muster-0000-00-00T000000Z.backup";
/// The number of collections in one backup.
const COLLECTIONS_MAX: usize = 256;

/// The reason why a backup was not written, verified or restored.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The file is not a backup of Muster.
    #[error("it is not a backup of Muster. `muster import` reads the data of other servers")]
    Foreign,
    /// The file is damaged or incomplete.
    #[error("it is damaged or incomplete ({0}). Use another copy")]
    Damaged(String),
    /// A newer version has written the file.
    #[error("a newer version of Muster has written it. Use that version, or a later one")]
    Newer,
    /// A condition that the operator must change. The text says how.
    #[error("{0}")]
    Refused(String),
    /// The store of uploaded files has failed.
    #[error("uploaded files: {0}")]
    Files(String),
    /// The output cannot be written.
    #[error("the output cannot be written: {0}")]
    Output(#[from] io::Error),
    /// The records of the store cannot be listed.
    #[error(transparent)]
    Scan(#[from] ScanError),
    /// The store has failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The store or the cluster has failed during a restore beside running nodes.
    #[error(transparent)]
    Target(#[from] muster_import_writer::ImportError),
}

fn refused(reason: impl ToString) -> BackupError {
    BackupError::Refused(reason.to_string())
}

/// The summary of the content of a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The header of the file.
    pub header: Header,
    /// The number of documents, fields and entries in each collection.
    pub records: BTreeMap<String, u64>,
    /// The number of uploaded files.
    pub files: u64,
    /// The size of these files.
    pub file_bytes: u64,
    /// The number of finished uploads whose file was not found. Only [`create()`] sets it.
    pub files_missing: u64,
    /// Why the backup lacks uploaded files that the operator wants, and the remedy. Only
    /// [`create()`] sets it.
    pub shortfall: Option<String>,
    /// A problem that does not affect this backup. Only [`create()`] sets it.
    pub warning: Option<String>,
    /// The secret from which the server derives all others.
    pub secret: Option<muster_cluster::Secret>,
    /// One sentence for each part that the backup lacks.
    pub left_out: Vec<String>,
    /// SHA-256 of the file without its last 32 bytes.
    pub checksum: [u8; 32],
}

impl Summary {
    fn add(&mut self, item: &Item<'_>) {
        match item {
            Item::Secret(secret) => self.secret = Some(muster_cluster::Secret(secret.to_vec())),
            Item::Record(record) => match self.records.get_mut(record.collection) {
                Some(count) => *count += 1,
                None => drop(self.records.insert(record.collection.to_owned(), 1)),
            },
            Item::File { bytes, .. } => {
                (self.files, self.file_bytes) =
                    (self.files + 1, self.file_bytes.saturating_add(*bytes));
            }
            Item::LeftOut(text) => self.left_out.push((*text).to_owned()),
        }
    }
}

/// Whether a record means something only to the nodes that have written it. A table of a
/// newer version does not.
fn is_of_processes(record: &Record<'_>) -> bool {
    match (record.collection, record.position) {
        (name, Position::Field(field)) if name == muster_acme::CERTIFICATES.name => {
            muster_acme::is_of_processes(record.owner, field)
        }
        (name, Position::Field(field)) if name == FEATURES.name => field == maintenance::KEYS_FIELD,
        (name, _) if name == CHOICES.name => record.owner == CLUSTER,
        (name, _) => catalogue::find(name).is_some_and(|table| !table.backup),
    }
}

/// Whether a backup was made to have all uploaded files. Only its beginning is read.
pub fn has_all_files(input: impl Read) -> bool {
    Reader::open(input).is_ok_and(|(_, header)| !header.may_lack_files)
}

/// Reads a whole backup, and checks its structure and its checksum.
///
/// # Errors
/// The input is no backup, is damaged, or is too new.
pub fn verify(input: impl Read) -> Result<Summary, BackupError> {
    /// A backup has a few of these sentences.
    const LEFT_OUT_MAX: usize = 64;
    let (mut reader, header) = Reader::open(input)?;
    let mut summary = Summary {
        header,
        ..Summary::default()
    };
    while let Some(item) = reader.next()? {
        summary.add(&item);
        if summary.records.len() > COLLECTIONS_MAX || summary.left_out.len() > LEFT_OUT_MAX {
            return Err(BackupError::Damaged(
                "it has too many collections or notes".to_owned(),
            ));
        }
    }
    Ok(Summary {
        checksum: reader.finish()?,
        ..summary
    })
}
