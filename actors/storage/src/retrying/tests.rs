//! Tests of outages, with a store in memory that fails on demand.

use std::sync::atomic::{AtomicU32, AtomicU64};

use futures_util::FutureExt;
use futures_util::future::join_all;
use muster_cluster::Epoch;
use muster_store::{Key, Write, collection};

use super::super::contract::events::{accepted, head, queue, record};
use super::super::contract::{self, StoreUnderTest, all, document, log};
use super::super::{BatchId, CommitDelay, Memory, Retry, slots};
use super::*;

/// A store that can be told to fail.
#[derive(Default)]
struct FaultyStore {
    memory: Memory,
    mood: Mutex<FaultMode>,
    calls: AtomicU32,
    queries: AtomicU32,
    /// The highest number that came; every new batch must be above it.
    number: AtomicU64,
    held: Mutex<Vec<super::super::pending::AnswerSender<()>>>,
    commit_delay: Option<CommitDelay>,
    is_sharded: bool,
    /// The number of writes in each batch that came.
    sizes: Mutex<Vec<usize>>,
}

#[derive(Clone, Copy, Default, PartialEq)]
enum FaultMode {
    #[default]
    Good,
    /// The store refuses everything and writes nothing.
    Away,
    /// The store writes, but reports that it is unreachable.
    Unsure,
    /// The store fails for the account `bad`, and for all requests of the same batch.
    Picky,
    /// The store does not answer.
    Silent,
}

impl FaultyStore {
    fn be(&self, mood: FaultMode) {
        *self.mood.lock() = mood;
        self.held.lock().clear();
    }

    fn mood(&self) -> FaultMode {
        *self.mood.lock()
    }
}

fn away<T>() -> Pending<T> {
    Pending::ready(Err(StoreError::Unavailable("told to".to_owned())))
}

#[async_trait]
impl Storage for FaultyStore {
    fn query(&self, query: Query) -> Pending<Reply> {
        self.queries.fetch_add(1, Ordering::SeqCst);
        if self.mood() == FaultMode::Away {
            away()
        } else {
            self.memory.query(query)
        }
    }

    fn write(&self, batch: Batch) -> Pending<()> {
        self.memory.write(batch)
    }

    fn register(&self) -> Arc<dyn ViewRegister> {
        self.memory.register()
    }

    fn is_reachable(&self) -> bool {
        self.mood() != FaultMode::Away
    }

    fn waiting(&self) -> usize {
        0
    }

    async fn close(&self) {
        self.memory.close().await;
    }
}

impl Backend for FaultyStore {
    fn write_once(&self, batch_id: BatchId, batch: Arc<Batch>) -> Pending<()> {
        self.calls.fetch_add(1, Ordering::SeqCst);
        self.sizes.lock().push(batch.writes.len());
        self.number.fetch_max(batch_id.number, Ordering::SeqCst);
        match self.mood() {
            FaultMode::Good => self.memory.write_once(batch_id, batch),
            FaultMode::Away => away(),
            FaultMode::Unsure => {
                drop(self.memory.write_once(batch_id, batch));
                away()
            }
            FaultMode::Picky
                if batch
                    .writes
                    .iter()
                    .any(|write| &*write.key().owner == "bad@x") =>
            {
                Pending::ready(Err(StoreError::Failed("told to".to_owned())))
            }
            FaultMode::Picky => self.memory.write_once(batch_id, batch),
            FaultMode::Silent => {
                let (answer, pending) = Pending::channel();
                self.held.lock().push(answer);
                pending
            }
        }
    }

    fn commit_delay(&self) -> Option<&CommitDelay> {
        self.commit_delay.as_ref()
    }

    fn is_sharded(&self) -> bool {
        self.is_sharded
    }
}

fn retrying(time_max: Duration) -> (Arc<FaultyStore>, StoreUnderTest) {
    let store = Arc::new(FaultyStore::default());
    (
        store.clone(),
        StoreUnderTest(Arc::new(
            RetryingStorage::new(store, 100_000, time_max).unwrap(),
        )),
    )
}

const LONG: Duration = Duration::from_secs(60);

fn append(owner: &str, id: u64) -> Batch {
    Batch::unfenced(vec![Write::Append(log(owner), id, vec![b'x'; 100])])
}

#[test]
fn a_retrying_store_holds_the_contract() {
    contract::run(async {
        let retrying = RetryingStorage::new(Arc::new(Memory::default()), 64 << 20, LONG).unwrap();
        contract::holds(Arc::new(retrying)).await;
    });
}

