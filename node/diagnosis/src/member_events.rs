//! Recent events of the cluster's nodes. Each node derives them from the changes of the view.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use muster_actors::System;
use muster_actors::tasks::Next;
use muster_api::rpc::query_all;
use muster_cluster::{Epoch, Incarnation, LinkStatus, Member, MemberStatus, State, View};
use muster_proto::machine::millis;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::state::Diagnosis;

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
    /// The epoch of the view that has made the change.
    pub(crate) epoch: u64,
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
    /// The drain of the node was ended, and the node received its slots again.
    Returned,
    /// The node shut down gracefully.
    Left,
    /// The node died, and other nodes took over its slots.
    Failed,
}

/// The last events, oldest first.
#[derive(Default)]
pub(crate) struct Events(Mutex<VecDeque<Event>>);

struct MemberWatcher {
    /// The last observed view. The members of the first one are not new.
    view: View,
    /// When the link to each unreachable member was lost.
    lost_since: HashMap<Incarnation, Instant>,
    /// When the present move of slots started.
    moving_since: Option<Instant>,
}

/// The events that the running nodes know, newest first.
pub async fn of_cluster(system: &System) -> Vec<Event> {
    let known = query_all(system, &crate::requests::Events).await;
    merged(known.into_values().flatten().flatten())
}

/// The nodes that have failed or left within this period. They may be running again.
pub fn ended_nodes(events: Vec<Event>, period: Duration) -> BTreeSet<String> {
    let since = muster_actors::now().0.saturating_sub(millis(period));
    events
        .into_iter()
        .filter(|event| matches!(event.what, EventKind::Failed | EventKind::Left))
        .filter(|event| event.at >= since)
        .map(|event| event.node)
        .collect()
}

/// When a member has got its present state, in seconds since 1970, if this node knows that.
pub fn state_since(state: &Diagnosis, member: &Member) -> Option<u64> {
    let events = state.events.0.lock();
    let is_own = |event: &&Event| event.incarnation == member.incarnation.0;
    let last = events.iter().rfind(is_own);

    match (member.state, last.map(|event| event.what)) {
        (State::Joining | State::Up, None) => Some(member.incarnation.0 / 1_000_000),
        (State::Up, Some(EventKind::Joined | EventKind::Returned))
        | (State::Draining, Some(EventKind::Drains))
        | (State::Down, Some(EventKind::Left | EventKind::Failed)) => {
            last.map(|event| event.at / 1_000)
        }
        _ => None,
    }
}

