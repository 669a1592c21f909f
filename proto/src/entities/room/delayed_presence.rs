//! Presence of occupants that exceeds the rate limit of the room. The newest presence of each
//! connection waits, so all occupants learn its final state.
//!
//! The room cannot refuse such a presence, because a client takes an error as a sign that it has
//! left the room. `Room::update` delays it instead, and the room's timer calls
//! `retry_delayed_presence`.

use std::collections::BTreeMap;
use std::time::Duration;

use jid::FullJid;
use serde::{Deserialize, Serialize};

use super::Room;
use super::join::LARGE_ROOM_PRESENCE_BYTES_MAX;
use super::pending_broadcasts::changes_per_step;
use crate::entities::hooks::{State, States};
use crate::entities::machine::{ClusterTime, Step};
use crate::ns;
use crate::stanza::{Facts, Stanza};
use crate::xml::el;

/// The time between two attempts. The budget of a user allows one
/// more presence by then.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// The waiting presence of each connection, as XML.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DelayedPresence {
    waiting: BTreeMap<FullJid, String>,
    next: ClusterTime,
}

/// A change of [`DelayedPresence`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum DelayedChange {
    /// The waiting presence of a connection is replaced or removed.
    Set(FullJid, Option<String>),
    /// The time of the next attempt.
    Retry(ClusterTime),
}

impl State for DelayedPresence {
    type Change = DelayedChange;
    const NAME: &'static str = "delayed-presence";
    const IS_TRANSIENT: bool = true;

    fn apply(&mut self, change: DelayedChange) {
        match change {
            DelayedChange::Set(from, Some(xml)) => drop(self.waiting.insert(from, xml)),
            DelayedChange::Set(from, None) => drop(self.waiting.remove(&from)),
            DelayedChange::Retry(next) => self.next = next,
        }

        if self.waiting.is_empty() {
            self.next = ClusterTime::default();
        }
    }

    fn next_timer(&self) -> Option<ClusterTime> {
        (!self.waiting.is_empty()).then_some(self.next)
    }
}

impl DelayedPresence {
    /// Whether a presence of this connection waits, among the states of a room.
    pub(super) fn is_waiting(states: &States, from: &FullJid) -> bool {
        states
            .get::<Self>()
            .is_some_and(|delayed| delayed.waiting.contains_key(from))
    }

    fn of(states: &States, from: &FullJid) -> Option<Stanza> {
        let xml = states.get::<Self>()?.waiting.get(from)?;
        Stanza::parse(xml.as_bytes()).ok()
    }
}

impl Room {
    /// Keeps a presence until the rate limit allows it. It replaces an older one of the connection.
    /// If the older one had the `<x/>` of a join, that element is kept, because the client still
    /// waits for the occupant list and the history.
    pub(super) fn delay_presence(
        &mut self,
        from: &FullJid,
        stanza: &Stanza,
        step: &mut Step<'_, Self>,
    ) {
        // The room removes a state that equals its default, so `None` means that nothing waits.
        let is_first = self.features.get::<DelayedPresence>().is_none();
        let enters = stanza
            .child("x", ns::MUC)
            .or_else(|| DelayedPresence::of(&self.features, from)?.child("x", ns::MUC));

        let mut stanza = stanza.clone();
        // Waiting presences are replicated state, so large content is dropped. The content of a
        // hidden occupant (`hidden.rs`) is never shown anyway.
        let is_hidden = self
            .occupants
            .by_session(from)
            .is_some_and(|it| it.is_hidden);
        if is_hidden || stanza.content_bytes() > LARGE_ROOM_PRESENCE_BYTES_MAX {
            stanza.set_children([]);
            // `extra` has the non-standard attributes of the stanza.
            stanza.extra = None;
            stanza.lang = None;
        }

        stanza.remove(Facts::MUC, |child| child.is("x", ns::MUC));
        if let Some(x) = &enters {
            stanza.push(x);
        }

        // The `<x/>` can be large too. An empty one still marks the presence as a join.
        if stanza.content_bytes() > 2 * LARGE_ROOM_PRESENCE_BYTES_MAX {
            stanza.id = None;
            stanza.set_children(enters.map(|_| el("x", ns::MUC)).iter());
        }

        let xml = String::from_utf8_lossy(&stanza.to_xml()).into_owned();
        self.change_state::<DelayedPresence>(&DelayedChange::Set(from.clone(), Some(xml)), step);
        if is_first {
            self.change_state::<DelayedPresence>(
                &DelayedChange::Retry(step.now.after(RETRY_DELAY)),
                step,
            );
        }
    }

    /// Removes the waiting presence of a connection, because the connection has sent a newer one.
    pub(super) fn cancel_delayed_presence(&mut self, from: &FullJid, step: &mut Step<'_, Self>) {
        if DelayedPresence::is_waiting(&self.features, from) {
            self.change_state::<DelayedPresence>(&DelayedChange::Set(from.clone(), None), step);
        }
    }

    /// Broadcasts the waiting presences that the budget allows now.
    pub(super) fn retry_delayed_presence(&mut self, step: &mut Step<'_, Self>) {
        let due = self
            .features
            .get::<DelayedPresence>()
            .filter(|delayed| delayed.next <= step.now);
        let Some(senders) = due.map(|delayed| delayed.waiting.keys().cloned().collect::<Vec<_>>())
        else {
            return;
        };

        self.change_state::<DelayedPresence>(
            &DelayedChange::Retry(step.now.after(RETRY_DELAY)),
            step,
        );

        // Each presence goes to all visible occupants, so one step sends only a limited number.
        let mut allowed = changes_per_step(&self.occupants);
        for from in senders {
            if self.occupants.by_session(&from).is_none() {
                self.cancel_delayed_presence(&from, step);
            // `charge_presence` takes the cost from the rate limit. If it fails, the presence waits
            // for the next attempt.
            } else if allowed > 0 && self.charge_presence(&from, step).is_ok() {
                allowed -= 1;
                let stanza = DelayedPresence::of(&self.features, &from);
                self.cancel_delayed_presence(&from, step);
                if let Some(stanza) = stanza {
                    self.show_update(&from, &stanza, step);
                }
            }
        }
    }
}