#[test]
fn writes_during_an_outage_are_stored_in_order_and_then_confirmed() {
    let (store, subject) = retrying(LONG);
    contract::run(async {
        store.be(FaultMode::Away);
        let written: Vec<_> = (0..50)
            .map(|n| {
                subject
                    .0
                    .write(Batch::unfenced(vec![Write::Put(document("a@x"), vec![n])]))
            })
            .chain((0..50).map(|n| subject.0.write(append("b@x", n))))
            .collect();
        // A query behind them sees them all, and one of another slot is not held up.
        let asked = subject.0.query(Query::Document(document("a@x")));
        assert!(matches!(
            subject.0.query(Query::Document(document("c@x"))).await,
            Err(StoreError::Unavailable(_))
        ));
        assert_eq!(subject.0.waiting(), 101);
        store.be(FaultMode::Good);
        for outcome in join_all(written).await {
            assert_eq!(outcome, Ok(()));
        }
        assert_eq!(asked.await, Ok(Reply::Document(Some(vec![49]))));
        assert_eq!(subject.page("b@x", all()).await.len(), 50);
        assert_eq!(subject.0.waiting(), 0);
    });
}

#[test]
fn a_waiting_query_is_not_sent_after_its_caller_has_gone() {
    let store = Arc::new(FaultyStore::default());
    let subject = RetryingStorage::without_thread(store.clone(), 100_000, LONG);
    store.be(FaultMode::Silent);
    let _written = subject.write(append("a@x", 1));
    let [gone, asked] = [(); 2].map(|()| subject.query(Query::Count(log("a@x"))));
    drop(gone);
    let answer = store.held.lock().remove(0);
    answer.send(Ok(()));
    assert_eq!(
        (asked.now_or_never(), store.queries.load(Ordering::SeqCst)),
        (Some(Ok(Reply::Count(0))), 1)
    );
}

#[test]
fn the_delay_of_writes_is_that_of_the_oldest_unfinished_one() {
    let store = Arc::new(FaultyStore::default());
    let subject = RetryingStorage::without_thread(store.clone(), 100_000, LONG);
    store.be(FaultMode::Silent);
    let _older = subject.write(append("a@x", 1));
    let between = Instant::now();
    let _newer = subject.write(append("b@x", 1));
    assert!(between.elapsed() <= subject.write_delay() && !subject.write_delay().is_zero());
    let answers = std::mem::take(&mut *store.held.lock());
    for answer in answers {
        answer.send(Ok(()));
    }
    assert_eq!(subject.write_delay(), Duration::ZERO);
}

#[test]
fn writes_with_an_unknown_result_take_effect_once() {
    let (store, subject) = retrying(LONG);
    contract::run(async {
        store.be(FaultMode::Unsure);
        let written = subject.0.write(append("a@x", 5));
        // The write is there, and an administrator removes it before the retry.
        store
            .memory
            .write(Batch::unfenced(vec![Write::RemoveEntry(log("a@x"), 5)]))
            .await
            .unwrap();
        store.be(FaultMode::Good);
        assert_eq!(written.await, Ok(()));
        assert_eq!(subject.page("a@x", all()).await, []);
    });
}

#[test]
fn a_full_queue_and_a_timeout_refuse_writes() {
    let (store, subject) = retrying(Duration::from_millis(300));
    contract::run(async {
        store.be(FaultMode::Away);
        let written: Vec<_> = (0..2_000)
            .map(|n| subject.0.write(append(&format!("{n}@x"), n)))
            .collect();
        let refused = subject
            .0
            .write(append("late@x", 1))
            .now_or_never()
            .expect("it is refused at once");
        assert_eq!(
            refused,
            Err(StoreError::Unavailable("its queue is full".to_owned()))
        );
        for outcome in join_all(written).await {
            assert!(
                matches!(outcome, Err(StoreError::Unavailable(_))),
                "{outcome:?}"
            );
        }
        assert_eq!(subject.0.waiting(), 0);
        store.be(FaultMode::Good);
        assert_eq!(
            subject.0.write(append("late@x", 2)).await,
            Ok(()),
            "there is room again"
        );
        assert_eq!(subject.page("late@x", all()).await.len(), 1);
    });
}

