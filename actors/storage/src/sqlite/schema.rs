//! Opens the file: settings of the connection, the schema, and its versions.

use std::cell::Cell;
use std::fs::OpenOptions;
use std::os::unix::fs::OpenOptionsExt;
use std::thread;
use std::time::{Duration, Instant};

use rusqlite::config::DbConfig;
use rusqlite::{Connection, OpenFlags, TransactionBehavior};

use super::super::config::{Config, Synchronous};
use super::super::error::StartError;
use super::{disk, errors, search};

/// How long a transaction waits for another process.
pub(super) const LOCK_TIME_MAX: Duration = Duration::from_secs(5);
/// Marks the file as Muster's ("Must").
const APPLICATION_ID: i32 = 0x4d75_7374;

/// The version of the tables, and of the formats of archived messages.
const VERSION: u32 = 3;

/// The condition of `entries_by_tag` must be part of the queries that use it.
const TABLES: &str = "
    CREATE TABLE documents (
        owner TEXT NOT NULL, collection TEXT NOT NULL, value BLOB NOT NULL,
        PRIMARY KEY (owner, collection)
    ) WITHOUT ROWID, STRICT;
    CREATE TABLE fields (
        owner TEXT NOT NULL, collection TEXT NOT NULL, field TEXT NOT NULL, value BLOB NOT NULL,
        PRIMARY KEY (owner, collection, field)
    ) WITHOUT ROWID, STRICT;
    CREATE TABLE entries (
        owner TEXT NOT NULL, collection TEXT NOT NULL, id INTEGER NOT NULL, value BLOB NOT NULL, tag INTEGER,
        PRIMARY KEY (owner, collection, id)
    ) WITHOUT ROWID, STRICT;
    CREATE TABLE slots (slot INTEGER PRIMARY KEY, epoch INTEGER NOT NULL) STRICT;
    CREATE TABLE register (key TEXT PRIMARY KEY, epoch INTEGER NOT NULL, view BLOB NOT NULL) WITHOUT ROWID, STRICT;
    CREATE TABLE marks (
        slot INTEGER NOT NULL, writer INTEGER NOT NULL, number INTEGER NOT NULL, at INTEGER NOT NULL,
        PRIMARY KEY (slot, writer)
    ) WITHOUT ROWID, STRICT;
    CREATE INDEX entries_by_tag ON entries (owner, tag, id) WHERE collection = 'archive';
";

/// Opens the file for the writer, and creates it if necessary.
pub(super) fn open(config: &Config) -> Result<Connection, StartError> {
    if let Some(file_system) = disk::file_system(&config.path, disk::NETWORK)
        && !config.accept_data_loss
    {
        let path = config.path.clone();
        return Err(StartError::NetworkDisk { path, file_system });
    }

    create(config)?;
    let mut connection = connect(config)?;
    prepare(&mut connection, config).map_err(|error| errors::at_start(&config.path, &error))?;

    let mode: String = connection
        .pragma_query_value(None, "journal_mode", |row| row.get(0))
        .map_err(|error| errors::at_start(&config.path, &error))?;
    if mode != "wal" {
        return Err(StartError::NoWal(config.path.clone()));
    }

    create_tables(&mut connection, config)?;

    // No writer retries a batch after an hour, so older batch ids can be deleted.
    connection
        .execute("DELETE FROM marks WHERE at < unixepoch() - 3600", [])
        .map_err(|error| errors::at_start(&config.path, &error))?;
    Ok(connection)
}

/// Opens the file for the reader.
pub(super) fn open_to_read(config: &Config) -> Result<Connection, StartError> {
    let mut connection = connect(config)?;
    let settings = |connection: &mut Connection| {
        prepare(connection, config)?;
        connection.pragma_update(None, "query_only", true)
    };
    settings(&mut connection).map_err(|error| errors::at_start(&config.path, &error))?;
    Ok(connection)
}

/// Creates the file so that only this user can read it: it holds password keys.
fn create(config: &Config) -> Result<(), StartError> {
    let path = &config.path;
    let directory = path
        .parent()
        .filter(|directory| !directory.as_os_str().is_empty());
    if let Some(directory) = directory.filter(|directory| !directory.is_dir()) {
        return Err(StartError::NoDirectory(directory.to_path_buf()));
    }
    if path.exists() {
        return Ok(());
    }

    OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(path)
        .map(drop)
        .map_err(|error| errors::at_creation(path, &error))
}

fn connect(config: &Config) -> Result<Connection, StartError> {
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    Connection::open_with_flags(&config.path, flags)
        .map_err(|error| errors::at_start(&config.path, &error))
}

