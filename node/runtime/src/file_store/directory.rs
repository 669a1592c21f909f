//! Files in a directory that all nodes of a machine share. It has a directory for each day, with
//! one file for each upload.
//!
//! An upload is written to another place and moved when it is complete and on the disk, so no
//! client sees a part of a file.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use muster_proto::machine::Timestamp;
use muster_proto::upload::{FileLocation, day};

use crate::error::StartError;

/// The directory of uploads that are not complete.
const INCOMING: &str = "incoming";
/// An upload without progress for this time was left behind by a node that died.
const ABANDONED_AFTER: Duration = Duration::from_secs(3_600);
/// The lifetime of the marker of a revoked upload slot.
const REVOCATION_LIFETIME: Duration = Duration::from_secs(86_400);

/// The directory of uploaded files.
#[derive(Clone)]
pub struct FileDirectory {
    path: Arc<Path>,
    days_max: u64,
}

/// An incomplete upload. Dropping it deletes its file.
pub struct PartialUpload {
    path: PathBuf,
    target: PathBuf,
    /// The path that exists if the slot is revoked.
    revoked: PathBuf,
}

impl Drop for PartialUpload {
    fn drop(&mut self) {
        // After a complete upload the file has been moved.
        let _ = fs::remove_file(&self.path);
    }
}

impl FileDirectory {
    /// Creates the directory if it does not exist.
    ///
    /// # Errors
    /// This user cannot write there.
    pub fn open(path: &Path, days_max: u64) -> Result<Self, StartError> {
        let made = fs::create_dir_all(path.join(INCOMING));
        made.map_err(|error| StartError::Data {
            directory: path.to_path_buf(),
            error,
        })?;
        Ok(Self::at(path, days_max))
    }

    /// The directory at this path. Nothing is created.
    pub fn at(path: &Path, days_max: u64) -> Self {
        Self {
            path: path.into(),
            days_max,
        }
    }

    /// The marker of a revoked slot: an empty directory among the incomplete uploads. It is
    /// removed after a day.
    fn revocation_of(&self, location: &FileLocation) -> PathBuf {
        self.path
            .join(INCOMING)
            .join(format!("revoked-{}", location.id()))
    }

    /// Whether the account of this slot was removed.
    pub fn is_revoked(&self, location: &FileLocation) -> bool {
        self.revocation_of(location).exists()
    }

    /// Deletes a file, and revokes its slot. Fails if this machine does not have the directory.
    pub(crate) fn delete(&self, location: &FileLocation) -> io::Result<()> {
        let except = |kind| {
            move |error: io::Error| {
                if error.kind() == kind {
                    Ok(())
                } else {
                    Err(error)
                }
            }
        };
        fs::create_dir(self.revocation_of(location))
            .or_else(except(io::ErrorKind::AlreadyExists))?;
        fs::remove_file(self.path_of(location)).or_else(except(io::ErrorKind::NotFound))
    }

    /// Ends the revocation of a slot, because its file returns from a backup.
    ///
    /// # Errors
    /// The mark of the revocation cannot be removed.
    pub fn reinstate(&self, location: &FileLocation) -> io::Result<()> {
        match fs::remove_dir(self.revocation_of(location)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            outcome => outcome,
        }
    }

    /// The path of a file.
    pub fn path_of(&self, location: &FileLocation) -> PathBuf {
        self.path
            .join(location.day().to_string())
            .join(location.file())
    }

