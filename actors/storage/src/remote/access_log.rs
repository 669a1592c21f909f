//! The recent changes of access of all nodes: their writes to the tables with [`Flag::Access`], and
//! removals with [`Flag::Revocable`]. The erasure of an account or a room belongs to them as a
//! whole. Otherwise the next holder of its name would get its data.
//!
//! Several nodes write the same account or setting, so a node cannot repeat only its own writes
//! after a failover. Instead the server numbers these changes in each slot, and the writer gives a
//! copy to each other node. The first node that reaches a server without them repeats them all, in
//! the order of their numbers. So no node reads access that was withdrawn.
//!
//! The counter of a slot is the mark of [`ACCESS_WRITER`], which never expires. A repeated change
//! has an effect only above that mark. The server also keeps the number of each change as a
//! [mark of its batch](receipt_writer), where a retry finds it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use muster_cluster::{Slot, hash64};
use muster_store::catalogue::{Flag, has_flag};
use muster_store::{Key, Write};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::WorkerPool;
use super::recent_writes::{AGE_MAX, Acknowledgement, GROUP_MAX, Replay};
use super::worker_error::WorkerError;
use crate::{Batch, BatchId, budget, slots};

/// The writer whose mark counts the changes of access in a slot.
pub(crate) const ACCESS_WRITER: u64 = 0;

/// The slot and the number of a change.
pub(crate) type ChangeId = (Slot, u64);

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
    /// Calls `written` with each change of this process, before its writer gets the answer. Only
    /// the first call has an effect.
    pub fn on_write(&self, written: impl Fn(Vec<AccessChange>) + Send + Sync + 'static) {
        let written: Listener = Arc::new(written);
        for part in self.parts() {
            drop(part.listener.set(written.clone()));
        }
    }

    /// Adds a change of another process. A known change has no effect.
    pub fn insert(&self, change: AccessChange) {
        self.0
            .of(change.id.0)
            .state
            .recent
            .access
            .insert(change, Instant::now());
    }

    /// The changes that are at most `age_max` old.
    pub fn recent(&self, age_max: Duration) -> Vec<AccessChange> {
        let now = Instant::now();
        self.parts()
            .flat_map(|part| part.recent(age_max, now))
            .collect()
    }

    /// The changes of each worker. Workers that share theirs, as with PostgreSQL, give one item.
    fn parts(&self) -> impl Iterator<Item = &AccessChanges> {
        let same = self
            .0
            .all
            .chunk_by(|a, b| Arc::ptr_eq(&a.state.recent, &b.state.recent));
        same.map(|workers| &workers[0].state.recent.access)
    }
}

/// Whether a write grants or withdraws access, according to the flags of its table.
fn is_access(write: &Write) -> bool {
    let table = write.key().collection;
    let is_removal = matches!(write, Write::Remove(_) | Write::RemoveField(..));
    (has_flag(table, Flag::Access) && !write.is_condition())
        || (is_removal && has_flag(table, Flag::Revocable))
}

/// The writes of a batch that change access, and the removals of records that accompany the removal
/// of their owner's access.
fn access_writes(batch: &Batch) -> impl Iterator<Item = &Write> {
    let is_removal = |write: &Write| matches!(write, Write::Remove(_));
    let withdrawals = batch
        .writes
        .iter()
        .filter(|write| is_removal(write) && is_access(write));
    let owners = BTreeSet::from_iter(withdrawals.map(|write| &*write.key().owner));
    let is_erasure = move |write: &Write| is_removal(write) && owners.contains(&*write.key().owner);

    batch
        .writes
        .iter()
        .filter(move |write| is_access(write) || is_erasure(write))
}

/// The writer whose marks hold the numbers that the server has given this batch.
pub(crate) fn receipt_writer(id: BatchId) -> u64 {
    hash64(&[id.writer.to_le_bytes(), id.number.to_le_bytes()].concat()).max(ACCESS_WRITER + 1)
}

