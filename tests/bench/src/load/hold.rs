//! Long-lived sessions that exchange messages in pairs at a fixed rate, and resume at another node
//! when their connection breaks.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::time::Duration;

use muster_testbed::body::{MessageTemplate, RunId, StampReader};
use muster_testbed::client::{ClientId, Clients, Load, Loss};
use muster_testbed::measure::{Latency, SequenceChecker, SequenceErrors};
use serde::{Deserialize, Serialize};

use super::LoadParameters;
use super::resumption::ResumableSession;

const TICK: Duration = Duration::from_millis(10);
/// The longest poll while no messages are due.
const SILENT_TICK: Duration = Duration::from_millis(100);
/// The backoff step. After n failures a client waits n steps, at most 10.
const RETRY: Duration = Duration::from_millis(100);
/// The number of attempts before a client gives up, about two minutes in total.
pub(super) const ATTEMPTS_MAX: u8 = 130;

/// The present task of the sessions.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Phase {
    /// Log in and stay connected.
    Hold,
    /// Also exchange messages.
    Talk,
    /// Exchange messages at this multiple of the rate. [`Phase::Talk`] keeps the last multiple, and
    /// discards these latencies.
    Calibrate(f64),
    /// Stop the load.
    End,
}

/// The current counts of the sessions.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Status {
    /// The number of clients.
    pub clients: usize,
    /// Clients that have logged in at least once.
    pub came: usize,
    /// Sessions that are connected now.
    pub connected: usize,
    /// Connections that broke.
    pub broken: u64,
    /// Sessions that were resumed.
    pub resumed: u64,
    /// Sessions that could not be resumed: their clients had to begin again.
    pub ended: u64,
    /// Clients that gave up.
    pub gone: u64,
    /// Attempts to connect or log in that failed.
    pub refused: u64,
    /// The reason of the first failure, or of a lost connection.
    pub why: Option<String>,
    /// Messages sent. A message of a phone-like user counts once for each expected delivery.
    pub sent: u64,
    /// Received messages, without duplicates.
    pub delivered: u64,
    /// All stanzas that phone-like users have received.
    pub stanzas: u64,
    /// Error stanzas, wrong answers and missing answers of phone-like users.
    pub failed: u64,
    /// Whether a generator sends messages.
    pub is_talking: bool,
}

/// Figures that are known at the end.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct FinalFigures {
    pub(crate) faults: SequenceErrors,
    pub(crate) latency: Vec<(u64, u64)>,
    pub(crate) away: Vec<(u64, u64)>,
}

/// Chooses the phase of the sessions from the time and their [`Status`].
pub type PhaseController = Box<dyn FnMut(Duration, &Status) -> Phase>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum MemberState {
    New,
    Up,
    Disconnected,
    GaveUp,
}

struct Member {
    state: MemberState,
    opening: bool,
    attempts: u8,
    since: Duration,
    sent: u64,
    order: SequenceChecker,
    session: ResumableSession,
}

/// N sessions, in pairs.
pub struct HeldSessions {
    concurrency: usize,
    opening: usize,
    /// Clients that may connect now, and clients that wait for their time.
    ready: VecDeque<ClientId>,
    later: BinaryHeap<Reverse<(Duration, ClientId)>>,
    members: Vec<Member>,
    run: RunId,
    bytes: usize,
    addresses: Box<dyn Fn(usize) -> String>,
    reader: StampReader,
    controller: PhaseController,
    status: Status,
    rate: f64,
    /// The multiple of the rate, and whether it was set after the last [`Phase::Talk`].
    factor: f64,
    is_calibrating: bool,
    next_at: Option<Duration>,
    next_from: usize,
    latency: Latency,
    resume_latency: Latency,
}

impl HeldSessions {
    /// Holds `count` sessions, an even number; while they talk, they send `rate` messages of about
    /// `bytes` bytes in a second, all together.
    #[must_use]
    pub fn new(
        parameters: &LoadParameters,
        count: usize,
        rate: f64,
        bytes: usize,
        controller: PhaseController,
    ) -> Self {
        let count = count - count % 2;
        let run = RunId::new();
        let member = |_| Member {
            state: MemberState::New,
            opening: false,
            attempts: 0,
            since: Duration::ZERO,
            sent: 0,
            order: SequenceChecker::default(),
            session: ResumableSession::default(),
        };
        let accounts = parameters.settings.accounts.clone();
        Self {
            concurrency: parameters.concurrency.max(1),
            opening: 0,
            ready: (0..count).collect(),
            later: BinaryHeap::new(),
            members: (0..count).map(member).collect(),
            run,
            bytes,
            addresses: Box::new(move |id| accounts.full(id)),
            reader: StampReader::new(run),
            controller,
            status: Status {
                clients: count,
                ..Status::default()
            },
            rate,
            factor: 1.0,
            is_calibrating: false,
            next_at: None,
            next_from: 0,
            latency: Latency::default(),
            resume_latency: Latency::default(),
        }
    }

    /// The current counts.
    #[must_use]
    pub fn status(&self) -> &Status {
        &self.status
    }

