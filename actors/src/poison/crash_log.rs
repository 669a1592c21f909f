//! Two files in the data directory that tell a process how its predecessors died.
//!
//! `in-progress` exists while a process runs, and has one fingerprint for each thread. `crashes.json` lists the recent deaths.
//! Neither is flushed to the disk: the page cache survives the process, and no input ends the machine.

use std::fs::{self, File};
use std::io;
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

use muster_proto::machine::Timestamp;
use serde::{Deserialize, Serialize};

use super::Fingerprint;

/// Threads beyond this number share their entries.
const THREADS_MAX: usize = 512;
const ENTRY_BYTES: usize = size_of::<u64>();
/// The number of deaths that the file keeps.
const CRASHES_MAX: usize = 32;

/// The death of a process.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Crash {
    /// A random name.
    pub(super) id: String,
    /// When the next process started.
    pub(super) at: Timestamp,
    /// The inputs that the process was handling.
    pub(super) inputs: Vec<Fingerprint>,
}

/// The files of this process.
pub(super) struct CrashLog {
    path: PathBuf,
    in_progress: File,
    /// The deaths of earlier processes with this data directory, oldest first.
    pub(super) crashes: Vec<Crash>,
}

impl CrashLog {
    /// Reads the files of the previous process, and begins an empty record.
    pub(super) fn open(directory: &Path, now: Timestamp) -> io::Result<Self> {
        let (path, list) = (directory.join("in-progress"), directory.join("crashes.json"));
        let listed = fs::read(&list).ok().and_then(|json| serde_json::from_slice(&json).ok());
        let mut crashes: Vec<Crash> = listed.unwrap_or_default();
        if let Ok(entries) = fs::read(&path) {
            let entries = entries.as_chunks::<ENTRY_BYTES>().0.iter().map(|entry| u64::from_le_bytes(*entry));
            let inputs = entries.filter_map(NonZeroU64::new).map(Fingerprint).collect();
            crashes.push(Crash { id: format!("{:016x}", rand::random::<u64>()), at: now, inputs });
            crashes.drain(..crashes.len().saturating_sub(CRASHES_MAX));
            if let Err(error) = fs::write(&list, serde_json::to_vec(&crashes)?) {
                tracing::warn!(file = %list.display(), %error, "the list of crashes cannot be written");
            }
        }
        // The file keeps its block, so it also works on a full disk.
        let in_progress = File::options().write(true).create(true).truncate(false).open(&path)?;
        in_progress.write_all_at(&[0; THREADS_MAX * ENTRY_BYTES], 0)?;
        Ok(Self { path, in_progress, crashes })
    }

    /// Records the input that this thread is handling.
    pub(super) fn record(&self, input: Option<Fingerprint>) {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local! {
            static OFFSET: usize = THREADS.fetch_add(1, Ordering::Relaxed) % THREADS_MAX * ENTRY_BYTES;
        }
        let entry = input.map_or(0, |input| input.0.get()).to_le_bytes();
        if self.in_progress.write_all_at(&entry, OFFSET.with(|offset| *offset as u64)).is_err() {
            crate::runtime::metrics::count_dropped("crash_log");
        }
    }

    /// Records that the process ends cleanly.
    pub(super) fn close(&self) {
        if let Err(error) = fs::remove_file(&self.path) {
            tracing::warn!(file = %self.path.display(), %error, "the next start will count this stop as a crash");
        }
    }
}
