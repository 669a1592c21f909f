//! Traffic on a cluster with faults. Sessions are resumed at any node, and all
//! messages are recorded.

mod connect;
mod context;
mod habits;
mod session;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::StdRng;

pub(crate) use context::TrafficContext;
use habits::Habits;
use session::{Session, SessionState};

use crate::history::{Kind, Message, Placement, SharedHistory};
use crate::traffic::{Traffic, WRONG_PASSWORDS};
use crate::trial::Plan;
use muster_testbed::body::StampReader;
use muster_testbed::client::{ClientId, Clients, Load, Loss};

const TICK: Duration = Duration::from_millis(10);
/// Interval between requests for an acknowledgement.
const ASK_EVERY: Duration = Duration::from_millis(500);
/// Time limit for all clients to log in for the first time.
const LOGIN_TIME_MAX: Duration = Duration::from_secs(90);
/// How long messages are composed after all faults were removed.
const SERVICE: Duration = Duration::from_secs(4);
/// Time limit for the last messages to arrive after that.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(40);

/// With sites, the last message has arrived when none has arrived for this time.
const SETTLE: Duration = Duration::from_millis(1500);

/// Signals between the clients and the thread that injects faults.
#[derive(Debug, Default)]
pub struct Signals {
    /// All clients have logged in.
    pub began: AtomicBool,
    /// All faults are healed, and none follows.
    pub healed: AtomicBool,
    /// The run has failed and must stop.
    pub broken: AtomicBool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    LoggingIn,
    Running,
    Serving { until: Duration },
    Draining { until: Duration },
    Querying { until: Duration },
    Done,
}

/// All traffic of a run.
pub struct TrafficDriver {
    shared_history: SharedHistory,
    signals: Arc<Signals>,
    rng: StdRng,
    habits: Habits,
    /// A tick visits every client, so it does not follow each poll.
    next_tick: Duration,
    sessions: Vec<Session>,
    reader: StampReader,
    traffic: Vec<Box<dyn Traffic>>,
    /// The traffic to which each client belongs.
    owner: Vec<usize>,
    phase: Phase,
    /// For each client: the targets to which it connects.
    targets: Vec<Range<usize>>,
    /// Whether a fault needs all clients to be silent.
    is_paused: bool,
    /// Whether devices with a wrong password share an address with the clients.
    has_wrong_passwords: bool,
}

impl TrafficDriver {
    /// Traffic on the nodes of a plan; client ids are given out in the order of the list.
    #[must_use]
    pub fn new(
        traffic: Vec<Box<dyn Traffic>>,
        plan: &Plan,
        shared_history: SharedHistory,
        signals: Arc<Signals>,
    ) -> Self {
        let owner: Vec<_> = traffic
            .iter()
            .enumerate()
            .flat_map(|(index, traffic)| std::iter::repeat_n(index, traffic.clients()))
            .collect();
        Self {
            shared_history,
            signals,
            rng: StdRng::seed_from_u64(plan.seed),
            habits: if plan.overload.is_some() {
                Habits::WebChat
            } else {
                Habits::Prompt
            },
            next_tick: Duration::ZERO,
            sessions: owner.iter().map(|_| Session::new()).collect(),
            reader: StampReader::default(),
            traffic,
            targets: vec![0..plan.nodes; owner.len()],
            owner,
            phase: Phase::LoggingIn,
            is_paused: false,
            has_wrong_passwords: plan.loads.iter().any(|load| load == WRONG_PASSWORDS),
        }
    }

    /// How many clients there are.
    #[must_use]
    pub fn count(&self) -> usize {
        self.owner.len()
    }

    /// Clients that have their accounts at the second cluster.
    #[must_use]
    pub fn remote_clients(&self) -> std::ops::Range<ClientId> {
        let far = self
            .traffic
            .iter()
            .map(|traffic| traffic.remote_clients())
            .find(|far| !far.is_empty());
        far.unwrap_or_default()
    }

    /// The sites of each client.
    #[must_use]
    pub fn placements(&self, sites: usize) -> Vec<Placement> {
        let all = self.traffic.iter();
        all.flat_map(|traffic| {
            (0..traffic.clients()).map(move |index| traffic.placement(index, sites))
        })
        .collect()
    }

    /// Names the targets to which each client connects.
    pub fn set_targets(&mut self, targets: Vec<Range<usize>>) {
        self.targets = targets;
    }

