//! Writes a backup: the secret, the records of the store, and then the uploaded files.
//!
//! Files come last, so each link in a saved message leads to a saved file, unless the file was
//! deleted meanwhile.

use std::fs::File;
use std::io::{self, BufWriter, Read, Seek, Write};
use std::ops::ControlFlow;

use muster_actors::storage::restore_marker::{self, RestoreMarker};
use muster_actors::storage::{self, Kind, Position, Record, StartError, Storage};
use muster_actors::without_entity_state;
use muster_config::Config;
use muster_files::FileDirectory;
use muster_proto::accounts::LOCK;
use muster_proto::accounts::files::{DISCARDED_FILES, UPLOADS, is_first_attempt};
use muster_proto::upload::FileLocation;
use muster_proto::{datetime, wire};

use super::files::{Download, FileStore};
use super::format::{Header, Item, Writer};
use super::upload_check::{UploadCheck, locations};
use super::{BackupError, Summary, is_of_processes, refused, secret};

const CONFIGURATION: &str = "The configuration file of each node and the files that it names, such as TLS keys. Save them separately.";
const JOURNALS: &str = "The records that journals have delivered to their directory, bucket or program. Save them separately.";
const PROCESSES: &str = "Sessions, temporary rooms, the list of nodes, join tokens, and the keys and certificates of links. New nodes have their own.";

/// The uploaded files that the operator wants in a backup.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Files {
    /// All of them. A backup that lacks one is incomplete.
    All,
    /// Those that can be found. Later backups no longer expect the others.
    Remaining,
    /// None of them.
    None,
}

/// A backup in progress.
struct Backup<W: Write> {
    writer: Writer<W>,
    summary: Summary,
}

/// Writes a backup of the configured server, whose nodes may be running.
///
/// If uploaded files are missing, the output has all other data: see [`Summary::shortfall`].
///
/// # Errors
/// The store or the output has failed, or a file has ended early. The output then has no checksum.
pub async fn create(
    config: &Config,
    wanted: Files,
    output: impl Write,
) -> Result<Summary, BackupError> {
    check_archives(config).await?;
    let secret = secret::current(config)?;
    let header = Header {
        created: datetime::stamp(muster_actors::now()),
        program: env!("CARGO_PKG_VERSION").to_owned(),
        // The version before reads all stored data of this one, so it can restore the
        // backup after a rollback.
        records: wire::VERSION - 1,
        store: consistency(&config.storage),
        domains: config
            .options
            .domains
            .configured()
            .map(|domain| domain.name.clone())
            .collect(),
        upload_url: config
            .options
            .upload
            .as_ref()
            .map(|upload| upload.url.clone()),
        may_lack_files: wanted != Files::All,
    };
    let writer = Writer::begin(output, &header)?;
    let mut backup = Backup {
        writer,
        summary: Summary {
            header,
            ..Summary::default()
        },
    };
    backup.add(&secret.as_deref().map_or(
        Item::LeftOut("The secret, because no node has created it yet."),
        Item::Secret,
    ))?;

    let index = backup.records(config).await?;
    match wanted {
        Files::None => backup.add(&Item::LeftOut("Uploaded files, because of --no-files."))?,
        Files::All | Files::Remaining => backup.uploads(config, wanted, index).await?,
    }

    if secret.is_some() && secret::current(config)? != secret {
        return Err(refused(
            "the server secret was rotated meanwhile. Run the command again",
        ));
    }
    if config
        .options
        .receivers
        .iter()
        .any(|it| it.journal_max.is_some())
    {
        backup.add(&Item::LeftOut(JOURNALS))?;
    }
    backup.add(&Item::LeftOut(CONFIGURATION))?;
    backup.add(&Item::LeftOut(PROCESSES))?;
    Ok(Summary {
        checksum: backup.writer.finish()?,
        ..backup.summary
    })
}

/// Refuses a configuration that hides the archives, because the backup would lack them.
async fn check_archives(config: &Config) -> Result<(), BackupError> {
    // The scan reports a store that cannot be used. It needs no right to write.
    let Ok(store) = storage::open(&config.storage).await else {
        return Ok(());
    };

    let checked = muster_tenant_state::choices::check_archives(config, &*store).await;
    store.close().await;
    checked.map_err(refused)
}

fn consistency(store: &storage::Config) -> String {
    let of = |store: &storage::Config| match store.kind {
        Kind::Sqlite => "one snapshot of SQLite",
        Kind::Postgres => "one snapshot of each PostgreSQL server",
        Kind::Redis | Kind::Memory => "Redis, key by key, without a snapshot",
    };
    match &store.archive {
        None => of(store).to_owned(),
        Some(archive) => format!("{}; then the archives from {}", of(store), of(archive)),
    }
}

/// The path in a record that names an uploaded file.
fn upload_path<'a>(config: &Config, record: &Record<'a>) -> Option<&'a str> {
    match record.position {
        Position::Entry(_) if record.collection == UPLOADS.name => {
            str::from_utf8(record.value).ok()
        }
        // A legal hold keeps the files of removed accounts.
        Position::Field(entry)
            if record.collection == DISCARDED_FILES.name
                && is_first_attempt(entry)
                && config.options.holds_files() =>
        {
            Some(entry.split_once(' ')?.1)
        }
        _ => None,
    }
}

