//! The SQL of each query. Owners and fields are `BYTEA`, because they can contain any character,
//! and are sorted by their bytes.

use std::time::SystemTime;

use futures_util::future::join;
use muster_store::{Page, Query, Reply, Size, StoreError};
use tokio_postgres::{Error, Row};

use super::super::remote::recent_writes::MarkKey;
use super::function::{Call, Source, statements};
use super::long_fields::{self, digest, is_long, prefix};
use super::partitions::DAY;
use super::session::{PostgresSession, signed};

/// The newest page of an archive is first looked for in this time, in microseconds. Each further
/// partition costs time.
const RECENT: i64 = 92 * DAY;

/// The function for queries. Each row has the index of its query, and some of a name, a number and
/// a value. A joined call continues a page that is not full.
pub(super) const SOURCE: Source = Source {
    name: "muster_read",
    returns: "TABLE (row_query INT, row_name BYTEA, row_number BIGINT, row_value BYTEA) STABLE",
    body: "DECLARE i INT := 1; returned BIGINT; BEGIN WHILE i <= cardinality(_statement) LOOP
            $statement;
            IF _joined[i] > 0 THEN
                GET DIAGNOSTICS returned = ROW_COUNT;
                IF returned < _limit[i] THEN _limit[i + 1] := _limit[i] - returned; ELSE i := i + 1; END IF;
            END IF;
            i := i + 1;
        END LOOP; END",
    prefix: "RETURN QUERY SELECT _request[i], ",
    statements: STATEMENTS,
};

/// The entries of a page of `$log`, in this order.
macro_rules! page {
    ($order:literal) => {
        concat!(
            "$log AND id > _id[i] AND id < _before[i] ORDER BY id ",
            $order,
            " LIMIT _limit[i]"
        )
    };
}

/// The entries with a tag in the periods between the bounds of a page.
macro_rules! conversation {
    () => {
        "$archive AND tag = _tag[i] AND (id >> 28)::INT BETWEEN _id[i] >> 28 AND _before[i] >> 28"
    };
}

