//! Clients that change what the server stores for them, one change after the other: items of their
//! rosters (RFC 6121 §2.3), or published items (XEP-0060 §7.1).

use std::time::Duration;

use muster_testbed::client::{ClientId, attribute};

use super::{Size, Traffic};
use crate::driver::TrafficContext;
use crate::history::{Change, History, Placement};

/// Entries that a client changes in turn.
const ENTRIES: usize = 4;
/// The pause between the answer to a change and the next change.
const EVERY: Duration = Duration::from_millis(500);
/// The node in which clients publish.
const NODE: &str = "urn:example:chaos:numbers";

/// The kind of data that clients change.
struct DataKind {
    clients: usize,
    /// The beginning of the ids of requests.
    name: &'static str,
    log: fn(&mut History) -> &mut Vec<Change>,
    /// Returns the payload of a change, and its addressee unless that is the account itself.
    request: fn(&str, &Change) -> (String, Option<String>),
}

const ROSTERS: DataKind = DataKind {
    clients: 3,
    name: "roster",
    log: |history| &mut history.changes,
    request: roster_item,
};
const ITEMS: DataKind = DataKind {
    clients: 4,
    name: "item",
    log: |history| &mut history.publications,
    request: published_item,
};

/// Stored data under change.
struct StoredDataTraffic {
    what: &'static DataKind,
    first: ClientId,
    domain: String,
    /// For each client: the change that waits for its answer, and when the next one is due.
    open: Vec<Option<usize>>,
    next: Vec<Duration>,
    opened: bool,
}

pub(super) fn rosters(first: ClientId, size: &Size) -> Box<dyn Traffic> {
    make(&ROSTERS, first, size)
}

pub(super) fn items(first: ClientId, size: &Size) -> Box<dyn Traffic> {
    make(&ITEMS, first, size)
}

fn make(what: &'static DataKind, first: ClientId, size: &Size) -> Box<dyn Traffic> {
    let count = size.scale(what.clients);
    Box::new(StoredDataTraffic {
        what,
        first,
        domain: size.domain.clone(),
        open: vec![None; count],
        next: vec![Duration::ZERO; count],
        opened: false,
    })
}

fn roster_item(domain: &str, change: &Change) -> (String, Option<String>) {
    let item = format!(
        "<item jid='contact-{}@{domain}' name='{}'/>",
        change.contact, change.number
    );
    (
        format!("<query xmlns='jabber:iq:roster'>{item}</query>"),
        None,
    )
}

/// Where a client publishes: the service, if it is not the account itself, and the node.
pub(crate) fn node_of(client: ClientId, domain: &str) -> (Option<String>, String) {
    match client % 2 {
        0 => (None, NODE.to_owned()),
        _ => (Some(format!("pubsub.{domain}")), format!("{NODE}:{client}")),
    }
}

fn published_item(domain: &str, change: &Change) -> (String, Option<String>) {
    let (service, node) = node_of(change.client, domain);
    let field =
        |name: &str, value: &str| format!("<field var='{name}'><value>{value}</value></field>");
    let options = [
        field(
            "FORM_TYPE",
            "http://jabber.org/protocol/pubsub#publish-options",
        ),
        field("pubsub#persist_items", "true"),
        field("pubsub#max_items", "10"),
        field("pubsub#access_model", "whitelist"),
    ];
    let payload = format!(
        "<number xmlns='urn:example:chaos'>{}</number>",
        change.number
    );
    let publish = format!(
        "<publish node='{node}'><item id='{}'>{payload}</item></publish>",
        change.contact
    );
    let options = format!(
        "<publish-options><x xmlns='jabber:x:data' type='submit'>{}</x></publish-options>",
        options.concat()
    );
    (
        format!("<pubsub xmlns='http://jabber.org/protocol/pubsub'>{publish}{options}</pubsub>"),
        service,
    )
}

impl Traffic for StoredDataTraffic {
    fn clients(&self) -> usize {
        self.open.len()
    }

    fn placement(&self, index: usize, sites: usize) -> Placement {
        Placement {
            may_move: index == 0,
            ..Placement::at((index + 1) % sites)
        }
    }

    fn bound(&mut self, id: ClientId, context: &mut TrafficContext<'_>) {
        // A request of an ended session gets no answer.
        self.open[id - self.first] = None;
        context.send(id, "<presence/>");
    }

    fn on_stanza(&mut self, id: ClientId, stanza: &[u8], context: &mut TrafficContext<'_>) {
        let number = attribute(stanza, "id")
            .and_then(|id| id.strip_prefix(self.what.name)?.parse::<usize>().ok());
        let index = id - self.first;
        let (Some(number), true) = (number, stanza.starts_with(b"<iq")) else {
            return;
        };
        if self.open[index] != Some(number) {
            return;
        }
        self.open[index] = None;
        self.next[index] = context.now + EVERY;
        if attribute(stanza, "type").as_deref() == Some("result") {
            let now = context.now;
            (self.what.log)(&mut context.history())[number].done_at = Some(now);
        }
    }

    fn tick(&mut self, context: &mut TrafficContext<'_>) {
        if !self.opened {
            self.opened = true;
            for index in 0..self.open.len() {
                context.open(self.first + index);
            }
        }
        for index in 0..self.open.len() {
            let id = self.first + index;
            if !context.composing
                || !context.is_online(id)
                || self.open[index].is_some()
                || context.now < self.next[index]
            {
                continue;
            }
            let change = {
                let mut history = context.history();
                let log = (self.what.log)(&mut history);
                let number = log.len();
                let change = Change {
                    client: id,
                    contact: number % ENTRIES,
                    number: number as u64,
                    done_at: None,
                };
                log.push(change.clone());
                change
            };
            self.open[index] = usize::try_from(change.number).ok();
            let (payload, to) = (self.what.request)(&self.domain, &change);
            let to = to.map(|to| format!(" to='{to}'")).unwrap_or_default();
            let id_of = format!("{}{}", self.what.name, change.number);
            context.send(
                id,
                format!("<iq type='set' id='{id_of}'{to}>{payload}</iq>"),
            );
        }
    }
}
