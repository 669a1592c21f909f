//! The full-text index of archives in FTS5. `crate::search` explains the design.

use std::ops::RangeInclusive;

use muster_store::{Key, Page, Query, Search};
use rusqlite::{Connection, Params, params};

use super::super::search::{self, Entries, Operators};
use super::statements::{bounds, read_page, signed};

/// `search_tokens` has one row for each row of `search_entries` that is not stale.
const SCHEMA: &str = "
    CREATE TABLE IF NOT EXISTS search_entries (
        number INTEGER PRIMARY KEY, owner TEXT NOT NULL, collection TEXT NOT NULL, id INTEGER NOT NULL,
        is_stale INTEGER NOT NULL, UNIQUE (owner, collection, id)
    ) STRICT;
    CREATE INDEX IF NOT EXISTS search_entries_stale ON search_entries (owner, collection, id) WHERE is_stale;
    CREATE VIRTUAL TABLE IF NOT EXISTS search_tokens
        USING fts5 (tokens, content = '', contentless_delete = 1, detail = none, tokenize = ascii);
    CREATE TRIGGER IF NOT EXISTS search_row_removed AFTER DELETE ON search_entries WHEN NOT old.is_stale BEGIN
        DELETE FROM search_tokens WHERE rowid = old.number;
    END;
    CREATE TRIGGER IF NOT EXISTS search_entry_removed AFTER DELETE ON entries BEGIN
        DELETE FROM search_entries WHERE owner = old.owner AND collection = old.collection AND id = old.id;
    END;
    CREATE TRIGGER IF NOT EXISTS search_entry_written AFTER INSERT ON entries
    WHEN EXISTS (SELECT 1 FROM search_entries WHERE owner = new.owner AND collection = new.collection AND id >= new.id) BEGIN
        DELETE FROM search_entries WHERE owner = new.owner AND collection = new.collection AND id = new.id;
        INSERT INTO search_entries (owner, collection, id, is_stale) VALUES (new.owner, new.collection, new.id, 1);
    END;
";

const OPERATORS: Operators = Operators {
    and: " AND ",
    or: " OR ",
};

/// Creates the tables and the triggers.
pub(super) fn create(connection: &Connection) -> rusqlite::Result<()> {
    connection.execute_batch(SCHEMA)
}

/// Whether the query is a search that must extend the index.
pub(super) fn is_behind(connection: &Connection, query: &Query) -> rusqlite::Result<bool> {
    match query {
        Query::Search(archive, _, search) if search::uses_index(search) => {
            Ok(missing(connection, archive, search::STEP_MIN)?.len() >= search::STEP_MIN)
        }
        _ => Ok(false),
    }
}

/// Extends the index if the query is a search. The connection must hold the write lock then.
pub(super) fn extend(connection: &Connection, query: &Query) -> rusqlite::Result<()> {
    let (Query::Search(archive, page, search), true) = (query, is_behind(connection, query)?)
    else {
        return Ok(());
    };

    let entries = missing(connection, archive, search::step(page))?;
    let tokens = search::tokens(archive, search, &entries);

    let mut add_row = connection.prepare_cached(
        "INSERT OR REPLACE INTO search_entries (owner, collection, id, is_stale) VALUES (?1, ?2, ?3, 0)",
    )?;
    let rows = entries[..tokens.len()].iter();
    let numbers =
        rows.map(|(id, _)| add_row.insert(params![archive.owner, archive.collection, signed(*id)]));
    // FTS5 writes all tokens as one segment if no other statement runs between its inserts.
    let numbers = numbers.collect::<rusqlite::Result<Vec<_>>>()?;

    let mut add_tokens =
        connection.prepare_cached("INSERT INTO search_tokens (rowid, tokens) VALUES (?1, ?2)")?;
    numbers
        .into_iter()
        .zip(tokens)
        .try_for_each(|row| add_tokens.execute(row).map(drop))
}

