//! The uploaded files of the restored accounts and domains.

use std::collections::BTreeSet;

use muster_proto::accounts::files::{DISCARDED_FILES, UPLOADS, excuse, finish};
use muster_proto::store::{CLUSTER, FieldRange};
use muster_proto::upload::FileLocation;

use super::Restore;
use super::plan::Plan;
use super::saved::VerifiedBackup;
use crate::backup::files::{Download, FileStore};
use crate::backup::format::Item;
use crate::backup::{BackupError, refused};

/// The number of entries in one request to the store.
const PAGE_SIZE: usize = 256;

/// Runs work that can block for minutes, while this thread keeps its contact with the store.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, BackupError> + Send + 'static,
) -> Result<T, BackupError> {
    tokio::task::spawn_blocking(work).await.map_err(refused)?
}

impl Restore<'_> {
    /// The location of an upload slot, unless its file has expired. None expires during a legal hold.
    pub(super) fn unexpired(&self, path: &str) -> Option<FileLocation> {
        let options = &self.config.options;
        let upload = options.upload.as_deref()?;
        FileLocation::from_path(path)
            .filter(|it| options.holds_files() || !upload.is_expired(it.day(), self.date))
    }

    /// The paths of the unexpired uploads of these accounts and domains.
    pub(super) fn uploads<'a>(
        &self,
        owners: impl Iterator<Item = &'a str>,
    ) -> Result<BTreeSet<String>, BackupError> {
        let mut paths = BTreeSet::new();

        for owner in owners {
            let saved = self.saved.all(owner, UPLOADS.table)?.into_iter();
            let texts = saved.filter_map(|row| String::from_utf8(row.value).ok());
            paths.extend(texts.filter(|path| self.unexpired(path).is_some()));
        }
        Ok(paths)
    }

    /// Takes these files from the queues of deletions. The removal of an account
    /// has put them there.
    pub(super) async fn keep_files(
        &self,
        paths: &BTreeSet<String>,
        domains: BTreeSet<&str>,
    ) -> Result<(), BackupError> {
        if self.is_dry_run || paths.is_empty() {
            return Ok(());
        }
        // The first domain takes over the queue of a removed one.
        let first = self
            .config
            .options
            .domains
            .first()
            .map(|first| first.name.clone());
        let is_kept = |entry: &&String| {
            entry
                .split_once(' ')
                .is_some_and(|(_, path)| paths.contains(path))
        };

        for domain in domains.into_iter().map(str::to_owned).chain(first) {
            let mut range = FieldRange {
                limit: PAGE_SIZE,
                ..FieldRange::default()
            };
            loop {
                let entries = self
                    .target
                    .read(DISCARDED_FILES.names(&domain, range.clone()))
                    .await?;
                let Some(last) = entries.last() else { break };
                range.after.clone_from(last);
                self.write(
                    &domain,
                    entries
                        .iter()
                        .filter(is_kept)
                        .map(|it| DISCARDED_FILES.remove(&domain, it))
                        .collect(),
                )
                .await?;
            }
        }
        Ok(())
    }

    /// Restores the files of these slots, and records which of them later backups must find.
    pub(super) async fn restore_files(
        &self,
        paths: BTreeSet<String>,
        plan: &mut Plan,
    ) -> Result<(), BackupError> {
        let (saved, unsaved): (Vec<_>, Vec<_>) = paths
            .iter()
            .filter_map(|path| FileLocation::from_path(path))
            .partition(|it| self.saved.uploads.get(&it.path()) == Some(&true));
        if !unsaved.is_empty() {
            let (unsaved, listed) = (unsaved.len(), paths.len());
            plan.note(
                "uploads",
                format!(
                    "The backup has no file for {unsaved} of {listed}. Cancelled uploads count too."
                ),
            );
        }

        let records = Vec::from_iter(saved.iter().map(finish).chain(unsaved.iter().map(excuse)));
        self.copy_files(saved, plan).await?;
        for some in records.chunks(PAGE_SIZE) {
            self.write(CLUSTER, some.to_vec()).await?;
        }
        Ok(())
    }

    /// Copies those of these saved files that the store of files lacks.
    async fn copy_files(
        &self,
        locations: Vec<FileLocation>,
        plan: &mut Plan,
    ) -> Result<(), BackupError> {
        if locations.is_empty() {
            return Ok(());
        }
        let Some(files) = FileStore::of(self.config)? else {
            return Ok(());
        };
        let usable = if self.is_dry_run {
            muster_files::verify(self.config, &self.target.host).await
        } else {
            muster_files::claim(self.config, &self.target.host).await
        };
        usable.map_err(refused)?;

        if !self.is_dry_run {
            self.target.show_progress("copying files", 0, 0);
        }
        let backup = self.backup.clone();
        let is_dry_run = self.is_dry_run;
        plan.files = blocking(move || {
            let mut missing = BTreeSet::new();
            for location in locations {
                if !matches!(files.download(&location)?, Download::Found { .. }) {
                    missing.insert(location.path());
                }
            }
            if !is_dry_run && !missing.is_empty() {
                upload(&backup, &files, &missing)?;
            }
            Ok(missing.len() as u64)
        })
        .await?;
        Ok(())
    }
}

fn upload(
    backup: &VerifiedBackup,
    files: &FileStore,
    paths: &BTreeSet<String>,
) -> Result<(), BackupError> {
    backup.pass(|reader| {
        while let Some(item) = reader.next()? {
            if let Item::File { location, bytes } = item
                && paths.contains(&location.path())
            {
                files.upload(&location, bytes, reader.content())?;
            }
        }
        Ok(())
    })
}
