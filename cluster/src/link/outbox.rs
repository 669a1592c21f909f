//! The *outbox*: the queue of messages to one peer. Frames stay in it until the peer has confirmed
//! them, so a link can break and be replaced without a lost or repeated message.
//!
//! Any thread pushes frames, and the writer of the current connection calls `take`. Frames have
//! consecutive numbers, and the peer confirms the number that it has received. Flushing the
//! [draft](crate::Draft) pushes its frames here.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::wire::frame;
use crate::{Limits, simulation};

// queue: Frames for another node | `Limits::outbox_bytes_max` and `outbox_messages_max` | FIFO | sent again on the next connection | Rooms wait from one half on. New work is refused from three quarters on. Confirmations and the reports of handovers always pass.

/// A bounded queue of frames to one incarnation of one node.
#[derive(Debug)]
pub(crate) struct Outbox {
    inner: Mutex<Inner>,
    wake: Notify,
    bytes_max: usize,
    messages_max: usize,
}

#[derive(Debug, Default)]
struct Inner {
    /// Control frames. They are neither numbered nor confirmed, and are written first.
    control: Vec<u8>,
    /// Messages that were never written.
    pending: BytesMut,
    /// Batches that were given to a connection and are not confirmed, oldest first.
    sent: VecDeque<Batch>,
    /// How many batches of `sent` the current connection has taken.
    batches_taken: usize,
    /// The number of the last message.
    last: u64,
    /// The number of the last message in `sent`.
    batched: u64,
    /// The number of the last message confirmed.
    confirmed: u64,
    /// The highest number that the peer has confirmed. It may lie within a batch.
    highest: u64,
    /// The value of `highest` when it last rose or the queue was empty, and the time of that.
    last_progress: Option<(u64, Duration)>,
    /// The number of times that the queue was stuck since `highest` last rose.
    times_stuck: u32,
    /// Bytes in `pending` and `sent`.
    bytes: usize,
    /// A connection waits for frames.
    idle: bool,
    /// The draft of the link has urgent content.
    has_draft: bool,
}

#[derive(Debug)]
struct Batch {
    last: u64,
    bytes: Bytes,
}

/// The next frames to write.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct NextFrames {
    /// Control frames, to be written first.
    pub(crate) control: Vec<u8>,
    /// Messages.
    pub(crate) messages: Bytes,
    /// How many of the messages were never written before.
    pub(crate) new_messages: u64,
}

impl Outbox {
    pub(crate) fn new(limits: &Limits) -> Outbox {
        Outbox {
            inner: Mutex::default(),
            wake: Notify::new(),
            bytes_max: limits.outbox_bytes_max,
            messages_max: limits.outbox_messages_max,
        }
    }

    /// Whether the queue would be more than half full with so many more bytes.
    pub(crate) fn is_half_full(&self, more: usize) -> bool {
        self.is_full(&self.inner.lock(), more, 2)
    }

    /// Whether [`Outbox::offer`] refuses messages.
    pub(crate) fn is_nearly_full(&self) -> bool {
        self.is_full(&self.inner.lock(), 0, 3)
    }

    /// Queues one message that consists of `count` frames. False: the queue is full.
    pub(crate) fn push(&self, frames: &[u8], count: u64) -> bool {
        self.push_within(frames, count, 4)
    }

    /// As [`Outbox::push`], but only if the first three quarters have room.
    pub(crate) fn offer(&self, frames: &[u8], count: u64) -> bool {
        self.push_within(frames, count, 3)
    }

    /// As [`Outbox::push`], even if the queue is full: see [`crate::Message::is_essential`].
    pub(crate) fn push_essential(&self, frames: &[u8], count: u64) -> bool {
        self.push_within(frames, count, usize::MAX)
    }

    /// Makes [`Outbox::take`] flush the draft.
    pub(crate) fn announce_draft(&self) {
        let mut inner = self.inner.lock();
        inner.has_draft = true;
        self.wake(inner);
    }

    fn has_messages(&self) -> bool {
        let inner = self.inner.lock();
        inner.bytes > 0 || inner.has_draft
    }

    /// Queues the frames, unless they would fill more than so many quarters of the queue.
    fn push_within(&self, frames: &[u8], count: u64, quarters: usize) -> bool {
        let mut inner = self.inner.lock();
        if self.is_full(&inner, frames.len(), quarters) {
            return false;
        }

        inner.pending.extend_from_slice(frames);
        inner.last += count;
        inner.bytes += frames.len();
        self.wake(inner);
        true
    }

    /// Queues a control frame for the current connection.
    pub(crate) fn push_control(&self, frame: &[u8]) {
        let mut inner = self.inner.lock();
        // Control frames are small and rare. A peer that does not read them is soon
        // disconnected for its silence.
        if inner.control.len() < self.bytes_max {
            inner.control.extend_from_slice(frame);
            self.wake(inner);
        }
    }

