//! A temporary file for data that needs later records. A profile waits for the nodes of its
//! account, and contacts wait for all accounts.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::PathBuf;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{ImportError, Result};

/// The offset and the length of a value.
pub(super) type Position = (u64, usize);

/// The vCard and the element with older bookmarks, as XML.
pub(super) type Profile = (Option<String>, Option<String>);

/// The file, which has no name, and its length. The first value creates it.
#[derive(Default)]
pub(super) struct Spool(Option<File>, u64);

fn failure(error: impl std::fmt::Display) -> ImportError {
    ImportError::File(format!(
        "a temporary file has failed: {error}. Set TMPDIR to a directory with free space"
    ))
}

fn create() -> io::Result<File> {
    let directory = std::env::var_os("TMPDIR").map_or_else(|| "/var/tmp".into(), PathBuf::from);
    let path = directory.join(format!("muster-import-{:016x}", rand::random::<u64>()));
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&path)?;
    fs::remove_file(path).map(|()| file)
}

impl Spool {
    /// Appends a value, and returns its position.
    ///
    /// # Errors
    /// The temporary file cannot be created or written.
    pub fn push(&mut self, value: &impl Serialize) -> Result<Position> {
        let file = match &mut self.0 {
            Some(file) => file,
            none => none.insert(create().map_err(failure)?),
        };
        let offset = self.1;
        let json = serde_json::to_vec(value).map_err(failure)?;
        file.write_all_at(&json, offset).map_err(failure)?;
        self.1 += json.len() as u64;
        Ok((offset, json.len()))
    }

    /// Reads the value at a position. Without a position, it returns the default value.
    ///
    /// # Errors
    /// The temporary file cannot be read.
    pub fn read<T: DeserializeOwned + Default>(&self, position: Option<Position>) -> Result<T> {
        let (Some(file), Some((offset, length))) = (&self.0, position) else {
            return Ok(T::default());
        };
        let mut json = vec![0; length];
        file.read_exact_at(&mut json, offset).map_err(failure)?;
        serde_json::from_slice(&json).map_err(failure)
    }
}
