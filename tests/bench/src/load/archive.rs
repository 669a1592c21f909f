//! Reads archives (XEP-0313): one conversation, or all messages since the client's last session.

use std::time::Duration;

use muster_testbed::client::{ClientId, Clients, Load, Loss};
use muster_testbed::measure::Latency;

use super::ramp_up::RampUp;
use super::window::Window;
use super::{LoadParameters, Report};

const TICK: Duration = Duration::from_millis(10);
/// The measurement continues until this many units are complete.
const UNITS_MIN: u64 = 4;
/// The longest time by which a slow server extends the warm-up or the measurement.
const OVERTIME_MAX: Duration = Duration::from_secs(60);

/// The query that a client repeats.
#[derive(Clone, Debug)]
pub enum ArchiveQuery {
    /// The newest messages with a contact, another contact each time.
    Conversation {
        /// The addresses of the contacts.
        contacts: Vec<String>,
        /// Messages on the page.
        messages: u32,
    },
    /// All messages since a time, page by page.
    Since {
        /// The time (XEP-0082).
        start: String,
        /// Messages on a page.
        page: u32,
        /// All messages.
        messages: u32,
    },
}

/// Clients that read their archives. Each has one request in progress.
///
/// The measurement begins and ends while no client reads, so it contains only whole units.
pub struct Archive {
    parameters: LoadParameters,
    query: ArchiveQuery,
    ramp_up: RampUp,
    /// The planned end of the warm-up, and later of the measurement. `None` during the logins.
    until: Option<Duration>,
    window: Option<Window>,
    /// The number of clients that have a request in progress.
    reading: usize,
    readers: Vec<Reader>,
    latency: Latency,
    done: u64,
    faults: u64,
    why: Option<String>,
}

#[derive(Clone, Default)]
struct Reader {
    began: Duration,
    number: usize,
    /// The number of received messages.
    received: u32,
}

impl Archive {
    /// A load of `count` reading clients.
    #[must_use]
    pub fn new(parameters: LoadParameters, count: usize, query: ArchiveQuery) -> Self {
        Self {
            ramp_up: RampUp::new(count, parameters.concurrency),
            parameters,
            query,
            until: None,
            window: None,
            reading: 0,
            readers: vec![Reader::default(); count],
            latency: Latency::default(),
            done: 0,
            faults: 0,
            why: None,
        }
    }

    /// The result of the run. A unit is a page of a conversation, or all pages of a catch-up.
    #[must_use]
    pub fn report(&self) -> Report {
        let mut report = Report {
            load: "archive".into(),
            clients: self.ramp_up.ready,
            ..Report::default()
        };
        if let Some(window) = &self.window {
            window.fill(&mut report, self.done);
        }
        report.latency_ms = Some(self.latency.percentiles());
        report.failed = self.ramp_up.failed + self.faults;
        report.why = self.ramp_up.why.clone().or_else(|| self.why.clone());
        report
    }

    /// Lets all clients read for this many seconds.
    fn read_for(&mut self, seconds: f64, clients: &mut Clients) {
        self.until = Some(clients.now() + Duration::from_secs_f64(seconds));
        self.reading = self.readers.len();
        for id in 0..self.readers.len() {
            self.begin(id, clients);
        }
    }

    fn begin(&mut self, id: ClientId, clients: &mut Clients) {
        let reader = &mut self.readers[id];
        *reader = Reader {
            began: clients.now(),
            number: reader.number + 1,
            received: 0,
        };
        match &self.query {
            ArchiveQuery::Conversation { contacts, messages } => {
                let contact = &contacts[(id + reader.number) % contacts.len()];
                ask(
                    id,
                    ("with", contact),
                    &format!("<max>{messages}</max><before/>"),
                    clients,
                );
            }
            ArchiveQuery::Since { start, page, .. } => {
                ask(id, ("start", start), &format!("<max>{page}</max>"), clients);
            }
        }
    }

    fn page(&mut self, id: ClientId, answer: &str, clients: &mut Clients) {
        let last = answer
            .split_once("<last>")
            .and_then(|(_, rest)| rest.split_once("</last>"));
        let is_complete = ["complete='true'", "complete=\"true\""]
            .iter()
            .any(|text| answer.contains(text));
        let expected = match (&self.query, last) {
            (ArchiveQuery::Since { start, page, .. }, Some((last, _))) if !is_complete => {
                return ask(
                    id,
                    ("start", start),
                    &format!("<max>{page}</max><after>{last}</after>"),
                    clients,
                );
            }
            (
                ArchiveQuery::Conversation { messages, .. } | ArchiveQuery::Since { messages, .. },
                _,
            ) => *messages,
        };
        let reader = &self.readers[id];
        if reader.received != expected {
            self.faults += 1;
            self.why.get_or_insert_with(|| {
                format!(
                    "{} messages came, not {expected}: {answer}",
                    reader.received
                )
            });
        }
        let is_measured = self.window.is_some();
        if is_measured {
            self.done += 1;
            self.latency.add(clients.now().saturating_sub(reader.began));
        }
        if self.until.is_some_and(|until| clients.now() < until)
            || (is_measured && self.done < UNITS_MIN)
        {
            self.begin(id, clients);
        } else {
            self.reading = self.reading.saturating_sub(1);
        }
    }
}

fn ask(id: ClientId, (name, value): (&str, &str), set: &str, clients: &mut Clients) {
    let query = format!(
        "<iq type='set' id='page'><query xmlns='urn:xmpp:mam:2'><x xmlns='jabber:x:data' type='submit'>\
         <field var='FORM_TYPE' type='hidden'><value>urn:xmpp:mam:2</value></field>\
         <field var='{name}'><value>{value}</value></field></x>\
         <set xmlns='http://jabber.org/protocol/rsm'>{set}</set></query></iq>"
    );
    clients.send(id, query.as_bytes());
}

impl Load for Archive {
    fn ready(&mut self, _: ClientId, clients: &mut Clients) {
        self.ramp_up.ready(clients.now());
    }

    fn stanza(&mut self, id: ClientId, stanza: &[u8], clients: &mut Clients) {
        match stanza.get(1) {
            Some(b'm') => self.readers[id].received += 1,
            Some(b'i') => self.page(id, &String::from_utf8_lossy(stanza), clients),
            _ => {}
        }
    }

    fn lost(&mut self, _: ClientId, why: &Loss, _: &mut Clients) {
        self.ramp_up.lost(&why.text);
    }

    fn tick(&mut self, clients: &mut Clients) -> Option<Duration> {
        let now = clients.now();
        let Some(until) = self.until else {
            self.ramp_up.tick(clients);
            if self.ramp_up.has_failed(now) {
                return None;
            }
            if self.ramp_up.is_done() {
                self.read_for(self.parameters.warm_up_seconds, clients);
            }
            return Some(TICK);
        };
        if self.reading > 0 {
            if now < until + OVERTIME_MAX {
                return Some(TICK);
            }
            self.faults += self.reading as u64;
            self.why.get_or_insert_with(|| {
                format!("queries were unfinished {OVERTIME_MAX:?} after the end")
            });
        } else if self.window.is_none() {
            self.parameters.warm_up_seconds = 0.0;
            self.window
                .insert(Window::after(now, &self.parameters))
                .tick(now);
            self.read_for(self.parameters.seconds, clients);
            return Some(TICK);
        }
        self.window.as_mut()?.close(now);
        None
    }
}
