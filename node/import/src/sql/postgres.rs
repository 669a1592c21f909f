//! Reads one snapshot of a PostgreSQL database. `COPY` streams the rows.

use std::pin::pin;

use futures_util::StreamExt;
use muster_libpq::Session;
use tokio::time::timeout;

use super::server::{CONNECT_TIMEOUT, READ_TIMEOUT, Runtime, Server, failed};
use super::{Connection, RowVisitor, lexer};
use crate::Error;

pub(super) struct Postgres {
    client: tokio_postgres::Client,
    runtime: Runtime,
}

pub(super) fn connect(server: &Server) -> Result<Postgres, Error> {
    let runtime = Runtime::new().map_err(|error| server.refused(&error))?;
    let client = runtime.block_on(async {
        let Session { client, connection, .. } = open(server).await?;
        tokio::spawn(connection);
        let settings = "SET statement_timeout = 0; SET idle_in_transaction_session_timeout = 0; SET DateStyle = ISO; \
                     SET lock_timeout = 0; SET standard_conforming_strings = on; \
                     SELECT set_config(name, '0', false) FROM pg_settings WHERE name = 'transaction_timeout'";
        client.batch_execute(settings).await.map_err(|error| failed(&error))?;
        let begin = "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SAVEPOINT start";
        client.batch_execute(begin).await.map_err(|error| failed(&error))?;
        Ok::<_, Error>(client)
    })?;
    Ok(Postgres { client, runtime })
}

/// Connects to the first host that accepts the login. The error is that of the last host.
async fn open(server: &Server) -> Result<Session, Error> {
    let connector = &server.connector;
    let mut failure = None;

    for host in &connector.hosts {
        match timeout(
            CONNECT_TIMEOUT,
            connector.connect(host, connector.settings.clone()),
        )
        .await
        {
            Ok(Ok(session)) => return Ok(session),
            Ok(Err(error)) => failure = Some(server.refused(&error)),
            Err(late) => failure = Some(server.refused(&late)),
        }
    }
    Err(failure.expect("a URL has a host"))
}

impl Postgres {
    async fn copy(&self, query: &str, visit: RowVisitor<'_>) -> Result<(), Error> {
        let statement = self
            .client
            .prepare(query)
            .await
            .map_err(|error| failed(&error))?;
        let columns: Vec<_> = statement
            .columns()
            .iter()
            .map(|column| column.name().to_lowercase())
            .collect();
        let lines = self
            .client
            .copy_out(&format!("COPY ({query}) TO STDOUT"))
            .await;
        let mut lines = pin!(lines.map_err(|error| failed(&error))?);
        // The server sends one row in each message.
        while let Some(line) = timeout(READ_TIMEOUT, lines.next())
            .await
            .map_err(|error| failed(&error))?
        {
            visit(
                &columns,
                &lexer::copied(&line.map_err(|error| failed(&error))?),
            )?;
        }
        Ok(())
    }
}

impl Connection for Postgres {
    fn tables(&mut self) -> Result<Vec<String>, Error> {
        let query = "SELECT relname FROM pg_class WHERE relkind IN ('r', 'p') AND NOT relispartition \
                     AND pg_table_is_visible(oid) AND relnamespace <> 'pg_catalog'::regnamespace ORDER BY 1";
        super::first_column(self, query)
    }

    fn query(&mut self, query: &str, visit: RowVisitor<'_>) -> Result<Option<String>, Error> {
        self.runtime.block_on(async {
            let result = self.copy(query, visit).await;
            if result.is_err() {
                // A refused query must not end the snapshot. If this fails too, the
                // next query reports it.
                let _ = timeout(
                    CONNECT_TIMEOUT,
                    self.client.batch_execute("ROLLBACK TO start"),
                )
                .await;
            }
            result.map(|()| None)
        })
    }

    /// ejabberd's schema has no index of the ids in `archive`.
    fn has_index(&mut self, table: &str, column: &str) -> Result<bool, Error> {
        let query = format!(
            "SELECT attname FROM pg_index JOIN pg_attribute ON attrelid = indrelid AND attnum = indkey[0] \
             WHERE indrelid = {}::regclass AND indisvalid AND indpred IS NULL",
            super::literal(&super::quoted(table))
        );
        Ok(super::first_column(self, &query)?
            .iter()
            .any(|it| it == column))
    }
}
