//! A node that no longer owns a slot cannot write to it. Neither can a writer
//! whose condition fails.

use muster_cluster::{Epoch, Slot};
use muster_store::{Key, Query, Reply, StoreError, Write, collection};

use super::super::{Batch, slots};
use super::{StoreUnderTest, document, map};

pub(super) async fn play(store: &StoreUnderTest) {
    a_newer_owner_shuts_out_the_older(store).await;
    a_stale_batch_leaves_nothing_behind(store).await;
    the_fence_of_one_slot_is_not_that_of_another(store).await;
    an_administrator_is_not_fenced(store).await;
    a_batch_needs_all_its_conditions(store).await;
    a_condition_applies_only_to_its_own_batch(store).await;
}

fn put(owner: &str, value: &str) -> Write {
    Write::Put(document(owner), value.into())
}

fn slot_of(owner: &str) -> Slot {
    slots::slot(&document(owner))
}

async fn a_newer_owner_shuts_out_the_older(store: &StoreUnderTest) {
    let owner = "fence@capulet.lit";
    let slot = slot_of(owner);
    let attempt = async |epoch, value| {
        store
            .try_write(Batch::fenced(slot, Epoch(epoch), vec![put(owner, value)]))
            .await
    };
    assert_eq!(attempt(5, "five").await, Ok(()));
    assert_eq!(attempt(5, "five again").await, Ok(()));
    assert_eq!(attempt(7, "seven").await, Ok(()));
    assert_eq!(attempt(6, "six").await, Err(StoreError::Stale));
    assert_eq!(store.document(owner).await.as_deref(), Some(&b"seven"[..]));
    // Both are sent at once, the newer first.
    let newer = store
        .0
        .write(Batch::fenced(slot, Epoch(9), vec![put(owner, "nine")]));
    let older = store
        .0
        .write(Batch::fenced(slot, Epoch(8), vec![put(owner, "eight")]));
    assert_eq!((newer.await, older.await), (Ok(()), Err(StoreError::Stale)));
    assert_eq!(store.document(owner).await.as_deref(), Some(&b"nine"[..]));
    let high = (1 << 53) - 1;
    assert_eq!(attempt(high, "high").await, Ok(()));
    assert_eq!(attempt(high - 1, "less").await, Err(StoreError::Stale));
}

async fn a_stale_batch_leaves_nothing_behind(store: &StoreUnderTest) {
    let owner = "stale@capulet.lit";
    let slot = slot_of(owner);
    // An empty batch raises the fence. A new owner may send one before it has anything to write.
    assert_eq!(
        store.try_write(Batch::fenced(slot, Epoch(3), vec![])).await,
        Ok(())
    );
    let writes = vec![
        put(owner, "x"),
        Write::SetField(map(owner), "f".to_owned(), vec![]),
        Write::SetField(map("elsewhere.lit"), "f".to_owned(), vec![]),
    ];
    assert_eq!(
        store
            .try_write(Batch::fenced(slot, Epoch(2), writes.clone()))
            .await,
        Err(StoreError::Stale)
    );
    assert_eq!(store.document(owner).await, None);
    assert_eq!(store.map(owner).await, []);
    assert_eq!(store.map("elsewhere.lit").await, []);
    assert_eq!(
        store.try_write(Batch::fenced(slot, Epoch(3), writes)).await,
        Ok(())
    );
    assert_eq!(store.document(owner).await.as_deref(), Some(&b"x"[..]));
    assert_eq!(
        store.map("elsewhere.lit").await.len(),
        1,
        "a batch may reach into other slots"
    );
}

