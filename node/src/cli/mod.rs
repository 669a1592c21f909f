//! The command line: its commands, help texts and exit codes.

/// Prints a line and ignores errors. A closed pipe or terminal must not interrupt the command.
/// Control characters are escaped, because the line can contain text of users and of other programs.
macro_rules! say {
    ($($words:tt)*) => {{
        use std::io::Write as _;
        let _ = writeln!(std::io::stdout(), "{}", $crate::runtime::escape::lines(&format!($($words)*)));
    }};
}

mod archive;
mod backup;
mod certificate;
mod cluster;
mod diagnostics;
mod directory;
mod doctor;
mod domain;
mod export;
mod first_node;
mod generate;
mod group;
mod import;
mod init;
mod join;
mod output;
mod owner;
mod password;
mod remote;
pub(crate) mod serve;
mod site;
mod up;
mod user;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand};

use crate::config::Config;
use crate::runtime::error::StartError;
use crate::runtime::escape;

/// The configuration is wrong (EX_USAGE of sysexits.h).
pub const EXIT_CONFIG: u8 = 64;
/// A port, a file, the store or the cluster cannot be used (EX_UNAVAILABLE).
pub const EXIT_UNAVAILABLE: u8 = 69;

/// Another process has this node's name (EX_TEMPFAIL).
pub const EXIT_REPLACED: u8 = 75;
/// A critical task has ended. A panic of the main thread has the same code.
const EXIT_BUG: u8 = 101;

/// The description in `--help` and in the man page.
const DESCRIPTION: &str = "An XMPP server in which many nodes act as one domain.

`muster init --domain chat.example.org` sets a server up, and `muster up` starts a cluster for development. \
The configuration is /etc/muster/muster.toml, and data is in /var/lib/muster. A running server shows its manual at /manual.

Exit codes: 64 for an error in the configuration, 69 for an unavailable port, file or store, \
75 if another process has taken the name of the node, and 1 for other errors.";

/// An XMPP server in which many nodes act as one domain.
#[derive(Parser)]
#[command(name = "muster", version, about, long_about = DESCRIPTION, max_term_width = 100)]
pub struct Cli {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    options: output::GlobalOptions,
}

#[derive(Subcommand)]
enum Command {
    /// Write the configuration and the secrets of a new server, and create its first administrator
    Init(Box<init::Init>),
    /// Make this machine a node of a running cluster, with a token from `muster cluster invite`
    Join(Box<join::Join>),
    /// Run a node in the foreground until SIGTERM (drains, then exits). SIGHUP reloads certificates and the log level
    Serve(ConfigFile),
    /// Report every error in a configuration, with its fix
    Check(ConfigFile),
    /// Check DNS, certificates, ports, federation, TURN, clocks, the store, uploads and directories, and say what to do
    Doctor(doctor::Doctor),
    /// Accounts: add, invite, remove, password, reset-link, logins, list, import, mechanisms
    #[command(subcommand)]
    User(user::Command),
    /// The LDAP directory of a domain
    #[command(subcommand)]
    Directory(directory::Command),
    /// Hosted domains: add, list, show, set, suspend, resume, remove
    #[command(subcommand)]
    Domain(Box<domain::Command>),
    /// Shared groups: list, show, add, set, remove, add-member, remove-member
    #[command(subcommand)]
    Group(group::Command),
    /// Follow the stanzas of one address on all nodes: their ids and outcomes, never their content
    Trace(diagnostics::TraceCommand),
    /// Message archives: sizes, export of a user's data, removal
    #[command(subcommand)]
    Archive(archive::Command),
    /// Write all data, the secret and the uploaded files to one file; the nodes may be running
    Backup(backup::Backup),
    /// Fill an empty store of any kind from a backup, or verify a backup
    Restore(backup::Restore),
    /// Take over the data of Prosody or ejabberd, or an XEP-0227 export; run it again to take what has changed
    Import(import::Import),
    /// Write all accounts as XEP-0227, which Prosody and ejabberd import
    Export(export::Export),
    /// Certificates of the domains: list, renew
    #[command(subcommand)]
    Certificate(certificate::Command),
    /// The cluster: its status, tokens for further machines, rotation of its credentials, and recovery
    #[command(subcommand)]
    Cluster(cluster::Command),
    /// Sites, which are distant clusters of the same domains: init, add, join, status, move, recover, remove
    #[command(subcommand)]
    Site(site::Command),
    /// Drain this machine's node, or remove a node from the cluster
    #[command(subcommand)]
    Node(cluster::NodeCommand),
    /// Start a cluster for development on this machine, with certificates and accounts of its own
    Up(muster_dev::up::Up),
    /// Stop a cluster that `muster up --detach` started
    Down(muster_dev::up::Down),
    /// Carry the links between the sites of `muster up --sites`, which starts this command
    #[command(name = muster_dev::processes::NETWORK_COMMAND, hide = true)]
    Network,
    /// Print the completions for a shell, or write the man pages
    #[command(subcommand)]
    Generate(generate::Command),
    /// Print the version
    Version,
}

