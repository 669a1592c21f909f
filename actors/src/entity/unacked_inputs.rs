//! Inputs of clients that are not safe yet, in their order.
//!
//! The session entity adds each input of a socket here. When the oldest inputs are safe, the entity
//! *reports* that: the socket drops its copies, and the client can get an acknowledgement. The
//! window of a socket (`connection/unacked_events.rs`) limits the inputs without a report.
//!
//! An `origin` is a socket and its number for the input. A `number` is that of stream
//! management (XEP-0198). A request for an acknowledgement *waits* in the queue until the
//! earlier inputs are safe.
//!
//! A report is *due* if the socket should get it at once; other reports wait for a later step or a
//! timer.

use std::collections::VecDeque;
use std::sync::Arc;

use muster_cluster::Incarnation;
use muster_proto::machine::{SessionId, SocketId};
use muster_proto::sm_queue::is_ahead;

use crate::delivery::completion::{CompletionState, InputOrigin};

/// A socket is informed after this number of handled stanzas. It is a fraction of
/// the socket's window.
const REPORT_EVERY: u64 = 16;
/// A socket is informed at once of a handled stanza of this size in bytes, because large
/// ones fill its window.
const LARGE_STANZA_BYTES: usize = 16 * 1024;
/// A queue exceeds this number of inputs only during an outage of the store, or behind a slow filter.
const LONG_QUEUE: usize = 256;
/// The approximate memory of an input without its content, in bytes.
const INPUT_BYTES: usize = 512;

/// The inputs of all clients of an account. Clients do not wait for each other.
pub struct UnackedInputs<I> {
    queues: Vec<ClientQueue<I>>,
}

/// The inputs of one session's client.
struct ClientQueue<I> {
    sid: SessionId,
    /// The index of the first entry.
    first: u64,
    entries: VecDeque<Entry<I>>,
    /// The last safe input that was not reported yet. All earlier ones are safe as well.
    done: Option<SafePrefix>,
    /// The approximate memory of all entries.
    bytes: usize,
    /// The bytes that have arrived since the window of the socket was last extended.
    new_bytes: usize,
}

struct Entry<I> {
    origin: InputOrigin,
    number: Option<u32>,
    /// The [digest](super::resumptions::digest) of its stanza, or 0.
    digest: u64,
    /// Whether the socket is informed when it is safe.
    is_due: bool,
    /// The approximate memory of the input, here and at its socket.
    bytes: usize,
    state: State<I>,
}

enum State<I> {
    /// The effects of the input are not safe yet.
    Open(Arc<CompletionState>),
    /// The input waits until all earlier ones are safe.
    Waits(Box<I>),
    /// The input has waited, and the entity has handled it. It is safe at once, because its report
    /// follows its answer in the commit pipeline. So a series of requests needs one commit time,
    /// and not one for each request.
    Answered,
}

/// All inputs of a client up to this one are safe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SafePrefix {
    /// The number of the session.
    pub sid: SessionId,
    /// The number of the stanza in the managed stream.
    pub number: Option<u32>,
    /// The number of the input at the socket.
    pub origin: InputOrigin,
    /// Whether the socket should be informed now.
    pub is_due: bool,
}

/// Whether a socket should be informed about the input of that number.
pub fn is_due(origin: u64) -> bool {
    origin.is_multiple_of(REPORT_EVERY)
}

/// The next action.
#[derive(Debug)]
pub enum NextAction<I> {
    /// Report that these inputs are safe.
    Report(SafePrefix),
    /// Handle an input that has waited. The last field is a report that is due before it.
    Handle(u64, I, Option<SafePrefix>),
    /// Continue when these effects are safe.
    Await(Arc<CompletionState>),
}

impl<I> Default for UnackedInputs<I> {
    fn default() -> Self {
        Self { queues: Vec::new() }
    }
}

