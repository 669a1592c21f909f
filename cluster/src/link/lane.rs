//! The lane of a [link](crate::link). It runs on the application's threads, so a message passes no
//! additional thread, and control frames do not wait behind messages.
//!
//! `connection::run` starts the lane after the handshake. The lane holds the guard of its remote's
//! [`link_lock`](crate::link::Remote::link_lock). It writes the frames of its
//! [outbox](crate::link::outbox), and the [draft](crate::Draft). `remote.received` counts frames; a
//! new connection resumes after that number. `remote.gone` is set when a view has removed the peer.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{ReadHalf, WriteHalf};
use tokio::runtime::Handle;
use tokio::sync::{OwnedMutexGuard, oneshot};
use tokio::task::{JoinSet, spawn_blocking};

use super::connection::{self, BufferedStream};
use super::stream::Stream;
use super::{Delivery, LinkContext, LinkError, Remote};
use crate::map::HashMap;
use crate::wire::frame::{self, FrameError, Kind, PAYLOAD_MAX};
use crate::wire::{Control, codec};
use crate::{NodeId, metrics, simulation};

/// Received messages are confirmed after so many bytes, and at the latest with the next ping.
const CONFIRM_BYTES: usize = 128 << 10;
/// They are also confirmed after so many messages.
const CONFIRM_MESSAGES: u64 = 512;
/// Bytes that are read at once.
const READ_BYTES: usize = 64 << 10;
/// From this number of threads on, a lane decodes on one thread and encodes on another.
const SPLIT_THREADS_MIN: usize = 8;

/// The threads on which lanes run.
#[derive(Debug)]
pub(crate) struct Lanes {
    runtimes: Vec<Handle>,
    next: AtomicUsize,
}

impl Lanes {
    /// Uses the threads round-robin. Without threads, lanes run on the caller's.
    pub(crate) fn new(runtimes: Vec<Handle>) -> Lanes {
        Lanes {
            runtimes,
            next: AtomicUsize::new(0),
        }
    }

    /// Runs a lane until it or the set of tasks ends. `guard` is dropped at the end.
    pub(super) fn start(
        &self,
        context: &LinkContext,
        remote: &Arc<Remote>,
        lane: BufferedStream,
        guard: OwnedMutexGuard<()>,
    ) -> JoinSet<Result<(), LinkError>> {
        let mut alone = JoinSet::new();
        let context = context.clone();
        let remote = remote.clone();
        let reading = self.next_thread();
        let writing = (self.runtimes.len() >= SPLIT_THREADS_MIN)
            .then(|| self.next_thread())
            .flatten();

        let body = async move { run(&context, &remote, lane, Arc::new(guard), writing).await };
        match reading {
            None => alone.spawn_local(body),
            Some(thread) => alone.spawn_on(body, &thread),
        };
        alone
    }

    fn next_thread(&self) -> Option<Handle> {
        let index = self
            .next
            .fetch_add(1, Ordering::Relaxed)
            .checked_rem(self.runtimes.len())?;
        Some(self.runtimes[index].clone())
    }
}

/// Reads on this thread. Writes on the thread `writing`, if there is one.
async fn run(
    context: &LinkContext,
    remote: &Arc<Remote>,
    mut lane: BufferedStream,
    guard: Arc<OwnedMutexGuard<()>>,
    writing: Option<Handle>,
) -> Result<(), LinkError> {
    // The handshake ran on the cluster's thread, whose runtime would otherwise
    // still poll the socket.
    lane.stream.move_to_this_thread()?;
    let (reader, writer) = tokio::io::split(lane.stream);

    let written = async {
        let body = write(remote.clone(), writer, guard.clone());
        let Some(thread) = writing else {
            return body.await;
        };

        let mut alone = JoinSet::new();
        alone.spawn_on(body, &thread);
        alone
            .join_next()
            .await
            .and_then(Result::ok)
            .unwrap_or(Err(LinkError::Reset))
    };

    tokio::select! {
        biased;
        end = read(context, remote, reader, lane.buffer) => end,
        end = written => end,
    }
}

