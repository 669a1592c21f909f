//! `muster directory`: the LDAP directory of a domain.

mod login_test;

use clap::Subcommand;

use super::Failure;

#[derive(Subcommand)]
pub(super) enum Command {
    /// Run the login of a user at each server of the directory, and show each step and what failed
    Test(login_test::LoginTest),
}

pub(super) fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Test(test) => login_test::run(&test),
    }
}
