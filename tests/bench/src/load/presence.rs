//! Measures the cost of presence broadcasts (RFC 6121 §4.4) in groups whose members are all
//! contacts of each other.

use std::time::Duration;

use memchr::memmem::{find, find_iter};
use muster_testbed::body::{RunId, StampReader};
use muster_testbed::client::{ClientId, Clients, Load, Loss};
use muster_testbed::measure::{Latency, SequenceChecker, SequenceErrors};

use super::ramp_up::RampUp;
use super::window::Window;
use super::{LoadParameters, Report};

const TICK: Duration = Duration::from_millis(10);
const QUIET_MAX: Duration = Duration::from_secs(3);
/// The time limit for all subscriptions to be approved.
const SUBSCRIBE_TIME_MAX: Duration = Duration::from_secs(300);

#[derive(Default)]
struct Group {
    sent: u64,
    received: u64,
}

/// Groups of members who all see each other.
pub struct Groups {
    parameters: LoadParameters,
    members: usize,
    ramp_up: RampUp,
    groups: Vec<Group>,
    /// The number of subscriptions that each client still needs. `None` until its
    /// roster has arrived.
    wanted: Vec<Option<usize>>,
    orders: Vec<SequenceChecker>,
    run: RunId,
    reader: StampReader,
    asked: bool,
    subscribe_deadline: Option<Duration>,
    window: Option<Window>,
    delivered: u64,
    sent: u64,
    latency: Latency,
    last_received_at: Duration,
    stopped: bool,
}

impl Groups {
    /// A load of `groups` groups with `members` clients each. The members of a group change
    /// their presence in turn.
    #[must_use]
    pub fn new(parameters: LoadParameters, groups: usize, members: usize) -> Self {
        let count = groups * members;
        let run = RunId::new();
        Self {
            ramp_up: RampUp::new(count, parameters.concurrency),
            parameters,
            members,
            groups: (0..groups).map(|_| Group::default()).collect(),
            wanted: vec![None; count],
            orders: (0..count).map(|_| SequenceChecker::default()).collect(),
            run,
            reader: StampReader::of(run, "<status>"),
            asked: false,
            subscribe_deadline: None,
            window: None,
            delivered: 0,
            sent: 0,
            latency: Latency::default(),
            last_received_at: Duration::ZERO,
            stopped: false,
        }
    }

    /// The result of the run.
    #[must_use]
    pub fn report(&self) -> Report {
        let mut report = Report {
            load: "presence".into(),
            clients: self.ramp_up.ready,
            ..Report::default()
        };
        if let Some(window) = &self.window {
            window.fill(&mut report, self.delivered);
        }
        report.sent_per_second = Some(self.sent as f64 / report.seconds.max(1e-9));
        let mut faults = SequenceErrors::default();
        for (id, order) in self.orders.iter().enumerate() {
            faults += order.faults(self.groups[id / self.members].sent);
        }
        report.faults = Some(faults);
        report.latency_ms = Some(self.latency.percentiles());
        report.failed = self.ramp_up.failed;
        report.why = self.ramp_up.why.clone();
        report
    }

    fn others(&self, id: ClientId) -> impl Iterator<Item = ClientId> + use<> {
        let first = id - id % self.members;
        (first..first + self.members).filter(move |other| *other != id)
    }

    /// Subscribes to all other members, unless the roster has them already.
    fn subscribe(&mut self, id: ClientId, roster: &[u8], clients: &mut Clients) {
        let friends = find_iter(roster, "'both'").count() + find_iter(roster, "\"both\"").count();
        let missing = (self.members - 1).saturating_sub(friends);
        self.wanted[id] = Some(missing);
        if missing == 0 {
            return;
        }
        self.wanted[id] = Some(self.members - 1);
        for other in self.others(id) {
            let to = clients.settings().accounts.bare(other);
            clients.send(
                id,
                format!("<presence type='subscribe' to='{to}'/>").as_bytes(),
            );
        }
    }

