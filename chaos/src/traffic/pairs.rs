//! Pairs of users with managed sessions that send each other numbered messages.

use std::time::Duration;

use muster_testbed::body::MessageTemplate;
use muster_testbed::client::ClientId;

use super::{Size, Traffic};
use crate::driver::TrafficContext;
use crate::history::{Kind, Placement};

const PAIRS: usize = 8;
/// The interval between two messages of a client.
const EVERY: Duration = Duration::from_millis(400);
/// In a run with overload, one of this number of clients talks.
const CLIENTS_PER_TALKER: usize = 16;
/// The interval between two messages of such a client, at a factor of 1.
const TALKER_EVERY: Duration = Duration::from_secs(4);
const MESSAGE_BYTES: usize = 220;

/// Clients 2k and 2k+1 are a pair. With two clusters, clients k and k + n/2 are a pair.
pub struct Pairs {
    kind: Kind,
    first: ClientId,
    count: usize,
    every: Duration,
    are_travellers: bool,
    /// Whether a client writes only while it and its partner are online. The latency then
    /// excludes their absence.
    needs_both_online: bool,
    templates: Vec<MessageTemplate>,
    next: Vec<Duration>,
    opened: bool,
}

pub(super) fn make(first: ClientId, size: &Size) -> Box<dyn Traffic> {
    Box::new(Pairs::new(Kind::Pair, first, size))
}

/// Pairs at two clusters.
pub(super) fn make_far(first: ClientId, size: &Size) -> Box<dyn Traffic> {
    Box::new(Pairs::new(Kind::Federated, first, size))
}

/// A pair with a traveller, and a pair with an account that may move.
pub(super) fn make_travellers(first: ClientId, size: &Size) -> Box<dyn Traffic> {
    Box::new(Pairs {
        count: 4,
        are_travellers: true,
        ..Pairs::new(Kind::Pair, first, size)
    })
}

/// The clients that talk in a run with overload.
pub(super) fn make_talkers(first: ClientId, size: &Size) -> Box<dyn Traffic> {
    let count = 2 * talking_pairs(size);
    let every = TALKER_EVERY.div_f64(size.factor);
    Box::new(Pairs {
        count,
        every,
        needs_both_online: true,
        ..Pairs::new(Kind::Pair, first, size)
    })
}

/// The number of their pairs.
pub(super) fn talking_pairs(size: &Size) -> usize {
    size.connections.div_ceil(2 * CLIENTS_PER_TALKER)
}

impl Pairs {
    fn new(kind: Kind, first: ClientId, size: &Size) -> Self {
        // Each site has a local pair, and a pair with the next site.
        let (pairs, every) = size.scale_senders(PAIRS, 2, EVERY);
        let templates = Vec::new();
        let next = Vec::new();
        Self {
            kind,
            first,
            count: pairs * 2,
            every,
            are_travellers: false,
            needs_both_online: false,
            templates,
            next,
            opened: false,
        }
    }

    fn partner(&self, index: usize) -> ClientId {
        let half = self.count / 2;
        self.first
            + if self.kind == Kind::Federated {
                (index + half) % self.count
            } else {
                index ^ 1
            }
    }
}

impl Traffic for Pairs {
    fn clients(&self) -> usize {
        self.count
    }

    fn remote_clients(&self) -> std::ops::Range<ClientId> {
        let end = self.first + self.count;
        if self.kind == Kind::Federated {
            end - self.count / 2..end
        } else {
            end..end
        }
    }

    fn placement(&self, index: usize, sites: usize) -> Placement {
        match (self.are_travellers, index % 4) {
            (true, 0) => Placement {
                visited: 0,
                ..Placement::at(1 % sites)
            },
            (true, 1) => Placement::at(0),
            (true, 2) => Placement::at(0).movable(),
            (true, _) => Placement::at(sites - 1),
            (false, 3) => Placement::at((index / 4 + 1) % sites),
            (false, _) => Placement::at(index / 4 % sites),
        }
    }

    fn bound(&mut self, id: ClientId, context: &mut TrafficContext<'_>) {
        context.send(id, "<presence/>");
    }

    fn tick(&mut self, context: &mut TrafficContext<'_>) {
        if !self.opened {
            self.opened = true;
            for index in 0..self.count {
                context.open(self.first + index);
                let to = context.full(self.partner(index));
                self.templates
                    .push(MessageTemplate::new(&to, "chat", MESSAGE_BYTES));
            }
        }
        if context.composing && self.next.is_empty() {
            // The first message waits until presence has been handled. Start times are staggered
            // over the interval.
            let at = |index: usize| {
                context.now + EVERY + self.every.mul_f64(index as f64 / self.count as f64)
            };
            self.next = (0..self.count).map(at).collect();
        }
        for index in 0..self.next.len() {
            if context.composing && context.now >= self.next[index] {
                self.next[index] = context.now.max(self.next[index] + self.every);
                let from = self.first + index;
                let to = self.partner(index);
                if !self.needs_both_online || context.is_online(from) && context.is_online(to) {
                    context.compose(self.kind, from, to, &mut self.templates[index]);
                }
            }
        }
    }
}