#[test]
fn waiting_writes_of_a_slot_are_sent_together() {
    let (store, subject) = retrying(LONG);
    contract::run(async {
        store.be(FaultMode::Silent);
        let written: Vec<_> = (0..40).map(|n| subject.0.write(append("a@x", n))).collect();
        assert_eq!(
            store.calls.load(Ordering::SeqCst),
            1,
            "one of a slot at a time"
        );
        store.be(FaultMode::Good);
        for outcome in join_all(written).await {
            assert_eq!(outcome, Ok(()));
        }
        // The first, the first again, and all others.
        assert_eq!(store.calls.load(Ordering::SeqCst), 3);
        assert_eq!(store.number.load(Ordering::SeqCst), 2);
        assert_eq!(subject.page("a@x", all()).await.len(), 40);
    });
}

#[test]
fn a_failed_request_does_not_affect_others_of_its_group() {
    let (store, subject) = retrying(LONG);
    contract::run(async {
        store.be(FaultMode::Silent);
        let slot = slots::slot(&document("bad@x"));
        let batch = |owner: &str, epoch| {
            Batch::fenced(
                slot,
                Epoch(epoch),
                vec![Write::Put(document(owner), vec![1])],
            )
        };
        // Batches of one slot: only the fence's slot and the owner's own can be the same here.
        let before = subject.0.write(Batch::fenced(slot, Epoch(1), vec![]));
        let good = subject.0.write(Batch::fenced(slot, Epoch(1), vec![]));
        let bad = subject.0.write(batch("bad@x", 1));
        let after = subject.0.write(Batch::fenced(slot, Epoch(1), vec![]));
        let newer = subject.0.write(Batch::fenced(slot, Epoch(2), vec![]));
        store.be(FaultMode::Picky);
        assert_eq!((before.await, good.await), (Ok(()), Ok(())));
        assert!(matches!(bad.await, Err(StoreError::Failed(_))));
        assert_eq!((after.await, newer.await), (Ok(()), Ok(())));
        let older = subject.0.write(Batch::fenced(slot, Epoch(1), vec![]));
        assert_eq!(
            older.await,
            Err(StoreError::Stale),
            "which is not tried again"
        );
        assert_eq!(subject.0.waiting(), 0);
    });
}

#[test]
fn a_batch_of_several_slots_keeps_its_place_in_each() {
    let (store, subject) = retrying(LONG);
    contract::run(async {
        let put = |owner: &str, value: u8| Write::Put(document(owner), vec![value]);
        store.be(FaultMode::Away);
        let written = vec![
            subject.0.write(Batch::unfenced(vec![put("a@x", 1)])),
            subject
                .0
                .write(Batch::unfenced(vec![put("a@x", 2), put("b@x", 2)])),
            subject.0.write(Batch::unfenced(vec![put("b@x", 3)])),
            subject.0.write(Batch::unfenced(vec![
                put("b@x", 4),
                put("c@x", 4),
                put("a@x", 4),
            ])),
            subject.0.write(Batch::unfenced(vec![put("c@x", 5)])),
        ];
        store.be(FaultMode::Good);
        for outcome in join_all(written).await {
            assert_eq!(outcome, Ok(()));
        }
        for (owner, value) in [("a@x", 4), ("b@x", 4), ("c@x", 5)] {
            assert_eq!(subject.document(owner).await, Some(vec![value]), "{owner}");
        }
    });
}

/// Lets the batches wait behind the first one, and then serves all in this mood. Returns their
/// outcomes, and the numbers of writes in the further batches that the store has got.
fn behind_first(
    store: &Arc<FaultyStore>,
    mood: FaultMode,
    batches: impl IntoIterator<Item = Batch>,
) -> (Vec<Result<(), StoreError>>, Vec<usize>) {
    let subject = RetryingStorage::without_thread(store.clone(), 1 << 24, LONG);
    store.be(FaultMode::Silent);
    let written = Vec::from_iter(batches.into_iter().map(|batch| subject.write(batch)));

    let first = store.held.lock().remove(0);
    store.be(mood);
    store.sizes.lock().clear();
    first.send(Ok(()));

    assert_eq!(subject.waiting(), 0);
    let outcomes = join_all(written).now_or_never().unwrap();
    (outcomes, store.sizes.lock().clone())
}

fn puts(owners: &[&str], value: u8) -> Batch {
    let put = |owner: &&str| Write::Put(document(owner), vec![value]);
    Batch::unfenced(owners.iter().map(put).collect())
}

