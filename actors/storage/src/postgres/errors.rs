//! Classifies the errors of PostgreSQL.

use std::error::Error as _;

use tokio_postgres::Error;
use tokio_postgres::error::SqlState;

use super::super::remote::worker_error::WorkerError;

/// The start of the reason that the failed query of Citus's shards quotes.
pub(super) const WORKER_UNAVAILABLE: &str = "a Citus worker is unavailable: ";

/// The reaction to an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RetryAction {
    /// Retry on the same connection. The transaction conflicted with another one, or was cancelled.
    Retry,
    /// Connect again, perhaps to another server, and repeat.
    Reconnect,
    /// Do not retry. The request itself is invalid.
    None,
}

/// The reaction to this error.
pub(super) fn retry_action(error: &Error) -> RetryAction {
    let Some(code) = error.code() else {
        return RetryAction::Reconnect;
    };

    if [
        SqlState::T_R_SERIALIZATION_FAILURE,
        SqlState::T_R_DEADLOCK_DETECTED,
        SqlState::QUERY_CANCELED,
    ]
    .contains(code)
    {
        return RetryAction::Retry;
    }

    // A new session creates missing functions. Behind a pooler, a failover does not always
    // end the connection.
    let is_blocked = [
        SqlState::READ_ONLY_SQL_TRANSACTION,
        SqlState::LOCK_NOT_AVAILABLE,
        SqlState::UNDEFINED_FUNCTION,
    ]
    .contains(code);
    // The error classes: connection, insufficient resources, shutdown, I/O, internal error.
    let is_of_server = ["08", "53", "57", "58", "XX"]
        .iter()
        .any(|class| code.code().starts_with(class));

    if is_blocked || is_of_server {
        RetryAction::Reconnect
    } else {
        RetryAction::None
    }
}

/// Whether the server refuses the user, its password or certificate, or the database.
pub(super) fn is_login_refused(error: &Error) -> bool {
    // The library's own errors and those of PgBouncer differ only in their texts.
    let says = |causes: [&str; 2]| causes.iter().any(|it| text(error).contains(it));
    match error.code() {
        Some(&SqlState::INVALID_CATALOG_NAME | &SqlState::INSUFFICIENT_PRIVILEGE) => true,
        Some(&SqlState::PROTOCOL_VIOLATION) => says(["authentication failed", "no such database"]),
        Some(code) => code.code().starts_with("28"),
        None => {
            muster_libpq::is_client_certificate_refused(error)
                || says(["password missing", "unsupported authentication method"])
        }
    }
}

/// The error with its cause, which the library's own text leaves out.
pub(super) fn text(error: &Error) -> String {
    match (error.as_db_error(), error.source()) {
        // The query of the shards reports an unavailable worker through a failed cast.
        (Some(error), _) => match error.message().find(WORKER_UNAVAILABLE) {
            Some(start) => error.message()[start..].trim_end_matches('"').to_owned(),
            None => error.message().to_owned(),
        },
        (None, Some(cause)) => format!("{error}: {cause}"),
        (None, None) => error.to_string(),
    }
}

impl From<Error> for WorkerError {
    fn from(error: Error) -> Self {
        Self::Server(text(&error))
    }
}
