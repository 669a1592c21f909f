//! `muster export`: its output, and what it tells the operator.

use std::fs::{self, Permissions};
use std::io::{self, BufWriter};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use clap::Args;
use muster_actors::AccountProviders;
use muster_base::audit_log::record_command;
use muster_config::addresses;
use muster_messages::archives::{ArchiveError, Archives};
use muster_proto::export::KeyEncoding;
use muster_transfer::export::{self, MIGRATOR_FILE, Report};

use super::backup::{parent, require_store, uncreatable, write_atomically};
use super::owner::as_owner;
use super::progress::{self, Amount, Progress};
use super::user::open_store;
use super::{ConfigFile, Failure, block_on, output, to_failure};

const LEFT_OUT: &str = "XEP-0227 has no place for rooms and their archives, the publish-subscribe service, uploaded files, \
shared groups, archive preferences, push registrations, invitations, login tokens and passwords of devices.";

/// The options of `muster export`.
#[derive(Args)]
pub(super) struct Export {
    /// A new directory, which gets one file for each account, as Prosody needs it. A name that ends
    /// with .xml, or - for standard output, gives one document
    path: PathBuf,
    /// Export only this domain; can be repeated [default: all]
    #[arg(long)]
    domain: Vec<String>,
    /// Encode password keys twice, as the import of ejabberd expects
    #[arg(long)]
    ejabberd: bool,
    #[command(flatten)]
    file: ConfigFile,
}

pub(super) fn run(options: &Export) -> Result<(), Failure> {
    let config = options.file.load()?;
    let path = &options.path;
    let is_output = path == Path::new("-");
    let is_free = path.symlink_metadata().is_err()
        || fs::read_dir(path).is_ok_and(|mut all| all.next().is_none());
    if !is_output && !is_free {
        return Err(to_failure(format!(
            "{} exists. Choose another name, or an empty directory",
            path.display()
        )));
    }
    require_store(&config)?;
    // The threads of the store keep the rights of the thread that has opened it.
    let storage = as_owner(&config, || block_on(open_store(&config))?)?;
    let providers = AccountProviders::of_store(storage.clone());
    let archives = Archives {
        storage,
        providers,
        domains: config.options.domains.clone(),
    };
    let mut domains: Vec<_> = archives
        .domains
        .iter()
        .map(|domain| domain.name.clone())
        .collect();
    let wanted: Vec<_> = options
        .domain
        .iter()
        .flat_map(|text| addresses::split(text))
        .map(addresses::domain)
        .collect::<Result<_, _>>()
        .map_err(to_failure)?;
    if let Some(unknown) = wanted.iter().find(|name| !domains.contains(name)) {
        return Err(to_failure(format!(
            "{unknown} is not a domain of this server"
        )));
    }
    domains.retain(|name| wanted.is_empty() || wanted.contains(name));
    block_on(record_command(
        &config,
        &*archives.storage,
        "export",
        &domains.join(" "),
    ))?
    .map_err(to_failure)?;
    let progress = Progress::start("exporting");
    let unit = "accounts";
    let on_progress = |done, total| progress::set("exporting", Amount::Count { done, total, unit });
    let encoding = if options.ejabberd {
        KeyEncoding::Twice
    } else {
        KeyEncoding::Standard
    };
    let mut export = export::Export {
        archives: &archives,
        domains: &domains,
        encoding,
        report: Report::default(),
        on_progress: &on_progress,
    };
    let failed = |error: ArchiveError| to_failure(format!("the export has failed: {error}"));
    let mut document = |out: &mut dyn io::Write| {
        block_on(export.write_document(&mut BufWriter::new(out)))?.map_err(failed)
    };
    let next = if is_output {
        document(&mut io::stdout()).map(|()| String::new())?
    } else if path.extension().is_some_and(|extension| extension == "xml") {
        write_atomically(path, |file| document(file))?;
        let hint = if options.ejabberd {
            "Import it with `ejabberdctl import_piefxis`, which stops at the first account that ejabberd already has. \
             The manual's page on imports shows the way back to such a server."
        } else {
            "Prosody needs a directory in place of one document."
        };
        format!("{} is complete. {hint}", path.display())
    } else {
        write_directory(path, |directory| {
            block_on(export.write_files(directory))?.map_err(failed)
        })?;
        format!(
            "{} is complete. For Prosody, copy its files to /var/lib/prosody, and run its migrator with {MIGRATOR_FILE}. \
             Use the commands on the manual's page on backups, because the migrator of Prosody 13.0 otherwise stops at the archives. \
             If Prosody has these accounts, move its archives away first, or it gets each message twice.",
            path.display()
        )
    };
    drop(progress);
    block_on(archives.storage.close())?;
    match describe(&export.report) {
        text if is_output => eprint!("{text}"),
        text => output::print(&export.report, || {
            say!("{text}{next}\nIt has password keys and messages, so keep it private.")
        }),
    }
    Ok(())
}

/// Fills a private directory. A new one gets its name when it is complete. An existing one
/// may be a mount point.
fn write_directory(
    path: &Path,
    write: impl FnOnce(&Path) -> Result<(), Failure>,
) -> Result<(), Failure> {
    if path.is_dir() {
        return write(path)
            .map_err(|error| to_failure(format!("{error}. {} is incomplete", path.display())));
    }
    let failed = |error: io::Error| uncreatable(path, parent(path), &error);
    let mut builder = tempfile::Builder::new();
    builder
        .prefix("muster-")
        .suffix(".partial")
        .permissions(Permissions::from_mode(0o700));
    let temporary = builder.tempdir_in(parent(path)).map_err(failed)?;
    write(temporary.path())?;
    fs::rename(temporary.path(), path).map_err(failed)
}

fn describe(report: &Report) -> String {
    let samples = [
        (
            &report.disabled,
            "Passwords of disabled accounts and of suspended domains",
        ),
        (
            &report.without_keys,
            "Passwords that another system checks, or that are not set",
        ),
        (
            &report.without_sha1,
            "Keys for SHA-1, which Prosody's import needs, of accounts that have only others",
        ),
        (
            &report.skipped,
            "Accounts whose address is too long for the name of a file",
        ),
    ];
    let lines = samples
        .into_iter()
        .filter(|(sample, _)| sample.count > 0)
        .map(|(sample, what)| {
            let more = if sample.count > sample.names.len() as u64 {
                ", …"
            } else {
                ""
            };
            format!(
                "left out  {what} ({}): {}{more}\n",
                sample.count,
                sample.names.join(", ")
            )
        });
    format!(
        "accounts  {}\nleft out  {LEFT_OUT}\n{}",
        report.accounts,
        lines.collect::<String>()
    )
}