/// The slots in which the server must give this batch a number, in rising order.
pub(crate) fn numbered_slots(batch: &Batch, id: Option<BatchId>) -> BTreeSet<Slot> {
    if id.is_none_or(|id| id.writer == ACCESS_WRITER) {
        return BTreeSet::new();
    }

    batch
        .writes
        .iter()
        .filter(|write| is_access(write))
        .map(|write| slots::slot(write.key()))
        .collect()
}

/// Whether `later` makes `write` redundant: it is the same write, or overwrites all of its effect.
fn covers(later: &Write, write: &Write) -> bool {
    use Write::{Put, Remove, RemoveField, SetField};
    later.key() == write.key()
        && match (later, write) {
            (Put(..) | Remove(_), _) => true,
            (SetField(_, a, _) | RemoveField(_, a), SetField(_, b, _) | RemoveField(_, b)) => {
                a == b
            }
            _ => later == write,
        }
}

/// The changes in the slots of one worker. Each is kept for at most [`AGE_MAX`].
///
/// When the changes exceed `bytes_max`, the oldest ones of the largest [`Share`] are dropped. So a
/// flood of changes to rooms cannot push out the changes to accounts.
pub(super) struct AccessChanges {
    bytes_max: usize,
    kept: Mutex<Kept>,
    listener: OnceLock<Listener>,
}

#[derive(Default)]
struct Kept {
    changes: BTreeMap<ChangeId, Entry>,
    shares: BTreeMap<BTreeSet<&'static str>, Share>,
    /// The newest change of each slot. It stays after the change itself is dropped, so a server
    /// whose mark is lower still reveals a loss.
    last: BTreeMap<Slot, LastChange>,
}

/// The highest number of a change in a slot, and the time of the latest change there.
#[derive(Clone, Copy)]
struct LastChange {
    number: u64,
    at: Instant,
}

/// A slot whose mark is compared with its last change. The order of the fields is the sort order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct SlotToCheck {
    /// Whether this process has recently changed access in the slot.
    is_own: bool,
    at: Instant,
    slot: Slot,
    last_number: u64,
}

