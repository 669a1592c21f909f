//! Tests of the embedded store: the contract, several processes on one file, crashes,
//! and unusable files.

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};

use futures_util::FutureExt;
use futures_util::future::join_all;
use muster_cluster::{Epoch, Slot};
use muster_store::{Key, Query, Write, collection};

use super::*;
use crate::Retry;
use crate::config::Synchronous;
use crate::contract::{self, StoreUnderTest, all, document, log};

fn config(path: &Path) -> Config {
    Config {
        path: path.to_path_buf(),
        synchronous: Synchronous::Normal,
        indexes_archives: true,
        ..Config::default()
    }
}

fn open(path: &Path) -> Arc<dyn Backend> {
    Arc::new(Sqlite::open(&config(path)).unwrap())
}

fn put(owner: &str, value: &str) -> Batch {
    Batch::unfenced(vec![Write::Put(document(owner), value.into())])
}

#[test]
fn sqlite_holds_the_contract() {
    let directory = tempfile::tempdir().unwrap();
    contract::run(contract::backend_holds(open(&directory.path().join("db"))));
}

#[test]
fn sqlite_holds_the_contract_when_every_write_is_synced() {
    let directory = tempfile::tempdir().unwrap();
    let config = Config {
        synchronous: Synchronous::Full,
        ..config(&directory.path().join("db"))
    };
    contract::run(contract::backend_holds(Arc::new(
        Sqlite::open(&config).unwrap(),
    )));
}

#[test]
fn a_scan_shows_one_snapshot_of_all_records() {
    let directory = tempfile::tempdir().unwrap();
    let config = config(&directory.path().join("db"));
    contract::run(contract::scan::holds(&config));
    contract::run(contract::scan::shows_a_snapshot(&config));
}

#[test]
fn a_scan_takes_archives_only_from_their_own_store() {
    let directory = tempfile::tempdir().unwrap();
    let [main, archive] = ["db", "archive"].map(|name| config(&directory.path().join(name)));
    contract::run(async {
        let unused = Write::Append(Key::new(collection::ARCHIVE, "gone@x"), 1, vec![2]);
        open(&main.path)
            .write(Batch::unfenced(vec![unused]))
            .await
            .unwrap();
        contract::scan::holds(&Config {
            archive: Some(Box::new(archive)),
            ..main
        })
        .await;
    });
}

#[test]
fn written_data_survives_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("db");
    contract::run(async {
        let store = open(&path);
        store.write(put("juliet@capulet.lit", "x")).await.unwrap();
        let fenced = Batch::fenced(Slot(7), Epoch(3), vec![]);
        store.write(fenced.clone()).await.unwrap();
        let late = store.write(put("nurse@capulet.lit", "asked before it was closed"));
        store.close().await;
        assert_eq!(late.await, Ok(()));
        assert!(matches!(
            store.write(fenced).await,
            Err(StoreError::Unavailable(_))
        ));
        assert!(!store.is_reachable());

        let store = StoreUnderTest(open(&path));
        assert_eq!(
            store.document("juliet@capulet.lit").await.as_deref(),
            Some(&b"x"[..])
        );
        assert!(store.document("nurse@capulet.lit").await.is_some());
        assert_eq!(
            store
                .0
                .write(Batch::fenced(Slot(7), Epoch(2), vec![]))
                .await,
            Err(StoreError::Stale)
        );
    });
}

#[test]
fn a_file_with_an_older_layout_is_refused() {
    for older in [
        "PRAGMA user_version = 1",
        "DROP TABLE entries; CREATE TABLE entries (id INTEGER)",
    ] {
        let directory = tempfile::tempdir().unwrap();
        let config = Config {
            path: directory.path().join("db"),
            ..Config::default()
        };
        schema::open(&config).unwrap().execute_batch(older).unwrap();
        let error = schema::open(&config).unwrap_err().to_string();
        assert!(
            error.contains("muster backup") && error.contains("muster restore"),
            "{error}"
        );
    }
}

