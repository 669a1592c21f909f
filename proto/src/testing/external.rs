//! Remote domains and components in a [`World`].

use std::collections::BTreeMap;

use jid::BareJid;

use super::{Client, Replicated, World, counted, env, load};
use crate::component::Component;
use crate::external::{ExternalDomain, Protocol};
use crate::machine::{ClusterTime, Effect, Input, Machine, SessionRequest};
use crate::model::partition;
use crate::remote_domain::{Direction, RemoteDomain};

type Machines<M> = BTreeMap<BareJid, Replicated<M>>;

/// The machines that are in memory.
#[derive(Default)]
pub(super) struct ExternalDomains {
    servers: Machines<RemoteDomain>,
    components: Machines<Component>,
}

impl ExternalDomains {
    /// The next timer of each machine.
    pub(super) fn timers(&self) -> impl Iterator<Item = (Option<ClusterTime>, &BareJid)> {
        let servers = self
            .servers
            .iter()
            .map(|(address, it)| (it.machine().next_timer(), address));
        servers.chain(
            self.components
                .iter()
                .map(|(address, it)| (it.machine().next_timer(), address)),
        )
    }

    pub(super) fn remove_idle(&mut self) {
        self.servers
            .retain(|_, replicated| !replicated.machine().is_idle());
        self.components
            .retain(|_, replicated| !replicated.machine().is_idle());
    }
}

impl World {
    /// A connection between this server and another one has authenticated.
    pub fn connect_server(&mut self, domain: &str, direction: Direction) -> Client {
        self.request_session(
            &BareJid::new(domain).expect("the test's domain is valid"),
            SessionRequest::Server(direction),
        )
    }

    /// A component has authenticated.
    pub fn connect_component(&mut self, domain: &str) -> Client {
        self.request_session(
            &BareJid::new(domain).expect("the test's domain is valid"),
            SessionRequest::Component,
        )
    }

    /// The machine of a remote domain, if it is in memory.
    pub fn remote_domain(&self, domain: &str) -> Option<&RemoteDomain> {
        self.external
            .servers
            .get(&BareJid::new(domain).ok()?)
            .map(Replicated::machine)
    }

    /// The machine of a component, if it is in memory.
    pub fn component(&self, domain: &str) -> Option<&Component> {
        self.external
            .components
            .get(&BareJid::new(domain).ok()?)
            .map(Replicated::machine)
    }

    /// Whether the address is a domain of another server or of a component.
    pub(super) fn is_external(&self, address: &BareJid) -> bool {
        (address.node().is_none() || partition::number(address) > 0)
            && self.options.host(address.domain().as_str()).is_none()
    }

    /// Passes an input to the machine of such a domain. `None` stands for its timer.
    pub(super) fn external_step(&mut self, address: BareJid, input: Option<Input>) {
        let mut all = std::mem::take(&mut self.external);
        match self.options.component(address.domain().as_str()) {
            Some(_) => self.step_in(&mut all.components, address, input),
            None => self.step_in(&mut all.servers, address, input),
        }
        self.external = all;
    }

    fn step_in<P: Protocol>(
        &mut self,
        machines: &mut Machines<ExternalDomain<P>>,
        address: BareJid,
        input: Option<Input>,
    ) {
        let clocks = self.clocks();
        let mut env = env(&mut self.random, clocks, &self.options, &self.features);
        env.queue = self.queue;
        let replicated = machines
            .entry(address.clone())
            .or_insert_with(|| load(&self.store, &address));
        let out = replicated.step(&env, |machine, step| {
            let Some(input) = input else {
                return machine.on_timer(step);
            };
            let counted = counted(&input);
            machine.handle(input, step);
            // Effects are performed at once here, so the stanza counts as handled.
            if let Some((sid, number)) = counted {
                machine.count(sid, number, step);
            }
        });
        let mut effects = out.effects;
        if let Some(then) = out.when_safe {
            let out = replicated.step(&env, |machine, step| then(machine, (), step));
            effects.extend(out.effects);
        }

        for effect in effects {
            match effect {
                Effect::Route(stanza) => self.route(stanza),
                Effect::Socket(socket, what) => self.send_to_socket(socket, what),
                Effect::Connect(connect) => self.connects.push(connect),
                Effect::Order(to, order) => self.order(to, order),
                Effect::Persist(writes, None) => self.store.persist(&writes),
                _ => panic!("not for external domains"),
            }
        }
    }
}
