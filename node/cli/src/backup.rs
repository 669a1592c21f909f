//! `muster backup` and `muster restore`: their files, and what they tell the operator.

use std::fmt::Write as _;
use std::fs::File;
use std::io::{self, IsTerminal, Read, Seek, Write};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

use clap::Args;
use data_encoding::HEXLOWER;
use indicatif::{HumanBytes, ProgressBar, ProgressFinish, ProgressStyle};
use jid::BareJid;
use muster_actors::storage::{self, Kind};
use muster_proto::accounts::stored::CREDENTIALS;
use muster_proto::archive::{ARCHIVE, HISTORY};
use muster_proto::domains::DOMAINS;
use muster_proto::room::ROOM;
use muster_proto::site::table::SITES;

use super::import::parse_address;
use super::owner::{as_owner, drop_privileges};
use super::paced_output::paced;
use super::{ConfigFile, Failure, block_on, output, restore_selection, to_failure};
use muster_admin::backup::selective::{Selection, VerifiedBackup};
use muster_admin::backup::{self, Choices, MAGIC, SecretOutcome, Summary};
use muster_config::Config;

/// The options of `muster backup`.
#[derive(Args)]
pub(super) struct Backup {
    /// The new file, which may replace an earlier backup. A directory gets a file with the date in
    /// its name; - writes to standard output
    #[arg(value_name = "FILE")]
    path: PathBuf,
    /// After a backup to a directory, remove the oldest backups there, so that this number remains
    #[arg(long, value_name = "NUMBER")]
    keep: Option<NonZeroUsize>,
    /// Leave uploaded files out
    #[arg(long)]
    no_files: bool,
    #[command(flatten)]
    file: ConfigFile,
}

/// The options of `muster restore`.
#[derive(Args)]
// `start` would ignore an option before it, such as `--dry-run`.
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct Restore {
    /// The backup, or a directory for its newest backup; - reads standard input
    #[arg(value_name = "FILE")]
    path: PathBuf,
    /// Restore only this account, room or domain, while the nodes keep running. Can be repeated
    #[arg(long, value_name = "ADDRESS", value_parser = parse_address, conflicts_with_all = ["print_secret", "keep_secret"])]
    only: Vec<BareJid>,
    /// Write nothing. Check the file and list its content, which needs no configuration;
    /// with --only, show what would return
    #[arg(long, visible_alias = "dry-run")]
    verify: bool,
    /// Only print the secret of the backup, for a node that cannot write its own secret file
    #[arg(long, conflicts_with = "verify")]
    print_secret: bool,
    /// Do not install the secret of the backup; users then log in with their passwords again
    #[arg(long)]
    keep_secret: bool,
    /// Leave uploaded files out
    #[arg(long)]
    no_files: bool,
    #[command(flatten)]
    file: ConfigFile,
}

/// The name of a backup in a directory. Each `0` stands for a digit of the time in UTC.
const DATED_NAME: &str = "muster-0000-00-00T000000Z.backup";

/// The files in a directory that have such a name, the oldest first.
fn dated_backups(directory: &Path) -> Result<Vec<PathBuf>, Failure> {
    let entries = directory
        .read_dir()
        .and_then(Iterator::collect::<io::Result<Vec<_>>>);
    let mut entries = entries
        .map_err(|error| to_failure(format!("{} cannot be read: {error}", directory.display())))?;
    entries.retain(|it| {
        it.file_name()
            .to_string_lossy()
            .replace(|c: char| c.is_ascii_digit(), "0")
            == DATED_NAME
    });
    entries.sort_by_key(std::fs::DirEntry::file_name);
    Ok(entries.iter().map(std::fs::DirEntry::path).collect())
}

impl Backup {
    /// The new file, and the earlier backups in its directory.
    fn destination(&self) -> Result<(PathBuf, Vec<PathBuf>), Failure> {
        if !self.path.is_dir() {
            return match self.keep {
                Some(_) => Err(to_failure(
                    "--keep needs an existing directory in place of the file",
                )),
                None => Ok((self.path.clone(), Vec::new())),
            };
        }
        let time = muster_proto::datetime::stamp(muster_actors::now()).replace(':', "");
        let path = self.path.join(format!("muster-{time:.17}Z.backup"));
        let earlier = dated_backups(&self.path)?
            .into_iter()
            .filter(|old| *old != path)
            .collect();
        Ok((path, earlier))
    }

