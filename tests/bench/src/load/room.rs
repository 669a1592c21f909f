//! Measures the cost of fan-out in rooms whose occupants send messages in turn (XEP-0045).

use std::time::Duration;

use memchr::memmem::find;
use muster_testbed::body::{MessageTemplate, RunId, StampReader};
use muster_testbed::client::{ClientId, Clients, Load, Loss};
use muster_testbed::measure::{Latency, SequenceChecker, SequenceErrors};

use super::ramp_up::RampUp;
use super::window::Window;
use super::{LoadParameters, Report};

const TICK: Duration = Duration::from_millis(10);
const QUIET_MAX: Duration = Duration::from_secs(3);
/// The time limit for all clients to enter their rooms.
const ENTER_MAX: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Entry {
    Outside,
    Entering,
    Inside,
}

struct Room {
    address: String,
    template: MessageTemplate,
    sent: u64,
    received: u64,
}

/// R rooms of K occupants.
pub struct Rooms {
    parameters: LoadParameters,
    occupants: usize,
    window_size: u64,
    ramp_up: RampUp,
    rooms: Vec<Room>,
    places: Vec<Entry>,
    inside: usize,
    orders: Vec<SequenceChecker>,
    reader: StampReader,
    enter_by: Option<Duration>,
    window: Option<Window>,
    sent: u64,
    delivered: u64,
    latency: Latency,
    last_received_at: Duration,
    stopped: bool,
}

impl Rooms {
    /// Fills `rooms` rooms of `conference` with `occupants` each; in each room `window`
    /// messages are in progress.
    #[must_use]
    pub fn new(
        parameters: LoadParameters,
        conference: &str,
        rooms: usize,
        occupants: usize,
        window: u32,
        bytes: usize,
    ) -> Self {
        // Rooms of an earlier run may still be there.
        let run = RunId::new();
        let room = |number| {
            let address = format!("bench-{}-{number}@{conference}", run.name());
            Room {
                template: MessageTemplate::of(run, &address, "groupchat", bytes),
                address,
                sent: 0,
                received: 0,
            }
        };
        let count = rooms * occupants;
        Self {
            ramp_up: RampUp::new(count, parameters.concurrency),
            parameters,
            occupants,
            window_size: u64::from(window.max(1)),
            rooms: (0..rooms).map(room).collect(),
            places: vec![Entry::Outside; count],
            inside: 0,
            orders: (0..count).map(|_| SequenceChecker::default()).collect(),
            reader: StampReader::new(run),
            enter_by: None,
            window: None,
            sent: 0,
            delivered: 0,
            latency: Latency::default(),
            last_received_at: Duration::ZERO,
            stopped: false,
        }
    }

    /// The result of the run.
    #[must_use]
    pub fn report(&self) -> Report {
        let mut report = Report {
            load: "room".into(),
            clients: self.inside,
            ..Report::default()
        };
        if let Some(window) = &self.window {
            window.fill(&mut report, self.delivered);
        }
        report.sent_per_second = Some(self.sent as f64 / report.seconds.max(1e-9));
        let mut faults = SequenceErrors::default();
        for (id, order) in self.orders.iter().enumerate() {
            faults += order.faults(self.rooms[id / self.occupants].sent);
        }
        report.faults = Some(faults);
        report.latency_ms = Some(self.latency.percentiles());
        report.failed = self.ramp_up.failed;
        report.why = self.ramp_up.why.clone();
        report
    }

    fn enter(&mut self, id: ClientId, clients: &mut Clients) {
        self.places[id] = Entry::Entering;
        let room = &self.rooms[id / self.occupants].address;
        let stanza = format!(
            "<presence to='{room}/n{id}'><x xmlns='http://jabber.org/protocol/muc'><history maxstanzas='0'/></x></presence>"
        );
        clients.send(id, stanza.as_bytes());
    }

