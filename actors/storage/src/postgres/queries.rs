//! Turns queries into calls of [their statements](super::query_sql), and rows into replies.

use std::time::SystemTime;

use futures_util::future::join;
use muster_store::{Page, Query, Reply, Size, StoreError};
use tokio_postgres::{Error, Row};

use super::super::remote::recent_writes::MarkKey;
use super::function::Call;
use super::long_fields::{self, is_long};
use super::partitions::DAY;
use super::query_sql::Sql;
use super::session::PostgresSession;
use super::sql::signed;

/// The newest page of an archive is first looked for in this time, in microseconds. Each further
/// partition costs time.
const RECENT: i64 = 92 * DAY;

/// Runs the queries in one statement. Returns the rows of each.
pub(super) async fn read(
    session: &PostgresSession,
    queries: &[&Query],
) -> Result<Vec<Vec<Row>>, Error> {
    let mut calls = Vec::with_capacity(queries.len());
    for (request, query) in queries.iter().enumerate() {
        add_calls(request, query, &mut calls);
        if matches!(query, Query::Page(_, page) | Query::Tagged(_, page, _) if page.newest) {
            read_recent_first(&mut calls);
        }
    }

    // With Citus, the keys of a statement would lie in different shards.
    if session.placement.is_none() {
        join_lookups(&mut calls);
    }

    let mut found: Vec<_> = queries.iter().map(|_| Vec::new()).collect();
    for row in execute(session, &calls).await? {
        found[row.get::<_, i32>(0).unsigned_abs() as usize].push(row);
    }
    Ok(found)
}

/// Lets many lookups of one kind share a statement, whose start costs more than a lookup. All
/// calls see one snapshot, so their order does not matter.
fn join_lookups(calls: &mut Vec<Call<'_>>) {
    const LOOKUPS_MIN: usize = 4;

    for (one, many) in [
        (Sql::Document, Sql::Documents),
        (Sql::Field, Sql::Fields),
        (Sql::Map, Sql::Maps),
    ] {
        let is_lookup = |call: &Call<'_>| call.statement == one as usize;
        if calls.iter().filter(|call| is_lookup(call)).count() >= LOOKUPS_MIN {
            let mut lookups: Vec<_> = calls.extract_if(.., |call| is_lookup(call)).collect();
            lookups[0].statement = many as usize;
            lookups[0].limit = signed(lookups.len());
            calls.append(&mut lookups);
        }
    }
}

/// The numbers of these marks. A missing mark has 0.
pub(super) async fn marks(session: &PostgresSession, keys: &[MarkKey]) -> Result<Vec<u64>, Error> {
    let mut calls = Vec::new();
    let mut numbers = vec![0; keys.len()];
    for (request, &(slot, writer)) in keys.iter().enumerate() {
        calls.push(Call {
            statement: Sql::Mark as usize,
            request,
            slot,
            id: writer.cast_signed(),
            ..Call::default()
        });
    }

    for row in execute(session, &calls).await? {
        numbers[row.get::<_, i32>(0).unsigned_abs() as usize] = row.get::<_, i64>(2).unsigned_abs();
    }
    Ok(numbers)
}

/// With Citus, the rows count only if the coordinator still has the workers that
/// have returned them.
async fn execute(session: &PostgresSession, calls: &[Call<'_>]) -> Result<Vec<Row>, Error> {
    if calls.is_empty() {
        return Ok(Vec::new());
    }

    let rows = session
        .read
        .execute(&session.client, &session.workers, calls);
    let (rows, confirmed) = join(rows, session.confirm_workers()).await;
    confirmed.and(rows)
}

/// Appends the calls that answer a query: one, or one for each name of a [`Query::Fields`].
fn add_calls<'a>(request: usize, query: &'a Query, calls: &mut Vec<Call<'a>>) {
    let call = |sql: Sql| Call {
        request,
        ..Call::of(sql as usize, query.key())
    };
    let of_field = |field: &'a String| Call {
        field,
        ..call(if is_long(query.key(), field) {
            Sql::LongField
        } else {
            Sql::Field
        })
    };
    let paged = |page: &Page, newest, oldest| Call {
        id: page.after.map_or(-1, signed),
        before: page.before.map_or(i64::MAX, signed),
        limit: signed(page.limit),
        ..call(if page.newest { newest } else { oldest })
    };

    let only = match query {
        Query::Document(_) => call(Sql::Document),
        Query::Field(_, name) => of_field(name),
        Query::Fields(_, names) => return calls.extend(names.iter().map(of_field)),
        Query::Map(_) => call(Sql::Map),
        Query::Names(_, names) | Query::NamesBackwards(_, names) => Call {
            field: &names.after,
            value: names.prefix.as_bytes(),
            limit: signed(names.limit),
            ..call(if matches!(query, Query::Names(..)) {
                Sql::Names
            } else {
                Sql::NamesBackwards
            })
        },
        Query::Count(_) => call(Sql::Count),
        Query::Page(_, page) | Query::Search(_, page, _) => paged(page, Sql::Newest, Sql::Oldest),
        Query::Tagged(_, page, tag) => Call {
            tag: Some(*tag),
            ..paged(page, Sql::NewestTagged, Sql::OldestTagged)
        },
        Query::Size(_, page) => paged(page, Sql::SizeOfNewest, Sql::SizeOfOldest),
    };
    calls.push(only);
}

