//! `muster archive`: accesses the store directly. Only `erase` uses a running node.

use std::io::{BufWriter, Write};

use clap::{Subcommand, ValueEnum};
use jid::Jid;
use muster_accounts::routes::sessions::Session;
use muster_base::audit_log::{record_change, record_command};
use muster_config::addresses;
use muster_messages::archives::{ArchiveError, ArchiveSize, Archives};
use muster_proto::{archive, datetime, uri};

use super::remote::Remote;
use super::results::{Archive, ArchiveList};
use super::{ConfigFile, Failure, output, to_failure, user};

#[derive(Subcommand)]
pub(super) enum Command {
    /// Show the size of each archive, largest first, or the size of one archive
    Size {
        /// The address of an account or a room
        address: Option<String>,
        #[command(flatten)]
        file: ConfigFile,
    },
    /// Export all data of one user to standard output, without the password
    Export {
        /// The address of the account
        address: String,
        /// The output format
        #[arg(long, value_enum, default_value_t = Format::Json)]
        format: Format,
        #[command(flatten)]
        file: ConfigFile,
    },
    /// Erase all archived and waiting messages of an account or a room
    Erase {
        /// The address of the account or the room
        address: String,
        #[command(flatten)]
        file: ConfigFile,
    },
}

#[derive(Clone, Copy, ValueEnum)]
pub(super) enum Format {
    /// One line of JSON for each record
    Json,
    /// XML that other servers can import (XEP-0227)
    #[value(name = "xep-0227")]
    Xml,
}

pub(super) fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Size {
            address: None,
            file,
        } => {
            let sizes = with_archives(&file, async |archives| archives.all().await)?;
            let archives = sizes.iter().map(Archive::from).collect();
            output::print(&ArchiveList { archives }, || print_sizes(&sizes));
        }
        Command::Size {
            address: Some(address),
            file,
        } => {
            let size = with_archives(&file, async |archives| {
                archives.size(&normal(&address, &archives)?).await
            })?;
            output::print(&Archive::from(&size), || print_size(&size));
        }
        Command::Export {
            address,
            format,
            file,
        } => {
            let config = file.load()?;
            with_archives(&file, async |archives| {
                let address = normal(&address, &archives)?;
                record_command(
                    &config,
                    &*archives.storage,
                    "archive export",
                    address.as_str(),
                )
                .await?;
                let mut out = BufWriter::new(std::io::stdout());
                match format {
                    Format::Json => archives.export_json(&address, &mut out).await?,
                    Format::Xml => archives.export_xml(&address, &mut out).await?,
                }
                Ok(out.flush()?)
            })?;
        }
        Command::Erase { address, file } => {
            let config = file.load()?;
            match Remote::find(&config)? {
                Some(node) => {
                    let session: Session = node.get("/session")?.read()?;
                    let mut services = session.rooms.iter();
                    let is_room = addresses::one(&address)
                        .is_ok_and(|it| services.any(|name| name == it.domain().as_str()));
                    let kind = if is_room { "rooms" } else { "accounts" };
                    node.delete(&format!("/{kind}/{}/archive", uri::encode(&address)))?
                        .into_result()?;
                }
                None => with_archives(&file, async |archives| {
                    let address = normal(&address, &archives)?;
                    record_change(
                        &config,
                        &*archives.storage,
                        "archive erase",
                        &[address.as_str()],
                    )
                    .await?;
                    let lock = muster_base::data_dir::inspect_lock(&config);
                    let config = super::settings::combined(&config, &*archives.storage).await;
                    let registries =
                        muster_proto::registries::Registries::new(archives.domains.clone());
                    archives
                        .erase(
                            &address,
                            &muster_proto::options::Options {
                                registries,
                                ..config.options
                            },
                            lock.as_ref(),
                        )
                        .await
                })?,
            }
            output::done(&format!("{address}: the archive is empty"));
        }
    }
    Ok(())
}

fn print_sizes(sizes: &[ArchiveSize]) {
    let say = |messages: u64, bytes: u64, removed: u64, address: &str| {
        say!("{messages:>10} {bytes:>14} {removed:>10}  {address}");
    };
    say!("{:>10} {:>14} {:>10}", "messages", "bytes", "removed");
    for size in sizes.iter() {
        say(
            size.stored.entries,
            size.stored.bytes,
            size.removed,
            &size.address,
        )
    }
    let sum = |of: fn(&ArchiveSize) -> u64| sizes.iter().map(of).sum();
    say(
        sum(|size| size.stored.entries),
        sum(|size| size.stored.bytes),
        sum(|size| size.removed),
        "all",
    );
}

fn print_size(size: &ArchiveSize) {
    say!("messages  {}", size.stored.entries);
    say!("bytes     {}", size.stored.bytes);
    if size.stored.entries > 0 {
        say!(
            "first     {}",
            datetime::stamp(archive::time_of(size.stored.first))
        );
        say!(
            "last      {}",
            datetime::stamp(archive::time_of(size.stored.last))
        );
    }
    say!(
        "removed   {} because of the limits in [archive]",
        size.removed
    );
}

/// The normal form of an address. A short name is an account.
fn normal(text: &str, archives: &Archives) -> Result<Jid, ArchiveError> {
    addresses::account(text, None, &archives.domains)
        .map_err(|_| ArchiveError::Address(text.to_owned()))
}

fn with_archives<T>(
    file: &ConfigFile,
    work: impl AsyncFnOnce(Archives) -> Result<T, ArchiveError>,
) -> Result<T, Failure> {
    let config = file.load()?;
    super::owner::drop_privileges(&config)?;
    let domains = config.options.domains.clone();
    user::with_store(&config, async |storage| {
        let providers = muster_actors::AccountProviders::of_store(storage.clone());
        work(Archives {
            storage,
            providers,
            domains,
        })
        .await
        .map_err(to_failure)
    })
}
