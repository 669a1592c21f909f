//! The store of uploaded files: a directory or a bucket. This file deletes the files of removed
//! accounts from either.

mod directory;
mod journal;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use muster_actors::tasks::Next;
use muster_actors::{FileDeleter, System, now};
use muster_proto::upload::{Bucket, Upload};

use crate::http_client::{HttpClient, Limits};
pub use directory::FileDirectory;
pub use journal::JournalFiles;
use muster_config::Config;

// queue: Deletions in an S3 bucket | {REQUESTS_MAX} at once | no queue | by the task that deletes | The deletion fails, and is repeated later.

/// The timeout of a request to the bucket.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(5);
/// The number of open deletions. Further ones fail, and are repeated later.
const REQUESTS_MAX: usize = 64;
/// How often expired files are removed.
const SWEEP_EVERY: Duration = Duration::from_secs(3_600);

/// Removes expired files from the directory as long as the node runs, except during a legal hold. A
/// bucket has its own rule.
pub fn expire(system: System, config: &Config, upload: &Upload) {
    if upload.bucket.is_some() {
        return;
    }
    let directory = FileDirectory::at(&config.upload.directory, upload.days_max);
    let clock = muster_proto::archive::RetentionClock::default();
    system
        .tasks()
        .clone()
        .every("upload-expiry", SWEEP_EVERY, async move || {
            let clocks = muster_actors::local_clocks();
            let directory = directory.clone();
            clock.observe(clocks);
            // No file has expired at the date 0.
            let date = if system.options().holds_files() {
                Default::default()
            } else {
                clock.date(clocks)
            };
            actix_rt::task::spawn_blocking(move || directory.sweep(date)).await??;
            Ok(Next::Interval)
        });
}

/// The function that deletes a file from the configured file store.
pub fn deleter(config: &Config, upload: &Upload) -> FileDeleter {
    if let Some(bucket) = &upload.bucket {
        return of_bucket(bucket.clone());
    }
    let directory = FileDirectory::at(&config.upload.directory, upload.days_max);
    Arc::new(move |location| directory.delete(location))
}

/// A client for requests to a bucket, each of which may take this long.
pub fn client(bucket: &Bucket, time_max: Duration) -> HttpClient {
    HttpClient::new(
        bucket.url.as_str(),
        None,
        Limits {
            time_max,
            body_bytes_max: 0,
            requests_max: REQUESTS_MAX,
        },
    )
}

fn of_bucket(bucket: Bucket) -> FileDeleter {
    let client = client(&bucket, REQUEST_TIME_MAX);
    Arc::new(move |location| {
        let request = http1::Request::delete(bucket.deletion_url(location, now()));
        let answer = client.try_run(|client| client.open(request, &[]))?;
        match answer.status().as_u16() {
            200..300 | 404 => Ok(()),
            status => Err(io::Error::other(format!(
                "the bucket answered DELETE with status {status}"
            ))),
        }
    })
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};

    use super::*;

    #[test]
    fn a_bucket_gets_a_signed_request_and_its_refusal_is_an_error() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap())
            .parse()
            .unwrap();
        let server = std::thread::spawn(move || {
            [204, 403].map(|status| {
                let (mut tcp, _) = listener.accept().unwrap();
                let head: String = BufReader::new(&tcp)
                    .lines()
                    .map(Result::unwrap)
                    .take_while(|line| !line.is_empty())
                    .collect();
                write!(
                    tcp,
                    "HTTP/1.1 {status} -\r\nconnection: close\r\ncontent-length: 0\r\n\r\n"
                )
                .unwrap();
                head
            })
        });
        let delete = of_bucket(Bucket {
            url,
            region: "r".into(),
            access_key: ("a".to_owned(), "s".to_owned()).into(),
        });
        let location =
            muster_proto::upload::FileLocation::new("100", &"A".repeat(24), "a.jpg").unwrap();
        assert!(delete(&location).is_ok() && delete(&location).is_err());
        let [head, _] = server.join().unwrap();
        assert!(
            head.starts_with("DELETE /100/AAAA") && head.contains("X-Amz-Signature="),
            "{head}"
        );
    }
}
