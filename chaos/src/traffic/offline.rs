//! Messages to absent users. The server stores them (XEP-0160) and delivers them later.

use std::time::Duration;

use muster_testbed::body::MessageTemplate;
use muster_testbed::client::ClientId;

use super::{Size, Traffic};
use crate::driver::TrafficContext;
use crate::history::{Kind, Placement};

const PAIRS: usize = 2;
const EVERY: Duration = Duration::from_millis(700);
const AWAY: Duration = Duration::from_secs(6);
const HERE: Duration = Duration::from_secs(3);
const MESSAGE_BYTES: usize = 220;

/// A client that is mostly away.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Reader {
    Away { until: Duration },
    Coming,
    Here { until: Duration },
}

impl Reader {
    /// The client has a new session.
    pub(super) fn arrive(&mut self, now: Duration) {
        *self = Self::Here { until: now + HERE };
    }

    /// Logs the client in or out when its time has come. With `stays`, it returns and remains.
    pub(super) fn come_and_go(
        &mut self,
        id: ClientId,
        stays: bool,
        context: &mut TrafficContext<'_>,
    ) {
        match *self {
            Self::Away { until } if stays || context.now >= until => {
                *self = Self::Coming;
                context.open(id);
            }
            Self::Here { until } if !stays && context.now >= until && context.is_online(id) => {
                *self = Self::Away {
                    until: context.now + AWAY,
                };
                context.close(id);
            }
            Self::Away { .. } | Self::Coming | Self::Here { .. } => {}
        }
    }
}

/// Clients of even number write, those of odd number are mostly away.
pub(super) struct Offline {
    first: ClientId,
    templates: Vec<MessageTemplate>,
    next: Vec<Duration>,
    readers: Vec<Reader>,
    /// All faults were removed, so the receivers stay online.
    resting: bool,
}

pub(super) fn make(first: ClientId, size: &Size) -> Box<dyn Traffic> {
    let count = size.scale(PAIRS);
    Box::new(Offline {
        first,
        templates: Vec::new(),
        next: vec![Duration::ZERO; count],
        readers: vec![Reader::Away { until: AWAY }; count],
        resting: false,
    })
}

impl Offline {
    fn write(&mut self, pair: usize, context: &mut TrafficContext<'_>) {
        let writer = self.first + 2 * pair;
        if context.composing && context.now >= self.next[pair] {
            self.next[pair] = context.now.max(self.next[pair] + EVERY);
            context.compose(Kind::Offline, writer, writer + 1, &mut self.templates[pair]);
        }
    }
}

impl Traffic for Offline {
    fn clients(&self) -> usize {
        2 * self.next.len()
    }

    fn placement(&self, index: usize, sites: usize) -> Placement {
        Placement {
            may_move: index == 1,
            ..Placement::at(index % sites)
        }
    }

    fn bound(&mut self, id: ClientId, context: &mut TrafficContext<'_>) {
        let index = id - self.first;
        if index % 2 == 1 {
            self.readers[index / 2].arrive(context.now);
        }
        context.send(id, "<presence/>");
    }

    fn tick(&mut self, context: &mut TrafficContext<'_>) {
        if self.templates.is_empty() {
            for pair in 0..self.next.len() {
                context.open(self.first + 2 * pair);
                let to = context.bare(self.first + 2 * pair + 1);
                self.templates
                    .push(MessageTemplate::new(&to, "chat", MESSAGE_BYTES));
            }
        }
        for pair in 0..self.next.len() {
            self.write(pair, context);
            self.readers[pair].come_and_go(self.first + 2 * pair + 1, self.resting, context);
        }
    }

    fn drain(&mut self, _: &mut TrafficContext<'_>) {
        self.resting = true;
    }
}
