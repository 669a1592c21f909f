//! Read positions: from markers (XEP-0333), from the user's devices (XEP-0490), and from the API.

use jid::Jid;
use minidom::Element;
use muster_proto::archive::{self, DAY};
use muster_proto::hooks::{Cx, IqAnswer};
use muster_proto::ns;
use muster_proto::pubsub::{
    self, Access, Config, Edit, ITEMS_MAX, PUBSUB, SendLast, content_field,
};
use muster_proto::session::Session;
use muster_proto::stanza::{Condition, Facts, IqType, Kind, Stanza, StanzaError};
use muster_proto::store::{Select, Write};
use muster_proto::xml::{Build, el};

use super::conversation::{UpdateKind, displayed_id, hash};
use super::index::{self, CHATS, REQUEST_BATCHES_MAX, Snapshot, pending_write};
use super::{check_request, is_room, item_ids, peer_of, query, refresh_sometimes, rooms};

/// Stores an update that the archive does not show. The input is acknowledged afterwards.
pub(super) fn record(cx: &mut Cx<'_, '_>, peer: Jid, id: u64, kind: UpdateKind) {
    // A position in the future would hide all later messages of a room.
    if id <= archive::next_id(cx.session.last_archive_id, cx.step.date) + DAY {
        cx.step
            .persist(vec![pending_write(&cx.session.address, peer, id, kind)]);
        refresh_sometimes(cx);
    }
}

/// Records the position in a stanza of the user that the archive has not taken.
pub(super) fn on_sent(cx: &mut Cx<'_, '_>, stanza: &Stanza) {
    let position = match stanza.kind {
        Kind::Message(_) if stanza.facts.contains(Facts::MARKER) && !stanza.is_answer() => {
            of_marker(cx, stanza)
        }
        Kind::Iq(IqType::Set) if stanza.tags("displayed").next().is_some() => {
            of_publication(cx, stanza)
        }
        _ => None,
    };
    if let Some((peer, id, kind)) = position {
        record(cx, peer, id, kind);
    }
}

/// In a room, a marker names the id of the room's archive (XEP-0333, "Group Chats").
fn of_marker(cx: &Cx<'_, '_>, message: &Stanza) -> Option<(Jid, u64, UpdateKind)> {
    let peer = peer_of(cx, message)?;
    let element = message.to_element();
    let id = displayed_id(&element)?;
    Some(if is_room(&peer, cx.step) {
        (peer, id.parse().ok()?, UpdateKind::Read)
    } else {
        (
            peer,
            cx.session.last_archive_id,
            UpdateKind::Displayed(hash(id)),
        )
    })
}

/// XEP-0490 §4.2.
fn of_publication(cx: &Cx<'_, '_>, iq: &Stanza) -> Option<(Jid, u64, UpdateKind)> {
    let request = iq
        .child("pubsub", ns::PUBSUB)
        .filter(|_| iq.to.iter().all(|to| *to == cx.session.address))?;
    let publish = request
        .get_child("publish", ns::PUBSUB)
        .filter(|it| it.attr("node") == Some(ns::DISPLAYED))?;
    let item = publish.get_child("item", ns::PUBSUB)?;
    of_item(
        item.attr("id")?,
        item.get_child("displayed", ns::DISPLAYED)?,
    )
}

fn of_item(peer: &str, displayed: &Element) -> Option<(Jid, u64, UpdateKind)> {
    let id = displayed.get_child("stanza-id", ns::SID)?.attr("id")?;
    Some((Jid::new(peer).ok()?, id.parse().ok()?, UpdateKind::Read))
}

/// The writes that give a new index all positions that devices have published.
pub(super) fn published(session: &Session) -> Select<Vec<Write>> {
    let account = session.address.clone();
    let prefix = content_field(ns::DISPLAYED, "");
    let fields = item_ids(session, ns::DISPLAYED).map(|id| content_field(ns::DISPLAYED, id));
    PUBSUB.get_many(&session.address, fields).map(move |items| {
        let all = items
            .into_iter()
            .filter_map(|(field, item)| of_item(field.strip_prefix(&prefix)?, &item?));
        all.map(|(peer, id, kind)| pending_write(&account, peer, id, kind))
            .collect()
    })
}

