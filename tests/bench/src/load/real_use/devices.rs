//! All devices of the load. Each runs its script, answers the server, and records the
//! messages that it receives.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use muster_testbed::client::{ClientId, Clients, attribute};
use muster_testbed::measure::Latency;
use muster_testbed::phones::population::{Population, desktop, is_phone};
use muster_testbed::phones::stanzas::{self, Action, Expected, Part, Script};

use super::ledger::Ledger;
use crate::load::hold::{ATTEMPTS_MAX, Phase, PhaseController, Status};
use crate::load::resumption::ResumableSession;

/// The characters of a stanza that an error message quotes.
const QUOTED_CHARS_MAX: usize = 600;
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The devices that connect again at the same time.
const RETRYING_MAX: usize = 32;

#[derive(Default)]
struct Device {
    is_online: bool,
    /// The start of the script, if one runs.
    started_at: Option<Duration>,
    steps: VecDeque<Vec<Action>>,
    /// The unanswered requests by their ids, and the unanswered joins by their rooms.
    unanswered: HashMap<String, Option<Expected>>,
    session: ResumableSession,
    broken_at: Option<Duration>,
    /// The lost connections and failed attempts since the last login.
    attempts: u8,
}

impl Device {
    /// Sends a stanza, and keeps it until it is acknowledged. A disconnected device sends it
    /// when it has resumed.
    fn send(&mut self, id: ClientId, stanza: &str, clients: &mut Clients) {
        clients.send(id, stanza.as_bytes());
        self.session.sent(stanza.as_bytes());
    }
}

/// The state of all devices.
pub(super) struct Devices<'a> {
    pub(super) population: &'a Population,
    devices: Vec<Device>,
    requests: u64,
    /// Whether a new status announces the capabilities of its device.
    pub(super) has_capabilities: bool,
    pub(super) ledger: Ledger,
    /// The number of scripts that run.
    pub(super) running: usize,
    /// The durations of the finished scripts.
    pub(super) script_times: Latency,
    pub(super) status: Status,
    pub(super) controller: Option<PhaseController>,
    /// The last answer of the controller.
    pub(super) phase: Phase,
    pub(super) resume_latency: Latency,
    /// The devices that wait for their next attempt, each with its time.
    retries: VecDeque<(Duration, ClientId)>,
    /// The repeated attempts in progress.
    retrying: usize,
}

impl<'a> Devices<'a> {
    pub(super) fn new(population: &'a Population) -> Self {
        Self {
            population,
            devices: (0..2 * population.persons())
                .map(|_| Device::default())
                .collect(),
            requests: 0,
            has_capabilities: true,
            ledger: Ledger::default(),
            running: 0,
            script_times: Latency::default(),
            status: Status {
                clients: 2 * population.users,
                ..Status::default()
            },
            controller: None,
            phase: Phase::Hold,
            resume_latency: Latency::default(),
            retries: VecDeque::new(),
            retrying: 0,
        }
    }

    /// Starts a script. A device that is offline connects first.
    pub(super) fn start(&mut self, id: ClientId, script: Script, clients: &mut Clients) {
        let device = &mut self.devices[id];
        (device.steps, device.started_at) = (script.into(), Some(clients.now()));
        self.running += 1;
        if device.is_online {
            self.advance(id, clients);
        } else if device.attempts == 0 {
            self.connect(id, clients);
        }
    }

    /// Ends the session of a device, and starts a script in a new one.
    pub(super) fn restart(&mut self, id: ClientId, script: Script, clients: &mut Clients) {
        clients.close(id);
        self.status.connected -= usize::from(std::mem::take(&mut self.devices[id]).is_online);
        self.start(id, script, clients);
    }

    /// Drops the connection of an online device, and starts a script after it has
    /// resumed its session.
    pub(super) fn resume(&mut self, id: ClientId, script: Script, clients: &mut Clients) {
        self.devices[id].is_online = false;
        self.devices[id].broken_at = Some(clients.now());
        self.status.connected -= 1;
        self.start(id, script, clients);
    }

    fn connect(&self, id: ClientId, clients: &mut Clients) {
        let device = &self.devices[id];
        let ticket = device.session.resume_state(clients.received(id));
        clients.connect(
            id,
            self.population.account(id),
            clients.target(id, usize::from(device.attempts)),
            ticket,
        );
    }

    pub(super) fn ready(&mut self, id: ClientId, clients: &mut Clients) {
        let device = &mut self.devices[id];
        let login = clients.take_login_result(id);
        self.retrying -= usize::from(std::mem::take(&mut device.attempts) > 0);
        self.status.connected += 1;
        device.is_online = true;
        match (login.resumed, device.broken_at.take()) {
            (Some(h), Some(broken_at)) => {
                device.session.acked(h);
                for stanza in device.session.unacked() {
                    clients.send_raw(id, stanza);
                }
                if is_phone(id) {
                    clients.send_raw(id, stanzas::INACTIVE.as_bytes());
                }
                self.status.resumed += 1;
                self.resume_latency
                    .add(clients.now().saturating_sub(broken_at));
            }
            (_, broken_at) => {
                device.session = ResumableSession::new(login.id);
                device.unanswered.clear();
                self.status.ended += u64::from(broken_at.is_some());
            }
        }
        self.advance(id, clients);
    }

