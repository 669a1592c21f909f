//! Records the signals by which a process ends itself: after a failed allocation, a stack overflow or an invalid access.

use std::ffi::c_int;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::ptr::null_mut;
use std::sync::OnceLock;

const SIGNALS: [c_int; 5] = [libc::SIGABRT, libc::SIGSEGV, libc::SIGBUS, libc::SIGILL, libc::SIGFPE];

/// The file, and the former action of each of the [`SIGNALS`].
static STATE: OnceLock<(File, [libc::sigaction; SIGNALS.len()])> = OnceLock::new();

/// Writes the number of a fatal signal into the first byte of the file, before the signal has its usual effect.
/// Only the first call in a process has an effect.
pub fn record_fatal_signals(file: File) {
    let install = |signal| {
        // SAFETY: `sigaction` is plain data, for which zeros are valid. The handler calls only async-signal-safe functions.
        unsafe {
            let [mut new, mut former]: [libc::sigaction; 2] = std::mem::zeroed();
            new.sa_sigaction = on_signal as extern "C" fn(c_int) as libc::sighandler_t;
            // After a stack overflow, only the alternate stack has room.
            new.sa_flags = libc::SA_ONSTACK | libc::SA_RESETHAND;
            libc::sigaction(signal, &raw const new, &raw mut former);
            former
        }
    };
    STATE.get_or_init(|| (file, SIGNALS.map(install)));
}

/// After the return, the instruction that has caused a fault runs again and meets the former action.
extern "C" fn on_signal(signal: c_int) {
    let Some(((file, former), index)) = STATE.get().zip(SIGNALS.iter().position(|it| *it == signal)) else {
        return;
    };
    let number = [signal as u8];
    // SAFETY: the pointers are valid during the calls, and the file is never closed.
    unsafe {
        libc::pwrite(file.as_raw_fd(), number.as_ptr().cast(), number.len(), 0);
        libc::sigaction(signal, &raw const former[index], null_mut());
        // Another process can have sent the signal. The action of SIGSEGV needs the original fault to report a stack overflow.
        if signal != libc::SIGSEGV {
            libc::raise(signal);
        }
    }
}
