//! Records the signals by which a process ends itself: after a failed allocation, a stack overflow
//! or an invalid access.

use std::ffi::c_int;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::ptr::null_mut;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

const SIGNALS: [c_int; 5] = [
    libc::SIGABRT,
    libc::SIGSEGV,
    libc::SIGBUS,
    libc::SIGILL,
    libc::SIGFPE,
];

/// The record, and the former action of each of the [`SIGNALS`].
static STATE: OnceLock<(Arc<CrashRecord>, [libc::sigaction; SIGNALS.len()])> = OnceLock::new();

/// Numbers in memory that a signal handler can save.
pub struct CrashRecord {
    /// The file that gets the numbers, in the byte order of this machine.
    pub file: File,
    /// The first number is that of the fatal signal.
    pub numbers: [AtomicU64; 1024],
}

impl CrashRecord {
    /// Writes the numbers to the file. Returns whether all were written.
    pub fn save(&self) -> bool {
        let start = self.numbers.as_ptr().cast();
        let bytes = size_of_val(&self.numbers);
        // SAFETY: the kernel only reads the numbers, which are valid during the call.
        unsafe { libc::pwrite(self.file.as_raw_fd(), start, bytes, 0) == bytes.cast_signed() }
    }
}

/// Saves the record at a fatal signal, before the signal has its usual effect. Only the first call
/// in a process has an effect.
pub fn record_fatal_signals(record: Arc<CrashRecord>) {
    let install = |signal| {
        // SAFETY: `sigaction` is plain data, for which zeros are valid. The handler calls only
        // async-signal-safe functions.
        unsafe {
            let [mut new, mut former]: [libc::sigaction; 2] = std::mem::zeroed();
            new.sa_sigaction = on_signal as extern "C" fn(c_int) as libc::sighandler_t;
            // After a stack overflow, only the alternate stack has room.
            new.sa_flags = libc::SA_ONSTACK | libc::SA_RESETHAND;
            libc::sigaction(signal, &raw const new, &raw mut former);
            former
        }
    };

    STATE.get_or_init(|| (record, SIGNALS.map(install)));
}

/// Saves the record, and restores the former action of the signal. After this handler returns, the
/// instruction that caused a fault runs again, and the former action handles that fault.
extern "C" fn on_signal(signal: c_int) {
    let Some(((record, former), index)) =
        STATE.get().zip(SIGNALS.iter().position(|it| *it == signal))
    else {
        return;
    };

    record.numbers[0].store(signal as u64, Ordering::SeqCst);
    record.save();

    // SAFETY: the pointer is valid during the call.
    unsafe {
        libc::sigaction(signal, &raw const former[index], null_mut());
        // Another process can have sent the signal. The action of SIGSEGV needs the original fault
        // to report a stack overflow.
        if signal != libc::SIGSEGV {
            libc::raise(signal);
        }
    }
}
