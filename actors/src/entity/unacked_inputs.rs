//! Inputs of clients that are not safe yet, in their order.

use std::collections::VecDeque;
use std::sync::Arc;

use muster_proto::machine::SocketId;
use muster_proto::sm_queue::is_ahead;

use crate::replication::completion::Open;

/// A socket is informed after this number of handled stanzas. It is a fraction of the socket's window.
const TELL_EVERY: u64 = 16;
/// A socket is informed at once of a handled stanza of this size in bytes, because large ones fill its window.
const LARGE: usize = 16 * 1024;
/// More inputs than a socket sends without an outage of the store.
const MANY: usize = 256;
/// The approximate memory of an input without its content, in bytes.
const INPUT_BYTES: usize = 512;

/// The inputs of all clients of an account. Clients do not wait for each other.
pub struct UnackedInputs<I> {
    lanes: Vec<Lane<I>>,
}

/// The inputs of one session's client.
struct Lane<I> {
    sid: u64,
    /// The index of the first entry.
    first: u64,
    entries: VecDeque<Entry<I>>,
    /// The last safe input that was not reported yet. All earlier ones are safe as well.
    done: Option<Done>,
    /// The approximate memory of all entries.
    bytes: usize,
    /// The part of it that has arrived since the window of the socket was last extended.
    new_bytes: usize,
}

struct Entry<I> {
    said: (SocketId, u64),
    number: Option<u32>,
    /// Whether the socket is informed when it is safe.
    is_due: bool,
    /// The approximate memory of the input, here and at its socket.
    bytes: usize,
    state: State<I>,
}

enum State<I> {
    /// The effects of the input are not safe yet.
    Open(Arc<Open>),
    /// The input waits until all earlier ones are safe.
    Waits(Box<I>),
}

/// All inputs of a client up to this one are safe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Done {
    /// The number of the session.
    pub sid: u64,
    /// The number of the stanza in the managed stream.
    pub number: Option<u32>,
    /// The number of the input at the socket.
    pub said: (SocketId, u64),
    /// Whether the socket should be informed now.
    pub is_due: bool,
}

/// Whether a socket should be informed about the input of that number.
pub fn is_due(said: u64) -> bool {
    said.is_multiple_of(TELL_EVERY)
}

/// The next action.
#[derive(Debug)]
pub enum Next<I> {
    /// Report that these inputs are safe.
    Tell(Done),
    /// Handle an input that has waited. The last field is a report that is due before it.
    Handle(u64, I, Option<Done>),
    /// Continue when these effects are safe.
    Await(Arc<Open>),
}

impl<I> Default for UnackedInputs<I> {
    fn default() -> Self {
        Self { lanes: Vec::new() }
    }
}

impl<I> UnackedInputs<I> {
    /// Adds an input with a stanza of this size that is being handled.
    pub fn open(
        &mut self,
        sid: u64,
        said: (SocketId, u64),
        number: Option<u32>,
        bytes: usize,
        open: Arc<Open>,
    ) {
        let is_due = is_due(said.1) || bytes >= LARGE;
        self.push(sid, Entry { said, number, is_due, bytes: INPUT_BYTES + bytes, state: State::Open(open) });
    }

    /// Adds an input that waits until all earlier ones are safe. Returns its index for [`UnackedInputs::hurry`].
    pub fn wait(&mut self, sid: u64, said: (SocketId, u64), input: I) -> u64 {
        let is_due = is_due(said.1);
        self.push(
            sid,
            Entry { said, number: None, is_due, bytes: INPUT_BYTES, state: State::Waits(Box::new(input)) },
        )
    }

    fn push(&mut self, sid: u64, entry: Entry<I>) -> u64 {
        let index = self.lanes.iter().position(|lane| lane.sid == sid).unwrap_or_else(|| {
            self.lanes.push(Lane {
                sid,
                first: 0,
                entries: VecDeque::new(),
                done: None,
                bytes: 0,
                new_bytes: 0,
            });
            self.lanes.len() - 1
        });
        let lane = &mut self.lanes[index];
        // A client repeats all unacknowledged stanzas with each resumption. During an outage these can be thousands.
        if lane.entries.len() > MANY && lane.entries.back().is_some_and(|last| last.said.0 != entry.said.0) {
            lane.forget_repeated();
        }
        lane.bytes += entry.bytes;
        lane.new_bytes = lane.bytes.min(lane.new_bytes + entry.bytes);
        lane.entries.push_back(entry);
        lane.first + lane.entries.len() as u64 - 1
    }

    /// A waiting input is being handled.
    pub fn begin(&mut self, sid: u64, index: u64, open: Arc<Open>) {
        if let Some(entry) = self.entry(sid, index) {
            entry.state = State::Open(open);
        }
    }

    /// Whether that input still waits.
    pub fn is_waiting(&mut self, sid: u64, index: u64) -> bool {
        self.entry(sid, index).is_some_and(|entry| matches!(entry.state, State::Waits(_)))
    }

