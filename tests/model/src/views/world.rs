//! The state of the model, its clocks, its default schedule and its safety conditions.

use std::collections::VecDeque;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash, Hasher};
use std::time::Duration;

use muster_cluster::membership::Input;
use muster_cluster::{Epoch, Member, State, View};

use super::faults::{Fault, Used};
use super::links::Frame;
use super::node::{Node, incarnation, member};
use super::store::{Call, STORE, Store};
use super::{Fence, Views};

/// The rounds in a second. The nodes read the view once in this time.
pub const SECOND: u32 = 4;
/// The round after which the exploration begins. All nodes have links and leases by then.
pub const START: u32 = SECOND;

/// Something that a node or the store will handle.
#[derive(Clone, Debug, Hash)]
pub enum Body {
    Tick,
    Frame(Frame),
    Call(Call),
    /// The answer of the store to a call of that round.
    Answer(u32, Input),
}

/// A message between two nodes, or between a node and [`STORE`].
#[derive(Clone, Debug, Hash)]
pub struct Message {
    pub from: usize,
    pub to: usize,
    pub body: Body,
}

impl Message {
    /// The name of the message if it is *decisive*: it carries a new view, or a vote
    /// that can lead to one.
    fn decisive_name(&self) -> Option<&'static str> {
        match &self.body {
            Body::Call(call) if call.is_proposal() => Some("proposal"),
            Body::Answer(_, Input::Proposed(true)) => Some("acceptance"),
            Body::Answer(_, Input::Claimed { granted: true, .. }) => Some("key"),
            Body::Frame(Frame::Input(Input::ProposalForwarded(_))) => Some("forwarded proposal"),
            Body::Frame(Frame::Input(Input::ViewReported(_))) => Some("view"),
            Body::Frame(Frame::Input(Input::Voted { agree: true, .. })) => Some("vote"),
            _ => None,
        }
    }
}

/// Facts about the history so far.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub struct Seen {
    pub lease_after_removal: bool,
    pub two_owners: bool,
    pub two_views: bool,
    /// A node has stored the removal of a live peer.
    pub removal: bool,
    /// A node has left after its drain.
    pub departure: bool,
}

/// All nodes, the network and the store.
#[derive(Clone, Debug, Hash)]
#[allow(
    clippy::derived_hash_with_manual_eq,
    reason = "equality compares the hashes"
)]
pub struct World {
    pub bounds: Views,
    pub round: u32,
    /// The node with the slow clock.
    slow: Option<usize>,
    /// One entry for each process that has started.
    pub nodes: Vec<Node>,
    pub store: Store,
    /// The messages that will arrive in this round, oldest first.
    pub queue: VecDeque<Message>,
    /// The messages that wait for a repair, oldest first.
    pub delayed: VecDeque<Message>,
    /// The current faults, sorted.
    pub faults: Vec<Fault>,
    pub used: Used,
    pub seen: Seen,
}

/// All states of an exploration have the same bounds.
impl Hash for Views {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

/// The checker identifies states by their hashes too.
impl PartialEq for World {
    fn eq(&self, other: &World) -> bool {
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        hasher.hash_one(self) == hasher.hash_one(other)
    }
}

impl World {
    /// A healthy cluster.
    pub fn new(bounds: Views, slow: Option<usize>) -> World {
        let up = |node| Member {
            state: State::Up,
            voter: true,
            ..member(node, node)
        };
        let view = View {
            epoch: Epoch(1),
            members: (0..bounds.nodes).map(up).collect(),
            ..View::default()
        };
        let mut world = World {
            bounds,
            round: 0,
            slow,
            nodes: (0..bounds.nodes)
                .map(|node| Node::new(node, node))
                .collect(),
            store: Store::new(view),
            queue: VecDeque::new(),
            delayed: VecDeque::new(),
            faults: Vec::new(),
            used: Used::default(),
            seen: Seen::default(),
        };

        while world.round < START || !world.queue.is_empty() {
            world.advance();
        }
        assert!((0..bounds.nodes).all(|node| world.acts(node)));
        world
    }

