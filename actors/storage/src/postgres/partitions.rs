//! The partitions of the table `archives`: one for each year in UTC, with names such as
//! `archives_2026`. A query of a quiet archive reads all partitions, so shorter periods would make
//! each login more expensive. A table holds at most 32 TiB, so a year is divided by slot into
//! tables such as `archives_2026_0`.
//!
//! The ids of messages are microseconds since 1970. Two permanent partitions have the ids
//! outside of [`IDS`].

use std::collections::BTreeSet;
use std::ops::Range;

use tokio_postgres::Error;

use super::session::PostgresSession;
use super::sql::{self, SCHEMA_LOCK, run};

/// A day in microseconds.
pub(super) const DAY: i64 = 86_400_000_000;
/// The ids of the years 2010 to 2099.
pub(super) const IDS: Range<i64> = 14_610 * DAY..47_482 * DAY;
/// The partition of a year is created so many days before its first day.
const DAYS_AHEAD: i64 = 31;
/// The tables of a divided year. A query reads one of them, but locks all.
const TABLES_PER_YEAR: u32 = 16;
/// Whether the year from `start` is divided. Citus has shards instead, and allows only one
/// level of partitions. A past year cannot grow with new users, so a database with few accounts
/// does not divide it.
const IS_DIVIDED: &str = "NOT EXISTS (SELECT FROM pg_extension WHERE extname = 'citus')
    AND (start + interval '1 year' > now() OR pg_relation_size('documents') > 10000000)";

/// The tables of all partitions.
const PARTITIONS: &str =
    "pg_inherits JOIN pg_class ON pg_class.oid = inhrelid WHERE inhparent = 'archives'::regclass";
/// The format of names, for `to_char`.
const NAME: &str = r#"'"archives"_YYYY'"#;

/// Creates the missing partitions for these ids. Unlike `PARTITION OF`, `ATTACH` blocks no
/// query, write or backup.
pub(super) async fn create(session: &PostgresSession, ids: &[i64]) -> Result<(), Error> {
    let days: BTreeSet<_> = ids
        .iter()
        .filter(|id| IDS.contains(id))
        .map(|id| (id / DAY).to_string())
        .collect();
    let days = Vec::from_iter(days).join(", ");

    // The lock is a write, whose commit waits for the standbys. So only a missing
    // partition takes it.
    let exists = format!("EXISTS (SELECT FROM {PARTITIONS} AND relname = to_char(start, {NAME}))");
    let text = format!(
        "DO $$ DECLARE start TIMESTAMP; BEGIN
        FOR start IN SELECT DISTINCT date_trunc('year', TIMESTAMP 'epoch' + days * interval '1 day')
            FROM unnest(ARRAY[{days}]::INT[]) AS days LOOP
            CONTINUE WHEN {exists};
            PERFORM {SCHEMA_LOCK};
            CONTINUE WHEN {exists};
            IF {IS_DIVIDED} THEN
                EXECUTE format('CREATE TABLE %I (LIKE archives) PARTITION BY HASH (slot)', to_char(start, {NAME}));
                FOR part IN 0 .. {TABLES_PER_YEAR} - 1 LOOP
                    EXECUTE format('CREATE TABLE %I PARTITION OF %I FOR VALUES WITH (MODULUS {TABLES_PER_YEAR}, REMAINDER %s)',
                        to_char(start, {NAME}) || '_' || part, to_char(start, {NAME}), part);
                END LOOP;
            ELSE
                EXECUTE format('CREATE TABLE %I (LIKE archives)', to_char(start, {NAME}));
            END IF;
            EXECUTE format('ALTER TABLE archives ATTACH PARTITION %I FOR VALUES FROM (%s) TO (%s)', to_char(start, {NAME}),
                extract(epoch FROM start)::BIGINT * 1000000, extract(epoch FROM start + interval '1 year')::BIGINT * 1000000);
        END LOOP; END $$"
    );
    session.client.batch_execute(&text).await
}

/// Creates the partitions for new messages.
pub(super) async fn create_ahead(session: &PostgresSession) -> Result<(), Error> {
    let now = (sql::time(&session.client).await? * 1e6) as i64;
    create(session, &[now, now + DAYS_AHEAD * DAY]).await
}

/// Statements that make a drop give up soon.
pub(super) const DROP_LIMITS: &str =
    "SET LOCAL lock_timeout = 100; SET LOCAL statement_timeout = 500;";

/// Drops the empty partitions of past years. This locks the archives for a moment, so `limits`
/// should be [`DROP_LIMITS`].
///
/// # Errors
/// Also if a long transaction, such as a backup, uses the archives.
pub(super) async fn drop_empty(session: &PostgresSession, limits: &str) -> Result<(), Error> {
    let past = format!(
        "SELECT relname::TEXT FROM {PARTITIONS} AND relname ~ '^archives_[0-9]+$'
        AND relname < to_char(now() - interval '2 days', {NAME})"
    );

    for row in run(&session.client, &past, &[]).await? {
        let name: &str = row.get(0);
        let is_empty = format!("SELECT min(slot) IS NULL FROM {name}");
        if run(&session.client, &is_empty, &[]).await?[0].get(0) {
            // The lock does not cover the shards of Citus. The constraint locks them, and
            // fails if one has a row.
            let text = format!(
                "{limits} LOCK TABLE ONLY archives, {name};
                DO $$ BEGIN IF ({is_empty}) THEN
                    ALTER TABLE {name} ADD CONSTRAINT is_empty CHECK (false); DROP TABLE {name};
                END IF; END $$"
            );
            session.client.batch_execute(&text).await?;
        }
    }
    Ok(())
}
