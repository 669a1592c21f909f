//! One page of conversations, newest first (XEP-0430 §3.1, XEP-0059). It merges a page of the
//! chats with the rooms.

use std::cmp::Reverse;

use jid::Jid;
use minidom::Element;
use muster_proto::archive::{self, ARCHIVE};
use muster_proto::form::invalid_value;
use muster_proto::hooks::{Cx, IqAnswer};
use muster_proto::machine::SessionId;
use muster_proto::stanza::{Condition, ErrorType, Facts, MessageType, Stanza, StanzaError};
use muster_proto::store::{FieldRange, Query, Select};
use muster_proto::xml::{Build, el};
use muster_proto::{author, codecs, ns};

use super::index::{
    self, ALL, CHATS, Chat, ORDER, REQUEST_BATCHES_MAX, Snapshot, Totals, UNREAD, sort_key,
    split_key,
};
use super::open_requests::OpenRequest;
use super::rooms::{self, Rooms};
use super::{Join, check_request, is_room, only, query};

/// The default and the maximum number of conversations on a page.
const PAGE_DEFAULT: usize = 50;
const PAGE_MAX: usize = 100;
/// A page ends early when its messages reach this size.
const PAGE_BYTES_MAX: usize = 256 * 1024;
/// The maximum length of a request's id. Each result repeats it.
const ID_BYTES_MAX: usize = 256;

/// A conversation in the list. See `Conversation` for the ids.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub peer: Jid,
    pub last: u64,
    pub shown: u64,
    pub unread: u64,
    /// The shown message as a result of XEP-0313.
    pub result: Option<Element>,
}

impl Entry {
    fn key(&self) -> String {
        sort_key(self.last, self.peer.as_str())
    }
}

/// A request, and the part of its answer that is known.
struct ListQuery {
    iq: Stanza,
    /// The client that asks. `None`: the API asks.
    sid: Option<SessionId>,
    is_unread_only: bool,
    wants_messages: bool,
    max: usize,
    /// The key beside which the page begins; empty at an end of the list.
    cursor: String,
    /// Whether the page lies before the cursor.
    is_backwards: bool,
    /// The entries, beginning at the cursor. One more than `max` shows that another page follows.
    entries: Vec<Entry>,
    totals: Totals,
    is_complete: bool,
    error: Option<StanzaError>,
    open: Option<OpenRequest>,
}

/// Answers `<inbox/>`.
pub(super) fn list(cx: &mut Cx<'_, '_>, iq: &Stanza) -> Result<IqAnswer, StanzaError> {
    check_request(cx, iq)?;
    let list = ListQuery::parse(iq, cx.sid)?;
    if cx.sid.is_some()
        && !cx
            .session
            .try_charge_work(archive::reading_points(0) + list.max as u64, cx.step)
    {
        let text = "You have asked for your conversations too often. Please wait a minute.";
        return Err(Condition::ResourceConstraint
            .text(text)
            .of_type(ErrorType::Wait));
    }
    index::refresh(cx, REQUEST_BATCHES_MAX, |cx, snapshot| match snapshot {
        Ok(snapshot) => list.read_order(snapshot, cx),
        Err(error) => cx.step.refuse(&list.iq, error),
    });
    Ok(IqAnswer::Deferred)
}