/// The entries of a page that can match, in rising order of id.
pub(super) fn find(
    connection: &Connection,
    archive: &Key,
    page: &Page,
    search: &Search,
) -> rusqlite::Result<Entries> {
    let Some(indexed) = indexed(connection, archive)?.filter(|_| search::uses_index(search)) else {
        return read_page(connection, archive, page);
    };

    let mut unfiltered = read_page(connection, archive, &search::unindexed(page, &indexed))?;
    if page.newest && unfiltered.len() >= page.limit {
        return Ok(unfiltered);
    }

    unfiltered.extend(stale(connection, archive, page)?);

    let mut found = Vec::new();
    for expression in search::lookups(archive, page, search, &indexed, OPERATORS) {
        let rest = Page {
            limit: page.limit - found.len(),
            ..page.clone()
        };
        found.extend(look_up(connection, archive, &rest, &expression)?);
        if found.len() >= page.limit {
            break;
        }
    }

    found.append(&mut unfiltered);
    Ok(search::merge(page, found))
}

/// The lowest and the highest id in the index of an archive. `None`: the archive has no index.
fn indexed(
    connection: &Connection,
    archive: &Key,
) -> rusqlite::Result<Option<RangeInclusive<u64>>> {
    let sql = "SELECT (SELECT min(id) FROM search_entries WHERE owner = ?1 AND collection = ?2),
                      (SELECT max(id) FROM search_entries WHERE owner = ?1 AND collection = ?2)";
    connection
        .prepare_cached(sql)?
        .query_row(params![archive.owner, archive.collection], |row| {
            let id = |column| {
                row.get::<_, Option<i64>>(column)
                    .map(|id| id.map(i64::unsigned_abs))
            };
            Ok(id(0)?.zip(id(1)?).map(|(first, last)| first..=last))
        })
}

/// The oldest entries that have no tokens, in rising order of id.
fn missing(connection: &Connection, archive: &Key, limit: usize) -> rusqlite::Result<Entries> {
    let mut entries = stale(
        connection,
        archive,
        &Page {
            limit,
            ..Page::default()
        },
    )?;
    let after = indexed(connection, archive)?.map(|indexed| *indexed.end());
    entries.extend(read_page(
        connection,
        archive,
        &Page {
            after,
            limit: limit - entries.len(),
            ..Page::default()
        },
    )?);
    Ok(entries)
}

/// The entries of a page that have stale rows, in the direction of the page.
fn stale(connection: &Connection, archive: &Key, page: &Page) -> rusqlite::Result<Entries> {
    let rows = "search_entries INDEXED BY search_entries_stale WHERE is_stale";
    let (after, before, limit) = bounds(page);
    select(
        connection,
        rows,
        page,
        params![archive.owner, archive.collection, after, before, limit],
    )
}

/// The entries of a page whose tokens match an expression, in the direction of the page.
fn look_up(
    connection: &Connection,
    archive: &Key,
    page: &Page,
    expression: &str,
) -> rusqlite::Result<Entries> {
    // `CROSS JOIN` makes the planner begin with the tokens.
    let rows = "search_tokens CROSS JOIN search_entries ON number = search_tokens.rowid WHERE search_tokens MATCH ?6";
    let (after, before, limit) = bounds(page);
    select(
        connection,
        rows,
        page,
        params![
            archive.owner,
            archive.collection,
            after,
            before,
            limit,
            expression
        ],
    )
}

/// The entries of some rows of `search_entries`. The parameters begin with the key and the
/// bounds of the page.
fn select(
    connection: &Connection,
    rows: &str,
    page: &Page,
    params: impl Params,
) -> rusqlite::Result<Entries> {
    let order = if page.newest { "id DESC" } else { "id" };
    let sql = format!(
        "SELECT id, value FROM entries WHERE owner = ?1 AND collection = ?2 AND id IN (
            SELECT id FROM {rows} AND owner = ?1 AND collection = ?2 AND id > ?3 AND id < ?4 ORDER BY {order} LIMIT ?5
         ) ORDER BY {order}"
    );
    connection
        .prepare_cached(&sql)?
        .query_map(params, |row| {
            Ok((row.get::<_, i64>(0)?.unsigned_abs(), row.get(1)?))
        })?
        .collect()
}
