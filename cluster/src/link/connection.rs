//! An established link, until it breaks or is reset: the connection for control
//! frames, and its lane.
//!
//! `dial.rs` and `accept.rs` call `run` after the handshake. Each of the two connections has an
//! [outbox](crate::link::outbox).

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::OwnedMutexGuard;
use tokio::time::timeout;

use super::outbox::Outbox;
use super::stream::Stream;
use super::{Event, LinkContext, LinkError, Remote, heartbeat};
use crate::wire::frame::{self, Kind, PAYLOAD_MAX};
use crate::wire::{Control, codec};
use crate::{Epoch, metrics};

/// Bytes that are read at once.
const READ_BYTES: usize = 2 << 10;
/// The padding with which a new lane is tested. It fills a jumbo frame.
const PADDING_BYTES: usize = 9_000;
/// So many failed tests in a row are logged. A single one can have met a busy or dying peer.
const FAILED_TESTS_LOGGED: u32 = 2;
/// A failed test shows for this time that the peer runs. It covers the pause until the next test.
const FAILED_TEST_VALID_FOR: Duration = Duration::from_secs(30);
/// A test that fails within this time was refused by the peer. Lost packets cause a timeout instead.
const REFUSAL_TIME_MAX: Duration = Duration::from_secs(1);
/// How long the last bytes of an ended peer are read.
const LAST_READ_MAX: Duration = Duration::from_millis(200);

/// A connection, and the bytes that followed its first frame.
pub(super) struct BufferedStream {
    pub(super) stream: Stream,
    pub(super) buffer: BytesMut,
}

/// Reads one control frame of the handshake, before the peer is known.
pub(super) async fn read_control(
    begun: &mut BufferedStream,
    max: usize,
) -> Result<Control, LinkError> {
    loop {
        match frame::split(&mut begun.buffer, max)? {
            Some((Kind::Control, payload)) => return Ok(codec::decode(&payload)?),
            Some((Kind::Message(_) | Kind::Part(_), _)) => return Err(LinkError::UnexpectedFrame),
            None => fill(&mut begun.stream, &mut begun.buffer, READ_BYTES).await?,
        };
    }
}

/// The tests of a peer's lanes since the last passed one. A timeout cancels a test, so each counts
/// from its beginning.
#[derive(Debug, Default)]
pub(super) struct FailedTests {
    count: u32,
    /// Those that the peer has refused.
    refused: u32,
    valid_until: Duration,
}

impl FailedTests {
    /// Returns whether the earlier failures must be logged.
    fn begin(&mut self, now: Duration) -> bool {
        self.count = self.count.saturating_add(1);
        self.valid_until = now + FAILED_TEST_VALID_FOR;
        self.count > FAILED_TESTS_LOGGED
    }

    pub(super) fn is_recent(&self, now: Duration) -> bool {
        now < self.valid_until
    }

    /// Whether the peer keeps refusing the test, as a build with another handshake does.
    pub(super) fn is_refused(&self, now: Duration) -> bool {
        self.is_recent(now) && self.count > FAILED_TESTS_LOGGED && self.refused > self.count / 2
    }

    /// Records the error of a test that has taken this time.
    fn fail(&mut self, after: Duration) {
        self.refused += u32::from(after < REFUSAL_TIME_MAX);
    }
}

/// Ends the handshake with a test of the lane.
///
/// A network that drops large packets still passes pings. This test keeps such a link closed, so
/// that one of its nodes stays without slots.
pub(super) async fn test_lane(
    context: &LinkContext,
    remote: &Remote,
    lane: BufferedStream,
) -> Result<BufferedStream, LinkError> {
    let began = context.now();
    let keeps_failing = remote.failed_tests.lock().begin(began);
    if keeps_failing && context.log_throttle.due("lane test").is_some() {
        if remote.is_incompatible() {
            tracing::error!(
                peer = %remote.peer.node,
                "a node answers, but the two builds cannot work together; compare their versions, \
                 and stop all nodes of the older one"
            );
        } else {
            tracing::error!(
                peer = %remote.peer.node,
                bytes = PADDING_BYTES,
                "a node answers, but large packets do not pass its link; one of both nodes takes no slots until they do. \
                 Check the MTU of the network between them"
            );
        }
    }

    let tested = exchange_padding(lane).await;
    let mut failed_tests = remote.failed_tests.lock();
    if tested.is_ok() {
        *failed_tests = FailedTests::default();
    } else {
        failed_tests.fail(context.now().saturating_sub(began));
    }
    tested
}

