//! The connection for requests: many requests and their responses at once, and heartbeats.
//!
//! A message is JSON. A large message is cut into parts, and small messages pass between them. So a
//! large request delays neither heartbeats nor small requests. The first byte of a frame tells
//! which of these it holds.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::{Either, LocalBoxFuture, select, select_all};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use muster_actors::json;
use muster_actors::other_sites::{SiteConnection, SiteError};
use muster_cluster::hash64;
use muster_proto::site::{SiteId, SiteTable};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite, BufReader};
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use super::frames::{TREE_BYTES_MAX, read_frame, write_frame};
use super::{DOWN_AFTER, Links, SiteLink};

// queue: Requests to another site | {OPEN_PARTS_MAX} open | FIFO | none | A request waits until its deadline, and is not sent afterwards.
// queue: Requests of another site | {ANSWERS_MAX} at once | concurrent | none | The caller gets an error. A costly read is cancelled at its deadline, other work after {ANSWER_TIME_MAX}.

/// The maximum size of a request or a response.
const MESSAGE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The maximum size of a part.
const PART_BYTES: usize = 32 * 1024;
/// The open requests of this node to one site, counted in parts: 1,024 small ones, or 32 MiB.
/// Further requests wait.
const OPEN_PARTS_MAX: usize = 1024;
/// The permits for the requests of one other site at this node: 4,096 small ones, or 256 MiB.
/// Further ones get an error.
const ANSWERS_MAX: usize = 4096;
/// The memory for which an unfinished message, a request or an unsent response
/// needs another permit.
const PERMIT_BYTES: usize = 64 * 1024;
const BUSY: &str = "The other site has too many requests. Please try again later.";
/// The time after which the work for a request is given up.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(600);
/// The pause between an answered heartbeat and the next one.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// The time limit for the answer to a heartbeat. Then another node of the site is tried,
/// before the link is down.
const HEARTBEAT_TIME_MAX: Duration = Duration::from_secs(6);

/// The kinds of frames.
const WHOLE: u8 = 0;
const PART: u8 = 1;
const LAST_PART: u8 = 2;

/// A message. A receiver skips messages that it does not know.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Message {
    /// A heartbeat, with a digest of the sender's table of sites.
    Ping {
        digest: u64,
    },
    /// The answer, with the table of sites if its digest differs.
    Pong {
        table: Option<SiteTable>,
        /// The oldest version of records among the nodes of the site. A greeting has only that of
        /// one node, and does not change when the others are upgraded.
        #[serde(default)]
        oldest_version: u8,
    },
    Request {
        id: u64,
        name: String,
        body: Value,
    },
    Response {
        id: u64,
        outcome: Outcome,
    },
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Outcome {
    Done(Value),
    Failed(String),
    Unsupported,
}

impl Message {
    fn encode(&self) -> Result<Vec<u8>, String> {
        let bytes = serde_json::to_vec(self).map_err(|error| error.to_string())?;
        match bytes.len() {
            ..=MESSAGE_BYTES_MAX => json::check(&bytes, TREE_BYTES_MAX)
                .map(|_| bytes)
                .map_err(|it| it.to_string()),
            length => Err(format!(
                "A message between sites has {length} bytes, and the limit is {MESSAGE_BYTES_MAX}."
            )),
        }
    }
}

/// A request that waits for the connection.
struct QueuedRequest {
    id: u64,
    bytes: Vec<u8>,
    respond: oneshot::Sender<Outcome>,
}

/// The requests of this node to one site. The queue outlives connections.
pub(crate) struct RequestQueue {
    next_id: AtomicU64,
    open_parts: Semaphore,
    sender: mpsc::Sender<QueuedRequest>,
    receiver: Mutex<mpsc::Receiver<QueuedRequest>>,
}

impl Default for RequestQueue {
    fn default() -> Self {
        // Requests wait in their callers, so a request that has timed out holds no memory.
        let (sender, receiver) = mpsc::channel(1);
        Self {
            next_id: AtomicU64::new(0),
            open_parts: Semaphore::new(OPEN_PARTS_MAX),
            sender,
            receiver: Mutex::new(receiver),
        }
    }
}

