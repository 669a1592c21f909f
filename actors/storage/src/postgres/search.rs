//! The full-text index of archives in a `tsvector` column. `crate::search` explains the design.
//!
//! The index takes only entries that are two minutes old. So the insert of a new message cannot
//! concern it, and runs no trigger function.

use std::ops::RangeInclusive;

use muster_store::{Key, Page, Search};
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Error, Row};

use super::super::search::{self, Entries, Operators};
use super::super::slots;
use super::session::PostgresSession;
use super::sql::signed;

/// A stale row has `NULL` as its tokens. Each lookup reads the pending list of the GIN index, so
/// that list is short.
///
/// `search_matches` leaves the planner only the GIN index. It has no statistics of single tokens,
/// and would often read all rows.
const SCHEMA: &str = "
    CREATE TABLE IF NOT EXISTS search_entries (slot INT NOT NULL, owner BYTEA NOT NULL, collection TEXT NOT NULL,
        id BIGINT NOT NULL, tokens TSVECTOR, PRIMARY KEY (owner, collection, id, slot));
    TRUNCATE search_entries;
    CREATE INDEX IF NOT EXISTS search_entries_stale ON search_entries (owner, collection, id) WHERE tokens IS NULL;
    CREATE INDEX IF NOT EXISTS search_entries_by_token ON search_entries USING gin (tokens)
        WITH (gin_pending_list_limit = 128);
    CREATE OR REPLACE FUNCTION search_entry_written() RETURNS trigger LANGUAGE plpgsql AS $$ DECLARE log RECORD; BEGIN
        SELECT owner, collection INTO log FROM archive_keys WHERE slot = NEW.slot AND number = NEW.archive AND number >= 0;
        INSERT INTO search_entries (slot, owner, collection, id)
        SELECT slot, owner, collection, NEW.id FROM search_entries
        WHERE owner = log.owner AND collection = log.collection AND id >= NEW.id ORDER BY id LIMIT 1
        ON CONFLICT (owner, collection, id, slot) DO UPDATE SET tokens = NULL;
        RETURN NULL;
    END $$;
    CREATE OR REPLACE FUNCTION search_entries_removed() RETURNS trigger LANGUAGE plpgsql AS $$
    DECLARE log RECORD; log_slot INT; BEGIN
        FOR log IN SELECT owner, collection, archive, first, last
            FROM (SELECT slot, archive, min(id) AS first, max(id) AS last FROM removed GROUP BY slot, archive) AS ranges,
            LATERAL (SELECT owner, collection FROM archive_keys
                WHERE slot = ranges.slot AND number = archive AND number >= 0 LIMIT 1) AS keys LOOP
            WITH gone AS (DELETE FROM search_entries WHERE owner = log.owner AND collection = log.collection
                AND id BETWEEN log.first AND log.last RETURNING slot) SELECT max(slot) INTO log_slot FROM gone;
            CONTINUE WHEN log_slot IS NULL;
            -- The statement can have left entries between the removed ones.
            INSERT INTO search_entries (slot, owner, collection, id)
            SELECT log_slot, log.owner, log.collection, id FROM archives
            WHERE slot = log_slot AND archive = log.archive AND id BETWEEN log.first AND log.last;
        END LOOP;
        RETURN NULL;
    END $$;
    CREATE OR REPLACE FUNCTION search_matches(TSQUERY) RETURNS TABLE (owner BYTEA, collection TEXT, id BIGINT)
        LANGUAGE sql STABLE SET enable_seqscan = off SET jit = off SET max_parallel_workers_per_gather = 0
        AS 'SELECT owner, collection, id FROM search_entries WHERE tokens @@ $1';
    -- All writes wait behind a request for the lock of the table. PostgreSQL needs a second to cancel an autovacuum.
    SET LOCAL lock_timeout = 1500;
    DROP TRIGGER IF EXISTS search_entry_written ON archives;
    CREATE TRIGGER search_entry_written AFTER INSERT OR UPDATE OF value ON archives FOR EACH ROW
        WHEN (NEW.id < (date_part('epoch', clock_timestamp()) - 60) * 1000000) EXECUTE FUNCTION search_entry_written();
    CREATE TRIGGER search_entries_removed AFTER DELETE ON archives REFERENCING OLD TABLE AS removed
        FOR EACH STATEMENT EXECUTE FUNCTION search_entries_removed();";

