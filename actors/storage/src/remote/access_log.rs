//! The recent changes of access of all nodes: their writes to the tables with [`Flag::Access`].
//!
//! Several nodes write the same account or setting, so a node cannot repeat only its own writes after a failover. Instead the server
//! numbers these changes in each slot, and the writer gives a copy to each other node. The first node that reaches a server
//! without them repeats them all, in the order of their numbers. So no node reads access that was withdrawn.
//!
//! The counter of a slot is the mark of [`ACCESS_WRITER`], which never expires. A repeated change has an effect only above that mark.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use muster_store::catalogue::{Flag, has_flag};
use muster_store::{Key, Write};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::WorkerPool;
use super::recent_writes::{AGE_MAX, Acknowledgement, GROUP_MAX, Replay};
use crate::{Batch, BatchId, budget, slots};

/// The writer whose mark counts the changes of access in a slot.
pub(crate) const ACCESS_WRITER: u64 = 0;

/// The slot and the number of a change.
pub(crate) type ChangeId = (u16, u64);

type Listener = Arc<dyn Fn(Vec<AccessChange>) + Send + Sync>;

/// The writes of one batch that change access in one slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessChange {
    id: ChangeId,
    /// The time since the server has acknowledged the batch.
    age: Duration,
    writes: Vec<Write>,
}

impl AccessChange {
    /// The approximate size in memory.
    pub fn bytes(&self) -> usize {
        budget::bytes_of(&self.writes)
    }
}

/// The changes of access that this process repeats if the store loses them.
#[derive(Clone)]
pub struct AccessLog(pub(super) WorkerPool);

impl AccessLog {
    /// Calls `written` with each change of this process, before its writer gets the answer. Only the first call has an effect.
    pub fn on_write(&self, written: impl Fn(Vec<AccessChange>) + Send + Sync + 'static) {
        let written: Listener = Arc::new(written);
        self.parts().for_each(|part| drop(part.listener.set(written.clone())));
    }

    /// Adds a change of another process. A known change has no effect.
    pub fn insert(&self, change: AccessChange) {
        self.0.of(change.id.0).state.recent.access.insert(change, Instant::now());
    }

    /// The changes of this last period.
    pub fn recent(&self, age_max: Duration) -> Vec<AccessChange> {
        let now = Instant::now();
        self.parts().flat_map(|part| part.recent(age_max, now)).collect()
    }

    /// The workers for PostgreSQL share one part.
    fn parts(&self) -> impl Iterator<Item = &AccessChanges> {
        let same = self.0.all.chunk_by(|a, b| Arc::ptr_eq(&a.state.recent, &b.state.recent));
        same.map(|workers| &workers[0].state.recent.access)
    }
}

fn is_access(write: &Write) -> bool {
    has_flag(write.key().collection, Flag::Access)
}

/// The slots in which the server must give this batch a number, in rising order.
pub(crate) fn numbered_slots(batch: &Batch, id: Option<BatchId>) -> BTreeSet<u16> {
    if id.is_none_or(|id| id.writer == ACCESS_WRITER) {
        return BTreeSet::new();
    }
    batch.writes.iter().filter(|write| is_access(write)).map(|write| slots::slot(write.key())).collect()
}

/// A batch with the same slots and marks, in which the changes of access have no effect.
pub(super) fn without_access(batch: &Batch) -> Batch {
    let neutral = |write: &Write| match is_access(write) {
        true => Write::RemoveEntry(Key::new("no-table", &*write.key().owner), 0),
        false => write.clone(),
    };
    Batch { writes: batch.writes.iter().map(neutral).collect(), ..*batch }
}

/// The changes in the slots of one worker, up to [`AGE_MAX`] and a number of bytes.
pub(super) struct AccessChanges {
    bytes_max: usize,
    kept: Mutex<Kept>,
    listener: OnceLock<Listener>,
}

#[derive(Default)]
struct Kept {
    changes: BTreeMap<ChangeId, Entry>,
    by_age: BTreeSet<(Instant, ChangeId)>,
    bytes: usize,
    /// The highest number of each slot, and its time. It stays after its change, and then reveals a loss.
    last: BTreeMap<u16, (u64, Instant)>,
}

struct Entry {
    at: Instant,
    batch: Arc<Batch>,
    /// Another change had this number, because two servers were primary at once.
    is_contested: bool,
}

/// The changes that a server lacks.
#[derive(Default)]
pub(super) struct Missing {
    /// Those that can be repeated, in order within each slot.
    pub(super) batches: Vec<(Acknowledgement, Arc<Batch>)>,
    /// The number of the others.
    pub(super) lost: u64,
}

