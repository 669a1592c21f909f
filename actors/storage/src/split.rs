//! Two stores: one for message archives, and one for everything else. Archives are large and are
//! read rarely, so they can lie on cheaper servers than rosters and credentials.

use std::sync::Arc;

use async_trait::async_trait;
use muster_cluster::ViewRegister;
use muster_store::catalogue::{Flag, has_flag};
use muster_store::{Query, QueueState, Reply, Write};

use super::condition_tokens::{locks_of, remove_if_refused, require_tokens};
use super::{Batch, Pending, Storage};

/// Two stores that act as one.
pub struct SplitStorage {
    main: Arc<dyn Storage>,
    archive: Arc<dyn Storage>,
}

impl SplitStorage {
    /// Archives go to the second store.
    pub fn new(main: Arc<dyn Storage>, archive: Arc<dyn Storage>) -> Self {
        Self { main, archive }
    }

    /// Writes to the archives only after the main store has checked the conditions.
    fn write_in_turn(&self, main: Batch, mut archive: Batch) -> Pending<()> {
        let tokens = require_tokens(&locks_of(&main), &mut archive);
        let checked = write_after(self.archive.write(tokens.clone()), self.main.clone(), main);
        let written = write_after(checked, self.archive.clone(), archive);

        let store = self.archive.clone();
        remove_if_refused(written, tokens.writes, move |removal| {
            drop(store.write(removal))
        })
    }
}

/// Writes a batch when an earlier one has succeeded.
fn write_after(earlier: Pending<()>, store: Arc<dyn Storage>, batch: Batch) -> Pending<()> {
    let (answer, pending) = Pending::channel();
    earlier.then(move |written| match written {
        Ok(()) => store.write(batch).then(move |written| answer.send(written)),
        Err(error) => answer.send(Err(error)),
    });
    pending
}

fn is_archive(write: &Write) -> bool {
    has_flag(write.key().collection, Flag::WithArchives)
}

fn reads_archive(query: &Query) -> bool {
    has_flag(query.key().collection, Flag::WithArchives)
}

#[async_trait]
impl Storage for SplitStorage {
    fn query(&self, query: Query) -> Pending<Reply> {
        if reads_archive(&query) {
            self.archive.query(query)
        } else {
            self.main.query(query)
        }
    }

    /// Each store gets its part as one request.
    fn query_all(&self, queries: Vec<Query>) -> Pending<Vec<Reply>> {
        // The store of each query, as an index into the list below: 0 is main, 1 is archive.
        let sources: Vec<_> = queries
            .iter()
            .map(|query| usize::from(reads_archive(query)))
            .collect();
        if !sources.contains(&1) {
            return self.main.query_all(queries);
        }

        let (archive, main) = queries.into_iter().partition(reads_archive);
        Pending::all(vec![
            self.main.query_all(main),
            self.archive.query_all(archive),
        ])
        .and_then(move |parts| {
            // Put the replies back into the order of the queries.
            let mut parts: Vec<_> = parts.into_iter().map(Vec::into_iter).collect();
            Ok(sources
                .into_iter()
                .filter_map(|source| parts[source].next())
                .collect())
        })
    }

    /// A batch is atomic within each store. It is written when both stores have confirmed their
    /// parts. If one part fails, the writer repeats the batch, and all writes are idempotent.
    fn write(&self, batch: Batch) -> Pending<()> {
        if !batch.writes.iter().any(is_archive) {
            return self.main.write(batch);
        }

        let (archive, main): (Vec<_>, Vec<_>) = batch.writes.into_iter().partition(is_archive);
        if main.first().is_some_and(Write::is_condition) {
            return self.write_in_turn(
                Batch {
                    writes: main,
                    ..batch
                },
                Batch {
                    writes: archive,
                    ..batch
                },
            );
        }

        let archived = self.archive.write(Batch {
            writes: archive,
            ..batch
        });
        if main.is_empty() {
            return archived;
        }

        let written = self.main.write(Batch {
            writes: main,
            ..batch
        });

        let (answer, pending) = Pending::channel();
        written
            .then(move |written| archived.then(move |archived| answer.send(written.and(archived))));
        pending
    }