    /// Begins an upload.
    ///
    /// # Errors
    /// The file for the partial upload cannot be created.
    pub fn begin(&self, location: &FileLocation) -> io::Result<(PartialUpload, File)> {
        let name = format!("{}-{:016x}", location.day(), rand::random::<u64>());
        let incoming = PartialUpload {
            path: self.path.join(INCOMING).join(name),
            target: self.path_of(location),
            revoked: self.revocation_of(location),
        };
        let file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&incoming.path)?;
        Ok((incoming, file))
    }

    /// Visits each complete upload, and returns the number of other entries. Symbolic links to
    /// files are such entries. `failed` converts the error of a directory that cannot be read.
    ///
    /// # Errors
    /// A directory cannot be read, or `visit` has failed.
    pub fn for_each<E>(
        &self,
        mut visit: impl FnMut(&FileLocation) -> Result<(), E>,
        failed: impl Fn(io::Error) -> E,
    ) -> Result<u64, E> {
        // No node may have created the directory yet, and a node may remove the directory of
        // a day at any time.
        let entries = |path: &Path| match fs::read_dir(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None.into_iter().flatten()),
            entries => entries
                .map(|entries| Some(entries).into_iter().flatten())
                .map_err(&failed),
        };
        let mut others = 0;
        for day in entries(&self.path)? {
            let day = day.map_err(&failed)?;
            let name = day.file_name().to_string_lossy().into_owned();
            if name.parse::<u64>().is_err() || day.path().is_file() {
                others += u64::from(name != INCOMING && name != super::journal::DIRECTORY);
                continue;
            }
            for file in entries(&day.path())? {
                let file = file.map_err(&failed)?;
                let location = file
                    .file_name()
                    .to_str()
                    .and_then(|file| FileLocation::from_file(&name, file));
                match location.filter(|_| file.file_type().is_ok_and(|kind| kind.is_file())) {
                    Some(location) => visit(&location)?,
                    None => others += 1,
                }
            }
        }
        Ok(others)
    }

    /// Removes expired files, and the remains of interrupted uploads. Another node may do the
    /// same at this time.
    ///
    /// # Errors
    /// The directory cannot be read, or the files of a day cannot be removed. Those of the other
    /// days are removed then.
    pub(crate) fn sweep(&self, now: Timestamp) -> io::Result<()> {
        let failed = |path: &Path, error: io::Error| match error.kind() {
            io::ErrorKind::NotFound => Ok(()),
            kind => Err(io::Error::new(
                kind,
                format!("expired files stay in {}: {error}", path.display()),
            )),
        };
        let entries =
            match fs::read_dir(&*self.path).and_then(Iterator::collect::<io::Result<Vec<_>>>) {
                Ok(entries) => entries,
                Err(error) => return failed(&self.path, error),
            };

        let mut result = Ok(());
        for entry in entries {
            let name = entry.file_name();
            let of_day = name.to_str().and_then(|name| name.parse::<u64>().ok());
            if of_day.is_some_and(|of_day| of_day + self.days_max < day(now)) {
                match fs::remove_dir_all(entry.path()) {
                    Ok(()) => {
                        tracing::info!(directory = %entry.path().display(), "expired files were removed")
                    }
                    Err(error) => result = result.and(failed(&entry.path(), error)),
                }
            }
        }

        for entry in fs::read_dir(self.path.join(INCOMING))
            .into_iter()
            .flatten()
            .flatten()
        {
            let changed = entry
                .metadata()
                .and_then(|metadata| metadata.modified())
                .unwrap_or_else(|_| SystemTime::now());
            if changed.elapsed().is_ok_and(|age| age > REVOCATION_LIFETIME) {
                let _ = fs::remove_dir(entry.path());
            }
            if changed.elapsed().is_ok_and(|age| age > ABANDONED_AFTER) {
                let _ = fs::remove_file(entry.path());
            }
        }
        result
    }
}

impl PartialUpload {
    /// Makes a complete upload visible. It survives a loss of power from then on.
    ///
    /// # Errors
    /// The file cannot be synchronised or moved, or the account was removed during the upload.
    pub fn publish(self, file: &File) -> io::Result<()> {
        let directory = self.target.parent().unwrap_or(Path::new("."));
        fs::create_dir_all(directory)?;
        file.sync_all()?;
        // A client that did not get the answer uploads the file again. The existing file stays,
        // because others may have seen it.
        if self.target.exists() {
            return Ok(());
        }
        fs::rename(&self.path, &self.target)?;
        // The check follows the move, so a simultaneous deletion cannot miss the file.
        if self.revoked.exists() {
            fs::remove_file(&self.target)?;
            return Err(io::Error::other(
                "the account was removed during the upload",
            ));
        }
        File::open(directory)?.sync_all()
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    const DAY: u64 = 86_400_000;

    #[test]
    fn a_deleted_file_cannot_be_uploaded_again() {
        let dir = tempfile::tempdir().unwrap();
        let directory = FileDirectory::open(dir.path(), 30).unwrap();
        let location = FileLocation::new("100", &"A".repeat(24), "a.jpg").unwrap();
        let [(first, file), (second, other)] =
            [(); 2].map(|()| directory.begin(&location).unwrap());
        first.publish(&file).unwrap();
        directory
            .delete(&location)
            .and_then(|()| directory.delete(&location))
            .unwrap();
        assert!(second.publish(&other).is_err() && !directory.path_of(&location).exists());
    }

    #[test]
    fn a_file_is_there_when_it_is_complete_and_until_its_days_are_over() {
        let dir = tempfile::tempdir().unwrap();
        let directory = FileDirectory::open(dir.path(), 30).unwrap();
        let location = FileLocation::new("100", &"A".repeat(24), "a.jpg").unwrap();
        let (incoming, mut file) = directory.begin(&location).unwrap();
        file.write_all(b"half").unwrap();
        assert!(!directory.path_of(&location).exists());
        drop(incoming);
        let left = fs::read_dir(dir.path().join(INCOMING)).unwrap().count();
        assert_eq!(left, 0, "an upload that ends too early leaves nothing");
        let (incoming, mut file) = directory.begin(&location).unwrap();
        file.write_all(b"whole").unwrap();
        incoming.publish(&file).unwrap();
        let (again, mut file) = directory.begin(&location).unwrap();
        file.write_all(b"other").unwrap();
        again.publish(&file).unwrap();
        directory.sweep(Timestamp(130 * DAY)).unwrap();
        assert_eq!(fs::read(directory.path_of(&location)).unwrap(), b"whole");
        directory.sweep(Timestamp(131 * DAY)).unwrap();
        assert!(!dir.path().join("100").exists());
    }
}
