//! Messages to offline accounts: the cost of storing and of delivering them.

use std::collections::VecDeque;
use std::time::Duration;

use muster_testbed::body::{MessageTemplate, RunId, StampReader};
use muster_testbed::client::{ClientId, Clients, Load, Loss};
use muster_testbed::measure::{Latency, SequenceChecker, SequenceErrors};

use super::ramp_up::RampUp;
use super::{LoadParameters, Report};

const TICK: Duration = Duration::from_millis(10);
/// A server is idle if it uses less CPU time than this in one sampling interval.
const IDLE_CPU_MAX: Duration = Duration::from_millis(20);
const IDLE_SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
const IDLE_WAIT_MAX: Duration = Duration::from_secs(20);
const QUIET_MAX: Duration = Duration::from_secs(10);
/// A sender splits its messages into this number of chunks. A ping after each chunk confirms
/// that it was handled.
const CHUNKS: u32 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OfflinePhase {
    LoginSenders,
    Store,
    WaitUntilIdle,
    LoginReceivers,
    Fetch,
}

/// One sender for each receiver. Client 2k writes to account 2k+1.
pub struct Offline {
    parameters: LoadParameters,
    each: u64,
    run: RunId,
    reader: StampReader,
    phase: OfflinePhase,
    since: Duration,
    /// Logs in a few clients at a time: first the senders, then the receivers.
    ramp_up: RampUp,
    waiting: VecDeque<ClientId>,
    templates: Vec<MessageTemplate>,
    sent: Vec<u64>,
    answered: Vec<u32>,
    orders: Vec<SequenceChecker>,
    busy: Duration,
    last_sample: (Duration, Duration),
    stored: (Duration, Duration),
    fetched: (Duration, Duration),
    received: u64,
    last_received_at: Duration,
    latency: Latency,
}

impl Offline {
    /// A load of `pairs` senders. Each sends `each` messages of about `bytes` bytes to a receiver
    /// that logs in later.
    #[must_use]
    pub fn new(parameters: LoadParameters, pairs: usize, each: u64, bytes: usize) -> Self {
        let run = RunId::new();
        let to = |pair: usize| parameters.settings.accounts.bare(2 * pair + 1);
        Self {
            each,
            run,
            reader: StampReader::new(run),
            phase: OfflinePhase::LoginSenders,
            since: Duration::ZERO,
            ramp_up: RampUp::of((0..pairs).map(|pair| 2 * pair), parameters.concurrency),
            waiting: (0..pairs).map(|pair| 2 * pair + 1).collect(),
            templates: (0..pairs)
                .map(|pair| MessageTemplate::of(run, &to(pair), "chat", bytes))
                .collect(),
            sent: vec![0; pairs],
            answered: vec![0; pairs],
            orders: (0..pairs).map(|_| SequenceChecker::default()).collect(),
            busy: Duration::ZERO,
            last_sample: (Duration::ZERO, Duration::ZERO),
            stored: (Duration::ZERO, Duration::ZERO),
            fetched: (Duration::ZERO, Duration::ZERO),
            received: 0,
            last_received_at: Duration::ZERO,
            latency: Latency::default(),
            parameters,
        }
    }

    /// The result of the run.
    #[must_use]
    pub fn report(&self) -> Report {
        let total: u64 = self.sent.iter().sum();
        let each = |used: Duration| used.as_secs_f64() * 1e6 / total.max(1) as f64;
        let rate = |took: Duration| total as f64 / took.as_secs_f64().max(1e-9);
        let mut faults = SequenceErrors::default();
        for (order, sent) in self.orders.iter().zip(&self.sent) {
            faults += order.faults(*sent);
        }
        Report {
            load: "offline".into(),
            clients: 2 * self.sent.len(),
            units: self.received,
            seconds: (self.stored.0 + self.fetched.0).as_secs_f64(),
            per_second: rate(self.stored.0),
            server_cpu_us: each(self.stored.1),
            fetch_cpu_us: Some(each(self.fetched.1)),
            fetched_per_second: Some(rate(self.fetched.0)),
            latency_ms: Some(self.latency.percentiles()),
            faults: Some(faults),
            memory: self.parameters.server.memory(),
            failed: self.ramp_up.failed,
            why: self.ramp_up.why.clone(),
            ..Report::default()
        }
    }

    fn set_phase(&mut self, act: OfflinePhase, now: Duration) {
        self.phase = act;
        self.since = now;
        self.busy = self.parameters.server.cpu();
        self.last_sample = (now, self.busy);
    }

