//! The stages on which one of three simulated nodes is killed or drained, shortly after a stanza
//! that the seed selects.
//!
//! A rehearsal in memory shows what each client does. An ordinary client gets stream management
//! from a proxy, and can lose its node. All other clients connect to the nodes that stay. A scene
//! in which a session lacks stream management is played only with a drain, because a kill may lose
//! stanzas of that session.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use muster_kit::client::{LocalpartSuffix, Pipe, Received};
use muster_proto::xml::framer::attribute;
use muster_proto::{Element, ns};
use muster_simulation::{LOGIN_WRITES, Rng};

use super::memory::MemoryBackend;
use super::{SharedGroup, SimulatedNodes, Stage, StageBackend};
use crate::player::FENCE;

/// The node that ends. The seed decides which accounts and rooms it owns.
const VICTIM: usize = 2;
/// The fault follows its stanza within this time, which covers the steps of a write.
const DELAY_MILLIS_MAX: u64 = 16;

/// The way in which a node ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeEnd {
    /// Its process is killed.
    Kill,
    /// It stops in order.
    Drain,
}

/// The traffic of one connection in the rehearsal.
#[derive(Default)]
struct Traffic {
    writes: Vec<String>,
    received: String,
}

impl Traffic {
    fn has_sent(&self, text: &str) -> bool {
        self.writes.iter().any(|write| write.contains(text))
    }

    /// The writes after the binding, if the proxy can serve the client.
    fn after_binding(&self) -> Option<&[String]> {
        let (login, rest) = self.writes.split_at_checked(LOGIN_WRITES + 1)?;
        let is_whole = |text: &String| {
            text == "</stream:stream>"
                || !text.contains(char::REPLACEMENT_CHARACTER)
                    && format!("<a xmlns='{}'>{text}</a>", ns::CLIENT)
                        .parse::<Element>()
                        .is_ok()
        };
        let is_plain = login[1].contains("'PLAIN'") && login[LOGIN_WRITES].contains("<bind");
        let binds_once =
            self.received.contains("<jid>") && !rest.iter().any(|text| text.contains("<bind"));
        (is_plain && binds_once && rest.iter().all(is_whole) && !self.depends_on_management())
            .then_some(rest)
    }

    /// Whether the client uses stream management itself, or expects the ping that only a
    /// client without it gets.
    fn depends_on_management(&self) -> bool {
        let is_ping_of_server = |iq: &str| {
            let iq = format!("<iq{iq}");
            let has = |name, is_right: fn(&str) -> bool| {
                attribute(iq.as_bytes(), name).is_some_and(is_right)
            };
            iq.contains(ns::PING)
                && has("type", |it| it == "get")
                && has("from", |it| !it.contains('@'))
        };
        self.has_sent(ns::SM) || self.received.split("<iq").skip(1).any(is_ping_of_server)
    }

    /// Whether the client can lose its connection unnoticed. A resumption repeats only stanzas, and
    /// needs the old password.
    fn can_move(&self) -> bool {
        let is_bound_to_connection = self.received.contains("<stream:error")
            || self.has_sent(ns::CSI)
            || self.has_sent(ns::REGISTER);
        self.after_binding().is_some()
            && !is_bound_to_connection
            && !self.has_sent("password-verify")
    }

    /// Whether the client has a session without stream management.
    fn is_unmanaged(&self) -> bool {
        let is_bound = self.received.contains("<jid>") || self.received.contains("<bound");
        is_bound && self.after_binding().is_none() && !self.has_sent(ns::SM)
    }
}

/// Whether a fault can follow this write.
fn is_step(text: &str) -> bool {
    ["<iq", "<message", "<presence"]
        .iter()
        .any(|start| text.starts_with(start))
        && !text.contains(FENCE)
        && !text.contains("<bind")
}

/// A pipe that shows its traffic to a function. `true`: the client has written the text.
struct ObservedPipe<F>(Box<dyn Pipe>, F);

impl<F: FnMut(bool, &str)> Pipe for ObservedPipe<F> {
    fn send(&mut self, bytes: &[u8]) {
        (self.1)(true, &String::from_utf8_lossy(bytes));
        self.0.send(bytes);
    }

    fn receive(&mut self, deadline: Instant) -> Received {
        let received = self.0.receive(deadline);
        if let Received::Bytes(bytes) = &received {
            (self.1)(false, &String::from_utf8_lossy(bytes));
        }
        received
    }
}