    /// The clock of a node or of the store. A round stays below 300 ms, so that no
    /// tick counts as late.
    pub fn now(&self, node: usize) -> Duration {
        let round_millis = match self.slow {
            None => 250,
            Some(slow) if slow != node => 280,
            Some(_) if self.bounds.has(Fence::ClockSpeed) => 225,
            Some(_) => 200,
        };
        Duration::from_millis(round_millis * u64::from(self.round))
    }

    /// Describes the current point of the schedule.
    pub fn position(&self) -> String {
        let round = self.round - START;
        let Some(next) = self.queue.front() else {
            return format!("after round {round}");
        };

        let name = next
            .decisive_name()
            .map_or_else(|| format!("{:?}", next.body), String::from);
        let end = |end: usize| {
            if end == STORE {
                "the store".into()
            } else {
                end.to_string()
            }
        };
        format!(
            "in round {round} before the {name} from {} to {}",
            end(next.from),
            end(next.to)
        )
    }

    /// Sends a message.
    pub fn post(&mut self, from: usize, to: usize, body: Body) {
        let is_delayed = self.faults.iter().any(|fault| fault.delays(from, to));
        let queue = if is_delayed {
            &mut self.delayed
        } else {
            &mut self.queue
        };
        queue.push_back(Message { from, to, body });
    }

    /// Runs the default schedule until an event is possible, or to the next full second, where
    /// equal histories merge.
    pub fn run(&mut self) {
        loop {
            self.advance();

            let stops = match self.queue.front() {
                Some(next) => {
                    self.may_deviate() && (self.bounds.is_fine || next.decisive_name().is_some())
                }
                None => self.may_deviate() || self.round.is_multiple_of(SECOND),
            };
            if stops {
                return;
            }
        }
    }

    /// Delivers the oldest message, or begins the next round.
    fn advance(&mut self) {
        let Some(Message { from, to, body }) = self.queue.pop_front() else {
            return self.begin_round();
        };
        match body {
            Body::Call(call) => self.execute(from, call),
            _ if !self.runs(to) => {}
            Body::Tick => self.tick(to),
            Body::Frame(frame) => self.receive(to, from, frame),
            Body::Answer(_, input) => self.step(to, input),
        }
    }

    fn begin_round(&mut self) {
        self.round += 1;
        for node in 0..self.nodes.len() {
            if self.runs(node) {
                self.post(node, node, Body::Tick);
            }
        }
    }

    /// Whether a node handles inputs.
    pub fn runs(&self, node: usize) -> bool {
        !self.nodes[node].has_ended && !self.faults.contains(&Fault::Pause(node))
    }

    /// Whether a node may act as an owner. A paused node counts, because it can
    /// continue at any moment.
    fn acts(&self, node: usize) -> bool {
        let now = if self.bounds.has(Fence::Expiry) {
            self.now(node)
        } else {
            Duration::ZERO
        };
        let is_unlimited =
            !self.bounds.has(Fence::FutureVoters) && self.view(node).voters().count() == 1;
        (is_unlimited || self.nodes[node].lease > now) && is_active(self.view(node), node)
    }

    /// The view that a node knows.
    pub fn view(&self, node: usize) -> &View {
        self.nodes[node].membership.view()
    }

    /// Whether the node of the planned join acts.
    pub fn has_joined(&self) -> bool {
        (0..self.nodes.len())
            .any(|node| self.nodes[node].name == self.bounds.nodes && self.acts(node))
    }

    /// Records violations. Each node that acts by a later view without a removed node can own
    /// slots of that node.
    pub fn check_owners(&mut self) {
        for old in 0..self.nodes.len() {
            if is_active(self.store.view(), old) || !self.acts(old) {
                continue;
            }

            let succeeds = |view: &View| view.epoch > self.view(old).epoch && !is_active(view, old);
            let has_successor =
                (0..self.nodes.len()).any(|new| self.acts(new) && succeeds(self.view(new)));
            self.seen.lease_after_removal = true;
            self.seen.two_owners |= has_successor;
        }
    }
}

/// Whether a node is up or draining in that view.
pub fn is_active(view: &View, node: usize) -> bool {
    view.member_of(incarnation(node))
        .is_some_and(Member::is_active)
}
