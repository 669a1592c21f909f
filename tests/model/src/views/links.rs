//! Connections and pings, in place of `cluster/src/link/`. A connection delivers
//! its frames in order.

use std::mem::take;
use std::time::Duration;

use muster_cluster::membership::Input;
use muster_cluster::{Epoch, State};

use super::Fence;
use super::node::{incarnation, index};
use super::world::{Body, Message, World};

/// A peer that leaves so many pings unanswered counts as silent, and gets no promise.
const UNANSWERED_MAX: u8 = 4;

/// A message on a connection.
#[derive(Clone, Debug, Hash)]
pub enum Frame {
    Ping(Duration),
    /// The time of the ping, if the answer is a promise.
    Pong(Option<Duration>),
    Input(Input),
    Closed,
}

/// One end of a link.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub struct Link {
    is_up: bool,
    /// The time of the peer's last sign of life.
    pub heard: Duration,
    /// The time of the last ping that got a promise.
    pub answered: Duration,
    unanswered: u8,
    known_epoch: Epoch,
}

impl World {
    /// Whether the node's view has the peer as a member that is not down.
    pub fn wants_link(&self, node: usize, peer: usize) -> bool {
        let member = self.view(node).member_of(incarnation(peer));
        self.nodes[node].name != self.nodes[peer].name
            && member.is_some_and(|it| it.state != State::Down)
    }

    /// Whether the network works in both directions.
    pub fn is_open(&self, node: usize, peer: usize) -> bool {
        !self
            .faults
            .iter()
            .any(|fault| fault.blocks(node, peer) || fault.blocks(peer, node))
    }

    /// Tries to establish a missing link. The handshake takes no time.
    pub fn dial(&mut self, node: usize, peer: usize) {
        if self.nodes[node].links[peer].is_up
            || self.nodes[peer].links[node].is_up
            || !self.is_open(node, peer)
        {
            return;
        }

        if self.nodes[peer].has_ended {
            self.step(node, Input::Gone(incarnation(peer)));
        } else if self.runs(peer) && self.wants_link(peer, node) {
            self.connect(node, peer);
            self.connect(peer, node);
        } else if self.runs(peer) {
            self.step(peer, Input::UnknownNode);
        }
    }

    fn connect(&mut self, node: usize, peer: usize) {
        let answered = self.nodes[node].links[peer].answered;
        self.nodes[node].links[peer] = Link {
            is_up: true,
            heard: self.now(node),
            answered,
            ..Link::default()
        };
        self.drop_frames(node, peer);

        let epoch = self.view(node).epoch;
        self.send(
            node,
            peer,
            Frame::Input(Input::EpochKnown(incarnation(node), epoch)),
        );
        if epoch > self.view(peer).epoch {
            self.send(
                node,
                peer,
                Frame::Input(Input::ViewReported(self.view(node).clone())),
            );
        }
        self.step(node, Input::Up(incarnation(peer)));
    }

    /// Closes one end of a link, and tells the node's state machine.
    pub fn close(&mut self, node: usize, peer: usize) {
        if self.nodes[node].links[peer].is_up {
            self.disconnect(node, peer);
            self.refresh_peer(node, peer);
            self.step(node, Input::Lost(incarnation(peer)));
        }
    }

    /// Closes one end of a link. The peer can still read earlier frames, unless a fault of the
    /// network has delayed them.
    pub fn disconnect(&mut self, node: usize, peer: usize) {
        if !take(&mut self.nodes[node].links[peer].is_up) {
            return;
        }

        self.drop_frames(peer, node);
        if self.faults.iter().any(|fault| fault.blocks(node, peer)) {
            self.drop_frames(node, peer);
        }
        if self.nodes[peer].links[node].is_up {
            self.post(node, peer, Body::Frame(Frame::Closed));
        }
    }

    fn drop_frames(&mut self, from: usize, to: usize) {
        let is_other = |message: &Message| message.from != from || message.to != to;
        self.queue.retain(is_other);
        self.delayed.retain(is_other);
    }

    /// Sends a frame if the node has a link to the peer.
    pub fn send(&mut self, node: usize, peer: usize, frame: Frame) {
        if self.nodes[node].links[peer].is_up {
            self.post(node, peer, Body::Frame(frame));
        }
    }

    /// Sends an input to all linked peers.
    pub fn broadcast(&mut self, node: usize, input: &Input) {
        for peer in 0..self.nodes.len() {
            self.send(node, peer, Frame::Input(input.clone()));
        }
    }

    /// Sends a ping.
    pub fn ping(&mut self, node: usize, peer: usize) {
        let link = &mut self.nodes[node].links[peer];
        link.unanswered = UNANSWERED_MAX.min(link.unanswered + 1);
        self.send(node, peer, Frame::Ping(self.now(node)));
    }

    /// Handles a frame from a peer.
    pub fn receive(&mut self, node: usize, peer: usize, frame: Frame) {
        let now = self.now(node);
        let link = &mut self.nodes[node].links[peer];
        if !link.is_up {
            return;
        }

        match frame {
            Frame::Closed => return self.close(node, peer),
            Frame::Pong(_) => link.unanswered = 0,
            Frame::Input(Input::EpochKnown(_, epoch)) => link.known_epoch = epoch,
            _ => {}
        }
        if link.unanswered < UNANSWERED_MAX {
            link.heard = now;
        }

        match frame {
            Frame::Ping(sent) => self.answer_ping(node, peer, sent),
            Frame::Pong(Some(sent)) => self.count_promise(node, peer, sent),
            Frame::Input(input) => {
                if let Input::VoteRequested { suspect, .. } = input
                    && self.wants_link(node, index(suspect))
                {
                    self.refresh_peer(node, index(suspect));
                }
                self.step(node, input);
            }
            Frame::Pong(None) | Frame::Closed => {}
        }
    }

    fn answer_ping(&mut self, node: usize, peer: usize, sent: Duration) {
        let own = &self.nodes[node];
        let is_heard = own.links[peer].unanswered < UNANSWERED_MAX;
        // At time zero, no resignation has taken effect.
        let at = if self.bounds.has(Fence::Resignation) {
            own.stepped_at
        } else {
            Duration::ZERO
        };
        let promises =
            own.membership.promises(incarnation(peer), at) || !self.bounds.has(Fence::BindingVote);
        self.send(
            node,
            peer,
            Frame::Pong((is_heard && promises).then_some(sent)),
        );
    }

    fn count_promise(&mut self, node: usize, peer: usize, sent: Duration) {
        let since = if self.bounds.has(Fence::PingTime) {
            sent
        } else {
            self.now(node)
        };
        if self.nodes[node].links[peer].known_epoch <= self.view(node).epoch
            || !self.bounds.has(Fence::PongEpoch)
        {
            self.nodes[node].links[peer].answered = since;
        }
    }
}
