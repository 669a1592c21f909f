//! A simulated connection. Bytes arrive late but in order, or not at all.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::{Buf, Bytes};
use muster_cluster::simulation::Pipe;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until};

use crate::network::{HostId, Network, OUTSIDE};

/// The maximum amount of data in transit in one direction, in bytes. Beyond it the writer waits.
const WINDOW: usize = 256 << 10;

/// All bytes that were written in one direction of a connection.
pub type Recording = Arc<Mutex<Vec<u8>>>;

/// A connection as the network sees it.
pub struct PipeState {
    /// The location that opened it, and the other one.
    places: [HostId; 2],
    lanes: [Mutex<Direction>; 2],
    opened_at: Instant,
}

/// One direction: from `places[i]` to the other location.
struct Direction {
    flying: VecDeque<(Instant, Bytes)>,
    bytes: usize,
    last: Instant,
    /// The arrival time of the first write that is no control frame. It is the
    /// padding of the handshake.
    padding_at: Option<Instant>,
    /// The same for the next such write. A stall holds back all data from one of these times on.
    first_message_at: Option<Instant>,
    /// The end of the direction: after the data in transit, or at once.
    end: Option<(Instant, Closing)>,
    reader: Option<Waker>,
    writer: Option<Waker>,
    recording: Option<Recording>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Closing {
    /// The writer has closed the connection, or its process has ended.
    End,
    /// The connection was reset.
    Reset,
    /// The machine of the writer is gone without a notification.
    Silence,
}

/// One end of a connection. Closes the connection when dropped.
pub struct End {
    wire: Arc<PipeState>,
    side: usize,
    network: Network,
    alarm: Option<Pin<Box<Sleep>>>,
}

impl Direction {
    fn new(recording: Option<Recording>) -> Self {
        let flying = VecDeque::new();
        let last = Instant::now();
        Self {
            flying,
            bytes: 0,
            last,
            padding_at: None,
            first_message_at: None,
            end: None,
            reader: None,
            writer: None,
            recording,
        }
    }

    fn wake(&mut self) {
        self.reader
            .take()
            .into_iter()
            .chain(self.writer.take())
            .for_each(Waker::wake);
    }

    fn close(&mut self, at: Instant, how: Closing) {
        if self
            .end
            .is_none_or(|(_, before)| before == Closing::End && how != Closing::End)
        {
            self.end = Some((at, how));
        }
        self.wake();
    }
}

impl PipeState {
    /// Whether the connection is between these locations.
    pub fn is_between(&self, one: HostId, other: HostId) -> bool {
        self.places == [one, other] || self.places == [other, one]
    }

    /// Wakes both ends.
    pub fn wake(&self) {
        for lane in self.lanes.iter() {
            lane.lock().wake();
        }
    }

    /// Resets the connection. Data in transit is lost.
    pub fn reset(&self) {
        for lane in &self.lanes {
            let mut lane = lane.lock();
            lane.flying.clear();
            lane.close(Instant::now(), Closing::Reset);
        }
    }

    /// The process at this end has ended. Its last data still arrives, unless it is lost.
    pub fn lose(&self, place: HostId, silently: bool, lost: bool) {
        for side in (0..2).filter(|side| self.places[*side] == place) {
            let mut lane = self.lanes[side].lock();
            if lost {
                // A client keeps what has arrived, also if it reads later.
                let is_to_client = self.places[1 - side] == OUTSIDE;
                lane.flying
                    .retain(|(at, _)| is_to_client && *at < Instant::now());
            }
            let at = lane.last.max(Instant::now());
            lane.close(
                at,
                if silently {
                    Closing::Silence
                } else {
                    Closing::End
                },
            );
        }
    }
}

impl End {
    /// Both ends of a new connection.
    pub fn pair(network: Network, from: HostId, to: HostId) -> (End, End, Arc<PipeState>) {
        let lanes = [(from, to), (to, from)]
            .map(|(from, to)| Mutex::new(Direction::new(network.new_recording(from, to))));
        let wire = Arc::new(PipeState {
            places: [from, to],
            lanes,
            opened_at: Instant::now(),
        });
        let end = |side| End {
            wire: wire.clone(),
            side,
            network: network.clone(),
            alarm: None,
        };
        (end(0), end(1), wire)
    }

    fn places(&self) -> (HostId, HostId) {
        (self.wire.places[self.side], self.wire.places[1 - self.side])
    }