/// Observes the members as long as the node runs.
pub fn watch_members(system: System, state: Arc<Diagnosis>) {
    let mut watch = MemberWatcher::new(system.routing_table().view().clone());
    system
        .tasks()
        .clone()
        .every("member-events", POLL_INTERVAL, async move || {
            // The links are read first, because a newer view ends the link of a failed member.
            let members = system.members();
            let new_events = watch.follow(system.routing_table().view());
            watch.note_lost_links(&members);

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
    fn new(view: View) -> Self {
        Self {
            view,
            lost_since: HashMap::new(),
            moving_since: None,
        }
    }

    fn note_lost_links(&mut self, members: &[MemberStatus]) {
        let lost = members.iter().filter(|it| it.link == LinkStatus::Lost);
        let with_time = lost.map(|it| {
            let since = self.lost_since.get(&it.member.incarnation).copied();
            (it.member.incarnation, since.unwrap_or_else(Instant::now))
        });
        self.lost_since = with_time.collect();
    }

    /// The events of all views up to this one, oldest first.
    fn follow(&mut self, newest: &View) -> Vec<Event> {
        if self.view.epoch == Epoch::ZERO {
            self.view = newest.clone();
        }
        if newest.epoch == self.view.epoch {
            return Vec::new();
        }

        let history = std::iter::successors(Some(newest.clone()), View::before);
        let unseen = Vec::from_iter(history.take_while(|view| view.epoch > self.view.epoch));
        let mut events = Vec::new();
        for view in unseen.into_iter().rev() {
            for member in &view.members {
                events.extend(self.end_of(member, &view));
                events.extend(self.new_state_of(member, &view));
            }
            self.view = view;
        }
        events
    }

    /// The event for a node whose incarnation is down or replaced in the next view.
    fn end_of(&self, new: &Member, view: &View) -> Option<Event> {
        let old = self.view.member(&new.node).filter(|it| it.is_active())?;
        let is_replaced = old.incarnation != new.incarnation;
        if !is_replaced && new.state != State::Down {
            return None;
        }

        if is_replaced || old.state == State::Up || view.has_failed(old.incarnation) {
            let lost_since = self.lost_since.get(&old.incarnation);
            let took = lost_since.map_or(POLL_INTERVAL, Instant::elapsed);
            Some(Event::new(old, view, EventKind::Failed, Some(took)))
        } else {
            Some(Event::new(old, view, EventKind::Left, Some(Duration::ZERO)))
        }
    }

    /// The event for a member that takes or gives up its slots in the next view.
    fn new_state_of(&self, new: &Member, view: &View) -> Option<Event> {
        let old = self.view.member_of(new.incarnation);
        let what = match (old.map(|it| it.state), new.state) {
            (Some(old), state) if old == state => return None,
            (Some(State::Draining), State::Up) => EventKind::Returned,
            (_, State::Up) => EventKind::Joined,
            (_, State::Draining) => EventKind::Drains,
            (_, State::Joining | State::Down) => return None,
        };
        Some(Event::new(new, view, what, None))
    }
}

impl Event {
    fn new(member: &Member, view: &View, what: EventKind, took: Option<Duration>) -> Self {
        Self {
            at: muster_actors::now().0,
            node: member.node.to_string(),
            incarnation: member.incarnation.0,
            epoch: view.epoch.0,
            what,
            took_ms: took.map(millis),
        }
    }
}

impl Events {
    fn add(&self, new_events: impl IntoIterator<Item = Event>) {
        let mut events = self.0.lock();
        let all = merged(events.drain(..).chain(new_events));
        events.extend(all.into_iter().rev());
    }

    /// Adds the events of another node, except unfinished ones. This node may not see their end.
    pub(crate) fn add_copies(&self, copies: Vec<Event>) {
        self.add(copies.into_iter().filter(|event| event.took_ms.is_some()));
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
fn merged(observed: impl IntoIterator<Item = Event>) -> Vec<Event> {
    let mut all: Vec<Event> = Vec::new();
    for event in observed {
        let is_match = |other: &&mut Event| {
            (other.epoch, other.incarnation, other.what)
                == (event.epoch, event.incarnation, event.what)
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
    all.sort_by_key(|event| std::cmp::Reverse((event.epoch, event.at)));
    all.truncate(EVENTS_MAX);
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_several_nodes_saw_is_one_event() {
        let event = |at, epoch, took_ms| Event {
            at,
            node: "a".into(),
            incarnation: 7,
            epoch,
            what: EventKind::Drains,
            took_ms,
        };
        let all = merged([
            event(1_000, 3, Some(900)),
            event(5_000, 5, Some(100)),
            event(1_100, 3, Some(1_200)),
        ]);
        assert_eq!(
            all,
            [event(5_000, 5, Some(100)), event(1_000, 3, Some(1_200))]
        );
    }

    #[test]
    fn each_view_between_two_checks_has_its_events() {
        use EventKind::{Drains, Failed, Joined, Left, Returned};
        let json =
            br#"{"epoch":1,"members":[{"node":"a","incarnation":1,"roles":"ROOMS","state":"up"}]}"#;
        let first = View::from_bytes(json).unwrap();
        let events_until = |view: &View| {
            let view = View::from_bytes(&view.to_bytes()).unwrap();
            let events = MemberWatcher::new(first.clone()).follow(&view);
            Vec::from_iter(events.into_iter().map(|event| event.what))
        };
        let then = |view: &View, state| view.with_state(Incarnation(1), state).unwrap();
        let restart = |view: &View| {
            view.with(Member {
                incarnation: Incarnation(2),
                ..first.members[0].clone()
            })
        };
        let drained = then(&first, State::Draining);

        let again = then(&then(&drained, State::Up), State::Draining);
        assert_eq!(events_until(&again), [Drains, Returned, Drains]);
        let stopped = restart(&then(&drained, State::Down));
        assert_eq!(events_until(&stopped), [Drains, Left, Joined]);
        assert_eq!(events_until(&drained.with_down(|_| true)), [Drains, Failed]);
        assert_eq!(events_until(&restart(&drained)), [Drains, Failed, Joined]);
        assert_eq!(events_until(&restart(&first)), [Failed, Joined]);
    }
}
