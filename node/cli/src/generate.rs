//! `muster generate`: shell completions, man pages and the OpenAPI document.

use std::io::Write;
use std::path::PathBuf;

use clap::Subcommand;
use clap_complete::Shell;

use super::{Failure, derived, parser, to_failure};

#[derive(Subcommand)]
pub(super) enum Command {
    /// Print the completions for a shell
    Completions {
        /// The shell
        shell: Shell,
    },
    /// Write a man page for each command
    Man {
        /// An existing directory for the pages
        directory: PathBuf,
    },
    /// Print the OpenAPI document, from which tools generate clients
    Openapi,
}

pub(super) fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Completions { shell } => {
            // The generator panics if it cannot write, for example to a closed pipe.
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut parser(), "muster", &mut script);
            std::io::stdout().write_all(&script).map_err(to_failure)
        }
        Command::Openapi => {
            writeln!(std::io::stdout(), "{:#}", *derived::DOCUMENT).map_err(to_failure)
        }
        Command::Man { directory } => {
            clap_mangen::generate_to(parser(), &directory).map_err(|error| {
                to_failure(format!(
                    "{} cannot be written: {error}",
                    directory.display()
                ))
            })
        }
    }
}
