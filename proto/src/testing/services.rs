//! Runs hosts and the nodes of publish-subscribe services in a [`World`].

use std::collections::BTreeMap;

use jid::BareJid;

use super::{Event, Replicated, World, env, load};
use crate::machine::{Effect, Machine, Step};

/// Selects the machines of one kind.
type Table<M> = fn(&mut World) -> &mut BTreeMap<BareJid, Replicated<M>>;
pub(super) type Continuation<M> = Box<dyn FnOnce(&mut M, &mut Step<'_, M>) + Send>;

/// The event that calls `then` with the machine at that address and `value`.
pub(super) fn event<M: Machine, A: Send + 'static>(
    table: Table<M>,
    address: &BareJid,
    then: impl FnOnce(&mut M, A, &mut Step<'_, M>) + Send + 'static,
    value: A,
) -> Event {
    let run: Continuation<M> = Box::new(|machine, step| then(machine, value, step));
    let address = address.clone();
    Event::Service(Box::new(move |world| {
        world.service_step(table, &address, run)
    }))
}

impl World {
    pub(super) fn service_step<M: Machine>(
        &mut self,
        table: Table<M>,
        address: &BareJid,
        run: Continuation<M>,
    ) {
        let mut replicated = table(self)
            .remove(address)
            .unwrap_or_else(|| load(&self.store, address));
        let clocks = self.clocks();
        let out = replicated.step(
            &env(&mut self.random, clocks, &self.options, &self.features),
            run,
        );
        table(self).insert(address.clone(), replicated);
        for effect in out.effects {
            match effect {
                Effect::Route(stanza) => self.route(stanza),
                Effect::Fanout { stanza, to } => self.fanout(&stanza, to),
                Effect::Order(account, order) => self.order(account, order),
                Effect::Query(query, then) => {
                    self.answer(event(table, address, then, self.store.read(query)))
                }
                Effect::Store(writes, then) => {
                    let reply = self.store.write(&writes);
                    self.answer(event(table, address, then, reply));
                }
                Effect::Persist(writes, then) => {
                    self.store.persist(&writes);
                    if let Some(then) = then {
                        self.answer(event(table, address, then, ()));
                    }
                }
                Effect::Ask(ask, then) => {
                    let answer = self.ask(*ask);
                    self.answer(event(table, address, then, answer));
                }
                Effect::Socket(..) | Effect::Connect(_) => panic!("a service has no connections"),
            }
        }
    }
}