/// Writes the peer's outbox and draft until the connection fails.
///
/// The writer holds the guard too, so it cannot take frames that belong to the next connection.
async fn write(
    remote: Arc<Remote>,
    writer: WriteHalf<Stream>,
    _guard: Arc<OwnedMutexGuard<()>>,
) -> Result<(), LinkError> {
    tokio::select! {
        biased;
        // Sends content of the draft that is not urgent, after at most 200 ms. It never completes.
        end = remote.flush_delayed() => end,
        // `false`: the draft is flushed only if a part of it is urgent.
        end = connection::write(&remote.outbox, writer, || remote.flush_draft(false)) => end,
    }
}

/// Reads frames and delivers their messages until the connection fails. Confirms them to
/// the peer in batches.
async fn read(
    context: &LinkContext,
    remote: &Remote,
    mut reader: ReadHalf<Stream>,
    mut buffer: bytes::BytesMut,
) -> Result<(), LinkError> {
    let messages = metrics::muster_link_messages_total("in");
    let bytes = metrics::muster_link_bytes_total("in");
    let mut unconfirmed_messages = 0;
    let mut unconfirmed_bytes = 0;
    let mut parts = PartialMessage::of(remote);

    loop {
        let mut count = 0;
        while let Some((kind, payload)) = frame::split(&mut buffer, PAYLOAD_MAX)? {
            if kind == Kind::Control {
                let Control::Ack { received } = codec::decode(&payload)? else {
                    return Err(LinkError::UnexpectedFrame);
                };
                remote.outbox.confirm(received);
                continue;
            }

            if remote.gone.load(Ordering::Relaxed) {
                return Err(LinkError::Reset);
            }

            count += 1;
            unconfirmed_bytes += payload.len();

            // This frame completes a message that takes several frames.
            if let (Kind::Message(version), false) = (kind, parts.bytes.is_empty()) {
                let decoded = parts.decode(context, version, payload).await?;
                if remote.gone.load(Ordering::Relaxed) {
                    return Err(LinkError::Reset);
                }

                remote.received.fetch_add(1, Ordering::Relaxed);
                match decoded {
                    Ok(deliver) => deliver(&remote.peer),
                    // The bytes cannot be decoded. This second attempt fails too, and
                    // reports the error.
                    Err(whole) => deliver_message(context, remote, version, &whole),
                }
                continue;
            }

            // The message is counted before it is delivered. If the connection breaks here, the
            // peer must not send it again.
            remote.received.fetch_add(1, Ordering::Relaxed);
            match kind {
                Kind::Message(version) => deliver_message(context, remote, version, &payload),
                // Only a part reaches this arm, because control frames were handled above.
                Kind::Part(_) | Kind::Control => parts.add(&payload)?,
            }
        }

        messages.increment(count);
        unconfirmed_messages += count;
        if unconfirmed_messages >= CONFIRM_MESSAGES || unconfirmed_bytes >= CONFIRM_BYTES {
            unconfirmed_messages = 0;
            unconfirmed_bytes = 0;
            let received = remote.received.load(Ordering::Relaxed);
            remote
                .outbox
                .push_control(&codec::control(&Control::Ack { received })?);
        }

        bytes.increment(connection::fill(&mut reader, &mut buffer, READ_BYTES).await?);
    }
}

/// Delivers one message. A message that cannot be decoded is counted and logged with its kind.
fn deliver_message(context: &LinkContext, remote: &Remote, version: u8, payload: &[u8]) {
    // The sink decodes the message and passes it to the application. It also tells the application
    // of a message that it cannot decode.
    let Err((kind, error)) = context
        .receivers
        .sink
        .deliver(&remote.peer, version, payload)
    else {
        return;
    };

    metrics::muster_link_unreadable_total(kind).increment(1);
    if let Some(times) = context.log_throttle.due(kind) {
        let peer = &remote.peer.node;
        tracing::error!(%peer, kind, version, times, %error, "a message of another node cannot be decoded; compare the versions of the nodes");
    }
}

