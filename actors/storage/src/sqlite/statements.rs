//! The SQL of each query and each write.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::time::Duration;

use muster_cluster::{Epoch, Incarnation, Slot, clock};
use muster_store::{FieldRange, Key, Page, Query, Reply, Size, Write};
use rusqlite::{Connection, OptionalExtension, ToSql, params};

use super::super::remote::LEASE_KEY_TIME_MAX;
use super::super::{BatchId, FencingToken, compression};

/// Answers a query.
pub(super) fn query(connection: &Connection, query: &Query) -> rusqlite::Result<Reply> {
    match query {
        Query::Document(key) => connection
            .prepare_cached("SELECT value FROM documents WHERE owner = ?1 AND collection = ?2")?
            .query_row(params![key.owner, key.collection], |row| row.get(0))
            .optional()
            .map(Reply::Document),
        Query::Field(key, field) => connection
            .prepare_cached("SELECT value FROM fields WHERE owner = ?1 AND collection = ?2 AND field = ?3")?
            .query_row(params![key.owner, key.collection, field], |row| row.get(0))
            .optional()
            .map(Reply::Document),
        Query::Fields(key, names) => fields(connection, key, names).map(Reply::Map),
        Query::Map(key) => connection
            .prepare_cached(
                "SELECT field, value FROM fields WHERE owner = ?1 AND collection = ?2 ORDER BY field",
            )?
            .query_map(params![key.owner, key.collection], |row| Ok((row.get(0)?, row.get(1)?)))?
            .collect::<rusqlite::Result<_>>()
            .map(Reply::Map),
        Query::Names(key, names) => self::names(connection, key, names, false).map(Reply::Map),
        Query::NamesBackwards(key, names) => self::names(connection, key, names, true).map(Reply::Map),
        Query::Page(key, page) => read_page(connection, key, page).map(Reply::Page),
        Query::Tagged(key, page, tag) => {
            let sql = if page.newest { NEWEST_TAGGED } else { OLDEST_TAGGED };
            entries(connection, sql, key, page, &tag.cast_signed()).map(Reply::Page)
        }
        Query::Search(key, page, search) => {
            super::search::find(connection, key, page, search).map(Reply::Page)
        }
        Query::Size(key, page) => size(connection, key, page).map(Reply::Size),
        Query::Count(key) => connection
            .prepare_cached(
                "SELECT (SELECT count(*) FROM fields WHERE owner = ?1 AND collection = ?2)
                      + (SELECT count(*) FROM entries WHERE owner = ?1 AND collection = ?2)",
            )?
            .query_row(params![key.owner, key.collection], |row| row.get::<_, i64>(0))
            .map(|count| Reply::Count(count.unsigned_abs())),
    }
}

/// The fields of a map that have these names. Missing ones are left out.
fn fields(
    connection: &Connection,
    key: &Key,
    names: &BTreeSet<String>,
) -> rusqlite::Result<Vec<(String, Vec<u8>)>> {
    let mut field = connection.prepare_cached(
        "SELECT value FROM fields WHERE owner = ?1 AND collection = ?2 AND field = ?3",
    )?;

    let mut found = Vec::with_capacity(names.len());
    for name in names {
        let value = field
            .query_row(params![key.owner, key.collection, name], |row| row.get(0))
            .optional()?;
        found.extend(value.map(|value| (name.clone(), value)));
    }
    Ok(found)
}

/// SQLite seeks to only one bound on each side. With two lower bounds it would read all
/// names between them.
const NAMES: &str = "SELECT field FROM fields
    WHERE owner = ?1 AND collection = ?2 AND field >= ?3 AND field < ?4 AND field <> ?5 ORDER BY field LIMIT ?6";
const NAMES_BACKWARDS: &str = "SELECT field FROM fields
    WHERE owner = ?1 AND collection = ?2 AND field >= ?3 AND field < ?4 AND field <> ?5 ORDER BY field DESC LIMIT ?6";

/// A page of the names of a map, with empty values.
fn names(
    connection: &Connection,
    key: &Key,
    names: &FieldRange,
    is_backwards: bool,
) -> rusqlite::Result<Vec<(String, Vec<u8>)>> {
    let (start, end) = names.bounds(is_backwards);
    let start = if let Bound::Excluded(after) = start {
        after
    } else {
        &names.prefix
    };
    let limit = i64::try_from(names.limit).unwrap_or(i64::MAX);

    connection
        .prepare_cached(if is_backwards { NAMES_BACKWARDS } else { NAMES })?
        .query_map(
            params![key.owner, key.collection, start, end, names.after, limit],
            |row| Ok((row.get(0)?, vec![])),
        )?
        .collect()
}

