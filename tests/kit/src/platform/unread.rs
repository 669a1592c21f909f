//! A user who reads a chat and a room, and keeps asking for the unread counts (XEP-0430).
//!
//! In the end the user reads both archives. Each list must have counted the texts between the read
//! position and its last message.

use std::collections::{BTreeMap, BTreeSet};

use super::{archive_query, attribute, bare, iq, message, publication};

const MDS: &str = "urn:xmpp:mds:displayed:0";
/// The prefixes of the ids of the writer's texts and of the reader's replies.
const TEXT: &str = "text-";
const REPLY: &str = "reply-";

/// A message of the writer. Some are reactions, which do not count.
pub(super) fn write(kind: &str, to: &str, turn: usize) -> String {
    if !turn.is_multiple_of(5) {
        return message(kind, to, &format!("{TEXT}{turn}"), "<body>Hist!</body>");
    }
    let reaction = format!(
        "<reactions xmlns='urn:xmpp:reactions:0' id='{TEXT}2'><reaction>👍</reaction></reactions>"
    );
    message(
        kind,
        to,
        "reaction",
        &format!("{reaction}<store xmlns='urn:xmpp:hints'/>"),
    )
}

#[derive(Default)]
struct Conversation {
    peer: String,
    /// The account or room whose archive has the messages.
    archive: String,
    /// The message id and the archive id of each received text, in order.
    received: Vec<(String, u64)>,
    markers: Vec<Marker>,
    /// The archive id of each archived text and reply, by its message id.
    archived: BTreeMap<String, u64>,
    /// The last id of the last page of the archive.
    after: Option<String>,
    is_archive_read: bool,
}

/// A stanza that sets the read position.
struct Marker {
    id: String,
    /// The id of the last read message.
    target: String,
    /// The session, and the number of lists that the user had requested before.
    session: usize,
    lists: usize,
}

/// A request for the list, and its answer.
#[derive(Default)]
struct List {
    session: usize,
    /// For each conversation, the number of texts that the user had received before the request.
    received: [usize; 2],
    is_final: bool,
    /// The archive id of the last message and the unread count, by peer.
    entries: BTreeMap<String, (u64, u64)>,
    /// The total of unread messages. `None`: the request has no result.
    total: Option<u64>,
    is_complete: bool,
}

#[derive(Default)]
pub(super) struct UnreadProbe {
    account: String,
    /// The chat and the room.
    conversations: [Conversation; 2],
    lists: Vec<List>,
    session: usize,
    /// A request has no answer yet. The user sends nothing meanwhile, so each list has one
    /// right read position.
    is_waiting: bool,
    /// The ids of refused stanzas.
    refused: BTreeSet<String>,
}

/// An attribute of the first element that begins with `tag`.
fn inner<'a>(xml: &'a str, tag: &str, name: &str) -> Option<&'a str> {
    Some(attribute(&xml[xml.find(tag)?..], name))
}

fn number(xml: &str, tag: &str, name: &str) -> Option<u64> {
    inner(xml, tag, name)?.parse().ok()
}

impl UnreadProbe {
    pub fn new(account: &str, writer: &str, room: &str) -> Self {
        let conversations = [(writer, account), (room, room)].map(|(peer, archive)| Conversation {
            peer: peer.into(),
            archive: archive.into(),
            ..Conversation::default()
        });
        Self {
            account: account.into(),
            conversations,
            ..Self::default()
        }
    }

    pub fn begin_session(&mut self) {
        (self.session, self.is_waiting) = (self.session + 1, false);
    }

    pub fn compose(&mut self, turn: usize) -> Option<String> {
        match turn % 4 {
            _ if self.is_waiting => None,
            0 => self.mark_read(turn / 4),
            2 => None,
            _ => Some(self.request_list(false)),
        }
    }

