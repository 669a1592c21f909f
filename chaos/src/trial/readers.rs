//! After the restart of all nodes, clients read their rosters, published items and archives, and
//! the absent user logs in.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use muster_testbed::body;
use muster_testbed::client::{ClientId, Clients, Load, Loss, attribute};

use super::archives::ArchiveReader;
use crate::history::History;
use crate::traffic::changes;

const TICK: Duration = Duration::from_millis(20);
const TIME_MAX: Duration = Duration::from_secs(30);
/// A client that could not log in tries again after this time.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// Clients that read stored data at the end.
pub(super) struct Readers {
    /// For each client: the targets to which it connects.
    targets: Vec<Range<usize>>,
    /// Accounts whose rosters have not been read yet.
    unread: BTreeSet<ClientId>,
    absent: ClientId,
    expected: usize,
    found: Vec<(ClientId, usize, u64)>,
    read: Vec<ClientId>,
    /// Clients whose published items have not been read yet.
    unread_items: BTreeSet<ClientId>,
    items: Vec<(ClientId, usize, u64)>,
    read_items: Vec<ClientId>,
    archives: BTreeMap<ClientId, ArchiveReader>,
    bodies: body::StampReader,
    for_absent: BTreeSet<String>,
    reconnect_at: Vec<(Duration, ClientId)>,
    /// Clients whose request was refused because the server was busy, and when they repeat it.
    busy: Vec<(Duration, ClientId)>,
    until: Option<Duration>,
}

impl Readers {
    /// Readers for the accounts with changed rosters, and for the offline account.
    pub(super) fn new(history: &History, targets: Vec<Range<usize>>, absent: ClientId) -> Self {
        Self {
            targets,
            unread: history.changes.iter().map(|change| change.client).collect(),
            absent,
            expected: history.final_state.left_for_absent,
            found: Vec::new(),
            read: Vec::new(),
            unread_items: history
                .publications
                .iter()
                .map(|change| change.client)
                .collect(),
            items: Vec::new(),
            read_items: Vec::new(),
            archives: ArchiveReader::all(history),
            bodies: body::StampReader::default(),
            for_absent: BTreeSet::new(),
            reconnect_at: Vec::new(),
            busy: Vec::new(),
            until: None,
        }
    }

    /// Records the results.
    pub(super) fn conclude(self, history: &mut History) {
        let rest = &mut history.final_state;
        rest.restarted = true;
        rest.read_by_absent = self.for_absent.len();
        (rest.rosters, rest.rosters_read) = (self.found, self.read);
        (rest.items, rest.items_read) = (self.items, self.read_items);
        for archive in self.archives.into_values() {
            archive.conclude(rest);
        }
    }

    fn read_archive(&mut self, id: ClientId, clients: &mut Clients) {
        if let Some(archive) = self.archives.get_mut(&id) {
            archive.query(id, clients);
        }
    }

    /// A page of an archive has ended. Progress extends the time limit, because archives
    /// grow with the run.
    fn archive_page(&mut self, id: ClientId, stanza: &[u8], clients: &mut Clients) {
        if self
            .archives
            .get_mut(&id)
            .is_some_and(|archive| archive.answered(stanza))
        {
            self.until = Some(clients.now() + TIME_MAX);
            self.read_archive(id, clients);
        } else {
            self.busy.push((clients.now() + RETRY_AFTER, id));
        }
    }

    /// Requests the published items of a client.
    fn request_items(id: ClientId, clients: &mut Clients) {
        let (service, node) = changes::node_of(id, &clients.settings().accounts.domain);
        let to = service
            .map(|service| format!(" to='{service}'"))
            .unwrap_or_default();
        let request = format!(
            "<iq type='get' id='items'{to}><pubsub xmlns='http://jabber.org/protocol/pubsub'><items node='{node}'/>\
             </pubsub></iq>"
        );
        clients.send(id, request.as_bytes());
    }

