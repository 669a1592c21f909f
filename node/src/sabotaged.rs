//! The muster binary with switchable deliberate bugs (feature `sabotage`), for `muster-chaos prove` only.

use std::process::ExitCode;

use clap::Parser;
use muster::cli::{Cli, run};

fn main() -> ExitCode {
    run(Cli::parse())
}
