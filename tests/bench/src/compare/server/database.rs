//! The PostgreSQL server of a compared server, and the counters of all stores.

use std::path::Path;

use anyhow::Context;
use muster_dev::postgres::Postgres;
use rusqlite::Connection;

use super::Kind;
use crate::load::StoreUsage;

/// The statements of the server, without those of this query, and the size of the database.
const USAGE: &str = "SELECT coalesce(sum(calls), 0), pg_database_size('postgres') FROM pg_stat_statements \
                     WHERE query NOT LIKE '%pg_stat_statements%'";

/// Starts an empty PostgreSQL that counts its statements. All other settings are the defaults.
pub(super) fn start(directory: &Path) -> anyhow::Result<Postgres> {
    let mut postgres = Postgres::temporary()?;
    postgres.log = directory.join("postgres.log");
    postgres.start_empty("shared_preload_libraries = 'pg_stat_statements'\n")?;
    postgres.query("CREATE EXTENSION pg_stat_statements")?;
    Ok(postgres)
}

/// The counters of a server's store.
pub(super) fn usage(
    kind: Kind,
    directory: &Path,
    postgres: Option<&Postgres>,
) -> anyhow::Result<StoreUsage> {
    if let Some(postgres) = postgres {
        let row = postgres.query(USAGE)?;
        let (statements, bytes) = row
            .trim()
            .split_once('|')
            .context("PostgreSQL returned no counters")?;
        return Ok(StoreUsage {
            statements: Some(statements.parse()?),
            bytes: bytes.parse()?,
        });
    }
    let bytes = match super::archives::database(kind, directory) {
        Some(file) => sqlite_bytes(&file)?,
        None => file_bytes(&directory.join("data")),
    };
    Ok(StoreUsage {
        statements: None,
        bytes,
    })
}

/// The bytes in use in a database of SQLite.
fn sqlite_bytes(file: &Path) -> rusqlite::Result<u64> {
    let connection = Connection::open(file)?;
    let number = |name| connection.pragma_query_value(None, name, |row| row.get::<_, i64>(0));
    Ok(((number("page_count")? - number("freelist_count")?) * number("page_size")?).unsigned_abs())
}

/// The length of a file, or of all files below a directory.
fn file_bytes(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries
            .flatten()
            .map(|entry| file_bytes(&entry.path()))
            .sum(),
        Err(_) => path.metadata().map_or(0, |metadata| metadata.len()),
    }
}
