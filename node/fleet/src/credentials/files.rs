//! Replaces the files of credentials atomically, so that neither a reader nor a restart
//! finds half of a file.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

use muster_config::Cluster;

use super::{CredentialError, PemPair};

/// The mode of a file that all users can read.
pub const PUBLIC: u32 = 0o644;
/// The mode of a file that only its owner can read.
pub const SECRET: u32 = 0o600;

/// A new file beside the one that it will replace. Dropping it removes it.
struct Replacement {
    temporary: PathBuf,
    target: PathBuf,
}

impl Replacement {
    fn write(path: &Path, content: &[u8], mode: u32) -> io::Result<Self> {
        // A symbolic link stays, and its target is replaced.
        let target = path.canonicalize().or_else(|_| std::path::absolute(path))?;
        let temporary = target.with_extension(format!("{:016x}.new", rand::random::<u64>()));
        let mut file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(&temporary)?;
        let replacement = Self { temporary, target };
        if let (true, Ok(old)) = (
            rustix::process::geteuid().is_root(),
            replacement.target.metadata(),
        ) {
            fchown(&file, Some(old.uid()), Some(old.gid()))?;
        }
        file.write_all(content)?;
        file.sync_all()?;
        Ok(replacement)
    }

    fn commit(&self) -> io::Result<()> {
        fs::rename(&self.temporary, &self.target)?;
        self.target
            .parent()
            .map_or(Ok(()), |directory| File::open(directory)?.sync_all())
    }
}

impl Drop for Replacement {
    fn drop(&mut self) {
        // After a commit the file does not exist.
        let _ = fs::remove_file(&self.temporary);
    }
}

fn unwritable(path: &Path) -> impl Fn(io::Error) -> CredentialError {
    |error| CredentialError::Unwritable(path.to_path_buf(), error)
}

/// Replaces files, each given by its path, content and mode. No file is replaced
/// before all are written.
///
/// # Errors
/// A file cannot be written or put in place. In the second case, the earlier files
/// are replaced already.
pub fn replace(files: &[(&Path, &[u8], u32)]) -> Result<(), CredentialError> {
    let written = files
        .iter()
        .map(|(path, text, mode)| Replacement::write(path, text, *mode).map_err(unwritable(path)));
    let written = written.collect::<Result<Vec<_>, _>>()?;
    written
        .iter()
        .try_for_each(|file| file.commit().map_err(unwritable(&file.target)))
}

/// Replaces a secret file whose readers ignore final line ends. In a read-only directory, one write
/// changes the file in place.
pub(crate) fn overwrite(path: &Path, mut content: Vec<u8>) -> Result<(), CredentialError> {
    if check_writable(path).is_ok() {
        return replace(&[(path, &content, SECRET)]);
    }
    let mut file = open_in_place(path)?;
    // The padding replaces a truncation, which would be a second step.
    let old = fs::read(path).map_err(unwritable(path))?;
    content.resize(content.len().max(old.len()), b'\n');
    file.write_all(&content)
        .and_then(|()| file.sync_all())
        .map_err(unwritable(path))
}

/// Checks that [`overwrite`] can write a file.
pub(crate) fn check_overwritable(path: &Path) -> Result<(), CredentialError> {
    check_writable(path).or_else(|_| open_in_place(path).map(drop))
}

fn open_in_place(path: &Path) -> Result<File, CredentialError> {
    OpenOptions::new()
        .write(true)
        .open(path)
        .map_err(unwritable(path))
}

/// Replaces the certificate and the private key of a node. Both may be in one file.
///
/// # Errors
/// `[cluster]` lacks one of the two paths, or a file cannot be replaced.
pub fn replace_certificate(cluster: &Cluster, new: &PemPair) -> Result<(), CredentialError> {
    let certificate = required(&cluster.certificate)?;
    let key = required(&cluster.key)?;
    if certificate == key {
        return replace(&[(
            key,
            format!("{}{}", new.certificate, new.key).as_bytes(),
            SECRET,
        )]);
    }
    replace(&[
        (key, new.key.as_bytes(), SECRET),
        (certificate, new.certificate.as_bytes(), PUBLIC),
    ])
}

/// Checks that [`replace`] can write a file.
///
/// # Errors
/// The replacement of the file cannot be written.
pub fn check_writable(path: &Path) -> Result<(), CredentialError> {
    Replacement::write(path, b"", SECRET)
        .map(drop)
        .map_err(unwritable(path))
}

/// Reads a file. The error names it.
///
/// # Errors
/// The file cannot be read.
pub fn read(path: &Path) -> Result<Vec<u8>, CredentialError> {
    muster_text::read_bytes(path)
        .map_err(|error| CredentialError::Unreadable(path.to_path_buf(), error))
}

/// The path of a key of `[cluster]`. A node with a link listener has all of them,
/// except perhaps `ca_key`.
///
/// # Errors
/// The path is not set.
pub fn required(path: &Option<PathBuf>) -> Result<&Path, CredentialError> {
    path.as_deref().ok_or(CredentialError::NoAuthority)
}
