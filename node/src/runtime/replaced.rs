//! Handles two processes with the same node id: the one that started later stays.
//!
//! A supervisor may start the other one again. So that it does not replace its successor in turn, a file in its data directory says
//! since when it counts as started. In a container that directory lives as long as the pod.

use std::path::PathBuf;

use muster_cluster::Incarnation;

use crate::config::Config;
use crate::runtime::error::StartError;

fn file(config: &Config) -> PathBuf {
    config.node.data.join("replaced")
}

/// Since when this process counts as started, if a later one has replaced it before.
pub(crate) fn started(config: &Config) -> Option<Incarnation> {
    std::fs::read_to_string(file(config)).ok()?.trim().parse().ok().map(Incarnation)
}

/// Remembers it, and says why the process ends.
pub(crate) fn remember(config: &Config, started: Incarnation) -> StartError {
    let file = file(config);
    if let Err(error) = std::fs::write(&file, format!("{started}\n")) {
        tracing::error!(file = %file.display(), %error, "cannot be written: a restart would replace the other process");
    }
    StartError::Replaced(config.node.id.clone())
}
