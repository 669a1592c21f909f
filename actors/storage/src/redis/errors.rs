//! Classifies the errors of Redis.

use muster_store::StoreError;
use redis::{ServerErrorKind, Value};

/// The reaction to an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RetryAction {
    /// Send the texts of the scripts.
    SendScripts,
    /// Connect again, perhaps to another server, and repeat.
    Reconnect,
    /// Repeat a little later.
    Wait,
    /// Do not retry. Report the error.
    None,
}

/// The reaction to this answer.
pub(super) fn retry_action(value: &Value) -> RetryAction {
    let Value::ServerError(error) = value else {
        return RetryAction::None;
    };

    match error.kind() {
        Some(ServerErrorKind::NoScript) => RetryAction::SendScripts,
        // The server is no longer the master, or the slot is no longer there.
        Some(ServerErrorKind::ReadOnly | ServerErrorKind::MasterDown | ServerErrorKind::Moved) => {
            RetryAction::Reconnect
        }
        Some(
            ServerErrorKind::BusyLoading
            | ServerErrorKind::ClusterDown
            | ServerErrorKind::TryAgain
            | ServerErrorKind::Ask,
        ) => RetryAction::Wait,
        // A replica answers a command with `ReadOnly`. Inside a script, READONLY is only part
        // of the error text.
        _ if error.to_string().contains("READONLY") => RetryAction::Reconnect,
        _ => RetryAction::None,
    }
}

/// The error in an answer, or an error for an answer of the wrong type.
pub(super) fn store_error(value: &Value) -> StoreError {
    let Value::ServerError(error) = value else {
        return unexpected();
    };

    let text = error.to_string();
    if text.contains("OOM ") || error.code() == "OOM" {
        StoreError::Unavailable("Redis is out of memory; raise its maxmemory".to_owned())
    } else if text.contains("MISCONF") {
        StoreError::Unavailable(format!(
            "Redis cannot write to its disk; free some space ({text})"
        ))
    } else if text.contains("NOREPLICAS") {
        StoreError::Unavailable("Redis has too few replicas to write to".to_owned())
    } else if ["BUSY", "NOAUTH", "NOPERM"].contains(&error.code()) {
        StoreError::Unavailable(text)
    } else {
        StoreError::Failed(text)
    }
}

/// The error for a reply of an unexpected type.
pub(super) fn unexpected() -> StoreError {
    StoreError::Failed("Redis sent a reply of an unexpected type".to_owned())
}
