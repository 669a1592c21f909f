//! Recent events of the cluster's nodes, as this node has observed them.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use muster_actors::System;
use muster_actors::tasks::Next;
use muster_cluster::{Incarnation, LinkStatus, MemberStatus, State};
use muster_proto::machine::millis;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::AdminState;

/// The interval between two checks of the members.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The number of remembered events.
const EVENTS_MAX: usize = 100;

/// An event of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Event {
    /// The time, in milliseconds since 1970.
    pub(crate) at: u64,
    pub(crate) node: String,
    /// Distinguishes two runs of a node.
    pub(crate) incarnation: u64,
    pub(crate) what: EventKind,
    /// The duration in milliseconds: from the loss of the link until other nodes had taken over, or
    /// until all slots had moved. Not set while slots are moving.
    pub(crate) took_ms: Option<u64>,
}

/// The kind of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum EventKind {
    /// The node received its slots.
    Joined,
    /// The node hands over its slots.
    Drains,
    /// The node shut down gracefully.
    Left,
    /// The node died, and other nodes took over its slots.
    Failed,
}

/// The last events, oldest first.
#[derive(Default)]
pub(crate) struct Events(Mutex<VecDeque<Event>>);

/// The last observed state of a member.
#[derive(Clone, Copy)]
struct ObservedMember {
    incarnation: Incarnation,
    state: State,
    lost_since: Option<Instant>,
}

#[derive(Default)]
struct MemberWatcher {
    members: HashMap<String, ObservedMember>,
    /// When the present move of slots started.
    moving_since: Option<Instant>,
}

/// The nodes that have failed or left within this period, each once. They may be running again.
pub fn ended_nodes(state: &AdminState, period: Duration) -> BTreeSet<String> {
    let since = muster_actors::now().0.saturating_sub(millis(period));

    let events = state.events.all().into_iter();
    events
        .filter(|event| matches!(event.what, EventKind::Failed | EventKind::Left))
        .filter(|event| event.at >= since)
        .map(|event| event.node)
        .collect()
}

/// Observes the members as long as the node runs.
pub fn watch_members(system: System, state: Arc<AdminState>) {
    let mut watch = MemberWatcher::default();
    system
        .tasks()
        .clone()
        .every("member-events", POLL_INTERVAL, async move || {
            let new_events: Vec<_> = system
                .members()
                .iter()
                .filter_map(|member| watch.observe(member))
                .collect();
            if !new_events.is_empty() {
                watch.moving_since = Some(Instant::now());
                state.events.add(new_events);
            }
            if let Some(since) = watch
                .moving_since
                .filter(|since| since.elapsed() > POLL_INTERVAL && system.slots_moving() == 0)
            {
                watch.moving_since = None;
                state.events.finish_moves(since.elapsed());
            }
            Ok(Next::Interval)
        });
}

impl MemberWatcher {
    fn observe(&mut self, member: &MemberStatus) -> Option<Event> {
        let now = Instant::now();
        let node = member.member.node.to_string();
        let state = member.member.state;
        let is_lost = member.link == LinkStatus::Lost;
        let before = self.members.get(&node).copied();
        let lost_since =
            is_lost.then(|| before.and_then(|before| before.lost_since).unwrap_or(now));
        let incarnation = member.member.incarnation;
        self.members.insert(
            node.clone(),
            ObservedMember {
                incarnation,
                state,
                lost_since,
            },
        );
        // Members that exist when this node starts are not new.
        let before = before?;
        if before.state == state && before.incarnation == incarnation {
            return None;
        }
        let (what, took) = match (before.state, state) {
            (_, State::Up) => (EventKind::Joined, None),
            (_, State::Draining) => (EventKind::Drains, None),
            (State::Up, State::Down) => (
                EventKind::Failed,
                Some(
                    before
                        .lost_since
                        .map_or(POLL_INTERVAL, |lost_since| now.duration_since(lost_since)),
                ),
            ),
            (State::Draining, State::Down) => (EventKind::Left, Some(Duration::ZERO)),
            _ => return None,
        };
        let at = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        Some(Event {
            at: millis(at),
            node,
            incarnation: incarnation.0,
            what,
            took_ms: took.map(millis),
        })
    }
}

impl Events {
    fn add(&self, new_events: Vec<Event>) {
        let mut events = self.0.lock();
        events.extend(new_events);
        let surplus = events.len().saturating_sub(EVENTS_MAX);
        events.drain(..surplus);
    }

    /// Sets the duration of all unfinished events, after all slots have moved.
    fn finish_moves(&self, took: Duration) {
        for event in self
            .0
            .lock()
            .iter_mut()
            .filter(|event| event.took_ms.is_none())
        {
            event.took_ms = Some(millis(took));
        }
    }

    pub(crate) fn all(&self) -> Vec<Event> {
        self.0.lock().iter().cloned().collect()
    }
}

/// The events that several nodes have observed, each once, newest first. The
/// longest duration counts.
pub fn merged(observed: impl IntoIterator<Item = Event>) -> Vec<Event> {
    let mut all: Vec<Event> = Vec::new();
    for event in observed {
        let is_match = |other: &&mut Event| {
            (&other.node, other.incarnation, other.what)
                == (&event.node, event.incarnation, event.what)
        };
        match all.iter_mut().find(is_match) {
            Some(known) => {
                known.at = known.at.min(event.at);
                known.took_ms = known
                    .took_ms
                    .zip(event.took_ms)
                    .map(|(one, other)| one.max(other));
            }
            None => all.push(event),
        }
    }
    all.sort_by_key(|event| std::cmp::Reverse(event.at));
    all.truncate(EVENTS_MAX);
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_several_nodes_saw_is_one_event() {
        let event = |at, node: &str, took_ms| Event {
            at,
            node: node.into(),
            incarnation: 7,
            what: EventKind::Failed,
            took_ms,
        };
        let all = merged([
            event(1_000, "a", Some(900)),
            event(5_000, "b", Some(100)),
            event(1_100, "a", Some(1_200)),
        ]);
        assert_eq!(
            all,
            [event(5_000, "b", Some(100)), event(1_000, "a", Some(1_200))]
        );
    }
}
