//! Reads the archives of accounts and rooms (XEP-0313 §4), and tries the archive ids that
//! clients have received.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use muster_testbed::body;
use muster_testbed::client::{ClientId, Clients, attribute};

use crate::history::{Archive, FinalState, History, MessageId, Movable};

/// Reads one archive, one query at a time.
pub(super) struct ArchiveReader {
    archive: Archive,
    /// The `to` attribute of the queries.
    to: String,
    messages: Vec<MessageId>,
    /// The messages of the page that is arriving.
    page: Vec<MessageId>,
    /// The id after which the next query begins.
    after: Option<String>,
    /// Whether the last page has arrived. Later queries try ids.
    is_read: bool,
    /// The ids with which messages were delivered.
    received: Vec<(MessageId, String)>,
    /// The id of each message in the archive.
    listed: HashMap<MessageId, String>,
    /// Received ids that were not tried yet.
    untried: BTreeSet<String>,
    refused: Vec<String>,
}

impl ArchiveReader {
    /// A reader for each archive, by the client that runs it. An occupant reads the archive of its
    /// room. An occupant with the home of the room is preferred, because each query of another one
    /// takes a round trip between sites.
    pub(super) fn all(history: &History) -> BTreeMap<ClientId, Self> {
        let home = |subject: Movable| history.home_at(subject, Duration::MAX);
        let mut clients = BTreeMap::new();
        for message in &history.messages {
            for archive in history.archives_of(message) {
                let (client, is_near) = match archive {
                    Archive::Account(owner) => (owner, true),
                    Archive::Room(room) => (
                        message.from,
                        home(Movable::Account(message.from)) == home(Movable::Room(room)),
                    ),
                };
                if is_near || !clients.contains_key(&archive) {
                    clients.insert(archive, client);
                }
            }
        }
        clients
            .into_iter()
            .map(|(archive, client)| (client, Self::new(archive, history)))
            .collect()
    }

    fn new(archive: Archive, history: &History) -> Self {
        let to = match archive {
            Archive::Account(_) => String::new(),
            Archive::Room(room) => format!(" to='{}'", history.persistent_rooms[&room]),
        };
        let received = history
            .archive_ids
            .iter()
            .filter(|(of, _)| history.messages[*of].receiver_archive() == archive);
        let received: Vec<(MessageId, String)> = received.cloned().collect();
        let untried = received.iter().map(|(_, id)| id.clone()).collect();
        Self {
            archive,
            to,
            messages: vec![],
            page: vec![],
            after: None,
            is_read: false,
            received,
            listed: HashMap::new(),
            untried,
            refused: vec![],
        }
    }

    pub(super) fn is_done(&self) -> bool {
        self.is_read && self.after.is_none()
    }

    /// Sends the next query, or repeats the last one.
    pub(super) fn query(&mut self, client: ClientId, clients: &mut Clients) {
        if self.is_done() {
            return;
        }
        self.page.clear();
        let after = self
            .after
            .as_ref()
            .map(|id| format!("<after>{id}</after>"))
            .unwrap_or_default();
        let to = &self.to;
        let max = if self.is_read { 1 } else { 100 };
        let query = format!(
            "<iq type='set' id='archive'{to}><query xmlns='urn:xmpp:mam:2'>\
             <set xmlns='http://jabber.org/protocol/rsm'><max>{max}</max>{after}</set></query></iq>"
        );
        clients.send(client, query.as_bytes());
    }

    /// An entry of the archive has arrived.
    pub(super) fn entry(&mut self, stanza: &[u8], bodies: &body::StampReader) {
        let Some(message) = bodies
            .read(stanza)
            .and_then(|(_, number)| usize::try_from(number).ok())
        else {
            return;
        };
        self.page.push(message);
        let id =
            memchr::memmem::find(stanza, b"<result").and_then(|at| attribute(&stanza[at..], "id"));
        self.listed.extend(id.map(|id| (message, id)));
    }

    /// A query was answered. Returns false if it must be repeated later.
    pub(super) fn answered(&mut self, stanza: &[u8]) -> bool {
        let text = String::from_utf8_lossy(stanza);
        if !text.contains("<fin") {
            if !self.is_read || text.contains("type='wait'") {
                return false;
            }
            self.refused.extend(self.after.take());
        }
        if !self.is_read {
            self.messages.append(&mut self.page);
            let last = text
                .split_once("<last>")
                .and_then(|(_, rest)| rest.split_once("</last>"));
            self.after = last.map(|(last, _)| last.to_owned());
            self.is_read = self.after.is_none() || text.contains("complete='true'");
        }
        if self.is_read {
            self.after = self.untried.pop_first();
        }
        true
    }

    /// Records the results. An unfinished archive counts as unreadable.
    pub(super) fn conclude(self, rest: &mut FinalState) {
        let changed = self
            .received
            .iter()
            .filter(|(message, id)| self.listed.get(message).is_some_and(|now| now != id));
        rest.changed_ids
            .extend(changed.map(|(message, _)| *message));
        if self.is_done() {
            rest.archives.push((self.archive, self.messages));
        }
        rest.refused_ids
            .extend(self.refused.into_iter().map(|id| (self.archive, id)));
    }
}