/// The option `--config`.
#[derive(Args)]
pub struct ConfigFile {
    /// The configuration file
    #[arg(short, long, env = "MUSTER_CONFIG", default_value = "/etc/muster/muster.toml")]
    config: PathBuf,
}

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("{0}")]
    Config(#[from] crate::config::ConfigError),
    #[error("{0}")]
    Start(#[from] crate::runtime::error::StartError),
    #[error("{0}")]
    Other(String),
    /// A failure with an exit code of its own.
    #[error("{1}")]
    Exit(u8, String),
}

/// Runs the command, and returns its exit code.
pub fn run(cli: Cli) -> ExitCode {
    cli.options.install();
    let done = match cli.command {
        Command::Init(init) => init::run(&init),
        Command::Join(options) => join::run(&options),
        Command::Serve(file) => serve::serve(&file),
        Command::Check(file) => serve::check(&file),
        Command::Doctor(options) => doctor::run(&options),
        Command::User(command) => user::run(command),
        Command::Directory(command) => directory::run(command),
        Command::Domain(command) => domain::run(*command),
        Command::Group(command) => group::run(command),
        Command::Trace(command) => diagnostics::trace(&command),
        Command::Archive(command) => archive::run(command),
        Command::Backup(options) => backup::backup(&options),
        Command::Restore(options) => backup::restore(&options),
        Command::Import(options) => import::run(&options),
        Command::Export(options) => export::run(&options),
        Command::Certificate(command) => certificate::run(command),
        Command::Cluster(command) => cluster::run(command),
        Command::Site(command) => site::run(command),
        Command::Node(command) => cluster::run_node(command),
        Command::Up(up) => up::run(&up),
        Command::Down(down) => muster_dev::up::down(&down).map_err(to_failure),
        Command::Network => muster_dev::proxy::run().map_err(to_failure),
        Command::Generate(command) => generate::run(command),
        Command::Version => {
            say!("muster {}", env!("CARGO_PKG_VERSION"));
            Ok(())
        }
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("muster: {}", escape::lines(&failure.to_string()));
            match failure {
                Failure::Config(_) | Failure::Start(StartError::Conflict(_) | StartError::Site(_)) => {
                    ExitCode::from(EXIT_CONFIG)
                }
                Failure::Start(StartError::Task(_)) => ExitCode::from(EXIT_BUG),
                Failure::Start(StartError::Replaced(_)) => ExitCode::from(EXIT_REPLACED),
                Failure::Start(_) => ExitCode::from(EXIT_UNAVAILABLE),
                Failure::Exit(code, _) => ExitCode::from(code),
                Failure::Other(_) => ExitCode::FAILURE,
            }
        }
    }
}

impl ConfigFile {
    fn load(&self) -> Result<Config, Failure> {
        Ok(Config::load(&self.config)?)
    }

    fn absolute(&self) -> PathBuf {
        std::path::absolute(&self.config).unwrap_or_else(|_| self.config.clone())
    }
}

/// Converts any error into a failure with its message.
fn to_failure(error: impl std::fmt::Display) -> Failure {
    Failure::Other(error.to_string())
}

/// Runs a future on this thread.
fn block_on<T>(future: impl Future<Output = T>) -> Result<T, Failure> {
    Ok(tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(to_failure)?
        .block_on(future))
}
