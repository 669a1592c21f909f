//! The muster binary with the record formats of a future version (feature `next-version`), for
//! tests of upgrades only.

use std::process::ExitCode;

use muster_cli::{parser, run};

fn main() -> ExitCode {
    let arguments = parser().get_matches();
    run(&arguments)
}
