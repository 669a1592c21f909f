//! The import directory, `admin.import_directory`. A request can name only an entry
//! of this directory.
//!
//! The readers of `muster_import` keep that limit inside a source: they follow no symbolic link,
//! and no include that leads upwards.

use std::fs::{DirEntry, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use muster_config::Config;
use serde::Serialize;
use utoipa::ToSchema;

use super::{ImportKind, ImportRequestError, ImportWork, Result};
use crate::backup::MAGIC;

/// The number of entries that can be listed.
const ENTRIES_MAX: usize = 1_000;
/// The length of the longest name of a file, in bytes.
const NAME_BYTES_MAX: usize = 255;

/// A file or a directory in the import directory.
#[derive(Serialize, ToSchema)]
pub struct ImportSource {
    /// The name for a request.
    name: String,
    /// Whether it is a backup of Muster. Null if the node may not read it.
    is_backup: Option<bool>,
    /// The last change, in seconds since 1970.
    modified: u64,
}

/// The sources, newest first.
///
/// # Errors
/// The node has no import directory, cannot read it, or finds more than 1,000 entries.
pub async fn list(config: &Config) -> Result<Vec<ImportSource>> {
    in_directory(config, |directory| {
        let entries = directory
            .read_dir()
            .and_then(|all| all.take(ENTRIES_MAX + 1).collect());
        let entries: Vec<DirEntry> = entries.map_err(|error| unreadable(directory, &error))?;
        if entries.len() > ENTRIES_MAX {
            let text = format!(
                "{} has more than {ENTRIES_MAX} entries. Remove some",
                directory.display()
            );
            return Err(ImportRequestError::Conflict(text));
        }

        let mut sources = Vec::from_iter(entries.iter().filter_map(describe));
        sources.sort_by(|a, b| (b.modified, &b.name).cmp(&(a.modified, &a.name)));
        Ok(sources)
    })
    .await
}

/// The absolute path of the source of an import or a restore.
///
/// # Errors
/// The name is no readable file or directory directly in the import directory. Or a restore names
/// no backup, or no address.
pub async fn path_of(config: &Config, work: &ImportWork) -> Result<PathBuf> {
    let name = work.source.clone();
    let is_restore = work.kind == ImportKind::Restore;
    // Without `--only`, the command would restore the whole store.
    if is_restore && work.only.is_empty() {
        return Err(ImportRequestError::Invalid(
            "a restore needs an account, a room or a domain".into(),
        ));
    }
    if !is_plain(&name) {
        let text = "the source must be the name of a file or a directory in admin.import_directory, without a path";
        return Err(ImportRequestError::Invalid(text.into()));
    }

    in_directory(config, move |directory| {
        let path = directory.join(&name);
        let metadata = path
            .symlink_metadata()
            .map_err(|error| match error.kind() {
                io::ErrorKind::NotFound => ImportRequestError::Unknown(format!(
                    "{} does not exist on this node",
                    path.display()
                )),
                _ => unreadable(&path, &error),
            })?;
        if !metadata.is_file() && !metadata.is_dir() {
            let text =
                format!("{name} is no regular file or directory. Symbolic links are not followed");
            return Err(ImportRequestError::Invalid(text));
        }

        match (
            is_backup(&path).map_err(|error| unreadable(&path, &error))?,
            is_restore,
        ) {
            (false, true) => Err(ImportRequestError::Invalid(format!(
                "{name} is no backup of Muster"
            ))),
            (true, false) => Err(ImportRequestError::Invalid(format!(
                "{name} is a backup. Request a restore"
            ))),
            _ => Ok(path),
        }
    })
    .await
}

/// Runs a function with the canonical path of the directory. It has its own thread, because a
/// shared file system can block.
async fn in_directory<T: Send + 'static>(
    config: &Config,
    work: impl FnOnce(&Path) -> Result<T> + Send + 'static,
) -> Result<T> {
    let directory = config.admin.import_directory.clone().ok_or_else(|| {
        ImportRequestError::Conflict(format!(
            "the node {} has no directory for the sources of imports and restores. Set admin.import_directory on each \
             node to a directory that all nodes share, or run `muster import` or `muster restore` on a machine",
            config.node.id
        ))
    })?;

    let work = move || {
        work(
            &directory
                .canonicalize()
                .map_err(|error| unreadable(&directory, &error))?,
        )
    };
    let done = actix_rt::task::spawn_blocking(work).await;
    done.map_err(|error| ImportRequestError::Conflict(error.to_string()))?
}

/// Whether a name is one part of a path, and is not hidden.
fn is_plain(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && !name.starts_with('.')
        && !name.contains(|char: char| char == '/' || char.is_control())
}

fn describe(entry: &DirEntry) -> Option<ImportSource> {
    let name = entry
        .file_name()
        .into_string()
        .ok()
        .filter(|name| is_plain(name))?;
    let metadata = entry
        .metadata()
        .ok()
        .filter(|it| it.is_file() || it.is_dir())?;
    let modified = metadata.mtime().try_into().unwrap_or(0);
    Some(ImportSource {
        name,
        is_backup: is_backup(&entry.path()).ok(),
        modified,
    })
}

fn is_backup(path: &Path) -> io::Result<bool> {
    let file = File::open(path)?;
    let mut start = Vec::new();
    if file.metadata()?.is_file() {
        file.take(MAGIC.len() as u64).read_to_end(&mut start)?;
    }
    Ok(start == MAGIC)
}

fn unreadable(path: &Path, error: &io::Error) -> ImportRequestError {
    let text = format!(
        "{} cannot be read: {error}. The user that runs the node needs access",
        path.display()
    );
    ImportRequestError::Conflict(text)
}