/// Both nodes send padding over the lane, and confirm that of the other node.
async fn exchange_padding(mut lane: BufferedStream) -> Result<BufferedStream, LinkError> {
    lane.stream.write_all(&[0; PADDING_BYTES]).await?;
    lane.stream.flush().await?;

    while lane.buffer.len() < PADDING_BYTES {
        fill(&mut lane.stream, &mut lane.buffer, PADDING_BYTES).await?;
    }
    lane.buffer.advance(PADDING_BYTES);

    write_control(&mut lane.stream, &[Control::Ack { received: 0 }]).await?;
    match read_control(&mut lane, READ_BYTES).await? {
        Control::Ack { .. } => Ok(lane),
        _ => Err(LinkError::UnexpectedFrame),
    }
}

/// Writes control frames.
pub(super) async fn write_control(
    stream: &mut Stream,
    controls: &[Control],
) -> Result<(), LinkError> {
    for control in controls {
        stream.write_all(&codec::control(control)?).await?;
    }
    Ok(stream.flush().await?)
}

/// Reads more bytes and returns their number.
pub(super) async fn fill(
    reader: &mut (impl AsyncReadExt + Unpin),
    buffer: &mut BytesMut,
    at_once: usize,
) -> Result<u64, LinkError> {
    if buffer.capacity() - buffer.len() < at_once / 4 {
        buffer.reserve(at_once);
    }

    match reader.read_buf(buffer).await? {
        0 => Err(std::io::Error::from(std::io::ErrorKind::UnexpectedEof).into()),
        read => Ok(read as u64),
    }
}

/// Runs the link until it ends. `peer_received` is the number of messages that the peer has
/// reported as received; `guard` holds [`Remote::link_lock`].
pub(super) async fn run(
    context: &LinkContext,
    remote: &Arc<Remote>,
    control_stream: BufferedStream,
    lane: BufferedStream,
    peer_received: u64,
    peer_epoch: Epoch,
    guard: OwnedMutexGuard<()>,
) {
    // `remote.gone` means that the peer is no longer a member. `remote.reset` is a request to
    // end the link: it is silent or stuck, a newer one replaces it, or the peer is gone. The
    // task listens for a reset before it checks `gone`. Otherwise it could miss a removal
    // between the two steps.
    let mut reset = pin!(remote.reset.notified());
    reset.as_mut().enable();
    if remote.gone.load(Ordering::Relaxed) {
        return;
    }

    // Messages that the peer has not received are written again. Control frames of the old
    // connection are dropped.
    remote.outbox.rewind(peer_received);
    remote.control_outbox.rewind(0);

    // The epoch goes first. The peer counts an answer to its ping for its lease only if this node
    // knows no newer view.
    let known = Control::Known {
        epoch: context.epoch(),
    };
    remote.known_epoch.store(0, Ordering::Relaxed);
    remote
        .control_outbox
        .push_control(&codec::control(&known).expect("a number fits into a frame"));

    // `link` marks the link as up, and reports it to the membership. Its drop reports the loss.
    let link = LinkGuard::begin(context, remote, peer_epoch);
    // Resets the count of unanswered pings, and sends the first ping.
    heartbeat::begin(context, remote);

    // `lane` is a set with one task, which holds the guard. Dropping the set aborts that task.
    let mut lane = context.receivers.lanes.start(context, remote, lane, guard);
    let (reader, writer) = tokio::io::split(control_stream.stream);
    let end = tokio::select! {
        biased;
        end = read(context, remote, reader, control_stream.buffer) => end,
        end = write(&remote.control_outbox, writer, || ()) => end,
        Some(end) = lane.join_next() => end.unwrap_or(Err(LinkError::Reset)),
        () = reset => Err(LinkError::Reset),
    };

    // The lane may still hold the last messages of a peer that has ended.
    if !matches!(end, Err(LinkError::Reset)) {
        let _ = timeout(LAST_READ_MAX, lane.join_next()).await;
    }
    drop(link);

    if let Err(error) = end {
        match error {
            LinkError::Frame(_) | LinkError::Codec(_) | LinkError::UnexpectedFrame => {
                // The peer has violated the protocol. `refused` counts that, and
                // logs it once a minute.
                context.refused(error.label(), remote.address, &error);
            }
            other => {
                tracing::info!(peer = %remote.peer.node, reason = %other, "the link to a node has closed")
            }
        }
    }
}

/// A running link. Its end is reported even if its task is aborted.
struct LinkGuard<'a> {
    context: &'a LinkContext,
    remote: &'a Remote,
}

