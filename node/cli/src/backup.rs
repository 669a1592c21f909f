//! `muster backup` and `muster restore`: their files, and what they tell the operator.

use std::fmt::Write as _;
use std::fs::File;
use std::io::{self, IsTerminal, Read, Seek, Write};
use std::num::NonZeroUsize;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use clap::Args;
use data_encoding::HEXLOWER;
use indicatif::HumanBytes;
use jid::BareJid;
use muster_actors::storage::restore_marker::RestoreMarker;
use muster_actors::storage::{self, Kind};
use muster_config::Config;
use muster_proto::accounts::stored::CREDENTIALS;
use muster_proto::archive::{ARCHIVE, HISTORY};
use muster_proto::domains::DOMAINS;
use muster_proto::room::ROOM;
use muster_transfer::backup::selective::{Selection, VerifiedBackup};
use muster_transfer::backup::{self, Choices, DATED_NAME, Files, MAGIC, SecretOutcome, Summary};

use super::import::parse_address;
use super::owner::{as_owner, drop_privileges};
use super::paced_output::paced;
use super::progress::{CountedFile, Progress};
use super::results::BackupContent;
use super::user::record_change;
use super::{ConfigFile, Failure, block_on, output, restore_selection, to_failure};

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
    /// Succeed although uploaded files are gone. Later backups no longer expect these files
    #[arg(long, conflicts_with = "no_files")]
    accept_lost_files: bool,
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
    /// For the backup of a site, also do `muster site recover`, with the old addresses. Every other
    /// copy of the site stops
    #[arg(long, conflicts_with_all = ["only", "verify", "print_secret"])]
    recover_site: bool,
    /// Leave uploaded files out
    #[arg(long)]
    no_files: bool,
    #[command(flatten)]
    file: ConfigFile,
}

/// The name of the last incomplete backup in a directory. `--keep` does not count it.
const INCOMPLETE_NAME: &str = "muster.backup.incomplete";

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

/// The files that one run of `muster backup` writes or removes.
struct Destination {
    /// The new backup, or `-`.
    path: PathBuf,
    /// The place of a backup that lacks files. It replaces no complete one.
    incomplete: PathBuf,
    /// The other backups in the directory, the oldest first.
    earlier: Vec<PathBuf>,
}

impl Backup {
    fn is_piped(&self) -> bool {
        self.path == Path::new("-")
    }

    fn files(&self) -> Files {
        match (self.no_files, self.accept_lost_files) {
            (true, _) => Files::None,
            (false, true) => Files::Remaining,
            (false, false) => Files::All,
        }
    }

    fn destination(&self) -> Result<Destination, Failure> {
        if self.is_piped() || !self.path.is_dir() {
            return match self.keep {
                Some(_) => Err(to_failure(
                    "--keep needs an existing directory in place of the file",
                )),
                None => Ok(Destination {
                    path: self.path.clone(),
                    incomplete: self.path.with_added_extension("incomplete"),
                    earlier: Vec::new(),
                }),
            };
        }

        let time = muster_proto::datetime::stamp(muster_actors::now()).replace(':', "");
        let path = self.path.join(format!("muster-{time:.17}Z.backup"));
        let mut earlier = dated_backups(&self.path)?;
        earlier.retain(|old| *old != path);
        Ok(Destination {
            path,
            incomplete: self.path.join(INCOMPLETE_NAME),
            earlier,
        })
    }

    /// The path that the history and the audit log show.
    fn shown(&self, path: &Path) -> String {
        let absolute = std::path::absolute(path).ok().filter(|_| !self.is_piped());
        absolute.as_deref().unwrap_or(path).display().to_string()
    }

    /// Fails if a written backup lacks files. Otherwise removes the backups that it supersedes.
    fn conclude(&self, destination: &Destination, summary: &Summary) -> Result<(), Failure> {
        if let Some(reason) = &summary.shortfall {
            let rest = if self.is_piped() {
                "The output".to_owned()
            } else {
                destination.incomplete.display().to_string()
            };
            return Err(to_failure(format!(
                "the backup is incomplete: {reason}. {rest} has the accounts and messages"
            )));
        }

        let kept = self.keep.map_or(usize::MAX, |keep| keep.get() - 1);
        let mut newest_first = destination.earlier.iter().rev();
        let mut surplus = Vec::from_iter(newest_first.clone().skip(kept));
        let has_all_files = |old: &&PathBuf| File::open(old).is_ok_and(backup::has_all_files);
        if self.files() != Files::All
            && let Some(last) = newest_first.find(has_all_files)
            && surplus.contains(&last)
        {
            surplus.retain(|old| *old != last);
            eprintln!(
                "{} stays, because no newer backup has all uploaded files.",
                last.display()
            );
        }
        if !self.no_files && !self.is_piped() && is_backup(&destination.incomplete) {
            surplus.push(&destination.incomplete);
        }

        surplus.into_iter().try_for_each(|old| {
            std::fs::remove_file(old).map_err(|error| {
                to_failure(format!(
                    "the new backup is complete, but {} cannot be removed: {error}",
                    old.display()
                ))
            })
        })
    }
}

