//! Deletes the files of removed accounts from the folder or the bucket.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use muster_actors::{FileDeleter, now};
use muster_proto::upload::{Bucket, Upload};
use ureq::tls::{RootCerts, TlsConfig, TlsProvider};

use super::folder::Folder;
use crate::config::Config;

/// The timeout of a request to the bucket.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(5);

/// The function that deletes a file from the configured file store.
pub(crate) fn deleter(config: &Config, upload: &Upload) -> FileDeleter {
    if let Some(bucket) = &upload.bucket {
        return of_bucket(bucket.clone());
    }
    let folder = Folder::at(&config.upload.folder, upload.days_max);
    Arc::new(move |place| folder.delete(place))
}

fn of_bucket(bucket: Bucket) -> FileDeleter {
    let tls = TlsConfig::builder().provider(TlsProvider::NativeTls).root_certs(RootCerts::PlatformVerifier);
    let config = ureq::Agent::config_builder().timeout_global(Some(REQUEST_TIME_MAX)).tls_config(tls.build());
    let agent: ureq::Agent = config.max_redirects(0).http_status_as_error(false).build().into();
    Arc::new(move |place| {
        let answer = agent.delete(bucket.deletion(place, now())).call().map_err(io::Error::other)?;
        match answer.status().as_u16() {
            200..300 | 404 => Ok(()),
            status => Err(io::Error::other(format!("the bucket answered DELETE with status {status}"))),
        }
    })
}
