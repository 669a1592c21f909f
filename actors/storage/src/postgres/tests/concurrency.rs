//! Groups of requests, and writers that meet. A transaction of the test holds the
//! writers at a known point.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use muster_cluster::Epoch;
use muster_store::{Key, Query, Reply, StoreError, Write, collection};
use tokio_postgres::Client;

use super::start_server;
use super::{config, connect, number, open, put};
use crate::contract::{self, StoreUnderTest, document, events, map};
use crate::{Batch, BatchId, Config, Retry, RetryingStorage, Storage, slots};

/// Waits until so many connections wait for a lock.
async fn until_blocked(client: &Client, connections: i64) {
    let until = Instant::now() + muster_kit::WAIT_TIME_MAX;
    while number(client, "SELECT count(*) FROM pg_locks WHERE NOT granted").await != connections {
        assert!(Instant::now() < until, "the writers do not reach the lock");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Archives in different slots.
fn archives(count: usize) -> Vec<Key> {
    let keys = (0..).map(|n| Key::new(collection::ARCHIVE, format!("{n}@x")));
    let mut used = std::collections::HashSet::from([slots::slot(&document("first@x"))]);
    keys.filter(|key| used.insert(slots::slot(key)))
        .take(count)
        .collect()
}

#[test]
fn a_group_of_writes_is_one_statement_and_so_is_a_group_of_queries() {
    let server = start_server();
    contract::run(async {
        let store = open(&Config {
            connections: 1,
            ..config(&server)
        })
        .await;
        store.write(put("first@x", "1")).await.unwrap();
        let client = connect(&server).await;
        let prepare = "SET pg_stat_statements.track = none; CREATE EXTENSION pg_stat_statements;
            SELECT pg_stat_statements_reset(); BEGIN; LOCK TABLE documents";
        client.batch_execute(prepare).await.unwrap();
        let first = store.write(put("first@x", "2"));
        until_blocked(&client, 1).await;
        let keys = archives(200);
        let mut writes = Vec::new();
        for (number, key) in (1..).zip(&keys) {
            let append = |id| Write::Append(key.clone(), id, b"<message/>".to_vec());
            let changes = vec![
                append(1),
                append(2),
                Write::Trim(key.clone(), 1),
                Write::Put(document(&key.owner), vec![]),
            ];
            let batch = Arc::new(Batch::fenced(slots::slot(key), Epoch(1), changes));
            writes.push(store.write_once(BatchId::new(1, number), batch));
        }
        let queries: Vec<_> = keys
            .iter()
            .map(|key| store.query(Query::Count(key.clone())))
            .collect();
        client.batch_execute("COMMIT").await.unwrap();
        assert_eq!(
            (first.await, join_all(writes).await),
            (Ok(()), vec![Ok(()); 200])
        );
        assert_eq!(join_all(queries).await, vec![Ok(Reply::Count(1)); 200]);
        // An idle worker reads the view.
        let statements = "SELECT sum(calls)::BIGINT FROM pg_stat_statements WHERE query NOT LIKE '%FROM register%'";
        assert_eq!(
            number(&client, statements).await,
            3,
            "the first write, all other writes, and all queries"
        );
    });
}

fn message(archive: &Key) -> Batch {
    let writes = vec![Write::Append(archive.clone(), 1, b"<message/>".to_vec())];
    Batch {
        retry: Retry::UntilWritten { held_bytes: 0 },
        ..Batch::fenced(slots::slot(archive), Epoch(1), writes)
    }
}

#[test]
fn collected_messages_share_a_transaction_and_pass_no_earlier_query() {
    let server = start_server();
    contract::run(async {
        let backend = open(&config(&server)).await;
        let store = Arc::new(RetryingStorage::without_thread(
            backend.clone(),
            1 << 20,
            Duration::from_secs(60),
        ));
        let client = connect(&server).await;
        let keys = archives(40);
        // The query waits for the lock on the first connection. The last connection
        // is the shared one.
        let (blocked, free): (Vec<_>, Vec<_>) = keys
            .iter()
            .partition(|key| slots::slot(key).0.is_multiple_of(4));
        client
            .batch_execute("BEGIN; LOCK TABLE fields")
            .await
            .unwrap();
        let counted = store.query(Query::Count(blocked[0].clone()));
        until_blocked(&client, 1).await;
        // On the thread of the store, the delay cannot end between two writes.
        let batches: Vec<_> = blocked[..1]
            .iter()
            .chain(&free)
            .map(|key| message(key))
            .collect();
        let writer = store.clone();
        let write = async move {
            batches
                .into_iter()
                .map(|batch| writer.write(batch))
                .collect::<Vec<_>>()
        };
        let mut written = backend
            .commit_delay()
            .unwrap()
            .runtime
            .spawn(write)
            .await
            .unwrap();
        let behind_query = written.remove(0);
        assert_eq!(join_all(written).await, vec![Ok(()); free.len()]);
        assert_eq!(
            number(&client, "SELECT count(DISTINCT xmin::TEXT) FROM archives").await,
            1
        );
        assert_eq!(
            number(&client, "SELECT count(*) FROM archives").await,
            i64::try_from(free.len()).unwrap()
        );
        client.batch_execute("COMMIT").await.unwrap();
        assert_eq!(
            (counted.await, behind_query.await),
            (Ok(Reply::Count(0)), Ok(()))
        );
    });
}

#[test]
fn the_events_of_forty_accounts_in_one_queue_share_a_transaction() {
    let server = start_server();
    contract::run(async {
        let backend = open(&config(&server)).await;
        let store =
            RetryingStorage::without_thread(backend.clone(), 1 << 20, Duration::from_secs(60));
        // On the thread of the store, the delay cannot end between two writes.
        let write = async move {
            let accounts = archives(40);
            let records = (0..10).flat_map(|number| {
                let record = move |key: &Key| events::record("vault", &key.owner, 1, number);
                accounts.iter().map(record)
            });
            join_all(Vec::from_iter(records.map(|batch| store.write(batch)))).await
        };

        let written = backend.commit_delay().unwrap().runtime.spawn(write).await;

        assert_eq!(written.unwrap(), vec![Ok(()); 400]);
        let client = connect(&server).await;
        let transactions = "SELECT count(DISTINCT xmin::TEXT) FROM fields";
        assert_eq!(number(&client, transactions).await, 1);
        assert_eq!(number(&client, "SELECT count(*) FROM fields").await, 440);
    });
}

#[test]
fn each_batch_of_a_group_has_its_own_outcome() {
    let server = start_server();
    contract::run(async {
        let store = open(&Config {
            connections: 1,
            ..config(&server)
        })
        .await;
        let client = connect(&server).await;
        let keys = archives(15);
        let write = |key: &Key, number, epoch, id| {
            let batch = Batch::fenced(
                slots::slot(key),
                Epoch(epoch),
                vec![Write::Append(key.clone(), id, vec![])],
            );
            store.write_once(BatchId::new(1, number), Arc::new(batch))
        };
        for key in &keys {
            write(key, 1, 5, 1).await.unwrap();
        }
        client
            .batch_execute("BEGIN; LOCK TABLE documents")
            .await
            .unwrap();
        let first = store.write(put("first@x", "1"));
        until_blocked(&client, 1).await;
        // The number, the epoch, the outcome, and the entries afterwards.
        let cases = [
            (2, 5, Ok(()), 2),
            (2, 4, Err(StoreError::Stale), 1),
            (1, 5, Ok(()), 1),
            (1, 4, Ok(()), 1),
            (2, 6, Ok(()), 2),
        ];
        let cases = || keys.iter().zip(cases.iter().cycle());
        let written: Vec<_> = cases()
            .map(|(key, (number, epoch, ..))| write(key, *number, *epoch, 2))
            .collect();
        client.batch_execute("COMMIT").await.unwrap();
        first.await.unwrap();
        for ((key, (.., outcome, entries)), written) in cases().zip(written) {
            assert_eq!(&written.await, outcome);
            assert_eq!(
                store.query(Query::Count(key.clone())).await,
                Ok(Reply::Count(*entries))
            );
        }
    });
}

#[test]
fn a_write_that_waits_behind_a_newer_owner_is_stale() {
    let server = start_server();
    contract::run(async {
        let config = config(&server);
        let old = open(&config).await;
        let new = open(&config).await;
        let client = connect(&server).await;
        let fenced = |epoch, value| {
            Batch::fenced(
                slots::slot(&document("a@x")),
                Epoch(epoch),
                put("a@x", value).writes,
            )
        };
        old.write(fenced(1, "first")).await.unwrap();
        // The new owner has raised the epoch, and has not committed.
        client
            .batch_execute("BEGIN; SELECT FROM documents FOR UPDATE")
            .await
            .unwrap();
        let newer = new.write(fenced(2, "new"));
        until_blocked(&client, 1).await;
        let older = old.write(fenced(1, "old"));
        until_blocked(&client, 2).await;
        client.batch_execute("COMMIT").await.unwrap();
        assert_eq!((newer.await, older.await), (Ok(()), Err(StoreError::Stale)));
        assert_eq!(
            StoreUnderTest(old).document("a@x").await.as_deref(),
            Some(&b"new"[..])
        );
    });
}

#[test]
fn a_newer_owner_waits_for_a_write_that_has_passed_the_fence() {
    let server = start_server();
    contract::run(async {
        let config = config(&server);
        let old = open(&config).await;
        let new = open(&config).await;
        let client = connect(&server).await;
        let slot = slots::slot(&document("a@x"));
        old.write(Batch::fenced(slot, Epoch(1), put("a@x", "first").writes))
            .await
            .unwrap();
        client
            .batch_execute("BEGIN; SELECT FROM documents FOR UPDATE")
            .await
            .unwrap();
        let older = old.write(Batch::fenced(slot, Epoch(1), put("a@x", "old").writes));
        until_blocked(&client, 1).await;
        let newer = new.write(Batch::fenced(slot, Epoch(2), vec![]));
        until_blocked(&client, 2).await;
        client.batch_execute("COMMIT").await.unwrap();
        assert_eq!((newer.await, older.await), (Ok(()), Ok(())));
    });
}

#[test]
fn a_batch_is_written_once_although_attempts_overlap_and_connections_are_lost() {
    let server = start_server();
    contract::run(async {
        let config = config(&server);
        let stores = [open(&config).await, open(&config).await];
        let client = connect(&server).await;
        // The first execution leaves 1, and a second one would leave 2.
        let swap = |expected, value| Write::swap(document("a@x"), expected, vec![value]);
        let batch = Arc::new(Batch::unfenced(vec![swap(Some(vec![1]), 2), swap(None, 1)]));
        client
            .batch_execute("BEGIN; LOCK TABLE documents")
            .await
            .unwrap();
        let attempts = stores
            .each_ref()
            .map(|store| store.write_once(BatchId::new(1, 1), batch.clone()));
        until_blocked(&client, 2).await;
        client
            .batch_execute("SELECT pg_terminate_backend(pid) FROM pg_locks WHERE NOT granted")
            .await
            .unwrap();
        client.batch_execute("COMMIT").await.unwrap();
        assert_eq!(join_all(attempts).await, [Ok(()), Ok(())]);
        assert_eq!(
            StoreUnderTest(stores[0].clone()).document("a@x").await,
            Some(vec![1])
        );
    });
}

#[test]
fn a_first_message_is_found_although_another_writer_numbers_its_archive() {
    let server = start_server();
    contract::run(async {
        let store = StoreUnderTest(open(&config(&server)).await);
        let client = connect(&server).await;
        for (owner, end) in [("a@x", "COMMIT"), ("b@x", "ROLLBACK")] {
            let key = Key::new(collection::ARCHIVE, owner);
            let slot = slots::slot(&key);
            let numbering =
                format!("BEGIN; INSERT INTO archive_keys VALUES ({slot}, 7, '{owner}', 'archive')");
            client.batch_execute(&numbering).await.unwrap();
            let written =
                store
                    .0
                    .write(Batch::unfenced(vec![Write::Append(key.clone(), 1, vec![])]));
            until_blocked(&client, 1).await;
            client.batch_execute(end).await.unwrap();
            assert_eq!((written.await, store.count(key).await), (Ok(()), 1));
        }
    });
}

#[test]
fn a_removal_of_an_archive_waits_for_a_message_and_leaves_no_row() {
    let server = start_server();
    contract::run(async {
        let config = config(&server);
        let writer = open(&config).await;
        let remover = open(&config).await;
        let client = connect(&server).await;
        let key = Key::new(collection::ARCHIVE, "a@x");
        let append = |id| Write::Append(key.clone(), id, vec![]);
        writer
            .write(Batch::unfenced(vec![append(2)]))
            .await
            .unwrap();
        client
            .batch_execute("BEGIN; SELECT FROM archives FOR UPDATE")
            .await
            .unwrap();
        let written = writer.write(Batch::unfenced(vec![append(1), append(2)]));
        until_blocked(&client, 1).await;
        let removed = remover.write(Batch::unfenced(vec![Write::Remove(key.clone())]));
        until_blocked(&client, 2).await;
        client.batch_execute("COMMIT").await.unwrap();
        assert_eq!((written.await, removed.await), (Ok(()), Ok(())));
        assert_eq!(number(&client, "SELECT count(*) FROM archives").await, 0);
    });
}

#[test]
fn a_write_fails_if_its_commit_fails() {
    let server = start_server();
    contract::run(async {
        let store = open(&config(&server)).await;
        let unique = "ALTER TABLE documents ADD UNIQUE (value) DEFERRABLE INITIALLY DEFERRED";
        connect(&server).await.batch_execute(unique).await.unwrap();
        assert_eq!(store.write(put("a@x", "same")).await, Ok(()));
        assert!(matches!(
            store.write(put("b@x", "same")).await,
            Err(StoreError::Failed(_))
        ));
    });
}

#[test]
fn nodes_that_write_the_same_records_in_opposite_orders_do_not_deadlock() {
    let server = start_server();
    contract::run(async {
        let config = config(&server);
        let write = async |node: usize| {
            let store = open(&config).await;
            for round in 0..30 {
                let change = |n: usize| {
                    let key = map(&format!("{}@x", n % 7));
                    let field = n.to_string();
                    match (n + node + round) % 3 {
                        0 => Write::RemoveField(key, field),
                        1 => Write::SetField(key, field, vec![]),
                        _ => Write::Put(document(&field), vec![]),
                    }
                };
                let mut writes: Vec<_> = (0..100).map(change).collect();
                if node == 1 {
                    writes.reverse();
                }
                store.write(Batch::unfenced(writes)).await.unwrap();
            }
        };
        join_all((0..3).map(write)).await;
    });
    assert!(!server.output().contains("deadlock"), "{}", server.output());
}