impl ListQuery {
    fn parse(iq: &Stanza, sid: Option<SessionId>) -> Result<Self, StanzaError> {
        let request = iq.child("inbox", ns::INBOX).ok_or(Condition::BadRequest)?;
        let flag = |name: &'static str, default| match request.attr(name) {
            None => Ok(default),
            Some("true" | "1") => Ok(true),
            Some("false" | "0") => Ok(false),
            Some(other) => Err(invalid_value(name, other)),
        };
        let text = |name: &str| {
            Some(
                request
                    .get_child("set", ns::RSM)?
                    .get_child(name, ns::RSM)?
                    .text(),
            )
        };
        if text("index").is_some() {
            return Err(Condition::FeatureNotImplemented
                .text("Ask for the page before or after a conversation."));
        }
        if iq.id.as_ref().is_some_and(|id| id.len() > ID_BYTES_MAX) {
            return Err(Condition::BadRequest.text(format!(
                "The id of this request can have {ID_BYTES_MAX} bytes."
            )));
        }
        let cursor = text("before").or_else(|| text("after")).unwrap_or_default();
        if !cursor.is_empty() && split_key(&cursor).is_none_or(|(_, peer)| Jid::new(peer).is_err())
        {
            return Err(Condition::ItemNotFound.text("The list has no such page."));
        }
        let max = text("max").map(|max| max.trim().parse().map_err(|_| invalid_value("max", &max)));
        Ok(Self {
            iq: iq.clone(),
            sid,
            is_unread_only: flag("unread-only", false)?,
            wants_messages: flag("messages", true)?,
            max: max.transpose()?.unwrap_or(PAGE_DEFAULT).min(PAGE_MAX),
            cursor,
            is_backwards: text("before").is_some(),
            entries: vec![],
            totals: Totals::default(),
            is_complete: true,
            error: None,
            open: None,
        })
    }

    fn read_order(self, snapshot: Snapshot, cx: &mut Cx<'_, '_>) {
        let account = cx.session.address.clone();
        let prefix = if self.is_unread_only { UNREAD } else { ALL };
        let after = if self.cursor.is_empty() {
            String::new()
        } else {
            prefix.to_owned() + &self.cursor
        };
        let range = FieldRange {
            prefix: prefix.into(),
            after,
            limit: self.max + 1,
        };
        let names = if self.is_backwards {
            Query::Names
        } else {
            Query::NamesBackwards
        };
        let names = names(ORDER.key(&account), range);
        query(
            Select::new(names, move |reply| {
                ORDER.decode_names(account.as_str(), reply)
            }),
            cx,
            |cx, names| match names {
                Ok(names) => self.read_chats(&names, snapshot, cx),
                Err(error) => cx.step.refuse(&self.iq, error),
            },
        );
    }

    fn read_chats(mut self, names: &[String], snapshot: Snapshot, cx: &mut Cx<'_, '_>) {
        let peers = names
            .iter()
            .filter_map(|name| Some(name.split_once('-')?.1));
        let expected = names.len();
        query(
            CHATS.get_many(&cx.session.address, peers),
            cx,
            move |cx, chats| {
                let chats = match chats.and_then(|all| {
                    if all.len() == expected {
                        Ok(all)
                    } else {
                        Err(index::discard(cx))
                    }
                }) {
                    Ok(chats) => chats,
                    Err(error) => return cx.step.refuse(&self.iq, error),
                };
                let entry = |(
                    peer,
                    Chat {
                        conversation: it, ..
                    },
                ): (String, Chat)| {
                    let peer = Jid::stored(&peer).ok()?;
                    Some(Entry {
                        peer,
                        last: it.last,
                        shown: it.shown,
                        unread: it.unread(),
                        result: None,
                    })
                };
                (self.entries, self.totals) = (
                    chats.into_iter().filter_map(entry).collect(),
                    snapshot.totals,
                );
                self.open = self.sid.map(|sid| OpenRequest::new(cx, sid, &self.iq));
                rooms::ask_all(cx, snapshot, false, |cx, rooms| self.merge(rooms, cx));
            },
        );
    }

    fn merge(mut self, rooms: Rooms, cx: &mut Cx<'_, '_>) {
        self.is_complete = !rooms.has_failed;
        if self.sid.is_some() {
            cx.session.charge_work(rooms.count, cx.step);
        }
        for room in rooms.entries {
            self.totals.add(room.unread, 1);
            let follows = if self.is_backwards {
                room.key() > self.cursor
            } else {
                room.key() < self.cursor
            };
            if (follows || self.cursor.is_empty()) && (room.unread > 0 || !self.is_unread_only) {
                self.entries.push(room);
            }
        }
        if self.is_backwards {
            self.entries.sort_by_cached_key(Entry::key)
        } else {
            self.entries
                .sort_by_cached_key(|entry| Reverse(entry.key()))
        }
        let wanted = self
            .entries
            .iter()
            .take(if self.wants_messages { self.max } else { 0 });
        let wanted: Vec<_> = wanted
            .map(|entry| (entry.peer.clone(), entry.shown))
            .collect();
        let join = Join::new(self, |cx, list| list.answer(cx));
        for (at, (peer, id)) in wanted.into_iter().enumerate() {
            let join = join.clone();
            read_message(cx, peer, id, move |cx, result| {
                join.finish(cx, |list| match result {
                    Ok(result) => list.entries[at].result = result,
                    Err(error) => list.error = Some(error),
                });
            });
        }
        join.finish(cx, |_| {});
    }

    /// A client gets one message for each entry. The API gets the entries inside `<fin/>`.
    fn answer(mut self, cx: &mut Cx<'_, '_>) {
        if self.open.take().is_some_and(|open| !open.close(cx)) {
            return;
        }
        if let Some(error) = self.error {
            return cx.step.refuse(&self.iq, error);
        }
        let found = self.entries.len();
        let mut bytes = 0;
        let fitting = self.entries.iter().take_while(|entry| {
            bytes += entry
                .result
                .as_ref()
                .map_or(0, |result| codecs::to_xml(result).len());
            bytes <= PAGE_BYTES_MAX
        });
        self.entries.truncate(fitting.count().max(1).min(self.max));
        if self.is_backwards {
            self.entries.reverse();
        }
        let has_more = self.sid.is_none() && self.entries.len() < found;
        let mut fin = self.fin().with_some("more", has_more.then_some("true"));
        for Entry {
            peer,
            shown,
            unread,
            result,
            ..
        } in self.entries
        {
            // A room can have a newer message than at the time of its count.
            let id = result
                .as_ref()
                .and_then(|it| it.attr("id"))
                .map_or(shown.to_string(), str::to_owned);
            let entry = el("entry", ns::INBOX)
                .with("jid", peer.as_str())
                .with("unread", unread.to_string())
                .with("id", id);
            let Some(sid) = self.sid else {
                fin.append_child(
                    entry
                        .with_some("room", is_room(&peer, cx.step).then_some("true"))
                        .children_of(result),
                );
                continue;
            };
            let mut message = Stanza::message(MessageType::Normal).with(&entry);
            if let Some(result) = result {
                message.push(&result.with_some("queryid", self.iq.id.as_deref()))
            }
            (message.to, message.from) = (self.iq.from.clone(), self.iq.to.clone());
            // No other client and no offline store may get the message.
            message.facts |= Facts::RESULT;
            cx.deliver(sid, message);
        }
        cx.step.route(self.iq.result(Some(&fin)));
    }

    fn fin(&self) -> Element {
        let Totals {
            conversations,
            unread_conversations,
            unread_messages,
            ..
        } = self.totals;
        let key =
            |name, entry: Option<&Entry>| entry.map(|entry| el(name, ns::RSM).text_of(entry.key()));
        let count = if self.is_unread_only {
            unread_conversations
        } else {
            conversations
        };
        let set = el("set", ns::RSM)
            .children_of(key("first", self.entries.first()))
            .children_of(key("last", self.entries.last()))
            .child(el("count", ns::RSM).text_of(count.to_string()));
        el("fin", ns::INBOX)
            .with("total", conversations.to_string())
            .with("unread", unread_conversations.to_string())
            .with("all-unread", unread_messages.to_string())
            .with_some("complete", (!self.is_complete).then_some("false"))
            .child(set)
    }
}

