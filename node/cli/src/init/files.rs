//! Creates a set of files completely or not at all. It never overwrites a file.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, fchown, lchown};
use std::path::{Path, PathBuf};

use crate::owner::FileOwner;
use crate::{Failure, to_failure};

/// A file that is to be written.
pub(crate) struct NewFile {
    path: PathBuf,
    content: Vec<u8>,
    mode: u32,
}

impl NewFile {
    /// A file that all users can read.
    pub(crate) fn public(path: PathBuf, text: String) -> Self {
        Self {
            path,
            content: text.into(),
            mode: 0o644,
        }
    }

    /// A file that only its owner can read.
    pub(crate) fn secret(path: PathBuf, content: impl Into<Vec<u8>>) -> Self {
        Self {
            path,
            content: content.into(),
            mode: 0o600,
        }
    }
}

/// The files and directories that were created. Dropping it without
/// [`Transaction::commit`] removes them.
pub(crate) struct Transaction<'a> {
    owner: Option<&'a FileOwner>,
    files: Vec<PathBuf>,
    directories: Vec<PathBuf>,
}

impl<'a> Transaction<'a> {
    /// Creates the data directory and writes the files, if none of them exists.
    pub(crate) fn begin(
        data: &Path,
        files: &[NewFile],
        owner: Option<&'a FileOwner>,
    ) -> Result<Self, Failure> {
        let existing = files
            .iter()
            .filter(|file| file.path.symlink_metadata().is_ok());
        let existing: String = existing
            .map(|file| format!("  {}\n", file.path.display()))
            .collect();
        if !existing.is_empty() {
            return Err(to_failure(format!(
                "nothing was written, because these files exist:\n{existing}\
                 Edit them, move them elsewhere, or choose another directory with --dir."
            )));
        }
        let mut transaction = Self {
            owner,
            files: vec![],
            directories: vec![],
        };
        transaction.create_directory(data, 0o750)?;
        files.iter().try_for_each(|file| transaction.add(file))?;
        Ok(transaction)
    }

    /// Writes a further file, which must not exist.
    pub(crate) fn add(&mut self, file: &NewFile) -> Result<(), Failure> {
        file.path
            .parent()
            .map(|parent| self.create_directory(parent, 0o755))
            .transpose()?;
        self.write(file)
            .map_err(|error| not_written(&file.path, &error))
    }

    fn write(&mut self, new: &NewFile) -> io::Result<()> {
        let mut file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(new.mode)
            .open(&new.path)?;
        self.files.push(new.path.clone());
        fchown(
            &file,
            self.owner.map(|owner| owner.user),
            self.owner.map(|owner| owner.groups[0]),
        )?;
        file.write_all(&new.content)?;
        file.sync_all()
    }

    /// Creates a directory and its parents. An existing directory stays as it is.
    fn create_directory(&mut self, path: &Path, mode: u32) -> Result<(), Failure> {
        if path.is_dir() {
            return Ok(());
        }
        path.parent()
            .map(|parent| self.create_directory(parent, 0o755))
            .transpose()?;
        DirBuilder::new()
            .mode(mode)
            .create(path)
            .map_err(|error| not_written(path, &error))?;
        self.directories.push(path.to_path_buf());
        let Some(owner) = self.owner else {
            return Ok(());
        };
        lchown(path, Some(owner.user), Some(owner.groups[0]))
            .map_err(|error| not_written(path, &error))
    }

    /// Keeps everything, and returns the paths of the files.
    pub(crate) fn commit(mut self) -> Vec<PathBuf> {
        self.directories.clear();
        std::mem::take(&mut self.files)
    }
}

impl Drop for Transaction<'_> {
    fn drop(&mut self) {
        // The command reports the error that has ended the transaction. A file that stays is named
        // by the next attempt.
        for file in self.files.iter() {
            drop(fs::remove_file(file));
        }
        for directory in self.directories.iter().rev() {
            drop(fs::remove_dir(directory));
        }
    }
}

fn not_written(path: &Path, error: &io::Error) -> Failure {
    let fix = match error.kind() {
        io::ErrorKind::PermissionDenied => {
            "Run the command with sudo, or choose another directory with --dir."
        }
        _ => "Choose another directory with --dir.",
    };
    to_failure(format!(
        "{} cannot be written: {error}. {fix}",
        path.display()
    ))
}
