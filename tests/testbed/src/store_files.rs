//! Direct access to the files of a store: a search, and a copy that stands for an asynchronous standby.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use anyhow::Context;
use memchr::memmem;
use zstd::bulk::Decompressor;
use zstd::zstd_safe::{MAGICNUMBER, find_frame_compressed_size};

use super::Testbed;

/// The files of an SQLite store.
const SQLITE_FILES: [&str; 3] = ["muster.db", "muster.db-wal", "muster.db-shm"];
const READ_BYTES: u64 = 1024 * 1024;
/// The dictionary with which the server compresses archived messages.
pub const DICTIONARY: &[u8] = include_bytes!("../../../actors/storage/src/dictionary.txt");
/// Larger compressed messages span several pages of a database, so a search cannot read them.
const MESSAGE_BYTES_MAX: usize = 16 * 1024;

impl Testbed {
    /// Those of the texts that occur in the files of the store, also within compressed messages.
    #[must_use]
    pub fn find_in_store(&self, texts: &[String]) -> Vec<String> {
        let mut paths: Vec<_> = SQLITE_FILES.iter().map(|file| self.directory().join(file)).collect();
        paths.extend(self.server.as_ref().map(|server| server.data()));
        let mut missing = texts.to_vec();
        paths.iter().for_each(|path| remove_found(path, &mut missing));
        texts.iter().filter(|text| !missing.contains(text)).cloned().collect()
    }

    /// Keeps a copy of the store as it is now, like a standby that gets no further write.
    ///
    /// # Errors
    /// The store cannot be copied.
    pub fn copy_store(&mut self) -> anyhow::Result<()> {
        if let Some(server) = &mut self.server {
            return server.detach_standby();
        }
        let copy = self.store_copy();
        if copy.exists() {
            std::fs::remove_dir_all(&copy)?;
        }
        std::fs::create_dir(&copy)?;
        let store = rusqlite::Connection::open(self.directory().join(SQLITE_FILES[0]))?;
        store.busy_timeout(std::time::Duration::from_secs(10))?;
        store.execute(
            "VACUUM INTO ?1",
            [copy.join(SQLITE_FILES[0]).to_str().context("the path is no UTF-8")?],
        )?;
        Ok(())
    }

    /// Exchanges the store and its copy. No node may run.
    ///
    /// # Errors
    /// There is no copy.
    pub fn swap_stores(&mut self) -> anyhow::Result<()> {
        if let Some(server) = &mut self.server {
            return server.swap_with_standby();
        }
        for file in SQLITE_FILES {
            let (used, copy, spare) =
                (self.directory().join(file), self.store_copy().join(file), self.store_copy().join("spare"));
            for (from, to) in [(&used, &spare), (&copy, &used), (&spare, &copy)] {
                if from.exists() {
                    std::fs::rename(from, to)?;
                }
            }
        }
        Ok(())
    }

    fn store_copy(&self) -> PathBuf {
        self.directory().join("standby")
    }
}

/// Removes the texts that occur in a file, or in any file below a directory.
fn remove_found(path: &Path, missing: &mut Vec<String>) {
    if let Ok(entries) = std::fs::read_dir(path) {
        return entries.flatten().for_each(|entry| remove_found(&entry.path(), missing));
    }
    let Ok(mut file) = File::open(path) else { return };
    let overlap = missing.iter().map(String::len).max().unwrap_or(0);
    let mut window = Vec::new();
    while file.by_ref().take(READ_BYTES).read_to_end(&mut window).is_ok_and(|length| length > 0) {
        for bytes in [&window, &decompressed_frames(&window)] {
            missing.retain(|text| memmem::find(bytes, text.as_bytes()).is_none());
        }
        window.drain(..window.len().saturating_sub(overlap));
    }
}

/// The contents of all complete Zstandard frames within these bytes.
fn decompressed_frames(bytes: &[u8]) -> Vec<u8> {
    let mut decompressor = Decompressor::with_dictionary(DICTIONARY).expect("any text is a valid dictionary");
    let content = |start: usize| {
        let length = find_frame_compressed_size(&bytes[start..]).ok()?;
        decompressor.decompress(&bytes[start..start + length], MESSAGE_BYTES_MAX).ok()
    };
    memmem::find_iter(bytes, &MAGICNUMBER.to_le_bytes()).filter_map(content).flatten().collect()
}
