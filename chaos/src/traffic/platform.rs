//! The four users of [`muster_kit::platform`], who check a wall and unread counts.

use std::time::Duration;

use muster_kit::platform::{PlatformProbe, USERS};
use muster_testbed::client::ClientId;

use super::{Size, Traffic};
use crate::driver::TrafficContext;
use crate::history::History;

/// The interval between the turns of a user, and between its requests for the final state.
const INTERVAL: Duration = Duration::from_millis(400);
const QUERY_INTERVAL: Duration = Duration::from_millis(100);
/// A user pauses with this number of unacknowledged stanzas.
const IN_FLIGHT_MAX: usize = 30;

struct Platform {
    first: ClientId,
    size: Size,
    probes: Vec<PlatformProbe>,
    next: Duration,
    is_querying: bool,
}

pub(super) fn make(first: ClientId, size: &Size) -> Box<dyn Traffic> {
    Box::new(Platform {
        first,
        size: size.clone(),
        probes: vec![],
        next: Duration::ZERO,
        is_querying: false,
    })
}

impl Traffic for Platform {
    fn clients(&self) -> usize {
        USERS
    }

    fn bound(&mut self, id: ClientId, context: &mut TrafficContext<'_>) {
        for stanza in self.probes[id - self.first].begin_session() {
            context.send(id, stanza);
        }
    }

    fn on_stanza(&mut self, id: ClientId, stanza: &[u8], context: &mut TrafficContext<'_>) {
        if let Some(answer) = self.probes[id - self.first].receive(&String::from_utf8_lossy(stanza))
        {
            context.send(id, answer);
        }
    }

    fn tick(&mut self, context: &mut TrafficContext<'_>) {
        for user in self.probes.len()..USERS {
            let addresses = std::array::from_fn(|user| context.full(self.first + user));
            self.probes
                .push(PlatformProbe::new(user, &addresses, &self.size.conference));
            self.probes[user].loses_markers = self.size.has_defects;
            context.open(self.first + user);
        }
        if context.now < self.next {
            return;
        }
        self.next = context.now
            + if self.is_querying {
                QUERY_INTERVAL
            } else {
                INTERVAL
            };
        for (id, probe) in (self.first..).zip(&mut self.probes) {
            if !context.is_online(id) || context.in_flight(id) >= IN_FLIGHT_MAX {
                continue;
            }
            if self.is_querying {
                if let Some(stanza) = probe.query_final_state() {
                    context.send(id, stanza);
                }
            } else if context.composing {
                for stanza in probe.compose() {
                    context.send(id, stanza);
                }
            }
        }
    }

    fn query_final_state(&mut self, _: &mut TrafficContext<'_>) {
        self.is_querying = true;
    }

    fn is_answered(&self) -> bool {
        self.probes.iter().all(PlatformProbe::is_done)
    }

    fn conclude(&self, history: &mut History) {
        let state = history.final_state.platform.get_or_insert_default();
        state.wall_violations = self
            .probes
            .iter()
            .flat_map(PlatformProbe::wall_violations)
            .collect();
        state.unread_violations = self
            .probes
            .iter()
            .flat_map(PlatformProbe::unread_violations)
            .collect();
    }
}