    /// Reads by a marker (XEP-0333), a published position (XEP-0490) or a reply. The first two
    /// leave the newest text unread.
    fn mark_read(&mut self, round: usize) -> Option<String> {
        let conversation = &mut self.conversations[round % 2];
        let Conversation {
            peer,
            archive,
            received,
            ..
        } = &*conversation;
        let (mut target, archive_id) = received.iter().nth_back(1)?.clone();
        let (kind, marked) = if peer == archive {
            ("groupchat", archive_id.to_string())
        } else {
            ("chat", target.clone())
        };
        let mut id = format!("marker-{round}");
        let stanza = match round % 5 {
            0 => {
                id = format!("{REPLY}{round}");
                target.clone_from(&id);
                message(kind, peer, &id, "<body>Anon!</body>")
            }
            2 | 3 => message(
                kind,
                peer,
                &id,
                &format!("<displayed xmlns='urn:xmpp:chat-markers:0' id='{marked}'/>"),
            ),
            _ => {
                let position =
                    format!("<stanza-id xmlns='urn:xmpp:sid:0' by='{archive}' id='{archive_id}'/>");
                let item = format!(
                    "<item id='{peer}'><displayed xmlns='{MDS}'>{position}</displayed></item>"
                );
                iq(
                    "set",
                    &self.account,
                    &id,
                    &publication(MDS, &item, "whitelist"),
                )
            }
        };
        conversation.markers.push(Marker {
            id,
            target,
            session: self.session,
            lists: self.lists.len(),
        });
        Some(stanza)
    }

    fn request_list(&mut self, is_final: bool) -> String {
        let received = self.conversations.each_ref().map(|it| it.received.len());
        self.lists.push(List {
            session: self.session,
            received,
            is_final,
            ..List::default()
        });
        self.is_waiting = true;
        let id = format!("list-{}", self.lists.len());
        iq(
            "get",
            &self.account,
            &id,
            "<inbox xmlns='urn:xmpp:inbox:1' messages='false'/>",
        )
    }

    pub fn query_final_state(&mut self) -> Option<String> {
        if self.is_waiting || self.is_done() {
            return None;
        }
        let Some(conversation) = self.conversations.iter().find(|it| !it.is_archive_read) else {
            return Some(self.request_list(true));
        };
        self.is_waiting = true;
        let after = conversation
            .after
            .as_ref()
            .map(|id| format!("<after>{id}</after>"))
            .unwrap_or_default();
        Some(iq(
            "set",
            &conversation.archive,
            "page",
            &archive_query("page", &format!("<max>100</max>{after}")),
        ))
    }

    pub fn is_done(&self) -> bool {
        self.lists
            .last()
            .is_some_and(|list| list.is_final && list.is_complete)
    }

    pub fn receive(&mut self, xml: &str) {
        let id = attribute(xml, "id");
        let is_error = attribute(xml, "type") == "error";
        // A new session can get the result of an older session's request, without the entries.
        let is_current = self
            .lists
            .last()
            .is_some_and(|list| list.session == self.session);
        let ends_list = is_current && id == format!("list-{}", self.lists.len());
        self.is_waiting &= !ends_list && id != "page";
        if is_error {
            self.refused.insert(id.to_owned());
        } else if id == "page" || inner(xml, "<result", "queryid") == Some("page") {
            let open = self.conversations.iter_mut().find(|it| !it.is_archive_read);
            if let Some(conversation) = open {
                conversation.receive_page(xml);
            }
        } else if id.starts_with(TEXT) {
            let from = bare(attribute(xml, "from"));
            for conversation in self.conversations.iter_mut().filter(|it| it.peer == from) {
                conversation
                    .received
                    .extend(number(xml, "<stanza-id", "id").map(|it| (id.to_owned(), it)));
            }
        } else if let Some(list) = self.lists.last_mut().filter(|list| list.total.is_none()) {
            let counts = number(xml, "<entry", "id").zip(number(xml, "<entry", "unread"));
            list.entries
                .extend(inner(xml, "<entry", "jid").map(str::to_owned).zip(counts));
            if ends_list {
                list.total = number(xml, "<fin", "all-unread");
                list.is_complete =
                    list.total.is_some() && inner(xml, "<fin", "complete") != Some("false");
            }
        }
    }

