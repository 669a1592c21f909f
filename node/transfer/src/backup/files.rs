//! Reads and writes whole uploaded files, in a directory or in a bucket.

use std::fs::File;
use std::io::{self, Read};
use std::time::Duration;

use muster_base::setup;
use muster_config::Config;
pub(super) use muster_files::Download;
use muster_files::{BucketClient, FileDirectory};
use muster_proto::upload::FileLocation;

use super::{BackupError, refused};

/// How long the transfer of one file may take.
const TRANSFER_TIME_MAX: Duration = Duration::from_secs(1_800);

/// The configured store of uploaded files.
pub enum FileStore {
    /// A directory of this machine.
    Directory(FileDirectory),
    /// The client of a bucket, and the size of the largest file that is read, in bytes.
    Bucket(Box<BucketClient>, u64),
}

impl FileStore {
    /// `None`: uploads are off.
    ///
    /// # Errors
    /// The secret key of the bucket cannot be read.
    pub fn of(config: &Config) -> Result<Option<Self>, BackupError> {
        let Some(upload) = &config.options.upload else {
            return Ok(None);
        };
        Ok(Some(match setup::bucket(config).map_err(refused)? {
            Some(bucket) => {
                // The index has no sizes, and an old or imported file can exceed the present
                // limit for one file.
                let bytes_max = upload.file_bytes_max.max(upload.account_bytes_max);
                Self::Bucket(
                    Box::new(BucketClient::new(config, bucket, TRANSFER_TIME_MAX)),
                    bytes_max,
                )
            }
            None => Self::Directory(FileDirectory::at(&config.upload.directory)),
        }))
    }

    pub(super) fn download(&self, location: &FileLocation) -> Result<Download, BackupError> {
        let download = match self {
            Self::Directory(directory) => match File::open(directory.path_of(location)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Download::Missing),
                file => file.and_then(|it| {
                    Ok(Download::Found {
                        bytes: it.metadata()?.len(),
                        content: Box::new(it),
                    })
                }),
            },
            Self::Bucket(client, bytes_max) => client.download(location, *bytes_max),
        };
        download.map_err(|error| {
            BackupError::Files(format!("{} cannot be read: {error}", location.path()))
        })
    }

    /// Stores a file of this length. A directory keeps a file that it has already.
    ///
    /// # Errors
    /// `content` fails or has another length, or the directory or the bucket does
    /// not accept the file.
    pub fn upload(
        &self,
        location: &FileLocation,
        bytes: u64,
        content: &mut dyn Read,
    ) -> Result<(), BackupError> {
        let stored = match self {
            Self::Directory(directory) => {
                directory.begin(location).and_then(|(upload, mut file)| {
                    directory.reinstate(location)?;
                    if io::copy(content, &mut file)? == bytes {
                        upload.publish(&file)
                    } else {
                        Err(io::ErrorKind::UnexpectedEof.into())
                    }
                })
            }
            Self::Bucket(client, _) => client.upload(location, bytes, content),
        };
        stored.map_err(|error| {
            BackupError::Files(format!("{} cannot be written: {error}", location.path()))
        })
    }
}