impl<I> UnackedInputs<I> {
    /// Adds an input with a stanza of this size that is being handled.
    pub fn open(
        &mut self,
        sid: SessionId,
        origin: InputOrigin,
        number: Option<u32>,
        bytes: usize,
        open: Arc<CompletionState>,
    ) {
        let is_due = is_due(origin.number) || bytes >= LARGE_STANZA_BYTES;
        self.push(
            sid,
            Entry {
                origin,
                number,
                digest: 0,
                is_due,
                bytes: INPUT_BYTES + bytes,
                state: State::Open(open),
            },
        );
    }

    /// Sets the digest of the stanza in the session's newest input.
    pub fn set_last_digest(&mut self, sid: SessionId, digest: u64) {
        if let Some(entry) = self.last_entry(sid) {
            entry.digest = digest;
        }
    }

    /// The session, the number and the digest of each stanza that does not count as handled yet.
    pub fn stanzas(&self) -> impl Iterator<Item = (SessionId, u32, u64)> {
        self.queues.iter().flat_map(|queue| {
            queue
                .entries
                .iter()
                .filter_map(|entry| Some((queue.sid, entry.number?, entry.digest)))
        })
    }

    /// Notes that the newest input of the session does not count as a stanza of its managed stream.
    pub fn remove_last_number(&mut self, sid: SessionId) {
        if let Some(entry) = self.last_entry(sid) {
            entry.number = None;
        }
    }

    /// Adds an input that waits until all earlier ones are safe. Returns its index for
    /// [`UnackedInputs::release_overdue`].
    pub fn wait(&mut self, sid: SessionId, origin: InputOrigin, input: I) -> u64 {
        let is_due = is_due(origin.number);
        self.push(
            sid,
            Entry {
                origin,
                number: None,
                digest: 0,
                is_due,
                bytes: INPUT_BYTES,
                state: State::Waits(Box::new(input)),
            },
        )
    }

    /// Appends an input to the queue of its session, and returns the index of that input.
    fn push(&mut self, sid: SessionId, entry: Entry<I>) -> u64 {
        let index = self
            .queues
            .iter()
            .position(|queue| queue.sid == sid)
            .unwrap_or_else(|| {
                self.queues.push(ClientQueue {
                    sid,
                    first: 0,
                    entries: VecDeque::new(),
                    done: None,
                    bytes: 0,
                    new_bytes: 0,
                });
                self.queues.len() - 1
            });

        let queue = &mut self.queues[index];
        // A client repeats all unacknowledged stanzas with each resumption. During an outage
        // these can be thousands.
        if queue.entries.len() > LONG_QUEUE
            && queue
                .entries
                .back()
                .is_some_and(|last| last.origin.socket != entry.origin.socket)
        {
            queue.forget_repeated();
        }

        queue.bytes += entry.bytes;
        queue.new_bytes = queue.bytes.min(queue.new_bytes + entry.bytes);
        queue.entries.push_back(entry);
        queue.first + queue.entries.len() as u64 - 1
    }

    /// Informs a socket on another node than `me` as soon as that input is safe, unless a later
    /// input has arrived.
    pub fn hasten_report(&mut self, sid: SessionId, index: u64, me: Incarnation) {
        let is_last = self.entry(sid, index + 1).is_none();
        if let Some(entry) = self.entry(sid, index) {
            entry.is_due |= is_last && entry.origin.socket.node != me;
        }
    }

    /// Informs the socket as soon as the newest input of the session is safe.
    pub fn report_promptly(&mut self, sid: SessionId) {
        if let Some(entry) = self.last_entry(sid) {
            entry.is_due = true;
        }
    }

    fn last_entry(&mut self, sid: SessionId) -> Option<&mut Entry<I>> {
        self.queues
            .iter_mut()
            .find(|queue| queue.sid == sid)?
            .entries
            .back_mut()
    }

    /// Whether that input still waits.
    pub fn is_waiting(&mut self, sid: SessionId, index: u64) -> bool {
        self.entry(sid, index)
            .is_some_and(|entry| matches!(entry.state, State::Waits(_)))
    }

