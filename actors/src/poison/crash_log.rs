//! Two files in the data directory that tell a process how its predecessors died.
//!
//! `in-progress` exists while a process runs, and has one entry for each thread. `crashes.json`
//! lists the recent deaths. Neither is flushed to the disk: the page cache survives the process,
//! and no input ends the machine.
//!
//! The threads record their inputs in memory, because a failover leaves no time for a system call
//! for each input. A fatal signal saves the entries. A kill for lack of memory gives no signal, so
//! a task also saves them often.
//!
//! A death blames its inputs only with evidence that the process has ended by itself. Either it has
//! recorded a fatal signal, or the kernel has counted a kill for lack of memory. A process also
//! blames an input whose step hangs.
//!
//! An entry has the [fingerprint](crate::poison::Fingerprint) of the input that its thread is
//! handling. The quarantine refuses an input that two deaths *blame*.

use std::cell::Cell;
use std::collections::HashMap;
use std::fs::{self, File};
use std::io;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use muster_openssl::CrashRecord;
use muster_proto::machine::Timestamp;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::Fingerprint;

/// Threads beyond this number share their entries.
const THREADS_MAX: usize = 511;
/// The number of deaths that the file keeps.
const CRASHES_MAX: usize = 32;
/// A step hangs if this number of consecutive checks find it in progress.
pub(super) const HANG_CHECKS: u32 = 10;

/// The death of a process, or a step that hangs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Crash {
    /// A random name.
    pub(super) id: String,
    /// When the next process started.
    pub(super) at: Timestamp,
    /// The inputs that it blames.
    pub(super) inputs: Vec<Fingerprint>,
}

impl Crash {
    fn new(at: Timestamp, entries: impl Iterator<Item = (u64, u64)>) -> Self {
        let inputs = entries
            .filter_map(|(input, _)| NonZeroU64::new(input))
            .map(Fingerprint)
            .collect();
        Self {
            id: format!("{:016x}", rand::random::<u64>()),
            at,
            inputs,
        }
    }
}

/// The files of this process.
pub(super) struct CrashLog {
    path: PathBuf,
    /// An entry has two numbers. The first entry has a fatal signal and [`memory_kills`]. Each
    /// other one has a fingerprint and a serial number.
    in_progress: Arc<CrashRecord>,
    /// The crashes of this process and of earlier ones with this data directory, oldest first.
    pub(super) crashes: Mutex<Vec<Crash>>,
    /// The entries at the last check, each with the number of checks that have found it.
    checked: Mutex<HashMap<(u64, u64), u32>>,
}

/// The number of processes that the kernel has killed for lack of memory since its start.
/// 0 if it is unknown.
pub(super) fn memory_kills() -> u64 {
    let counters = fs::read_to_string("/proc/vmstat").unwrap_or_default();
    counters
        .lines()
        .find_map(|line| line.strip_prefix("oom_kill ")?.parse().ok())
        .unwrap_or(0)
}

/// Pairs the numbers of a record, so that each pair is one entry.
fn entries(mut numbers: impl Iterator<Item = u64>) -> impl Iterator<Item = (u64, u64)> {
    std::iter::from_fn(move || numbers.next().zip(numbers.next()))
}

impl CrashLog {
    /// Reads the files of the previous process, and begins an empty record. `memory_kills` is the
    /// kernel's present count of kills for lack of memory.
    pub(super) fn open(directory: &Path, now: Timestamp, memory_kills: u64) -> io::Result<Self> {
        let path = directory.join("in-progress");
        let list = directory.join("crashes.json");
        let listed = fs::read(&list)
            .ok()
            .and_then(|json| serde_json::from_slice(&json).ok());
        let mut crashes: Vec<Crash> = listed.unwrap_or_default();

        // A clean stop removes the file, so its existence shows a death. The death is
        // always listed, but it blames inputs only after a fatal signal or a further kill
        // for lack of memory.
        if let Ok(bytes) = fs::read(&path) {
            let mut entries = entries(bytes.as_chunks().0.iter().copied().map(u64::from_ne_bytes));
            let is_by_itself = entries
                .next()
                .is_some_and(|(signal, kills)| signal != 0 || memory_kills > kills);
            crashes.push(Crash::new(now, entries.filter(|_| is_by_itself)));
            crashes.drain(..crashes.len().saturating_sub(CRASHES_MAX));
            if let Err(error) = fs::write(&list, serde_json::to_vec(&crashes)?) {
                tracing::warn!(file = %list.display(), %error, "the list of crashes cannot be written");
            }
        }

        // The file keeps its blocks, so it also works on a full disk.
        let file = File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .open(&path)?;

        let numbers = [const { AtomicU64::new(0) }; 2 * (1 + THREADS_MAX)];
        numbers[1].store(memory_kills, Ordering::Relaxed);
        let in_progress = Arc::new(CrashRecord { file, numbers });
        if !in_progress.save() {
            return Err(io::Error::last_os_error());
        }

        muster_openssl::record_fatal_signals(in_progress.clone());
        Ok(Self {
            path,
            in_progress,
            crashes: crashes.into(),
            checked: Mutex::default(),
        })
    }

    /// Records the input that this thread is handling, and returns the previous one.
    pub(super) fn record(&self, input: Option<Fingerprint>) -> Option<Fingerprint> {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local! {
            // The factor keeps the entries of the first 63 threads in separate cache lines.
            static INDEX: usize = 2 * (1 + THREADS.fetch_add(1, Ordering::Relaxed) * 8 % THREADS_MAX);
            static SERIAL: Cell<u64> = const { Cell::new(0) };
            static CURRENT: Cell<Option<Fingerprint>> = const { Cell::new(None) };
        }

        let entry = &self.in_progress.numbers[INDEX.with(|index| *index)..];
        entry[0].store(input.map_or(0, |input| input.0.get()), Ordering::Relaxed);
        // The serial number tells a step that hangs from another step with the same input.
        entry[1].store(SERIAL.replace(SERIAL.get() + 1), Ordering::Relaxed);
        CURRENT.replace(input)
    }

    /// Writes the entries to the file.
    pub(super) fn save(&self) {
        if !self.in_progress.save() {
            crate::runtime::metrics::count_dropped("crash_log");
        }
    }

    /// Notes that this process has survived these `memory_kills`, and adds a crash for the steps
    /// that hang. Each refresh of the quarantine calls this.
    pub(super) fn check(&self, now: Timestamp, memory_kills: u64) {
        let numbers = &self.in_progress.numbers;
        let mut checked = self.checked.lock();

        numbers[1].store(memory_kills, Ordering::Relaxed);
        self.save();

        let numbers = numbers.iter().map(|number| number.load(Ordering::Relaxed));
        let busy = entries(numbers).skip(1).filter(|(input, _)| *input != 0);
        *checked = busy
            .map(|entry| (entry, checked.get(&entry).map_or(1, |count| count + 1)))
            .collect();

        // The comparison is exact, so each step that hangs is reported once.
        let hung = checked
            .iter()
            .filter(|(_, count)| **count == HANG_CHECKS)
            .map(|(entry, _)| *entry);
        let crash = Crash::new(now, hung);
        let mut crashes = self.crashes.lock();
        if !crash.inputs.is_empty() {
            crashes.push(crash);
            let excess = crashes.len().saturating_sub(CRASHES_MAX);
            crashes.drain(..excess);
        }
    }

    /// Records that the process ends cleanly.
    pub(super) fn close(&self) {
        if let Err(error) = fs::remove_file(&self.path) {
            tracing::warn!(file = %self.path.display(), %error, "the next start will count this stop as a crash");
        }
    }
}