/// Applies the settings that both connections need.
fn prepare(connection: &mut Connection, config: &Config) -> rusqlite::Result<()> {
    connection.busy_handler(Some(wait_for_lock))?;
    connection.set_prepared_statement_cache_capacity(64);
    // Otherwise SQLite compiles a statement again for each value of a `LIMIT`, and of a column that
    // the condition of an index names.
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_QPSG, true)?;
    connection.query_row("PRAGMA journal_mode = WAL", [], |_| Ok(()))?;

    connection.pragma_update(
        None,
        "synchronous",
        match config.synchronous {
            Synchronous::Normal => "NORMAL",
            Synchronous::Full => "FULL",
        },
    )?;

    // Pages that many transactions change, such as the newest of each archive, are copied into
    // the file less often.
    connection.pragma_update(None, "wal_autocheckpoint", 8_000)?;
    // 16 MB. A transaction that changes more pages than fit writes some of them twice.
    connection.pragma_update(None, "cache_size", -16_000)?;
    // After a burst the log file shrinks again at the next checkpoint.
    connection.pragma_update(None, "journal_size_limit", 64 * 1024 * 1024)?;
    connection.pragma_update(None, "temp_store", "MEMORY")
}

thread_local! {
    static WAITING_SINCE: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Waits for another process to release its lock. Returns whether to try again.
///
/// SQLite's own back-off sleeps up to 100 ms. That is far longer than a group commit, and
/// starves under contention.
fn wait_for_lock(attempt: i32) -> bool {
    let now = Instant::now();
    let since = WAITING_SINCE.get().filter(|_| attempt > 0).unwrap_or(now);
    WAITING_SINCE.set(Some(since));

    if now.duration_since(since) >= LOCK_TIME_MAX {
        return false;
    }

    thread::sleep(Duration::from_micros(rand::random_range(
        200..lock_pause_micros_max(attempt),
    )));
    true
}

/// The pause grows after 50 attempts. Otherwise dozens of waiting processes take the CPU time that
/// the lock's holder needs.
fn lock_pause_micros_max(attempt: i32) -> u64 {
    (40 * u64::from(attempt.unsigned_abs())).clamp(2_000, 10_000)
}

/// The version of the schema, which is 0 in a new file. A file of another program or of another
/// version is refused.
pub(super) fn version(connection: &Connection, config: &Config) -> Result<u32, StartError> {
    let path = &config.path;
    let to_error = |error: rusqlite::Error| errors::at_start(path, &error);
    let number =
        |pragma: &str| connection.pragma_query_value(None, pragma, |row| row.get::<_, i64>(0));
    let found = u32::try_from(number("user_version").map_err(to_error)?).unwrap_or(u32::MAX);
    let application = number("application_id").map_err(to_error)?;
    let tables: i64 = connection
        .query_row("SELECT count(*) FROM sqlite_schema", [], |row| row.get(0))
        .map_err(to_error)?;

    if tables > 0 && application != i64::from(APPLICATION_ID) {
        return Err(StartError::ForeignDatabase(path.clone()));
    }
    if found > VERSION {
        return Err(StartError::NewerSchema {
            path: path.clone(),
            found,
            known: VERSION,
        });
    }
    if found > 0
        && (found < VERSION
            || !connection
                .column_exists(None, "entries", "tag")
                .map_err(to_error)?)
    {
        return Err(StartError::OlderLayout);
    }

    Ok(found)
}

/// Creates the tables in a new file, and the full-text index if it is configured. The write lock is
/// taken first, because several processes can start at once.
fn create_tables(connection: &mut Connection, config: &Config) -> Result<(), StartError> {
    let path = &config.path;
    let to_error = |error: rusqlite::Error| errors::at_start(path, &error);
    let transaction = connection
        .transaction_with_behavior(TransactionBehavior::Immediate)
        .map_err(to_error)?;

    if version(&transaction, config)? == 0 {
        transaction.execute_batch(TABLES).map_err(to_error)?;
        transaction
            .pragma_update(None, "user_version", VERSION)
            .map_err(to_error)?;
        transaction
            .pragma_update(None, "application_id", APPLICATION_ID)
            .map_err(to_error)?;
    }

    if config.indexes_archives {
        search::create(&transaction).map_err(to_error)?;
    }

    transaction.commit().map_err(to_error)
}

#[test]
fn only_a_long_wait_for_the_lock_has_longer_pauses() {
    assert_eq!(
        [0, 50, 100, i32::MAX].map(lock_pause_micros_max),
        [2_000, 2_000, 4_000, 10_000]
    );
}