/// The writing side of a connection. Its locks are fair.
struct MessageWriter {
    stream: Mutex<Box<dyn AsyncWrite + Unpin>>,
    /// Locked while a large message is written. The receiver assembles only one at a time.
    large_message: Mutex<()>,
}

impl MessageWriter {
    /// Writes an encoded message. The connection is unusable after a cancelled call.
    async fn write(&self, message: &[u8]) -> io::Result<()> {
        let count = message.len().div_ceil(PART_BYTES);
        let _guard = if count > 1 {
            Some(self.large_message.lock().await)
        } else {
            None
        };

        for (index, part) in message.chunks(PART_BYTES).enumerate() {
            let kind = match count {
                1 => WHOLE,
                _ if index + 1 == count => LAST_PART,
                _ => PART,
            };
            write_frame(&mut *self.stream.lock().await, &[&[kind], part].concat()).await?;
        }
        Ok(())
    }

    async fn send(&self, message: &Message) -> io::Result<()> {
        self.write(&message.encode().map_err(io::Error::other)?)
            .await
    }
}

/// The reading side of a connection.
struct MessageReader {
    stream: BufReader<Box<dyn AsyncRead + Unpin>>,
    parts: Vec<u8>,
    /// The permits for `parts`.
    held: Vec<OwnedSemaphorePermit>,
    permits: Arc<Semaphore>,
}

impl MessageReader {
    /// The next known message, and its bytes in memory.
    async fn next(&mut self) -> io::Result<(Message, usize)> {
        loop {
            let frame = timeout(DOWN_AFTER, read_frame(&mut self.stream, PART_BYTES + 1)).await??;
            let text = match frame.split_first() {
                Some((&WHOLE, bytes)) => bytes,
                Some((&kind @ (PART | LAST_PART), bytes))
                    if self.parts.len() + bytes.len() <= MESSAGE_BYTES_MAX =>
                {
                    self.parts.extend_from_slice(bytes);
                    if self.held.len() < self.parts.len() / PERMIT_BYTES {
                        self.held.extend(
                            timeout(DOWN_AFTER, self.permits.clone().acquire_owned()).await?,
                        );
                    }
                    if kind == PART {
                        continue;
                    }
                    self.held.clear();
                    &std::mem::take(&mut self.parts)
                }
                _ => {
                    return Err(io::Error::other(
                        "a frame is invalid, or a message is too large",
                    ));
                }
            };

            let bytes = json::check(text, TREE_BYTES_MAX)?;
            match serde_json::from_slice(text) {
                Ok(message) => return Ok((message, bytes)),
                Err(error) => {
                    tracing::debug!(%error, "an unknown message of another site was skipped")
                }
            }
        }
    }
}

fn split(connection: SiteConnection) -> (MessageReader, Rc<MessageWriter>) {
    let (reader, writer) = tokio::io::split(connection.stream);
    let permits = Arc::new(Semaphore::new(ANSWERS_MAX));
    let reader = MessageReader {
        stream: BufReader::new(Box::new(reader)),
        parts: Vec::new(),
        held: Vec::new(),
        permits,
    };
    let writer = Rc::new(MessageWriter {
        stream: Mutex::new(Box::new(writer)),
        large_message: Mutex::new(()),
    });
    (reader, writer)
}

fn digest(table: &SiteTable) -> u64 {
    hash64(&serde_json::to_vec(&table.sites).unwrap_or_default())
}

/// The asking side of one connection.
struct AskingSide<'a> {
    links: &'a Arc<Links>,
    link: &'a SiteLink,
    writer: Rc<MessageWriter>,
    open: RefCell<BTreeMap<u64, oneshot::Sender<Outcome>>>,
    /// The receiver of the next answer to a heartbeat.
    pong: Cell<Option<oneshot::Sender<Option<SiteTable>>>>,
}

