//! The connection that carries one relayed stream between two sites. An idle link holds no buffers.
//!
//! A stream is relayed if its client has connected to another site than the home of its account.
//! Both sides send heartbeats, so that each notices the loss of the other.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use muster_proto::site::{SiteId, Sites};
use muster_proto::stream::relay::{DATA_BYTES_MAX, FRAME_BYTES_MAX, RelayFrame};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::other_sites::{SiteConnection, SiteStream};

/// The interval of heartbeats.
pub(super) const HEARTBEAT_TIME: Duration = Duration::from_secs(3);
/// The number of intervals without any frame after which the other side counts as lost.
const SILENT_INTERVALS_MAX: u8 = 5;

/// One end of a relay.
pub struct RelayLink {
    pub(in crate::connection) peer: SiteId,
    stream: Box<dyn SiteStream>,
    /// Received bytes. The link stops reading at [`FRAME_BYTES_MAX`].
    input: Vec<u8>,
    output: Vec<u8>,
    /// The number of bytes of `output` that are written.
    sent: usize,
    silent_intervals: u8,
    /// The other side has closed the connection.
    is_closed: bool,
    /// A write has failed. Only this reveals a closed connection while the link does not read.
    has_write_failed: bool,
}

impl RelayLink {
    pub(super) fn new(connection: SiteConnection) -> Self {
        let SiteConnection { peer, stream, .. } = connection;
        Self {
            peer,
            stream,
            input: Vec::new(),
            output: Vec::new(),
            sent: 0,
            silent_intervals: 0,
            is_closed: false,
            has_write_failed: false,
        }
    }

    /// Appends a frame to the output.
    pub fn send(&mut self, frame: &RelayFrame) {
        frame.write(&mut self.output);
    }

    /// Whether output waits for the other side.
    pub(super) fn is_busy(&self) -> bool {
        !self.output.is_empty()
    }

    /// Whether the other side is known to have closed the connection. Earlier frames
    /// may still be unread.
    pub fn is_closed_by_peer(&self) -> bool {
        self.is_closed
    }

    /// Takes bytes of the stream, after all earlier output is written.
    pub fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_flush(cx))?;

        let taken = bytes.len().min(DATA_BYTES_MAX);
        RelayFrame::write_data(&bytes[..taken], &mut self.output);
        Poll::Ready(Ok(taken))
    }

    /// Writes the output. An error discards it.
    pub fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.is_busy() {
            return Poll::Ready(Ok(()));
        }

        let written = ready!(self.poll_write_output(cx));
        self.output = Vec::new();
        self.sent = 0;
        self.has_write_failed |= written.is_err();
        Poll::Ready(written)
    }

    fn poll_write_output(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.sent < self.output.len() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.output[self.sent..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.sent += written,
            }
        }
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    /// Closes the sending side.
    pub fn poll_shutdown(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    /// The next frame. `None`: the connection has ended, or its bytes are no frame.
    pub(super) fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<RelayFrame>> {
        loop {
            match RelayFrame::read(&self.input) {
                Ok(Some((frame, size))) => {
                    self.input.drain(..size);
                    if self.input.is_empty() {
                        self.input = Vec::new();
                    }
                    return Poll::Ready(Some(frame));
                }
                Ok(None) if !self.is_closed => ready!(self.poll_read(cx)),
                Ok(None) => return Poll::Ready(None),
                Err(_) => {
                    tracing::warn!(
                        site = self.peer.0,
                        "a relayed stream ends, because a frame is unreadable"
                    );
                    return Poll::Ready(None);
                }
            }
        }
    }

    /// Appends one read to the input. Any result counts as a sign of life.
    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        crate::connection::io::with_read_buffer(|buffer: &mut ReadBuf<'_>| {
            let read = ready!(Pin::new(&mut self.stream).poll_read(cx, buffer));
            self.is_closed = read.is_err() || buffer.filled().is_empty();
            self.input.extend_from_slice(buffer.filled());
            self.silent_intervals = 0;
            Poll::Ready(())
        })
    }

    /// Sends a heartbeat, and returns whether the other side is alive. The caller must poll the
    /// link again afterwards.
    pub(super) fn beat(&mut self, sites: &Sites) -> bool {
        if !self.is_busy() {
            self.send(&RelayFrame::Heartbeat);
        }

        // Heartbeats also count while the caller takes no frames.
        let cx = &mut Context::from_waker(Waker::noop());
        while !self.is_closed && self.input.len() < FRAME_BYTES_MAX && self.poll_read(cx).is_ready()
        {
        }

        if self.input.len() >= FRAME_BYTES_MAX && !self.has_write_failed {
            // The input buffer is full, so this side reads no heartbeats. It relies on the node's
            // general knowledge of whether that site is reachable.
            self.silent_intervals = 0;
            return !sites.is_down(self.peer);
        }

        self.silent_intervals = self.silent_intervals.saturating_add(1);
        self.silent_intervals <= SILENT_INTERVALS_MAX
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::duplex;

    use super::*;

    fn pair() -> [RelayLink; 2] {
        let (one, other) = duplex(1024 * 1024);
        [one, other].map(|end| {
            RelayLink::new(SiteConnection {
                peer: SiteId(1),
                stream: Box::new(end),
            })
        })
    }

    #[test]
    fn only_silence_ends_a_link_whose_frames_are_not_taken() {
        let [mut one, mut other] = pair();
        let sites = Sites::default();
        for _ in 0..3 * SILENT_INTERVALS_MAX {
            assert!(one.beat(&sites) && other.beat(&sites));
            let cx = &mut Context::from_waker(Waker::noop());
            assert!(one.poll_flush(cx).is_ready() && other.poll_flush(cx).is_ready());
        }
        let beats = (0..u8::MAX).take_while(|_| one.beat(&sites)).count();
        assert_eq!(beats, usize::from(SILENT_INTERVALS_MAX));
    }

    #[test]
    fn a_slow_reader_stops_the_writer_and_a_cut_ends_its_link() {
        let [mut writer, mut reader] = pair();
        let sites = Sites::default();
        let cx = &mut Context::from_waker(Waker::noop());
        while writer.poll_write(cx, &[b'x'; 100_000]).is_ready() {}
        assert!((0..3 * SILENT_INTERVALS_MAX).all(|_| reader.beat(&sites)));
        assert!(
            writer.output.len() <= FRAME_BYTES_MAX
                && reader.input.len() <= FRAME_BYTES_MAX + DATA_BYTES_MAX
        );
        sites.set_down(SiteId(1), true);
        assert!(!reader.beat(&sites));
    }

    #[test]
    fn a_slow_reader_notices_that_the_writer_has_closed_the_connection() {
        let [mut writer, mut reader] = pair();
        let sites = Sites::default();
        let cx = &mut Context::from_waker(Waker::noop());
        while writer.poll_write(cx, &[b'x'; 100_000]).is_ready() {}
        assert!(reader.beat(&sites));
        drop(writer);
        assert!(matches!(reader.poll_flush(cx), Poll::Ready(Err(_))));
        assert!(!(0..=SILENT_INTERVALS_MAX).all(|_| reader.beat(&sites)));
    }
}