    /// Returns a copy of a waiting input although earlier ones are not safe. `again` makes that
    /// copy, and the input continues to wait.
    pub fn release_overdue(
        &mut self,
        sid: SessionId,
        index: u64,
        again: impl FnOnce(&I) -> Option<I>,
    ) -> Option<I> {
        match &self.entry(sid, index)?.state {
            State::Waits(input) => again(input),
            State::Open(_) | State::Answered => None,
        }
    }

    fn entry(&mut self, sid: SessionId, index: u64) -> Option<&mut Entry<I>> {
        let queue = self.queues.iter_mut().find(|queue| queue.sid == sid)?;
        let index = usize::try_from(index.checked_sub(queue.first)?).ok()?;
        queue.entries.get_mut(index)
    }

    /// The next action for a session. Called until there is none.
    ///
    /// After `Await`, the caller must watch the completion. Otherwise the same action comes again.
    pub fn next(&mut self, sid: SessionId) -> Option<NextAction<I>> {
        let queue = self.queues.iter_mut().find(|queue| queue.sid == sid)?;
        queue.next()
    }

    /// The number of the oldest unsafe input of a session: in its managed stream, or
    /// else at its socket.
    pub fn oldest(&self, sid: SessionId, is_managed: bool) -> Option<u32> {
        let queue = self.queues.iter().find(|queue| queue.sid == sid)?;
        queue.entries.iter().find_map(|entry| {
            if is_managed {
                entry.number
            } else {
                Some(entry.origin.number as u32)
            }
        })
    }

    /// The sessions that have inputs.
    pub fn sids(&self) -> Vec<SessionId> {
        self.queues.iter().map(|queue| queue.sid).collect()
    }

    /// The socket and the number of the newest stanza of each managed stream that
    /// has unsafe stanzas.
    pub fn newest_stanzas(&self) -> impl Iterator<Item = (SocketId, u32)> {
        let numbered = |entry: &Entry<I>| Some((entry.origin.socket, entry.number?));
        self.queues
            .iter()
            .filter_map(move |queue| queue.entries.iter().rev().find_map(numbered))
    }

    /// The approximate memory of all inputs.
    pub fn bytes(&self) -> usize {
        self.queues.iter().map(|queue| queue.bytes).sum()
    }

    /// The newest input of a session and the bytes since the last call, if its socket waits for a
    /// report of new inputs.
    /// Called during an outage of the store, to extend the window by these bytes.
    pub fn take_new(&mut self, sid: SessionId) -> Option<(InputOrigin, usize)> {
        let queue = self.queues.iter_mut().find(|queue| queue.sid == sid)?;
        let is_due = queue.new_bytes > 0 && queue.entries.iter().any(|entry| entry.is_due);
        let origin = queue.entries.back().filter(|_| is_due)?.origin;

        Some((origin, std::mem::take(&mut queue.new_bytes)))
    }

    /// All inputs whose effects are not safe, with their sessions.
    pub fn in_flight(&self) -> Vec<(SessionId, Arc<CompletionState>)> {
        let of = |entry: &Entry<I>| match &entry.state {
            State::Open(open) => Some(open.clone()),
            State::Waits(_) | State::Answered => None,
        };
        self.queues
            .iter()
            .flat_map(|queue| {
                queue
                    .entries
                    .iter()
                    .filter_map(of)
                    .map(|open| (queue.sid, open))
            })
            .collect()
    }

    /// Takes the reports of all clients, whether they are due or not. For one client
    /// nothing is allocated.
    pub fn take_reports(&mut self) -> impl Iterator<Item = SafePrefix> + use<I> {
        let mut done = self.queues.iter_mut().filter_map(|queue| {
            queue.collect();
            queue.done.take()
        });
        let first = done.next();
        let rest: Vec<SafePrefix> = done.collect();

        first.into_iter().chain(rest)
    }

    /// Removes clients without inputs and releases memory.
    pub fn shrink(&mut self) {
        self.queues
            .retain(|queue| !queue.entries.is_empty() || queue.done.is_some());
        self.queues.shrink_to_fit();
    }

