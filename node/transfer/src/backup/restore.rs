//! Writes a verified backup to an empty store. A marker in the store keeps nodes out
//! until the last write.

use std::collections::VecDeque;
use std::io::Read;

use muster_accounts::old_orders::as_order;
use muster_actors::storage::restore_marker::{self, RestoreMarker};
use muster_actors::storage::{Batch, Pending, Position, Record, Storage};
use muster_config::Config;
use muster_files::FileDirectory;
use muster_fleet::sites;
use muster_proto::accounts::LOCK;
use muster_proto::accounts::files::{UPLOADS, excuse, finish};
use muster_proto::invitations::{
    INVITATIONS, ISSUED_INVITATIONS, RESERVATIONS, Reservation, Token,
};
use muster_proto::store::{Collection, Key, StoreError, Write, catalogue};
use muster_proto::upload::FileLocation;

use super::files::FileStore;
use super::format::{Item, Reader};
use super::secret::{self, Outcome, Replacement};
use super::{BackupError, Summary, is_of_processes, refused, target};

/// A batch ends at this number of writes, or at so many bytes.
const BATCH_WRITES_MAX: usize = 512;
const BATCH_BYTES_MAX: usize = 1 << 20;
/// The number of batches that wait for the store.
const PENDING_BATCHES_MAX: usize = 4;

/// The parts of a backup that the operator wants.
#[derive(Clone, Copy)]
pub struct Choices {
    /// Whether to restore the uploaded files.
    pub files: bool,
    /// Whether to restore the server secret.
    pub secret: bool,
    /// Whether a restored site replaces every other copy of that site.
    pub recovers_site: bool,
}

/// Restores the backup that [`super::verify`] has summarised. `input` has the same bytes again.
///
/// # Errors
/// The text says whether anything was written. If so, the same call completes the restore.
pub async fn restore(
    config: &Config,
    storage: &dyn Storage,
    summary: &Summary,
    choices: Choices,
    input: impl Read,
) -> Result<Outcome, BackupError> {
    let plan = Plan::new(config, storage, summary, choices).await;
    let plan = plan.map_err(|error| refused(format!("nothing was restored: {error}")))?;
    plan.run(storage, summary, input).await.map_err(|error| {
        refused(format!("the restore is incomplete: {error}. No node starts on this store until the same command has succeeded"))
    })
}

async fn stored_marker(storage: &dyn Storage) -> Result<Option<Vec<u8>>, StoreError> {
    LOCK.raw().get(restore_marker::OWNER).read(storage).await
}

/// Fails if another restore has changed the marker since it was `seen`. The marker
/// keeps its meaning.
async fn claim(storage: &dyn Storage, seen: Option<Vec<u8>>) -> Result<(), BackupError> {
    // Readers ignore the random bytes after the hashes.
    let mut value = RestoreMarker::read(seen.as_deref().unwrap_or_default()).to_bytes();
    value.extend(rand::random::<[u8; 16]>());
    let replace = |old: Option<&Vec<u8>>| {
        if old == seen.as_ref() {
            Ok(Some(value.clone()))
        } else {
            Err(refused(
                "another restore has begun to fill this store. Run only one",
            ))
        }
    };
    LOCK.raw()
        .update(storage, restore_marker::OWNER, replace)
        .await
        .map(drop)
}

/// The changes that a restore will make.
struct Plan {
    marker: RestoreMarker,
    removals: Vec<Write>,
    replacement: Option<Replacement>,
    /// The outcome without a replacement.
    outcome: Outcome,
    files: Option<FileStore>,
    recovers_site: bool,
}

impl Plan {
    /// Makes all checks.
    async fn new(
        config: &Config,
        storage: &dyn Storage,
        summary: &Summary,
        choices: Choices,
    ) -> Result<Self, BackupError> {
        let seen = stored_marker(storage).await?;
        let mut marker = seen.as_deref().map(RestoreMarker::read).unwrap_or_default();
        let is_first_attempt = marker.incomplete.is_none();
        let removals = match marker.incomplete.replace(summary.checksum) {
            None => target::replaceable_keys(config)
                .await?
                .into_iter()
                .map(Write::Remove)
                .collect(),
            Some(checksum) if checksum == summary.checksum => Vec::new(),
            Some(_) => {
                return Err(refused(
                    "the store is not empty: it has a part of another backup. Restore that file again, or empty the \
                     store as docs/backup.md describes",
                ));
            }
        };
        let is_same = summary.secret.as_ref().map(|it| &it.0) == secret::current(config)?.as_ref();
        let wanted = summary
            .secret
            .as_ref()
            .filter(|_| choices.secret && !is_same);
        let replacement = wanted
            .map(|secret| Replacement::prepare(config, secret))
            .transpose()?;
        // An interrupted restore may have replaced the secret already.
        let earlier = marker.replaced_secret.filter(|_| is_same);
        marker.replaced_secret = replacement.as_ref().map_or(earlier, |it| it.replaced);
        let files = match (choices.files && summary.files > 0, FileStore::of(config)?) {
            (false, _) => None,
            (true, None) => {
                let text = "the backup has uploaded files, and this configuration has uploads off. Set [upload], or add --no-files";
                return Err(refused(text));
            }
            (true, files) => files,
        };
        // After an interruption, the store lists files that are not restored yet.
        if files.is_some() && is_first_attempt {
            muster_files::verify(config, storage)
                .await
                .map_err(refused)?;
        }
        target::remove_members(config, storage).await?;
        if let Some(FileStore::Directory(_)) = files {
            FileDirectory::open(&config.upload.directory).map_err(refused)?;
        }
        claim(storage, seen).await?;
        let outcome = if is_same {
            Outcome::Same
        } else {
            Outcome::Kept
        };
        Ok(Self {
            marker,
            removals,
            replacement,
            outcome,
            files,
            recovers_site: choices.recovers_site,
        })
    }