/// The changes that write to the same set of tables.
#[derive(Default)]
struct Share {
    by_age: BTreeSet<(Instant, ChangeId)>,
    bytes: usize,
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
        Self {
            bytes_max,
            kept: Mutex::default(),
            listener: OnceLock::new(),
        }
    }

    /// Keeps the changes of access in an acknowledged batch of this process, and passes them to the
    /// listener for the other nodes. `ids` are the numbers that the server has given them.
    pub(super) fn record(&self, batch: &Batch, ids: &[ChangeId], now: Instant) {
        let mut writes = BTreeMap::<_, Vec<_>>::new();
        for write in access_writes(batch) {
            writes
                .entry(slots::slot(write.key()))
                .or_default()
                .push(write.clone());
        }

        let change = |id: &ChangeId| {
            Some(AccessChange {
                id: *id,
                age: Duration::ZERO,
                writes: writes.remove(&id.0)?,
            })
        };
        let mut changes = Vec::from_iter(ids.iter().filter_map(change));
        for change in changes.iter() {
            self.insert(change.clone(), now);
        }

        changes.retain(|change| change.bytes() <= self.bytes_max);
        if let Some(listener) = self.listener.get() {
            listener(changes);
        }
    }

    /// Keeps a change, and drops old ones if the changes then exceed `bytes_max`.
    fn insert(&self, AccessChange { id, age, writes }: AccessChange, now: Instant) {
        let kept = &mut *self.kept.lock();
        let at = now.checked_sub(age).unwrap_or(now);
        if kept
            .changes
            .get(&id)
            .is_some_and(|known| known.batch.writes == writes)
        {
            return;
        }

        // If another change had this number, the new change replaces it.
        let is_contested = kept.remove(id);
        let share = kept.share(&writes);
        share.bytes += budget::bytes_of(&writes);
        share.by_age.insert((at, id));
        kept.changes.insert(
            id,
            Entry {
                at,
                batch: Arc::new(Batch::unfenced(writes)),
                is_contested,
            },
        );

        let (slot, number) = id;
        let last = kept.last.entry(slot).or_insert(LastChange { number, at });
        last.number = last.number.max(number);
        last.at = last.at.max(at);

        while kept.shares.values().map(|share| share.bytes).sum::<usize>() > self.bytes_max
            && let Some(largest) = kept.shares.values().max_by_key(|share| share.bytes)
            && let Some(&(_, oldest)) = largest.by_age.first()
        {
            kept.remove(oldest);
        }
    }

    fn recent(&self, age_max: Duration, now: Instant) -> Vec<AccessChange> {
        let kept = self.kept.lock();
        let ages = kept
            .changes
            .iter()
            .map(|(id, entry)| (*id, now.duration_since(entry.at)));
        let change = |(id, age)| AccessChange {
            id,
            age,
            writes: kept.changes[&id].batch.writes.clone(),
        };
        ages.filter(|(_, age)| *age <= age_max)
            .map(change)
            .collect()
    }

    /// The server has answered at `now`. Removes the changes that are too old.
    pub(super) fn trim(&self, now: Instant) {
        let mut kept = self.kept.lock();
        let is_old = |(at, _): &&(Instant, ChangeId)| now.duration_since(*at) > AGE_MAX;

        let old = kept
            .shares
            .values()
            .flat_map(|share| share.by_age.iter().take_while(is_old));
        for (_, id) in Vec::from_iter(old.copied()) {
            kept.remove(id);
        }
    }

    /// Whether the mark of its slot can stand for another change with this number.
    pub(super) fn is_contested(&self, id: &ChangeId) -> bool {
        self.kept
            .lock()
            .changes
            .get(id)
            .is_some_and(|entry| entry.is_contested)
    }

    /// Prepares a batch of this process for repetition. The access log has been repeated before, so
    /// a write that the log covers must not take effect again. Each such write, and each condition,
    /// becomes a write without effect in the same slot. So the batch still raises the same marks.
    ///
    /// `ids` are the numbers of the batch. In a slot without a number, each change that has arrived
    /// since `created_at` counts as later than the batch.
    pub(super) fn uncovered(&self, batch: &Batch, ids: &[ChangeId], created_at: Instant) -> Batch {
        let kept = self.kept.lock();
        let is_covered = |write: &Write| {
            let slot = slots::slot(write.key());
            let number = ids.iter().find(|id| id.0 == slot).map(|id| id.1);
            let changes = kept
                .changes
                .range((slot, number.unwrap_or(0))..=(slot, u64::MAX));
            let mut later = changes.filter(|(_, entry)| number.is_some() || entry.at >= created_at);
            later.any(|(_, entry)| entry.batch.writes.iter().any(|later| covers(later, write)))
        };

        let uncovered = |write: &Write| {
            let is_logged = [Flag::Access, Flag::Revocable]
                .iter()
                .any(|it| has_flag(write.key().collection, *it));
            // The condition has held when the server acknowledged the batch.
            if write.is_condition() || is_logged && is_covered(write) {
                Write::RemoveEntry(Key::new("no-table", &*write.key().owner), 0)
            } else {
                write.clone()
            }
        };

        Batch {
            writes: batch.writes.iter().map(uncovered).collect(),
            ..*batch
        }
    }

    /// Compares the changes with the marks of a server. Each lost change is reported once.
    ///
    /// A server loses its newest changes, and nodes repeat the oldest first. So the search begins
    /// at the newest slots, and ends with a group that lacks nothing. The `own` slots are always
    /// read, because no other node may have their changes.
    pub(super) async fn missing(
        &self,
        server: &mut impl Replay,
        own: &BTreeSet<Slot>,
    ) -> Result<Missing, WorkerError> {
        let to_check = |(slot, last): (&Slot, &LastChange)| SlotToCheck {
            is_own: own.contains(slot),
            at: last.at,
            slot: *slot,
            last_number: last.number,
        };
        let mut slots = Vec::from_iter(self.kept.lock().last.iter().map(to_check));
        slots.sort_unstable();
        let (others, own) = slots.split_at(slots.partition_point(|it| !it.is_own));

        let mut behind = Vec::new();
        for some in own.chunks(GROUP_MAX).chain(others.rchunks(GROUP_MAX)) {
            let keys = Vec::from_iter(some.iter().map(|it| (it.slot, ACCESS_WRITER)));
            let marks = server.marks(&keys).await?;

            let before = behind.len();
            behind.extend(
                some.iter()
                    .zip(marks)
                    .filter(|(it, mark)| *mark < it.last_number),
            );
            if behind.len() == before && !some[0].is_own {
                break;
            }
        }
        behind.sort_unstable_by_key(|(it, _)| it.at);

        let kept = &mut *self.kept.lock();
        let mut missing = Missing::default();
        for (checked, mark) in behind {
            let SlotToCheck {
                at,
                slot,
                last_number: last,
                ..
            } = *checked;

            let mut count = 0;
            let mut reached = mark;
            for (&(_, number), entry) in kept.changes.range((slot, mark + 1)..=(slot, last)) {
                let acknowledgement = Acknowledgement {
                    mark: (slot, ACCESS_WRITER),
                    number,
                    at: entry.at,
                    created_at: entry.at,
                };
                missing.batches.push((acknowledgement, entry.batch.clone()));
                count += 1;
                reached = number;
            }

            missing.lost += last - mark - count;
            // Forget the numbers that cannot be repeated, so that the next call does not report
            // them again.
            if kept
                .last
                .get(&slot)
                .is_some_and(|known| known.number == last)
            {
                kept.last.insert(
                    slot,
                    LastChange {
                        number: reached,
                        at,
                    },
                );
            }
        }
        Ok(missing)
    }
}

