//! The muster binary: `muster_cli` has its commands.

mod embedded;

use std::process::ExitCode;

use muster_cli::{parser, run};

/// Sessions consist of many small objects with a long life. jemalloc stores them more compactly
/// than the allocator of the system, is faster, and returns free memory. `.cargo/config.toml`
/// contains its options.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static MEMORY: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    embedded::ASSETS.install();
    let arguments = parser().get_matches();
    run(&arguments)
}
