//! Sessions with queued messages: their clients are disconnected or do not read.

use std::time::{Duration, Instant};

use muster_actors::System;
use muster_proto::session::QueuedMessages;
use tokio::sync::Mutex;

/// The maximum number of sessions in an answer.
pub const SESSIONS_MAX: usize = 100;
/// The lifetime of a cached answer. It limits how often a node queries its sessions.
const INTERVAL_MIN: Duration = Duration::from_secs(2);

/// The last answer of this node.
#[derive(Default)]
pub(crate) struct QueuedMessagesCache(Mutex<Option<(Instant, Vec<QueuedMessages>)>>);

impl QueuedMessagesCache {
    /// The sessions of this node with the longest queues.
    pub(crate) async fn read(&self, system: &System) -> Vec<QueuedMessages> {
        let mut last = self.0.lock().await;
        let answer = match last.take().filter(|(at, _)| at.elapsed() < INTERVAL_MIN) {
            Some(answer) => answer,
            None => (Instant::now(), system.longest_queues(SESSIONS_MAX).await),
        };
        last.insert(answer).1.clone()
    }
}
