//! Tests of whole nodes: the API, the command line and the listeners.
//!
//! The nodes of these tests share one process, and so their metrics and their log. A test of a
//! metric's value starts `muster serve`.

#![allow(clippy::unwrap_used)] // all of it is a test

mod api;
mod certificates;
mod cli;
#[path = "../../src/embedded.rs"]
mod embedded;
mod health;
mod metrics;
mod providers;
mod web;

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use muster_config::Config;
use muster_server::node::{Node, Running};

/// Starts a node with the embedded files of the program, and waits until it is ready.
#[track_caller]
fn start_node(config: Config) -> Running {
    embedded::ASSETS.install();
    let running = Node::start(config).unwrap();
    let state = || {
        running
            .system()
            .map(|system| (system.is_ready(), system.load()))
    };
    assert!(
        running.wait_until_ready(Duration::from_secs(60)),
        "the node is not ready: {:?}",
        state()
    );
    running
}

/// Lets only the owner read a file, as a node requires of secrets.
fn make_private(file: impl AsRef<Path>) {
    std::fs::set_permissions(file, PermissionsExt::from_mode(0o600)).unwrap();
}

/// An HTTP client that uses no proxy, follows no redirect, and returns responses of every status.
fn http_client() -> ureq::Agent {
    ureq::Agent::config_builder()
        .proxy(None)
        .max_redirects(0)
        .http_status_as_error(false)
        .build()
        .into()
}