/// A page of the entries with a tag. The index of tags orders only periods. So the block finds the
/// last period of the page, and sorts the entries up to its end. `ORDER BY period` keeps the
/// planner from the primary key, which would read all entries.
///
/// The first period can have entries outside the page, so the sample has 16 more. If one period
/// fills the sample, each page would sort that whole burst. The block then tries the primary key.
macro_rules! tagged {
    ($order:literal, $last:literal, $up_to:literal, $from_burst:literal) => {
        concat!(
            "DECLARE wanted BIGINT := least(_limit[i], 1 << 30);
                is_burst BOOLEAN; is_sample_short BOOLEAN; last_period BIGINT; BEGIN
            SELECT count(*) = wanted + 16 AND min(period) = max(period),
                count(*) FILTER (WHERE id <= _id[i] OR id >= _before[i]) > 16, ",
            $last,
            " INTO is_burst, is_sample_short, last_period FROM (SELECT id, (id >> 28)::INT AS period FROM ",
            conversation!(),
            " ORDER BY period ",
            $order,
            " LIMIT wanted + 16) AS sample;
            IF is_burst THEN
                RETURN QUERY SELECT _request[i], NULL::BYTEA, id, value FROM (SELECT id, value, count(*) OVER () AS total
                FROM (SELECT id, value FROM (SELECT id, tag, value FROM $archive AND id > _id[i] AND id < _before[i] AND ",
            $from_burst,
            " ORDER BY id ",
            $order,
            " LIMIT 64 * wanted) AS near WHERE tag = _tag[i] LIMIT wanted) AS page) AS counted WHERE total = wanted;
                is_burst := FOUND;
            END IF;
            IF NOT is_burst THEN
                IF is_sample_short THEN SELECT ",
            $last,
            " INTO last_period FROM (SELECT (id >> 28)::INT AS period FROM ",
            conversation!(),
            " AND id > _id[i] AND id < _before[i] ORDER BY period ",
            $order,
            " LIMIT wanted) AS periods; END IF;
                RETURN QUERY SELECT _request[i], NULL::BYTEA, id, value FROM (SELECT id, value, (id >> 28)::INT AS period FROM ",
            conversation!(),
            " AND id > _id[i] AND id < _before[i] AND (id >> 28)::INT ",
            $up_to,
            " last_period ORDER BY period) AS page ORDER BY id ",
            $order,
            " LIMIT wanted;
            END IF; END"
        )
    };
}

/// Four rows with the fields of [`Size`].
macro_rules! size {
    ($order:literal) => {
        concat!(
            "NULL::BYTEA, unnest(ARRAY[count(*), sum(bytes), min(id), max(id)]), NULL::BYTEA
            FROM (SELECT id, length(value) AS bytes FROM ",
            page!($order),
            ") AS page"
        )
    };
}

/// The ordinary rows of a range of names, and the names in all digest rows of the map. The value of
/// the call is the prefix. No UTF-8 text contains the byte 255.
macro_rules! names {
    ($after:literal, $order:literal) => {
        concat!(
            "field, NULL::BIGINT, head FROM ((SELECT field, ''::BYTEA AS head FROM fields WHERE $key AND ",
            $after,
            " AND field >= _value[i] AND field < _value[i] || decode('ff', 'hex') AND field < ",
            prefix!(),
            " ORDER BY field ",
            $order,
            " LIMIT _limit[i]) UNION ALL SELECT field, substring(value FOR position(decode('ff', 'hex') IN value))
            FROM fields WHERE $key AND field >= ",
            prefix!(),
            ") AS listed"
        )
    };
}

/// One statement for `_limit[i]` calls with different keys. `OFFSET 0` keeps one lookup for each.
macro_rules! for_each_key {
    ($rows:literal) => {
        concat!(
            "DECLARE last_call INT := i + _limit[i] - 1; BEGIN
            RETURN QUERY SELECT _request[k], of_key.* FROM generate_series(i, last_call) AS k, LATERAL (SELECT ",
            $rows,
            " slot = _slot[k] AND owner = _owner[k] AND collection = _collection[k] OFFSET 0) AS of_key;
            i := last_call; END"
        )
    };
}

statements! {
    Documents = for_each_key!("NULL::BYTEA AS field, NULL::BIGINT, value FROM documents WHERE");
    Fields = for_each_key!("field, NULL::BIGINT, value FROM fields WHERE field = _field[k] AND");
    Maps = for_each_key!("field, NULL::BIGINT, value FROM fields WHERE");
    Document = "NULL::BYTEA, NULL::BIGINT, value FROM documents WHERE $key";
    Field = "field, NULL::BIGINT, value FROM fields WHERE $key AND field = _field[i]";
    LongField = concat!("field, NULL::BIGINT, value FROM fields WHERE $key AND field IN (_field[i], ", digest!(), ")");
    Map = "field, NULL::BIGINT, value FROM fields WHERE $key ORDER BY field";
    Newest = concat!("NULL::BYTEA, id, value FROM ", page!("DESC"));
    Oldest = concat!("NULL::BYTEA, id, value FROM ", page!("ASC"));
    Count = "NULL::BYTEA, (SELECT count(*) FROM fields WHERE $key) + (SELECT count(*) FROM $log), NULL::BYTEA";
    Names = names!("field > _field[i]", "ASC");
    NamesBackwards = names!("field < coalesce(nullif(_field[i], ''::BYTEA), decode('ff', 'hex'))", "DESC");
    NewestTagged = tagged!("DESC", "min(period)", ">=", "id < (last_period + 1) << 28");
    OldestTagged = tagged!("ASC", "max(period)", "<=", "id >= last_period << 28");
    SizeOfNewest = size!("DESC");
    SizeOfOldest = size!("ASC");
    Mark = "NULL::BYTEA, number, NULL::BYTEA FROM marks WHERE slot = _slot[i] AND writer = _id[i]";
}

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
