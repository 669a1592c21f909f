//! Finds the uploads whose file is lost.
//!
//! The store also lists slots that were never used, so only a *finished* upload must have a file.
//! Nodes, imports and restores record the files that they write. But no node sees an upload into a
//! bucket, and version 0.1.0 has recorded nothing.
//!
//! So a backup judges the slots without a record. If too many of them are empty, their files count
//! as lost. Otherwise the backup records each slot, as finished or as excused.

use std::fs::File;
use std::io::{self, BufRead, BufReader};

use muster_actors::storage::{Batch, Storage};
use muster_config::Config;
use muster_files::FileDirectory;
use muster_proto::accounts::files::{excuse, finish, forget, is_excused, is_finished};
use muster_proto::archive::AcceptedDate;
use muster_proto::store::{StoreError, Write};
use muster_proto::upload::{FileLocation, day};

/// The number of writes in one request to the store.
const BATCH: usize = 512;
/// Each recorded file shows that the place works, and allows one more cancelled upload. This is the
/// limit of that allowance.
const RETRIES_MAX: usize = 3;

/// The locations in a file with one path in each line.
pub(super) fn locations(index: File) -> impl Iterator<Item = io::Result<FileLocation>> {
    let lines = BufReader::new(index).lines();
    lines.filter_map(|path| path.map(|it| FileLocation::from_path(&it)).transpose())
}

/// The comparison of the unexpired slots in the store with the files.
pub(super) struct UploadCheck<'a> {
    store: &'a dyn Storage,
    /// The files of earlier days may have expired.
    first_day: u64,
    /// Whether nodes see and record the uploads.
    is_directory: bool,
    /// The number of finished uploads with a file.
    intact: usize,
    /// The finished uploads without a file.
    lost: Vec<FileLocation>,
    /// The slots with a file, but without a record.
    filled: Vec<FileLocation>,
    /// The slots with neither a file nor a record.
    empty: Vec<FileLocation>,
    /// Why the slots were not recorded. A store that takes no writes, such as a full one, must not
    /// prevent its own backup.
    pub(super) write_error: Option<StoreError>,
}

impl<'a> UploadCheck<'a> {
    pub(super) async fn new(config: &Config, store: &'a dyn Storage) -> Result<Self, StoreError> {
        let options = &config.options;
        let date = AcceptedDate::for_command(store, options, muster_actors::now()).await?;
        let first_day = if options.holds_files() {
            0
        } else {
            day(date).saturating_sub(config.upload.days_max)
        };

        Ok(Self {
            store,
            first_day,
            is_directory: options
                .upload
                .as_ref()
                .is_some_and(|it| it.bucket.is_none()),
            intact: 0,
            lost: Vec::new(),
            filled: Vec::new(),
            empty: Vec::new(),
            write_error: None,
        })
    }

    /// Checks a slot whose file belongs in this directory.
    pub(super) async fn in_directory(
        &mut self,
        directory: &FileDirectory,
        location: FileLocation,
    ) -> Result<(), StoreError> {
        // A backup follows no symbolic link.
        let path = directory.path_of(&location);
        let exists = || path.symlink_metadata().is_ok_and(|it| it.is_file());
        self.slot(location, exists).await
    }

    /// Checks a slot. `exists` tells whether it has a file.
    pub(super) async fn slot(
        &mut self,
        location: FileLocation,
        exists: impl Fn() -> bool,
    ) -> Result<(), StoreError> {
        if location.day() < self.first_day {
            return Ok(());
        }

        // A look before the query allows for a deletion meanwhile, and one after it for an upload.
        let existed = exists();
        let is_finished = is_finished(self.store, &location).await?;
        match (is_finished, existed || exists()) {
            (true, true) => self.intact += 1,
            (true, false) => self.lost.push(location),
            (false, true) => self.filled.push(location),
            (false, false) if is_excused(self.store, &location).await? => {}
            (false, false) => self.empty.push(location),
        }
        Ok(())
    }

    /// Returns the number of lost files. With `accepts_loss`, later backups do not expect them.
    pub(super) async fn finish(&mut self, accepts_loss: bool) -> Result<u64, StoreError> {
        let are_lost = self.has_too_many_empty_slots();
        let count = self.lost.len() + if are_lost { self.empty.len() } else { 0 };
        let excuses = self.empty.iter().map(excuse);
        let records = self.filled.iter().map(finish).chain(excuses);

        if accepts_loss {
            let losses = self.lost.iter().flat_map(|it| [excuse(it), forget(it)]);
            self.write(records.chain(losses).collect()).await?;
        } else if !are_lost {
            self.write_error = self.write(records.collect()).await.err();
        }
        Ok(count as u64)
    }

    /// Whether cancelled uploads are unlikely to explain the empty slots.
    fn has_too_many_empty_slots(&self) -> bool {
        // Only a file without a record shows that a directory was used by version 0.1.0.
        let is_record_complete = self.is_directory && self.filled.is_empty();
        let cancelled_max = 1 + self.filled.len() + self.intact.min(RETRIES_MAX);
        !is_record_complete && self.empty.len() > cancelled_max
    }

    async fn write(&self, writes: Vec<Write>) -> Result<(), StoreError> {
        for some in writes.chunks(BATCH) {
            self.store.write(Batch::unfenced(some.to_vec())).await?;
        }
        Ok(())
    }
}
