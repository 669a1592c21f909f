//! The accounts, rooms, domains and IP addresses that have caused the most stanzas on this node in the last minutes.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use muster_actors::diagnostics::{TopCounts, TopLists};
use muster_actors::tasks::Next;
use muster_actors::{System, now};
use muster_proto::machine::Timestamp;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::AdminState;

/// The length of a window.
const WINDOW: Duration = Duration::from_secs(60);
/// The number of complete windows that a node keeps.
pub const MINUTES_MAX: usize = 10;

/// The counts of one node in a period that ends now.
#[derive(Serialize, Deserialize)]
pub struct NodeTop {
    /// The length of the period.
    pub period: Duration,
    /// Each list has at most 200 names.
    pub lists: TopLists<TopCounts>,
}

/// The start of a window.
#[derive(Clone, Copy)]
struct Start {
    instant: Instant,
    date: Timestamp,
}

impl Start {
    fn now() -> Self {
        Self { instant: Instant::now(), date: now() }
    }
}

struct Window {
    began: Start,
    lists: TopLists<TopCounts>,
}

struct History {
    /// The complete windows, newest first.
    windows: VecDeque<Window>,
    /// The start of the window that the actors are counting.
    began: Start,
}

/// The windows of the last minutes.
pub(crate) struct TopHistory(Mutex<History>);

impl Default for TopHistory {
    fn default() -> Self {
        Self(Mutex::new(History { windows: VecDeque::new(), began: Start::now() }))
    }
}

/// Ends a window in each minute, as long as the node runs.
pub fn start(system: System, state: Arc<AdminState>) {
    system.tasks().clone().every("top", WINDOW, async move || {
        state.top.end_window(&system);
        Ok(Next::Interval)
    });
}

impl TopHistory {
    fn end_window(&self, system: &System) {
        let mut history = self.0.lock();
        let began = std::mem::replace(&mut history.began, Start::now());
        let mut lists = system.top_counters().take();
        lists.truncate();

        history.windows.push_front(Window { began, lists });
        history.windows.truncate(MINUTES_MAX);
    }

    /// The counts of the present window and of so many complete ones. A window that began before `since` is left out.
    pub(crate) fn read(&self, system: &System, minutes: usize, since: Timestamp) -> NodeTop {
        let history = self.0.lock();
        if history.began.date < since {
            return NodeTop { period: Duration::ZERO, lists: TopLists::default() };
        }

        let mut began = history.began;
        let mut lists = system.top_counters().read();
        for window in history.windows.iter().take(minutes).take_while(|window| window.began.date >= since) {
            began = window.began;
            lists.add(&window.lists);
        }

        lists.truncate();
        NodeTop { period: began.instant.elapsed(), lists }
    }
}
