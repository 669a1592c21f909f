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

/// A state of the server in which it refuses writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WriteRefusal {
    /// The server is a replica.
    ReadOnly,
    /// The server has reached its `maxmemory`.
    OutOfMemory,
    /// The server cannot save its data.
    DiskFailure,
    /// The server has fewer replicas than `min-replicas-to-write`.
    TooFewReplicas,
}

impl WriteRefusal {
    /// Finds the refusal in an error with this code and this text.
    ///
    /// If a command fails inside a script, Redis can report the command's code only as a part of
    /// the text. This function is the only one that searches that text.
    fn parse(code: &str, text: &str) -> Option<Self> {
        if text.contains("READONLY") {
            Some(Self::ReadOnly)
        } else if code == "OOM" || text.contains("OOM ") {
            Some(Self::OutOfMemory)
        } else if text.contains("MISCONF") {
            Some(Self::DiskFailure)
        } else if text.contains("NOREPLICAS") {
            Some(Self::TooFewReplicas)
        } else {
            None
        }
    }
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
        // A replica answers a command with `ReadOnly`, but a script can fail with another kind.
        _ => match WriteRefusal::parse(error.code(), &error.to_string()) {
            Some(WriteRefusal::ReadOnly) => RetryAction::Reconnect,
            _ => RetryAction::None,
        },
    }
}

/// The error in an answer, or an error for an answer of the wrong type.
pub(super) fn store_error(value: &Value) -> StoreError {
    let Value::ServerError(error) = value else {
        return unexpected();
    };

    let text = error.to_string();
    match WriteRefusal::parse(error.code(), &text) {
        Some(WriteRefusal::OutOfMemory) => {
            StoreError::Unavailable("Redis is out of memory; raise its maxmemory".to_owned())
        }
        Some(WriteRefusal::DiskFailure) => StoreError::Unavailable(format!(
            "Redis cannot write to its disk; free some space ({text})"
        )),
        Some(WriteRefusal::TooFewReplicas) => {
            StoreError::Unavailable("Redis has too few replicas to write to".to_owned())
        }
        _ if ["BUSY", "NOAUTH", "NOPERM"].contains(&error.code()) => StoreError::Unavailable(text),
        _ => StoreError::Failed(text),
    }
}

/// The error for a reply of an unexpected type.
pub(super) fn unexpected() -> StoreError {
    StoreError::Failed("Redis sent a reply of an unexpected type".to_owned())
}
