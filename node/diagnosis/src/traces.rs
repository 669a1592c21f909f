//! Reads the events of a trace from all nodes.

use std::collections::HashMap;

use muster_actors::diagnostics::{Trace, TraceEvent};
use muster_actors::{System, now};
use muster_api::rpc::query_all;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The number of buffers that a cursor can name. Each start of a node adds one.
const BUFFERS_MAX: usize = 1_024;

/// The next events of a trace.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct TraceEvents {
    /// Oldest first.
    pub events: Vec<TraceEvent>,
    /// The value of `after` for the next request.
    pub next: String,
    /// The number of events that full buffers have dropped since the previous request.
    pub lost: u64,
    /// Whether further events can be read at once.
    pub more: bool,
    /// Whether the trace still records events.
    pub running: bool,
    /// The nodes that have not answered, or run an older version.
    pub missing: Vec<String>,
}

/// The position of a reader in the buffer of each node, from text such as `17-4.93-0`. Malformed
/// parts are ignored.
fn positions(cursor: &str) -> HashMap<u32, u64> {
    let position = |part: &str| {
        let (buffer, next) = part.split_once('-')?;
        Some((buffer.parse().ok()?, next.parse().ok()?))
    };
    cursor
        .split('.')
        .take(BUFFERS_MAX)
        .filter_map(position)
        .collect()
}

fn cursor(positions: &HashMap<u32, u64>) -> String {
    positions
        .iter()
        .map(|(buffer, next)| format!("{buffer}-{next}"))
        .collect::<Vec<_>>()
        .join(".")
}

/// The events after a cursor. An empty cursor stands for the start of the trace.
pub async fn read(system: &System, trace: &Trace, after: &str) -> TraceEvents {
    let mut positions = positions(after);
    let running = trace.is_running(now());
    let request = crate::requests::ReadTrace(trace.id.to_string(), positions.clone());
    let mut events = Vec::new();
    let mut missing = Vec::new();
    let mut lost = 0;
    let mut more = false;
    for (node, page) in query_all(system, &request).await {
        let Some(page) = page.flatten() else {
            missing.push(node);
            continue;
        };
        positions.insert(page.buffer, page.next);
        (lost, more) = (lost + page.lost, more || page.has_more);
        events.extend(page.events.into_iter().map(|event| TraceEvent {
            node: node.clone(),
            ..event
        }));
    }
    events.sort_by_key(|event| event.at);
    TraceEvents {
        events,
        next: cursor(&positions),
        lost,
        more,
        running,
        missing,
    }
}
