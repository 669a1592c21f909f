//! Handles two processes with the same node id: the one that started later stays.
//!
//! A supervisor may restart the replaced process, which must not replace its successor in turn. So
//! the process keeps its original start time in a file in its data directory. In a container that
//! directory lives as long as the pod.

use std::path::PathBuf;

use muster_base::error::StartError;
use muster_cluster::Incarnation;
use muster_config::Config;

fn file(config: &Config) -> PathBuf {
    config.node.data.join("replaced")
}

/// The original start time of this process, if a later process has replaced it before.
pub(crate) fn started(config: &Config) -> Option<Incarnation> {
    std::fs::read_to_string(file(config))
        .ok()?
        .trim()
        .parse()
        .ok()
        .map(Incarnation)
}

/// Stores the start time of this replaced process, and returns the error with which it exits.
pub fn record(config: &Config, started: Incarnation) -> StartError {
    let file = file(config);
    if let Err(error) = std::fs::write(&file, format!("{started}\n")) {
        tracing::error!(file = %file.display(), %error, "cannot be written: a restart would replace the other process");
    }
    StartError::Replaced(config.node.id.clone())
}
