//! The accounts, rooms, domains and IP addresses that have caused the most stanzas on this node in the last minutes.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use muster_actors::System;
use muster_actors::diagnostics::{TopCounts, TopLists};
use muster_actors::tasks::Next;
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

struct Window {
    began: Instant,
    lists: TopLists<TopCounts>,
}

struct History {
    /// The complete windows, newest first.
    windows: VecDeque<Window>,
    /// The start of the window that the actors are counting.
    began: Instant,
}

/// The windows of the last minutes.
pub(crate) struct TopHistory(Mutex<History>);

impl Default for TopHistory {
    fn default() -> Self {
        Self(Mutex::new(History { windows: VecDeque::new(), began: Instant::now() }))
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
        let began = std::mem::replace(&mut history.began, Instant::now());
        let mut lists = system.top_counters().take();
        lists.truncate();

        history.windows.push_front(Window { began, lists });
        history.windows.truncate(MINUTES_MAX);
    }

    /// The counts of the present window and of so many complete ones.
    pub(crate) fn read(&self, system: &System, minutes: usize) -> NodeTop {
        let history = self.0.lock();
        let mut began = history.began;
        let mut lists = system.top_counters().read();
        for window in history.windows.iter().take(minutes) {
            began = window.began;
            lists.add(&window.lists);
        }

        lists.truncate();
        NodeTop { period: began.elapsed(), lists }
    }
}
