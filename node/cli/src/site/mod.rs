//! `muster site`: the membership of sites, their status, and their recovery.

mod moves;
mod status;

use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use clap::Subcommand;
use muster_base::setup;
use muster_fleet::sites;
use serde_json::Value;

use super::cluster::prepare_recovery;
use super::results::RecoveredSite;
use super::user::change_store;
use super::{ConfigFile, Failure, output, to_failure};
pub(super) use status::print_status;

#[derive(Subcommand)]
pub(super) enum Command {
    /// Write the secret of this cluster to a new file. All sites need it in auth.secret_file
    Secret {
        /// The new file
        output: PathBuf,
        #[command(flatten)]
        file: ConfigFile,
    },
    /// Move an account or a room to another site, with its history. Run it at its home or
    /// at the primary site
    Move(moves::MoveArguments),
    /// Continue a lost site on a promoted standby or a restored backup. Run it before the nodes
    /// start. The old site stops
    Recover {
        /// A new address at which other sites reach this one; may be repeated.
        /// Default: the old addresses
        #[arg(long = "address", value_name = "HOST:PORT", num_args = 1..)]
        addresses: Vec<String>,
        /// Use a store that was refused as outdated. The newer site stops, and its changes are lost
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        file: ConfigFile,
    },
}

pub(super) fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Secret { output, file } => write_secret(&file, &output),
        Command::Move(arguments) => moves::run(arguments),
        Command::Recover {
            addresses,
            force,
            file,
        } => recover(&file, &addresses, force),
    }
}

/// Replaces the token `-` with standard input.
pub(super) fn read_token(input: &mut Value) -> Result<(), Failure> {
    if input["token"] == "-" {
        input["token"] = muster_text::decode(std::io::stdin())
            .map_err(to_failure)?
            .into();
    }
    Ok(())
}

fn write_secret(file: &ConfigFile, output: &Path) -> Result<(), Failure> {
    let secret = setup::auth_secret(&file.load()?).map_err(to_failure)?;
    let created = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(output);
    created
        .and_then(|mut file| file.write_all(&[&secret[..], b"\n"].concat()))
        .map_err(|error| to_failure(format!("{} cannot be created: {error}", output.display())))?;
    say!(
        "Copy {} to each node of the new site, readable only by the user that runs muster.",
        output.display()
    );
    say!("Name it there in auth.secret_file, and restart these nodes.");
    Ok(())
}

fn recover(file: &ConfigFile, addresses: &[String], is_forced: bool) -> Result<(), Failure> {
    let (config, cluster) = prepare_recovery(file)?;
    let (site, removed) = change_store(
        &config,
        "site recover",
        &addresses.join(", "),
        async |storage| {
            sites::recover(&cluster, &*storage, addresses, is_forced)
                .await
                .map_err(to_failure)
        },
    )?;
    output::json(&RecoveredSite {
        site: &site.name,
        generation: site.generation,
        removed_nodes: &removed,
    });
    for node in removed {
        say!("{node} was removed from the cluster");
    }
    say!(
        "recovered: {} has generation {} and the addresses {}",
        site.name,
        site.generation,
        site.addresses.join(", ")
    );
    say!(
        "Warning: these nodes will stop every other copy of {}, even one with newer data.",
        site.name
    );
    say!(
        "If `muster site status` at another site shows its link as up, make sure that you want to replace it."
    );
    say!("Then start the nodes, with the secret of the other sites.");
    Ok(())
}