/// The entries of the archive.
const ENTRIES: &str = "archives WHERE slot = $1
    AND archive = (SELECT number FROM archive_keys WHERE slot = $1 AND owner = $2 AND collection = $3)";
/// The rows of the archive in the index.
const ROWS: &str = "search_entries WHERE slot = $1 AND owner = $2 AND collection = $3";
/// The bounds of a page.
const BOUNDS: &str = "id > $4 AND id < $5";

const OPERATORS: Operators = Operators { and: "&", or: "|" };

type Parameter<'a> = (&'a (dyn ToSql + Sync), Type);

/// Creates the index, unless the archives have its triggers. Rows that no trigger has
/// kept true are removed.
pub(super) async fn create(client: &Client) -> Result<(), Error> {
    let sql = "SELECT 1 FROM pg_trigger WHERE tgrelid = to_regclass($1) AND tgname = 'search_entries_removed'";
    if !client
        .query_typed(sql, &[(&"archives", Type::TEXT)])
        .await?
        .is_empty()
    {
        return Ok(());
    }

    client.batch_execute(SCHEMA).await
}

/// Extends the index, and returns the entries of a page that can match, in rising order of id.
///
/// The statements depend on each other. So the connection must have no open transaction, and no
/// other statement with unread rows.
pub(super) async fn find(
    session: &PostgresSession,
    archive: &Key,
    page: &Page,
    search: &Search,
) -> Result<Entries, Error> {
    let index = Index {
        client: &session.client,
        archive,
    };
    let uses_index = session.placement.is_none() && search::uses_index(search);
    let indexed = if uses_index {
        index.extend(search, search::step(page)).await?
    } else {
        None
    };

    let Some(indexed) = indexed else {
        return Ok(search::merge(page, index.page(page).await?));
    };

    let mut unfiltered = index.page(&search::unindexed(page, &indexed)).await?;
    if page.newest && unfiltered.len() >= page.limit {
        return Ok(search::merge(page, unfiltered));
    }

    unfiltered.extend(
        index
            .select(&format!("{ROWS} AND tokens IS NULL"), page, "")
            .await?,
    );

    let matching = "search_matches($7::TSQUERY) WHERE owner = $2 AND collection = $3";
    let mut found = Vec::new();
    for expression in search::lookups(archive, page, search, &indexed, OPERATORS) {
        let rest = Page {
            limit: page.limit - found.len(),
            ..page.clone()
        };
        found.extend(index.select(matching, &rest, &expression).await?);
        if found.len() >= page.limit {
            break;
        }
    }

    found.append(&mut unfiltered);
    Ok(search::merge(page, found))
}

/// The index of one archive.
struct Index<'a> {
    client: &'a Client,
    archive: &'a Key,
}