#[test]
fn searches_use_an_index_that_loses_the_words_of_removed_messages() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("db");
    let store = StoreUnderTest(Arc::new(crate::CompressedArchives::new(open(&path), true)));
    let other = rusqlite::Connection::open(&path).unwrap();
    let sql = "SELECT count(*) FROM search_tokens";
    let rows = async || {
        other
            .query_row(sql, [], |row| row.get::<_, i64>(0))
            .unwrap()
            .unsigned_abs()
    };
    contract::run(async {
        contract::search::uses_an_index(&store, &rows).await;
        // Another connection knows nothing of the index.
        contract::search::find(
            &store,
            &contract::search::archive("other@capulet.lit"),
            "night",
        )
        .await;
        assert!(rows().await > 0);
        other
            .execute("DELETE FROM entries WHERE owner = 'other@capulet.lit'", [])
            .unwrap();
        assert_eq!(rows().await, 0);
    });
}

#[test]
fn several_stores_share_one_file() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("db");
    contract::run(async {
        let stores: Vec<_> = (0..3).map(|_| StoreUnderTest(open(&path))).collect();
        let mut writes = Vec::new();
        for n in 0..300u64 {
            for (at, store) in stores.iter().enumerate() {
                let entry = Write::Append(
                    log("shared@capulet.lit"),
                    n * 10 + at as u64,
                    vec![at as u8],
                );
                writes.push(store.0.write(Batch::unfenced(vec![entry])));
            }
            if n % 10 == 0 {
                for outcome in join_all(writes.drain(..)).await {
                    outcome.unwrap();
                }
            }
        }
        for outcome in join_all(writes).await {
            outcome.unwrap();
        }
        for store in &stores {
            assert_eq!(store.page("shared@capulet.lit", all()).await.len(), 900);
        }
        stores[0]
            .0
            .write(Batch::fenced(Slot(7), Epoch(5), vec![]))
            .await
            .unwrap();
        assert_eq!(
            stores[1]
                .0
                .write(Batch::fenced(Slot(7), Epoch(4), vec![]))
                .await,
            Err(StoreError::Stale)
        );
    });
}

#[test]
fn a_file_locked_by_another_is_waited_for_within_bounds() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("db");
    let store = open(&path);
    let other = rusqlite::Connection::open(&path).unwrap();
    contract::run(async {
        store.write(put("a@x", "1")).await.unwrap();
        other.execute_batch("BEGIN IMMEDIATE").unwrap();
        let mut write = store.write(put("a@x", "2"));
        // A read does not wait for the lock, except behind a write of its own slot.
        let read = StoreUnderTest(store.clone()).document("b@x").await;
        assert_eq!(read, None);
        assert!(
            (&mut write).now_or_never().is_none(),
            "the write still waits for the lock"
        );
        assert!(matches!(write.await, Err(StoreError::Unavailable(_))));
        assert!(!store.is_reachable());

        let late = store.write(put("a@x", "3"));
        other.execute_batch("ROLLBACK").unwrap();
        late.await.unwrap();
        assert!(store.is_reachable());
        assert_eq!(
            StoreUnderTest(store).document("a@x").await.as_deref(),
            Some(&b"3"[..])
        );
    });
}

#[test]
fn one_request_that_fails_does_not_take_the_others_with_it() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("db");
    let store = open(&path);
    let other = rusqlite::Connection::open(&path).unwrap();
    other
        .execute_batch(
            "CREATE TRIGGER refuse BEFORE INSERT ON documents WHEN new.owner = 'bad@x'
             BEGIN SELECT RAISE(ABORT, 'refused'); END",
        )
        .unwrap();
    contract::run(async {
        // The lock holds the writer up, so that all of these meet in one transaction.
        other.execute_batch("BEGIN IMMEDIATE").unwrap();
        let writes: Vec<_> = ["a@x", "bad@x", "b@x"]
            .map(|owner| store.write(put(owner, "1")))
            .into();
        other.execute_batch("ROLLBACK").unwrap();
        let outcomes = join_all(writes).await;
        assert_eq!(outcomes[0], Ok(()));
        assert!(
            matches!(&outcomes[1], Err(StoreError::Failed(reason)) if reason.contains("refused"))
        );
        assert_eq!(outcomes[2], Ok(()));
        assert!(store.is_reachable());
        assert!(StoreUnderTest(store).document("b@x").await.is_some());
    });
}

