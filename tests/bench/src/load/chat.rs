//! Pairs of clients that exchange messages, either as fast as answers arrive (closed loop) or at a
//! fixed rate (open loop).

use std::time::Duration;

use muster_testbed::body::{MessageTemplate, RunId, StampReader};
use muster_testbed::client::{ClientId, Clients, Load, Loss};
use muster_testbed::measure::{Latency, SequenceChecker, SequenceErrors};

use super::ramp_up::RampUp;
use super::window::Window;
use super::{LoadParameters, Report};

const TICK: Duration = Duration::from_millis(10);
/// The shortest timeout of a poll. For shorter waits the load spins.
const POLL_MIN: Duration = Duration::from_millis(1);
/// A message that has not arrived this long after the last one counts as lost.
const QUIET_MAX: Duration = Duration::from_secs(3);

/// How fast messages are sent.
#[derive(Clone, Copy, Debug)]
pub enum Pace {
    /// Each client has this many of its messages in progress.
    Closed(u32),
    /// This many messages in a second, of all clients together, whether or not the server keeps up.
    /// Their latency counts from when they should have been sent.
    Open(f64),
}

/// Clients 2k and 2k+1 write to each other.
pub struct Chat {
    parameters: LoadParameters,
    pace: Pace,
    ramp_up: RampUp,
    templates: Vec<MessageTemplate>,
    sent: Vec<u64>,
    orders: Vec<SequenceChecker>,
    reader: StampReader,
    window: Option<Window>,
    /// When an open loop sends its next message.
    next_at: Duration,
    next_from: usize,
    /// The distance between the ids of senders: 1 if both clients of a pair write.
    sender_step: usize,
    quiet_max: Duration,
    latency: Latency,
    delivered: u64,
    /// The number of received messages, measured or not, and the time of the last one.
    received: u64,
    last_received_at: Duration,
    stopped: bool,
}

impl Chat {
    /// A load of `count` clients, an even number, that send messages of about `bytes` bytes.
    #[must_use]
    pub fn new(parameters: LoadParameters, count: usize, pace: Pace, bytes: usize) -> Self {
        let count = count - count % 2;
        let run = RunId::new();
        let to = |id: usize| parameters.settings.accounts.full(id ^ 1);
        Self {
            templates: (0..count)
                .map(|id| MessageTemplate::of(run, &to(id), "chat", bytes))
                .collect(),
            ramp_up: RampUp::new(count, parameters.concurrency),
            parameters,
            pace,
            sent: vec![0; count],
            orders: (0..count).map(|_| SequenceChecker::default()).collect(),
            reader: StampReader::new(run),
            window: None,
            next_at: Duration::ZERO,
            next_from: 0,
            sender_step: 1,
            quiet_max: QUIET_MAX,
            latency: Latency::default(),
            delivered: 0,
            received: 0,
            last_received_at: Duration::ZERO,
            stopped: false,
        }
    }

    /// Lets only the first client of each pair write.
    pub(crate) fn one_way(self) -> Self {
        Self {
            sender_step: 2,
            ..self
        }
    }

    /// Waits for this time before missing messages count as lost.
    pub(crate) fn with_quiet_max(self, quiet_max: Duration) -> Self {
        Self { quiet_max, ..self }
    }

    /// Routes all messages through the component with this domain.
    pub(crate) fn through(mut self, domain: &str, bytes: usize) -> Self {
        let accounts = &self.parameters.settings.accounts;
        let to = |id: usize| format!("{}@{domain}", accounts.account(id ^ 1).name);
        let template = |id| MessageTemplate::of(self.reader.run(), &to(id), "chat", bytes);
        self.templates = (0..self.sent.len()).map(template).collect();
        self
    }