    /// A device connects again if the load has a controller. Otherwise a lost
    /// connection is a failure.
    pub(super) fn lost(&mut self, id: ClientId, why: &str, now: Duration) {
        let device = &mut self.devices[id];
        self.retrying -= usize::from(device.attempts > 0);
        if std::mem::take(&mut device.is_online) {
            device.broken_at = Some(now);
            self.status.connected -= 1;
            self.status.broken += 1;
            if self.status.failed == 0 {
                self.status.why = Some(why.to_owned());
            }
        } else {
            self.status.refused += 1;
        }
        if self.controller.is_some() && device.attempts < ATTEMPTS_MAX {
            device.attempts += 1;
            return self.retries.push_back((now + RETRY_DELAY, id));
        }
        self.running -= usize::from(std::mem::take(device).started_at.is_some());
        self.status.gone += 1;
        self.fail(why);
    }

    /// Connects the devices whose delay is over, and asks the controller for the phase.
    pub(super) fn tick(&mut self, clients: &mut Clients) {
        while self.retrying < RETRYING_MAX
            && let Some(&(at, id)) = self.retries.front()
            && at <= clients.now()
        {
            self.retries.pop_front();
            self.retrying += 1;
            self.connect(id, clients);
        }
        (self.status.sent, self.status.delivered) = (self.ledger.expected(), self.ledger.arrived);
        if let Some(controller) = &mut self.controller {
            self.phase = controller(clients.now(), &self.status);
        }
    }

    /// Ends all scripts that wait for an answer.
    pub(super) fn abandon_scripts(&mut self) {
        for device in &mut self.devices {
            (device.started_at, device.steps, device.unanswered) =
                (None, VecDeque::new(), HashMap::new());
        }
        self.running = 0;
    }

    pub(super) fn handle_sm_element(&mut self, id: ClientId, element: &[u8]) {
        self.devices[id].session.handle_sm_element(element);
    }

    pub(super) fn send(&mut self, id: ClientId, stanza: &str, clients: &mut Clients) {
        self.devices[id].send(id, stanza, clients);
    }

    /// Sends a message, and requests its acknowledgement (XEP-0198 §4).
    pub(super) fn send_message(&mut self, id: ClientId, message: &str, clients: &mut Clients) {
        self.send(id, message, clients);
        clients.send_raw(id, b"<r xmlns='urn:xmpp:sm:3'/>");
    }

    pub(super) fn fail(&mut self, why: &str) {
        self.status.failed += 1;
        if self.status.failed == 1 {
            self.status.why = Some(why.chars().take(QUOTED_CHARS_MAX).collect());
        }
    }

    pub(super) fn receive(&mut self, id: ClientId, stanza: &[u8], clients: &mut Clients) {
        self.status.stanzas += 1;
        let text = String::from_utf8_lossy(stanza);
        let kind = attribute(stanza, "type");
        let is_error = kind.as_deref() == Some("error");
        // Prosody returns the presence that an ended session has not acknowledged.
        let is_returned =
            || text.starts_with("<presence") && text.contains("<recipient-unavailable");
        if is_error && !is_returned() {
            self.fail(&text);
        }
        if text.starts_with("<iq") {
            if matches!(kind.as_deref(), Some("get" | "set")) {
                self.send(id, &stanzas::answer(id, &text), clients);
            } else {
                self.answered(
                    id,
                    &attribute(stanza, "id").unwrap_or_default(),
                    &text,
                    clients,
                );
            }
        } else if text.starts_with("<presence") {
            // The status 110 marks an occupant's own presence (XEP-0045 §7.2.2).
            if is_error || text.contains("'110'") || text.contains("\"110\"") {
                let from = attribute(stanza, "from").unwrap_or_default();
                self.answered(
                    id,
                    from.split('/').next().unwrap_or_default(),
                    &text,
                    clients,
                );
            }
        } else if let Some((part, number)) = Part::find(&text).filter(|_| !is_error)
            && let Some(sender) = self.ledger.record(number, part, id, clients.now())
        {
            let to = format!(
                "{}/{}",
                self.population.address(sender),
                self.population.account(desktop(sender)).resource
            );
            for confirmation in stanzas::confirmations(&to, number) {
                self.send_message(id, &confirmation, clients);
            }
        }
    }

    fn answered(&mut self, id: ClientId, key: &str, answer: &str, clients: &mut Clients) {
        let Some(expected) = self.devices[id].unanswered.remove(key) else {
            return;
        };
        if let Some((text, count)) =
            expected.filter(|(text, count)| answer.matches(text).count() != *count)
        {
            self.fail(&format!(
                "an answer does not contain `{text}` {count} times: {answer}"
            ));
        }
        self.advance(id, clients);
    }

    /// Sends the next steps of a script, until one of them needs an answer.
    fn advance(&mut self, id: ClientId, clients: &mut Clients) {
        let device = &mut self.devices[id];
        while device.unanswered.is_empty() {
            let Some(step) = device.steps.pop_front() else {
                if let Some(started_at) = device.started_at.take() {
                    self.script_times
                        .add(clients.now().saturating_sub(started_at));
                    self.running -= 1;
                }
                return;
            };
            for action in step {
                match action {
                    Action::Stanza(stanza) => device.send(id, &stanza, clients),
                    Action::Nonza(element) => clients.send_raw(id, element.as_bytes()),
                    Action::Join { room, presence } => {
                        device.send(id, &presence, clients);
                        device.unanswered.insert(room, None);
                    }
                    Action::Request {
                        kind,
                        to,
                        payload,
                        expected,
                    } => {
                        self.requests += 1;
                        let key = format!("q{}", self.requests);
                        let to = if to.is_empty() {
                            to
                        } else {
                            format!(" to='{to}'")
                        };
                        device.send(
                            id,
                            &format!("<iq type='{kind}' id='{key}'{to}>{payload}</iq>"),
                            clients,
                        );
                        device.unanswered.insert(key, expected);
                    }
                }
            }
        }
    }
}