    /// Sends the next chunk of a sender's messages, followed by a ping.
    fn send_chunk(&mut self, pair: usize, clients: &mut Clients) {
        let now = clients.now();
        let share = self.each.div_ceil(u64::from(CHUNKS)).max(1);
        for _ in 0..share {
            let number = self.sent[pair];
            if number >= self.each {
                return;
            }
            clients.send(2 * pair, self.templates[pair].write(now, number));
            self.sent[pair] += 1;
        }
        let ping = format!(
            "<iq type='get' id='p-{}'><ping xmlns='urn:xmpp:ping'/></iq>",
            self.run.name()
        );
        clients.send(2 * pair, ping.as_bytes());
    }

    /// Whether the server is idle, judged by its CPU time.
    fn is_server_idle(&mut self, now: Duration) -> bool {
        if now < self.last_sample.0 + IDLE_SAMPLE_INTERVAL {
            return false;
        }
        let busy = self.parameters.server.cpu();
        let (_, before) = std::mem::replace(&mut self.last_sample, (now, busy));
        busy.saturating_sub(before) < IDLE_CPU_MAX || now > self.since + IDLE_WAIT_MAX
    }

    fn advance(&mut self, now: Duration, clients: &mut Clients) -> Option<Duration> {
        match self.phase {
            OfflinePhase::LoginSenders | OfflinePhase::LoginReceivers => {
                self.ramp_up.tick(clients);
                if self.ramp_up.has_failed(now) {
                    return None;
                }
                if self.ramp_up.is_done() && self.is_server_idle(now) {
                    if self.phase == OfflinePhase::LoginSenders {
                        self.set_phase(OfflinePhase::Store, now);
                        for pair in 0..self.sent.len() {
                            self.send_chunk(pair, clients);
                        }
                    } else {
                        self.set_phase(OfflinePhase::Fetch, now);
                        self.last_received_at = now;
                        for pair in 0..self.sent.len() {
                            clients.send(2 * pair + 1, b"<presence/>");
                        }
                    }
                }
            }
            OfflinePhase::Store => {
                let all = self.sent.iter().all(|sent| *sent >= self.each);
                let answered = self.answered.iter().zip(&self.sent).all(|(n, sent)| {
                    u64::from(*n) * self.each.div_ceil(u64::from(CHUNKS)).max(1) >= *sent
                });
                if all && answered {
                    self.stored.0 = now.saturating_sub(self.since);
                    self.phase = OfflinePhase::WaitUntilIdle;
                } else if now > self.since + IDLE_WAIT_MAX * 6 {
                    return None;
                }
            }
            OfflinePhase::WaitUntilIdle => {
                if self.is_server_idle(now) {
                    self.stored.1 = self.last_sample.1.saturating_sub(self.busy);
                    let receivers = std::mem::take(&mut self.waiting);
                    let failed = self.ramp_up.failed;
                    let why = self.ramp_up.why.take();
                    self.ramp_up = RampUp::of(receivers, self.parameters.concurrency);
                    (self.ramp_up.failed, self.ramp_up.why) = (failed, why);
                    self.set_phase(OfflinePhase::LoginReceivers, now);
                }
            }
            OfflinePhase::Fetch => {
                let all = self.received >= self.sent.iter().sum();
                let quiet = now > self.last_received_at + QUIET_MAX;
                if all || quiet {
                    self.fetched.0 = self.last_received_at.saturating_sub(self.since);
                    // Work after the last message, such as removing stored messages,
                    // is part of the cost.
                    if self.is_server_idle(now) || quiet {
                        self.fetched.1 = self.parameters.server.cpu().saturating_sub(self.busy);
                        return None;
                    }
                }
            }
        }
        Some(TICK)
    }
}

impl Load for Offline {
    fn ready(&mut self, _: ClientId, clients: &mut Clients) {
        self.ramp_up.ready(clients.now());
    }

    fn stanza(&mut self, id: ClientId, stanza: &[u8], clients: &mut Clients) {
        let pair = id / 2;
        if id.is_multiple_of(2) {
            if stanza.starts_with(b"<iq") {
                self.answered[pair] += 1;
                if self.sent[pair] < self.each {
                    self.send_chunk(pair, clients);
                }
            }
            return;
        }
        if let Some((_, number)) = self.reader.read(stanza)
            && self.orders[pair].see(number)
        {
            let now = clients.now();
            (self.received, self.last_received_at) = (self.received + 1, now);
            self.latency.add(now.saturating_sub(self.since));
        }
    }

    fn lost(&mut self, _: ClientId, why: &Loss, _: &mut Clients) {
        self.ramp_up.lost(&why.text);
    }

    fn tick(&mut self, clients: &mut Clients) -> Option<Duration> {
        self.advance(clients.now(), clients)
    }
}
