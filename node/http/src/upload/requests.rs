//! Uploads and downloads.
//!
//! An uploaded file must not harm its viewers. Browsers show only types that cannot contain
//! scripts, and run no script.

use std::fs::File;
use std::io;

use actix_files::NamedFile;
use actix_web::body::{BodySize, BoxBody, MessageBody, SizedStream};
use actix_web::http::StatusCode;
use actix_web::http::header::{self, ContentDisposition, ContentRangeSpec, DispositionType};
use actix_web::middleware::DefaultHeaders;
use actix_web::web::{self, Data, Path, Payload, ServiceConfig};
use actix_web::{HttpRequest, HttpResponse, guard};
use muster_proto::upload::{FileLocation, UploadRequest};
use muster_proto::uri;

use super::{FileDirectory, Files, transfer};
use crate::protect_connection;

muster_metrics::declare! {
    Counter muster_uploads_total(): "Files that users have uploaded to this node.";
    Counter muster_uploaded_bytes_total(): "Bytes of files that users have uploaded to this node.";
}

type Address = Path<(String, String, String)>;

/// Why a request was refused: a status, and a sentence for people.
struct Refusal(StatusCode, &'static str);

/// The routes.
pub(crate) fn routes(app: &mut ServiceConfig) {
    let headers = || {
        DefaultHeaders::new()
            // For clients in a browser (§11).
            .add((header::ACCESS_CONTROL_ALLOW_ORIGIN, "*"))
            .add((
                header::ACCESS_CONTROL_ALLOW_METHODS,
                "GET, HEAD, PUT, OPTIONS",
            ))
            .add((header::ACCESS_CONTROL_ALLOW_HEADERS, "Content-Type, Range"))
            .add((header::ACCESS_CONTROL_MAX_AGE, "7200"))
    };
    let is_download = || guard::Any(guard::Get()).or(guard::Head());
    let file = web::resource("/{day}/{id}/{name}")
        .wrap(headers())
        .route(web::route().guard(is_download()).to(download))
        .route(web::put().to(upload))
        .route(web::method(actix_web::http::Method::OPTIONS).to(HttpResponse::NoContent));
    // The links of imported files can have any number of segments.
    let imported = web::resource("/{path:.*}")
        .guard(is_download())
        .wrap(headers())
        .to(download);
    app.service(file).service(imported);
}

async fn upload(
    files: Data<Files>,
    address: Address,
    request: HttpRequest,
    body: Payload,
) -> HttpResponse {
    match receive(&files, &address, &request, body).await {
        Ok(bytes) => {
            muster_uploads_total().increment(1);
            muster_uploaded_bytes_total().increment(bytes);
            HttpResponse::Created().finish()
        }
        Err(Refusal(status, text)) => HttpResponse::build(status).body(text),
    }
}

/// Stores a file if it matches its upload slot, and returns its length.
async fn receive(
    files: &Files,
    address: &Address,
    request: &HttpRequest,
    body: Payload,
) -> Result<u64, Refusal> {
    let directory = files.directory.as_ref().ok_or(Refusal(
        StatusCode::NOT_FOUND,
        "Files are uploaded elsewhere.\n",
    ))?;
    let location = parse_location(address)?;
    let slot = files
        .upload
        .verify_slot(&location, request.query_string(), muster_actors::now());
    let text = "This address is for another file, or has expired. Please send the file again.\n";
    let slot = slot
        .filter(|_| !directory.is_revoked(&location))
        .ok_or(Refusal(StatusCode::FORBIDDEN, text))?;
    let header = |name| {
        request
            .headers()
            .get(name)
            .and_then(|value| value.to_str().ok())
    };
    if header(header::CONTENT_LENGTH).and_then(|length| length.parse().ok()) != Some(slot.bytes) {
        return Err(Refusal(
            StatusCode::BAD_REQUEST,
            "The file does not have the announced length.\n",
        ));
    }
    if !slot.matches_type(header(header::CONTENT_TYPE)) {
        return Err(Refusal(
            StatusCode::BAD_REQUEST,
            "The file does not have the announced type.\n",
        ));
    }

    if let Some(account) = &slot.account
        && !files.is_enabled(account).await.ok_or(UNAVAILABLE)?
    {
        return Err(Refusal(
            StatusCode::FORBIDDEN,
            "This account cannot upload files here.\n",
        ));
    }

    protect_connection(request);
    if !files.is_own(directory).await {
        return Err(UNAVAILABLE);
    }
    save(directory, &location, &slot, body)
        .await
        .map_err(|error| {
            match error.kind() {
                io::ErrorKind::UnexpectedEof | io::ErrorKind::TimedOut => {
                    tracing::debug!(%error, "a client did not finish an upload")
                }
                _ => tracing::warn!(%error, "an uploaded file could not be stored"),
            }
            match error.kind() {
                io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Refusal(
                    StatusCode::INSUFFICIENT_STORAGE,
                    "The server has no space left.\n",
                ),
                io::ErrorKind::UnexpectedEof | io::ErrorKind::TimedOut => {
                    Refusal(StatusCode::BAD_REQUEST, "The upload is incomplete.\n")
                }
                _ => Refusal(
                    StatusCode::INTERNAL_SERVER_ERROR,
                    "The server cannot save this file.\n",
                ),
            }
        })?;
    files.record(&location).await;
    Ok(slot.bytes)
}

async fn save(
    directory: &FileDirectory,
    location: &FileLocation,
    slot: &UploadRequest,
    body: Payload,
) -> io::Result<()> {
    let (incoming, file) = directory.begin(location)?;
    transfer::receive(body, slot.bytes, file, |file| incoming.publish(file)).await
}

async fn download(files: Data<Files>, request: HttpRequest) -> HttpResponse {
    match find(&files, &request).await {
        Ok(response) => response,
        Err(Refusal(status, text)) => HttpResponse::build(status).body(text),
    }
}

async fn find(files: &Files, request: &HttpRequest) -> Result<HttpResponse, Refusal> {
    let path = uri::decode(request.path()).ok_or(NO_FILE)?;
    let own = match path.split('/').collect::<Vec<_>>()[..] {
        ["", day, id, name] => FileLocation::new(day, id, name),
        _ => None,
    };
    let location = own
        .or_else(|| FileLocation::imported(&path))
        .ok_or(NO_FILE)?;
    if files.is_expired(&location) || files.is_discarded(&location).await.ok_or(UNAVAILABLE)? {
        return Err(NO_FILE);
    }
    if let Some(bucket) = &files.upload.bucket {
        let now = muster_actors::now();
        if bucket.key_time_left(now).is_zero() {
            return Err(UNAVAILABLE);
        }
        let url = bucket.download_url(request.method().as_str(), &location, now);
        let found = HttpResponse::Found()
            .insert_header((header::LOCATION, url))
            .finish();
        return Ok(found);
    }
    let directory = files.directory.as_ref().ok_or(NO_FILE)?;
    let path = directory.path_of(&location);
    let directory = directory.clone();
    // An app does not try again after the answer that a file does not exist.
    let refusal = move |_| {
        if directory.is_marked() {
            NO_FILE
        } else {
            UNAVAILABLE
        }
    };
    let open = move || NamedFile::open(path).and_then(|it| Ok((it.file().try_clone()?, it)));
    let opened = web::block(move || open().map_err(refusal)).await;
    let (content, file) = opened.map_err(|_| NO_FILE)??;
    // The URL of a file is a secret.
    protect_connection(request);

    let (disposition, media_type) = match location.media_type().and_then(|kind| kind.parse().ok()) {
        Some(media_type) => (DispositionType::Inline, media_type),
        None => (DispositionType::Attachment, mime::APPLICATION_OCTET_STREAM),
    };
    let disposition = ContentDisposition {
        disposition,
        parameters: vec![],
    };
    let response = file
        .set_content_type(media_type)
        .set_content_disposition(disposition)
        .into_response(request);
    Ok(with_content(response, content))
}

/// [`NamedFile`] handles ranges and conditions, but reads each part on another thread. So its
/// response gets the same bytes from [`transfer::content`].
fn with_content(response: HttpResponse, file: File) -> HttpResponse {
    let range = response.headers().get(header::CONTENT_RANGE);
    let start = match range.and_then(|it| it.to_str().ok()?.parse().ok()) {
        Some(ContentRangeSpec::Bytes {
            range: Some((start, _)),
            ..
        }) => start,
        _ => 0,
    };

    match response.body().size() {
        BodySize::Sized(bytes) if response.status().is_success() => {
            let content = transfer::content(file, start..start + bytes);
            response.set_body(BoxBody::new(SizedStream::new(bytes, content)))
        }
        _ => response,
    }
}

const NO_FILE: Refusal = Refusal(
    StatusCode::NOT_FOUND,
    "This file does not exist, or not any more.\n",
);

const UNAVAILABLE: Refusal = Refusal(
    StatusCode::SERVICE_UNAVAILABLE,
    "The server cannot reach its files. Please try again later.\n",
);

fn parse_location(address: &Address) -> Result<FileLocation, Refusal> {
    let (day, id, name) = &**address;
    FileLocation::new(day, id, name).ok_or(NO_FILE)
}