pub(super) fn backup(options: &Backup) -> Result<(), Failure> {
    let config = options.file.load()?;
    require_store(&config)?;
    if options.is_piped() && io::stdout().is_terminal() {
        return Err(to_failure(
            "a backup is binary. Redirect the output, or name a file",
        ));
    }

    // From here on, each failure must reach the history, from which the nodes report it.
    let destination = options.destination();
    let path = destination
        .as_ref()
        .map_or(&options.path, |it| &it.path)
        .clone();
    let file = options.shown(&path);
    let start = async || backup::history::record_start(&config, &file).await;
    record(&config, "the audit log", start);

    let mut summary = None;
    let outcome = destination.and_then(|destination| {
        let written = write_backup(&config, options, &destination)?;
        options.conclude(&destination, summary.insert(written))
    });

    let error = outcome.as_ref().err().map(ToString::to_string);
    let end = async || {
        backup::history::record_end(&config, &file, summary.as_ref(), error.as_deref()).await
    };
    record(&config, "Health and the dashboard", end);

    outcome?;
    let summary = summary.unwrap_or_default();
    if let Some(warning) = &summary.warning {
        eprintln!("warning: {warning}");
    }
    if options.is_piped() {
        eprint!("{}", describe(&summary, false));
        return Ok(());
    }
    print_json(&summary);
    let state = match summary.files_missing {
        0 => "is complete".to_owned(),
        missing => format!("is written, without {missing} uploaded files"),
    };
    say!(
        "{}{} {state}. It has password keys and messages, so keep it private.",
        describe(&summary, false),
        path.display()
    );
    Ok(())
}

/// Records a run for these readers. A store that takes no writes must not prevent its own backup.
fn record(
    config: &Config,
    readers: &str,
    write: impl AsyncFnOnce() -> Result<(), backup::history::HistoryError> + Send,
) {
    if let Err(error) = as_owner(config, || block_on(write())?.map_err(to_failure)) {
        eprintln!("warning: {readers} will not know of this run: {error}");
    }
}

/// Whether this is a regular file that is empty or begins like a backup.
fn is_backup(path: &Path) -> bool {
    let mut start = Vec::new();
    let read = |file: File| file.take(MAGIC.len() as u64).read_to_end(&mut start);

    path.symlink_metadata().is_ok_and(|found| found.is_file())
        && File::open(path).and_then(read).is_ok()
        && MAGIC.starts_with(&start)
}