/// A back end whose connections come from a function.
struct DiallingBackend<F> {
    inner: Box<dyn StageBackend>,
    title: String,
    dial: F,
}

impl<F: FnMut(&mut dyn StageBackend) -> Box<dyn Pipe>> StageBackend for DiallingBackend<F> {
    fn name(&self) -> String {
        format!("{}, {}", self.inner.name(), self.title)
    }

    fn account(&mut self, jid: &str) {
        self.inner.account(jid);
    }

    fn dial(&mut self) -> Box<dyn Pipe> {
        (self.dial)(&mut *self.inner)
    }

    fn group(&mut self, group: &SharedGroup) {
        self.inner.group(group);
    }

    fn has_resumptions(&self) -> bool {
        true
    }

    fn wait_until_quiet(&mut self) {
        self.inner.wait_until_quiet();
    }
}

/// Plays a scene in memory. Returns the traffic of its connections, in their order.
fn rehearse(scene: fn(&mut Stage)) -> Vec<Traffic> {
    let all = Rc::new(RefCell::new(Vec::<Traffic>::new()));
    let shared = all.clone();
    let dial = move |inner: &mut dyn StageBackend| -> Box<dyn Pipe> {
        let all = shared.clone();
        let number = shared.borrow().len();
        all.borrow_mut().push(Traffic::default());
        Box::new(ObservedPipe(
            inner.dial(),
            move |is_write: bool, text: &str| {
                if is_write {
                    all.borrow_mut()[number].writes.push(text.to_owned())
                } else {
                    all.borrow_mut()[number].received.push_str(text)
                }
            },
        ))
    };
    let backend = DiallingBackend {
        inner: Box::new(MemoryBackend::default()),
        title: "rehearsal".into(),
        dial,
    };
    Stage::new(Box::new(backend), LocalpartSuffix::default()).play(scene);
    all.take()
}

impl NodeEnd {
    /// Plays the scene of this name while a node ends, unless the rules of this module
    /// exclude the scene.
    ///
    /// # Panics
    /// The scene does.
    pub fn play(self, name: &str, scene: fn(&mut Stage)) {
        let traffic = rehearse(scene);
        let steps = traffic
            .iter()
            .flat_map(|it| &it.writes)
            .filter(|text| is_step(text))
            .count();
        if steps == 0 || self == Self::Kill && traffic.iter().any(Traffic::is_unmanaged) {
            return println!(
                "not played: the scene has no stanza, or a session without stream management"
            );
        }
        let nodes = SimulatedNodes::start(name, 3);
        let mut rng = Rng::new(nodes.seed);
        let step = 1 + rng.draw() as usize % steps;
        let delay = rng.millis(0, DELAY_MILLIS_MAX);
        let title = format!("{self:?} of node {VICTIM} at {delay:?} after stanza {step}");
        let inner = nodes.backend(0..VICTIM);
        let mask = nodes.mask();
        let sent = Rc::new(Cell::new(0));
        let mut traffic = traffic.into_iter();
        let dial = move |inner: &mut dyn StageBackend| -> Box<dyn Pipe> {
            let traffic = traffic.next().unwrap_or_default();
            let nodes = nodes.clone();
            let sent = sent.clone();
            let places = if traffic.can_move() && sent.get() < step {
                VICTIM + 1
            } else {
                VICTIM
            };
            let pipe = match traffic.after_binding() {
                Some(_) => {
                    nodes.dial_resuming(rng.draw() as usize % places, rng.draw() as usize % VICTIM)
                }
                None => inner.dial(),
            };
            Box::new(ObservedPipe(pipe, move |is_write: bool, text: &str| {
                if is_write && is_step(text) && sent.replace(sent.get() + 1) + 1 == step {
                    self.schedule(&nodes, delay);
                }
            }))
        };
        Stage::new(Box::new(DiallingBackend { inner, title, dial }), mask).play(scene);
    }

    fn schedule(self, nodes: &SimulatedNodes, delay: Duration) {
        let site = nodes.site;
        nodes.world.run(async move |world| {
            tokio::task::spawn_local(async move {
                tokio::time::sleep(delay).await;
                match self {
                    Self::Kill => world.site(site).nodes.kill(VICTIM, false),
                    Self::Drain => world.site(site).nodes.drain(VICTIM).await,
                }
            });
        });
    }
}