#[test]
fn the_waiting_events_of_an_account_are_one_batch_with_one_head() {
    for is_sharded in [false, true] {
        let store = Arc::new(FaultyStore {
            is_sharded,
            ..FaultyStore::default()
        });
        let records = (0..=100).map(|number| record("vault", "bot@x", 1, number));
        let batches = records.flat_map(|record| [record, message("bot@x", 1)]);

        let (outcomes, sizes) = behind_first(&store, FaultMode::Good, batches);

        assert_eq!(outcomes, vec![Ok(()); 202]);
        assert_eq!(sizes, [101 + 100 + 1]);
        let head = store.query(Query::Field(head("bot@x"), "vault".to_owned()));
        assert_eq!(
            head.now_or_never(),
            Some(Ok(Reply::Document(Some(vec![100]))))
        );
    }
}

#[test]
fn accounts_and_the_reader_of_their_queue_do_not_wait_for_each_other() {
    let store = Arc::new(FaultyStore::default());
    let subject = RetryingStorage::without_thread(store.clone(), 100_000, LONG);
    store.be(FaultMode::Silent);

    for account in 0..40 {
        drop(subject.write(record("vault", &format!("{account}@x"), 1, 1)));
    }

    assert_eq!(store.calls.load(Ordering::SeqCst), 40);
    let counted = subject.query(Query::Count(queue("vault")));
    assert_eq!(counted.now_or_never(), Some(Ok(Reply::Count(0))));
}

#[test]
fn batches_of_several_slots_are_combined_if_they_pass_no_other_request() {
    let both = |value| puts(&["a@x", "b@x"], value);
    let batches = [
        both(0),
        both(1),
        puts(&["a@x"], 2),
        both(3),
        puts(&["b@x"], 4),
        both(5),
    ];
    // A store on several servers is not atomic across slots.
    for (is_sharded, expected) in [(false, &[5, 1, 2][..]), (true, &[2, 1, 2, 1, 2])] {
        let store = Arc::new(FaultyStore {
            is_sharded,
            ..FaultyStore::default()
        });
        let (outcomes, sizes) = behind_first(&store, FaultMode::Good, batches.clone());
        assert_eq!((outcomes, &sizes[..]), (vec![Ok(()); 6], expected));
    }
}

#[test]
fn a_failed_batch_of_several_slots_fails_alone_and_the_others_keep_their_order() {
    let store = Arc::new(FaultyStore::default());
    let batches = [
        puts(&["a@x", "b@x"], 0),
        puts(&["a@x", "b@x", "bad@x"], 1),
        puts(&["a@x"], 2),
        puts(&["a@x", "b@x"], 3),
        puts(&["b@x"], 4),
    ];

    let (outcomes, sizes) = behind_first(&store, FaultMode::Picky, batches);

    let failed = Vec::from_iter(outcomes.iter().map(Result::is_err));
    assert_eq!(failed, [false, true, false, false, false]);
    assert_eq!(sizes, [6, 3, 1, 2, 1]);
    for (owner, value) in [("a@x", 3), ("b@x", 4)] {
        let stored = store.query(Query::Document(document(owner))).now_or_never();
        assert_eq!(stored, Some(Ok(Reply::Document(Some(vec![value])))));
    }
}

#[test]
fn an_entry_that_is_removed_while_it_waits_is_never_written() {
    let store = Arc::new(FaultyStore::default());
    let log = || Key::new("test-unconfirmed", "remote.lit");
    let append = |id| Write::Append(log(), id, vec![]);
    let writes = (0..=10)
        .map(append)
        .chain([Write::Trim(log(), 8), append(3)]);
    let batches = writes.map(|write| accepted("remote.lit", 1, vec![write]));

    let (outcomes, sizes) = behind_first(&store, FaultMode::Good, batches);

    assert_eq!((outcomes, sizes), (vec![Ok(()); 13], vec![4]));
    let entries = [3, 9, 10].map(|id| (id, vec![]));
    let stored = store.query(Query::Page(log(), all())).now_or_never();
    assert_eq!(stored, Some(Ok(Reply::Page(entries.into()))));
}

#[test]
fn closing_waits_for_earlier_requests_and_refuses_later_ones() {
    let (store, subject) = retrying(LONG);
    contract::run(async {
        store.be(FaultMode::Away);
        let late = subject.0.write(append("a@x", 1));
        let closing = subject.0.clone();
        let (closed, outcome, ()) = tokio::join!(closing.close(), late, async {
            tokio::task::yield_now().await;
            store.be(FaultMode::Good);
        });
        assert_eq!((closed, outcome), ((), Ok(())));
        assert!(matches!(
            subject.0.write(append("a@x", 2)).await,
            Err(StoreError::Unavailable(_))
        ));
    });
}