impl AskingSide<'_> {
    /// Passes each response to its caller, and each pong to the heartbeat that waits.
    async fn receive(&self, mut reader: MessageReader) -> io::Result<()> {
        loop {
            let (message, _) = reader.next().await?;
            match message {
                Message::Pong {
                    table,
                    oldest_version,
                } => {
                    self.link.oldest_version.send_if_modified(|known| {
                        known.replace(oldest_version) != Some(oldest_version)
                    });
                    if let Some(pong) = self.pong.take() {
                        drop(pong.send(table));
                    }
                }
                Message::Response { id, outcome } => {
                    let respond = self.open.borrow_mut().remove(&id);
                    if let Some(respond) = respond {
                        drop(respond.send(outcome));
                    }
                }
                Message::Ping { .. } | Message::Request { .. } => {}
            }
        }
    }

    /// Writes the queued requests, except those whose callers no longer wait.
    async fn send_requests(&self) -> io::Result<()> {
        let mut queue = self.link.requests.receiver.lock().await;
        let mut writes = FuturesUnordered::new();
        loop {
            let request = tokio::select! {
                biased;
                Some(written) = writes.next() => {
                    written?;
                    continue;
                }
                Some(request) = queue.recv() => request,
            };

            let QueuedRequest { id, bytes, respond } = request;
            if !respond.is_closed() {
                self.open.borrow_mut().insert(id, respond);
                writes.push(async move { self.writer.write(&bytes).await });
            }
        }
    }

    /// Sends heartbeats until one is not answered in time. An answer can bring a
    /// newer table of sites.
    async fn send_heartbeats(&self) -> io::Result<()> {
        let mut merge: Option<JoinHandle<()>> = None;
        for number in 0_u64.. {
            let (pong, answer) = oneshot::channel();
            let sent_at = Instant::now();
            self.pong.set(Some(pong));
            let digest = self
                .links
                .options
                .sites
                .table()
                .map_or(0, |table| digest(&table));

            let heartbeat = async {
                self.writer.send(&Message::Ping { digest }).await?;
                answer.await.map_err(io::Error::other)
            };
            let late = |_| io::Error::other("a heartbeat was not answered in time");
            let table = timeout(HEARTBEAT_TIME_MAX, heartbeat)
                .await
                .map_err(late)??;
            self.link.record_answer(self.links, sent_at.elapsed());

            if number == 0
                && let Some(events) = self.links.events.upgrade()
            {
                events.on_site_connected(self.link.site);
            }

            // The store must not delay heartbeats. After a failure, the next answer
            // has the table again.
            if let Some(table) =
                table.filter(|_| merge.as_ref().is_none_or(JoinHandle::is_finished))
            {
                let links = self.links.clone();
                let site = self.link.site;
                merge = Some(actix_rt::spawn(async move {
                    drop(links.merge_site_table(site, &table).await)
                }));
            }

            self.open
                .borrow_mut()
                .retain(|_, respond| !respond.is_closed());
            sleep(HEARTBEAT_INTERVAL).await;
        }
        Ok(())
    }
}

impl Links {
    /// Sends a request to another site, and waits for its response.
    pub(crate) async fn exchange(
        &self,
        site: SiteId,
        name: &str,
        body: Value,
        time_max: Duration,
    ) -> Result<Value, SiteError> {
        let unreachable = || SiteError::Unreachable(self.site_name(site));
        let link = self.site_link(site).ok_or_else(unreachable)?;
        let queue = &link.requests;
        let mut is_down = link.is_down.subscribe();

        let id = queue.next_id.fetch_add(1, Ordering::Relaxed);
        let bytes = Message::Request {
            id,
            name: name.to_owned(),
            body,
        }
        .encode()
        .map_err(SiteError::Failed)?;

        let asked = async {
            let _parts = queue
                .open_parts
                .acquire_many(bytes.len().div_ceil(PART_BYTES) as u32)
                .await
                .ok()?;
            let (respond, response) = oneshot::channel();
            queue
                .sender
                .send(QueuedRequest { id, bytes, respond })
                .await
                .ok()?;
            response.await.ok()
        };

        let cut = is_down.wait_for(|is_down| *is_down).map(drop);
        match timeout(time_max, select(pin!(cut), pin!(asked))).await {
            Ok(Either::Right((Some(Outcome::Done(response)), _))) => Ok(response),
            Ok(Either::Right((Some(Outcome::Failed(text)), _))) => Err(SiteError::Failed(text)),
            Ok(Either::Right((Some(Outcome::Unsupported), _))) => {
                Err(SiteError::Unsupported(link.name.clone()))
            }
            _ => Err(unreachable()),
        }
    }

