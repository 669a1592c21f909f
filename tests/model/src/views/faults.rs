//! The deviations from the default schedule: faults, their repairs and planned operations.

use std::mem::take;
use std::ops::RangeInclusive;

use muster_cluster::membership::{DesiredState, Input};

use super::node::Node;
use super::store::STORE;
use super::world::{Message, SECOND, START, World};
use super::{Event, Planned};

/// The last round for a fault or a planned operation. The removal of a silent node takes less time.
const FAULT_ROUND_MAX: u32 = START + 4 * SECOND;
/// The last round for a repair.
const REPAIR_ROUND_MAX: u32 = START + 6 * SECOND;
/// The last round of a history.
const ROUND_MAX: u32 = START + 8 * SECOND;

/// A fault. Each `usize` is a node, or the store at one end of a cut or a stall.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Fault {
    /// The process dies, and its port refuses connections. The repair starts a new
    /// process of that name.
    Crash(usize),
    /// The process stands still, while its clock runs.
    Pause(usize),
    /// The node reaches neither its peers nor the store.
    Isolate(usize),
    /// Messages wait in both directions. They are lost if their link closes.
    Cut(usize, usize),
    /// Messages from the first to the second wait.
    Stall(usize, usize),
    /// The first node closes its link to the second, as after a timeout. This needs no repair.
    Reset(usize, usize),
    /// The node's open calls time out, but the store still executes them. This needs no repair.
    Timeout(usize),
}

impl Fault {
    /// Whether the network carries nothing in that direction.
    pub fn blocks(self, from: usize, to: usize) -> bool {
        match self {
            Fault::Isolate(node) => (from == node) != (to == node),
            Fault::Cut(first, second) => [(from, to), (to, from)].contains(&(first, second)),
            _ => self == Fault::Stall(from, to),
        }
    }

    /// Whether a message in that direction waits for the repair.
    pub fn delays(self, from: usize, to: usize) -> bool {
        self.blocks(from, to) || self == Fault::Pause(to)
    }
}

/// The deviations of a history so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Used {
    planned: bool,
    faults: u8,
    repairs: u8,
}

impl World {
    fn next_in_script(&self) -> Option<&(Event, RangeInclusive<u32>)> {
        let Used {
            planned,
            faults,
            repairs,
        } = self.used;
        self.bounds
            .script
            .get(usize::from(u8::from(planned) + faults + repairs))
    }

    fn scripted_events(&self, events: &mut Vec<Event>) {
        let Some((event, rounds)) = self.next_in_script() else {
            return events.push(Event::Continue);
        };
        let round = self.round - START;
        events.extend(rounds.contains(&round).then_some(*event));
        events.extend((round <= *rounds.end()).then_some(Event::Continue));
    }

    fn may_fail(&self) -> bool {
        self.used.faults < self.bounds.faults && self.round <= FAULT_ROUND_MAX
    }

    fn may_repair(&self) -> bool {
        self.used.repairs < self.bounds.repairs
            && self.round <= REPAIR_ROUND_MAX
            && !self.faults.is_empty()
    }

    fn possible_operation(&self) -> Option<Planned> {
        self.bounds
            .planned
            .filter(|_| !self.used.planned && self.round <= FAULT_ROUND_MAX)
    }

    /// Whether the bounds permit a further deviation.
    pub fn may_deviate(&self) -> bool {
        if !self.bounds.script.is_empty() {
            return self.next_in_script().is_some();
        }
        self.may_fail() || self.may_repair() || self.possible_operation().is_some()
    }

    /// Lists all events that can happen next.
    pub fn events(&self, events: &mut Vec<Event>) {
        let is_first = self.used == Used::default();
        if self.round >= ROUND_MAX {
            return;
        }
        if !self.bounds.script.is_empty() {
            return self.scripted_events(events);
        }
        if is_first && let Some(fault) = self.bounds.first {
            return events.push(Event::Fail(fault));
        }

        if self.may_fail() {
            let faults = self.possible_faults().into_iter();
            events.extend(
                faults
                    .filter(|fault| !self.faults.contains(fault))
                    .map(Event::Fail),
            );
        }
        if self.may_repair() {
            events.extend(self.faults.iter().copied().map(Event::Repair));
        }
        match self.possible_operation() {
            Some(Planned::Join) => events.push(Event::Join),
            Some(Planned::Drain) => {
                events.extend(
                    (0..self.nodes.len())
                        .filter(|node| self.runs(*node))
                        .map(Event::Drain),
                );
            }
            None => {}
        }
        if !is_first || (self.bounds.is_fine && self.round <= START + SECOND) {
            events.push(Event::Continue);
        }
    }

    /// Between rounds, a fault can affect each node and link. Within a round, it
    /// affects the next message.
    fn possible_faults(&self) -> Vec<Fault> {
        let of_node = |node| [Fault::Crash(node), Fault::Pause(node), Fault::Isolate(node)];
        let live = || (0..self.nodes.len()).filter(|node| !self.nodes[*node].has_ended);
        let mut faults = Vec::new();

        let Some(&Message { from, to, .. }) = self.queue.front() else {
            for node in live() {
                let others = live().filter(|peer| *peer > node).chain([STORE]);
                faults.extend(of_node(node));
                faults.extend(others.map(|other| Fault::Cut(node, other)));
            }
            return faults;
        };

        let node = if to == STORE { from } else { to };
        if self.runs(node) {
            faults.extend(of_node(node));
        }
        if self.runs(node) && from != to {
            let timeout = if [from, to].contains(&STORE) {
                Fault::Timeout(node)
            } else {
                Fault::Reset(to, from)
            };
            faults.extend([Fault::Stall(from, to), timeout]);
        }
        faults
    }

    /// Applies an event.
    pub fn play(&mut self, event: Event) {
        match event {
            Event::Continue => return self.run(),
            Event::Join => self.start(self.bounds.nodes),
            Event::Drain(node) => self.step(node, Input::DesiredState(DesiredState::Draining)),
            Event::Fail(fault) => self.fail(fault),
            Event::Repair(fault) => self.repair(fault),
        }
        self.used.planned |= matches!(event, Event::Join | Event::Drain(_));

        // The faults decide again which messages wait.
        for message in take(&mut self.delayed)
            .into_iter()
            .chain(take(&mut self.queue))
        {
            self.post(message.from, message.to, message.body);
        }
    }

    fn start(&mut self, name: usize) {
        self.nodes.push(Node::new(name, self.nodes.len()));
    }

    fn fail(&mut self, fault: Fault) {
        self.used.faults += 1;
        match fault {
            Fault::Reset(node, peer) => return self.close(node, peer),
            Fault::Timeout(node) => return self.time_out_calls(node, 0),
            Fault::Crash(node) => self.end(node),
            _ => {}
        }

        self.faults.push(fault);
        self.faults.sort_unstable();
    }

    fn repair(&mut self, fault: Fault) {
        self.used.repairs += 1;
        self.faults.retain(|other| *other != fault);
        if let Fault::Crash(node) = fault {
            self.start(self.nodes[node].name);
        }
    }
}
