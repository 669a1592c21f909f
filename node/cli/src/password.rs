//! Passwords come from standard input or a file, never from the command line, where other
//! users could see them.

use std::io::{BufRead, IsTerminal};
use std::path::PathBuf;

use clap::Args;
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};

use super::{Failure, to_failure};

/// The source of a password.
#[derive(Args)]
pub(super) struct PasswordSource {
    /// Read the password from the first line of this file instead of standard input
    #[arg(long)]
    password_file: Option<PathBuf>,
}

impl PasswordSource {
    /// Whether a file was named.
    pub(super) fn is_file(&self) -> bool {
        self.password_file.is_some()
    }

    /// Reads a password that is not empty.
    pub(super) fn read(&self) -> Result<String, Failure> {
        let password = Some(self.read_any()?).filter(|password| !password.is_empty());
        password.ok_or_else(|| {
            to_failure("the password is empty: write it on standard input, or give --password-file")
        })
    }

    /// Reads the password, which can be empty.
    pub(super) fn read_any(&self) -> Result<String, Failure> {
        let mut line = String::new();
        match &self.password_file {
            Some(file) => {
                let text = std::fs::read_to_string(file).map_err(|error| {
                    to_failure(format!("{} cannot be read: {error}", file.display()))
                })?;
                line.push_str(text.lines().next().unwrap_or_default());
            }
            None => {
                let stdin = std::io::stdin();
                let _quiet = stdin.is_terminal().then(EchoGuard::start);
                stdin.lock().read_line(&mut line).map_err(to_failure)?;
            }
        }
        Ok(line.trim_end_matches(['\r', '\n']).to_owned())
    }
}

/// Disables the echo of the terminal until it is dropped.
struct EchoGuard(Option<rustix::termios::Termios>);

impl EchoGuard {
    fn start() -> Self {
        eprint!("Password: ");
        let before = tcgetattr(std::io::stdin()).ok();
        if let Some(mut quiet) = before.clone() {
            quiet.local_modes.remove(LocalModes::ECHO);
            // If the echo cannot be disabled, the password is still read.
            let _ = tcsetattr(std::io::stdin(), OptionalActions::Flush, &quiet);
        }
        Self(before)
    }
}

impl Drop for EchoGuard {
    fn drop(&mut self) {
        if let Some(before) = &self.0 {
            let _ = tcsetattr(std::io::stdin(), OptionalActions::Flush, before);
        }
        eprintln!();
    }
}