    /// Removes those of the earlier backups that exceed `--keep`.
    fn remove_surplus(&self, earlier: &[PathBuf]) -> Result<(), Failure> {
        for old in earlier
            .iter()
            .rev()
            .skip(self.keep.map_or(usize::MAX, |keep| keep.get() - 1))
        {
            std::fs::remove_file(old).map_err(|error| {
                to_failure(format!(
                    "the new backup is complete, but {} cannot be removed: {error}",
                    old.display()
                ))
            })?;
        }
        Ok(())
    }
}

pub(super) fn backup(options: &Backup) -> Result<(), Failure> {
    let config = options.file.load()?;
    require_store(&config)?;
    let is_piped = options.path == Path::new("-");
    if is_piped && io::stdout().is_terminal() {
        return Err(to_failure(
            "a backup is binary. Redirect the output, or name a file",
        ));
    }

    // From here on, each failure must reach the history, from which the nodes report it.
    let mut path = options.path.clone();
    let written = options.destination().and_then(|(new, earlier)| {
        path = new;
        let summary = write_backup(&config, options, &path, earlier.last().unwrap_or(&path))?;
        options.remove_surplus(&earlier).map(|()| summary)
    });
    let file = std::path::absolute(&path)
        .ok()
        .filter(|_| !is_piped)
        .unwrap_or_else(|| path.clone());
    let file = file.display().to_string();
    let outcome = written.as_ref().map_err(ToString::to_string);
    let recorded = as_owner(&config, || {
        block_on(backup::history::record(&config, file, outcome))?.map_err(to_failure)
    });
    if let Err(error) = recorded {
        eprintln!(
            "warning: Health, the dashboard and the audit log will not know of this run: {error}"
        );
    }

    let summary = written?;
    if is_piped {
        eprint!("{}", describe(&summary, false));
        return Ok(());
    }
    print_json(&summary);
    say!(
        "{}{} is complete. It has password keys and messages, so keep it private.",
        describe(&summary, false),
        path.display()
    );
    Ok(())
}

/// Writes a backup to `path`. `previous` is the file that a restore would take until then.
fn write_backup(
    config: &Config,
    options: &Backup,
    path: &Path,
    previous: &Path,
) -> Result<Summary, Failure> {
    let create = |output: &mut (dyn Write + Send)| {
        as_owner(config, || {
            // The copy of a bucket needs the limits of uploads, and the components.
            let has_bucket = config.upload.store == muster_config::Store::S3;
            let config = if has_bucket {
                super::settings::with_stored(config)
            } else {
                config.clone()
            };
            let output = progress("written", None).wrap_write(paced(output, &config));
            let created = block_on(backup::create(&config, !options.no_files, output))?;
            created.map_err(|error| to_failure(format!("the backup has failed: {error}")))
        })
    };
    if path == Path::new("-") {
        return create(&mut io::stdout());
    }
    let is_backup = || {
        let mut start = Vec::new();
        let read =
            File::open(path).and_then(|file| file.take(MAGIC.len() as u64).read_to_end(&mut start));
        read.is_ok() && MAGIC.starts_with(&start)
    };
    if path
        .symlink_metadata()
        .is_ok_and(|found| !found.is_file() || !is_backup())
    {
        return Err(to_failure(format!(
            "{} exists and is not a backup. Choose another name",
            path.display()
        )));
    }
    write_atomically(path, |file| {
        let summary = create(file)?;
        let has = |name: &str| summary.records.contains_key(name);
        // The store may have been emptied for a restore of this very file.
        if !has(CREDENTIALS.name)
            && !has(ROOM.name)
            && previous.metadata().is_ok_and(|old| old.len() > 0)
        {
            return Err(to_failure(format!(
                "the store has no accounts and no rooms, so {} was not replaced. Check [storage], or choose another name",
                previous.display()
            )));
        }
        Ok(summary)
    })
}

/// Refuses a file of SQLite that does not exist. Otherwise a wrong configuration would
/// give an empty result.
pub(super) fn require_store(config: &Config) -> Result<(), Failure> {
    let mut stores = [&config.storage]
        .into_iter()
        .chain(config.storage.archive.as_deref());
    match stores
        .find(|store| store.kind == Kind::Sqlite && matches!(store.path.try_exists(), Ok(false)))
    {
        Some(store) => Err(to_failure(format!(
            "{} does not exist. Is this the right configuration?",
            store.path.display()
        ))),
        None => Ok(()),
    }
}

