//! The views, the links and the events of the model.

use std::collections::VecDeque;

use muster_cluster::handover::{Action, Transfer};
use muster_cluster::{Epoch, Incarnation, Lsn, State};

use crate::Scenario;
use crate::node::{Entity, Node, Step};

/// A set of changes of the entity, with one bit for each.
pub type Changes = u8;

/// The states of the nodes that can own the slot, in the order of its preference list.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct View(Vec<State>);

impl View {
    fn in_state(&self, state: State) -> impl Iterator<Item = usize> {
        (0..self.0.len()).filter(move |node| self.0[*node] == state)
    }

    pub fn owner(&self) -> usize {
        self.in_state(State::Up)
            .chain(self.in_state(State::Draining))
            .next()
            .expect("one owner is left")
    }

    pub fn backup(&self) -> Option<usize> {
        self.in_state(State::Up).nth(1)
    }

    /// The state of any node. The sender is always up.
    fn state(&self, node: usize) -> State {
        self.0.get(node).copied().unwrap_or(State::Up)
    }

    pub fn is_dead(&self, node: usize) -> bool {
        self.state(node) == State::Down
    }

    pub fn is_active(&self, node: usize) -> bool {
        matches!(self.state(node), State::Up | State::Draining)
    }
}

/// A message of the sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Delivery {
    pub number: u8,
    pub first_epoch: Epoch,
}

/// A message on a link.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Message {
    Snapshot(Lsn, Changes),
    Confirm(Lsn),
    Revoke,
    Revoked,
    Handover(Changes, Vec<Incarnation>),
    SlotsMoved(Transfer),
    Delivery(Delivery),
    Answer(u8),
}

/// Anything that can happen next. Each `usize` is a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// The next view gives a node this state.
    NewView(usize, State),
    /// The entity changes. The owner loads it from the store if necessary.
    Change(usize),
    /// The entity is idle. It revokes its replicas, or ends if it has none.
    End(usize),
    /// The sender sends its next message.
    Send,
    ApplyView(usize),
    Receive {
        from: usize,
        to: usize,
    },
    /// The entity moves to the next owner.
    Leave(usize),
    /// A node learns which views the others have acknowledged.
    Advance(usize),
    Flushed(usize),
    /// A node answers the request of a new owner.
    AnswerRequest {
        from: usize,
        to: usize,
        transfer: Transfer,
    },
}

/// The state of the model.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct World {
    /// The index of a view is its epoch.
    pub views: Vec<View>,
    /// The sender, if there is one, is the last node.
    pub nodes: Vec<Node>,
    /// For each pair of nodes, the messages in order. Each has the epoch of its sender.
    links: Vec<VecDeque<(Epoch, Message)>>,
    /// The changes whose effects were released. The store has them.
    pub committed: Changes,
    pub sent: u8,
    /// The last message that an owner has handled.
    pub handled: u8,
    /// The last answer that the sender has got.
    pub answered: u8,
    pub has_disorder: bool,
    planned_left: u8,
    faults_left: u8,
    changes_left: u8,
    messages_left: u8,
}

impl World {
    pub fn new(scenario: &Scenario, joining: Option<usize>) -> Self {
        let state = |node| {
            if joining == Some(node) {
                State::Joining
            } else {
                State::Up
            }
        };
        let count = scenario.nodes + usize::from(scenario.messages > 0);
        Self {
            views: vec![View((0..scenario.nodes).map(state).collect())],
            nodes: vec![Node::default(); count],
            links: vec![VecDeque::new(); count * count],
            committed: 0,
            sent: 0,
            handled: 0,
            answered: 0,
            has_disorder: false,
            planned_left: scenario.planned,
            faults_left: scenario.faults,
            changes_left: scenario.changes,
            messages_left: scenario.messages,
        }
    }

    pub fn entities(&self) -> impl Iterator<Item = &Entity> {
        self.nodes.iter().filter_map(|node| node.entity.as_ref())
    }

    pub fn newest_view(&self) -> &View {
        &self.views[self.views.len() - 1]
    }

    /// The view that a node has applied.
    pub fn view_of(&self, node: usize) -> &View {
        &self.views[self.nodes[node].epoch.0 as usize]
    }

    /// The other active members by that view.
    pub fn others(&self, node: usize) -> impl Iterator<Item = usize> {
        (0..self.nodes.len())
            .filter(move |other| *other != node && self.view_of(node).is_active(*other))
    }

    fn last_epoch(&self) -> Epoch {
        Epoch(self.views.len() as u64 - 1)
    }

    fn link(&self, from: usize, to: usize) -> &VecDeque<(Epoch, Message)> {
        &self.links[from * self.nodes.len() + to]
    }

    pub fn link_mut(&mut self, from: usize, to: usize) -> &mut VecDeque<(Epoch, Message)> {
        &mut self.links[from * self.nodes.len() + to]
    }

    /// The newest epoch whose acknowledgement can have reached a node from all members. It follows
    /// their older messages.
    pub fn acknowledged_epoch(&self, node: usize) -> Epoch {
        let of = |other: usize| {
            self.link(other, node)
                .front()
                .map_or(self.nodes[other].epoch, |first| first.0)
        };
        self.others(node)
            .map(of)
            .fold(self.nodes[node].epoch, Epoch::min)
    }

