//! The muster binary with switchable deliberate bugs (feature `sabotage`), for `muster-chaos prove` only.

use std::process::ExitCode;

use muster_cli::{parser, run};

fn main() -> ExitCode {
    let arguments = parser().get_matches();
    run(&arguments)
}
