//! Clients that log in, stay for a moment and log out, repeatedly.

use std::time::Duration;

use muster_testbed::client::ClientId;

use super::{Size, Traffic};
use crate::driver::TrafficContext;
use crate::history::LoginAttempt;

const CLIENTS: usize = 3;
const STAY: Duration = Duration::from_millis(600);
const REST: Duration = Duration::from_millis(900);
/// A login that takes longer has failed.
const LOGIN_TIME_MAX: Duration = Duration::from_secs(20);

#[derive(Clone, Copy)]
enum State {
    Out { until: Duration },
    Entering { since: Duration },
    In { until: Duration },
}

/// Clients that log in and out repeatedly.
pub(super) struct Churn {
    first: ClientId,
    states: Vec<State>,
}

pub(super) fn make(first: ClientId, size: &Size) -> Box<dyn Traffic> {
    let count = size.scale(CLIENTS).max(size.sites);
    Box::new(Churn {
        first,
        states: vec![
            State::Out {
                until: Duration::ZERO
            };
            count
        ],
    })
}

impl Traffic for Churn {
    fn clients(&self) -> usize {
        self.states.len()
    }

    fn bound(&mut self, id: ClientId, context: &mut TrafficContext<'_>) {
        let state = &mut self.states[id - self.first];
        if let State::Entering { since } = *state {
            *state = State::In {
                until: context.now + STAY,
            };
            let login = LoginAttempt {
                at: since,
                node: context.node(id),
                took: Some(context.now - since),
            };
            context.history().logins.push(login);
        }
        context.send(id, "<presence/>");
    }

    fn tick(&mut self, context: &mut TrafficContext<'_>) {
        for index in 0..self.states.len() {
            let id = self.first + index;
            match self.states[index] {
                State::Out { until } if context.composing && context.now >= until => {
                    self.states[index] = State::Entering { since: context.now };
                    context.open(id);
                }
                State::Entering { since } if context.now > since + LOGIN_TIME_MAX => {
                    let login = LoginAttempt {
                        at: since,
                        node: context.node(id),
                        took: None,
                    };
                    context.history().logins.push(login);
                    self.leave(index, context);
                }
                // A client that lost its connection meanwhile reconnects first.
                State::In { until } if context.now >= until && context.is_online(id) => {
                    self.leave(index, context)
                }
                State::Out { .. } | State::Entering { .. } | State::In { .. } => {}
            }
        }
    }
}

impl Churn {
    fn leave(&mut self, index: usize, context: &mut TrafficContext<'_>) {
        context.close(self.first + index);
        self.states[index] = State::Out {
            until: context.now + REST,
        };
    }
}