impl AccessChanges {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, kept: Mutex::default(), listener: OnceLock::new() }
    }

    /// The server has given these numbers to a batch of this process.
    pub(super) fn record(&self, batch: &Batch, ids: &[ChangeId], now: Instant) {
        let mut writes = BTreeMap::<_, Vec<_>>::new();
        for write in batch.writes.iter().filter(|write| is_access(write)) {
            writes.entry(slots::slot(write.key())).or_default().push(write.clone());
        }
        let change = |id: &ChangeId| {
            Some(AccessChange { id: *id, age: Duration::ZERO, writes: writes.remove(&id.0)? })
        };
        let mut changes = Vec::from_iter(ids.iter().filter_map(change));
        changes.iter().for_each(|change| self.insert(change.clone(), now));
        changes.retain(|change| change.bytes() <= self.bytes_max);
        if let Some(listener) = self.listener.get() {
            listener(changes);
        }
    }

    fn insert(&self, AccessChange { id, age, writes }: AccessChange, now: Instant) {
        let (kept, at) = (&mut *self.kept.lock(), now.checked_sub(age).unwrap_or(now));
        if kept.changes.get(&id).is_some_and(|known| known.batch.writes == writes) {
            return;
        }
        let is_contested = kept.remove(id);
        kept.bytes += budget::bytes_of(&writes);
        kept.changes.insert(id, Entry { at, batch: Arc::new(Batch::unfenced(writes)), is_contested });
        kept.by_age.insert((at, id));
        let last = kept.last.entry(id.0).or_insert((id.1, at));
        *last = (last.0.max(id.1), last.1.max(at));
        while kept.bytes > self.bytes_max
            && let Some(&(_, oldest)) = kept.by_age.first()
        {
            kept.remove(oldest);
        }
    }

    fn recent(&self, age_max: Duration, now: Instant) -> Vec<AccessChange> {
        let kept = self.kept.lock();
        let ages = kept.by_age.iter().rev().map(|(at, id)| (*id, now.duration_since(*at)));
        let change = |(id, age)| AccessChange { id, age, writes: kept.changes[&id].batch.writes.clone() };
        ages.take_while(|(_, age)| *age <= age_max).map(change).collect()
    }

    /// The server has answered at `now`. Removes the changes that are too old.
    pub(super) fn trim(&self, now: Instant) {
        let mut kept = self.kept.lock();
        while let Some(&(_, id)) = kept.by_age.first().filter(|(at, _)| now.duration_since(*at) > AGE_MAX) {
            kept.remove(id);
        }
    }

    /// Whether the mark of its slot can stand for another change with this number.
    pub(super) fn is_contested(&self, id: &ChangeId) -> bool {
        self.kept.lock().changes.get(id).is_some_and(|entry| entry.is_contested)
    }

    /// Compares the changes with the marks of a server. Each lost change is reported once.
    ///
    /// A server loses its newest changes, and nodes repeat the oldest first. So the search begins at the newest slots, and ends
    /// with a group that lacks nothing.
    pub(super) async fn missing(&self, server: &mut impl Replay) -> Result<Missing, String> {
        let mut slots = Vec::from_iter(self.kept.lock().last.iter().map(|(slot, it)| (it.1, *slot, it.0)));
        slots.sort_unstable();
        let mut behind = Vec::new();
        for some in slots.rchunks(GROUP_MAX) {
            let keys = Vec::from_iter(some.iter().map(|(_, slot, _)| (*slot, ACCESS_WRITER)));
            let (marks, before) = (server.marks(&keys).await?, behind.len());
            behind.extend(some.iter().zip(marks).rev().filter(|((.., last), mark)| mark < last));
            if behind.len() == before {
                break;
            }
        }
        let (kept, mut missing) = (&mut *self.kept.lock(), Missing::default());
        for (&(at, slot, last), mark) in behind.into_iter().rev() {
            let (mut count, mut reached) = (0, mark);
            for (&(_, number), entry) in kept.changes.range((slot, mark + 1)..=(slot, last)) {
                let acknowledgement = Acknowledgement { mark: (slot, ACCESS_WRITER), number, at: entry.at };
                missing.batches.push((acknowledgement, entry.batch.clone()));
                (count, reached) = (count + 1, number);
            }
            missing.lost += last - mark - count;
            if kept.last.get(&slot).is_some_and(|known| known.0 == last) {
                kept.last.insert(slot, (reached, at));
            }
        }
        Ok(missing)
    }
}

impl Kept {
    /// Returns whether the change was there.
    fn remove(&mut self, id: ChangeId) -> bool {
        let Some(entry) = self.changes.remove(&id) else { return false };
        self.bytes -= budget::bytes_of(&entry.batch.writes);
        self.by_age.remove(&(entry.at, id))
    }
}

#[cfg(test)]
mod tests {
    use muster_store::StoreError;

    use super::super::recent_writes::{MarkKey, RecentWrites};
    use super::super::{Request, RequestBody};
    use super::*;
    use crate::Config;
    use crate::contract::{self, access::credentials};

    /// A server that has lost all its writes. It notes the values that it gets.
    #[derive(Default)]
    struct Server {
        marks: BTreeMap<MarkKey, u64>,
        values: Vec<u8>,
        marks_read: usize,
    }

    impl Replay for Server {
        async fn marks(&mut self, keys: &[MarkKey]) -> Result<Vec<u64>, String> {
            self.marks_read += keys.len();
            Ok(keys.iter().map(|key| self.marks.get(key).copied().unwrap_or(0)).collect())
        }