    fn published(&mut self, id: ClientId, stanza: &[u8]) {
        if !self.unread_items.remove(&id) {
            return;
        }
        self.read_items.push(id);
        for item in String::from_utf8_lossy(stanza).split("<item ").skip(1) {
            let place =
                attribute(format!("<item {item}").as_bytes(), "id").and_then(|id| id.parse().ok());
            let number = item
                .split_once("<number")
                .and_then(|(_, rest)| rest.split_once('>'));
            let number = number.and_then(|(_, rest)| rest.split('<').next()?.parse().ok());
            self.items
                .extend(place.zip(number).map(|(place, number)| (id, place, number)));
        }
    }

    fn roster(&mut self, id: ClientId, stanza: &[u8]) {
        if attribute(stanza, "id").as_deref() != Some("roster") || !self.unread.remove(&id) {
            return;
        }
        self.read.push(id);
        for item in String::from_utf8_lossy(stanza).split("<item").skip(1) {
            let item = format!("<item{item}");
            let of = |name| attribute(item.as_bytes(), name);
            let contact = of("jid").and_then(|jid| {
                jid.strip_prefix("contact-")?
                    .split('@')
                    .next()?
                    .parse()
                    .ok()
            });
            if let (Some(contact), Some(name)) =
                (contact, of("name").and_then(|name| name.parse().ok()))
            {
                self.found.push((id, contact, name));
            }
        }
    }
}

impl Load for Readers {
    fn ready(&mut self, id: ClientId, clients: &mut Clients) {
        if id == self.absent {
            clients.send(id, b"<presence/>");
            return;
        }
        if self.unread.contains(&id) {
            clients.send(
                id,
                b"<iq type='get' id='roster'><query xmlns='jabber:iq:roster'/></iq>",
            );
        }
        if self.unread_items.contains(&id) {
            Self::request_items(id, clients);
        }
        self.read_archive(id, clients);
    }

    fn stanza(&mut self, id: ClientId, stanza: &[u8], clients: &mut Clients) {
        match stanza.get(1) {
            Some(b'i') if attribute(stanza, "id").as_deref() == Some("archive") => {
                self.archive_page(id, stanza, clients);
            }
            Some(b'i') if attribute(stanza, "id").as_deref() == Some("items") => {
                self.published(id, stanza)
            }
            Some(b'i') => self.roster(id, stanza),
            Some(b'm') if id == self.absent => {
                let text = String::from_utf8_lossy(stanza);
                let body = text
                    .split_once("<body>")
                    .and_then(|(_, rest)| rest.split_once("</body>"));
                self.for_absent
                    .extend(body.map(|(body, _)| body.to_owned()));
            }
            Some(b'm') => {
                if let Some(archive) = self.archives.get_mut(&id) {
                    archive.entry(stanza, &self.bodies);
                }
            }
            _ => {}
        }
    }

    fn lost(&mut self, id: ClientId, _: &Loss, clients: &mut Clients) {
        self.reconnect_at.push((clients.now() + RETRY_AFTER, id));
    }

    fn tick(&mut self, clients: &mut Clients) -> Option<Duration> {
        let now = clients.now();
        if self.until.is_none() {
            let readers = self
                .unread
                .iter()
                .chain(&self.unread_items)
                .chain(self.archives.keys());
            let all: BTreeSet<_> = readers.copied().chain([self.absent]).collect();
            self.reconnect_at = all.into_iter().map(|id| (now, id)).collect();
        }
        let until = *self.until.get_or_insert(now + TIME_MAX);
        let (due, later) = std::mem::take(&mut self.reconnect_at)
            .into_iter()
            .partition(|(at, _)| *at <= now);
        self.reconnect_at = later;
        let due: Vec<(Duration, ClientId)> = due;
        for (_, id) in due {
            clients.open_at(
                id,
                self.targets[id].start + id % self.targets[id].len(),
                None,
            )
        }
        let (due, later) = std::mem::take(&mut self.busy)
            .into_iter()
            .partition(|(at, _)| *at <= now);
        self.busy = later;
        let due: Vec<(Duration, ClientId)> = due;
        for (_, id) in due {
            self.read_archive(id, clients);
        }
        let over = self.unread.is_empty()
            && self.unread_items.is_empty()
            && self.archives.values().all(ArchiveReader::is_done)
            && self.for_absent.len() >= self.expected;
        (!over && now <= until).then_some(TICK)
    }
}
