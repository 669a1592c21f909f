//! The SQL of each query and each write. The statements also work on YugabyteDB and CockroachDB.
//!
//! Owners and fields are `BYTEA`, because they can contain any character, and are sorted by their bytes.

use muster_store::{Key, Page, Query, Write};

use super::super::compression;
use super::session::{Session, Step, Value};

/// Declares the prepared statements, and gives each its number.
macro_rules! statements {
    ($($name:ident = $text:expr;)*) => {
        /// A prepared statement.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(super) enum Sql { $($name),* }

        impl Sql {
            /// All statements, in the order of their numbers.
            pub(super) const ALL: &[Sql] = &[$(Sql::$name),*];

            /// The text of the statement.
            pub(super) const fn text(self) -> &'static str {
                match self { $(Sql::$name => $text),* }
            }
        }
    };
}

statements! {
    Document = "SELECT value FROM documents WHERE owner = $1 AND collection = $2";
    Field = "SELECT value FROM fields WHERE owner = $1 AND collection = $2 AND field = $3";
    Fields = "SELECT field, value FROM fields WHERE owner = $1 AND collection = $2 AND field = ANY($3) ORDER BY field";
    Map = "SELECT field, value FROM fields WHERE owner = $1 AND collection = $2 ORDER BY field";
    Names = "SELECT field FROM fields
        WHERE owner = $1 AND collection = $2 AND field > $3 AND field >= $4 AND field < $5 ORDER BY field LIMIT $6";
    Oldest = "SELECT id, value FROM entries WHERE owner = $1 AND collection = $2 AND id > $3 AND id < $4
        ORDER BY id LIMIT $5";
    Newest = "SELECT id, value FROM entries WHERE owner = $1 AND collection = $2 AND id > $3 AND id < $4
        ORDER BY id DESC LIMIT $5";
    // Entries with the tag, and those without one, which older versions have written.
    OldestTagged = "(SELECT id, value FROM entries
        WHERE owner = $1 AND collection = 'archive' AND tag = $2 AND id > $3 AND id < $4 ORDER BY id LIMIT $5)
        UNION ALL (SELECT id, value FROM entries
        WHERE owner = $1 AND collection = 'archive' AND tag IS NULL AND id > $3 AND id < $4 ORDER BY id LIMIT $5)
        ORDER BY id LIMIT $5";
    NewestTagged = "(SELECT id, value FROM entries
        WHERE owner = $1 AND collection = 'archive' AND tag = $2 AND id > $3 AND id < $4 ORDER BY id DESC LIMIT $5)
        UNION ALL (SELECT id, value FROM entries
        WHERE owner = $1 AND collection = 'archive' AND tag IS NULL AND id > $3 AND id < $4 ORDER BY id DESC LIMIT $5)
        ORDER BY id DESC LIMIT $5";
    SizeOfOldest = "SELECT count(*), coalesce(sum(bytes), 0)::BIGINT, coalesce(min(id), 0), coalesce(max(id), 0) FROM (
        SELECT id, length(value) AS bytes FROM entries WHERE owner = $1 AND collection = $2 AND id > $3 AND id < $4
        ORDER BY id LIMIT $5) AS part";
    SizeOfNewest = "SELECT count(*), coalesce(sum(bytes), 0)::BIGINT, coalesce(min(id), 0), coalesce(max(id), 0) FROM (
        SELECT id, length(value) AS bytes FROM entries WHERE owner = $1 AND collection = $2 AND id > $3 AND id < $4
        ORDER BY id DESC LIMIT $5) AS part";
    Count = "SELECT (SELECT count(*) FROM fields WHERE owner = $1 AND collection = $2)
        + (SELECT count(*) FROM entries WHERE owner = $1 AND collection = $2)";
    Put = "INSERT INTO documents (owner, collection, value) VALUES ($1, $2, $3)
        ON CONFLICT (owner, collection) DO UPDATE SET value = excluded.value";
    PutIfAbsent = "INSERT INTO documents (owner, collection, value) VALUES ($1, $2, $3)
        ON CONFLICT (owner, collection) DO NOTHING";
    PutIfEqual = "UPDATE documents SET value = $3 WHERE owner = $1 AND collection = $2 AND value = $4";
    SetField = "INSERT INTO fields (owner, collection, field, value) VALUES ($1, $2, $3, $4)
        ON CONFLICT (owner, collection, field) DO UPDATE SET value = excluded.value";
    RemoveField = "DELETE FROM fields WHERE owner = $1 AND collection = $2 AND field = $3";
    Append = "INSERT INTO entries (owner, collection, id, value, tag) VALUES ($1, $2, $3, $4, $5)
        ON CONFLICT (owner, collection, id) DO UPDATE SET value = excluded.value, tag = excluded.tag";
    Trim = "DELETE FROM entries WHERE owner = $1 AND collection = $2 AND id <= $3";
    RemoveEntry = "DELETE FROM entries WHERE owner = $1 AND collection = $2 AND id = $3";
    RemoveDocument = "DELETE FROM documents WHERE owner = $1 AND collection = $2";
    RemoveFields = "DELETE FROM fields WHERE owner = $1 AND collection = $2";
    RemoveEntries = "DELETE FROM entries WHERE owner = $1 AND collection = $2";
    // True if the epoch is the highest seen. The lock keeps a newer owner out until the transaction ends.
    FencingToken = "WITH seen AS (SELECT epoch FROM slots WHERE slot = $1 FOR SHARE),
        raised AS (INSERT INTO slots (slot, epoch) SELECT $1::INT, $2::BIGINT
            WHERE NOT EXISTS (SELECT 1 FROM seen WHERE epoch >= $2)
            ON CONFLICT (slot) DO UPDATE SET epoch = excluded.epoch WHERE slots.epoch <= excluded.epoch
            RETURNING epoch)
        SELECT EXISTS (SELECT 1 FROM raised) OR EXISTS (SELECT 1 FROM seen WHERE epoch = $2)";
    // Returns a row if the batch number is new. The row lock blocks a retry until the first attempt has ended.
    Mark = "INSERT INTO marks (slot, writer, number, at) VALUES ($1, $2, $3, now())
        ON CONFLICT (slot, writer) DO UPDATE SET number = excluded.number, at = excluded.at
        WHERE marks.number < excluded.number RETURNING number";
    Unmark = "UPDATE marks SET number = least(number, $3::BIGINT - 1) WHERE slot = $1 AND writer = $2";
    ForgetMarks = "DELETE FROM marks WHERE at < now() - interval '1 hour'";
    LoadView = "SELECT value FROM register WHERE key = 'view'";
    FirstView = "INSERT INTO register (key, epoch, value) VALUES ('view', $1, $2)
        ON CONFLICT (key) DO NOTHING RETURNING epoch";
    NextView = "UPDATE register SET epoch = $2, value = $3 WHERE key = 'view' AND epoch = $1 RETURNING epoch";
    // The lock prevents a change of the view while the lease key is granted.
    Claim = "WITH view AS (SELECT epoch FROM register WHERE key = 'view' AND epoch = $1 FOR SHARE)
        INSERT INTO register (key, epoch, value, until)
        SELECT 'lease', epoch, $2::BYTEA, now() + $3::BIGINT * interval '1 millisecond' FROM view
        ON CONFLICT (key) DO UPDATE SET epoch = excluded.epoch, value = excluded.value, until = excluded.until
        WHERE register.value = excluded.value OR register.until <= now() RETURNING epoch";
}

