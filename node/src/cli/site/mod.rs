//! `muster site`: the membership of sites, their status, and their recovery.

mod moves;
mod status;

use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use muster_proto::uri;
use serde_json::json;

use super::cluster::{prepare_recovery, print_exposure};
use super::remote::Remote;
use super::user::with_store;
use super::{ConfigFile, Failure, to_failure};
use crate::admin::sites::{self, MINUTES_DEFAULT, RemovedSite, SiteDescription};
use crate::runtime::setup;

#[derive(Subcommand)]
pub(super) enum Command {
    /// Make this running cluster the primary site, or change the addresses of the primary site
    Init {
        #[command(flatten)]
        site: SiteArguments,
        /// Replace the certificate authority of the sites. Each other site then needs `add` and `join` again
        #[arg(long)]
        new_authority: bool,
    },
    /// At the primary site: print a single-use token for a new site, or change the addresses of an existing one
    Add {
        #[command(flatten)]
        site: SiteArguments,
        /// The lifetime of the token, 1 to 1440
        #[arg(long, default_value_t = MINUTES_DEFAULT)]
        minutes: u64,
    },
    /// Make this running, empty cluster a site. At an existing site: replace its certificate
    Join {
        /// The output of `muster site add`; - reads it from standard input
        token: String,
        #[command(flatten)]
        file: ConfigFile,
    },
    /// Write the secret of this cluster to a new file. All sites need it in auth.secret_file
    Secret {
        /// The new file
        output: PathBuf,
        #[command(flatten)]
        file: ConfigFile,
    },
    /// At the primary site: replace the certificate authority and the keys of all sites while they run
    RotateCertificates {
        #[command(flatten)]
        file: ConfigFile,
    },
    /// Show the sites with their links, backlogs and numbers of addresses
    Status {
        /// Print the full status as JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        file: ConfigFile,
    },
    /// Move an account or a room to another site, with its history. Run it at its home or at the primary site
    Move(moves::MoveArguments),
    /// Continue a lost site on a promoted standby or a restored backup. Run it before the nodes start. The old site stops
    Recover {
        /// A new address at which other sites reach this one; may be repeated. Default: the old addresses
        #[arg(long = "address", value_name = "HOST:PORT", num_args = 1..)]
        addresses: Vec<String>,
        /// Use a store that was refused as outdated. The newer site stops, and its changes are lost
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        file: ConfigFile,
    },
    /// At the primary site: remove another site permanently. Its nodes stop
    Remove {
        /// The name of the site
        name: String,
        /// Give up the accounts and rooms whose home it is, and the files that moved accounts have left there
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        file: ConfigFile,
    },
}

#[derive(Args)]
pub(super) struct SiteArguments {
    /// The name of the site, such as tokyo
    name: String,
    /// An address at which other sites reach its nodes (sites.listen, port 7300 by default); may be repeated
    #[arg(long = "address", value_name = "HOST:PORT", num_args = 1..)]
    addresses: Vec<String>,
    /// The start of the names that the site can create during a cut. It never changes. Default: NAME-
    #[arg(long)]
    prefix: Option<String>,
    #[command(flatten)]
    file: ConfigFile,
}

impl SiteArguments {
    fn post(
        self,
        path: &str,
        minutes: Option<u64>,
        new_authority: bool,
    ) -> Result<serde_json::Value, Failure> {
        let Self { name, addresses, prefix, file } = self;
        let description = SiteDescription { name, addresses, prefix, minutes, new_authority };
        Remote::must_find(&file)?.post(path, &description)?.into_result()
    }
}

pub(super) fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Init { site, new_authority } => {
            let name = site.name.clone();
            site.post("/sites/init", None, new_authority)?;
            say!(
                "This cluster is the primary site {name}. To add a site: muster site add NAME --address HOST:7300"
            );
        }
        Command::Add { site, minutes } => {
            let answer = site.post("/sites/tokens", Some(minutes), false)?;
            eprintln!(
                "On a node of that site, run: muster site join TOKEN\n\
                 It needs the same domains, and the same secret: see `muster site secret`.\n\
                 The token works once, within {minutes} min. An existing site has its new addresses without it.\n"
            );
            say!("{}", answer["token"].as_str().unwrap_or_default());
        }
        Command::Join { token, file } => join(&file, token)?,
        Command::Secret { output, file } => write_secret(&file, &output)?,
        Command::RotateCertificates { file } => {
            Remote::must_find(&file)?.post("/sites/rotation", &json!({}))?.into_result()?;
            say!("rotated: all sites have new keys and a new certificate authority");
        }
        Command::Status { json, file } => status::show(&Remote::must_find(&file)?, json)?,
        Command::Move(arguments) => moves::run(arguments)?,
        Command::Recover { addresses, force, file } => recover(&file, &addresses, force)?,
        Command::Remove { name, force, file } => {
            let path = format!("/sites/members/{}?force={force}", uri::encode(&name));
            let answer = Remote::must_find(&file)?.delete(&path)?.into_result()?;
            let RemovedSite { accounts, rooms, backlog_entries, rotate } =
                serde_json::from_value(answer).map_err(to_failure)?;
            say!("{name} was removed. Its nodes stop when they reach another site.");
            if accounts + rooms + backlog_entries > 0 {
                say!(
                    "Lost: {accounts} accounts and {rooms} rooms. {backlog_entries} waiting entries are not delivered."
                );
            }
            say!("Its certificate is revoked. Files that were uploaded there are no longer served.");
            print_exposure(rotate);
        }
    }
    Ok(())
}

fn join(file: &ConfigFile, token: String) -> Result<(), Failure> {
    let token =
        if token == "-" { std::io::read_to_string(std::io::stdin()).map_err(to_failure)? } else { token };
    let answer = Remote::must_find(file)?.post("/sites/join", &json!({ "token": token }))?.into_result()?;
    for account in answer["removed_accounts"].as_array().into_iter().flatten().filter_map(|it| it.as_str()) {
        say!(
            "The unused local account {account} was removed. The account of that name at the primary site is valid here."
        );
    }
    say!("This cluster has joined. `muster site status` shows its links.");
    Ok(())
}

fn write_secret(file: &ConfigFile, output: &Path) -> Result<(), Failure> {
    let secret = setup::auth_secret(&file.load()?).map_err(to_failure)?;
    let created = OpenOptions::new().write(true).create_new(true).mode(0o600).open(output);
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
    let (site, removed) = with_store(&config, async |storage| {
        sites::recover(&cluster, &*storage, addresses, is_forced).await.map_err(to_failure)
    })?;
    for node in removed {
        say!("{node} was removed from the cluster");
    }
    say!(
        "recovered: {} has generation {} and the addresses {}",
        site.name,
        site.generation,
        site.addresses.join(", ")
    );
    say!("Warning: these nodes will stop every other copy of {}, even one with newer data.", site.name);
    say!(
        "If `muster site status` at another site shows its link as up, make sure that you want to replace it."
    );
    say!("Then start the nodes, with the secret of the other sites.");
    Ok(())
}