    /// The result of the run.
    #[must_use]
    pub fn report(&self) -> Report {
        let load = match self.pace {
            Pace::Closed(_) => "chat",
            Pace::Open(_) => "chat at a rate",
        };
        let mut report = Report {
            load: load.into(),
            clients: self.ramp_up.ready,
            ..Report::default()
        };
        if let Some(window) = &self.window {
            window.fill(&mut report, self.delivered);
        }
        let mut faults = SequenceErrors::default();
        for (id, order) in self.orders.iter().enumerate() {
            faults += order.faults(self.sent[id ^ 1]);
        }
        report.faults = Some(faults);
        report.latency_ms = Some(self.latency.percentiles());
        report.failed = self.ramp_up.failed;
        report.why = self.ramp_up.why.clone();
        report
    }

    /// The number of messages that arrived, measured or not.
    #[must_use]
    pub fn arrived(&self) -> u64 {
        self.received
    }

    fn send(&mut self, id: ClientId, at: Duration, clients: &mut Clients) {
        let number = self.sent[id];
        self.sent[id] += 1;
        clients.send(id, self.templates[id].write(at, number));
    }

    fn begin(&mut self, now: Duration, clients: &mut Clients) {
        self.window = Some(Window::after(now, &self.parameters));
        self.next_at = now;
        self.last_received_at = now;
        if let Pace::Closed(window) = self.pace {
            for id in (0..self.sent.len())
                .step_by(self.sender_step)
                .flat_map(|id| std::iter::repeat_n(id, window as usize))
            {
                self.send(id, now, clients);
            }
        }
    }

    /// Sends all messages that are due, and returns the time until the next one.
    fn keep_pace(&mut self, now: Duration, clients: &mut Clients) -> Duration {
        let Pace::Open(rate) = self.pace else {
            return TICK;
        };
        let step = Duration::from_secs_f64(1.0 / rate.max(0.001));
        while self.next_at <= now {
            self.send(self.next_from, self.next_at, clients);
            self.next_from = (self.next_from + self.sender_step) % self.sent.len();
            self.next_at += step;
        }
        let wait = self.next_at.saturating_sub(now);
        if wait > POLL_MIN {
            TICK.min(wait - POLL_MIN)
        } else {
            Duration::ZERO
        }
    }
}

impl Load for Chat {
    fn ready(&mut self, id: ClientId, clients: &mut Clients) {
        if clients.settings().purpose == muster_testbed::client::Purpose::Session {
            clients.send(id, b"<presence/>");
        }
        self.ramp_up.ready(clients.now());
    }

    fn stanza(&mut self, id: ClientId, stanza: &[u8], clients: &mut Clients) {
        if !stanza.starts_with(b"<message") {
            return;
        }
        let Some((at, number)) = self.reader.read(stanza) else {
            return;
        };
        let now = clients.now();
        self.last_received_at = now;
        if !self.orders[id].see(number) {
            return;
        }
        self.received += 1;
        if self.window.as_ref().is_some_and(Window::is_open) {
            self.delivered += 1;
            self.latency.add(now.saturating_sub(at));
        }
        if !self.stopped && matches!(self.pace, Pace::Closed(_)) {
            self.send(id ^ 1, now, clients);
        }
    }

    fn lost(&mut self, _: ClientId, why: &Loss, _: &mut Clients) {
        self.ramp_up.lost(&why.text);
    }

    fn tick(&mut self, clients: &mut Clients) -> Option<Duration> {
        let now = clients.now();
        let Some(window) = &mut self.window else {
            self.ramp_up.tick(clients);
            if self.ramp_up.has_failed(now) {
                return None;
            }
            if self.ramp_up.is_done() {
                self.begin(now, clients);
                return Some(Duration::ZERO);
            }
            return Some(TICK);
        };
        window.tick(now);
        if !window.is_over() {
            return Some(self.keep_pace(now, clients));
        }
        self.stopped = true;
        let quiet = now.saturating_sub(self.last_received_at) > self.quiet_max;
        let all = self.received >= self.sent.iter().sum();
        (!quiet && !all).then_some(TICK)
    }
}
