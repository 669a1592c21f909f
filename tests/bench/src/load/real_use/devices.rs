//! All devices of the load. Each runs its script, answers the server, and records the messages that it receives.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use muster_testbed::client::{ClientId, Clients, attribute};
use muster_testbed::measure::Latency;
use muster_testbed::phones::population::{Population, desktop};
use muster_testbed::phones::stanzas::{self, Action, Expected, Part, Script};

use super::ledger::Ledger;

/// The characters of a stanza that an error message quotes.
const QUOTED_CHARS_MAX: usize = 600;

#[derive(Default)]
struct Device {
    is_online: bool,
    /// The start of the script, if one runs.
    started_at: Option<Duration>,
    steps: VecDeque<Vec<Action>>,
    /// The unanswered requests by their ids, and the unanswered joins by their rooms.
    unanswered: HashMap<String, Option<Expected>>,
}

/// The state of all devices.
pub(super) struct Devices<'a> {
    pub(super) population: &'a Population,
    devices: Vec<Device>,
    requests: u64,
    pub(super) ledger: Ledger,
    /// The number of scripts that run.
    pub(super) running: usize,
    /// The durations of the finished scripts.
    pub(super) script_times: Latency,
    /// The number of received stanzas.
    pub(super) received: u64,
    /// The number of error stanzas, wrong answers and lost connections.
    pub(super) failed: u64,
    /// The first failure.
    pub(super) why: Option<String>,
}

impl<'a> Devices<'a> {
    pub(super) fn new(population: &'a Population) -> Self {
        Self {
            population,
            devices: (0..2 * population.users).map(|_| Device::default()).collect(),
            requests: 0,
            ledger: Ledger::default(),
            running: 0,
            script_times: Latency::default(),
            received: 0,
            failed: 0,
            why: None,
        }
    }

    /// Starts a script. A device that is offline connects first.
    pub(super) fn start(&mut self, id: ClientId, script: Script, clients: &mut Clients) {
        let device = &mut self.devices[id];
        (device.steps, device.started_at) = (script.into(), Some(clients.now()));
        self.running += 1;
        if device.is_online {
            self.advance(id, clients);
        } else {
            clients.open_as(id, self.population.account(id));
        }
    }

    pub(super) fn ready(&mut self, id: ClientId, clients: &mut Clients) {
        self.devices[id].is_online = true;
        self.advance(id, clients);
    }

    pub(super) fn lost(&mut self, id: ClientId, why: &str) {
        self.running -= usize::from(std::mem::take(&mut self.devices[id]).started_at.is_some());
        self.fail(why);
    }

    /// Ends all scripts that wait for an answer.
    pub(super) fn abandon_scripts(&mut self) {
        for device in &mut self.devices {
            *device = Device { is_online: device.is_online, ..Device::default() };
        }
        self.running = 0;
    }

    pub(super) fn fail(&mut self, why: &str) {
        self.failed += 1;
        self.why.get_or_insert_with(|| why.chars().take(QUOTED_CHARS_MAX).collect());
    }

    pub(super) fn receive(&mut self, id: ClientId, stanza: &[u8], clients: &mut Clients) {
        self.received += 1;
        let (text, kind) = (String::from_utf8_lossy(stanza), attribute(stanza, "type"));
        let is_error = kind.as_deref() == Some("error");
        if is_error {
            self.fail(&text);
        }
        if text.starts_with("<iq") {
            if matches!(kind.as_deref(), Some("get" | "set")) {
                clients.send(id, stanzas::answer(id, &text).as_bytes());
            } else {
                self.answered(id, &attribute(stanza, "id").unwrap_or_default(), &text, clients);
            }
        } else if text.starts_with("<presence") {
            // The status 110 marks an occupant's own presence (XEP-0045 §7.2.2).
            if is_error || text.contains("'110'") || text.contains("\"110\"") {
                let from = attribute(stanza, "from").unwrap_or_default();
                self.answered(id, from.split('/').next().unwrap_or_default(), &text, clients);
            }
        } else if let Some((part, number)) = Part::find(&text).filter(|_| !is_error)
            && let Some(sender) = self.ledger.record(number, part, id, clients.now())
        {
            let to = format!(
                "{}/{}",
                self.population.accounts.bare(sender),
                self.population.account(desktop(sender)).resource
            );
            for confirmation in stanzas::confirmations(&to, number) {
                send_message(id, &confirmation, clients);
            }
        }
    }

    fn answered(&mut self, id: ClientId, key: &str, answer: &str, clients: &mut Clients) {
        let Some(expected) = self.devices[id].unanswered.remove(key) else { return };
        if let Some((text, count)) = expected.filter(|(text, count)| answer.matches(text).count() != *count) {
            self.fail(&format!("an answer does not contain `{text}` {count} times: {answer}"));
        }
        self.advance(id, clients);
    }

    /// Sends the next steps of a script, until one of them needs an answer.
    fn advance(&mut self, id: ClientId, clients: &mut Clients) {
        let device = &mut self.devices[id];
        while device.unanswered.is_empty() {
            let Some(step) = device.steps.pop_front() else {
                if let Some(started_at) = device.started_at.take() {
                    self.script_times.add(clients.now().saturating_sub(started_at));
                    self.running -= 1;
                }
                return;
            };
            for action in step {
                match action {
                    Action::Stanza(stanza) => clients.send(id, stanza.as_bytes()),
                    Action::Nonza(element) => clients.send_raw(id, element.as_bytes()),
                    Action::Join { room, presence } => {
                        clients.send(id, presence.as_bytes());
                        device.unanswered.insert(room, None);
                    }
                    Action::Request { kind, to, payload, expected } => {
                        self.requests += 1;
                        let key = format!("q{}", self.requests);
                        let to = if to.is_empty() { to } else { format!(" to='{to}'") };
                        clients
                            .send(id, format!("<iq type='{kind}' id='{key}'{to}>{payload}</iq>").as_bytes());
                        device.unanswered.insert(key, expected);
                    }
                }
            }
        }
    }
}

/// Sends a message, and requests its acknowledgement (XEP-0198 §4).
pub(super) fn send_message(id: ClientId, message: &str, clients: &mut Clients) {
    clients.send(id, message.as_bytes());
    clients.send_raw(id, b"<r xmlns='urn:xmpp:sm:3'/>");
}
