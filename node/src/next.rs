//! The muster binary with the record formats of a future version (feature `next-version`), for tests of upgrades only.

use std::process::ExitCode;

use clap::Parser;
use muster::cli::{Cli, run};

fn main() -> ExitCode {
    run(Cli::parse())
}