    /// Returns a waiting input although earlier ones are not safe. A copy continues to wait.
    pub fn hurry(&mut self, sid: u64, index: u64, again: impl FnOnce(&I) -> Option<I>) -> Option<I> {
        match &self.entry(sid, index)?.state {
            State::Waits(input) => again(input),
            State::Open(_) => None,
        }
    }

    fn entry(&mut self, sid: u64, index: u64) -> Option<&mut Entry<I>> {
        let lane = self.lanes.iter_mut().find(|lane| lane.sid == sid)?;
        let index = usize::try_from(index.checked_sub(lane.first)?).ok()?;
        lane.entries.get_mut(index)
    }

    /// The next action for a session. Called until there is none.
    pub fn next(&mut self, sid: u64, again: impl FnOnce(&I) -> Option<I>) -> Option<Next<I>> {
        let lane = self.lanes.iter_mut().find(|lane| lane.sid == sid)?;
        lane.next(again)
    }

    /// The sessions that have inputs.
    pub fn sids(&self) -> Vec<u64> {
        self.lanes.iter().map(|lane| lane.sid).collect()
    }

    /// The approximate memory of all inputs.
    pub fn bytes(&self) -> usize {
        self.lanes.iter().map(|lane| lane.bytes).sum()
    }

    /// The newest input of a session and the bytes since the last call, if its socket waits for a report of new inputs.
    pub fn take_new(&mut self, sid: u64) -> Option<((SocketId, u64), usize)> {
        let lane = self.lanes.iter_mut().find(|lane| lane.sid == sid)?;
        let is_due = lane.new_bytes > 0 && lane.entries.iter().any(|entry| entry.is_due);
        Some((lane.entries.back().filter(|_| is_due)?.said, std::mem::take(&mut lane.new_bytes)))
    }

    /// All inputs whose effects are not safe, with their sessions.
    pub fn under_way(&self) -> Vec<(u64, Arc<Open>)> {
        let of = |entry: &Entry<I>| match &entry.state {
            State::Open(open) => Some(open.clone()),
            State::Waits(_) => None,
        };
        self.lanes
            .iter()
            .flat_map(|lane| lane.entries.iter().filter_map(of).map(|open| (lane.sid, open)))
            .collect()
    }

    /// The due reports of all clients. For one client nothing is allocated.
    pub fn tell_all(&mut self) -> impl Iterator<Item = Done> + use<I> {
        let mut done = self.lanes.iter_mut().filter_map(|lane| {
            lane.collect();
            lane.done.take()
        });
        let first = done.next();
        let rest: Vec<Done> = done.collect();
        first.into_iter().chain(rest)
    }

    /// Removes clients without inputs and releases memory.
    pub fn tidy(&mut self) {
        self.lanes.retain(|lane| !lane.entries.is_empty() || lane.done.is_some());
        self.lanes.shrink_to_fit();
    }

    /// Whether there was no input since the last call of [`UnackedInputs::tidy`].
    pub fn is_empty(&self) -> bool {
        self.lanes.is_empty()
    }

    /// Whether all inputs are safe.
    pub fn is_clear(&mut self) -> bool {
        self.lanes.iter_mut().all(|lane| {
            lane.collect();
            lane.entries.is_empty()
        })
    }
}

impl<I> Lane<I> {
    /// Removes the requests of the old connection, and its safe repetitions.
    fn forget_repeated(&mut self) {
        // Indexes of the removed requests must not name later entries.
        self.first += self.entries.len() as u64;
        let mut highest = None;
        self.entries.retain(|entry| {
            let is_new =
                entry.number.is_some_and(|number| highest.is_none_or(|highest| is_ahead(number, highest)));
            if is_new {
                highest = entry.number;
            }
            is_new || matches!(&entry.state, State::Open(open) if !open.is_safe())
        });
        self.bytes = self.entries.iter().map(|entry| entry.bytes).sum();
    }

    /// Removes safe inputs.
    fn collect(&mut self) {
        let is_safe = |entry: &mut Entry<I>| match &entry.state {
            State::Open(open) => open.is_safe(),
            State::Waits(_) => false,
        };
        while let Some(entry) = self.entries.pop_front_if(is_safe) {
            self.first += 1;
            self.bytes -= entry.bytes;
            let number = entry.number.or_else(|| self.done.and_then(|done| done.number));
            let is_due = entry.is_due || self.done.is_some_and(|done| done.is_due);
            self.done = Some(Done { sid: self.sid, number, said: entry.said, is_due });
        }
    }