impl<W: Write> Backup<W> {
    fn add(&mut self, item: &Item<'_>) -> io::Result<()> {
        self.summary.add(item);
        self.writer.item(item)
    }

    /// Adds all records. Returns a temporary file with the path of one upload slot in each line.
    async fn records(&mut self, config: &Config) -> Result<File, BackupError> {
        let index = tempfile::tempfile_in(&config.node.data).or_else(|_| tempfile::tempfile())?;
        let mut index = BufWriter::new(index);

        let mut add = |record: Record<'_>| {
            let is_marker = (record.collection, record.owner) == (LOCK.name, restore_marker::OWNER);
            if is_marker && RestoreMarker::read(record.value).incomplete.is_some() {
                return Err(refused(StartError::IncompleteRestore));
            }
            if let Some(path) = upload_path(config, &record) {
                writeln!(index, "{path}")?;
            }
            if is_of_processes(&record) {
                Ok(())
            } else {
                Ok(self.add(&Item::Record(without_entity_state(record)))?)
            }
        };
        let mut outcome = Ok(());
        let mut visit = |record: Record<'_>| {
            outcome = add(record);
            if outcome.is_ok() {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        };
        storage::scan(&config.storage, &mut visit).await?;
        outcome?;

        let mut index = index.into_inner().map_err(io::Error::from)?;
        index.rewind()?;
        Ok(index)
    }

    /// Adds the uploaded files, and finds out whether any are missing.
    async fn uploads(
        &mut self,
        config: &Config,
        wanted: Files,
        index: File,
    ) -> Result<(), BackupError> {
        if config.options.upload.is_none() {
            self.add(&Item::LeftOut(
                "Uploaded files, because this configuration has uploads off.",
            ))?;
            if index.metadata()?.len() == 0 {
                return Ok(());
            }
        }

        let store = storage::open(&config.storage).await.map_err(refused)?;
        let missing = self.copy_files(config, &*store, wanted, index).await;
        store.close().await;

        // The records are still worth saving if the files cannot be read.
        let reason = match missing {
            Ok(0) => return Ok(()),
            Ok(missing) => {
                self.summary.files_missing = missing;
                self.add(&Item::LeftOut(&format!(
                    "Uploads whose file was not found: {missing}."
                )))?;
                if wanted == Files::Remaining {
                    return Ok(());
                }
                format!(
                    "{missing} uploaded files were not found. Check [upload], and its mount or the rights of its key. \
                     If the files are lost, run the command once with --accept-lost-files"
                )
            }
            Err(BackupError::Files(reason)) => {
                self.add(&Item::LeftOut(
                    "Uploaded files, because they could not be read.",
                ))?;
                format!("{reason}. To save only the other data, add --no-files")
            }
            Err(error) => return Err(error),
        };
        self.summary.shortfall = Some(reason);
        Ok(())
    }

    /// Returns the number of lost files. After [`BackupError::Files`], the
    /// output can take further items.
    async fn copy_files(
        &mut self,
        config: &Config,
        store: &dyn Storage,
        wanted: Files,
        index: File,
    ) -> Result<u64, BackupError> {
        let verify = async || {
            let verified = muster_files::verify(config, store).await;
            verified.map_err(|error| BackupError::Files(error.to_string()))
        };
        verify().await?;

        let files = FileStore::of(config)?;
        let mut check = UploadCheck::new(config, store).await?;
        if let Some(FileStore::Directory(directory)) = &files {
            self.copy_directory(config, directory)?;
        }
        for location in locations(index) {
            let location = location?;
            match &files {
                Some(FileStore::Directory(directory)) => {
                    check.in_directory(directory, location).await?
                }
                // The key of a bucket need not have the right to list it.
                Some(bucket) => {
                    let download = bucket.download(&location)?;
                    let is_found = matches!(download, Download::Found { .. });
                    self.file(&location, download)?;
                    check.slot(location, || is_found).await?;
                }
                None => check.slot(location, || false).await?,
            }
        }

        // A mount can end during the copy.
        verify().await?;
        let lost = check.finish(wanted == Files::Remaining).await?;
        self.summary.warning = check.write_error.map(|error| {
            format!("later backups may not notice the loss of a file, because the store has failed: {error}")
        });
        Ok(lost)
    }

    /// Adds all files of the directory, also those that the store does not list.
    fn copy_directory(
        &mut self,
        config: &Config,
        directory: &FileDirectory,
    ) -> Result<(), BackupError> {
        let files = FileStore::Directory(directory.clone());
        let others = directory.for_each(
            |location| self.file(location, files.download(location)?),
            |error| BackupError::Files(format!("{}: {error}", config.upload.directory.display())),
        )?;

        if others > 0 {
            self.add(&Item::LeftOut(&format!(
                "Entries of upload.directory that are not uploads: {others}."
            )))?;
        }
        Ok(())
    }

    fn file(&mut self, location: &FileLocation, download: Download) -> Result<(), BackupError> {
        let Download::Found { content, bytes } = download else {
            return Ok(());
        };
        self.add(&Item::File {
            location: location.clone(),
            bytes,
        })?;
        let failed =
            |reason: String| refused(format!("{} was not copied: {reason}", location.path()));
        match io::copy(&mut content.take(bytes), self.writer.content()) {
            Ok(copied) if copied == bytes => Ok(()),
            Ok(_) => Err(failed("it ends too early".to_owned())),
            Err(error) => Err(failed(error.to_string())),
        }
    }
}