impl<'a> LinkGuard<'a> {
    fn begin(context: &'a LinkContext, remote: &'a Remote, peer_epoch: Epoch) -> LinkGuard<'a> {
        remote.up.send_replace(true);
        metrics::muster_link_up().increment(1);
        context.report(Event::Up(remote.peer.incarnation, peer_epoch));
        LinkGuard { context, remote }
    }
}

impl Drop for LinkGuard<'_> {
    fn drop(&mut self) {
        self.remote.up.send_replace(false);
        metrics::muster_link_up().decrement(1);
        metrics::muster_link_lost_total().increment(1);
        self.context
            .report(Event::Lost(self.remote.peer.incarnation));
    }
}

/// Reads and handles control frames until the connection fails.
async fn read(
    context: &LinkContext,
    remote: &Remote,
    mut reader: ReadHalf<Stream>,
    mut buffer: BytesMut,
) -> Result<(), LinkError> {
    let bytes = metrics::muster_link_bytes_total("in");
    loop {
        while let Some((kind, payload)) = frame::split(&mut buffer, PAYLOAD_MAX)? {
            if kind != Kind::Control {
                return Err(LinkError::UnexpectedFrame);
            }
            handle_received(context, remote, codec::decode(&payload)?)?;
        }

        bytes.increment(fill(&mut reader, &mut buffer, READ_BYTES).await?);
        // Records when the peer was last heard, unless it leaves this node's pings unanswered.
        heartbeat::record_activity(context, remote);
    }
}

/// Handles a control frame.
fn handle_received(
    context: &LinkContext,
    remote: &Remote,
    control: Control,
) -> Result<(), LinkError> {
    match control {
        Control::Ping {
            sent,
            received,
            time_millis,
        } => {
            // A ping also carries the peer's cluster time, and confirms the messages
            // that it has received.
            context.time.receive(time_millis, context.now());
            remote.outbox.confirm(received);
            heartbeat::handle_ping(context, remote, sent);
        }
        Control::Pong { sent, received } => {
            remote.outbox.confirm(received);
            heartbeat::handle_pong(context, remote, sent);
        }
        Control::Known { epoch } => {
            // The peer reports the epoch of its view. While that is above this node's epoch, the
            // peer's answers to pings do not extend this node's lease.
            remote.known_epoch.store(epoch.0, Ordering::Relaxed);
            context.report(Event::Control(remote.peer.incarnation, control));
        }
        Control::View { .. }
        | Control::Propose { .. }
        | Control::RequestVote { .. }
        | Control::Vote { .. } => {
            context.report(Event::Control(remote.peer.incarnation, control));
        }
        // These frames belong to the handshake, and `Ack` belongs to the lane.
        Control::Hello(_)
        | Control::Welcome(_)
        | Control::Refuse(_)
        | Control::Lane { .. }
        | Control::Ack { .. } => return Err(LinkError::UnexpectedFrame),
    }
    Ok(())
}

/// Writes waiting frames until the connection fails.
///
/// Both connections of a link use this. The lane's `flush_draft` moves the application's unfinished
/// batch into the outbox just before a write.
pub(super) async fn write(
    outbox: &Outbox,
    mut writer: WriteHalf<Stream>,
    flush_draft: impl Fn() + Copy,
) -> Result<(), LinkError> {
    let messages = metrics::muster_link_messages_total("out");
    let bytes = metrics::muster_link_bytes_total("out");
    loop {
        // `take` waits for frames. It keeps messages in the outbox until the peer confirms them.
        let writing = outbox.take(flush_draft).await;
        if !writing.control.is_empty() {
            writer.write_all(&writing.control).await?;
        }
        writer.write_all(&writing.messages).await?;

        messages.increment(writing.new_messages);
        bytes.increment((writing.control.len() + writing.messages.len()) as u64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_tests_that_keep_failing_at_once_show_another_build() {
        let is_refused = |seconds: &[u64]| {
            let mut tests = FailedTests::default();
            for after in seconds {
                tests.begin(Duration::ZERO);
                tests.fail(Duration::from_secs(*after));
            }
            assert!(!tests.is_refused(FAILED_TEST_VALID_FOR));
            tests.is_refused(Duration::ZERO)
        };

        assert!(is_refused(&[0, 0, 0]) && is_refused(&[5, 0, 0]));
        assert!(!is_refused(&[0, 0]), "a dying peer");
        assert!(!is_refused(&[5, 0, 5, 5]), "a network that loses packets");
    }
}