/// The directory of a file.
pub(super) fn parent(path: &Path) -> &Path {
    path.parent()
        .filter(|parent| !parent.as_os_str().is_empty())
        .unwrap_or(Path::new("."))
}

/// Writes a private file under a temporary name, and renames it when it is
/// complete and on the disk.
pub(super) fn write_atomically<T>(
    path: &Path,
    write: impl FnOnce(&mut File) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let failed =
        |error: io::Error| to_failure(format!("{} cannot be written: {error}", path.display()));
    let directory = parent(path);
    let temporary = tempfile::Builder::new()
        .prefix("muster-")
        .suffix(".partial")
        .tempfile_in(directory);
    let mut temporary = temporary.map_err(|error| failed(error.kind().into()))?;
    let written = write(temporary.as_file_mut())?;
    temporary.as_file().sync_all().map_err(failed)?;
    temporary
        .persist(path)
        .map_err(|error| failed(error.error))?;
    File::open(directory)
        .and_then(|directory| directory.sync_all())
        .map_err(failed)?;
    Ok(written)
}

pub(super) fn restore(options: &Restore) -> Result<(), Failure> {
    let path = if options.path.is_dir() {
        dated_backups(&options.path)?.pop()
    } else {
        Some(options.path.clone())
    };
    let path = path.ok_or_else(|| {
        to_failure(format!(
            "the directory {} has no backups. Name a file",
            options.path.display()
        ))
    })?;
    let name = path.display();
    let unreadable = |error: io::Error| to_failure(format!("{name} cannot be read: {error}"));
    let verify = |file: &File| {
        let bytes = file
            .metadata()
            .ok()
            .filter(|found| found.is_file())
            .map(|found| found.len());
        let summary = backup::verify(progress("verified", bytes).wrap_read(file));
        summary.map_err(|error| to_failure(format!("{name} is refused: {error}")))
    };
    let file = if path == Path::new("-") {
        std::os::fd::AsFd::as_fd(&io::stdin())
            .try_clone_to_owned()
            .map(File::from)
    } else {
        File::open(&path)
    };
    let mut file = file.map_err(unreadable)?;
    if options.verify && options.only.is_empty() {
        let summary = verify(&file)?;
        print_json(&summary);
        say!("{}{name} is intact.", describe(&summary, true));
        return Ok(());
    }
    if options.print_secret {
        let secret = verify(&file)?
            .secret
            .ok_or_else(|| to_failure(format!("{name} has no secret")))?;
        return io::stdout()
            .write_all(&[&secret.0[..], b"\n"].concat())
            .map_err(to_failure);
    }
    let config = options.file.load()?;
    drop_privileges(&config)?;
    if file.rewind().is_err() {
        // A pipe can be read only once.
        let mut copy = tempfile::tempfile_in(&config.node.data)
            .or_else(|_| tempfile::tempfile())
            .map_err(unreadable)?;
        io::copy(&mut file, &mut copy)
            .and_then(|_| copy.rewind())
            .map_err(unreadable)?;
        file = copy;
    }
    let summary = verify(&file)?;
    if !options.only.is_empty() {
        return restore_selection::run(
            &config,
            VerifiedBackup { file, summary },
            &options.selection(),
        );
    }
    restore_all(options, &config, file, &summary, &path)
}

impl Restore {
    fn selection(&self) -> Selection {
        let names = self.only.iter().cloned().collect();
        Selection {
            names,
            has_files: !self.no_files,
            is_dry_run: self.verify,
        }
    }
}

/// Fills an empty store from a verified backup. The position of `file` is its end.
fn restore_all(
    options: &Restore,
    config: &Config,
    mut file: File,
    summary: &Summary,
    path: &Path,
) -> Result<(), Failure> {
    let name = path.display();
    let unreadable = |error: io::Error| to_failure(format!("{name} cannot be read: {error}"));
    let bytes = file
        .stream_position()
        .and_then(|bytes| file.rewind().map(|()| bytes))
        .map_err(unreadable)?;
    let choices = Choices {
        files: !options.no_files,
        secret: !options.keep_secret,
    };
    let secret = block_on(async {
        std::fs::create_dir_all(&config.node.data).ok();
        let storage = storage::open(&config.storage).await.map_err(to_failure)?;
        let input = progress("restored", Some(bytes)).wrap_read(&file);
        let restored = backup::restore(config, &*storage, summary, choices, input).await;
        storage.close().await;
        restored.map_err(to_failure)
    })??;
    print_json(summary);
    say!("{}", describe(summary, false));
    for line in advice(config, summary, &secret, choices).iter() {
        say!("{line}");
    }
    if summary.records.contains_key(SITES.name) {
        say!(
            "{name} is restored. It is a backup of a site: run `muster site recover`, and then start the nodes."
        )
    } else {
        say!("{name} is restored. Start the nodes now.")
    }
    Ok(())
}

