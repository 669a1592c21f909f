//! The program `muster`, which is both the server and its command line.
//!
//! This crate only chooses the allocator, embeds the web pages and the manual (`embedded`),
//! and calls `muster_cli`. Read on there: its module `commands` lists the subcommands, and
//! `serve` starts a node.

mod embedded;

use std::process::ExitCode;

#[cfg(feature = "jemalloc")]
use muster_allocator as _;
use muster_cli::{arguments, run};

fn main() -> ExitCode {
    embedded::ASSETS.install();
    run(&arguments())
}
