//! The records of the next version, for tests of upgrades (feature `next-version`). Each
//! kind of record has an additional field and an additional variant, which are used all the
//! time. An older node gets no such fields, and a snapshot of the machine instead of a
//! change that it does not know.

use jid::Jid;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};

use crate::entities::machine::{Effect, Env, Machine, Order, Step, ToSocket};
use crate::entities::room::{self, Room};
use crate::entities::session::{self, Session};
use crate::wire::{NEXT, version};

/// A number that sometimes cannot be decoded after it has crossed a link, as if two nodes
/// disagreed about its format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Fragile(pub u64);

/// The powers of two from this number on are broken. So the fault ends, and a test can wait until
/// all replicas are complete.
const BROKEN_MIN: u64 = 8;

impl<'de> Deserialize<'de> for Fragile {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let is_named = deserializer.is_human_readable();
        match u64::deserialize(deserializer)? {
            number if !is_named && number >= BROKEN_MIN && number.is_power_of_two() => {
                Err(D::Error::custom("broken on purpose"))
            }
            number => Ok(Self(number)),
        }
    }
}

/// One step in this number is counted. The other steps do not change.
const ONE_IN: u64 = 4;

fn counts(env: &Env<'_>) -> bool {
    // In a simulation, nodes of the older version run in the same build.
    version() >= NEXT && env.random.is_multiple_of(ONE_IN)
}

/// After a step of a session.
///
/// Only steps that change the session anyway are counted. The idempotency keys of the effects
/// depend on whether a step changes its machine, so a repeated step must not differ in that.
pub(crate) fn session(session: &mut Session, step: &mut Step<'_, Session>) {
    if !step.out.changed || !counts(step) || session.resources.is_empty() {
        return;
    }
    session.commit(session::Change::Steps(Fragile(session.steps + 1)), step);
    let steps = session.steps;
    let options = step.options;
    let mut orders = Vec::new();
    for effect in &mut step.out.effects {
        if let Effect::Route(stanza) = effect {
            stanza.steps = steps;
            let to = stanza
                .to
                .as_ref()
                .filter(|to| options.domain(to.domain().as_str()).is_some());
            orders.extend(to.filter(|to| to.node().is_some()).map(Jid::to_bare));
        }
    }
    step.out.effects.extend(
        orders
            .into_iter()
            .map(|to| Effect::Order(to, Order::Steps(steps))),
    );
    let sockets: Vec<_> = session
        .resources
        .iter()
        .map(|resource| resource.socket)
        .collect();
    for socket in sockets {
        step.socket(socket, ToSocket::Steps(steps));
    }
}

/// After a step of a room.
pub(crate) fn room(room: &mut Room, step: &mut Step<'_, Room>) {
    if counts(step) && !room.is_idle() {
        room.commit(room::Change::Steps(Fragile(room.steps + 1)), step);
    }
}