/// A progress bar on a terminal, and nothing elsewhere.
fn progress(verb: &'static str, bytes: Option<u64>) -> ProgressBar {
    let (bar, template) = match bytes {
        Some(bytes) => (
            ProgressBar::new(bytes),
            "{bytes} of {total_bytes} {msg} {wide_bar} {eta}",
        ),
        None => (ProgressBar::no_length(), "{bytes} {msg} in {elapsed}"),
    };
    let style =
        ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
    bar.with_style(style)
        .with_message(verb)
        .with_finish(ProgressFinish::AndClear)
}

fn print_json(
    Summary {
        header,
        records,
        files,
        file_bytes,
        secret,
        left_out,
        checksum,
        ..
    }: &Summary,
) {
    output::json(&serde_json::json!({
        "created": header.created, "version": header.program, "source": header.store, "domains": header.domains,
        "records": records, "files": files, "file_bytes": file_bytes, "has_secret": secret.is_some(),
        "left_out": left_out, "checksum": HEXLOWER.encode(checksum),
    }));
}

/// The content of a backup as lines. `is_detailed` adds a line for each collection.
fn describe(summary: &Summary, is_detailed: bool) -> String {
    let header = &summary.header;
    let mut text = String::new();
    let count = |name: &str| summary.records.get(name).copied().unwrap_or(0);
    let mut line =
        |label: &str, value: &dyn std::fmt::Display| _ = writeln!(text, "{label:<10}{value}");
    line(
        "created",
        &format!("{} by Muster {}", header.created, header.program),
    );
    line("source", &header.store);
    let added = match count(DOMAINS.name) {
        0 => String::new(),
        added => format!(", and {added} added at run time"),
    };
    line("domains", &format!("{}{added}", header.domains.join(", ")));
    line("accounts", &count(CREDENTIALS.name));
    line("rooms", &count(ROOM.name));
    line("messages", &(count(ARCHIVE.name) + count(HISTORY.name)));
    line("records", &summary.records.values().sum::<u64>());
    for (name, count) in summary.records.iter().filter(|_| is_detailed) {
        line("", &format!("{count:>10} {name}"));
    }
    line(
        "files",
        &format!("{} ({})", summary.files, HumanBytes(summary.file_bytes)),
    );
    line(
        "secret",
        &if summary.secret.is_some() {
            "included"
        } else {
            "none"
        },
    );
    for part in summary.left_out.iter() {
        line("left out", part);
    }
    line("checksum", &HEXLOWER.encode(&summary.checksum));
    text
}

/// The notes for the operator after a restore.
fn advice(
    config: &Config,
    summary: &Summary,
    secret: &SecretOutcome,
    choices: Choices,
) -> Vec<String> {
    let mut lines = Vec::new();
    match secret {
        SecretOutcome::Same => {}
        SecretOutcome::Written(path) => lines.push(format!(
            "{} now has the secret of the backup. `muster join` passes it on. Copy the file to nodes that already have their own.",
            path.display()
        )),
        SecretOutcome::Kept => lines.push(
            "warning: the secret was not restored. Users log in with their passwords again, ACME orders new certificates, and settings and hosted domains need their secrets again.".to_owned(),
        ),
    }
    if !choices.files && summary.files > 0 {
        lines.push(format!(
            "warning: {} uploaded files were not restored, because of --no-files.",
            summary.files
        ));
    }
    for domain in summary
        .header
        .domains
        .iter()
        .filter(|name| config.options.domain(name).is_none())
    {
        lines.push(format!(
            "warning: the data of {domain} is restored, but this configuration has no such [[domain]]."
        ));
    }
    if let (Some(old), Some(new)) = (&summary.header.upload_url, &config.options.upload)
        && *old != new.url
    {
        lines.push(format!(
            "warning: links in old messages begin with {old}, and upload.url is now {}.",
            new.url
        ));
    }
    lines
}