    /// Returns the next frames to write, and waits for them if there are none.
    ///
    /// After such a wait, the other ready tasks of the thread run first. Their frames then leave
    /// in the same write.
    pub(crate) async fn take(&self, flush_draft: impl Fn()) -> NextFrames {
        loop {
            let has_draft = std::mem::take(&mut self.inner.lock().has_draft);
            if has_draft {
                flush_draft();
            }

            if let Some(writing) = self.try_take() {
                return writing;
            }

            self.wake.notified().await;
            // Control frames alone do not wait, and a simulation has no system calls to save.
            if self.has_messages() && !simulation::is_active() {
                // A yield in this task would end too early, because the reader of the same task may
                // have woken it already.
                drop(tokio::spawn(tokio::task::yield_now()).await);
            }
        }
    }

    /// Returns the next frames to write. If there are none, marks the connection as idle, so that
    /// the next frame wakes it.
    fn try_take(&self) -> Option<NextFrames> {
        let mut inner = self.inner.lock();
        let control = std::mem::take(&mut inner.control);
        let batched = inner.batched;
        let messages = inner.next_batch();

        if control.is_empty() && messages.is_empty() {
            inner.idle = true;
            // The draft got urgent content after `take` checked it. The wake makes
            // `take` loop again.
            if inner.has_draft {
                self.wake(inner);
            }
            return None;
        }

        inner.idle = false;
        Some(NextFrames {
            control,
            messages,
            new_messages: inner.batched - batched,
        })
    }

    /// The peer has all messages up to this number.
    pub(crate) fn confirm(&self, number: u64) {
        self.inner.lock().confirm(number);
    }

    /// A new connection begins. The peer has reported the number of messages that it received;
    /// later ones are written again.
    pub(crate) fn rewind(&self, number: u64) {
        let mut inner = self.inner.lock();
        let number = number.min(inner.batched);
        inner.confirm(number);
        inner.control.clear();
        inner.batches_taken = 0;

        // The peer may have received only a part of the oldest batch. Those frames are cut off.
        let skip = number.saturating_sub(inner.confirmed);
        inner.confirmed += skip;
        let Some(batch) = inner.sent.front_mut() else {
            return;
        };

        let mut skipped = 0;
        for _ in 0..skip {
            skipped += frame::length(&batch.bytes[skipped..]);
        }
        batch.bytes.advance(skipped);
        inner.bytes -= skipped;
    }

    /// Bytes in the queue, including written and unconfirmed ones.
    pub(crate) fn bytes(&self) -> usize {
        self.inner.lock().bytes
    }

    /// Whether messages wait on an established link and none was confirmed for `time_max`. The
    /// caller asks repeatedly.
    ///
    /// The heartbeat asks with each ping, and replaces the link if the answer is true.
    ///
    /// The heartbeat passes `is_up` as false also while the peer leaves pings unanswered.
    pub(crate) fn is_stuck(&self, is_up: bool, now: Duration, time_max: Duration) -> bool {
        let mut inner = self.inner.lock();
        let highest = inner.highest;
        let waits = is_up && inner.bytes > 0;

        match inner.last_progress {
            Some((before, since)) if waits && before == highest => {
                now.saturating_sub(since) >= time_max
            }
            _ => {
                inner.last_progress = Some((highest, now));
                false
            }
        }
    }

    /// Counts that the queue [is stuck](Self::is_stuck), and restarts that time. Returns the count
    /// since the last confirmation.
    pub(crate) fn count_stuck(&self) -> u32 {
        let mut inner = self.inner.lock();
        inner.last_progress = None;
        inner.times_stuck += 1;
        inner.times_stuck
    }

    /// Whether control frames wait to be written.
    pub(crate) fn has_control(&self) -> bool {
        !self.inner.lock().control.is_empty()
    }

    /// Whether so many more bytes exceed this number of quarters of the queue.
    fn is_full(&self, inner: &Inner, more: usize, quarters: usize) -> bool {
        let of = |most: usize| most.saturating_mul(quarters) / 4;
        let waiting = usize::try_from(inner.last - inner.confirmed).unwrap_or(usize::MAX);
        inner.bytes + more > of(self.bytes_max) || waiting >= of(self.messages_max)
    }

    /// Releases the lock, and wakes the connection if it waits for frames.
    fn wake(&self, mut inner: MutexGuard<'_, Inner>) {
        if std::mem::take(&mut inner.idle) {
            drop(inner);
            self.wake.notify_one();
        }
    }
}

impl Inner {
    /// The next batch for the current connection. Unconfirmed batches of an earlier connection come
    /// before new messages.
    fn next_batch(&mut self) -> Bytes {
        if let Some(batch) = self.sent.get(self.batches_taken) {
            self.batches_taken += 1;
            return batch.bytes.clone();
        }
        if self.pending.is_empty() {
            return Bytes::new();
        }

        let bytes = self.pending.split().freeze();
        self.batched = self.last;
        self.sent.push_back(Batch {
            last: self.last,
            bytes: bytes.clone(),
        });
        self.batches_taken += 1;
        bytes
    }