#[test]
fn accepted_writes_outlast_the_timeout_and_the_limit_of_the_queue() {
    let (store, subject) = retrying(Duration::from_millis(1));
    contract::run(async {
        store.be(FaultMode::Away);
        let accepted = |id| {
            subject.0.write(Batch {
                retry: Retry::UntilWritten { held_bytes: 70_000 },
                ..append("a@x", id)
            })
        };
        let mut written = vec![accepted(1)];
        assert!(matches!(
            subject.0.write(append("a@x", 9)).await,
            Err(StoreError::Unavailable(_))
        ));
        for (id, state) in [(2, QueueState::Full), (3, QueueState::Overfull)] {
            written.push(accepted(id));
            assert_eq!(subject.0.queue_state(), state);
        }
        store.be(FaultMode::Good);
        assert_eq!(join_all(written).await, [Ok(()), Ok(()), Ok(())]);
        assert_eq!(subject.page("a@x", all()).await.len(), 3);
        assert_eq!(subject.0.queue_state(), QueueState::Normal);
    });
}

/// A store with this commit delay. It needs a running runtime.
fn delaying(time: Duration) -> (Arc<FaultyStore>, RetryingStorage) {
    let commit_delay = Some(CommitDelay {
        time,
        time_under_load: LONG,
        runtime: tokio::runtime::Handle::current(),
    });
    let store = Arc::new(FaultyStore {
        commit_delay,
        ..FaultyStore::default()
    });
    (
        store.clone(),
        RetryingStorage::without_thread(store, 100_000, LONG),
    )
}

fn archive(owner: &str) -> Key {
    Key::new(collection::ARCHIVE, owner)
}

fn message(owner: &str, id: u64) -> Batch {
    let writes = vec![Write::Append(archive(owner), id, b"<message/>".to_vec())];
    let retry = Retry::UntilWritten { held_bytes: 0 };
    Batch {
        retry,
        ..Batch::fenced(slots::slot(&archive(owner)), Epoch(1), writes)
    }
}

#[test]
fn messages_are_sent_together_after_the_commit_delay() {
    contract::run(async {
        let (store, subject) = delaying(Duration::from_millis(1));
        for round in 0..2_u32 {
            let write = |n: u32| {
                subject.write(message(
                    if n < 5 { "a@x" } else { "b@x" },
                    u64::from(10 * round + n),
                ))
            };
            let written: Vec<_> = (0..10).map(write).collect();
            assert_eq!(store.calls.load(Ordering::SeqCst), 2 * round);
            assert_eq!(join_all(written).await, vec![Ok(()); 10]);
            assert_eq!(
                store.calls.load(Ordering::SeqCst),
                2 * round + 2,
                "one batch for each slot"
            );
        }
        assert_eq!(
            subject.query(Query::Count(archive("a@x"))).await,
            Ok(Reply::Count(10))
        );
    });
}

#[test]
fn other_requests_and_limits_end_the_commit_delay_of_their_slot() {
    contract::run(async {
        let (_store, subject) = delaying(LONG);
        let other_slot = subject.write(message("b@x", 1));
        let ends_delay = |end: &dyn Fn()| {
            let written = subject.write(message("a@x", 1));
            assert_eq!(subject.waiting(), 2);
            end();
            assert_eq!(
                (written.now_or_never(), subject.waiting()),
                (Some(Ok(())), 1)
            );
        };
        ends_delay(&|| {
            let counted = subject.query(Query::Count(archive("a@x")));
            assert_eq!(counted.now_or_never(), Some(Ok(Reply::Count(1))));
        });
        ends_delay(&|| drop(subject.write(append("a@x", 1))));
        ends_delay(&|| (2..=64).for_each(|id| drop(subject.write(message("a@x", id)))));
        let retry = Retry::UntilWritten { held_bytes: 50_000 };
        ends_delay(&|| {
            drop(subject.write(Batch {
                retry,
                ..message("a@x", 65)
            }))
        });
        assert_eq!(subject.close().now_or_never(), Some(()));
        assert_eq!(other_slot.now_or_never(), Some(Ok(())));
    });
}

#[tokio::test(start_paused = true)]
async fn the_commit_delay_is_longer_after_messages_of_many_slots() {
    let short = Duration::from_millis(1);
    let (_store, subject) = delaying(short);
    let time_of_messages = async |owners: u64| {
        let began = tokio::time::Instant::now();
        join_all((0..owners).map(|owner| subject.write(message(&format!("{owner}@x"), owners))))
            .await;
        began.elapsed()
    };

    assert_eq!(time_of_messages(20).await, short);
    assert_eq!(time_of_messages(1).await, LONG);
    assert_eq!(time_of_messages(2).await, short);
}
