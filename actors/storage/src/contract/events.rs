//! The events of many accounts enter one queue at once. Each batch keeps its own fence, its own id
//! and its own outcome.

use std::sync::Arc;

use futures_util::future::join_all;
use muster_cluster::Epoch;
use muster_store::{Key, Query, Reply, StoreError, Write};

use super::super::{Backend, Batch, BatchId, Config, Retry, RetryingStorage, Storage, slots};

pub(super) async fn play(store: &Arc<dyn Backend>) {
    accounts_reach_a_queue_in_any_order_and_each_batch_once(store).await;
    a_stale_account_does_not_affect_the_others_of_its_queue(store).await;
}

pub(crate) fn queue(name: &str) -> Key {
    Key::new("test-events", name)
}

pub(crate) fn head(account: &str) -> Key {
    Key::new("test-heads", account)
}

/// A batch of an account's owner, which is repeated until it is written.
pub(crate) fn accepted(account: &str, epoch: u64, writes: Vec<Write>) -> Batch {
    Batch {
        retry: Retry::UntilWritten { held_bytes: 0 },
        ..Batch::fenced(slots::slot(&head(account)), Epoch(epoch), writes)
    }
}

/// The batch of a journal's record: the head of the account, and the event in the queue.
pub(crate) fn record(journal: &str, account: &str, epoch: u64, number: u8) -> Batch {
    let writes = vec![
        Write::SetField(head(account), journal.to_owned(), vec![number]),
        Write::SetField(queue(journal), format!("{account} {number}"), vec![number]),
    ];
    accepted(account, epoch, writes)
}

async fn count(store: &dyn Storage, key: Key) -> u64 {
    match store.query(Query::Count(key)).await {
        Ok(Reply::Count(count)) => count,
        other => panic!("a count was asked for: {other:?}"),
    }
}

async fn accounts_reach_a_queue_in_any_order_and_each_batch_once(store: &Arc<dyn Backend>) {
    let write = async |number, account| {
        let batch = Arc::new(record("any-order", account, 1, 1));
        assert_eq!(
            store.write_once(BatchId::new(20, number), batch).await,
            Ok(())
        );
        count(&**store, queue("any-order")).await
    };
    assert_eq!(write(3, "b@events.lit").await, 1);
    assert_eq!(write(2, "a@events.lit").await, 2, "it is no repetition");

    // The sender has numbered this removal before both batches.
    let removal = Batch::unfenced(vec![Write::Remove(queue("any-order"))]);
    let removed = store.write_once(BatchId::new(20, 1), Arc::new(removal));
    assert_eq!(removed.await, Ok(()));
    assert_eq!(write(2, "a@events.lit").await, 0);
    assert_eq!(write(3, "b@events.lit").await, 0);
}

async fn a_stale_account_does_not_affect_the_others_of_its_queue(store: &Arc<dyn Backend>) {
    let store = RetryingStorage::new(store.clone(), 1 << 24, Config::QUEUE_TIME_MAX).unwrap();
    let accounts = Vec::from_iter((0..20).map(|number| format!("{number}@queues.lit")));
    let moved = &accounts[7];
    assert_eq!(store.write(accepted(moved, 2, vec![])).await, Ok(()));

    let records = (0..10).flat_map(|number| accounts.iter().map(move |it| (it, number)));
    let records = Vec::from_iter(records);
    let write = |(account, number): &(&String, u8)| store.write(record("all", account, 1, *number));
    let outcomes = join_all(Vec::from_iter(records.iter().map(write))).await;

    for ((account, _), outcome) in records.iter().zip(outcomes) {
        let is_stale = *account == moved;
        assert_eq!(outcome.err(), is_stale.then_some(StoreError::Stale));
        let stored = store.query(Query::Field(head(account), "all".to_owned()));
        let last = (!is_stale).then(|| vec![9]);
        assert_eq!(stored.await, Ok(Reply::Document(last)));
    }
    assert_eq!(count(&store, queue("all")).await, 190);
}