    /// Releases batches that are confirmed as a whole.
    fn confirm(&mut self, number: u64) {
        if number > self.highest {
            self.highest = number;
            self.times_stuck = 0;
        }
        while let Some(batch) = self.sent.front().filter(|b| b.last <= number) {
            self.confirmed = batch.last;
            self.bytes -= batch.bytes.len();
            self.batches_taken = self.batches_taken.saturating_sub(1);
            self.sent.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::frame::Kind;

    fn message(n: u8) -> Vec<u8> {
        let mut out = Vec::new();
        let start = frame::begin(&mut out);
        out.extend_from_slice(&vec![n; usize::from(n)]);
        frame::finish(&mut out, start, Kind::Message(1));
        out
    }

    fn outbox(bytes_max: usize, messages_max: usize) -> Outbox {
        Outbox::new(&Limits {
            outbox_bytes_max: bytes_max,
            outbox_messages_max: messages_max,
            ..Limits::default()
        })
    }

    fn written(outbox: &Outbox) -> Vec<u8> {
        std::iter::from_fn(|| outbox.try_take())
            .flat_map(|w| w.messages)
            .collect()
    }

    #[test]
    fn only_unconfirmed_messages_are_repeated_in_order() {
        let outbox = outbox(10_000, 100);
        for n in 1..=3 {
            assert!(outbox.push(&message(n), 1));
        }
        assert_eq!(
            written(&outbox),
            [message(1), message(2), message(3)].concat()
        );
        assert!(outbox.push(&message(4), 1));
        written(&outbox);
        assert!(outbox.push(&message(5), 1));
        outbox.rewind(2);
        assert_eq!(
            written(&outbox),
            [message(3), message(4), message(5)].concat()
        );
        outbox.rewind(4);
        assert_eq!(written(&outbox), message(5));
        outbox.confirm(5);
        assert_eq!(outbox.bytes(), 0);
    }

    #[test]
    fn a_peer_that_confirms_what_was_never_sent_is_not_believed() {
        let outbox = outbox(10_000, 100);
        assert!(outbox.push(&message(1), 1));
        outbox.rewind(77);
        assert_eq!(written(&outbox), message(1));
    }

    #[test]
    fn the_outbox_is_bounded_in_bytes_and_in_messages_until_they_are_confirmed() {
        let small = outbox(2 * message(9).len(), 100);
        assert!(small.push(&message(9), 1) && small.push(&message(9), 1));
        assert!(!small.push(&message(9), 1));
        written(&small);
        assert!(!small.push(&message(9), 1), "written is not confirmed");
        small.confirm(2);
        assert!(small.push(&message(9), 1));
        assert!(!small.is_half_full(0) && small.is_half_full(1));
        assert!(
            !small.offer(&message(9), 1) && !small.is_nearly_full() && small.push(&message(9), 1),
            "what was begun comes to its end"
        );
        assert!(small.is_nearly_full());

        let few = outbox(10_000, 2);
        assert!(!few.is_half_full(0));
        assert!(few.push(&message(1), 1) && few.is_half_full(0) && few.push(&message(1), 1));
        assert!(!few.push(&message(1), 1));
    }

    #[test]
    fn a_lane_without_confirmations_on_a_working_link_is_stuck() {
        let outbox = outbox(10_000, 10);
        let stuck = |at: u64, is_up| {
            outbox.is_stuck(is_up, Duration::from_secs(at), Duration::from_secs(5))
        };
        assert!((1..=3).all(|n| outbox.push(&message(n), 1)));
        assert!(!stuck(100, true), "it has just been asked to come over");
        assert!(!stuck(104, true));
        written(&outbox);
        outbox.confirm(1);
        assert!(
            !stuck(108, true) && !stuck(112, true),
            "a part of what was written at once has come over"
        );
        assert!(stuck(113, true));
        assert!(
            !stuck(120, false) && !stuck(124, true),
            "a link that does not stand is nobody's fault"
        );
        outbox.confirm(3);
        assert!(!stuck(200, true));
    }

    #[tokio::test]
    async fn the_frames_of_tasks_that_a_message_wakes_leave_with_its_answer() {
        let actor = std::sync::Arc::new(outbox(10_000, 10));
        let lane = actor.clone();
        let (deliver, delivered) = tokio::sync::oneshot::channel();
        let lane = tokio::spawn(async move {
            let read = async {
                // The writer waits by now.
                tokio::task::yield_now().await;
                assert!(lane.push(&message(1), 1));
                deliver.send(()).unwrap();
            };
            tokio::join!(biased; read, lane.take(|| ())).1
        });
        delivered.await.unwrap();
        assert!(actor.push(&message(2), 1));
        assert_eq!(lane.await.unwrap().new_messages, 2);
    }

    #[test]
    fn control_frames_go_first_and_die_with_their_connection() {
        let outbox = outbox(10_000, 10);
        outbox.push(&message(1), 1);
        outbox.push_control(b"control");
        assert_eq!(
            outbox.try_take(),
            Some(NextFrames {
                control: b"control".to_vec(),
                messages: message(1).into(),
                new_messages: 1
            })
        );
        outbox.push_control(b"control");
        outbox.rewind(1);
        assert_eq!(outbox.try_take(), None);
    }
}
