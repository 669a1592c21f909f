//! Uses the page cache of Linux to move files faster. Each call is optional.

use std::fs::File;
use std::ops::Range;

/// Lets the kernel begin to write these bytes to the disk, so that the final synchronisation finds
/// little to do.
pub fn begin_writeback(file: &File, range: Range<u64>) {
    // The advice drops only pages that are on the disk already. For the others it starts the write.
    #[cfg(target_os = "linux")]
    let _ = rustix::fs::fadvise(
        file,
        range.start,
        std::num::NonZero::new(range.end - range.start),
        rustix::fs::Advice::DontNeed,
    );
    #[cfg(not(target_os = "linux"))]
    let _ = (file, range);
}

/// Reads bytes that the kernel has in memory, and never waits for the disk. Returns 0 if it has
/// none, or if the file system cannot tell.
pub fn read_cached(file: &File, buffer: &mut [u8], offset: u64) -> usize {
    #[cfg(target_os = "linux")]
    {
        let buffers = &mut [std::io::IoSliceMut::new(buffer)];
        rustix::io::preadv2(file, buffers, offset, rustix::io::ReadWriteFlags::NOWAIT).unwrap_or(0)
    }
    #[cfg(not(target_os = "linux"))]
    {
        let _ = (file, buffer, offset);
        0
    }
}