#[test]
fn archived_messages_wait_for_the_next_commit_and_other_requests_start_it() {
    let directory = tempfile::tempdir().unwrap();
    let config = config(&directory.path().join("db"));
    let writing = schema::open(&config).unwrap();
    let reading = schema::open_to_read(&config).unwrap();
    // The interval does not end during the test.
    let store =
        Sqlite::with_connections(writing, reading, &config, Duration::from_secs(3_600)).unwrap();
    let archive = || Key::new(collection::ARCHIVE, "romeo@x");
    let slot = slots::of_query(&Query::Count(archive()));
    let messages = |count: usize| {
        let writes = vec![Write::Append(archive(), 1, b"<message/>".to_vec()); count];
        Batch {
            retry: Retry::UntilWritten { held_bytes: 0 },
            ..Batch::fenced(slot, Epoch(1), writes)
        }
    };
    let offline = vec![Write::Append(Key::new("offline", "romeo@x"), 1, vec![7])];
    let urgent = [
        messages(BACKLOG_WRITES),
        Batch {
            writes: offline,
            ..messages(1)
        },
        Batch {
            fence: None,
            ..messages(1)
        },
        Batch {
            retry: Retry::UntilTimeout,
            ..messages(1)
        },
    ];
    let steps = async {
        store.write(put("a@x", "1")).await.unwrap();
        for batch in urgent {
            let mut waiting = store.write(messages(BACKLOG_WRITES - 1));
            // The reader answers these queries of another slot, so a writer that did not wait would
            // have time to commit.
            for _ in 0..100 {
                store.query(Query::Document(document("b@x"))).await.unwrap();
            }
            assert!((&mut waiting).now_or_never().is_none());
            assert_eq!(store.write(batch).await, Ok(()));
            assert_eq!(waiting.await, Ok(()));
        }
        // Events wait too, also while their sender reads the queue.
        let record = |account| store.write(contract::events::record("vault", account, 1, 1));
        let mut records = futures_util::future::join_all(["a@x", "b@x"].map(record));
        for _ in 0..100 {
            let counted = store.query(Query::Count(contract::events::queue("vault")));
            assert_eq!(counted.await, Ok(Reply::Count(0)));
        }
        assert!((&mut records).now_or_never().is_none());
        let waiting = store.write(messages(1));
        assert_eq!(
            store.query(Query::Count(archive())).await,
            Ok(Reply::Count(1))
        );
        assert_eq!(waiting.await, Ok(()));
        let waiting = store.write(messages(1));
        assert_eq!(
            store
                .register()
                .compare_and_set(Epoch(0), Epoch(1), vec![])
                .await,
            Ok(true)
        );
        assert_eq!(store.waiting(), 1, "the register has passed the message");
        store.close().await;
        assert_eq!(waiting.await, Ok(()));
    };
    contract::run(async { tokio::time::timeout(Duration::from_secs(60), steps).await }).unwrap();
}

#[test]
fn a_full_disk_is_reported_and_the_store_recovers() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("db");
    let writing = schema::open(&config(&path)).unwrap();
    writing.pragma_update(None, "max_page_count", 20).unwrap();
    let error = writing
        .execute(
            "INSERT INTO documents (owner, collection, value) VALUES ('a', 'b', zeroblob(1000000))",
            [],
        )
        .unwrap_err();
    assert!(errors::affects_all_requests(&error));
    assert!(
        matches!(errors::request_error(&error), StoreError::Unavailable(text) if text.contains("free some"))
    );
}

#[test]
fn a_file_that_cannot_be_used_is_named_with_the_fix() {
    let directory = tempfile::tempdir().unwrap();
    let refusal = |path: &Path| match Sqlite::open(&config(path)) {
        Ok(_) => panic!("{} was opened", path.display()),
        Err(error) => error,
    };

    assert!(matches!(
        refusal(&directory.path().join("missing/db")),
        StartError::NoDirectory(_)
    ));

    let garbage = directory.path().join("garbage");
    fs::write(&garbage, [b'x'; 4096]).unwrap();
    assert!(matches!(refusal(&garbage), StartError::Corrupt { .. }));

    let foreign = directory.path().join("foreign");
    rusqlite::Connection::open(&foreign)
        .unwrap()
        .execute_batch("CREATE TABLE theirs (x)")
        .unwrap();
    assert!(matches!(refusal(&foreign), StartError::ForeignDatabase(_)));

    let newer = directory.path().join("newer");
    drop(Sqlite::open(&config(&newer)).unwrap());
    rusqlite::Connection::open(&newer)
        .unwrap()
        .pragma_update(None, "user_version", 99)
        .unwrap();
    assert!(matches!(
        refusal(&newer),
        StartError::NewerSchema { found: 99, .. }
    ));

    let a_folder = directory.path().join("folder");
    fs::create_dir(&a_folder).unwrap();
    assert!(matches!(refusal(&a_folder), StartError::Permission { .. }));
}