impl Kept {
    /// The share of the changes that write to the same tables as `writes`.
    fn share(&mut self, writes: &[Write]) -> &mut Share {
        self.shares
            .entry(writes.iter().map(|write| write.key().collection).collect())
            .or_default()
    }

    /// Returns whether the change was there.
    fn remove(&mut self, id: ChangeId) -> bool {
        let Some(entry) = self.changes.remove(&id) else {
            return false;
        };
        let share = self.share(&entry.batch.writes);
        share.bytes -= budget::bytes_of(&entry.batch.writes);
        share.by_age.remove(&(entry.at, id))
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

    muster_store::table! {
        ROOM: Document<Vec<u8>> = "test-room", Codec::BYTES,
        owner: Room, removal: Keep, moved: No, readers: None, damaged: Fail, flags: [Access];
        TOKENS: Map<str, Vec<u8>> = "test-tokens", Codec::BYTES,
        owner: Account, removal: Keep, moved: No, readers: None, damaged: Fail, flags: [Revocable];
    }

    /// A server that has lost all its writes. It notes the values that it gets.
    #[derive(Default)]
    struct Server {
        marks: BTreeMap<MarkKey, u64>,
        values: Vec<u8>,
        marks_read: usize,
    }

    impl Replay for Server {
        async fn marks(&mut self, keys: &[MarkKey]) -> Result<Vec<u64>, WorkerError> {
            self.marks_read += keys.len();
            Ok(keys
                .iter()
                .map(|key| self.marks.get(key).copied().unwrap_or(0))
                .collect())
        }

        async fn repeat(
            &mut self,
            group: &[Request],
        ) -> Result<Vec<Result<(), StoreError>>, WorkerError> {
            for request in group {
                let RequestBody::Write(batch, Some(id), _) = &request.body else {
                    panic!("no write")
                };
                let mark = self.marks.entry((request.slot, id.writer)).or_default();
                if let (true, Write::Put(_, value) | Write::SetField(_, _, value)) =
                    (*mark < id.number, &batch.writes[0])
                {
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
                    for change in changes.iter() {
                        node.access.insert(change.clone(), Instant::now());
                    }
                }
            };
            assert!(node.access.listener.set(Arc::new(share)).is_ok());
        }
        nodes
    }

    fn slot() -> Slot {
        slots::slot(&credentials("a@x"))
    }

    /// A node writes a value, and the server gives this number to the change.
    fn write(nodes: &[Arc<RecentWrites>], node: usize, value: u8, number: u64) {
        let batch = Arc::new(Batch::unfenced(vec![Write::Put(
            credentials("a@x"),
            vec![value],
        )]));
        let id = BatchId::new(node as u64 + 1, value.into());
        nodes[node].push(slot(), batch, id, vec![(slot(), number)], Instant::now());
    }

    fn replay(node: &RecentWrites, server: &mut Server, later: Duration) {
        contract::run(node.replay(server, Instant::now() + later)).unwrap();
    }

    #[test]
    fn changes_return_once_and_in_order_whichever_node_comes_first() {
        for order in [
            [0, 1, 2],
            [0, 2, 1],
            [1, 0, 2],
            [1, 2, 0],
            [2, 0, 1],
            [2, 1, 0],
        ] {
            let nodes = cluster(&Config::default());
            let mut server = Server::default();
            // The answers can reach the nodes in another order than the server has
            // written the changes.
            for (node, number) in [(1, 2), (0, 1), (0, 3), (1, 4)] {
                write(&nodes, node, number, number.into());
            }
            for node in order.into_iter().chain(order) {
                replay(&nodes[node], &mut server, Duration::ZERO);
                assert_eq!(
                    (&server.values[..], nodes[node].losses()),
                    (&[1, 2, 3, 4][..], 0),
                    "{order:?}"
                );
            }
        }
    }

    #[test]
    fn the_erasure_of_a_room_is_one_change_with_its_history() {
        let history = |room: &str| Write::Remove(contract::log(room));
        let erasure = [history("hall@x"), Write::Remove(ROOM.key("hall@x"))];
        let batch = Batch::unfenced([&erasure[..], &[history("porch@x")]].concat());
        assert!(access_writes(&batch).eq(&erasure));
        let purge = Batch::unfenced(vec![
            history("hall@x"),
            Write::Put(ROOM.key("hall@x"), vec![]),
        ]);
        assert!(access_writes(&purge).eq(&purge.writes[1..]));
    }

    #[test]
    fn changes_outlast_any_outage() {
        let nodes = cluster(&Config::default());
        let mut server = Server::default();
        write(&nodes, 0, 1, 1);
        replay(&nodes[2], &mut server, 100 * AGE_MAX);
        assert_eq!(server.values, [1]);
        assert!(nodes[2].take_rollback().is_some());
    }

    #[test]
    fn a_change_beyond_the_limits_is_reported_once() {
        for (bytes_max, later, repeated) in
            [(100, Duration::ZERO, &[2][..]), (1_000, 2 * AGE_MAX, &[])]
        {
            let config = Config {
                recent_writes_bytes_max: bytes_max,
                ..Config::default()
            };
            let nodes = cluster(&config);
            let mut server = Server::default();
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
        let nodes = cluster(&Config::default());
        let mut server = Server::default();
        write(&nodes, 0, 1, 1);
        write(&nodes, 1, 2, 1);
        server
            .marks
            .extend([((slot(), ACCESS_WRITER), 1), ((slot(), 2), 2)]);
        for node in nodes.iter() {
            replay(node, &mut server, Duration::ZERO);
        }
        assert_eq!(
            (server.values, nodes.map(|node| node.losses())),
            (vec![1], [1, 0, 0])
        );
    }

    /// A change of another node.
    fn insert(node: &RecentWrites, id: ChangeId, write: Write, at: Instant) {
        node.access.insert(
            AccessChange {
                id,
                age: Duration::ZERO,
                writes: vec![write],
            },
            at,
        );
    }

    #[test]
    fn many_changes_of_rooms_displace_no_change_of_an_account() {
        let nodes = cluster(&Config {
            recent_writes_bytes_max: 5_000,
            ..Config::default()
        });
        write(&nodes, 0, 1, 1);
        let room = ROOM.key("hall@x");
        let mut server = Server::default();
        for number in 1..=100 {
            insert(
                &nodes[2],
                (Slot(slot().0 ^ 1), number),
                Write::Put(room.clone(), vec![0; 500]),
                Instant::now(),
            );
        }
        server
            .marks
            .insert((Slot(slot().0 ^ 1), ACCESS_WRITER), 100);
        replay(&nodes[2], &mut server, Duration::ZERO);
        assert_eq!((server.values, nodes[2].losses()), (vec![1], 0));
    }

    #[test]
    fn the_writer_repeats_a_displaced_change_unless_a_later_one_overwrites_it() {
        for (owner, repeated) in [("other@x", &[2, 1][..]), ("a@x", &[2])] {
            let nodes = cluster(&Config {
                recent_writes_bytes_max: 100,
                ..Config::default()
            });
            write(&nodes, 0, 1, 1);
            insert(
                &nodes[0],
                (slot(), 2),
                Write::Put(credentials(owner), vec![2]),
                Instant::now(),
            );
            let mut server = Server::default();
            replay(&nodes[0], &mut server, Duration::ZERO);
            assert_eq!(server.values, repeated);
        }
    }

    #[test]
    fn only_the_withdrawal_of_a_token_is_numbered_and_no_earlier_write_undoes_it() {
        let key = TOKENS.key("a@x");
        let second = Duration::from_secs(1);
        let issue = Arc::new(Batch::unfenced(vec![Write::SetField(
            key.clone(),
            "phone".into(),
            vec![1],
        )]));
        let withdraw = |client: &str| Write::RemoveField(key.clone(), client.into());
        let id = BatchId::new(1, 1);
        assert!(numbered_slots(&issue, Some(id)).is_empty());
        for (withdrawal, at, repeated) in [
            (withdraw("phone"), id.created_at + second, &[][..]),
            (Write::Remove(key.clone()), id.created_at + second, &[]),
            (withdraw("tablet"), id.created_at + second, &[1]),
            (withdraw("phone"), id.created_at - second, &[1]),
        ] {
            assert_eq!(
                numbered_slots(&Batch::unfenced(vec![withdrawal.clone()]), Some(id)).len(),
                1
            );
            let node = RecentWrites::new(&Config::default(), 1);
            let mut server = Server::default();
            insert(&node, (slot(), 1), withdrawal, at);
            // The answer to a retry arrives after the withdrawal.
            node.push(
                slot(),
                issue.clone(),
                id,
                vec![],
                id.created_at + 2 * second,
            );
            replay(&node, &mut server, Duration::ZERO);
            assert_eq!(server.values, repeated);
        }
    }

    #[test]
    fn a_writer_finds_a_change_that_no_other_node_has_behind_many_newer_ones() {
        let nodes = [RecentWrites::new(&Config::default(), 1)];
        let mut server = Server::default();
        write(&nodes, 0, 1, 1);
        for slot in (0..1_000).map(Slot).filter(|it| *it != slot()) {
            insert(
                &nodes[0],
                (slot, 1),
                Write::Put(credentials("b@x"), vec![2]),
                Instant::now() + AGE_MAX,
            );
            server.marks.insert((slot, ACCESS_WRITER), 1);
        }
        replay(&nodes[0], &mut server, Duration::ZERO);
        assert_eq!((server.values, nodes[0].losses()), (vec![1], 0));
    }

    #[test]
    fn a_node_reads_only_the_marks_of_the_newest_changes() {
        let node = RecentWrites::new(&Config::default(), 1);
        let began = Instant::now();
        let mut server = Server::default();
        for slot in (0..4_000).map(Slot) {
            let at = began + Duration::from_millis(slot.0.into());
            insert(
                &node,
                (slot, 1),
                Write::Put(credentials("a@x"), vec![1]),
                at,
            );
            server
                .marks
                .extend((slot < Slot(3_400)).then_some(((slot, ACCESS_WRITER), 1)));
        }
        replay(&node, &mut server, Duration::ZERO);
        assert_eq!(
            (server.values.len(), server.marks_read),
            (600, 3 * GROUP_MAX)
        );
    }
}