    /// Calls one kind of traffic with its context.
    fn with<T>(
        &mut self,
        index: usize,
        clients: &mut Clients,
        act: impl FnOnce(&mut dyn Traffic, &mut TrafficContext<'_>) -> T,
    ) -> T {
        let mut context = TrafficContext {
            clients,
            sessions: &mut self.sessions,
            shared_history: &self.shared_history,
            reader: &self.reader,
            now: self.shared_history.now(),
            composing: !self.is_paused
                && matches!(self.phase, Phase::Running | Phase::Serving { .. }),
        };
        act(&mut *self.traffic[index], &mut context)
    }

    /// Moves on to the next phase when it is time.
    fn advance(&mut self, clients: &mut Clients) {
        let now = self.shared_history.now();
        if self.signals.broken.load(Ordering::Relaxed) {
            self.phase = Phase::Done;
        }
        self.phase = match self.phase {
            Phase::LoggingIn if self.is_in_or_closed() || clients.now() > LOGIN_TIME_MAX => {
                self.signals.began.store(true, Ordering::Relaxed);
                Phase::Running
            }
            Phase::Running if self.signals.healed.load(Ordering::Relaxed) => {
                self.shared_history.write().final_state.healed_at = now;
                Phase::Serving {
                    until: now + SERVICE,
                }
            }
            Phase::Serving { until } if now > until => {
                for index in 0..self.traffic.len() {
                    self.with(index, clients, |traffic, context| traffic.drain(context));
                }
                Phase::Draining {
                    until: now + DRAIN_TIME_MAX,
                }
            }
            Phase::Draining { until } if now > until || self.is_quiet() => {
                for index in 0..self.traffic.len() {
                    self.with(index, clients, |traffic, context| {
                        traffic.query_final_state(context)
                    });
                }
                Phase::Querying {
                    until: now + DRAIN_TIME_MAX,
                }
            }
            Phase::Querying { until } if now > until || self.is_answered() => {
                self.record_final_state();
                Phase::Done
            }
            phase => phase,
        };
    }

    fn is_in_or_closed(&self) -> bool {
        self.sessions
            .iter()
            .all(|session| matches!(session.state, SessionState::Online | SessionState::Closed))
    }

    /// Whether no message or answer is outstanding.
    fn is_quiet(&self) -> bool {
        let owed = self.sessions.iter().any(|session| {
            session.state != SessionState::Closed && (session.has_unacked() || !session.is_online())
        });
        let history = self.shared_history.write();
        let missing = history.messages.iter().any(|message| {
            let awaited = message.kind != Kind::Room && message.refused_at.is_none();
            awaited
                && message.acked_at.is_some()
                && message.arrived_at.is_none()
                && !history.needs_catch_up(message)
                && !history.may_be_rolled_back(message)
        });
        // A room's last messages reach the occupants at other sites after their acknowledgement.
        let since_receipt = self.shared_history.now().saturating_sub(
            history
                .receipts
                .last()
                .map_or(Duration::ZERO, |last| last.at),
        );
        let is_reflected = |message: &Message| {
            message.composed_at < history.final_state.healed_at
                || message.arrived_at.or(message.refused_at).is_some()
        };
        let is_settled = || since_receipt > SETTLE && history.messages.iter().all(is_reflected);
        !owed && !missing && (history.sites.is_none() || is_settled())
    }

    fn is_answered(&self) -> bool {
        let owed = self
            .sessions
            .iter()
            .any(|session| session.is_online() && session.has_unacked());
        !owed && self.traffic.iter().all(|traffic| traffic.is_answered())
    }

    /// Counts the stanzas that each live session has sent, and those that the server has handled.
    fn record_final_state(&self) {
        let of = |session: &Session| Some((session.id?, session.sent(), session.acked()));
        let counts = self
            .sessions
            .iter()
            .filter(|session| session.is_online())
            .filter_map(of)
            .collect();
        let mut history = self.shared_history.write();
        history.final_state.counts = counts;
        for traffic in self.traffic.iter() {
            traffic.conclude(&mut history);
        }
    }
}

impl Load for TrafficDriver {
    fn ready(&mut self, id: ClientId, clients: &mut Clients) {
        self.on_login(id, clients);
    }

    fn stanza(&mut self, id: ClientId, stanza: &[u8], clients: &mut Clients) {
        self.with(self.owner[id], clients, |traffic, context| {
            traffic.on_stanza(id, stanza, context)
        });
    }

    fn handle_sm_element(&mut self, id: ClientId, element: &[u8], _: &mut Clients) {
        if !element.starts_with(b"<a") {
            return;
        }
        self.sessions[id].asked_at = None;
        if let Some(h) =
            muster_testbed::client::attribute(element, "h").and_then(|h| h.parse().ok())
        {
            self.handled(id, h);
        }
    }

    fn heard(&mut self, id: ClientId) {
        self.sessions[id].heard_at = self.shared_history.now();
    }

    fn lost(&mut self, id: ClientId, why: &Loss, _: &mut Clients) {
        self.on_disconnect(id, why);
    }

    fn tick(&mut self, clients: &mut Clients) -> Option<Duration> {
        let now = self.shared_history.now();
        if now < self.next_tick {
            return Some(self.next_tick - now);
        }
        self.next_tick = now + TICK;
        self.follow_overload(clients);
        self.is_paused = self.shared_history.write().is_paused();
        self.maintain_connections(clients);
        for index in 0..self.traffic.len() {
            self.with(index, clients, |traffic, context| traffic.tick(context));
        }
        self.advance(clients);
        (self.phase != Phase::Done).then_some(TICK)
    }
}
