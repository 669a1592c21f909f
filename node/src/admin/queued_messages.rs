//! Sessions with queued messages: their clients are disconnected or do not read.

use std::sync::Arc;
use std::time::{Duration, Instant};

use muster_actors::{AdminRequest, System};
use serde_json::json;
use tokio::sync::Mutex;

/// The maximum number of sessions in an answer.
pub(crate) const SESSIONS_MAX: usize = 100;
/// The lifetime of a cached answer. It limits how often a node queries its sessions.
const INTERVAL_MIN: Duration = Duration::from_secs(2);

/// The last answer of this node.
#[derive(Default)]
pub(crate) struct QueuedMessagesCache(Mutex<Option<(Instant, String)>>);

impl QueuedMessagesCache {
    /// Answers a request of a node.
    pub(crate) async fn answer(self: Arc<Self>, system: System, request: AdminRequest) {
        let mut last = self.0.lock().await;
        let answer = match last.take().filter(|(at, _)| at.elapsed() < INTERVAL_MIN) {
            Some(answer) => answer,
            None => (Instant::now(), json!(system.longest_queues(SESSIONS_MAX).await).to_string()),
        };
        request.answer(last.insert(answer).1.as_str());
    }
}