    fn live_nodes(&self) -> impl Iterator<Item = usize> {
        (0..self.nodes.len()).filter(|node| !self.newest_view().is_dead(*node))
    }

    /// Adds the events that operators, faults and users cause.
    pub fn outside_events(&self, events: &mut Vec<Event>) {
        let view = self.newest_view();
        let owners = || (0..view.0.len()).filter(|node| !view.is_dead(*node));

        for node in owners() {
            if self.planned_left > 0 {
                let state = if view.state(node) == State::Up {
                    State::Draining
                } else {
                    State::Up
                };
                events.push(Event::NewView(node, state));
            }
            if self.faults_left > 0
                && view.is_active(node)
                && owners().any(|it| it != node && view.is_active(it))
            {
                events.push(Event::NewView(node, State::Down));
            }

            let Node {
                handover, entity, ..
            } = &self.nodes[node];
            let has_started = self.view_of(node).owner() == node && !handover.is_arriving();
            if self.changes_left > 0 && entity.as_ref().map_or(has_started, Entity::is_committed) {
                events.push(Event::Change(node));
            }
            if has_started && entity.as_ref().is_some_and(Entity::is_quiet) {
                events.push(Event::End(node));
            }
        }

        if self.messages_left > 0 {
            events.push(Event::Send);
        }
    }

    /// Adds the events that the nodes cause by themselves.
    pub fn protocol_events(&self, events: &mut Vec<Event>) {
        for me in self.live_nodes() {
            let node = &self.nodes[me];
            if node.epoch < self.last_epoch() {
                events.push(Event::ApplyView(me));
            }
            for from in 0..self.nodes.len() {
                if self
                    .link(from, me)
                    .front()
                    .is_some_and(|(epoch, _)| *epoch <= node.epoch)
                {
                    events.push(Event::Receive { from, to: me });
                }
            }
            if node
                .entity
                .as_ref()
                .is_some_and(|entity| entity.leaving.is_some() && entity.is_quiet())
            {
                events.push(Event::Leave(me));
            }

            let mut advanced = node.handover.clone();
            advanced.next(node.conditions(self.acknowledged_epoch(me)));
            if advanced != node.handover {
                events.push(Event::Advance(me));
            }

            let is_alive = |other: usize| !self.newest_view().is_dead(other);
            let is_flushed = self.others(me).all(|other| self.link(me, other).is_empty());
            if node.handover.running() == Some(Action::Flush) && is_flushed {
                events.push(Event::Flushed(me));
            }

            for (asked, transfer) in node.handover.requests() {
                let from = asked.0 as usize;
                let has_view = is_alive(from) && self.nodes[from].epoch == node.epoch;
                if has_view
                    && self.link(from, me).is_empty()
                    && self.nodes[from].handover.has_handed_over(transfer.epoch)
                {
                    events.push(Event::AnswerRequest {
                        from,
                        to: me,
                        transfer,
                    });
                }
            }
        }
    }

    /// Whether work is unfinished, and no node can do anything.
    pub fn is_stuck(&self) -> bool {
        let mut events = Vec::new();
        self.protocol_events(&mut events);

        let is_finished = self.nodes.iter().all(|node| node.handover.is_finished())
            && self.entities().all(Entity::is_quiet)
            && self.handled == self.sent;
        events.is_empty() && !is_finished
    }

    pub fn play(&mut self, scenario: &Scenario, event: Event) {
        let me = match event {
            Event::NewView(node, state) => return self.add_view(node, state),
            Event::Send => self.nodes.len() - 1,
            Event::Change(node) | Event::End(node) | Event::Leave(node) => node,
            Event::ApplyView(node) | Event::Advance(node) | Event::Flushed(node) => node,
            Event::Receive { to, .. } | Event::AnswerRequest { to, .. } => to,
        };
        self.changes_left -= u8::from(matches!(event, Event::Change(_)));
        self.messages_left -= u8::from(event == Event::Send);
        let change = 1 << self.changes_left;

        let mut step = Step {
            scenario,
            world: self,
            me,
        };
        match event {
            Event::NewView(..) | Event::Advance(_) => {}
            Event::Change(_) => step.change(change),
            Event::End(_) => step.end(),
            Event::Send => step.send_next(),
            Event::ApplyView(_) => step.apply_view(),
            Event::Receive { from, .. } => step.receive(from),
            Event::Leave(_) => step.leave(),
            Event::Flushed(_) => step.flushed(),
            Event::AnswerRequest { from, transfer, .. } => step.receive_answer(from, transfer),
        }
        step.advance();
    }

    fn add_view(&mut self, node: usize, state: State) {
        if state == State::Down {
            self.faults_left -= 1;
            let Node {
                epoch, handover, ..
            } = &self.nodes[node];
            let was_settled = *epoch == self.last_epoch() && !handover.is_arriving();
            self.nodes[node] = Node::dead(*epoch, was_settled);
            for from in 0..self.nodes.len() {
                self.link_mut(from, node).clear();
            }
        } else {
            self.planned_left -= 1;
        }

        let mut view = self.newest_view().clone();
        view.0[node] = state;
        self.views.push(view);
    }
}