    /// Whether there was no input since the last call of [`UnackedInputs::shrink`].
    pub fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// Whether all inputs are safe.
    pub fn is_clear(&mut self) -> bool {
        self.queues.iter_mut().all(|queue| {
            queue.collect();
            queue.entries.is_empty()
        })
    }
}

impl<I> ClientQueue<I> {
    /// Removes the requests of the old connection, and its safe repetitions.
    ///
    /// Called when a long queue gets its first input from a new socket. An entry stays if it is
    /// unsafe, or if it is the first with its stanza's number.
    fn forget_repeated(&mut self) {
        // Indexes of the removed requests must not name later entries.
        self.first += self.entries.len() as u64;

        let mut highest = None;
        self.entries.retain(|entry| {
            let is_new = entry
                .number
                .is_some_and(|number| highest.is_none_or(|highest| is_ahead(number, highest)));
            if is_new {
                highest = entry.number;
            }
            is_new || matches!(&entry.state, State::Open(open) if !open.is_safe())
        });

        self.bytes = self.entries.iter().map(|entry| entry.bytes).sum();
    }

    /// Removes the safe inputs at the front of the queue, and merges them into
    /// one report in `done`.
    fn collect(&mut self) {
        let is_safe = |entry: &mut Entry<I>| match &entry.state {
            State::Open(open) => open.is_safe(),
            State::Waits(_) => false,
            State::Answered => true,
        };

        while let Some(entry) = self.entries.pop_front_if(is_safe) {
            self.first += 1;
            self.bytes -= entry.bytes;
            let number = entry
                .number
                .or_else(|| self.done.and_then(|done| done.number));
            let is_due = entry.is_due || self.done.is_some_and(|done| done.is_due);
            self.done = Some(SafePrefix {
                sid: self.sid,
                number,
                origin: entry.origin,
                is_due,
            });
        }
    }

    /// A due report comes first. Otherwise the oldest unsafe input decides the action.
    fn next(&mut self) -> Option<NextAction<I>> {
        self.collect();
        if let Some(done) = self.done.take_if(|done| done.is_due) {
            return Some(NextAction::Report(done));
        }

        let somebody_waits = self
            .entries
            .iter()
            .any(|entry| entry.is_due || entry.waits());

        let oldest = &mut self.entries.front_mut()?.state;
        if let State::Open(open) = oldest {
            // `is_watched`: the entity has already asked to be woken when this input is safe.
            let must_watch = somebody_waits && !open.is_watched();
            return must_watch.then(|| NextAction::Await(open.clone()));
        }

        match std::mem::replace(oldest, State::Answered) {
            State::Waits(input) => Some(NextAction::Handle(self.first, *input, self.done.take())),
            State::Open(_) | State::Answered => None,
        }
    }
}