    /// Sends requests and heartbeats until the connection fails. Its open requests fail with it.
    pub(crate) async fn send_site_requests(
        self: &Arc<Self>,
        link: &SiteLink,
        connection: SiteConnection,
    ) -> io::Error {
        let (reader, writer) = split(connection);
        let side = AskingSide {
            links: self,
            link,
            writer,
            open: RefCell::default(),
            pong: Cell::new(None),
        };

        let parts = [
            side.receive(reader).boxed_local(),
            side.send_heartbeats().boxed_local(),
            side.send_requests().boxed_local(),
        ];
        let (ended, ..) = select_all(parts).await;
        ended
            .err()
            .unwrap_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }

    /// Answers the requests and heartbeats of a connection, in a task on this thread.
    pub(crate) fn answer_site_requests(self: &Arc<Self>, connection: SiteConnection) {
        let links = self.clone();
        actix_rt::spawn(async move {
            let error = links.answer_until_failure(connection).await.err();
            tracing::debug!(
                ?error,
                "a connection for the requests of another site has ended"
            );
        });
    }

    /// Answers heartbeats at once, and each request in a task of its own, until
    /// the connection fails.
    async fn answer_until_failure(self: &Arc<Self>, connection: SiteConnection) -> io::Result<()> {
        let peer = connection.peer;
        let Some(events) = self.events.upgrade() else {
            return Ok(());
        };

        let (mut reader, writer) = split(connection);
        // All connections of a site share the permits of its first one.
        reader.permits = self
            .answers
            .lock()
            .entry(peer)
            .or_insert(reader.permits)
            .clone();

        // Responses that wait for the connection end when this value is dropped.
        let is_open = watch::Sender::new(());
        loop {
            let (message, bytes) = reader.next().await?;
            let response = match message {
                Message::Ping { .. } if !self.serves_sites() => return Ok(()),
                Message::Ping { digest: theirs } => {
                    let table = self
                        .options
                        .sites
                        .table()
                        .filter(|table| digest(table) != theirs);
                    Message::Pong {
                        table: table.map(Arc::unwrap_or_clone),
                        oldest_version: self.options.versions.of_cluster(),
                    }
                }
                Message::Request { id, name, body } => {
                    let permit = reader
                        .permits
                        .clone()
                        .try_acquire_many_owned(bytes.div_ceil(PERMIT_BYTES) as u32);
                    let outcome = match (events.on_site_request(peer, name, body), permit) {
                        (None, _) => Outcome::Unsupported,
                        (_, Err(_)) => Outcome::Failed(BUSY.into()),
                        (Some(work), Ok(permit)) => {
                            let answer =
                                respond(id, work, writer.clone(), is_open.subscribe(), permit);
                            actix_rt::spawn(answer);
                            continue;
                        }
                    };
                    Message::Response { id, outcome }
                }
                Message::Pong { .. } | Message::Response { .. } => continue,
            };

            timeout(DOWN_AFTER, writer.send(&response)).await??;
        }
    }
}

