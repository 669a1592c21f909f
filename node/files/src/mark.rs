//! Ties the directory or the bucket to the cluster. Otherwise a missing mount or a changed setting
//! would hide all files without an error.
//!
//! The store has an id, and the directory has the same id in its *mark*, a file. A bucket cannot be
//! unmounted, so the store has its URL instead. A place that the store does not know yet is
//! accepted if it has the uploads that the store lists.

use std::io;
use std::path::PathBuf;

use muster_base::error::StartError;
use muster_base::setup::{self, SetupError};
use muster_config::Config;
use muster_proto::accounts::files::UPLOADS;
use muster_proto::accounts::stored::ACCOUNTS;
use muster_proto::store::{CLUSTER, FieldRange, Page, Store, StoreError, table};
use muster_proto::upload::{Bucket, FileLocation, Upload};
use serde::{Deserialize, Serialize};

use super::{BucketClient, FileDirectory, REQUEST_TIME_MAX, blocking};

table! {
    /// The place of the uploaded files. A restore can choose another one, so backups lack it.
    FILE_STORE: Document<Place> = "file-store", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip, backup: false
}

/// The name of the mark.
pub(super) const MARK: &str = "muster-id";
/// The search for uploads ends after this number of accounts, or of uploads.
const ACCOUNTS_MAX: usize = 1_024;
const SAMPLE_MAX: usize = 16;
/// Fewer slots may all be unused, so their missing files prove nothing.
const PROOF_MIN: usize = 3;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Place {
    /// The content of its mark.
    Directory(String),
    /// Its URL.
    Bucket(String),
}