impl Index<'_> {
    /// Runs a statement. Its first parameters are the slot, the owner and the collection.
    async fn run(&self, sql: &str, more: &[Parameter<'_>]) -> Result<Vec<Row>, Error> {
        let slot = i32::from(slots::slot(self.archive).0);
        let owner = self.archive.owner.as_bytes();
        let key: [Parameter<'_>; 3] = [
            (&slot, Type::INT4),
            (&owner, Type::BYTEA),
            (&self.archive.collection, Type::TEXT),
        ];
        self.client
            .query_typed(sql, &[&key[..], more].concat())
            .await
    }

    /// Runs a statement whose further parameters are the bounds of a page, its limit,
    /// and an expression.
    async fn read(&self, sql: &str, page: &Page, expression: &str) -> Result<Vec<Row>, Error> {
        let after = page.after.map_or(-1, signed);
        let before = page.before.map_or(i64::MAX, signed);
        let limit = i64::try_from(page.limit).unwrap_or(i64::MAX);
        self.run(
            sql,
            &[
                (&after, Type::INT8),
                (&before, Type::INT8),
                (&limit, Type::INT8),
                (&expression, Type::TEXT),
            ],
        )
        .await
    }

    /// The SQL that joins each row of `given` with its entry. For a list of ids, the planner would
    /// often read the whole archive.
    fn entry(&self, lock: &str) -> String {
        format!(
            "LATERAL (SELECT value FROM {} AND id = given.id LIMIT 1 {lock}) AS entry",
            ENTRIES
        )
    }

    /// All entries of a page.
    async fn page(&self, page: &Page) -> Result<Entries, Error> {
        let sql = format!(
            "SELECT id, value FROM {ENTRIES} AND {BOUNDS} ORDER BY {} LIMIT $6",
            order(page)
        );
        Ok(entries(&self.read(&sql, page, "").await?))
    }

    /// The entries of a page that have one of these rows.
    async fn select(&self, rows: &str, page: &Page, expression: &str) -> Result<Entries, Error> {
        let ids = format!(
            "SELECT id FROM {rows} AND {BOUNDS} ORDER BY {} LIMIT $6",
            order(page)
        );
        let sql = format!("SELECT id, value FROM ({ids}) AS given, {}", self.entry(""));
        Ok(entries(&self.read(&sql, page, expression).await?))
    }

    /// The lowest and the highest id in the index. `None`: the archive has no index.
    async fn indexed(&self) -> Result<Option<RangeInclusive<u64>>, Error> {
        let sql = format!(
            "SELECT (SELECT id FROM {ROWS} ORDER BY id LIMIT 1), (SELECT id FROM {ROWS} ORDER BY id DESC LIMIT 1)"
        );
        let rows = self.run(&sql, &[]).await?;
        let id = |column| rows[0].get::<_, Option<i64>>(column).map(i64::unsigned_abs);
        Ok(id(0_usize).zip(id(1)).map(|(first, last)| first..=last))
    }

    /// Adds up to `limit` of the oldest entries that have no tokens. Returns the indexed ids.
    async fn extend(
        &self,
        search: &Search,
        limit: usize,
    ) -> Result<Option<RangeInclusive<u64>>, Error> {
        let indexed = self.indexed().await?;
        let entry = self.entry("");
        let locked_entry = self.entry("FOR SHARE");
        let sql = format!(
            "SELECT id, value, sha256(value) FROM (
                SELECT id, value FROM (SELECT id FROM {ROWS} AND tokens IS NULL ORDER BY id LIMIT $6) AS given, {entry}
                UNION ALL (SELECT id, value FROM {ENTRIES} AND id > $4
                    AND id < ((date_part('epoch', now()) - 120) * 1000000)::BIGINT ORDER BY id LIMIT $6)
            ) AS missing ORDER BY id LIMIT $6"
        );

        let newer = Page {
            after: indexed.as_ref().map(|indexed| *indexed.end()),
            limit,
            ..Page::default()
        };
        let missing = self.read(&sql, &newer, "").await?;
        if missing.len() < search::STEP_MIN {
            return Ok(indexed);
        }

        let tokens = search::tokens(self.archive, search, &entries(&missing));
        let rows = missing[..tokens.len()].iter();
        let (ids, digests): (Vec<_>, Vec<_>) = rows
            .map(|row| (row.get::<_, i64>(0), row.get::<_, &[u8]>(2)))
            .unzip();

        // Another connection can have changed an entry meanwhile. A later change waits for the
        // lock, so its trigger sees the new row.
        let sql = format!(
            "INSERT INTO search_entries (slot, owner, collection, id, tokens)
            SELECT $1, $2, $3, id, CASE WHEN digest = sha256(value) THEN tokens::TSVECTOR END
            FROM unnest($4, $5, $6) AS given (id, digest, tokens), {locked_entry}
            ON CONFLICT (owner, collection, id, slot) DO UPDATE SET tokens = excluded.tokens"
        );
        self.run(
            &sql,
            &[
                (&ids, Type::INT8_ARRAY),
                (&digests, Type::BYTEA_ARRAY),
                (&tokens, Type::TEXT_ARRAY),
            ],
        )
        .await?;
        self.indexed().await
    }
}

fn order(page: &Page) -> &'static str {
    if page.newest { "id DESC" } else { "id" }
}

fn entries(rows: &[Row]) -> Entries {
    rows.iter()
        .map(|row| (row.get::<_, i64>(0).unsigned_abs(), row.get(1)))
        .collect()
}
