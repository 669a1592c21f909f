//! The requests of the server to a bucket. An object store fails now and then, and expects its
//! clients to repeat the request.

use std::fmt;
use std::io::{self, ErrorKind, Read, Seek};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use data_encoding::BASE64;
use http1::{Request, StatusCode};
use muster_actors::now;
use muster_base::http_client::{self, HttpClient, Limits, Streamed};
use muster_config::Config;
use muster_proto::upload::{Bucket, FileLocation, UploadRequest};
use openssl::hash::{MessageDigest, hash};
use tempfile::SpooledTempFile;

use super::listing;
use super::role::RoleClient;

// queue: Requests to an S3 bucket | {REQUESTS_MAX} deletions at once | no queue | after a temporary error, for 30 s in a command and less in a node | The command fails. A node repeats its work later.

/// The number of open deletions. Further ones fail, and are repeated later.
const REQUESTS_MAX: usize = 64;
/// The sum of the pauses of one request, unless its time limit is short.
const PAUSES_MAX: Duration = Duration::from_secs(30);
/// A request renews the key of a role that has no more than this time left.
pub(super) const KEY_TIME_MIN: Duration = Duration::from_secs(120);
/// A larger file waits for its repetitions in a temporary file.
const MEMORY_BYTES_MAX: usize = 8 << 20;
/// The bytes of an error document that are read.
const ERROR_BYTES_MAX: u64 = 4_096;
/// The errors that another attempt can overcome, although their status does not say so.
const TEMPORARY_CODES: [&str; 3] = ["ExpiredToken", "OperationAborted", "RequestTimeout"];

/// The answer to a request for a file.
pub enum Download {
    /// The file exists.
    Found {
        /// Its content.
        content: Box<dyn Read>,
        /// Its length.
        bytes: u64,
    },
    /// The file was deleted, or its slot was never used.
    Missing,
    /// The key may not read the file. Amazon S3 also answers so for a missing file, unless the key
    /// may list the bucket.
    Denied,
}

/// The client of one bucket. Its calls block. Clones share connections and limits.
#[derive(Clone)]
pub struct BucketClient {
    pub(super) bucket: Bucket,
    pub(super) role: Option<RoleClient>,
    pub(super) http: HttpClient,
    time_max: Duration,
    /// Whether a deletion has shown that the bucket keeps versions.
    has_versions: Arc<AtomicBool>,
}

impl BucketClient {
    /// A client whose attempts may each take this long.
    pub fn new(config: &Config, bucket: Bucket, time_max: Duration) -> Self {
        let limits = Limits {
            time_max,
            body_bytes_max: 0,
            requests_max: REQUESTS_MAX,
        };
        Self {
            http: HttpClient::new(bucket.url.as_str(), None, limits),
            bucket,
            role: RoleClient::of(config),
            time_max,
            has_versions: Arc::default(),
        }
    }

    /// Repeats a request after each temporary error, until the pauses reach their limit.
    fn repeat<T>(&self, mut attempt: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        let mut is_expired = false;
        http_client::repeat(PAUSES_MAX.min(self.time_max / 2), || {
            self.prepare_key(is_expired)?;
            attempt().inspect_err(|error| is_expired = has_code(error, "ExpiredToken"))
        })
    }

    /// Renews the key of a role if it ends soon, or if the bucket has called it expired. A command
    /// has no task for that.
    fn prepare_key(&self, is_expired: bool) -> io::Result<()> {
        let time_left = || self.bucket.key_time_left(now());
        let renewed = match &self.role {
            Some(role) if is_expired || time_left() <= KEY_TIME_MIN => role.renew(&self.bucket),
            _ => Ok(()),
        };
        if !is_expired && !time_left().is_zero() {
            return Ok(());
        }

        match self.role {
            Some(_) => renewed,
            None => Err(io::Error::other(
                "a bucket needs a valid key in [upload], and upload.store = \"s3\"",
            )),
        }
    }

    /// Reads at most `bytes_max` of a small object, or of a listing.
    pub(super) fn read(
        &self,
        path: &str,
        query: &[(&str, &str)],
        bytes_max: u64,
    ) -> io::Result<String> {
        self.repeat(|| {
            let request = Request::get(self.bucket.signed_url("GET", path, query, &[], now()));
            let answer = succeeded(self.http.open(request, &[])?)?;
            io::read_to_string(answer.into_body().take(bytes_max))
        })
    }

    /// Stores a small object. A bucket with Object Lock refuses one without a checksum.
    pub(super) fn write(&self, path: &str, content: &[u8]) -> io::Result<()> {
        let checksum = BASE64.encode(&hash(MessageDigest::md5(), content)?);
        let headers = [("content-md5", checksum)];
        let [(name, value)] = &headers;

        self.repeat(|| {
            let url = self.bucket.signed_url("PUT", path, &[], &headers, now());
            let request = Request::put(url).header(*name, value);
            succeeded(self.http.open(request, content)?).map(drop)
        })
    }