    async fn run(
        self,
        storage: &dyn Storage,
        summary: &Summary,
        input: impl Read,
    ) -> Result<Outcome, BackupError> {
        storage
            .write(Batch::unfenced(
                [self.marker.write(), muster_tenant_state::choices::reset()]
                    .into_iter()
                    .chain(self.removals)
                    .collect(),
            ))
            .await?;
        muster_actors::invalidate_snapshots(storage).await?;
        let (mut reader, _) = Reader::open(input)?;
        let mut batches = Batches {
            storage,
            writes: vec![],
            bytes: 0,
            pending: VecDeque::new(),
            names: catalogue::all().map(|table| table.name).collect(),
        };
        while let Some(item) = reader.next()? {
            match (item, &self.files) {
                (Item::Record(record), files) if !is_of_processes(&record) => {
                    // Later backups expect only the files that this one has.
                    if files.is_some()
                        && record.collection == UPLOADS.name
                        && let Some(slot) =
                            FileLocation::from_path(&String::from_utf8_lossy(record.value))
                    {
                        batches.push(excuse(&slot)).await?;
                    }
                    batches.add(record).await?
                }
                (Item::File { location, bytes }, Some(files)) => {
                    files.upload(&location, bytes, reader.content())?;
                    batches.push(finish(&location)).await?
                }
                _ => {}
            }
        }
        if reader.finish()? != summary.checksum {
            return Err(BackupError::Damaged(
                "it has changed since it was verified".to_owned(),
            ));
        }
        batches.send(0).await?;
        let needs_recovery = sites::recover_restored(storage, self.recovers_site).await?;
        let outcome = self
            .replacement
            .map_or(Ok(self.outcome), Replacement::write)?;
        storage
            .write(Batch::unfenced(vec![
                RestoreMarker {
                    incomplete: None,
                    unrecovered_site: needs_recovery.then_some(summary.checksum),
                    ..self.marker
                }
                .write(),
            ]))
            .await?;
        Ok(outcome)
    }
}

/// Older backups have the tokens of invitations. Returns such a field with the digest in
/// place of the token.
fn with_digest(name: Collection, field: &str, value: &[u8]) -> Option<(String, Vec<u8>)> {
    // The digest does not depend on the owner. A longer text than the random digits names a
    // user, or is invalid.
    let digest = |id: &str| {
        Token::parse(id, "invalid")
            .filter(|token| token.owner.node().is_none())
            .map(|token| token.id)
    };
    match name {
        _ if name == INVITATIONS.name => Some((digest(field)?, value.to_vec())),
        _ if name == ISSUED_INVITATIONS.name => {
            let old = Token::from_path(field)?;
            Some((
                Token::stored(old.owner, digest(&old.id)?).path(),
                value.to_vec(),
            ))
        }
        _ if name == RESERVATIONS.name => {
            let old: Reservation = serde_json::from_slice(value).ok()?;
            Some((
                field.to_owned(),
                serde_json::to_vec(&Reservation {
                    id: digest(&old.id)?,
                    ..old
                })
                .ok()?,
            ))
        }
        _ => None,
    }
}

/// Collects records into batches, and limits those that wait for the store.
struct Batches<'a> {
    storage: &'a dyn Storage,
    writes: Vec<Write>,
    bytes: usize,
    pending: VecDeque<Pending<()>>,
    /// The names of collections. Those of newer versions are added, and stay in memory.
    names: Vec<Collection>,
}

impl Batches<'_> {
    async fn add(
        &mut self,
        Record {
            collection,
            owner,
            position,
            value,
        }: Record<'_>,
    ) -> Result<(), StoreError> {
        let name = self
            .names
            .iter()
            .copied()
            .find(|name| *name == collection)
            .unwrap_or_else(|| {
                let name: Collection = collection.to_owned().leak();
                self.names.push(name);
                name
            });
        let key = Key::new(name, owner);
        self.bytes += owner.len() + value.len();
        let write = match position {
            Position::Document => Write::Put(key, value.to_vec()),
            Position::Field(field) => as_order(name, field, value).unwrap_or_else(|| {
                let (field, value) = with_digest(name, field, value)
                    .unwrap_or_else(|| (field.to_owned(), value.to_vec()));
                Write::SetField(key, field, value)
            }),
            Position::Entry(id) => Write::Append(key, id, value.to_vec()),
        };
        self.push(write).await
    }

    async fn push(&mut self, write: Write) -> Result<(), StoreError> {
        self.writes.push(write);
        if self.writes.len() >= BATCH_WRITES_MAX || self.bytes >= BATCH_BYTES_MAX {
            self.send(PENDING_BATCHES_MAX).await?;
        }
        Ok(())
    }

    /// Sends the collected writes, and waits until at most so many batches are unconfirmed.
    async fn send(&mut self, pending_max: usize) -> Result<(), StoreError> {
        if !self.writes.is_empty() {
            self.pending.push_back(
                self.storage
                    .write(Batch::unfenced(std::mem::take(&mut self.writes))),
            );
            self.bytes = 0;
        }
        let excess = self.pending.len().saturating_sub(pending_max);
        for batch in self.pending.drain(..excess) {
            batch.await?;
        }
        Ok(())
    }
}
