//! Statements that exceed the timeout: behind a lock, without a standby, and on a
//! connection that hangs.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use muster_cluster::Epoch;
use muster_dev::postgres::Postgres;
use muster_store::{Query, StoreError, Write};
use rustix::process::{Pid, Signal, kill_process};
use tokio_postgres::Client;

use super::super::Server;
use super::super::connection::{Connection, WorkerConnections};
use super::super::late::is_served;
use super::{config, connect, number, open, put, start_server};
use crate::contract::{self, document};
use crate::{Backend, Batch, BatchId, Config, Pending, Retry, RetryingStorage, Storage};

const BLOCKED: &str = "wait_event_type = 'Lock'";
const COMMITTING: &str = "wait_event = 'SyncRep'";

/// The parts of Citus that the check of a late write uses. The server is its own worker.
const CITUS: &str = "CREATE TABLE pg_dist_node AS SELECT 1 AS nodeid, 1 AS groupid, true AS answers;
    CREATE TABLE pg_dist_placement AS SELECT 1 AS groupid;
    CREATE FUNCTION run_command_on_all_nodes(command TEXT) RETURNS TABLE (nodeid INT, success BOOL, result TEXT)
    LANGUAGE plpgsql AS $$ DECLARE waits BOOL; BEGIN
        EXECUTE command INTO waits;
        RETURN QUERY SELECT 1, answers, left(waits::TEXT, 1) FROM pg_dist_node;
    END $$";

/// A store with one connection for writes, and a short timeout.
async fn impatient(server: &Postgres) -> Arc<dyn Backend> {
    open(&Config {
        connections: 1,
        timeout_ms: 1_000,
        ..config(server)
    })
    .await
}

fn message() -> Batch {
    Batch {
        retry: Retry::UntilWritten { held_bytes: 0 },
        ..put("a@x", "1")
    }
}

fn write(store: &Arc<dyn Backend>) -> Pending<()> {
    store.write_once(BatchId::new(1, 1), Arc::new(message()))
}

