//! A write that is repeated after an unknown outcome is not executed twice.

use std::sync::Arc;

use muster_cluster::{Epoch, Slot};
use muster_store::{StoreError, Write};

use super::super::condition_tokens::{locks_of, require_tokens};
use super::super::{Backend, Batch, BatchId, Config, RetryingStorage, slots};
use super::{StoreUnderTest, all, document, log, map};

pub(super) async fn play(store: &Arc<dyn Backend>) {
    a_repeated_batch_changes_nothing(store).await;
    an_earlier_number_that_comes_late_changes_nothing(store).await;
    writers_are_not_mistaken_for_each_other(store).await;
    a_written_batch_stays_written_after_an_owner_change(store).await;
    a_batch_of_several_slots_is_known_in_each(store).await;
    a_repeated_change_of_access_has_its_first_numbers(store).await;
    a_late_part_does_not_replace_the_write_of_the_next_owner(store).await;
    a_late_part_does_not_replace_the_write_of_the_next_lock_holder(store).await;
}

fn subject(store: &Arc<dyn Backend>) -> StoreUnderTest {
    StoreUnderTest(store.clone())
}

fn put(owner: &str, value: &str) -> Write {
    Write::Put(document(owner), value.into())
}

fn slot_of(owner: &str) -> Slot {
    slots::slot(&document(owner))
}

async fn once(
    store: &Arc<dyn Backend>,
    writer: u64,
    number: u64,
    batch: Batch,
) -> Result<(), StoreError> {
    store
        .write_once(BatchId::new(writer, number), Arc::new(batch))
        .await
}

async fn a_repeated_change_of_access_has_its_first_numbers(store: &Arc<dyn Backend>) {
    let Some(log) = store.access_log() else {
        return;
    };
    let (sender, receiver) = std::sync::mpsc::channel();
    log.on_write(move |changes| drop(sender.send(changes)));
    let mut logged = Vec::new();
    for number in [1, 2, 1] {
        let removals = ["a@x", "b@x"].map(|owner| Write::Remove(super::access::credentials(owner)));
        assert_eq!(
            once(store, 7_400, number, Batch::unfenced(removals.into())).await,
            Ok(())
        );
        logged.push(Vec::from_iter(receiver.try_iter().flatten()));
    }
    let known = |attempt: usize| {
        logged[attempt]
            .iter()
            .filter(|change| logged[0].contains(change))
            .count()
    };
    assert_eq!([0, 1, 2].map(known), [2, 0, 2]);
}

async fn a_repeated_batch_changes_nothing(store: &Arc<dyn Backend>) {
    let owner = "again@marks.lit";
    let batch = || {
        let field = Write::SetField(map(owner), "f".to_owned(), b"1".to_vec());
        Batch::unfenced(vec![
            put(owner, "1"),
            Write::Append(log(owner), 5, b"1".to_vec()),
            field,
        ])
    };
    assert_eq!(once(store, u64::MAX, 1, batch()).await, Ok(()));
    // Meanwhile an administrator has changed all of it.
    let since = [
        put(owner, "2"),
        Write::RemoveEntry(log(owner), 5),
        Write::RemoveField(map(owner), "f".to_owned()),
    ];
    subject(store).write(since).await;
    assert_eq!(
        once(store, u64::MAX, 1, batch()).await,
        Ok(()),
        "it was written, and that is what is said"
    );
    assert_eq!(
        subject(store).document(owner).await.as_deref(),
        Some(&b"2"[..])
    );
    assert_eq!(subject(store).page(owner, all()).await, []);
    assert_eq!(subject(store).map(owner).await, []);
    assert_eq!(once(store, u64::MAX, 2, batch()).await, Ok(()));
    assert_eq!(
        subject(store).page(owner, all()).await.len(),
        1,
        "another number is another batch"
    );
}

async fn an_earlier_number_that_comes_late_changes_nothing(store: &Arc<dyn Backend>) {
    let owner = "late@marks.lit";
    assert_eq!(
        once(store, 1, 8, Batch::unfenced(vec![put(owner, "8")])).await,
        Ok(())
    );
    // A hung server may still read old requests from a connection that the client has given up.
    assert_eq!(
        once(store, 1, 7, Batch::unfenced(vec![put(owner, "7")])).await,
        Ok(())
    );
    assert_eq!(
        subject(store).document(owner).await.as_deref(),
        Some(&b"8"[..])
    );
}

async fn writers_are_not_mistaken_for_each_other(store: &Arc<dyn Backend>) {
    let owner = "writers@marks.lit";
    let elsewhere = "elsewhere@marks.lit";
    assert_ne!(slot_of(owner), slot_of(elsewhere));
    assert_eq!(
        once(store, 2, 9, Batch::unfenced(vec![put(owner, "two")])).await,
        Ok(())
    );
    assert_eq!(
        once(store, 3, 1, Batch::unfenced(vec![put(owner, "three")])).await,
        Ok(())
    );
    assert_eq!(
        subject(store).document(owner).await.as_deref(),
        Some(&b"three"[..])
    );
    assert_eq!(
        once(store, 2, 1, Batch::unfenced(vec![put(elsewhere, "x")])).await,
        Ok(())
    );
    assert!(
        subject(store).document(elsewhere).await.is_some(),
        "slots are counted apart"
    );
}