/// Continues with the shown message of a conversation. `Ok(None)`: it was removed, or the user
/// blocks its author in a room.
fn read_message(
    cx: &mut Cx<'_, '_>,
    peer: Jid,
    id: u64,
    then: impl FnOnce(&mut Cx<'_, '_>, Result<Option<Element>, StanzaError>) + Send + 'static,
) {
    if is_room(&peer, cx.step) {
        // A subscribed room applies the blocks itself, each from its time.
        let is_subscribed = cx.session.gets_messages_of(&peer.to_bare());
        return rooms::ask(cx, peer, 0, true, move |cx, entry| {
            let is_shown = |result: &Element| {
                let message = result
                    .get_child("forwarded", ns::FORWARD)
                    .and_then(|it| it.get_child("message", ns::CLIENT));
                let item = message.and_then(|it| {
                    it.get_child("x", ns::MUC_USER)?
                        .get_child("item", ns::MUC_USER)
                });
                let real = item.and_then(|it| Jid::stored(it.attr("jid")?).ok());
                message
                    .and_then(|it| Stanza::from_element(it).ok())
                    .is_some_and(|mut it| {
                        for real in real.iter() {
                            author::add(&mut it, real);
                        }
                        !cx.step.features.withholds(cx.session, &it, cx.step)
                    })
            };
            let result =
                entry.map(|entry| entry?.result.filter(|it| is_subscribed || is_shown(it)));
            then(cx, result);
        });
    }
    query(
        ARCHIVE.raw().page(&cx.session.address, only(id)),
        cx,
        move |cx, entries| {
            let account = cx.session.address.as_str();
            let message = entries
                .map(|mut entries| codecs::element(&ARCHIVE, account, id, &entries.pop()?.1));
            let result = message.map(|message| Some(archive::result(account, id, Some(message?))));
            then(cx, result);
        },
    );
}