/// Why the directory or the bucket must not be used.
#[derive(Debug, thiserror::Error)]
pub enum FileStoreError {
    /// The directory lacks the mark of this cluster.
    #[error(
        "upload.directory {path} does not have the uploaded files of this server. Mount their file system, \
         or move all files there, including {MARK}. To go on without the old files, write {id} into {path}/{MARK}",
        path = path.display()
    )]
    Directory {
        /// The configured path.
        path: PathBuf,
        /// The id that makes it acceptable.
        id: String,
    },
    /// The bucket lacks the files that the store lists.
    #[error(
        "upload.bucket_url {0} does not have the uploaded files of this server. Correct [upload], or copy the files \
         into that bucket. To go on without the old files, create an empty object {MARK} in it"
    )]
    Bucket(String),
    /// The directory or the bucket has failed.
    #[error("the place of the uploaded files cannot be checked: {0}")]
    Io(#[from] io::Error),
    /// The key of the bucket cannot be read.
    #[error(transparent)]
    Setup(#[from] SetupError),
    /// The store has failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl From<FileStoreError> for StartError {
    fn from(error: FileStoreError) -> Self {
        match error {
            FileStoreError::Bucket(_) => Self::Bucket(error.into()),
            _ => Self::Resource(error.into()),
        }
    }
}

impl FileStoreError {
    /// Whether a node must not start with this error. A missing mount can appear later.
    pub fn prevents_start(&self, config: &Config) -> bool {
        config.upload.store == muster_config::Store::S3 && !matches!(self, Self::Store(_))
    }
}

/// Checks that the configured directory or bucket belongs to this store. Writes nothing.
///
/// # Errors
/// It does not, or it cannot be examined.
pub async fn verify(config: &Config, store: &(impl Store + ?Sized)) -> Result<(), FileStoreError> {
    newly_accepted(config, store).await.map(drop)
}

/// As [`verify`], and records a new directory or bucket. Call it before writing a file.
///
/// # Errors
/// As [`verify`], or the mark cannot be written.
pub async fn claim(config: &Config, store: &(impl Store + ?Sized)) -> Result<(), FileStoreError> {
    let Some(Change { old, mut new }) = newly_accepted(config, store).await? else {
        return Ok(());
    };

    // The mark comes first: after a crash in between, the next node takes the id from it.
    if let Place::Directory(id) = new {
        let directory = FileDirectory::at(&config.upload.directory);
        new = Place::Directory(blocking(move || directory.mark(&id)).await?);
    }
    let replace =
        |stored: Option<&Place>| Ok::<_, StoreError>((stored == old.as_ref()).then(|| new.clone()));
    FILE_STORE.update(store, CLUSTER, replace).await?;

    // A node with another directory may have been faster.
    verify(config, store).await
}

struct Change {
    old: Option<Place>,
    new: Place,
}

/// The change of the store's record that the configuration needs.
async fn newly_accepted(
    config: &Config,
    store: &(impl Store + ?Sized),
) -> Result<Option<Change>, FileStoreError> {
    let Some(upload) = config.options.upload.as_deref() else {
        return Ok(None);
    };
    let old = FILE_STORE.get(CLUSTER).read(store).await?;

    let new = match &upload.bucket {
        Some(bucket) => accept_bucket(config, store, (upload, bucket), old.as_ref()).await?,
        None => accept_directory(config, store, upload, old.as_ref()).await?,
    };
    Ok((old.as_ref() != Some(&new)).then_some(Change { old, new }))
}

async fn accept_directory(
    config: &Config,
    store: &(impl Store + ?Sized),
    upload: &Upload,
    old: Option<&Place>,
) -> Result<Place, FileStoreError> {
    let path = &config.upload.directory;
    let refusal = |id: &str| FileStoreError::Directory {
        path: path.clone(),
        id: id.to_owned(),
    };
    let directory = FileDirectory::at(path);
    let reader = directory.clone();

    match (old, blocking(move || reader.read_mark()).await?) {
        (Some(Place::Directory(id)), mark) if mark.as_ref() != Some(id) => Err(refusal(id)),
        (_, Some(id)) => Ok(Place::Directory(id)),
        (_, None) => {
            let id = format!("{:032x}", rand::random::<u128>());
            let sample = sample(config, store, upload).await?;
            let is_first = old.is_none();
            let has_files = blocking(move || {
                Ok(sample.is_empty()
                    || sample.iter().any(|it| directory.path_of(it).exists())
                    || is_first && sample.len() < PROOF_MIN && directory.was_used())
            });
            if has_files.await? {
                Ok(Place::Directory(id))
            } else {
                Err(refusal(&id))
            }
        }
    }
}

async fn accept_bucket(
    config: &Config,
    store: &(impl Store + ?Sized),
    (upload, bucket): (&Upload, &Bucket),
    old: Option<&Place>,
) -> Result<Place, FileStoreError> {
    let url = bucket.url.as_str().trim_end_matches('/').to_owned();
    let new = Place::Bucket(url.clone());
    if old.is_none_or(|old| *old == new) {
        return Ok(new);
    }

    let sample = sample(config, store, upload).await?;
    let bucket = setup::bucket(config)?.unwrap_or_else(|| bucket.clone());
    let client = BucketClient::new(config, bucket, REQUEST_TIME_MAX);
    let has_files = blocking(move || {
        let paths = sample.iter().map(FileLocation::path);
        for path in paths.chain([MARK.to_owned()]) {
            if sample.is_empty() || client.has(&path)? {
                return Ok(true);
            }
        }
        Ok(false)
    });
    has_files
        .await?
        .then_some(new)
        .ok_or(FileStoreError::Bucket(url))
}

/// Some unexpired upload slots that the store lists.
async fn sample(
    config: &Config,
    store: &(impl Store + ?Sized),
    upload: &Upload,
) -> Result<Vec<FileLocation>, StoreError> {
    let mut sample = Vec::new();
    let mut accounts_left = ACCOUNTS_MAX;
    let newest = || Page {
        limit: SAMPLE_MAX / 2,
        newest: true,
        ..Page::default()
    };

    for domain in config.options.domains.iter() {
        let range = FieldRange {
            limit: accounts_left,
            ..FieldRange::default()
        };
        let accounts = ACCOUNTS.names(&domain.name, range).read(store).await?;
        accounts_left = accounts_left.saturating_sub(accounts.len().max(1));

        for owner in accounts.iter().chain([&domain.name]) {
            let slots = UPLOADS.page(owner, newest()).read(store).await?;
            let slots = slots
                .iter()
                .filter_map(|(_, it)| FileLocation::from_path(it));
            sample.extend(slots.filter(|it| !upload.is_expired(it.day(), muster_actors::now())));
            if sample.len() >= SAMPLE_MAX {
                return Ok(sample);
            }
        }
        if accounts_left == 0 {
            break;
        }
    }
    Ok(sample)
}