    /// Lost, doubled and reordered messages so far.
    #[must_use]
    pub fn faults(&self) -> SequenceErrors {
        let mut faults = SequenceErrors::default();
        for (id, member) in self.members.iter().enumerate() {
            faults += member.order.faults(self.members[id ^ 1].sent);
        }
        faults
    }

    /// The latency of messages.
    #[must_use]
    pub fn latency(&self) -> &Latency {
        &self.latency
    }

    /// From when a connection broke until its session was resumed.
    #[must_use]
    pub fn resume_latency(&self) -> &Latency {
        &self.resume_latency
    }

    fn connect(&mut self, now: Duration, clients: &mut Clients) {
        while let Some(Reverse((at, id))) = self.later.peek().copied()
            && at <= now
        {
            self.later.pop();
            self.ready.push_back(id);
        }
        while self.opening < self.concurrency
            && let Some(id) = self.ready.pop_front()
        {
            self.opening += 1;
            let member = &mut self.members[id];
            member.opening = true;
            // The node of the previous connection may be dead, so another one is tried.
            let hop = usize::from(member.attempts)
                + usize::from(member.state == MemberState::Disconnected);
            let ticket = member.session.resume_state(clients.received(id));
            clients.open_at(id, clients.target(id, hop), ticket);
        }
    }

    /// Marks a client as connected. Returns its previous state.
    fn up(&mut self, id: ClientId) -> MemberState {
        let member = &mut self.members[id];
        if std::mem::take(&mut member.opening) {
            self.opening -= 1;
        }
        self.status.connected += 1;
        member.attempts = 0;
        std::mem::replace(&mut member.state, MemberState::Up)
    }

    fn send(&mut self, id: ClientId, at: Duration, clients: &mut Clients) {
        let to = (self.addresses)(id ^ 1);
        let member = &mut self.members[id];
        let mut template = MessageTemplate::of(self.run, &to, "chat", self.bytes);
        let stanza = template.write(at, member.sent);
        clients.send(id, stanza);
        member.session.sent(stanza);
        member.sent += 1;
        self.status.sent += 1;
    }

    /// Sends all messages that are due. Disconnected clients do not write.
    fn talk(&mut self, now: Duration, clients: &mut Clients) {
        let step = Duration::from_secs_f64(1.0 / (self.rate * self.factor).max(0.001));
        let mut next_at = self.next_at.unwrap_or(now);
        while next_at <= now {
            let from = self.next_from;
            self.next_from = (from + 1) % self.members.len();
            if self.members[from].state == MemberState::Up {
                self.send(from, next_at, clients);
            }
            next_at += step;
        }
        self.next_at = Some(next_at);
    }
}

impl Load for HeldSessions {
    fn ready(&mut self, id: ClientId, clients: &mut Clients) {
        let before = self.up(id);
        let login_result = clients.take_login_result(id);
        let member = &mut self.members[id];
        if let Some(h) = login_result.resumed {
            member.session.acked(h);
            for stanza in member.session.unacked() {
                clients.send_raw(id, stanza);
            }
            self.status.resumed += 1;
            self.resume_latency
                .add(clients.now().saturating_sub(member.since));
            return;
        }
        member.session = ResumableSession::new(login_result.id);
        match before {
            MemberState::New => self.status.came += 1,
            MemberState::Up | MemberState::Disconnected | MemberState::GaveUp => {
                self.status.ended += 1
            }
        }
    }

    fn handle_sm_element(&mut self, id: ClientId, element: &[u8], _: &mut Clients) {
        self.members[id].session.handle_sm_element(element);
    }

    fn stanza(&mut self, id: ClientId, stanza: &[u8], clients: &mut Clients) {
        if !stanza.starts_with(b"<message") {
            return;
        }
        let Some((at, number)) = self.reader.read(stanza) else {
            return;
        };
        if self.members[id].order.see(number) {
            self.status.delivered += 1;
            self.latency.add(clients.now().saturating_sub(at));
        }
    }

    fn lost(&mut self, id: ClientId, why: &Loss, clients: &mut Clients) {
        let now = clients.now();
        let member = &mut self.members[id];
        self.status.why.get_or_insert_with(|| why.text.clone());
        if std::mem::take(&mut member.opening) {
            self.opening -= 1;
            self.status.refused += 1;
            member.attempts += 1;
        } else {
            self.status.broken += 1;
            self.status.connected -= 1;
            member.since = now;
            member.state = MemberState::Disconnected;
        }
        if member.attempts > ATTEMPTS_MAX {
            member.state = MemberState::GaveUp;
            self.status.gone += 1;
        } else {
            let wait = RETRY * u32::from(member.attempts.min(10));
            self.later.push(Reverse((now + wait, id)));
        }
    }

    fn tick(&mut self, clients: &mut Clients) -> Option<Duration> {
        let now = clients.now();
        self.connect(now, clients);
        match (self.controller)(now, &self.status) {
            Phase::Hold => {
                self.next_at = None;
                return Some(SILENT_TICK);
            }
            Phase::Calibrate(factor) => (self.factor, self.is_calibrating) = (factor, true),
            Phase::Talk if self.is_calibrating => {
                (self.latency, self.is_calibrating) = (Latency::default(), false)
            }
            Phase::Talk => {}
            Phase::End => return None,
        }
        self.talk(now, clients);
        Some(TICK)
    }
}