    pub fn violations(&self) -> Vec<String> {
        if !self.is_done() {
            return vec![format!(
                "{} could not read its archives and its list",
                self.account
            )];
        }
        let mut found = vec![];
        for (number, list) in (1..).zip(&self.lists) {
            let sum: u64 = list.entries.values().map(|(_, unread)| unread).sum();
            let wrong = list.total.filter(|total| *total != sum);
            found.extend(wrong.map(|total| {
                format!("list {number} has the total {total}, and entries with {sum}")
            }));
        }
        found.extend((0..2).flat_map(|index| self.wrong_counts(index)));
        found
            .iter()
            .map(|what| format!("{}: {what}", self.account))
            .collect()
    }

    fn wrong_counts(&self, index: usize) -> Vec<String> {
        let Conversation {
            peer,
            archive,
            received,
            markers,
            archived,
            ..
        } = &self.conversations[index];
        let is_room = peer == archive;
        let all = BTreeSet::from_iter(archived.values().copied());
        let texts = BTreeSet::from_iter(
            archived
                .iter()
                .filter(|it| it.0.starts_with(TEXT))
                .map(|it| *it.1),
        );
        let mut found = vec![];
        let mut markers = markers.iter().peekable();
        // A marker that was refused, or whose session has ended, may have had an effect or not.
        let mut positions = BTreeSet::from([0]);
        for (number, list) in (1..)
            .zip(&self.lists)
            .filter(|(_, list)| list.total.is_some())
        {
            while let Some(marker) = markers.next_if(|marker| marker.lists < number) {
                let stored = archived.get(&marker.target).copied();
                let seen = || {
                    received
                        .iter()
                        .find(|it| it.0 == marker.target)
                        .map(|it| it.1)
                };
                let Some(new) = stored.or_else(seen) else {
                    continue;
                };
                let moved = Vec::from_iter(positions.iter().map(|old| new.max(*old)));
                if stored.is_some()
                    && marker.session == list.session
                    && !self.refused.contains(&marker.id)
                {
                    positions.clear();
                }
                positions.extend(moved);
            }
            let (last, unread) = list.entries.get(peer).copied().unwrap_or_default();
            let known = received[..list.received[index]]
                .iter()
                .map(|it| &it.1)
                .rfind(|id| all.contains(id));
            let newest = if list.is_final { all.last() } else { known };
            if newest.is_some_and(|newest| last < *newest) && (list.is_complete || !is_room) {
                found.push(format!(
                    "list {number} has the last message {last} for {peer}, in place of {newest:?}"
                ));
            }
            let count_max = if is_room { 100 } else { 1_000 };
            let count = |read: &u64| {
                texts
                    .range(read + 1..)
                    .take_while(|id| **id <= last)
                    .take(count_max)
                    .count() as u64
            };
            let right = Vec::from_iter(positions.iter().map(count));
            // The death of all nodes can lose an unacknowledged message that a list has shown.
            if !right.contains(&unread) && (list.is_final || all.contains(&last)) {
                found.push(format!(
                    "list {number} counts {unread} for {peer}, in place of {right:?}"
                ));
            }
        }
        found.extend(
            texts
                .is_empty()
                .then(|| format!("{peer} has written nothing, so no count was tested")),
        );
        found
    }
}

impl Conversation {
    /// Records an entry or the end of a page of the archive.
    fn receive_page(&mut self, xml: &str) {
        if let Some((_, forwarded)) = xml.split_once("<forwarded") {
            let id = inner(forwarded, "<message", "id")
                .filter(|id| id.starts_with(TEXT) || id.starts_with(REPLY));
            let id = id.filter(|_| inner(forwarded, "<message", "type") != Some("error"));
            return self
                .archived
                .extend(id.map(str::to_owned).zip(number(xml, "<result", "id")));
        }
        self.after = xml
            .split_once("<last>")
            .and_then(|(_, rest)| rest.split('<').next())
            .map(str::to_owned);
        self.is_archive_read =
            self.after.is_none() || inner(xml, "<fin", "complete") == Some("true");
    }
}
