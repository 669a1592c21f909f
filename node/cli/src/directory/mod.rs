//! `muster directory`: the LDAP directory of a domain.

mod login_test;
mod synchronisation;

use clap::Subcommand;

use self::synchronisation::Domains;
use super::Failure;

#[derive(Subcommand)]
pub(super) enum Command {
    /// Run the login of a user at each server of the directory, and show each step and what failed
    Test(login_test::LoginTest),
    /// Show the state of the synchronisation, a mass removal that waits, and skipped entries
    /// with their reasons
    Status(Domains),
    /// Synchronise users and groups now, and wait for the result
    Sync {
        /// Also read the profiles and compare the groups of unchanged entries
        #[arg(long)]
        full: bool,
        #[command(flatten)]
        domains: Domains,
    },
    /// Carry out the mass removal that waits for an administrator. The data of the users stays
    Confirm {
        /// Only if the removal still has this number, which `status` shows. The number changes
        /// when the removal grows
        #[arg(long)]
        id: Option<u32>,
        #[command(flatten)]
        domains: Domains,
    },
}

pub(super) fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Test(test) => login_test::run(&test),
        Command::Status(domains) => synchronisation::status(&domains),
        Command::Sync { full, domains } => synchronisation::synchronise(&domains, full),
        Command::Confirm { id, domains } => synchronisation::confirm(&domains, id),
    }
}
