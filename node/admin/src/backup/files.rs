//! Reads and writes whole uploaded files, in a directory or in a bucket.

use std::fs::File;
use std::io::{self, Read};
use std::time::Duration;

use http1::Request;
use muster_actors::now;
use muster_proto::upload::{Bucket, FileLocation, UploadRequest};

use super::{BackupError, refused};
use muster_config::Config;
use muster_runtime::file_store::{self, FileDirectory};
use muster_runtime::http_client::{HttpClient, Streamed};
use muster_runtime::setup;

/// How long the transfer of one file may take.
const TRANSFER_TIME_MAX: Duration = Duration::from_secs(1_800);
/// The bytes of an error document that are read.
const ERROR_BYTES_MAX: u64 = 4_096;

/// The configured store of uploaded files.
pub enum FileStore {
    /// A directory of this machine.
    Directory(FileDirectory),
    /// A bucket, its client, and the size of the largest file that is read, in bytes.
    Bucket(Box<Bucket>, HttpClient, u64),
}

/// The answer to a request for a file.
pub(super) enum Download {
    Found {
        content: Box<dyn Read>,
        bytes: u64,
    },
    /// The file was deleted, or its slot was never used.
    Missing,
    /// The key may not read the file. Amazon S3 also answers so for a missing file, unless the key
    /// may list the bucket.
    Denied,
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
                    Box::new(bucket.clone()),
                    file_store::client(&bucket, TRANSFER_TIME_MAX),
                    bytes_max,
                )
            }
            None => Self::Directory(FileDirectory::at(&config.upload.directory, upload.days_max)),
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
            Self::Bucket(bucket, client, bytes_max) => client
                .open(
                    Request::get(bucket.download_url("GET", location, now())),
                    &[],
                )
                .and_then(|answer| of_answer(answer, *bytes_max)),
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
            Self::Bucket(bucket, client, _) => {
                let request = UploadRequest {
                    bytes,
                    media_type: None,
                };
                let url = bucket.upload_url(location, &request, TRANSFER_TIME_MAX.as_secs(), now());
                let answer =
                    client.upload(Request::put(url).header("content-length", bytes), content);
                answer.and_then(|answer| {
                    if answer.status().is_success() {
                        Ok(())
                    } else {
                        Err(unexpected(answer.status().as_u16(), &error_code(answer)))
                    }
                })
            }
        };
        stored.map_err(|error| {
            BackupError::Files(format!("{} cannot be written: {error}", location.path()))
        })
    }
}

fn of_answer(answer: Streamed, bytes_max: u64) -> io::Result<Download> {
    let status = answer.status().as_u16();
    let length = answer
        .headers()
        .get("content-length")
        .and_then(|value| value.to_str().ok()?.parse().ok());
    if let (200, Some(bytes)) = (status, length) {
        if bytes > bytes_max {
            return Err(io::Error::other(format!(
                "the bucket offers {bytes} bytes, more than upload.file_bytes_max and upload.account_bytes_max"
            )));
        }
        return Ok(Download::Found {
            content: Box::new(answer.into_body().take(bytes)),
            bytes,
        });
    }
    match (status, error_code(answer).as_str()) {
        (404, "NoSuchKey") => Ok(Download::Missing),
        (403, "AccessDenied") => Ok(Download::Denied),
        (_, code) => Err(unexpected(status, code)),
    }
}

/// The code in an error document ("Error responses" in the API reference of Amazon S3).
fn error_code(answer: Streamed) -> String {
    let document = io::read_to_string(answer.into_body().take(ERROR_BYTES_MAX)).unwrap_or_default();
    let code = document.split_once("<Code>").map_or("", |(_, rest)| rest);
    code.chars()
        .take_while(char::is_ascii_alphanumeric)
        .collect()
}

fn unexpected(status: u16, code: &str) -> io::Error {
    io::Error::other(format!("the bucket answered with status {status} {code}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_no_account_could_upload_is_refused() {
        let is_read = |bytes: u64| {
            let head = http1::Response::builder().header("content-length", bytes);
            of_answer(
                head.body(Box::new(io::empty()) as Box<dyn Read>).unwrap(),
                10,
            )
            .is_ok()
        };
        assert_eq!([10, 11].map(is_read), [true, false]);
    }
}
