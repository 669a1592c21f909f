//! Makes jemalloc the allocator of each program that links this crate.
//!
//! Sessions consist of many small objects with a long life. jemalloc stores them more compactly
//! than the allocator of the system, is faster, and returns free memory.

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// The options of jemalloc, which the environment variable `MALLOC_CONF` overrides. A background
/// thread returns free memory to the system within two seconds, also while the node is idle.
// SAFETY: jemalloc defines this symbol weakly, as a pointer to a C string, and only reads it.
// On Linux its symbols have no prefix, with glibc and with musl.
#[unsafe(export_name = "malloc_conf")]
static OPTIONS: Option<&u8> =
    c"background_thread:true,narenas:2,dirty_decay_ms:1000,muzzy_decay_ms:0"
        .to_bytes_with_nul()
        .first();