/// Declares the statements for the entries of a page and for their size.
macro_rules! page {
    ($entries:ident, $tagged:ident, $size:ident, $order:literal) => {
        const $entries: &str = concat!(
            "SELECT id, value FROM entries WHERE owner = ?1 AND collection = ?2 AND id > ?3 AND id < ?4 ORDER BY ",
            $order,
            " LIMIT ?5"
        );
        const $tagged: &str = concat!(
            "SELECT id, value FROM entries INDEXED BY entries_by_tag
             WHERE owner = ?1 AND collection = 'archive' AND tag = ?2 AND id > ?3 AND id < ?4 ORDER BY ",
            $order,
            " LIMIT ?5"
        );
        const $size: &str = concat!(
            "SELECT count(*), ifnull(sum(bytes), 0), ifnull(min(id), 0), ifnull(max(id), 0) FROM (
             SELECT id, length(value) AS bytes FROM entries WHERE owner = ?1 AND collection = ?2 AND id > ?3 AND id < ?4
             ORDER BY ",
            $order,
            " LIMIT ?5)"
        );
    };
}
page!(OLDEST, OLDEST_TAGGED, SIZE_OF_OLDEST, "id");
page!(NEWEST, NEWEST_TAGGED, SIZE_OF_NEWEST, "id DESC");

/// The bounds of a page, and the number of its entries.
pub(super) fn bounds(page: &Page) -> (i64, i64, i64) {
    let limit = i64::try_from(page.limit).unwrap_or(i64::MAX);
    (
        page.after.map_or(-1, signed),
        page.before.map_or(i64::MAX, signed),
        limit,
    )
}

fn size(connection: &Connection, key: &Key, page: &Page) -> rusqlite::Result<Size> {
    let sql = if page.newest {
        SIZE_OF_NEWEST
    } else {
        SIZE_OF_OLDEST
    };
    let (after, before, limit) = bounds(page);
    connection.prepare_cached(sql)?.query_row(
        params![key.owner, key.collection, after, before, limit],
        |row| {
            let number = |column| row.get::<_, i64>(column).map(i64::unsigned_abs);
            Ok(Size {
                entries: number(0)?,
                bytes: number(1)?,
                first: number(2)?,
                last: number(3)?,
            })
        },
    )
}

/// The entries of a page, in rising order of id.
pub(super) fn read_page(
    connection: &Connection,
    key: &Key,
    page: &Page,
) -> rusqlite::Result<Vec<(u64, Vec<u8>)>> {
    entries(
        connection,
        if page.newest { NEWEST } else { OLDEST },
        key,
        page,
        &key.collection,
    )
}

/// Runs a statement for a page, and returns its entries in rising order of id. `which` is the
/// statement's second parameter: the collection or the tag.
fn entries(
    connection: &Connection,
    sql: &str,
    key: &Key,
    page: &Page,
    which: &dyn ToSql,
) -> rusqlite::Result<Vec<(u64, Vec<u8>)>> {
    let (after, before, limit) = bounds(page);
    let mut entries = connection
        .prepare_cached(sql)?
        .query_map(params![key.owner, which, after, before, limit], |row| {
            Ok((row.get::<_, i64>(0)?.unsigned_abs(), row.get(1)?))
        })?
        .collect::<rusqlite::Result<Vec<_>>>()?;

    if page.newest {
        entries.reverse();
    }
    Ok(entries)
}

/// Ids and epochs stay below 2^53. A higher number can only be a range bound, so
/// saturating is safe.
pub(super) fn signed(id: u64) -> i64 {
    i64::try_from(id).unwrap_or(i64::MAX)
}

/// Whether the fencing token is valid. Stores its epoch if that is the highest seen.
pub(super) fn check_fence(connection: &Connection, fence: FencingToken) -> rusqlite::Result<bool> {
    let epoch = signed(fence.epoch.0);
    let seen: Option<i64> = connection
        .prepare_cached("SELECT epoch FROM slots WHERE slot = ?1")?
        .query_row([fence.slot.0], |row| row.get(0))
        .optional()?;

    if seen.is_none_or(|seen| seen < epoch) {
        connection
            .prepare_cached("INSERT OR REPLACE INTO slots (slot, epoch) VALUES (?1, ?2)")?
            .execute(params![fence.slot.0, epoch])?;
    }
    Ok(seen.is_none_or(|seen| seen <= epoch))
}

