//! Uploads a small file through this node, downloads it through every node and through the public
//! URL, and deletes it.

use std::io;

use futures_util::future::{join, join_all};
use muster_actors::{System, now};
use muster_cluster::State;
use muster_config::{Config, Kind, Listener, ListenerTls, Service};
use muster_proto::upload::{FileLocation, Upload, UploadRequest, UploadSlot};
use serde::{Deserialize, Serialize};
use url::Url;

use super::network::{ALPN_HTTP, HttpResponse, Network, connect_locally, http, in_time};
use super::{Check, Run, Severity};

/// The name of the file.
const FILE_NAME: &str = "muster-doctor.txt";

/// The file that a node is asked to download.
#[derive(Clone, Serialize, Deserialize)]
pub struct TestFile {
    put: String,
    get: String,
    content: String,
}

/// The answer of a node.
#[derive(Serialize, Deserialize)]
pub enum Download {
    /// The node has no listener for files.
    NotServed,
    Succeeded,
    Failed(String),
    /// The node does not accept the signature of the slot.
    OtherSecret,
}

pub(super) async fn check(run: &Run<'_>) {
    if run.config.options.upload.is_none() {
        let fix = "To let users send pictures and files, see docs/files.md.";
        return run.add(Check::Uploads, Severity::Skipped, "Uploads are off.", fix);
    }
    let upload = run
        .system
        .and_then(|system| system.options().upload.clone());
    let Some((system, upload)) = run.system.zip(upload.as_deref()) else {
        return run.add(
            Check::Uploads,
            Severity::Skipped,
            "No file was uploaded, because the node does not run.",
            "",
        );
    };
    if let Err(error) = muster_files::renew_key(run.config).await {
        let fix = "Give this machine or pod the role, as docs/files.md describes.";
        return run.add(Check::Uploads, Severity::Error, format!("{error}."), fix);
    }

    let content = format!("{:032x}", rand::random::<u128>());
    let request = UploadRequest {
        bytes: content.len() as u64,
        media_type: None,
        account: None,
    };
    let UploadSlot { put, get, location } = upload.slot(FILE_NAME, &request, &content, now());
    let file = TestFile { put, get, content };
    let own = listener(run.config).filter(|_| upload.bucket.is_none());
    let (way, fix) = match (&upload.bucket, own) {
        (Some(_), _) => (
            "to the bucket".to_owned(),
            "Check bucket_url, region and the access key or the role in [upload], and the clock.",
        ),
        (None, Some(_)) => (
            format!("through {}", run.config.node.id),
            "Check that upload.directory is mounted, is writable and has free space. `muster check` reports a wrong directory.",
        ),
        (None, None) => (
            format!("to {}", upload.url),
            "Check that upload.url leads to a listener for uploads.",
        ),
    };
    let is_verified = upload.bucket.is_some();
    match in_time(send(
        &run.network,
        own,
        is_verified,
        "PUT",
        &file.put,
        &file.content,
    ))
    .await
    .and_then(succeeded)
    {
        Ok(_) => run.pass(Check::Uploads, format!("A file was uploaded {way}.")),
        Err(error) => {
            return run.add(
                Check::Uploads,
                Severity::Error,
                format!("An upload {way} fails: {error}."),
                fix,
            );
        }
    }
    join(
        check_nodes(run, system, upload, &file),
        check_public_url(run, upload, &file),
    )
    .await;
    let delete = muster_files::deleter(run.config, upload);
    let deleted = tokio::task::spawn_blocking(move || delete(&location)).await;
    if let Err(error) = deleted.unwrap_or_else(|panic| Err(panic.into())) {
        let fix = "The files of removed accounts would stay. Let this node delete in upload.directory or in the bucket.";
        run.add(
            Check::Uploads,
            Severity::Warning,
            format!("The file cannot be deleted: {error}."),
            fix,
        );
    }
}

async fn check_public_url(run: &Run<'_>, upload: &Upload, file: &TestFile) {
    let url = &upload.url;
    match in_time(download(&run.network, None, file)).await {
        Ok(()) => run.pass(
            Check::Uploads,
            format!("The file was downloaded from {url}."),
        ),
        Err(error) => {
            // Some routers do not forward connections from inside to their public address.
            let level = if error.kind() == io::ErrorKind::TimedOut {
                Severity::Warning
            } else {
                Severity::Error
            };
            let fix = "Check that upload.url leads to the listeners for uploads: its DNS record, its port, the firewall and the proxy.";
            run.add(
                Check::Uploads,
                level,
                format!("A download from {url} fails: {error}."),
                fix,
            );
        }
    }
}