    /// Deletes a file with all its versions, if it exists.
    pub(super) fn delete(&self, location: &FileLocation) -> io::Result<()> {
        let path = location.path();
        // A bucket with versions only hides the file, and each such request adds a delete marker.
        if !self.has_versions.load(Ordering::Relaxed) && !self.delete_object(&path, &[])? {
            return Ok(());
        }
        self.has_versions.store(true, Ordering::Relaxed);

        let deleted = listing::versions(self, &path).and_then(|ids| {
            let delete = |id: &String| {
                self.delete_object(&path, &[("versionId", id.as_str())])
                    .map(drop)
            };
            ids.iter().try_for_each(delete)
        });
        deleted.map_err(|error| {
            let text = format!(
                "the bucket keeps old versions of files, so the key needs s3:ListBucketVersions \
                 and s3:DeleteObjectVersion: {error}"
            );
            io::Error::new(error.kind(), text)
        })
    }

    /// Sends one request for a deletion. Returns whether the answer names a delete marker.
    fn delete_object(&self, path: &str, query: &[(&str, &str)]) -> io::Result<bool> {
        self.repeat(|| {
            let request =
                Request::delete(self.bucket.signed_url("DELETE", path, query, &[], now()));
            let answer = self.http.try_run(|http| http.open(request, &[]))?;
            if answer.status() == 404 {
                return match Refusal::of(answer) {
                    refusal if refusal.code == "NoSuchBucket" => Err(refusal.into()),
                    _ => Ok(false),
                };
            }

            let answer = succeeded(answer)?;
            let marker = answer.headers().get("x-amz-delete-marker");
            Ok(marker.is_some_and(|it| it.as_bytes().eq_ignore_ascii_case(b"true")))
        })
    }

    /// Whether the key can read an object.
    pub(super) fn has(&self, path: &str) -> io::Result<bool> {
        self.repeat(|| {
            let request = Request::get(self.bucket.signed_url("GET", path, &[], &[], now()));
            match self.http.open(request, &[])? {
                answer if matches!(answer.status().as_u16(), 403 | 404) => Ok(false),
                answer => succeeded(answer).map(|_| true),
            }
        })
    }

    /// Reads a whole file, so that a broken connection cannot fail its reader.
    ///
    /// # Errors
    /// The bucket refuses the request or keeps failing, or the file exceeds `bytes_max`.
    pub fn download(&self, location: &FileLocation, bytes_max: u64) -> io::Result<Download> {
        self.repeat(|| {
            let request = Request::get(self.bucket.download_url("GET", location, now()));
            read_download(self.http.open(request, &[])?, bytes_max)
        })
    }

    /// Stores a file of this length.
    ///
    /// # Errors
    /// `content` fails or is shorter, or the bucket refuses the file or keeps failing.
    pub fn upload(
        &self,
        location: &FileLocation,
        bytes: u64,
        content: &mut dyn Read,
    ) -> io::Result<()> {
        let mut copy = spool(content, bytes)?;
        let file = UploadRequest {
            bytes,
            media_type: None,
            account: None,
        };

        self.repeat(|| {
            copy.rewind()?;
            let seconds = self.time_max.as_secs();
            let url = self.bucket.upload_url(location, &file, seconds, now());
            let request = Request::put(url).header("content-length", bytes);
            succeeded(self.http.upload(request, &mut copy)?).map(drop)
        })
    }
}

/// A copy of the next `bytes` of a stream, which can be read repeatedly.
fn spool(content: impl Read, bytes: u64) -> io::Result<SpooledTempFile> {
    let mut copy = SpooledTempFile::new(MEMORY_BYTES_MAX);
    if io::copy(&mut content.take(bytes), &mut copy)? < bytes {
        return Err(ErrorKind::UnexpectedEof.into());
    }
    copy.rewind()?;
    Ok(copy)
}

fn read_download(answer: Streamed, bytes_max: u64) -> io::Result<Download> {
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
        let content = Box::new(spool(answer.into_body(), bytes)?);
        return Ok(Download::Found { content, bytes });
    }
    let refusal = Refusal::of(answer);
    match (status, refusal.code.as_str()) {
        (404, "NoSuchKey") => Ok(Download::Missing),
        (403, "AccessDenied") => Ok(Download::Denied),
        _ => Err(refusal.into()),
    }
}

fn succeeded(answer: Streamed) -> io::Result<Streamed> {
    if answer.status().is_success() {
        Ok(answer)
    } else {
        Err(Refusal::of(answer).into())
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

/// An answer of the bucket with the status of an error.
#[derive(Debug)]
struct Refusal {
    status: StatusCode,
    /// Empty if the answer has no error document.
    code: String,
    /// The pause that the bucket demands.
    pause: Option<Duration>,
}

impl Refusal {
    fn of(answer: Streamed) -> Self {
        Self {
            status: answer.status(),
            pause: http_client::retry_after(answer.headers()),
            code: error_code(answer),
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "the bucket answered with status {}",
            self.status.as_u16()
        )?;
        if !self.code.is_empty() {
            write!(out, " {}", self.code)?;
        }
        Ok(())
    }
}

impl std::error::Error for Refusal {}

impl From<Refusal> for io::Error {
    fn from(refusal: Refusal) -> Self {
        if http_client::is_temporary_status(refusal.status)
            || TEMPORARY_CODES.contains(&&*refusal.code)
        {
            let pause = refusal.pause;
            http_client::temporary(refusal, pause)
        } else {
            Self::other(refusal)
        }
    }
}

/// Whether the bucket has answered with this code, with or without a prefix.
pub(super) fn has_code(error: &io::Error, code: &str) -> bool {
    http_client::cause_of::<Refusal>(error).is_some_and(|refusal| refusal.code.ends_with(code))
}