    fn answer(&mut self, id: ClientId, stanza: &[u8], clients: &mut Clients) {
        if has(stanza, "subscribed") {
            if let Some(Some(wanted)) = self.wanted.get_mut(id) {
                *wanted = wanted.saturating_sub(1);
            }
        } else if has(stanza, "subscribe") {
            let from = self
                .others(id)
                .map(|other| clients.settings().accounts.bare(other));
            let from = from
                .into_iter()
                .find(|from| find(stanza, from.as_bytes()).is_some());
            if let Some(from) = from {
                clients.send(
                    id,
                    format!("<presence type='subscribed' to='{from}'/>").as_bytes(),
                );
            }
        }
    }

    fn send_presence(&mut self, number: usize, clients: &mut Clients) {
        let group = &mut self.groups[number];
        let from = number * self.members + usize::try_from(group.sent).unwrap_or(0) % self.members;
        let stamp = self.run.stamp(clients.now(), group.sent);
        let stanza = format!("<presence><status>{stamp}on the way</status></presence>");
        // A client is not its own contact.
        self.orders[from].see(group.sent);
        group.sent += 1;
        clients.send(from, stanza.as_bytes());
        if self.window.as_ref().is_some_and(Window::is_open) {
            self.sent += 1;
        }
    }

    fn on_presence(&mut self, id: ClientId, stanza: &[u8], clients: &mut Clients) {
        let Some((at, number)) = self.reader.read(stanza) else {
            return;
        };
        let own = usize::try_from(number).unwrap_or(0) % self.members == id % self.members;
        if own || self.window.is_none() {
            return;
        }
        let now = clients.now();
        self.last_received_at = now;
        if !self.orders[id].see(number) {
            return;
        }
        if self.window.as_ref().is_some_and(Window::is_open) {
            self.delivered += 1;
            self.latency.add(now.saturating_sub(at));
        }
        let group = &mut self.groups[id / self.members];
        group.received += 1;
        if !self.stopped && group.received >= group.sent * (self.members as u64 - 1) {
            self.send_presence(id / self.members, clients);
        }
    }

    fn prepare(&mut self, now: Duration, clients: &mut Clients) -> Option<Duration> {
        self.ramp_up.tick(clients);
        if self.ramp_up.has_failed(now) || self.subscribe_deadline.is_some_and(|by| now > by) {
            self.ramp_up
                .why
                .get_or_insert_with(|| "not all became contacts".to_owned());
            return None;
        }
        if self.ramp_up.is_done() && !self.asked {
            self.asked = true;
            self.subscribe_deadline = Some(now + SUBSCRIBE_TIME_MAX);
            let ask = b"<iq type='get' id='roster'><query xmlns='jabber:iq:roster'/></iq>";
            for id in 0..self.wanted.len() {
                clients.send(id, ask);
            }
        }
        if self.wanted.iter().all(|wanted| *wanted == Some(0)) {
            self.window = Some(Window::after(now, &self.parameters));
            self.last_received_at = now;
            for group in 0..self.groups.len() {
                self.send_presence(group, clients);
            }
        }
        Some(TICK)
    }
}

impl Load for Groups {
    fn ready(&mut self, id: ClientId, clients: &mut Clients) {
        clients.send(id, b"<presence/>");
        self.ramp_up.ready(clients.now());
    }

    fn stanza(&mut self, id: ClientId, stanza: &[u8], clients: &mut Clients) {
        if stanza.starts_with(b"<presence") {
            if has(stanza, "<status>") {
                self.on_presence(id, stanza, clients);
            } else {
                self.answer(id, stanza, clients);
            }
        } else if has(stanza, "result") && self.wanted[id].is_none() {
            self.subscribe(id, stanza, clients);
        }
    }

    fn lost(&mut self, _: ClientId, why: &Loss, _: &mut Clients) {
        self.ramp_up.lost(&why.text);
    }

    fn tick(&mut self, clients: &mut Clients) -> Option<Duration> {
        let now = clients.now();
        let Some(window) = &mut self.window else {
            return self.prepare(now, clients);
        };
        window.tick(now);
        if !window.is_over() {
            return Some(TICK);
        }
        self.stopped = true;
        let quiet = now.saturating_sub(self.last_received_at) > QUIET_MAX;
        let others = self.members as u64 - 1;
        let all = self
            .groups
            .iter()
            .all(|group| group.received >= group.sent * others);
        (!quiet && !all).then_some(TICK)
    }
}

fn has(stanza: &[u8], what: &str) -> bool {
    find(stanza, what.as_bytes()).is_some()
}