    /// The first occupant accepts the default configuration (XEP-0045 §10.1.2).
    /// Then the others enter.
    fn entered(&mut self, id: ClientId, clients: &mut Clients) {
        self.places[id] = Entry::Inside;
        self.inside += 1;
        if id.is_multiple_of(self.occupants) {
            let room = &self.rooms[id / self.occupants].address;
            let stanza = format!(
                "<iq type='set' id='open' to='{room}'><query xmlns='http://jabber.org/protocol/muc#owner'>\
                 <x xmlns='jabber:x:data' type='submit'/></query></iq>"
            );
            clients.send(id, stanza.as_bytes());
        }
    }

    fn send(&mut self, number: usize, clients: &mut Clients) {
        let room = &mut self.rooms[number];
        let from =
            number * self.occupants + usize::try_from(room.sent).unwrap_or(0) % self.occupants;
        let stanza = room.template.write(clients.now(), room.sent);
        room.sent += 1;
        clients.send(from, stanza);
        if self.window.as_ref().is_some_and(Window::is_open) {
            self.sent += 1;
        }
    }

    fn on_message(&mut self, id: ClientId, stanza: &[u8], clients: &mut Clients) {
        let Some((at, number)) = self.reader.read(stanza) else {
            return;
        };
        let now = clients.now();
        self.last_received_at = now;
        if !self.orders[id].see(number) {
            return;
        }
        if self.window.as_ref().is_some_and(Window::is_open) {
            self.delivered += 1;
            self.latency.add(now.saturating_sub(at));
        }
        let room = &mut self.rooms[id / self.occupants];
        room.received += 1;
        // The next message is sent when all occupants have received the oldest one.
        if !self.stopped
            && room.received
                >= (room.sent + 1).saturating_sub(self.window_size) * self.occupants as u64
        {
            self.send(id / self.occupants, clients);
        }
    }
}

impl Load for Rooms {
    fn ready(&mut self, id: ClientId, clients: &mut Clients) {
        clients.send(id, b"<presence/>");
        self.ramp_up.ready(clients.now());
    }

    fn stanza(&mut self, id: ClientId, stanza: &[u8], clients: &mut Clients) {
        if stanza.starts_with(b"<message") {
            self.on_message(id, stanza, clients);
        } else if stanza.starts_with(b"<presence") {
            let own = self.places[id] == Entry::Entering
                && (find(stanza, b"'110'").is_some() || find(stanza, b"\"110\"").is_some());
            if own {
                self.entered(id, clients);
            } else if self.places[id] == Entry::Entering && find(stanza, b"<error").is_some() {
                self.ramp_up.lost(&String::from_utf8_lossy(stanza));
            }
        } else if find(stanza, b"open").is_some() && find(stanza, b"result").is_some() {
            for other in id + 1..id + self.occupants {
                self.enter(other, clients);
            }
        }
    }

    fn lost(&mut self, _: ClientId, why: &Loss, _: &mut Clients) {
        self.ramp_up.lost(&why.text);
    }

    fn tick(&mut self, clients: &mut Clients) -> Option<Duration> {
        let now = clients.now();
        let Some(window) = &mut self.window else {
            self.ramp_up.tick(clients);
            if self.ramp_up.has_failed(now) || self.enter_by.is_some_and(|by| now > by) {
                self.ramp_up
                    .why
                    .get_or_insert_with(|| "not all could enter".to_owned());
                return None;
            }
            if self.ramp_up.is_done() && self.enter_by.is_none() {
                self.enter_by = Some(now + ENTER_MAX);
                for room in 0..self.rooms.len() {
                    self.enter(room * self.occupants, clients);
                }
            }
            if self.inside == self.places.len() {
                self.window = Some(Window::after(now, &self.parameters));
                self.last_received_at = now;
                for _ in 0..self.window_size {
                    for room in 0..self.rooms.len() {
                        self.send(room, clients);
                    }
                }
            }
            return Some(TICK);
        };
        window.tick(now);
        if !window.is_over() {
            return Some(TICK);
        }
        self.stopped = true;
        let quiet = now.saturating_sub(self.last_received_at) > QUIET_MAX;
        let all = self
            .rooms
            .iter()
            .all(|room| room.received >= room.sent * self.occupants as u64);
        (!quiet && !all).then_some(TICK)
    }
}
