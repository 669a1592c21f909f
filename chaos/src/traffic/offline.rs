//! Messages to absent users. The server stores them (XEP-0160) and delivers them later.

use std::time::Duration;

use super::{Size, Traffic};
use crate::client::ClientId;
use crate::driver::TrafficContext;
use crate::history::Kind;
use crate::load::body::MessageTemplate;

const PAIRS: usize = 2;
const EVERY: Duration = Duration::from_millis(700);
const AWAY: Duration = Duration::from_secs(6);
const HERE: Duration = Duration::from_secs(3);
const MESSAGE_BYTES: usize = 220;

#[derive(Clone, Copy, PartialEq)]
enum Reader {
    Away { until: Duration },
    Coming,
    Here { until: Duration },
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
    let count = size.of(PAIRS);
    Box::new(Offline {
        first,
        templates: Vec::new(),
        next: vec![Duration::ZERO; count],
        readers: vec![Reader::Away { until: AWAY }; count],
        resting: false,
    })
}

impl Offline {
    fn write(&mut self, pair: usize, stage: &mut TrafficContext<'_>) {
        let writer = self.first + 2 * pair;
        if stage.composing && stage.now >= self.next[pair] {
            self.next[pair] = stage.now.max(self.next[pair] + EVERY);
            stage.compose(Kind::Offline, writer, writer + 1, &mut self.templates[pair]);
        }
    }

    fn come_and_go(&mut self, pair: usize, stage: &mut TrafficContext<'_>) {
        let id = self.first + 2 * pair + 1;
        match self.readers[pair] {
            Reader::Away { until } if self.resting || stage.now >= until => {
                self.readers[pair] = Reader::Coming;
                stage.open(id);
            }
            Reader::Here { until } if !self.resting && stage.now >= until && stage.is_in(id) => {
                self.readers[pair] = Reader::Away { until: stage.now + AWAY };
                stage.close(id);
            }
            Reader::Away { .. } | Reader::Coming | Reader::Here { .. } => {}
        }
    }
}

impl Traffic for Offline {
    fn clients(&self) -> usize {
        2 * self.next.len()
    }

    fn bound(&mut self, id: ClientId, stage: &mut TrafficContext<'_>) {
        let index = id - self.first;
        if index % 2 == 1 {
            self.readers[index / 2] = Reader::Here { until: stage.now + HERE };
        }
        stage.say(id, "<presence/>");
    }

    fn tick(&mut self, stage: &mut TrafficContext<'_>) {
        if self.templates.is_empty() {
            for pair in 0..self.next.len() {
                stage.open(self.first + 2 * pair);
                let to = stage.bare(self.first + 2 * pair + 1);
                self.templates.push(MessageTemplate::new(&to, "chat", MESSAGE_BYTES));
            }
        }
        for pair in 0..self.next.len() {
            self.write(pair, stage);
            self.come_and_go(pair, stage);
        }
    }

    fn rest(&mut self, _: &mut TrafficContext<'_>) {
        self.resting = true;
    }
}