/// The received part of a message that takes several frames. If the connection breaks, the next
/// one brings the rest.
struct PartialMessage<'a> {
    remote: &'a Remote,
    bytes: Arc<Vec<u8>>,
}

impl<'a> PartialMessage<'a> {
    fn of(remote: &'a Remote) -> PartialMessage<'a> {
        let mut parts = remote.parts.lock();
        PartialMessage {
            remote,
            bytes: std::mem::take(&mut *parts),
        }
    }

    fn add(&mut self, part: &[u8]) -> Result<(), FrameError> {
        self.check_length(part)?;
        Arc::make_mut(&mut self.bytes).extend_from_slice(part);
        Ok(())
    }

    fn check_length(&self, more: &[u8]) -> Result<(), FrameError> {
        match self.bytes.len() + more.len() {
            length if length > codec::MESSAGE_MAX => Err(FrameError::Oversized(length)),
            _ => Ok(()),
        }
    }

    /// Decodes the message that ends with this part. Large messages are snapshots, which can
    /// take some time, so that happens on a thread for slow work. Returns the bytes if they
    /// cannot be decoded.
    ///
    /// The last part does not count as received yet. If the connection breaks meanwhile, the
    /// peer sends it again.
    async fn decode(
        &mut self,
        context: &LinkContext,
        version: u8,
        last: Bytes,
    ) -> Result<Result<Delivery, Vec<u8>>, LinkError> {
        self.check_length(&last)?;
        let first = self.bytes.clone();
        let sink = context.receivers.sink.clone();
        let work = move || {
            let whole = [&first[..], &last[..]].concat();
            sink.decode(version, &whole).ok_or(whole)
        };

        let decoded = if simulation::is_active() {
            work()
        } else {
            spawn_blocking(work).await.map_err(|_| LinkError::Reset)?
        };

        self.bytes = Arc::default();
        Ok(decoded)
    }
}

impl Drop for PartialMessage<'_> {
    fn drop(&mut self) {
        let mut parts = self.remote.parts.lock();
        *parts = std::mem::take(&mut self.bytes);
    }
}

/// Lanes that peers were asked to open.
#[derive(Default)]
pub(crate) struct ExpectedLanes(Mutex<LanesByKey>);

type LanesByKey = HashMap<u64, (NodeId, oneshot::Sender<BufferedStream>)>;

/// When this is dropped, its lane is no longer expected.
pub(super) struct ExpectedLaneGuard<'a> {
    lanes: &'a ExpectedLanes,
    /// The key with which the lane must begin.
    pub(super) key: u64,
    /// Receives the connection.
    pub(super) lane: oneshot::Receiver<BufferedStream>,
}

impl ExpectedLanes {
    /// Expects a lane from that node, under a new random key.
    pub(super) fn expect(&self, from: &NodeId) -> ExpectedLaneGuard<'_> {
        let (sender, lane) = oneshot::channel();
        let key = simulation::random();
        self.lock().insert(key, (from.clone(), sender));
        ExpectedLaneGuard {
            lanes: self,
            key,
            lane,
        }
    }

    /// Passes a connection that began with that key to the task that waits for it.
    ///
    /// # Errors
    /// No task waits for the key, or the connection belongs to another node.
    pub(super) fn hand_over(
        &self,
        key: u64,
        lane: BufferedStream,
        cluster: &str,
    ) -> Result<(), LinkError> {
        let Some((node, sender)) = self.lock().remove(&key) else {
            return Err(LinkError::UnexpectedLane);
        };
        // The certificate must name the expected node or the cluster. The key is
        // used up either way.
        if !lane.stream.peer_is(&node, cluster) {
            return Err(LinkError::Name);
        }

        sender.send(lane).map_err(|_| LinkError::UnexpectedLane)
    }

    fn lock(&self) -> MutexGuard<'_, LanesByKey> {
        self.0.lock()
    }
}

impl Drop for ExpectedLaneGuard<'_> {
    fn drop(&mut self) {
        self.lanes.lock().remove(&self.key);
    }
}