/// Waits until so many connections meet the condition. Returns their process ids.
async fn until(client: &Client, count: usize, condition: &str) -> Vec<i32> {
    let until = Instant::now() + muster_kit::WAIT_TIME_MAX;
    let text = format!(
        "SELECT pid FROM pg_stat_activity WHERE pid <> pg_backend_pid() AND {condition} ORDER BY pid"
    );
    loop {
        let rows = client.query(&text, &[]).await.unwrap();
        if rows.len() == count {
            return rows.iter().map(|row| row.get(0)).collect();
        }
        assert!(
            Instant::now() < until,
            "{} connections have {condition}",
            rows.len()
        );
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Makes commits wait for a standby that does not exist. Returns a connection whose commit waits.
async fn lose_standby(server: &mut Postgres, client: &Client) -> Connection {
    server
        .configure("synchronous_standby_names = 'absent'")
        .unwrap();
    // Commits wait after the checkpointer has read the setting.
    let other = connect(server).await;
    let deadline = Instant::now() + muster_kit::WAIT_TIME_MAX;
    while number(
        client,
        &format!("SELECT count(*) FROM pg_stat_activity WHERE {COMMITTING}"),
    )
    .await
        == 0
    {
        assert!(Instant::now() < deadline, "commits do not wait");
        drop(
            other
                .batch_execute("INSERT INTO slots VALUES (-txid_current(), 0)")
                .now_or_never(),
        );
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    other
}

#[test]
fn commits_that_wait_for_a_standby_keep_their_connections_and_are_never_confirmed_without_it() {
    let mut server = start_server();
    // The store must override both settings. The connections of the test keep the defaults.
    let careless = "?options=-csynchronous_commit%3Doff%20-cclient_min_messages%3Derror";
    contract::run(async {
        let store = open(&Config {
            url: server.url() + careless,
            connections: 1,
            timeout_ms: 1_000,
            ..config(&server)
        })
        .await;
        let client = connect(&server).await;
        let store = RetryingStorage::new(store, 1 << 20, Duration::from_secs(60)).unwrap();
        let other = lose_standby(&mut server, &client).await;
        let other_name = other.name.clone();
        let committing = format!("{COMMITTING} AND application_name <> '{other_name}'");
        let mut written = store.write(message());
        let register = store.register();
        assert!(
            register
                .compare_and_set(Epoch(0), Epoch(1), vec![])
                .await
                .is_err()
        );
        let waiting = until(&client, 2, &committing).await;
        // Each further connection for checks proves that a timeout has passed.
        let mut checker = 0;
        for _ in 0..2 {
            let checks =
                format!("query LIKE '%pg_cancel_backend%' AND state = 'idle' AND pid <> {checker}");
            checker = until(&client, 1, &checks).await[0];
        }
        assert_eq!(until(&client, 2, &committing).await, waiting);
        until(
            &client,
            3,
            &format!("application_name LIKE 'muster %' AND application_name <> '{other_name}'"),
        )
        .await;
        let visible = "SELECT count(*) FROM (SELECT FROM documents UNION ALL SELECT FROM register WHERE key = 'view') AS rows";
        assert_eq!(
            (number(&client, visible).await, store.is_reachable()),
            (0, false)
        );

        // After this cancellation PostgreSQL reports success. The repeated write must wait for
        // the standby again.
        let cancel = format!(
            "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE {committing} AND query LIKE '%muster_write%'"
        );
        client.batch_execute(&cancel).await.unwrap();
        until(
            &client,
            1,
            &format!("{committing} AND pid <> ALL (ARRAY{waiting:?})"),
        )
        .await;
        assert!((&mut written).now_or_never().is_none());
        server.configure("synchronous_standby_names = ''").unwrap();
        assert_eq!(written.await, Ok(()));
    });
}

#[test]
fn a_repeated_batch_that_has_changed_its_condition_waits_for_the_standby() {
    let mut server = start_server();
    contract::run(async {
        let store = open(&config(&server)).await;
        let client = connect(&server).await;
        let batch = Arc::new(Batch::unfenced(vec![
            Write::Require(document("a@x"), "1".into()),
            Write::Put(document("a@x"), "2".into()),
        ]));
        let attempt = || store.write_once(BatchId::new(1, 2), batch.clone());
        assert_eq!(write(&store).await, Ok(()));
        assert_eq!(attempt().await, Ok(()));
        let _other = lose_standby(&mut server, &client).await;

        let mut repeated = attempt();

        let committing = format!("{COMMITTING} AND query LIKE '%muster_write%'");
        until(&client, 1, &committing).await;
        assert!((&mut repeated).now_or_never().is_none());
        server.configure("synchronous_standby_names = ''").unwrap();
        assert_eq!(repeated.await, Ok(()));
    });
}

#[test]
fn a_write_waits_for_the_standby_of_a_citus_worker_until_the_worker_is_replaced() {
    let mut server = start_server();
    contract::run(async {
        let client = connect(&server).await;
        client.batch_execute(CITUS).await.unwrap();
        client
            .batch_execute(
                "CREATE TABLE slots (slot BIGINT, epoch BIGINT); SET synchronous_commit = local",
            )
            .await
            .unwrap();
        let workers = WorkerConnections::from([(1, lose_standby(&mut server, &client).await)]);
        let coordinator = Server::new(&config(&server)).unwrap();
        let now = tokio::time::Instant::now();
        // The coordinator has no statement of a direct write.
        let check = async || is_served(&coordinator, "idle", Some(&workers), now).await;
        assert_eq!(check().await, Some(true));

        client
            .batch_execute("UPDATE pg_dist_node SET answers = false")
            .await
            .unwrap();
        assert_eq!(check().await, None);

        client
            .batch_execute("DELETE FROM pg_dist_node")
            .await
            .unwrap();
        assert_eq!(check().await, Some(false));
    });
}

#[test]
fn a_forwarded_warning_about_a_missing_second_copy_fails_its_statement() {
    let server = start_server();
    contract::run(async {
        let client = connect(&server).await;
        let warn = "DO $$ BEGIN
            RAISE WARNING 'canceling wait for synchronous replication due to user request';
        END $$";
        assert!(client.batch_execute(warn).await.is_err());
    });
}

#[test]
fn a_late_query_is_cancelled_and_its_connection_stays() {
    let server = start_server();
    contract::run(async {
        let store = impatient(&server).await;
        let client = connect(&server).await;
        let locker = connect(&server).await;
        locker
            .batch_execute("BEGIN; LOCK TABLE documents")
            .await
            .unwrap();
        let answer = store.query(Query::Document(document("a@x")));
        let blocked = until(&client, 1, BLOCKED).await;
        assert!(matches!(answer.await, Err(StoreError::Unavailable(_))));
        until(&client, 0, BLOCKED).await;
        let written = write(&store);
        assert_eq!(until(&client, 1, BLOCKED).await, blocked);
        locker.batch_execute("COMMIT").await.unwrap();
        assert_eq!(written.await, Ok(()));
    });
}

#[test]
fn a_connection_that_hangs_is_replaced() {
    let server = start_server();
    contract::run(async {
        let store = impatient(&server).await;
        let client = connect(&server).await;
        let store = RetryingStorage::new(store, 1 << 20, Duration::from_secs(60)).unwrap();
        for pid in until(
            &client,
            2,
            "application_name LIKE 'muster %' AND state = 'idle'",
        )
        .await
        {
            kill_process(Pid::from_raw(pid).unwrap(), Signal::STOP).unwrap();
        }
        let written = tokio::time::timeout(muster_kit::WAIT_TIME_MAX, store.write(message())).await;
        assert_eq!(written, Ok(Ok(())));
    });
}

#[test]
fn a_write_leaves_a_primary_that_hangs_for_its_successor() {
    let mut primary = start_server();
    let mut standby = Postgres::temporary().unwrap();
    standby.start_as_standby(&mut primary).unwrap();
    contract::run(async {
        let url = format!(
            "postgres://muster@{},{}/postgres",
            primary.address, standby.address
        );
        let store = open(&Config {
            url,
            connections: 1,
            timeout_ms: 1_000,
            ..Config::default()
        })
        .await;
        let store = RetryingStorage::new(store, 1 << 20, Duration::from_secs(60)).unwrap();
        primary.signal_all(Signal::STOP).unwrap();
        let written = store.write(message());
        assert!(store.register().load().await.is_err() && !store.is_reachable());
        standby.promote().unwrap();
        assert_eq!(
            tokio::time::timeout(muster_kit::WAIT_TIME_MAX, written).await,
            Ok(Ok(()))
        );
    });
}

#[test]
fn a_dropped_connection_cancels_its_statement() {
    let server = start_server();
    contract::run(async {
        let client = connect(&server).await;
        let dropped = connect(&server).await;
        client
            .batch_execute("SELECT pg_advisory_lock(1)")
            .await
            .unwrap();
        assert!(
            dropped
                .batch_execute("SELECT pg_advisory_lock(1)")
                .now_or_never()
                .is_none()
        );
        let blocked = until(&client, 1, BLOCKED).await;
        drop(dropped);
        until(&client, 0, &format!("pid = {}", blocked[0])).await;
    });
}

#[test]
fn the_register_does_not_wait_behind_a_write() {
    let server = start_server();
    contract::run(async {
        let store = open(&Config {
            connections: 1,
            ..config(&server)
        })
        .await;
        let client = connect(&server).await;
        let locker = connect(&server).await;
        locker
            .batch_execute("BEGIN; LOCK TABLE documents")
            .await
            .unwrap();
        let written = write(&store);
        until(&client, 1, BLOCKED).await;
        assert_eq!(
            store
                .register()
                .compare_and_set(Epoch(0), Epoch(1), vec![])
                .await,
            Ok(true)
        );
        assert!(written.now_or_never().is_none());
    });
}