/// Completes the work for a request, also if the connection ends meanwhile, and sends the response.
async fn respond(
    id: u64,
    work: LocalBoxFuture<'static, Result<Value, String>>,
    writer: Rc<MessageWriter>,
    mut is_open: watch::Receiver<()>,
    permit: OwnedSemaphorePermit,
) {
    let Ok(result) = timeout(ANSWER_TIME_MAX, work).await else {
        return;
    };

    let encode = |outcome| Message::Response { id, outcome }.encode();
    let bytes = encode(result.map_or_else(Outcome::Failed, Outcome::Done))
        .or_else(|why| encode(Outcome::Failed(why)));

    // A site that reads no responses must not fill the memory with them.
    let more = permit
        .semaphore()
        .try_acquire_many((bytes.as_ref().map_or(0, Vec::len) / PERMIT_BYTES) as u32);
    let bytes = bytes.and_then(|bytes| {
        if more.is_ok() {
            Ok(bytes)
        } else {
            encode(Outcome::Failed(BUSY.into()))
        }
    });

    if let Ok(bytes) = bytes {
        // The reading side notices a failed connection.
        select(pin!(is_open.changed()), pin!(writer.write(&bytes))).await;
    }
}

#[cfg(test)]
mod limit_tests;

#[cfg(test)]
mod tests {
    use muster_proto::site::Site;

    use super::*;

    #[test]
    fn a_request_waits_for_the_connection_and_ends_with_its_size_its_time_or_the_link() {
        actix_rt::System::new().block_on(async {
            let local = crate::testing::node().await;
            let peer = SiteId(1);
            let table = SiteTable {
                me: SiteId(0),
                version: 1,
                sites: vec![Site::default(); 2],
            };
            local.options.sites.set_table(table.clone());
            local.links.add_site_links(&table);
            let ask = |bytes, time_max| {
                local
                    .links
                    .exchange(peer, "weather", "x".repeat(bytes).into(), time_max)
            };
            assert!(matches!(
                ask(1, Duration::ZERO).await,
                Err(SiteError::Unreachable(_))
            ));
            assert!(matches!(
                ask(MESSAGE_BYTES_MAX, DOWN_AFTER).await,
                Err(SiteError::Failed(_))
            ));
            let (near, far) = tokio::io::duplex(4096);
            let link = local.links.site_link(peer).unwrap();
            local.links.answer_site_requests(SiteConnection {
                peer,
                stream: Box::new(far),
            });
            let sending = local.links.send_site_requests(
                &link,
                SiteConnection {
                    peer,
                    stream: Box::new(near),
                },
            );
            let answered = select(
                ask(8 << 20, DOWN_AFTER).boxed_local(),
                sending.boxed_local(),
            )
            .await;
            assert!(matches!(
                answered,
                Either::Left((Err(SiteError::Unsupported(_)), _))
            ));
            link.is_down.send_replace(true);
            assert!(matches!(
                ask(1, DOWN_AFTER).now_or_never(),
                Some(Err(SiteError::Unreachable(_)))
            ));
        });
    }

    #[test]
    fn a_small_message_passes_a_large_one_and_an_unknown_one_is_skipped() {
        actix_rt::System::new().block_on(async {
            let (near, far) = tokio::io::duplex(1024);
            let end = |stream| {
                split(SiteConnection {
                    peer: SiteId(1),
                    stream: Box::new(stream),
                })
            };
            let (_, writer) = end(near);
            let (mut reader, _) = end(far);
            let large = |id| Message::Request {
                id,
                name: "x".repeat(5 * PART_BYTES),
                body: Value::Null,
            };
            let first = large(1);
            let second = large(2);
            let small = async {
                writer.write(b"{\"weather\":{}}").await?;
                writer.send(&Message::Ping { digest: 7 }).await
            };
            let read = async {
                [
                    reader.next().await,
                    reader.next().await,
                    reader.next().await,
                ]
                .map(|it| it.unwrap().0)
            };
            let (.., read) = tokio::join!(writer.send(&first), writer.send(&second), small, read);
            assert!(matches!(
                read,
                [
                    Message::Ping { digest: 7 },
                    Message::Request { .. },
                    Message::Request { .. }
                ]
            ));
            assert_eq!(read[1].encode(), first.encode());
            assert_eq!(read[2].encode(), second.encode());
        });
    }
}