async fn the_fence_of_one_slot_is_not_that_of_another(store: &StoreUnderTest) {
    let first = "one@fences.lit";
    let second = "two@fences.lit";
    assert_ne!(slot_of(first), slot_of(second));
    assert_eq!(
        store
            .try_write(Batch::fenced(
                slot_of(first),
                Epoch(10),
                vec![put(first, "x")]
            ))
            .await,
        Ok(())
    );
    assert_eq!(
        store
            .try_write(Batch::fenced(
                slot_of(second),
                Epoch(1),
                vec![put(second, "x")]
            ))
            .await,
        Ok(())
    );
    let across = Batch::fenced(
        slot_of(second),
        Epoch(2),
        vec![put(second, "y"), put(first, "y")],
    );
    assert_eq!(
        store.try_write(across).await,
        Ok(()),
        "only the fence's own slot is checked"
    );
    assert_eq!(store.document(first).await.as_deref(), Some(&b"y"[..]));
}

async fn an_administrator_is_not_fenced(store: &StoreUnderTest) {
    let owner = "admin@fences.lit";
    assert_eq!(
        store
            .try_write(Batch::fenced(
                slot_of(owner),
                Epoch(10),
                vec![put(owner, "x")]
            ))
            .await,
        Ok(())
    );
    assert_eq!(
        store
            .try_write(Batch::unfenced(vec![put(owner, "y")]))
            .await,
        Ok(())
    );
    assert_eq!(store.document(owner).await.as_deref(), Some(&b"y"[..]));
    assert_eq!(
        store
            .try_write(Batch::fenced(slot_of(owner), Epoch(9), vec![]))
            .await,
        Err(StoreError::Stale),
        "and leaves the fence as it was"
    );
}

fn require(owner: &str, value: &str) -> Write {
    Write::Require(document(owner), value.into())
}

async fn a_batch_needs_all_its_conditions(store: &StoreUnderTest) {
    let owner = "data@conditions.lit";
    let archive = Key::new(collection::ARCHIVE, owner);
    let attempt = async |outer, inner| {
        let conditions = [require("outer.lit", outer), require("inner.lit", inner)];
        let writes = [put(owner, "x"), Write::Remove(archive.clone())];
        store
            .try_write(Batch::unfenced([conditions, writes].concat()))
            .await
    };
    assert_eq!(
        attempt("1", "2").await,
        Err(StoreError::Stale),
        "the documents do not exist"
    );

    store
        .write([
            put("outer.lit", "1"),
            put("inner.lit", "2"),
            Write::Append(archive.clone(), 1, vec![1]),
        ])
        .await;
    assert_eq!(attempt("0", "2").await, Err(StoreError::Stale));
    assert_eq!(attempt("1", "0").await, Err(StoreError::Stale));
    assert_eq!(store.document(owner).await, None);
    assert_eq!(
        store.0.query(Query::Count(archive.clone())).await,
        Ok(Reply::Count(1))
    );

    assert_eq!(
        store
            .try_write(Batch::unfenced(vec![require("outer.lit", "0")]))
            .await,
        Err(StoreError::Stale)
    );
    assert_eq!(
        store
            .try_write(Batch::unfenced(vec![require("outer.lit", "1")]))
            .await,
        Ok(())
    );
    assert_eq!(attempt("1", "2").await, Ok(()));
    assert_eq!(store.document(owner).await.as_deref(), Some(&b"x"[..]));
    assert_eq!(
        store.0.query(Query::Count(archive.clone())).await,
        Ok(Reply::Count(0))
    );
}

async fn a_condition_applies_only_to_its_own_batch(store: &StoreUnderTest) {
    let owner = "queue@conditions.lit";
    let batches = [
        vec![put(owner, "1")],
        vec![require(owner, "0"), put(owner, "stale")],
        vec![put(owner, "2")],
        vec![require(owner, "2"), Write::Remove(document(owner))],
    ];

    let sent = batches.map(|writes| store.0.write(Batch::unfenced(writes)));

    assert_eq!(
        futures_util::future::join_all(sent).await,
        [Ok(()), Err(StoreError::Stale), Ok(()), Ok(())]
    );
    assert_eq!(store.document(owner).await, None);
}
