//! Passes inputs to the server's [`Membership`] and performs its effects, in place of
//! `cluster/src/driver.rs`.

use std::sync::Arc;
use std::time::Duration;

use muster_cluster::membership::{DesiredState, Effect, GossipEntry, Input, Membership};
use muster_cluster::{Incarnation, Limits, Member, NodeId, Roles, State, View};

use super::Fence;
use super::links::{Frame, Link};
use super::store::{CALL_ROUNDS_MAX, Request};
use super::world::World;

/// Three nodes and one restart, or two nodes and two restarts.
const PROCESSES_MAX: usize = 4;

/// One process. Its index in the world gives its incarnation.
#[derive(Clone, Debug, Hash)]
pub struct Node {
    /// The name stays the same over restarts.
    pub name: usize,
    pub membership: Arc<Membership>,
    /// The end of the lease, as the last step has published it.
    pub lease: Duration,
    /// The time of the last step, which has also published the promises.
    pub stepped_at: Duration,
    pub links: [Link; PROCESSES_MAX],
    /// The process has crashed, has left, or has learned of its removal.
    pub has_ended: bool,
}

impl Node {
    /// A process that has just started.
    pub fn new(name: usize, node: usize) -> Node {
        Node {
            name,
            membership: Arc::new(Membership::new(
                member(name, node),
                DesiredState::Up,
                false,
                &Limits::default(),
            )),
            lease: Duration::ZERO,
            stepped_at: Duration::ZERO,
            links: Default::default(),
            has_ended: false,
        }
    }
}

/// The incarnation of the process with that index.
pub fn incarnation(node: usize) -> Incarnation {
    Incarnation(node as u64 + 1)
}

/// The index of the process with that incarnation.
pub fn index(incarnation: Incarnation) -> usize {
    incarnation.0 as usize - 1
}

/// The entry with which a process joins.
pub fn member(name: usize, node: usize) -> Member {
    Member {
        node: NodeId::new(&format!("n{name}")).expect("a valid name"),
        incarnation: incarnation(node),
        started: None,
        zone: String::new(),
        weight: 100,
        share_percent: Member::SHARE_FULL,
        roles: Roles::all(),
        state: State::Joining,
        voter: false,
        link: None,
        gossip: None,
        messages: 1,
    }
}

impl World {
    /// The periodic work of a node. A draining node has no slots to move, so it leaves.
    pub fn tick(&mut self, node: usize) {
        self.time_out_calls(node, CALL_ROUNDS_MAX);
        for peer in 0..self.nodes.len() {
            if self.wants_link(node, peer) {
                self.dial(node, peer);
                self.refresh_peer(node, peer);
                self.ping(node, peer);
            }
        }

        let own = self.view(node).member_of(incarnation(node));
        let is_drained = own.is_some_and(|own| own.state == State::Draining);
        self.step(
            node,
            if is_drained {
                Input::DesiredState(DesiredState::Gone)
            } else {
                Input::Tick
            },
        );
    }

    /// Tells a node what its link and gossip know about a peer. Gossip passes at once, also
    /// through a third node.
    pub fn refresh_peer(&mut self, node: usize, peer: usize) {
        let relays = |via| self.runs(via) && self.is_open(node, via) && self.is_open(via, peer);
        let gossiped = self.bounds.has_gossip.then(|| {
            let alive = self.runs(peer) && (0..self.nodes.len()).any(relays);
            let theirs = &self.nodes[peer].membership;
            let missing = if alive {
                theirs.missing(self.now(peer))
            } else {
                0
            };
            GossipEntry {
                alive,
                missing,
                register: Some(theirs.is_register_up()),
            }
        });

        let link = self.nodes[node].links[peer];
        let status = Input::PeerStatus {
            peer: incarnation(peer),
            heard: link.heard,
            answered: link.answered,
            gossiped,
        };
        for effect in self.handle(node, status) {
            self.perform(node, effect);
        }
    }

