//! Reads archives (XEP-0313): one conversation, or all messages since the client's last session.

use std::time::Duration;

use super::ramp_up::RampUp;
use super::window::Window;
use super::{LoadParameters, Report};
use crate::client::{ClientId, Clients, Load};
use crate::measure::Latency;

const TICK: Duration = Duration::from_millis(10);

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
pub struct Archive {
    parameters: LoadParameters,
    query: ArchiveQuery,
    ramp_up: RampUp,
    window: Option<Window>,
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
            window: None,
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
        let mut report = Report { load: "archive".into(), clients: self.ramp_up.ready, ..Report::default() };
        if let Some(window) = &self.window {
            window.fill(&mut report, self.done);
        }
        report.latency_ms = Some(self.latency.percentiles());
        report.failed = self.ramp_up.failed + self.faults;
        report.why = self.ramp_up.why.clone().or_else(|| self.why.clone());
        report
    }

    fn begin(&mut self, id: ClientId, clients: &mut Clients) {
        let reader = &mut self.readers[id];
        *reader = Reader { began: clients.now(), number: reader.number + 1, received: 0 };
        match &self.query {
            ArchiveQuery::Conversation { contacts, messages } => {
                let contact = &contacts[(id + reader.number) % contacts.len()];
                ask(id, ("with", contact), &format!("<max>{messages}</max><before/>"), clients);
            }
            ArchiveQuery::Since { start, page, .. } => {
                ask(id, ("start", start), &format!("<max>{page}</max>"), clients);
            }
        }
    }

    fn page(&mut self, id: ClientId, answer: &str, clients: &mut Clients) {
        let last = answer.split_once("<last>").and_then(|(_, rest)| rest.split_once("</last>"));
        let is_complete = ["complete='true'", "complete=\"true\""].iter().any(|text| answer.contains(text));
        let expected = match (&self.query, last) {
            (ArchiveQuery::Since { start, page, .. }, Some((last, _))) if !is_complete => {
                return ask(
                    id,
                    ("start", start),
                    &format!("<max>{page}</max><after>{last}</after>"),
                    clients,
                );
            }
            (ArchiveQuery::Conversation { messages, .. } | ArchiveQuery::Since { messages, .. }, _) => {
                *messages
            }
        };
        let reader = &self.readers[id];
        if reader.received != expected {
            self.faults += 1;
            self.why.get_or_insert_with(|| {
                format!("{} messages came, not {expected}: {answer}", reader.received)
            });
        }
        if self.window.as_ref().is_some_and(Window::is_open) {
            self.done += 1;
            self.latency.add(clients.now().saturating_sub(reader.began));
        }
        self.begin(id, clients);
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

    fn lost(&mut self, _: ClientId, why: &str, _: &mut Clients) {
        self.ramp_up.lost(why);
    }

    fn tick(&mut self, clients: &mut Clients) -> Option<Duration> {
        let now = clients.now();
        let Some(window) = &mut self.window else {
            self.ramp_up.tick(clients);
            if self.ramp_up.has_failed(now) {
                return None;
            }
            if self.ramp_up.is_done() {
                self.window = Some(Window::after(now, &self.parameters));
                (0..self.readers.len()).for_each(|id| self.begin(id, clients));
            }
            return Some(TICK);
        };
        window.tick(now);
        (!window.is_over()).then_some(TICK)
    }
}