/// Writes a backup, and waits until it is on the disk.
fn write_backup(
    config: &Config,
    options: &Backup,
    destination: &Destination,
) -> Result<Summary, Failure> {
    let create = |output: &mut File| {
        as_owner(config, || {
            // The backup needs the limits of uploads, the legal holds and the journals.
            let config = super::settings::with_stored(config);
            let _progress = Progress::start("writing");
            let output = CountedFile::new(paced(output, &config), "writing", 0);
            let created = block_on(backup::create(&config, options.files(), output))?;
            created.map_err(|error| to_failure(format!("the backup has failed: {error}")))
        })
    };

    if options.is_piped() {
        let failed =
            |error: io::Error| to_failure(format!("the output cannot be written: {error}"));
        let mut output = File::from(io::stdout().as_fd().try_clone_to_owned().map_err(failed)?);
        let summary = create(&mut output)?;
        // A file system can report a full disk as late as this.
        if output.metadata().is_ok_and(|it| it.is_file()) {
            output.sync_all().map_err(failed)?;
        }
        return Ok(summary);
    }

    let Destination {
        path,
        incomplete,
        earlier,
    } = destination;
    for path in [path, incomplete] {
        if path.symlink_metadata().is_ok() && !is_backup(path) {
            return Err(to_failure(format!(
                "{} exists and is not a backup. Choose another name",
                path.display()
            )));
        }
    }

    let mut file = PartialFile::beside(path)?;
    let summary = create(file.0.as_file_mut())?;

    // The store may have been emptied for a restore of this very file.
    let previous = earlier.last().unwrap_or(path);
    let has = |name: &str| summary.records.contains_key(name);
    if !has(CREDENTIALS.name)
        && !has(ROOM.name)
        && previous.metadata().is_ok_and(|old| old.len() > 0)
    {
        return Err(to_failure(format!(
            "the store has no accounts and no rooms, so {} was not replaced. Check [storage], or choose another name",
            previous.display()
        )));
    }
    file.publish(if summary.shortfall.is_some() {
        incomplete
    } else {
        path
    })?;
    Ok(summary)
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

/// A private file under a temporary name. Dropping it deletes the file.
struct PartialFile(tempfile::NamedTempFile);

impl PartialFile {
    fn beside(path: &Path) -> Result<Self, Failure> {
        let is_folder = path.to_string_lossy().ends_with('/') && !path.exists();
        let folder = if is_folder { path } else { parent(path) };
        let file = tempfile::Builder::new()
            .prefix("muster-")
            .suffix(".partial")
            .tempfile_in(folder);
        file.map(Self)
            .map_err(|error| uncreatable(path, folder, &error))
    }

    /// Renames the file when its content is on the disk, and waits until its name is, too.
    fn publish(self, path: &Path) -> Result<(), Failure> {
        let publish = || {
            self.0.as_file().sync_all()?;
            self.0.persist(path)?;
            File::open(parent(path))?.sync_all()
        };
        publish().map_err(|error| unwritable(path, &error))
    }
}

/// The error for a temporary name in the folder of `path`. The user does not know that name.
pub(super) fn uncreatable(path: &Path, folder: &Path, error: &io::Error) -> Failure {
    let cause = match error.kind() {
        io::ErrorKind::NotFound => format!(
            "the folder {} does not exist",
            folder.components().as_path().display()
        ),
        kind => kind.to_string(),
    };
    unwritable(path, &io::Error::other(cause))
}

fn unwritable(path: &Path, error: &io::Error) -> Failure {
    to_failure(format!("{} cannot be written: {error}", path.display()))
}

/// Writes a private file under a temporary name, and renames it when it is
/// complete and on the disk.
pub(super) fn write_atomically<T>(
    path: &Path,
    write: impl FnOnce(&mut File) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let mut file = PartialFile::beside(path)?;
    let written = write(file.0.as_file_mut())?;
    file.publish(path).map(|()| written)
}

pub(super) fn restore(options: &Restore) -> Result<(), Failure> {
    let path = if options.path.is_dir() {
        let incomplete = options.path.join(INCOMPLETE_NAME);
        if incomplete.exists() {
            eprintln!(
                "warning: {} may have newer data, but lacks uploaded files. To use it, name that file",
                incomplete.display()
            );
        }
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
            .map_or(0, |found| found.len());
        let _progress = Progress::start("verifying");
        let summary = backup::verify(CountedFile::new(file, "verifying", bytes));
        summary.map_err(|error| to_failure(format!("{name} is refused: {error}")))
    };
    let file = if path == Path::new("-") {
        io::stdin().as_fd().try_clone_to_owned().map(File::from)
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
        let _progress = Progress::start("receiving");
        io::copy(&mut CountedFile::new(&file, "receiving", 0), &mut copy)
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
        recovers_site: options.recover_site,
    };
    let (secret, marker) = block_on(async {
        std::fs::create_dir_all(&config.node.data).ok();
        let storage = storage::open(&config.storage).await.map_err(to_failure)?;
        let restored = async {
            let subject = format!("{name}, created {}", summary.header.created);
            record_change(config, &*storage, "restore", &subject).await?;
            let _progress = Progress::start("restoring");
            let input = CountedFile::new(&file, "restoring", bytes);
            let secret = backup::restore(config, &*storage, summary, choices, input).await;
            let secret = secret.map_err(to_failure)?;
            let marker = RestoreMarker::load(&*storage).await.map_err(to_failure)?;
            Ok::<_, Failure>((secret, marker))
        };
        let restored = restored.await;
        storage.close().await;
        restored
    })??;
    print_json(summary);
    say!("{}", describe(summary, false));
    for line in advice(config, summary, &secret, choices).iter() {
        say!("{line}");
    }
    if marker.unrecovered_site.is_some() {
        say!(
            "{name} is restored. It is a backup of a site: run `muster site recover`, and then start the nodes."
        )
    } else {
        say!("{name} is restored. Start the nodes now.")
    }
    Ok(())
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
    output::json(&BackupContent {
        created: &header.created,
        version: &header.program,
        source: &header.store,
        domains: &header.domains,
        records,
        files: *files,
        file_bytes: *file_bytes,
        has_secret: secret.is_some(),
        left_out,
        checksum: HEXLOWER.encode(checksum),
    });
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
