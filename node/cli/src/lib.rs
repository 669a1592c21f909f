//! The command line of `muster`: its commands, help texts and exit codes.
//!
//! This is the topmost library of the server. The program in `node/src/main.rs` only calls `parser`
//! and `run`. A command calls the API of a running node, or works on the files and the store
//! through the crate of its subject.
//!
//! Begin with `commands`, which lists the subcommands. `muster_server` starts a node.

/// Prints a line and ignores errors. A closed pipe or terminal must not interrupt the
/// command. Control characters are escaped, because the line can contain text of users and
/// of other programs.
macro_rules! say {
    ($($words:tt)*) => {{
        let line = format!($($words)*);
        let line = muster_base::escape::lines(&line);
        let _ = $crate::progress::suspend(|| writeln!($crate::output::text_stream(), "{line}"));
    }};
}

mod archive;
pub mod arguments;
mod backup;
mod certificate;
mod cluster;
mod cluster_status;
mod commands;
mod derived;
mod diagnostics;
mod directory;
mod doctor;
mod domain;
mod export;
mod first_node;
mod generate;
mod group;
mod import;
mod import_request;
mod init;
mod join;
mod journal;
mod link;
mod output;
mod owner;
mod paced_output;
mod password;
mod progress;
mod remote;
mod restore_selection;
mod results;
mod room;
mod rules;
pub mod serve;
mod settings;
mod site;
mod support_bundle;
mod top;
mod up;
mod usage;
mod user;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{ArgMatches, Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use muster_base::error::StartError;
use muster_base::escape;
use muster_config::Config;
use muster_tenant_state::choices::ChoiceError;

pub use self::arguments::arguments;

/// The arguments are wrong. The parser exits with the same code.
const EXIT_USAGE: u8 = 2;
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

Exit codes: 64 for an error in the configuration, 65 for a damaged source of an import, 69 for an unavailable port, file or store, \
75 if another process has taken the name of the node, 2 for wrong arguments, and 1 for other errors and for a partial result.";

/// An XMPP server in which many nodes act as one domain.
#[derive(Parser)]
#[command(name = "muster", version, long_about = DESCRIPTION, max_term_width = 100)]
struct Cli {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    options: output::GlobalOptions,
}

// The handwritten commands. `commands` lists them too, with the derived ones.
#[derive(Subcommand)]
enum Command {
    /// Write the configuration and the secrets of a new server, and create its first administrator
    Init(Box<init::Init>),
    /// Make this machine a node of a running cluster, with a token from `muster cluster invite`
    Join(Box<join::Join>),
    /// Run a node in the foreground until SIGTERM (drains, then exits). SIGHUP reloads
    /// certificates and the log level
    Serve(ConfigFile),
    /// Report every error in a configuration, with its fix
    Check(ConfigFile),
    /// The settings of the cluster: show, change and undo them without a restart
    #[command(subcommand)]
    Config(settings::Command),
    /// Check DNS, certificates, ports, federation, TURN, clocks, the store, uploads and
    /// directories, and say what to do
    Doctor(doctor::Doctor),
    /// Write the versions, settings, health, metrics and recent warnings of all nodes to one
    /// archive, without secrets and messages
    SupportBundle(support_bundle::Collect),
    #[command(subcommand)]
    User(user::Command),
    #[command(subcommand)]
    Directory(directory::Command),
    #[command(subcommand)]
    Domain(Box<domain::Command>),
    #[command(subcommand)]
    Group(group::Command),
    /// Follow the stanzas of one address on all nodes: their ids and outcomes, never their content
    Trace(diagnostics::TraceCommand),
    #[command(subcommand)]
    Archive(archive::Command),
    #[command(subcommand)]
    Journal(journal::Command),
    /// Write all data, the secret and the uploaded files to one file; the nodes may be running
    Backup(backup::Backup),
    /// Fill an empty store of any kind from a backup, bring back one account, room or domain,
    /// or verify a backup
    Restore(backup::Restore),
    /// Take over the data of Prosody or ejabberd, or an XEP-0227 export; run it again to
    /// take what has changed
    Import(import::Import),
    /// Write all accounts as XEP-0227, which Prosody and ejabberd import
    Export(export::Export),
    #[command(subcommand)]
    Certificate(certificate::Command),
    #[command(subcommand)]
    Cluster(cluster::Command),
    #[command(subcommand)]
    Site(site::Command),
    #[command(subcommand)]
    Node(cluster::NodeCommand),
    /// Start a cluster for development on this machine, with certificates and accounts of its own
    Up(muster_dev::up::Up),
    /// Stop a cluster that `muster up --detach` started
    Down(muster_dev::up::Down),
    /// Carry the links between the sites of `muster up --sites`, which starts this command
    #[command(name = muster_demo::processes::NETWORK_COMMAND, hide = true)]
    Network,
    #[command(subcommand)]
    Generate(generate::Command),
    /// Print the version
    Version,
}

/// The option `--config`.
#[derive(Args)]
pub struct ConfigFile {
    /// The configuration file
    #[arg(
        short,
        long,
        env = "MUSTER_CONFIG",
        default_value = "/etc/muster/muster.toml"
    )]
    config: PathBuf,
}

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("{0}")]
    Config(#[from] muster_config::ConfigError),
    #[error("{0}")]
    Start(#[from] muster_base::error::StartError),
    #[error("{0}")]
    Other(String),
    /// A failure with an exit code of its own.
    #[error("{1}")]
    Exit(u8, String),
}

/// The parser of the command line.
pub fn parser() -> clap::Command {
    derived::extend(Cli::command())
}

fn dispatch(matches: &ArgMatches) -> Result<(), Failure> {
    output::GlobalOptions::from_arg_matches(matches)
        .map_err(to_failure)?
        .install();
    import_request::limit_process()?;
    if let Some((definition, arguments)) = derived::find(matches) {
        if definition.text_only && output::options().json {
            return Err(Failure::Exit(
                EXIT_USAGE,
                format!("`muster {}` has no result for --json", definition.name()),
            ));
        }
        derived::confirm(definition, arguments)?;
        if !definition.call.is_empty() {
            return derived::run(definition, arguments);
        }
    }
    match Cli::from_arg_matches(matches).map_err(to_failure)?.command {
        Command::Init(init) => init::run(&init),
        Command::Join(options) => join::run(&options),
        Command::Serve(file) => serve::serve(&file),
        Command::Config(command) => settings::run(command),
        Command::Check(file) => serve::check(&file),
        Command::Doctor(options) => doctor::run(&options),
        Command::SupportBundle(options) => support_bundle::run(&options),
        Command::User(command) => user::run(command),
        Command::Directory(command) => directory::run(command),
        Command::Domain(command) => domain::run(*command),
        Command::Group(command) => group::run(command),
        Command::Trace(command) => diagnostics::trace(&command),
        Command::Archive(command) => archive::run(command),
        Command::Journal(command) => journal::run(command),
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
            let version = env!("CARGO_PKG_VERSION");
            output::print(&results::Version { version }, || say!("muster {version}"));
            Ok(())
        }
    }
}

impl From<ChoiceError> for Failure {
    fn from(error: ChoiceError) -> Self {
        match error {
            ChoiceError::Changed(problem) => StartError::HiddenData(problem).into(),
            error => to_failure(error),
        }
    }
}

/// Runs the command that [`arguments()`] has read, and returns its exit code.
pub fn run(matches: &ArgMatches) -> ExitCode {
    match dispatch(matches) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("muster: {}", escape::lines(&failure.to_string()));
            match failure {
                Failure::Config(_)
                | Failure::Start(
                    StartError::Conflict(_)
                    | StartError::NotDurable(_)
                    | StartError::HiddenData(_)
                    | StartError::Site(_)
                    | StartError::Bucket(_),
                ) => ExitCode::from(EXIT_CONFIG),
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
