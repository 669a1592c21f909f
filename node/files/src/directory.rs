//! Files in a directory that all nodes of a machine share. It has a directory for each day, with
//! one file for each upload.
//!
//! An upload is written to another place and moved when it is complete and on the disk, so no
//! client sees a part of a file.

use std::collections::HashSet;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use muster_base::error::StartError;
use muster_proto::upload::FileLocation;

use super::mark::MARK;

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
    pub fn open(path: &Path) -> Result<Self, StartError> {
        let made = fs::create_dir_all(path.join(INCOMING));
        made.map_err(|error| StartError::Data {
            directory: path.to_path_buf(),
            error,
        })?;
        Ok(Self::at(path))
    }

    /// The directory at this path. Nothing is created.
    pub fn at(path: &Path) -> Self {
        Self { path: path.into() }
    }

    /// Checks that a node can write to the directory. It leaves nothing in a bare mount point.
    ///
    /// # Errors
    /// This user cannot write there.
    pub fn probe(&self) -> Result<(), StartError> {
        if self.was_used() {
            return Ok(());
        }
        let written =
            fs::create_dir_all(&self.path).and_then(|()| tempfile::tempfile_in(&self.path));
        written.map(drop).map_err(|error| StartError::Data {
            directory: self.path.to_path_buf(),
            error,
        })
    }

    /// Whether a node of any version has prepared the directory for uploads.
    pub(super) fn was_used(&self) -> bool {
        self.path.join(INCOMING).is_dir()
    }

    /// Whether the directory has the mark of any cluster. A bare mount point has none.
    pub fn is_marked(&self) -> bool {
        self.path.join(MARK).exists()
    }

    /// Completes an empty directory that an operator has marked.
    fn prepare(&self) -> io::Result<()> {
        if !self.was_used() && self.is_marked() {
            fs::create_dir_all(self.path.join(INCOMING))?;
        }
        Ok(())
    }

    /// The id in the mark.
    pub(super) fn read_mark(&self) -> io::Result<Option<String>> {
        match fs::read_to_string(self.path.join(MARK)) {
            Ok(id) => Ok(Some(id.trim().to_owned())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(io::Error::new(
                error.kind(),
                format!("{}/{MARK}: {error}", self.path.display()),
            )),
        }
    }

    /// Marks the directory, unless it has a mark. Returns the id in its mark.
    pub(super) fn mark(&self, id: &str) -> io::Result<String> {
        fs::create_dir_all(self.path.join(INCOMING))?;
        let mut file = tempfile::Builder::new()
            .permissions(fs::Permissions::from_mode(0o644))
            .tempfile_in(self.path.join(INCOMING))?;
        writeln!(file, "{id}")?;
        file.as_file().sync_all()?;

        match file.persist_noclobber(self.path.join(MARK)) {
            Ok(_) => File::open(&self.path)?.sync_all()?,
            Err(failure) if failure.error.kind() == io::ErrorKind::AlreadyExists => {}
            // Some network file systems can only rename with replacement.
            Err(failure) if !self.is_marked() => drop(failure.file.persist(self.path.join(MARK))?),
            Err(_) => {}
        }
        self.read_mark()?.ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::NotFound,
                format!("the file {MARK} has vanished"),
            )
        })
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
        self.prepare()?;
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
        self.prepare()?;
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
                others += u64::from(
                    ![INCOMING, MARK, super::journal::DIRECTORY].contains(&name.as_str()),
                );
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

    /// Removes the files before `first_day` whose names are not `kept`, and the remains of
    /// interrupted uploads. Another node may do the same at this time.
    ///
    /// # Errors
    /// The directory cannot be read, or the files of a day cannot be removed. Those of the other
    /// days are removed then.
    pub(crate) fn sweep(&self, first_day: u64, kept: &HashSet<String>) -> io::Result<()> {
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
            if of_day.is_some_and(|of_day| of_day < first_day) {
                match remove_day(&entry.path(), kept) {
                    Ok(false) => {}
                    Ok(true) => {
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

/// Removes the directory of a day, except the `kept` files. Returns whether it is gone.
fn remove_day(path: &Path, kept: &HashSet<String>) -> io::Result<bool> {
    let files = fs::read_dir(path)?.collect::<io::Result<Vec<_>>>()?;
    let is_kept = |file: &fs::DirEntry| kept.contains(&*file.file_name().to_string_lossy());
    if !files.iter().any(is_kept) {
        return fs::remove_dir_all(path).map(|()| true);
    }

    for file in files.iter().filter(|file| !is_kept(file)) {
        match fs::remove_file(file.path()) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(false)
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
    use super::*;

    #[test]
    fn a_deleted_file_cannot_be_uploaded_again() {
        let dir = tempfile::tempdir().unwrap();
        let directory = FileDirectory::open(dir.path()).unwrap();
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
        let directory = FileDirectory::open(dir.path()).unwrap();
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
        directory.sweep(100, &HashSet::new()).unwrap();
        assert_eq!(fs::read(directory.path_of(&location)).unwrap(), b"whole");
        directory.sweep(101, &HashSet::new()).unwrap();
        assert!(!dir.path().join("100").exists());
    }
}