    fn next(&mut self, again: impl FnOnce(&I) -> Option<I>) -> Option<Next<I>> {
        self.collect();
        if let Some(done) = self.done.take_if(|done| done.is_due) {
            return Some(Next::Tell(done));
        }
        let somebody_waits = self.entries.iter().any(|entry| entry.is_due || entry.waits());
        match &self.entries.front()?.state {
            State::Open(open) if somebody_waits && !open.is_watched() => Some(Next::Await(open.clone())),
            State::Open(_) => None,
            State::Waits(input) => Some(Next::Handle(self.first, again(input)?, self.done.take())),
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
    use crate::replication::completion::Completion;

    const SOCKET: SocketId = SocketId { node: 1, number: 1 };

    fn done(sid: u64, said: u64) -> Done {
        Done { sid, number: u32::try_from(said).ok(), said: (SOCKET, said), is_due: is_due(said) }
    }

    fn said(unacked: &mut UnackedInputs<&'static str>, sid: u64, number: u32) -> Completion {
        let (completion, open) = Open::new();
        unacked.open(sid, (SOCKET, u64::from(number)), Some(number), 100, open);
        completion
    }

    fn next(unacked: &mut UnackedInputs<&'static str>, sid: u64) -> Option<Next<&'static str>> {
        unacked.next(sid, |input| Some(*input))
    }

    #[test]
    fn a_client_is_told_in_order_and_now_and_then() {
        let mut unacked = UnackedInputs::default();
        let mut receipts: Vec<Completion> = (1..=20).map(|number| said(&mut unacked, 5, number)).collect();
        let first = receipts.remove(0);
        receipts.into_iter().rev().for_each(Completion::settle);
        assert!(matches!(next(&mut unacked, 5), Some(Next::Await(open)) if !open.is_safe()));
        first.settle();
        assert!(
            matches!(next(&mut unacked, 5), Some(Next::Tell(told)) if told == Done { is_due: true, ..done(5, 20) })
        );
        assert!(next(&mut unacked, 5).is_none());
        said(&mut unacked, 5, 21).settle();
        assert_eq!(unacked.tell_all().collect::<Vec<_>>(), [done(5, 21)]);
        unacked.tidy();
        assert!(unacked.is_clear() && unacked.is_empty() && unacked.lanes.capacity() == 0);
    }

    #[test]
    fn silence_and_resumptions_during_an_outage_take_no_more_memory() {
        let mut unacked = UnackedInputs::default();
        let unstored: Vec<_> = (1..=300).map(|number| said(&mut unacked, 5, number)).collect();
        let bytes = unacked.bytes();
        assert_eq!([unacked.take_new(5), unacked.take_new(5)], [Some(((SOCKET, 300), bytes)), None]);
        for (socket, number) in (2..9).flat_map(|socket| (1..=300).map(move |number| (socket, number))) {
            let (completion, open) = Open::new();
            unacked.open(5, (SocketId { node: 1, number: socket }, number.into()), Some(number), 100, open);
            completion.settle();
        }
        assert_eq!((unacked.bytes(), unacked.tell_all().count()), (2 * bytes, 0));
        unstored.into_iter().for_each(Completion::settle);
        assert_eq!(unacked.tell_all().next().unwrap().number, Some(300));
    }

    #[test]
    fn a_large_stanza_is_reported_at_once() {
        let mut unacked = UnackedInputs::<&str>::default();
        let (completion, open) = Open::new();
        unacked.open(5, (SOCKET, 1), None, LARGE, open);
        assert!(matches!(next(&mut unacked, 5), Some(Next::Await(_))));
        completion.settle();
        assert!(matches!(next(&mut unacked, 5), Some(Next::Tell(told)) if told.said == (SOCKET, 1)));
    }

    #[test]
    fn questions_wait_for_earlier_writes() {
        let mut unacked = UnackedInputs::default();
        let one = said(&mut unacked, 5, 1);
        assert!(next(&mut unacked, 5).is_none(), "nobody waits");
        let asks = unacked.wait(5, (SOCKET, 2), "asks");
        let three = said(&mut unacked, 5, 3);
        assert!(matches!(next(&mut unacked, 5), Some(Next::Await(_))));
        three.settle();
        one.settle();
        let (completion, open) = Open::new();
        let Some(Next::Handle(index, "asks", Some(told))) = next(&mut unacked, 5) else { panic!() };
        assert_eq!((index, told), (asks, done(5, 1)));
        unacked.begin(5, index, open);
        completion.settle();
        assert!(next(&mut unacked, 5).is_none());
        assert_eq!(unacked.tell_all().collect::<Vec<_>>(), [done(5, 3)]);
    }

    #[test]
    fn an_expired_request_does_not_delay_others() {
        let mut unacked = UnackedInputs::default();
        let _one = said(&mut unacked, 5, 1);
        let asks = unacked.wait(5, (SOCKET, 2), "asks");
        said(&mut unacked, 6, 16).settle();
        assert!(matches!(next(&mut unacked, 6), Some(Next::Tell(told)) if told == done(6, 16)));
        assert_eq!(unacked.hurry(5, asks, |input| Some(*input)), Some("asks"));
        assert!(unacked.is_waiting(5, asks), "it hears the rest later");
        assert_eq!(unacked.hurry(5, asks + 1, |input| Some(*input)), None);
        assert!(!unacked.is_clear());
    }
}