fn key_parameters<'a>(key: &'a Key, more: &[Value<'a>]) -> Vec<Value<'a>> {
    let key = [Value::Bytes(key.owner.as_bytes()), Value::Text(key.collection)];
    key.iter().chain(more).copied().collect()
}

/// Ids and epochs stay below 2^53. A higher number can only be a range bound, so saturating is safe.
pub(super) fn signed(id: u64) -> i64 {
    i64::try_from(id).unwrap_or(i64::MAX)
}

/// The bounds of a page, and the number of its entries.
fn bounds(page: &Page) -> [Value<'static>; 3] {
    let limit = i64::try_from(page.limit).unwrap_or(i64::MAX);
    [page.after.map_or(-1, signed), page.before.map_or(i64::MAX, signed), limit].map(Value::Number)
}

/// The statement for a query.
pub(super) fn query<'a>(session: &'a Session, query: &'a Query) -> Step<'a> {
    match query {
        Query::Document(key) => session.run(Sql::Document, key_parameters(key, &[])),
        Query::Field(key, field) => {
            session.run(Sql::Field, key_parameters(key, &[Value::Bytes(field.as_bytes())]))
        }
        Query::Fields(key, names) => session.run(Sql::Fields, key_parameters(key, &[Value::Names(names)])),
        Query::Map(key) => session.run(Sql::Map, key_parameters(key, &[])),
        Query::Names(key, names) => {
            let (after, prefix) = (names.after.as_bytes(), names.prefix.as_bytes());
            let limit = i64::try_from(names.limit).unwrap_or(i64::MAX);
            let bounds =
                [Value::Bytes(after), Value::Bytes(prefix), Value::Above(prefix), Value::Number(limit)];
            session.run(Sql::Names, key_parameters(key, &bounds))
        }
        Query::Count(key) => session.run(Sql::Count, key_parameters(key, &[])),
        Query::Page(key, page) | Query::Search(key, page, _) => session
            .run(if page.newest { Sql::Newest } else { Sql::Oldest }, key_parameters(key, &bounds(page))),
        Query::Tagged(key, page, tag) => {
            let values =
                [Value::Bytes(key.owner.as_bytes()), Value::Tag(Some(*tag))].into_iter().chain(bounds(page));
            session.run(if page.newest { Sql::NewestTagged } else { Sql::OldestTagged }, values.collect())
        }
        Query::Size(key, page) => session.run(
            if page.newest { Sql::SizeOfNewest } else { Sql::SizeOfOldest },
            key_parameters(key, &bounds(page)),
        ),
    }
}

/// The statements for a write.
pub(super) fn apply<'a>(session: &'a Session, write: &'a Write, steps: &mut Vec<Step<'a>>) {
    let id = |id: &u64| Value::Number(signed(*id));
    let field = |field: &'a String| Value::Bytes(field.as_bytes());
    let (sql, values) = match write {
        Write::Put(key, value) => (Sql::Put, key_parameters(key, &[Value::Bytes(value)])),
        Write::Swap(swap) => match &swap.expected {
            None => (Sql::PutIfAbsent, key_parameters(&swap.key, &[Value::Bytes(&swap.value)])),
            Some(old) => {
                (Sql::PutIfEqual, key_parameters(&swap.key, &[Value::Bytes(&swap.value), Value::Bytes(old)]))
            }
        },
        Write::SetField(key, name, value) => {
            (Sql::SetField, key_parameters(key, &[field(name), Value::Bytes(value)]))
        }
        Write::RemoveField(key, name) => (Sql::RemoveField, key_parameters(key, &[field(name)])),
        Write::Append(key, number, value) => (
            Sql::Append,
            key_parameters(key, &[id(number), Value::Bytes(value), Value::Tag(compression::tag(key, value))]),
        ),
        Write::Trim(key, number) => (Sql::Trim, key_parameters(key, &[id(number)])),
        Write::RemoveEntry(key, number) => (Sql::RemoveEntry, key_parameters(key, &[id(number)])),
        Write::Remove(key) => {
            steps.push(session.run(Sql::RemoveDocument, key_parameters(key, &[])));
            steps.push(session.run(Sql::RemoveFields, key_parameters(key, &[])));
            (Sql::RemoveEntries, key_parameters(key, &[]))
        }
    };
    steps.push(session.run(sql, values));
}