#[test]
fn only_its_user_can_read_the_file() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("db");
    let store = open(&path);
    contract::run(store.write(put("a@x", "1"))).unwrap();
    for name in ["db", "db-wal"] {
        let mode = fs::metadata(directory.path().join(name))
            .unwrap()
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o600, "{name}");
    }
}

/// Where the writing process of [`acknowledged_writes_survive_a_crash`] finds its file.
const VICTIM: &str = "MUSTER_TEST_SQLITE_VICTIM";

/// Not a test of its own: the process that is killed.
#[test]
fn the_process_that_is_killed() {
    let Some(path) = std::env::var_os(VICTIM) else {
        return;
    };
    let store = open(Path::new(&path));
    contract::run(async {
        let last = StoreUnderTest(store.clone())
            .page("victim@x", all())
            .await
            .last()
            .map_or(0, |(id, _)| *id);
        for n in last + 1..=u64::MAX {
            let append = |owner: &str| Write::Append(log(owner), n, vec![7; 500]);
            // Both writes must be in one transaction. If the process died between two, one document
            // would lack what the other has.
            let looked_at = Batch::unfenced(vec![append("victim@x"), append("other-19@x")]);
            let others = (1..19).map(|k| Batch::unfenced(vec![append(&format!("other-{k}@x"))]));
            let writes = std::iter::once(looked_at)
                .chain(others)
                .map(|batch| store.write(batch));
            for outcome in join_all(writes.collect::<Vec<_>>()).await {
                outcome.unwrap();
            }
            println!("durable {n}");
        }
    });
}

#[test]
fn acknowledged_writes_survive_a_crash() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("db");
    let mut acknowledged = 0;
    for round in 0..5 {
        let mut victim = Command::new(std::env::current_exe().unwrap())
            .args([
                "--exact",
                "sqlite::tests::the_process_that_is_killed",
                "--nocapture",
            ])
            .env(VICTIM, &path)
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(victim.stdout.take().unwrap()).lines();
        let mut seen = 0;
        while seen < 20 + round * 13 {
            let line = lines.next().expect("it writes until it is killed").unwrap();
            // The test harness may print something before on the same line.
            if let Some((_, number)) = line.split_once("durable ") {
                acknowledged = number.parse().unwrap();
                seen += 1;
            }
        }
        victim.kill().unwrap();
        victim.wait().unwrap();

        let connection = rusqlite::Connection::open(&path).unwrap();
        let integrity: String = connection
            .query_row("PRAGMA integrity_check", [], |row| row.get(0))
            .unwrap();
        assert_eq!(integrity, "ok");
        drop(connection);
        contract::run(async {
            let store = StoreUnderTest(open(&path));
            for owner in ["victim@x".to_owned(), "other-19@x".to_owned()] {
                let ids: Vec<_> = store
                    .page(&owner, all())
                    .await
                    .into_iter()
                    .map(|(id, _)| id)
                    .collect();
                assert!(
                    ids.len() as u64 >= acknowledged,
                    "{} < {acknowledged}",
                    ids.len()
                );
                assert_eq!(ids, (1..=ids.len() as u64).collect::<Vec<_>>());
            }
            store.0.close().await;
        });
    }
}

#[test]
fn a_query_is_answered_while_another_process_holds_the_write_lock() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("db");
    let store = open(&path);
    let other = rusqlite::Connection::open(&path).unwrap();
    contract::run(async {
        store.write(put("a@x", "1")).await.unwrap();
        other
            .execute_batch("BEGIN IMMEDIATE; DELETE FROM documents")
            .unwrap();
        let answers = (0..500).map(|n| store.query(Query::Document(document(&format!("{n}@x")))));
        for answer in join_all(answers.collect::<Vec<_>>()).await {
            drop(answer.unwrap());
        }
        assert!(
            StoreUnderTest(store).document("a@x").await.is_some(),
            "what is not committed is not seen"
        );
        other.execute_batch("ROLLBACK").unwrap();
    });
}

#[test]
fn the_panic_of_a_thread_ends_the_process() {
    crate::panic_tests::assert_aborts(|| {
        super::worker::Worker::start("store", |_| panic!("a bug"))
    });
}
