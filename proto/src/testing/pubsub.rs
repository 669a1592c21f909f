//! Runs the nodes of publish-subscribe services in a [`World`].

use jid::BareJid;

use super::{Event, World, env, load};
use crate::machine::{Effect, Env, Machine, Out};
use crate::pubsub::PubsubNode;
use crate::session::Input;

/// A step of a node.
pub(super) type Step = Box<dyn FnOnce(&mut PubsubNode, &Env<'_>, &mut Out<PubsubNode>) + Send>;

impl World {
    pub(super) fn pubsub_input(&mut self, address: BareJid, input: Input) {
        let step: Step = Box::new(|node, env, out| node.handle(input, env, out));
        self.events.push_back(Event::PubsubNode(address, step));
    }

    pub(super) fn pubsub_step(&mut self, address: &BareJid, step: Step) {
        let Self { pubsub_nodes, store, features, options, now, random, .. } = self;
        let env = env(random, *now, options, features);
        let copies = pubsub_nodes.entry(address.clone()).or_insert_with(|| load(store, address));
        for effect in copies.step(&env, step).effects {
            let (then, reply) = match effect {
                Effect::Ask(query, then) => (then, self.store.read(query)),
                Effect::Store(writes, then) => (then, self.store.write(&writes)),
                other => {
                    self.perform_for_node(address, other);
                    continue;
                }
            };
            self.answer(Event::PubsubNode(
                address.clone(),
                Box::new(|node, env, out| then(node, reply, env, out)),
            ));
        }
    }

    fn perform_for_node(&mut self, address: &BareJid, effect: Effect<PubsubNode>) {
        match effect {
            Effect::Route(stanza) => self.route(stanza),
            Effect::Fanout { stanza, to } => self.fanout(&stanza, to),
            Effect::Persist(writes, then) => {
                self.store.persist(&writes);
                if let Some(then) = then {
                    self.answer(Event::PubsubNode(
                        address.clone(),
                        Box::new(|node, env, out| then(node, (), env, out)),
                    ));
                }
            }
            _ => panic!("a node of a service has no such effect"),
        }
    }
}