    /// Passes an input to the state machine.
    pub fn handle(&mut self, node: usize, input: Input) -> Vec<Effect> {
        let now = self.now(node);
        let mut effects = Vec::new();
        Arc::make_mut(&mut self.nodes[node].membership).handle(input, now, &mut effects);
        effects
    }

    /// Handles one input, publishes the lease, and performs the effects.
    pub fn step(&mut self, node: usize, input: Input) {
        if self.nodes[node].has_ended {
            return;
        }

        let effects = self.handle_with_omission(node, input);
        if !self.keeps_lease(node) {
            self.nodes[node].lease = self.nodes[node].membership.lease();
        }
        self.nodes[node].stepped_at = self.now(node);
        self.check_owners();

        for effect in effects {
            self.perform(node, effect);
        }
        if self.nodes[node].membership.left() {
            self.end(node);
        }
    }

    fn perform(&mut self, node: usize, effect: Effect) {
        let by = incarnation(node);
        match effect {
            Effect::Load => self.call(node, Request::Load),
            Effect::Claim {
                epoch,
                requested_at,
            } => self.call(
                node,
                Request::Claim {
                    epoch,
                    requested_at,
                },
            ),
            Effect::Propose { expected, view } => self.call(
                node,
                Request::Propose {
                    expected,
                    view: Arc::new(view),
                },
            ),
            Effect::ForwardProposal { to, view } => {
                self.send(
                    node,
                    index(to),
                    Frame::Input(Input::ProposalForwarded(view)),
                );
            }
            Effect::Adopt { view, broadcast } => self.adopt(node, view, broadcast),
            Effect::RequestVotes { suspect } if !self.bounds.has(Fence::Majority) => {
                let epoch = self.view(node).epoch;
                self.forge(node, |by| Input::Voted {
                    by,
                    epoch,
                    suspect,
                    agree: true,
                });
            }
            Effect::RequestVotes { suspect } => {
                self.broadcast(node, &Input::VoteRequested { by, suspect })
            }
            Effect::Vote {
                to,
                epoch,
                suspect,
                agree,
            } => {
                let agree = agree || !self.bounds.has(Fence::Promise);
                self.send(
                    node,
                    index(to),
                    Frame::Input(Input::Voted {
                        by,
                        epoch,
                        suspect,
                        agree,
                    }),
                );
            }
            Effect::Reset(peer) => self.close(node, index(peer)),
            Effect::Evicted | Effect::Replaced | Effect::Refused(_) => self.end(node),
        }
    }

    /// Gives a node an input from each peer, which that peer has not sent.
    fn forge(&mut self, node: usize, input: impl Fn(Incarnation) -> Input) {
        for peer in (0..self.nodes.len()).filter(|peer| *peer != node) {
            self.step(node, input(incarnation(peer)));
        }
    }

    fn adopt(&mut self, node: usize, view: View, broadcast: bool) {
        let epoch = view.epoch;
        self.seen.two_views |= !self.store.is_only_view_of_epoch(&view);

        for peer in 0..self.nodes.len() {
            if !self.wants_link(node, peer) {
                self.disconnect(node, peer);
                self.nodes[node].links[peer] = Link::default();
            }
        }

        if broadcast {
            self.broadcast(node, &Input::ViewReported(view));
        }
        self.broadcast(node, &Input::EpochKnown(incarnation(node), epoch));
        if !self.bounds.has(Fence::KnownVoters) {
            self.forge(node, |peer| Input::EpochKnown(peer, epoch));
        }
    }

    /// Ends a process. Its state is dropped, so that more histories merge.
    pub fn end(&mut self, node: usize) {
        for peer in 0..self.nodes.len() {
            self.disconnect(node, peer);
        }

        self.seen.departure |= self.nodes[node].membership.left();
        self.nodes[node] = Node {
            has_ended: true,
            ..Node::new(self.nodes[node].name, node)
        };
    }
}
