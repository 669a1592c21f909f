//! The download of a user's own data, in the format of `muster archive export`.
//!
//! The node that has the browser's connection reads one page after another from the home of the
//! account. So it holds one page for each download. Each page needs the session, so a logout, a new
//! password or a suspension ends the download.

use std::future::ready;
use std::time::Duration;

use actix_web::HttpResponse;
use actix_web::http::header::{CACHE_CONTROL, CONTENT_DISPOSITION, X_CONTENT_TYPE_OPTIONS};
use actix_web::web::{Bytes, Data};
use futures_util::{StreamExt, stream};
use muster_actors::{FairSemaphore, System};
use muster_api::reply::HttpReply;
use muster_api::sessions::SessionToken;
use muster_api::site_calls::{Call, other_home};
use muster_api::state::Shared;
use muster_api::{ApiError, forwarding};
use muster_proto::share::Share;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::{credentials_of_session, session_ended};
use crate::Pages;

// queue: Downloads of users' own data | {DOWNLOADS_MAX} at once, shared by domain and account | none waits | none | The page shows an error. A download ends after {STALL_TIME_MAX} without progress.

/// The number of downloads that one node serves at once.
const DOWNLOADS_MAX: usize = 32;
/// The size of the pieces in which the connection gets a page, in bytes. A stalled connection keeps
/// only a few of them.
const PIECE_BYTES: usize = 64 * 1024;
/// The time that a browser has to read one piece.
const STALL_TIME_MAX: Duration = Duration::from_secs(60);

/// Some records of an export.
#[derive(Serialize, Deserialize)]
struct Page {
    records: Vec<Value>,
    /// The position of the next page. `None`: this page is the last.
    next: Option<String>,
}

/// The permits for the downloads of one node.
pub(crate) fn permits() -> FairSemaphore {
    FairSemaphore::shared(DOWNLOADS_MAX)
}

/// The response with the file. The home of the account has permitted the export.
///
/// After a later error the connection closes before the end of the body, so the browser reports
/// a failed download.
pub(super) fn download(
    shared: Data<Shared>,
    pages: &Pages,
    system: System,
    token: SessionToken,
) -> Result<HttpResponse, ApiError> {
    let share = Share::of(token.account.as_str(), &system.options());
    let busy =
        || ApiError::unavailable("Too many downloads are in progress. Please try again later.");
    let permit = pages.downloads.try_acquire(share.into()).ok_or_else(busy)?;

    // The connection polls the body only while the browser reads. So a task must notice a stall,
    // and release the permit.
    let (sender, mut receiver) = mpsc::channel(1);
    let task = actix_rt::spawn(async move {
        let outcome = send_pages(&shared, &system, &token, &sender).await;
        drop(permit);
        outcome.inspect_err(
            |error| tracing::info!(%error, "a download of a user's data has ended early"),
        )
    });

    let pieces =
        stream::poll_fn(move |context| receiver.poll_recv(context)).map(Ok::<Bytes, ApiError>);
    let failure = stream::once(task).filter_map(|outcome| {
        let outcome = outcome.unwrap_or_else(|error| Err(ApiError::unavailable(error.to_string())));
        ready(outcome.err().map(Err))
    });
    Ok(HttpResponse::Ok()
        .content_type("application/jsonl")
        .insert_header((
            CONTENT_DISPOSITION,
            "attachment; filename=\"account.jsonl\"",
        ))
        .insert_header((X_CONTENT_TYPE_OPTIONS, "nosniff"))
        .insert_header((CACHE_CONTROL, "no-store"))
        .streaming(pieces.chain(failure)))
}

/// Sends all records to the connection, each as one line of JSON.
async fn send_pages(
    shared: &Shared,
    system: &System,
    token: &SessionToken,
    sender: &mpsc::Sender<Bytes>,
) -> Result<(), ApiError> {
    let mut after: Option<String> = None;
    loop {
        let home = other_home(&system.options(), &token.account)?;
        let page: Page = match home {
            None => read_page(shared, system, token, after.as_deref()).await?,
            Some(home) => forwarding::send(system, home, &Call::Export(token.to_string(), after))
                .await?
                .json()?,
        };

        // A hostile home could send empty pages for ever, and no piece would show that
        // the browser has left.
        let stalled = || ApiError::unavailable("the browser has stopped reading");
        if sender.is_closed() {
            return Err(stalled());
        }
        let lines: String = page
            .records
            .into_iter()
            .map(|record| format!("{record}\n"))
            .collect();
        for piece in lines.as_bytes().chunks(PIECE_BYTES) {
            sender
                .send_timeout(Bytes::copy_from_slice(piece), STALL_TIME_MAX)
                .await
                .map_err(|_| stalled())?;
        }

        after = page.next;
        if after.is_none() {
            return Ok(());
        }
    }
}

/// Answers [`Call::Export`].
pub async fn answer_site(
    shared: &Shared,
    system: &System,
    token: SessionToken,
    after: Option<&str>,
) -> HttpReply {
    let page = read_page(shared, system, &token.for_account_page(), after).await;
    HttpReply::of(page.map_or_else(HttpResponse::from_error, |page| {
        HttpResponse::Ok().json(page)
    }))
    .await
}

/// Reads one page at the home of the account, and then pauses if users wait for the
/// node or the store.
async fn read_page(
    shared: &Shared,
    system: &System,
    token: &SessionToken,
    after: Option<&str>,
) -> Result<Page, ApiError> {
    credentials_of_session(shared, system, token)
        .await?
        .ok_or_else(session_ended)?;

    let archives = muster_messages::routes::archives::archives(system);
    let options = system.options();
    let accounts = system.accounts();
    let read = archives.export_page(&token.account, after, Some(&*options));
    let (records, next) = accounts.paced(read).await?;
    let records = records.iter().map(|record| json!(record)).collect();
    Ok(Page { records, next })
}