    /// Wakes the reader at that time.
    fn wait_until(&mut self, at: Instant, cx: &mut Context<'_>) -> Poll<()> {
        let alarm = match &mut self.alarm {
            Some(alarm) => {
                if alarm.deadline() != at {
                    alarm.as_mut().reset(at);
                }
                alarm
            }
            none => none.insert(Box::pin(sleep_until(at))),
        };
        alarm.as_mut().poll(cx)
    }
}

/// Whether a write between two nodes is a handshake, a ping or another control frame. The fifth
/// byte of a frame is its kind.
fn is_control_frame(bytes: &[u8]) -> bool {
    bytes.get(4) == Some(&1)
}

impl Pipe for End {
    fn is_closed_by_peer(&self) -> bool {
        let (me, peer) = self.places();
        let closed = self.wire.lanes[1 - self.side].lock().end;
        let is_known =
            |(at, how)| how == Closing::Reset || how == Closing::End && at <= Instant::now();
        closed.is_some_and(is_known) && self.network.passes(peer, me)
    }
}

impl AsyncRead for End {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let (me, peer) = this.places();
        let wire = this.wire.clone();
        let mut lane = wire.lanes[1 - this.side].lock();
        if let Some((_, Closing::Reset)) = lane.end {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        lane.reader = Some(cx.waker().clone());
        if !this.network.passes(peer, me) {
            return Poll::Pending;
        }
        let stall = this.network.stall_of(peer, me, wire.opened_at);
        let first_message = stall.and_then(|it| {
            if it.passes_handshakes {
                lane.first_message_at
            } else {
                lane.padding_at
            }
        });
        let is_held = |at: Instant| first_message.is_some_and(|first| first <= at);
        let now = Instant::now();
        let mut read = false;
        while buf.remaining() > 0
            && let Some((at, bytes)) = lane.flying.front_mut()
            && *at <= now
            && !is_held(*at)
        {
            let part = bytes.split_to(bytes.len().min(buf.remaining()));
            buf.put_slice(&part);
            read = true;
            if !bytes.has_remaining() {
                lane.flying.pop_front();
            }
            lane.bytes -= part.len();
        }
        if read {
            lane.writer.take().into_iter().for_each(Waker::wake);
            return Poll::Ready(Ok(()));
        }
        let next = match (lane.flying.front(), lane.end) {
            (Some((at, _)), _) if is_held(*at) => return Poll::Pending,
            (Some((at, _)), _) => *at,
            (None, Some((at, Closing::End))) if at <= now => return Poll::Ready(Ok(())),
            (None, Some((at, Closing::End))) => at,
            (None, _) => return Poll::Pending,
        };
        drop(lane);
        match this.wait_until(next, cx) {
            Poll::Ready(()) => {
                // Timers have a resolution of one millisecond.
                cx.waker().wake_by_ref();
                Poll::Pending
            }
            Poll::Pending => Poll::Pending,
        }
    }
}

impl AsyncWrite for End {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let (me, peer) = this.places();
        let wire = this.wire.clone();
        // The end of the other side is visible in the direction from there.
        let back = wire.lanes[1 - this.side].lock().end;
        let mut lane = wire.lanes[this.side].lock();
        match (lane.end, back) {
            (Some((_, Closing::Reset)), _) | (_, Some((_, Closing::Reset))) => {
                return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
            }
            (Some(_), _) => return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into())),
            (None, Some((at, Closing::End)))
                if at <= Instant::now() && this.network.passes(peer, me) =>
            {
                return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
            }
            _ => {}
        }
        if lane.bytes >= WINDOW {
            lane.writer = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let at = this.network.arrival(me, peer, lane.last);
        lane.last = at;
        if !is_control_frame(bytes) {
            let first = if lane.padding_at.is_none() {
                &mut lane.padding_at
            } else {
                &mut lane.first_message_at
            };
            first.get_or_insert(at);
        }
        lane.bytes += bytes.len();
        for recording in lane.recording.iter() {
            recording.lock().extend_from_slice(bytes);
        }
        lane.flying.push_back((at, Bytes::copy_from_slice(bytes)));
        lane.reader.take().into_iter().for_each(Waker::wake);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut lane = self.wire.lanes[self.side].lock();
        let at = lane.last;
        lane.close(at, Closing::End);
        Poll::Ready(Ok(()))
    }
}

impl Drop for End {
    fn drop(&mut self) {
        let (me, peer) = self.places();
        let mut lane = self.wire.lanes[self.side].lock();
        let at = self.network.arrival(me, peer, lane.last);
        lane.close(at, Closing::End);
        drop(lane);
        // A writer that waits for space would wait without end.
        self.wire.lanes[1 - self.side].lock().wake();
    }
}
