//! A connection with its prepared statements. Several statements are sent at once and answered in order.

use std::collections::BTreeSet;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::task::Poll;

use futures_util::TryStreamExt;
use tokio_postgres::types::private::BytesMut;
use tokio_postgres::types::{IsNull, ToSql, Type, to_sql_checked};
use tokio_postgres::{Client, Error, Row, Statement};

use super::statements::Sql;

/// A connection.
pub(super) struct Session {
    client: Client,
    prepared: Vec<Statement>,
}

/// A statement that is being executed. It is sent when it is first polled.
pub(super) type Step<'a> = Pin<Box<dyn Future<Output = Result<Vec<Row>, Error>> + Send + 'a>>;

/// A parameter of a statement.
#[derive(Clone, Copy, Debug)]
pub(super) enum Value<'a> {
    /// `BYTEA`.
    Bytes(&'a [u8]),
    /// `BYTEA`: an upper bound for all UTF-8 texts with this prefix.
    Above(&'a [u8]),
    /// `BYTEA[]`.
    Names(&'a BTreeSet<String>),
    /// `TEXT`.
    Text(&'a str),
    /// `BIGINT`.
    Number(i64),
    /// `INT`.
    Slot(u16),
    /// `INT` with the same bits, or `NULL`.
    Tag(Option<u32>),
}

impl ToSql for Value<'_> {
    fn to_sql(
        &self,
        kind: &Type,
        out: &mut BytesMut,
    ) -> Result<IsNull, Box<dyn std::error::Error + Sync + Send>> {
        match self {
            Self::Bytes(bytes) => bytes.to_sql(kind, out),
            Self::Above(prefix) => [prefix, &[u8::MAX][..]].concat().to_sql(kind, out),
            Self::Names(names) => {
                names.iter().map(|name| name.as_bytes()).collect::<Vec<_>>().to_sql(kind, out)
            }
            Self::Text(text) => text.to_sql(kind, out),
            Self::Number(number) => number.to_sql(kind, out),
            Self::Slot(slot) => i32::from(*slot).to_sql(kind, out),
            Self::Tag(tag) => tag.map(u32::cast_signed).to_sql(kind, out),
        }
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    to_sql_checked!();
}

impl Session {
    /// The time of the server, in seconds since 1970.
    pub(super) async fn time(&self) -> Result<f64, Error> {
        self.client.query_one("SELECT extract(epoch FROM clock_timestamp())::float8", &[]).await?.try_get(0)
    }

    /// A connection without prepared statements.
    pub(super) fn new(client: Client) -> Self {
        Self { client, prepared: Vec::new() }
    }

    /// The client of the library.
    pub(super) fn client(&self) -> &Client {
        &self.client
    }

    /// Prepares all statements.
    pub(super) async fn prepare(&mut self) -> Result<(), Error> {
        for sql in &Sql::ALL[self.prepared.len()..] {
            self.prepared.push(self.client.prepare(sql.text()).await?);
        }
        Ok(())
    }

    /// Executes a prepared statement.
    pub(super) fn run<'a>(&'a self, sql: Sql, values: Vec<Value<'a>>) -> Step<'a> {
        let statement = &self.prepared[sql as usize];
        Box::pin(async move { self.client.query_raw(statement, values).await?.try_collect().await })
    }

    /// Executes a statement without parameters and result, such as `COMMIT`.
    pub(super) fn command<'a>(&'a self, text: &'a str) -> Step<'a> {
        Box::pin(async move { self.client.batch_execute(text).await.map(|()| Vec::new()) })
    }
}

/// Sends all statements in order, without waiting between them, and returns their results.
///
/// # Errors
/// The first error. Within a transaction all later statements fail as well.
pub(super) async fn pipeline(steps: Vec<Step<'_>>) -> Result<Vec<Vec<Row>>, Error> {
    let mut steps: Vec<_> = steps.into_iter().map(|step| (step, None)).collect();
    poll_fn(|cx| {
        for (step, result) in &mut steps {
            if let Poll::Ready(rows) = step.as_mut().poll(cx) {
                *result = Some(rows);
            }
        }
        Poll::Ready(())
    })
    .await;
    let mut results = Vec::with_capacity(steps.len());
    for (step, result) in steps {
        results.push(match result {
            Some(result) => result?,
            None => step.await?,
        });
    }
    Ok(results)
}