/// Answers `<read jid id/>` of the API. Without `id`, all messages of the conversation are read.
pub(super) fn mark_read(cx: &mut Cx<'_, '_>, iq: &Stanza) -> Result<IqAnswer, StanzaError> {
    check_request(cx, iq)?;
    let request = iq
        .child("read", ns::CONVERSATIONS)
        .ok_or(Condition::BadRequest)?;
    let peer = Jid::new(request.attr("jid").unwrap_or_default())?;
    let id = request.attr("id").map_or(Ok(u64::MAX), str::parse);
    let id =
        id.map_err(|_| Condition::BadRequest.text("The id is not that of an archived message."))?;
    let request = ReadRequest {
        iq: iq.clone(),
        peer,
        id,
    };
    index::refresh(cx, REQUEST_BATCHES_MAX, |cx, snapshot| match snapshot {
        Ok(snapshot) => request.look_up(&snapshot, cx),
        Err(error) => cx.step.refuse(&request.iq, error),
    });
    Ok(IqAnswer::Deferred)
}

struct ReadRequest {
    iq: Stanza,
    peer: Jid,
    id: u64,
}

impl ReadRequest {
    fn look_up(self, snapshot: &Snapshot, cx: &mut Cx<'_, '_>) {
        if is_room(&self.peer, cx.step) {
            if cx.session.hides_presence(&self.peer.to_bare(), cx.step) {
                return self.advance(Ok(None), cx);
            }
            let read = snapshot
                .room_positions
                .get(&self.peer.to_bare())
                .copied()
                .unwrap_or_default();
            return rooms::ask(cx, self.peer.clone(), read, false, move |cx, entry| {
                self.advance(entry.map(|entry| entry.map(|it| (read, it.shown))), cx);
            });
        }
        query(
            CHATS.get(&cx.session.address, self.peer.as_str()),
            cx,
            |cx, chat| {
                self.advance(
                    chat.map(|chat| chat.map(|it| (it.conversation.read, it.conversation.shown))),
                    cx,
                );
            },
        );
    }

    /// Moves the position forward, and tells the devices. `found` has the position and the newest
    /// id of the conversation.
    fn advance(self, found: Result<Option<(u64, u64)>, StanzaError>, cx: &mut Cx<'_, '_>) {
        let Self { iq, peer, id } = self;
        let id = match found {
            Ok(Some((read, newest))) if id.min(newest) <= read => {
                return cx.step.route(iq.result(None));
            }
            Ok(Some((_, newest))) if cx.session.exists => id.min(newest),
            Ok(_) => {
                return cx.step.refuse(
                    &iq,
                    Condition::ItemNotFound.text("The user has no such conversation."),
                );
            }
            Err(error) => return cx.step.refuse(&iq, error),
        };
        let by = if is_room(&peer, cx.step) {
            peer.as_str()
        } else {
            cx.session.address.as_str()
        };
        let item = el("displayed", ns::DISPLAYED).child(
            el("stanza-id", ns::SID)
                .with("by", by)
                .with("id", id.to_string()),
        );
        let config = Config {
            access: Access::Whitelist,
            items_max: ITEMS_MAX,
            send_last: SendLast::Never,
            ..Config::default()
        };
        let published = vec![(peer.to_string(), Some(item))];
        // The count does not depend on the item, which a full quota can refuse.
        pubsub::edit(
            cx,
            Edit {
                node: ns::DISPLAYED.into(),
                config,
                published,
                ..Edit::default()
            },
            |_, _, _| {},
        );
        let write = pending_write(&cx.session.address, peer, id, UpdateKind::Read);
        cx.step
            .persist_then(vec![write], move |_, step| step.route(iq.result(None)));
    }
}
