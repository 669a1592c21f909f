//! Extends the [conditions](Write::Require) of a batch to its parts on other servers.
//!
//! A writer can pause between the check of its lock and the other parts, until another writer has
//! that lock. So it stores a random *token* in each other slot before the check, and each part
//! requires its token. The next holder of the lock replaces the token before it writes to that
//! slot. The late part then fails. A late token of the old holder can make a part of the new one
//! fail too. That is an error, with the effect of a crash.
//!
//! Each part removes its tokens, and the writer removes those of a refused batch. After a crash or
//! an outage, a token stays until it is replaced.

use std::collections::BTreeSet;

use muster_cluster::{Slot, simulation};
use muster_store::{Key, StoreError, Write, collection};

use super::{Batch, Pending, slots};

/// The beginning of a token's name, after its slot.
const TOKEN_PREFIX: &str = "token/";

/// The record owner of a lock that the store keeps in this slot. A batch is atomic
/// only within a slot.
pub fn lock_in_slot(slot: Slot, name: &str) -> String {
    format!("/{slot}/lock/{name}")
}

/// The slot that the key of a token or a lock names, and the rest of its name. `None`: the key
/// names no slot. The table does not matter, because the replay of a batch replaces it.
pub(super) fn named_slot(key: &Key) -> Option<(Slot, &str)> {
    let (slot, name) = key.owner.strip_prefix('/')?.split_once('/')?;
    let slot = slot
        .parse()
        .ok()
        .filter(|number| *number < Slot::COUNT)
        .map(Slot)?;

    Some((slot, name))
}

/// The locks that the conditions of a batch check. Conditions on tokens are left out.
pub(super) fn locks_of(batch: &Batch) -> Vec<Key> {
    let is_token =
        |key: &Key| named_slot(key).is_some_and(|(_, name)| name.starts_with(TOKEN_PREFIX));

    batch
        .conditions()
        .map(|(key, _)| key)
        .filter(|key| !is_token(key))
        .cloned()
        .collect()
}

/// Lets the batch require and remove a token of each lock, in each slot that does not check
/// the lock itself. Returns the batch that stores these tokens. The store must have it before
/// it checks the locks.
pub(super) fn require_tokens(locks: &[Key], batch: &mut Batch) -> Batch {
    let checked = locks_of(batch);
    let count = batch.conditions().count();
    let written: BTreeSet<_> = batch.writes[count..]
        .iter()
        .map(|write| slots::slot(write.key()))
        .collect();

    let mut keys = Vec::new();
    for lock in locks {
        let others = written
            .iter()
            .filter(|slot| **slot != slots::slot(lock) || !checked.contains(lock));
        keys.extend(others.map(|slot| {
            Key::new(
                collection::LOCK,
                format!("/{slot}/{TOKEN_PREFIX}{}", lock.owner).as_str(),
            )
        }));
    }

    let token = simulation::random().to_string().into_bytes();
    batch.writes.splice(
        count..count,
        keys.iter()
            .map(|key| Write::Require(key.clone(), token.clone())),
    );
    batch.writes.extend(keys.iter().cloned().map(Write::Remove));

    let writes = keys
        .into_iter()
        .map(|key| Write::Put(key, token.clone()))
        .collect();
    Batch {
        fence: None,
        writes,
        retry: batch.retry,
    }
}

/// Removes the `tokens` of [`require_tokens`] if the store refuses their batch. A token of the
/// next holder stays.
pub(super) fn remove_if_refused(
    written: Pending<()>,
    tokens: Vec<Write>,
    write: impl Fn(Batch) + Send + 'static,
) -> Pending<()> {
    let (answer, pending) = Pending::channel();
    written.then(move |outcome| {
        // A closing queue reports `Unavailable` under its lock, so `write` must not be called then.
        if !matches!(outcome, Ok(()) | Err(StoreError::Unavailable(_))) {
            for token in tokens {
                let Write::Put(key, value) = token else {
                    continue;
                };
                write(Batch::unfenced(vec![
                    Write::Require(key.clone(), value),
                    Write::Remove(key),
                ]));
            }
        }

        answer.send(outcome);
    });
    pending
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use muster_store::{Query, Reply};

    use super::*;
    use crate::{Memory, Storage, contract};

    #[test]
    fn a_late_part_does_not_overwrite_that_of_the_next_holder() {
        let other_server = Memory::default();
        let record = Key::new("vcard", "capulet.lit");
        let prepare = async |value: u8| {
            let mut part = Batch::unfenced(vec![Write::Put(record.clone(), vec![value])]);
            let tokens = require_tokens(
                &[Key::new(collection::LOCK, "juliet@capulet.lit")],
                &mut part,
            );
            assert_eq!(slots::of_batch(&part), [slots::slot(&record)]);
            other_server.write(tokens).await.unwrap();
            part
        };

        contract::run(async {
            let late = prepare(1).await;
            assert_eq!(other_server.write(prepare(2).await).await, Ok(()));
            assert_eq!(other_server.write(late).await, Err(StoreError::Stale));
            assert_eq!(
                other_server.query(Query::Document(record.clone())).await,
                Ok(Reply::Document(Some(vec![2])))
            );
        });
    }

    #[test]
    fn a_lock_in_a_named_slot_also_guards_the_other_parts() {
        let lock = Key::new(collection::LOCK, lock_in_slot(Slot(7), "pause").as_str());
        let record = Key::new("vcard", "capulet.lit");
        let mut batch = Batch::unfenced(vec![
            Write::Require(lock.clone(), vec![1]),
            Write::Remove(record.clone()),
        ]);

        let tokens = require_tokens(&locks_of(&batch), &mut batch);

        assert_eq!(slots::slot(&lock), Slot(7));
        assert_eq!(slots::of_batch(&tokens), [slots::slot(&record)]);
        assert_eq!(locks_of(&batch), [lock]);
    }

    #[test]
    fn a_refused_batch_removes_only_its_own_tokens() {
        let store = Arc::new(Memory::default());
        let keys = ["/1/a", "/2/a"].map(|name| Key::new(collection::LOCK, name));
        let token = |index: usize, value| Write::Put(keys[index].clone(), vec![value]);
        let writer = store.clone();
        let write = move |batch| drop(writer.write(batch));

        contract::run(async {
            store
                .write(Batch::unfenced(vec![token(0, 1), token(1, 2)]))
                .await
                .unwrap();
            let refused = Pending::ready(Err(StoreError::Stale));
            remove_if_refused(refused, vec![token(0, 1), token(1, 1)], write)
                .await
                .unwrap_err();

            let left = store
                .query_all(keys.iter().cloned().map(Query::Document).collect())
                .await;
            assert_eq!(
                left,
                Ok(vec![Reply::Document(None), Reply::Document(Some(vec![2]))])
            );
        });
    }
}