        async fn repeat(&mut self, group: &[Request]) -> Result<Vec<Result<(), StoreError>>, String> {
            for request in group {
                let RequestBody::Write(batch, Some(id), _) = &request.body else { panic!("no write") };
                let mark = self.marks.entry((request.slot, id.writer)).or_default();
                if let (true, Write::Put(_, value)) = (*mark < id.number, &batch.writes[0]) {
                    self.values.extend(value);
                }
                *mark = id.number.max(*mark);
            }
            Ok(vec![Ok(()); group.len()])
        }
    }

    /// Three nodes that give each other their changes.
    fn cluster(config: &Config) -> [Arc<RecentWrites>; 3] {
        let nodes = [(); 3].map(|()| RecentWrites::new(config, 1));
        for node in &nodes {
            let all = nodes.each_ref().map(Arc::downgrade);
            let share = move |changes: Vec<AccessChange>| {
                for node in all.iter().filter_map(|node| node.upgrade()) {
                    changes.iter().for_each(|change| node.access.insert(change.clone(), Instant::now()));
                }
            };
            assert!(node.access.listener.set(Arc::new(share)).is_ok());
        }
        nodes
    }

    fn slot() -> u16 {
        slots::slot(&credentials("a@x"))
    }

    /// A node writes a value, and the server gives this number to the change.
    fn write(nodes: &[Arc<RecentWrites>], node: usize, value: u8, number: u64) {
        let batch = Arc::new(Batch::unfenced(vec![Write::Put(credentials("a@x"), vec![value])]));
        let id = BatchId { writer: node as u64 + 1, number: value.into() };
        nodes[node].push(slot(), batch, id, vec![(slot(), number)], Instant::now());
    }

    fn replay(node: &RecentWrites, server: &mut Server, later: Duration) {
        contract::run(node.replay(server, Instant::now() + later)).unwrap();
    }

    #[test]
    fn changes_return_once_and_in_order_whichever_node_comes_first() {
        for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
            let (nodes, mut server) = (cluster(&Config::default()), Server::default());
            // The answers can reach the nodes in another order than the server has written the changes.
            for (node, number) in [(1, 2), (0, 1), (0, 3), (1, 4)] {
                write(&nodes, node, number, number.into());
            }
            for node in order.into_iter().chain(order) {
                replay(&nodes[node], &mut server, Duration::ZERO);
                assert_eq!((&server.values[..], nodes[node].losses()), (&[1, 2, 3, 4][..], 0), "{order:?}");
            }
        }
    }

    #[test]
    fn changes_outlast_any_outage() {
        let (nodes, mut server) = (cluster(&Config::default()), Server::default());
        write(&nodes, 0, 1, 1);
        replay(&nodes[2], &mut server, 100 * AGE_MAX);
        assert_eq!(server.values, [1]);
        assert!(nodes[2].take_rollback().is_some());
    }

    #[test]
    fn a_change_beyond_the_limits_is_reported_once() {
        for (bytes_max, later, repeated) in [(100, Duration::ZERO, &[2][..]), (1_000, 2 * AGE_MAX, &[])] {
            let config = Config { recent_writes_bytes_max: bytes_max, ..Config::default() };
            let (nodes, mut server) = (cluster(&config), Server::default());
            write(&nodes, 0, 1, 1);
            write(&nodes, 0, 2, 2);
            nodes[2].trim(Instant::now() + later);
            for _ in 0..2 {
                replay(&nodes[2], &mut server, later);
                assert_eq!((&server.values[..], nodes[2].losses()), (repeated, 1));
            }
        }
    }

    #[test]
    fn a_change_at_a_replaced_primary_is_repeated_although_its_number_is_taken() {
        let (nodes, mut server) = (cluster(&Config::default()), Server::default());
        write(&nodes, 0, 1, 1);
        write(&nodes, 1, 2, 1);
        server.marks.extend([((slot(), ACCESS_WRITER), 1), ((slot(), 2), 2)]);
        nodes.iter().for_each(|node| replay(node, &mut server, Duration::ZERO));
        assert_eq!((server.values, nodes.map(|node| node.losses())), (vec![1], [1, 0, 0]));
    }

    #[test]
    fn a_node_reads_only_the_marks_of_the_newest_changes() {
        let (node, began) = (RecentWrites::new(&Config::default(), 1), Instant::now());
        let mut server = Server::default();
        for slot in 0..4_000 {
            let writes = vec![Write::Put(credentials("a@x"), vec![1])];
            let at = began + Duration::from_millis(slot.into());
            node.access.insert(AccessChange { id: (slot, 1), age: Duration::ZERO, writes }, at);
            server.marks.extend((slot < 3_400).then_some(((slot, ACCESS_WRITER), 1)));
        }
        replay(&node, &mut server, Duration::ZERO);
        assert_eq!((server.values.len(), server.marks_read), (600, 3 * GROUP_MAX));
    }
}