async fn check_nodes(run: &Run<'_>, system: &System, upload: &Upload, file: &TestFile) {
    let request = &crate::requests::Download(file.clone());
    let fix = match upload.bucket {
        Some(_) => "Give all nodes the same bucket and a key that can read it.",
        None => {
            "All nodes need the same upload.directory, on a shared file system. Otherwise use an S3 bucket: see docs/files.md."
        }
    };
    let members = system
        .members()
        .into_iter()
        .map(|seen| seen.member)
        .filter(|member| member.state != State::Down);
    let downloads = members.map(|member| async move {
        let answer = system.requests().ask(member.incarnation, request).await;
        let node = member.node;
        let add = |level, what, fix| run.add(Check::Uploads, level, what, fix);
        match answer.ok() {
            Some(Download::NotServed) => {}
            Some(Download::Succeeded) => add(
                Severity::Ok,
                format!("The file was downloaded through {node}."),
                "",
            ),
            Some(Download::Failed(why)) => add(
                Severity::Error,
                format!("A download through {node} fails: {why}."),
                fix,
            ),
            Some(Download::OtherSecret) => add(
                Severity::Error,
                format!("{node} refuses the upload slots of {}.", run.config.node.id),
                "Give all nodes the same auth.secret_file, and compare their clocks.",
            ),
            None => add(
                Severity::Skipped,
                format!("{node} does not answer, or runs an older version."),
                "",
            ),
        }
    });
    join_all(downloads).await;
}

/// Downloads a file through the listener of this node, for another node.
pub(crate) async fn answer_download(system: &System, config: &Config, file: &TestFile) -> Download {
    match (listener(config), &system.options().upload) {
        (Some(_), Some(upload)) if upload.bucket.is_none() && !accepts(upload, &file.put) => {
            Download::OtherSecret
        }
        (Some(listener), Some(_)) => {
            let result = in_time(async {
                download(&Network::new(config).await?, Some(listener), file).await
            })
            .await;
            result.map_or_else(
                |error| Download::Failed(error.to_string()),
                |()| Download::Succeeded,
            )
        }
        _ => Download::NotServed,
    }
}

/// Whether this node would accept an upload to this URL.
fn accepts(upload: &Upload, put: &str) -> bool {
    let verify = || {
        let (path, query) = put.split_once('?')?;
        let mut parts = path.rsplit('/').skip(1);
        let id = parts.next()?;
        let day = parts.next()?;
        upload.verify_slot(&FileLocation::new(day, id, FILE_NAME)?, query, now())
    };
    verify().is_some()
}

/// A listener of this node for files. One that takes only requests of an HTTPS
/// proxy cannot be probed.
fn listener(config: &Config) -> Option<&Listener> {
    let mut shared = config
        .listeners(Kind::Http)
        .filter(|it| it.services().contains(&Service::Upload));
    config
        .listeners(Kind::Upload)
        .next()
        .or_else(|| shared.find(|listener| !listener.needs_proxy_tls()))
}

/// Downloads the file, and follows the redirect to a bucket.
async fn download(
    network: &Network,
    listener: Option<&Listener>,
    file: &TestFile,
) -> io::Result<()> {
    let mut response = send(network, listener, false, "GET", &file.get, "").await?;
    if let (302, Some(location)) = (response.status, response.location.take()) {
        response = send(network, None, true, "GET", &location, "").await?;
    }
    if succeeded(response)?.body.contains(&file.content) {
        Ok(())
    } else {
        Err(io::Error::other("the answer is another file"))
    }
}

/// Sends a request to a listener of this node, or else to the host of the URL. Other checks verify
/// this server's certificates.
async fn send(
    network: &Network,
    listener: Option<&Listener>,
    is_verified: bool,
    method: &str,
    url: &str,
    body: &str,
) -> io::Result<HttpResponse> {
    let mut url = Url::parse(url).map_err(io::Error::other)?;
    let host = url
        .host_str()
        .unwrap_or_default()
        .trim_matches(['[', ']'])
        .to_owned();
    let (mut stream, is_encrypted) = match listener {
        Some(listener) => {
            // A proxy removes a prefix of the path.
            let segments: Vec<_> = url.path().split('/').collect();
            let path = segments[segments.len().saturating_sub(3)..].join("/");
            url.set_path(&path);
            (
                connect_locally(listener).await?,
                listener.encryption() != ListenerTls::None,
            )
        }
        None => (
            network
                .connect(&host, url.port_or_known_default().unwrap_or(443))
                .await?,
            url.scheme() == "https",
        ),
    };
    if is_encrypted {
        let (encrypted, presented) = network.encrypt(stream, &host, ALPN_HTTP).await?;
        if let Some(why) = presented.error.filter(|_| is_verified) {
            return Err(io::Error::other(format!(
                "the certificate of {host} is invalid ({why})"
            )));
        }
        stream = encrypted;
    }
    http(stream, method, &url, body).await
}

fn succeeded(response: HttpResponse) -> io::Result<HttpResponse> {
    match response.status {
        200..300 => Ok(response),
        status => {
            // S3 names the error in its answer.
            let code = response
                .body
                .split("<Code>")
                .nth(1)
                .and_then(|rest| rest.split('<').next());
            let code = code.filter(|code| {
                code.len() <= 64 && code.bytes().all(|byte| byte.is_ascii_alphanumeric())
            });
            let code = code.map(|code| format!(" ({code})")).unwrap_or_default();
            Err(io::Error::other(format!(
                "the answer has HTTP status {status}{code}"
            )))
        }
    }
}