async fn a_written_batch_stays_written_after_an_owner_change(store: &Arc<dyn Backend>) {
    let owner = "owners@marks.lit";
    let batch = |epoch, value| Batch::fenced(slot_of(owner), Epoch(epoch), vec![put(owner, value)]);
    assert_eq!(once(store, 4, 1, batch(5, "old")).await, Ok(()));
    assert_eq!(once(store, 5, 1, batch(6, "new")).await, Ok(()));
    assert_eq!(
        once(store, 4, 1, batch(5, "old")).await,
        Ok(()),
        "it was written before"
    );
    assert_eq!(
        once(store, 4, 2, batch(5, "older")).await,
        Err(StoreError::Stale)
    );
    assert_eq!(
        once(store, 4, 2, batch(5, "older")).await,
        Err(StoreError::Stale),
        "and never will be"
    );
    assert_eq!(
        subject(store).document(owner).await.as_deref(),
        Some(&b"new"[..])
    );
}

async fn a_batch_of_several_slots_is_known_in_each(store: &Arc<dyn Backend>) {
    let one = "one@marks.lit";
    let other = "other@marks.lit";
    assert_ne!(slot_of(one), slot_of(other));
    let both = |value| Batch::unfenced(vec![put(one, value), put(other, value)]);
    assert_eq!(once(store, 6, 2, both("2")).await, Ok(()));
    assert_eq!(
        once(store, 6, 1, Batch::unfenced(vec![put(other, "1")])).await,
        Ok(())
    );
    assert_eq!(
        subject(store).document(other).await.as_deref(),
        Some(&b"2"[..])
    );
    assert_eq!(once(store, 6, 2, both("3")).await, Ok(()));
    assert_eq!(
        subject(store).document(one).await.as_deref(),
        Some(&b"2"[..])
    );
}

/// The first attempt of a batch has only its first part. So a store on several servers writes the
/// second part with the retry.
async fn a_late_part_does_not_replace_the_write_of_the_next_owner(store: &Arc<dyn Backend>) {
    let room = "room@parts.lit";
    let other_room = "other@parts.lit";
    let index = "index@parts.lit";
    let batch = |owner, epoch, value| {
        Batch::fenced(
            slot_of(owner),
            Epoch(epoch),
            vec![put(owner, value), put(index, value)],
        )
    };
    let first_part = || Batch::fenced(slot_of(room), Epoch(5), vec![put(room, "old")]);

    assert_eq!(once(store, 7, 1, batch(room, 5, "older")).await, Ok(()));
    assert_eq!(once(store, 7, 2, first_part()).await, Ok(()));
    assert_eq!(once(store, 8, 1, batch(room, 6, "newer")).await, Ok(()));
    assert_eq!(once(store, 8, 2, batch(room, 6, "new")).await, Ok(()));

    let late = once(store, 7, 2, batch(room, 5, "old")).await;
    assert_eq!(
        subject(store).document(index).await.as_deref(),
        Some(&b"new"[..])
    );
    assert_eq!(
        late,
        if store.is_sharded() {
            Err(StoreError::Stale)
        } else {
            Ok(())
        }
    );
    assert_eq!(
        once(store, 7, 1, batch(room, 5, "older")).await,
        Ok(()),
        "all parts were written before"
    );

    // The owners of other slots can still have an older view.
    assert_eq!(
        once(store, 9, 1, batch(other_room, 4, "other")).await,
        Ok(())
    );
    assert_eq!(once(store, 9, 2, batch(index, 3, "own")).await, Ok(()));
    assert_eq!(
        subject(store).document(index).await.as_deref(),
        Some(&b"own"[..])
    );
}

/// As above, the first attempt of the old holder has only its first part, which checks the lock.
async fn a_late_part_does_not_replace_the_write_of_the_next_lock_holder(store: &Arc<dyn Backend>) {
    let lock = "lock@parts.lit";
    let record = "record@parts.lit";
    let holds = |holder: &str| Write::Require(document(lock), holder.into());
    let mut late = Batch::unfenced(vec![holds("old"), put(record, "old")]);
    let tokens = require_tokens(&locks_of(&late), &mut late);

    subject(store).write([put(lock, "old")]).await;
    subject(store).write(tokens.writes).await;
    assert_eq!(
        once(store, 10, 1, Batch::unfenced(vec![holds("old")])).await,
        Ok(())
    );

    let next_holder = RetryingStorage::new(store.clone(), 1 << 20, Config::QUEUE_TIME_MAX).unwrap();
    let next_holder = StoreUnderTest(Arc::new(next_holder));
    next_holder.write([put(lock, "new")]).await;
    next_holder.write([holds("new"), put(record, "new")]).await;

    let outcome = once(store, 10, 1, late).await;
    assert_eq!(
        subject(store).document(record).await.as_deref(),
        Some(&b"new"[..])
    );
    assert_eq!(
        outcome,
        if store.is_sharded() {
            Err(StoreError::Stale)
        } else {
            Ok(())
        }
    );
}