/// Divides the last call, which reads a page from its end, into one for [`RECENT`] entries and
/// one for older ones.
fn read_recent_first(calls: &mut Vec<Call<'_>>) {
    let Some(call) = calls.last_mut().filter(|call| call.is_archive()) else {
        return;
    };

    let now = SystemTime::UNIX_EPOCH
        .elapsed()
        .map_or(0, |time| signed(time.as_micros()));
    let last_older = call.before.min(now) - RECENT;
    if last_older > call.id {
        let older = Call {
            before: last_older + 1,
            ..*call
        };
        call.id = last_older;
        call.joined = 1;
        calls.push(older);
    }
}

/// The name and the value in the row of a field.
fn field(row: &Row) -> (&[u8], &[u8]) {
    long_fields::decode(row.get(1), row.get(3))
}

/// The fields in the order of their names, which digest rows do not have.
fn fields(rows: &[Row]) -> Result<Vec<(String, Vec<u8>)>, StoreError> {
    let mut fields = Vec::with_capacity(rows.len());
    for (name, value) in rows.iter().map(field) {
        let name = str::from_utf8(name)
            .map_err(|_| StoreError::Failed("the name of a field is not UTF-8".to_owned()))?;
        fields.push((name.to_owned(), value.to_vec()));
    }

    fields.sort_unstable();
    Ok(fields)
}

/// The reply to a query, from its rows.
pub(super) fn reply(query: &Query, rows: &[Row]) -> Result<Reply, StoreError> {
    let number = |row: &Row| row.get::<_, Option<i64>>(2).map_or(0, i64::unsigned_abs);
    let entry = |row: &Row| (number(row), row.get(3));

    Ok(match query {
        Query::Document(_) => Reply::Document(rows.first().map(|row| row.get(3))),
        Query::Field(..) => Reply::Document(rows.first().map(|row| field(row).1.to_vec())),
        Query::Map(_) | Query::Fields(..) => Reply::Map(fields(rows)?),
        Query::Names(_, range) => {
            let mut names = fields(rows)?;
            names.retain(|(name, _)| range.contains(name));
            names.truncate(range.limit);
            Reply::Map(names)
        }
        Query::NamesBackwards(_, range) => {
            let is_wanted = |name: &String| {
                name.starts_with(&range.prefix) && (range.after.is_empty() || *name < range.after)
            };
            let names = fields(rows)?.into_iter().rev();
            let names = names.filter(|(name, _)| is_wanted(name));
            Reply::Map(names.take(range.limit).collect())
        }
        Query::Page(_, page) | Query::Tagged(_, page, _) | Query::Search(_, page, _)
            if page.newest =>
        {
            Reply::Page(rows.iter().rev().map(entry).collect())
        }
        Query::Page(..) | Query::Tagged(..) | Query::Search(..) => {
            Reply::Page(rows.iter().map(entry).collect())
        }
        Query::Count(_) => Reply::Count(rows.first().map_or(0, number)),
        Query::Size(..) => {
            let [entries, bytes, first, last] =
                [0, 1, 2, 3].map(|at| rows.get(at).map_or(0, number));
            Reply::Size(Size {
                entries,
                bytes,
                first,
                last,
            })
        }
    })
}