    fn register(&self) -> Arc<dyn ViewRegister> {
        self.main.register()
    }

    fn is_reachable(&self) -> bool {
        self.main.is_reachable() && self.archive.is_reachable()
    }

    fn waiting(&self) -> usize {
        self.main.waiting() + self.archive.waiting()
    }

    fn take_rollback(&self) -> Option<std::time::Instant> {
        self.main
            .take_rollback()
            .into_iter()
            .chain(self.archive.take_rollback())
            .min()
    }

    fn access_log(&self) -> Option<crate::AccessLog> {
        self.main.access_log()
    }

    fn losses(&self) -> u64 {
        self.main.losses() + self.archive.losses()
    }

    fn queue_state(&self) -> QueueState {
        self.main.queue_state().max(self.archive.queue_state())
    }

    fn write_delay(&self) -> std::time::Duration {
        self.main.write_delay().max(self.archive.write_delay())
    }

    async fn close(&self) {
        self.main.close().await;
        self.archive.close().await;
    }
}

#[cfg(test)]
mod tests {
    use muster_cluster::{Epoch, Slot};
    use muster_store::{Key, StoreError};

    use super::*;
    use crate::{Memory, contract};

    #[test]
    fn archives_lie_in_the_second_store_and_everything_else_in_the_first() {
        let stores = [Arc::new(Memory::default()), Arc::new(Memory::default())];
        let split = SplitStorage::new(stores[0].clone(), stores[1].clone());
        let archive = || Key::new(muster_store::collection::ARCHIVE, "romeo@montague.lit");
        let vcard = || Key::new("vcard", "romeo@montague.lit");
        let count = async |store: &dyn Storage, key| store.query(Query::Count(key)).await;
        let document = async |store: &dyn Storage| store.query(Query::Document(vcard())).await;
        contract::run(async {
            let writes = vec![
                Write::Append(archive(), 1, vec![1]),
                Write::Put(vcard(), vec![2]),
            ];
            assert_eq!(
                split
                    .write(Batch::fenced(Slot(3), Epoch(5), writes.clone()))
                    .await,
                Ok(())
            );
            assert_eq!(count(&split, archive()).await, Ok(Reply::Count(1)));
            assert_eq!(count(&*stores[0], archive()).await, Ok(Reply::Count(0)));
            assert_eq!(
                document(&*stores[0]).await,
                Ok(Reply::Document(Some(vec![2])))
            );
            assert_eq!(document(&*stores[1]).await, Ok(Reply::Document(None)));
            assert_eq!(
                split
                    .write(Batch::fenced(Slot(3), Epoch(4), writes.clone()))
                    .await,
                Err(StoreError::Stale)
            );
            stores[1].close().await;
            assert!(matches!(
                split.write(Batch::fenced(Slot(3), Epoch(5), writes)).await,
                Err(StoreError::Unavailable(_))
            ));
            assert!(!split.is_reachable());
        });
    }

    #[test]
    fn two_stores_hold_the_contract_of_one() {
        let split = SplitStorage::new(Arc::new(Memory::default()), Arc::new(Memory::default()));
        contract::run(contract::holds(Arc::new(split)));
    }

    #[test]
    fn a_refused_batch_leaves_no_token_in_the_second_store() {
        let second = Arc::new(Memory::default());
        let split = SplitStorage::new(Arc::new(Memory::default()), second.clone());
        let archive = Key::new(muster_store::collection::ARCHIVE, "romeo@montague.lit");
        let lock = |name: &str| Key::new(muster_store::collection::LOCK, name);
        let token = lock(&format!("/{}/token/romeo", crate::slots::slot(&archive)));

        contract::run(async {
            let writes = vec![
                Write::Require(lock("romeo"), vec![1]),
                Write::Remove(archive),
            ];
            assert_eq!(
                split.write(Batch::unfenced(writes)).await,
                Err(StoreError::Stale)
            );
            assert_eq!(
                second.query(Query::Document(token)).await,
                Ok(Reply::Document(None))
            );
        });
    }
}