impl<I> Entry<I> {
    fn waits(&self) -> bool {
        matches!(self.state, State::Waits(_))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::delivery::completion::Completion;

    const SID: SessionId = SessionId(5);
    const OTHER: SessionId = SessionId(6);
    const SOCKET: SocketId = SocketId {
        node: Incarnation(1),
        number: 1,
    };

    fn origin_at(number: u64) -> InputOrigin {
        InputOrigin {
            socket: SOCKET,
            number,
        }
    }

    fn done(sid: SessionId, origin: u64) -> SafePrefix {
        SafePrefix {
            sid,
            number: u32::try_from(origin).ok(),
            origin: origin_at(origin),
            is_due: is_due(origin),
        }
    }

    fn said(unacked: &mut UnackedInputs<&'static str>, sid: SessionId, number: u32) -> Completion {
        let (completion, open) = CompletionState::new();
        unacked.open(sid, origin_at(number.into()), Some(number), 100, open);
        completion
    }

    #[test]
    fn safe_inputs_are_reported_in_order_and_in_batches() {
        let mut unacked = UnackedInputs::default();
        let mut receipts: Vec<Completion> = (1..=20)
            .map(|number| said(&mut unacked, SID, number))
            .collect();
        let first = receipts.remove(0);
        receipts.into_iter().rev().for_each(Completion::settle);
        assert!(matches!(unacked.next(SID), Some(NextAction::Await(open)) if !open.is_safe()));
        first.settle();
        assert!(
            matches!(unacked.next(SID), Some(NextAction::Report(told)) if told == SafePrefix { is_due: true, ..done(SID, 20) })
        );
        assert!(unacked.next(SID).is_none());
        said(&mut unacked, SID, 21).settle();
        assert_eq!(unacked.take_reports().collect::<Vec<_>>(), [done(SID, 21)]);
        unacked.shrink();
        assert!(unacked.is_clear() && unacked.is_empty() && unacked.queues.capacity() == 0);
    }

    #[test]
    fn silence_and_resumptions_during_an_outage_take_no_more_memory() {
        let mut unacked = UnackedInputs::default();
        let unstored: Vec<_> = (1..=300)
            .map(|number| said(&mut unacked, SID, number))
            .collect();
        let bytes = unacked.bytes();
        assert_eq!(
            [unacked.take_new(SID), unacked.take_new(SID)],
            [Some((origin_at(300), bytes)), None]
        );
        for (socket, number) in
            (2..9).flat_map(|socket| (1..=300).map(move |number| (socket, number)))
        {
            let (completion, open) = CompletionState::new();
            unacked.open(
                SID,
                InputOrigin {
                    socket: SocketId {
                        node: Incarnation(1),
                        number: socket,
                    },
                    number: number.into(),
                },
                Some(number),
                100,
                open,
            );
            completion.settle();
        }
        assert_eq!(
            (unacked.bytes(), unacked.take_reports().count()),
            (2 * bytes, 0)
        );
        unstored.into_iter().for_each(Completion::settle);
        assert_eq!(unacked.take_reports().next().unwrap().number, Some(300));
    }

    #[test]
    fn a_large_stanza_is_reported_at_once() {
        let mut unacked = UnackedInputs::<&str>::default();
        let (completion, open) = CompletionState::new();
        unacked.open(SID, origin_at(1), None, LARGE_STANZA_BYTES, open);
        assert!(matches!(unacked.next(SID), Some(NextAction::Await(_))));
        completion.settle();
        assert!(
            matches!(unacked.next(SID), Some(NextAction::Report(told)) if told.origin == origin_at(1))
        );
    }

    #[test]
    fn ack_requests_wait_for_earlier_writes() {
        let mut unacked = UnackedInputs::default();
        let one = said(&mut unacked, SID, 1);
        assert!(unacked.next(SID).is_none(), "nobody waits");
        let asks = unacked.wait(SID, origin_at(2), "asks");
        let three = said(&mut unacked, SID, 3);
        assert!(matches!(unacked.next(SID), Some(NextAction::Await(_))));
        three.settle();
        one.settle();
        let Some(NextAction::Handle(index, "asks", Some(told))) = unacked.next(SID) else {
            panic!()
        };
        assert_eq!((index, told), (asks, done(SID, 1)));
        assert!(unacked.next(SID).is_none());
        assert_eq!(unacked.take_reports().collect::<Vec<_>>(), [done(SID, 3)]);
    }

    #[test]
    fn an_expired_request_does_not_delay_others() {
        let mut unacked = UnackedInputs::default();
        let _one = said(&mut unacked, SID, 1);
        let asks = unacked.wait(SID, origin_at(2), "asks");
        said(&mut unacked, OTHER, 16).settle();
        assert!(
            matches!(unacked.next(OTHER), Some(NextAction::Report(told)) if told == done(OTHER, 16))
        );
        assert_eq!(
            unacked.release_overdue(SID, asks, |input| Some(*input)),
            Some("asks")
        );
        assert!(unacked.is_waiting(SID, asks), "it hears the rest later");
        assert_eq!(
            unacked.release_overdue(SID, asks + 1, |input| Some(*input)),
            None
        );
        assert!(!unacked.is_clear());
    }
}