/// Whether all conditions of the batch hold.
pub(super) fn check_conditions(
    connection: &Connection,
    batch: &crate::Batch,
) -> rusqlite::Result<bool> {
    for (key, value) in batch.conditions() {
        let holds = connection
            .prepare_cached(
                "SELECT 1 FROM documents WHERE owner = ?1 AND collection = ?2 AND value = ?3",
            )?
            .exists(params![key.owner, key.collection, value])?;
        if !holds {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Records the batch id in every slot of the batch. Returns whether the id is new.
pub(super) fn record_batch_id(
    connection: &Connection,
    batch_id: BatchId,
    slots: &[Slot],
) -> rusqlite::Result<bool> {
    let mut fresh = true;
    let mut note = connection.prepare_cached(
        "INSERT INTO marks (slot, writer, number, at) VALUES (?1, ?2, ?3, unixepoch())
         ON CONFLICT DO UPDATE SET number = excluded.number, at = excluded.at WHERE number < excluded.number",
    )?;

    for (at, slot) in slots.iter().enumerate() {
        let noted = note.execute(params![slot.0, writer(batch_id), signed(batch_id.number)])? > 0;
        if at == 0 {
            fresh = noted;
        }
    }
    Ok(fresh)
}

/// Whether the first slot has recorded this batch id, or a later one of the same writer.
pub(super) fn has_batch_id(
    connection: &Connection,
    batch_id: BatchId,
    slots: &[Slot],
) -> rusqlite::Result<bool> {
    connection
        .prepare_cached("SELECT 1 FROM marks WHERE slot = ?1 AND writer = ?2 AND number >= ?3")?
        .exists(params![
            slots.first().map(|slot| slot.0),
            writer(batch_id),
            signed(batch_id.number)
        ])
}

/// The writer id with the same bits, because SQLite has no unsigned integers.
fn writer(batch_id: BatchId) -> i64 {
    batch_id.writer.cast_signed()
}

/// Executes a write.
pub(super) fn apply(connection: &Connection, write: &Write) -> rusqlite::Result<()> {
    match write {
        Write::Put(key, value) => run(
            connection,
            "INSERT OR REPLACE INTO documents (owner, collection, value) VALUES (?1, ?2, ?3)",
            params![key.owner, key.collection, value],
        ),
        Write::Require(..) => Ok(()),
        Write::Swap(swap) => match &swap.expected {
            None => run(
                connection,
                "INSERT OR IGNORE INTO documents (owner, collection, value) VALUES (?1, ?2, ?3)",
                params![swap.key.owner, swap.key.collection, swap.value],
            ),
            Some(expected) => run(
                connection,
                "UPDATE documents SET value = ?3 WHERE owner = ?1 AND collection = ?2 AND value = ?4",
                params![swap.key.owner, swap.key.collection, swap.value, expected],
            ),
        },
        Write::SetField(key, field, value) => run(
            connection,
            "INSERT OR REPLACE INTO fields (owner, collection, field, value) VALUES (?1, ?2, ?3, ?4)",
            params![key.owner, key.collection, field, value],
        ),
        Write::RemoveField(key, field) => run(
            connection,
            "DELETE FROM fields WHERE owner = ?1 AND collection = ?2 AND field = ?3",
            params![key.owner, key.collection, field],
        ),
        Write::Append(key, id, value) => run(
            connection,
            "INSERT OR REPLACE INTO entries (owner, collection, id, value, tag) VALUES (?1, ?2, ?3, ?4, ?5)",
            params![
                key.owner,
                key.collection,
                signed(*id),
                value,
                compression::tag(key, value).map(u32::cast_signed)
            ],
        ),
        Write::Trim(key, id) => run(
            connection,
            "DELETE FROM entries WHERE owner = ?1 AND collection = ?2 AND id <= ?3",
            params![key.owner, key.collection, signed(*id)],
        ),
        Write::RemoveEntry(key, id) => run(
            connection,
            "DELETE FROM entries WHERE owner = ?1 AND collection = ?2 AND id = ?3",
            params![key.owner, key.collection, signed(*id)],
        ),
        Write::Remove(key) => {
            for sql in [
                "DELETE FROM documents WHERE owner = ?1 AND collection = ?2",
                "DELETE FROM fields WHERE owner = ?1 AND collection = ?2",
                "DELETE FROM entries WHERE owner = ?1 AND collection = ?2",
            ] {
                run(connection, sql, params![key.owner, key.collection])?;
            }
            Ok(())
        }
    }
}

/// Executes a statement without a result.
pub(super) fn run(
    connection: &Connection,
    sql: &str,
    params: &[&dyn ToSql],
) -> rusqlite::Result<()> {
    connection.prepare_cached(sql)?.execute(params).map(drop)
}

/// The registered view.
pub(super) fn load(connection: &Connection) -> rusqlite::Result<Option<Vec<u8>>> {
    connection
        .prepare_cached("SELECT view FROM register WHERE key = 'view'")?
        .query_row([], |row| row.get(0))
        .optional()
}

/// Registers a view if the present one has the expected epoch. 0: there must be none.
pub(super) fn swap(
    connection: &Connection,
    expected: Epoch,
    epoch: Epoch,
    view: &[u8],
) -> rusqlite::Result<bool> {
    let found: Option<i64> = connection
        .prepare_cached("SELECT epoch FROM register WHERE key = 'view'")?
        .query_row([], |row| row.get(0))
        .optional()?;
    if found.unwrap_or(0) != signed(expected.0) {
        return Ok(false);
    }

    let sql = "INSERT OR REPLACE INTO register (key, epoch, view) VALUES ('view', ?1, ?2)";
    run(connection, sql, params![signed(epoch.0), view])?;
    Ok(true)
}

/// Takes the lease key if no other node holds it and the registered view has that epoch. All
/// processes that share the file run on one machine, so its clock measures the time. After a
/// restart of the machine no node holds the key.
pub(super) fn claim(
    connection: &Connection,
    holder: Incarnation,
    epoch: Epoch,
    time: Duration,
) -> rusqlite::Result<bool> {
    let found = |key: &str| {
        connection
            .prepare_cached("SELECT epoch, view FROM register WHERE key = ?1")?
            .query_row([key], |row| {
                Ok((row.get::<_, i64>(0)?, row.get::<_, Vec<u8>>(1)?))
            })
            .optional()
    };

    let now = clock::now();
    let holder = holder.0.to_be_bytes();
    // The row of the lease key has its end in the column `epoch`, and its holder in `view`. An end
    // that is too far ahead is from before a restart of the machine.
    let time_of = |until: i64| Duration::from_millis(until.unsigned_abs());
    let is_taken = |(until, by): &(i64, Vec<u8>)| {
        by[..] != holder && now < time_of(*until) && time_of(*until) - now <= LEASE_KEY_TIME_MAX
    };

    if found("view")?.map_or(0, |(epoch, _)| epoch) != signed(epoch.0)
        || found("lease")?.is_some_and(|it| is_taken(&it))
    {
        return Ok(false);
    }

    let until = i64::try_from((now + time.min(LEASE_KEY_TIME_MAX)).as_millis()).unwrap_or(i64::MAX);
    let sql = "INSERT OR REPLACE INTO register (key, epoch, view) VALUES ('lease', ?1, ?2)";
    run(connection, sql, params![until, &holder[..]])?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use rusqlite::StatementStatus;

    use super::*;

    #[test]
    fn a_statement_is_compiled_once_for_all_limits_and_collections() {
        let directory = tempfile::tempdir().unwrap();
        let config = crate::Config {
            path: directory.path().join("muster.db"),
            ..Default::default()
        };
        let connection = super::super::schema::open(&config).unwrap();

        for (collection, limit) in [("archive", 5), ("history", 7), ("offline", 9)] {
            let page = Page {
                limit,
                ..Page::default()
            };
            read_page(&connection, &Key::new(collection, "x"), &page).unwrap();
        }

        let statement = connection.prepare_cached(OLDEST).unwrap();
        assert_eq!(statement.get_status(StatementStatus::Run), 3);
        assert_eq!(statement.get_status(StatementStatus::RePrepare), 0);
    }

    #[test]
    fn a_page_of_names_takes_the_same_steps_in_a_larger_map() {
        let steps = |size: usize| {
            let directory = tempfile::tempdir().unwrap();
            let config = crate::Config {
                path: directory.path().join("muster.db"),
                ..Default::default()
            };
            let connection = super::super::schema::open(&config).unwrap();
            let key = Key::new("test-map", "x");
            connection.execute_batch("BEGIN").unwrap();
            for name in (0..size)
                .flat_map(|number| ["a", "m", "z"].map(|start| format!("{start}{number:04}")))
            {
                apply(&connection, &Write::SetField(key.clone(), name, vec![])).unwrap();
            }
            for (prefix, after) in [("m", ""), ("", "m0010"), ("m", "m0010")] {
                let range = FieldRange {
                    prefix: prefix.into(),
                    after: after.into(),
                    limit: 5,
                };
                for is_backwards in [false, true] {
                    assert_eq!(
                        names(&connection, &key, &range, is_backwards)
                            .unwrap()
                            .len(),
                        5
                    );
                }
            }
            [NAMES, NAMES_BACKWARDS].map(|sql| {
                connection
                    .prepare_cached(sql)
                    .unwrap()
                    .get_status(StatementStatus::VmStep)
            })
        };
        assert!(steps(20).iter().all(|steps| *steps > 0));
        assert_eq!(steps(20), steps(2_000));
    }
}
