//! The built-in receiver of a journal. It keeps each batch as one file, in a
//! directory or in a bucket.

use std::io::{self, Write};
use std::path::PathBuf;
use std::time::Duration;

use muster_actors::now;
use muster_config::{Config, Store};
use muster_proto::upload::{Bucket, FileLocation, day};
use muster_proto::uri::encode;

use super::listing::OBJECTS;
use super::{BucketClient, FileDirectory};

/// The directory of all journals, below that of uploads.
pub(super) const DIRECTORY: &str = "journal";
/// The timeout of a write or a read.
const TIME_MAX: Duration = Duration::from_secs(15);
/// The size of an answer of the bucket, in bytes.
const ANSWER_BYTES_MAX: u64 = 4_000_000;

/// The kept records of one journal.
#[derive(Clone)]
pub struct JournalFiles {
    name: String,
    directory: PathBuf,
    is_in_bucket: bool,
    /// The directory of uploads, if the nodes mark it.
    uploads: Option<FileDirectory>,
    /// Its threads also write to the directory.
    client: BucketClient,
}

impl JournalFiles {
    /// The place that a URL names: `files:`, or `s3:` and the URL of a bucket. `None`: the
    /// URL has another form.
    pub fn new(config: &Config, name: &str, url: &str) -> Option<Self> {
        let uploads = config
            .options
            .upload
            .as_ref()
            .and_then(|upload| upload.bucket.as_ref());
        let access_key = uploads.map(|it| it.access_key.clone()).unwrap_or_default();
        let bucket = Bucket {
            url: url.trim_start_matches("s3:").parse().ok()?,
            region: config.upload.region.clone(),
            access_key,
        };
        (url == "files:" || url.starts_with("s3:")).then(|| Self {
            name: name.to_owned(),
            directory: config.upload.directory.join(DIRECTORY).join(name),
            client: BucketClient::new(config, bucket, TIME_MAX),
            is_in_bucket: url != "files:",
            uploads: (config.upload.store == Store::Directory)
                .then(|| FileDirectory::at(&config.upload.directory)),
        })
    }

    /// Keeps a batch of records.
    ///
    /// # Errors
    /// The batch is no JSON, or the directory or the bucket has failed.
    pub async fn keep(&self, batch: Vec<u8>) -> io::Result<()> {
        let files = self.clone();
        let write = move || files.write(&batch);
        self.client.http.spawn_blocking(write).await
    }

    /// The content gives the name of a file, so no write replaces other records.
    fn write(&self, json: &[u8]) -> io::Result<()> {
        serde_json::from_slice::<serde::de::IgnoredAny>(json)?;
        let id = data_encoding::HEXLOWER.encode(&openssl::sha::sha256(json)[..12]);
        let location = FileLocation::new(&day(now()).to_string(), &id, "records.json")
            .expect("an id has 24 characters");
        if self.is_in_bucket {
            let path = format!("{}/{}", self.name, location.path());
            return self.client.write(&path, json);
        }
        if self.uploads.as_ref().is_some_and(|it| !it.is_marked()) {
            return Err(io::Error::other(
                "upload.directory is not mounted, or is another directory",
            ));
        }
        let (partial, mut file) = FileDirectory::open(&self.directory)
            .map_err(|it| io::Error::other(it.to_string()))?
            .begin(&location)?;
        file.write_all(json)?;
        partial.publish(&file)
    }

    /// Visits the name and the content of each file.
    ///
    /// # Errors
    /// The directory or the bucket cannot be read, or `visit` has failed.
    pub fn for_each(&self, mut visit: impl FnMut(&str, &[u8]) -> io::Result<()>) -> io::Result<()> {
        if !self.is_in_bucket {
            let directory = FileDirectory::at(&self.directory);
            return directory
                .for_each(
                    |it| visit(&it.file(), &std::fs::read(directory.path_of(it))?),
                    |error| error,
                )
                .map(drop);
        }

        let prefix = format!("{}/", self.name);
        OBJECTS.for_each(&self.client, &prefix, |rest, _| {
            let key = format!("{prefix}{rest}");
            let path = Vec::from_iter(key.split('/').map(encode)).join("/");
            let content = self.client.read(&path, &[], ANSWER_BYTES_MAX)?;
            visit(&key, content.as_bytes())
        })
    }
}
