//! Direct access to the files of a store: a search, and a copy that stands for an
//! asynchronous standby.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use anyhow::Context;
use memchr::memmem;

use super::Testbed;

/// The files of an SQLite store.
const SQLITE_FILES: [&str; 3] = ["muster.db", "muster.db-wal", "muster.db-shm"];
const READ_BYTES: u64 = 1024 * 1024;
/// The dictionary with which the server compresses archived messages.
pub const DICTIONARY: &[u8] = include_bytes!("../../../actors/storage/src/dictionary.txt");

impl Testbed {
    /// Those of the texts that occur in the files of the store. The search cannot read
    /// compressed messages.
    #[must_use]
    pub fn find_in_store(&self, texts: &[String]) -> Vec<String> {
        let mut paths: Vec<_> = SQLITE_FILES
            .iter()
            .map(|file| self.directory().join(file))
            .collect();
        paths.extend(self.server.as_ref().map(|server| server.data()));
        let mut missing = texts.to_vec();
        for path in paths.iter() {
            remove_found(path, &mut missing);
        }
        texts
            .iter()
            .filter(|text| !missing.contains(text))
            .cloned()
            .collect()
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
            [copy
                .join(SQLITE_FILES[0])
                .to_str()
                .context("the path is no UTF-8")?],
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
            let used = self.directory().join(file);
            let copy = self.store_copy().join(file);
            let spare = self.store_copy().join("spare");
            for (from, to) in [(&used, &spare), (&copy, &used), (&spare, &copy)] {
                if from.exists() {
                    std::fs::rename(from, to)?;
                }
            }
        }
        Ok(())
    }

    /// Removes the files of an SQLite store. No node may run.
    ///
    /// # Errors
    /// A file cannot be removed.
    pub fn remove_sqlite_store(&self) -> anyhow::Result<()> {
        for path in SQLITE_FILES.map(|file| self.directory().join(file)) {
            if path.exists() {
                std::fs::remove_file(path)?;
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
        return entries
            .flatten()
            .for_each(|entry| remove_found(&entry.path(), missing));
    }
    let Ok(mut file) = File::open(path) else {
        return;
    };
    let overlap = missing.iter().map(String::len).max().unwrap_or(0);
    let mut window = Vec::new();
    while file
        .by_ref()
        .take(READ_BYTES)
        .read_to_end(&mut window)
        .is_ok_and(|length| length > 0)
    {
        missing.retain(|text| memmem::find(&window, text.as_bytes()).is_none());
        window.drain(..window.len().saturating_sub(overlap));
    }
}
