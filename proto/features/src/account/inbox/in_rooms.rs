//! A room counts the unread messages of a user from the end of its archive. All users share one
//! summary of that end.

use std::borrow::Cow;
use std::sync::{Arc, Weak};
use std::time::Duration;

use muster_proto::archive::{self, Archiving, HISTORY};
use muster_proto::hooks::{Hooks, IqAnswer, RoomCx, RoomHookPoint};
use muster_proto::machine::{ClusterTime, Step};
use muster_proto::room::Room;
use muster_proto::stanza::{IqType, Stanza, StanzaError};
use muster_proto::store::Page;
use muster_proto::xml::{Build, el};
use muster_proto::{author, codecs, ns};
use parking_lot::Mutex;

use super::conversation::{Conversation, Update, UpdateKind, hash};
use super::index::busy;

/// The count of a room stops at this number.
const UNREAD_MAX: usize = 100;
/// A scan ends after this number of entries, because a room can also archive markers and reactions.
const SCANNED_MAX: usize = 2_000;
/// The number of requests that can wait for a scan. Further ones get an error.
const WAITING_MAX: usize = 10_000;
/// A room reads its archive again after this time, because retention and
/// administrators remove messages.
const CACHE_LIFETIME: Duration = Duration::from_secs(60);

/// The end of the archive.
#[derive(Clone, Debug, Default)]
struct Summary {
    /// Messages, corrections and tombstones, newest first.
    updates: Vec<Update>,
    /// The summary includes the archive up to this id.
    cursor: u64,
    /// `None`: the archive has changed before the cursor.
    valid_until: Option<ClusterTime>,
    /// The requests that wait for the next scan. The running scan owns them.
    waiting: Weak<Mutex<Vec<Stanza>>>,
}

pub(super) fn register(hooks: &mut Hooks) {
    hooks.room_iq(IqType::Get, ns::CONVERSATIONS, "count", |cx, iq| {
        count(cx, iq).into()
    });
    for point in [
        RoomHookPoint::Replaced,
        RoomHookPoint::Configured,
        RoomHookPoint::Destroying,
    ] {
        hooks.on_room(point, |cx, _| {
            if let Some(summary) = cx.room.transient.existing::<Summary>() {
                summary.valid_until = None;
            }
        });
    }
}

fn count(cx: &mut RoomCx<'_, '_>, iq: &Stanza) -> Result<IqAnswer, StanzaError> {
    cx.room.may_read(iq, cx.step)?;
    match cx.room.transient.value::<Summary>().waiting.upgrade() {
        Some(waiting) if waiting.lock().len() >= WAITING_MAX => return Err(busy()),
        Some(waiting) => waiting.lock().push(iq.clone()),
        None => Scan::start(vec![iq.clone()], cx.room, cx.step),
    }
    Ok(IqAnswer::Deferred)
}

/// Reads the archive backwards, from its end to the cursor of the summary.
#[derive(Default)]
struct Scan {
    requests: Vec<Stanza>,
    waiting: Arc<Mutex<Vec<Stanza>>>,
    updates: Vec<Update>,
    scanned: usize,
    /// The ids of the cursor and of the newest entry.
    range: (u64, u64),
}

impl Scan {
    fn start(requests: Vec<Stanza>, room: &mut Room, step: &mut Step<'_, Room>) {
        let end = room.newest_message_id();
        let summary = room.transient.value::<Summary>();
        if summary.valid_until.is_none_or(|until| until <= step.now) {
            *summary = Summary {
                valid_until: Some(step.now.after(CACHE_LIFETIME)),
                ..Summary::default()
            };
        }
        let scan = Self {
            requests,
            range: (summary.cursor, end),
            ..Self::default()
        };
        summary.waiting = Arc::downgrade(&scan.waiting);
        scan.read_before(end + 1, room, step);
    }

    fn read_before(mut self, before: u64, room: &mut Room, step: &mut Step<'_, Room>) {
        let cursor = self.range.0;
        if before <= cursor + 1 || self.scanned >= SCANNED_MAX || needed(&self.updates).is_some() {
            return self.finish(Ok(()), room, step);
        }
        // The page includes the entry at the cursor, which ends the scan.
        let page = Page {
            after: cursor.checked_sub(1),
            before: Some(before),
            limit: UNREAD_MAX,
            newest: true,
        };
        room.read_archive(page, step, move |room, entries, step| match entries {
            Ok(entries) => {
                let new = entries.iter().rev().filter(|(id, _)| *id > cursor);
                self.updates
                    .extend(new.filter_map(|(id, xml)| update_of(room, *id, xml)));
                self.scanned += entries.len();
                self.read_before(entries.first().map_or(0, |(id, _)| *id), room, step);
            }
            Err(error) => self.finish(Err(error), room, step),
        });
    }

    fn finish(self, result: Result<(), StanzaError>, room: &mut Room, step: &mut Step<'_, Room>) {
        if result.is_ok() {
            let summary = room.transient.value::<Summary>();
            summary.updates.splice(..0, self.updates);
            summary
                .updates
                .truncate(needed(&summary.updates).unwrap_or(SCANNED_MAX));
            summary.cursor = self.range.1;
        }
        for iq in self.requests {
            match result.clone().and_then(|()| room.may_read(&iq, step)) {
                Ok(()) => answer(iq, room, step),
                Err(error) => step.refuse(&iq, error),
            }
        }
        let waiting = std::mem::take(&mut *self.waiting.lock());
        if !waiting.is_empty() {
            Self::start(waiting, room, step);
        }
    }
}

/// The number of updates that contain [`UNREAD_MAX`] messages, if there are so many.
fn needed(updates: &[Update]) -> Option<usize> {
    let mut messages = updates
        .iter()
        .enumerate()
        .filter(|(_, it)| matches!(it.kind, UpdateKind::Message(_)));
    messages.nth(UNREAD_MAX - 1).map(|(at, _)| at + 1)
}

/// Retractions and markers are left out, because the archive has tombstones and the
/// account has the position.
fn update_of(room: &Room, id: u64, xml: &[u8]) -> Option<Update> {
    let message = codecs::examined(&HISTORY, &room.address, id, xml)?;
    let kind = UpdateKind::of(&message)
        .filter(|kind| !matches!(kind, UpdateKind::Retraction(_) | UpdateKind::Displayed(_)))?;
    let author = author_of(&message).unwrap_or_default();
    Some(Update {
        id,
        author: hash(author.split('/').next().unwrap_or_default()),
        kind,
    })
}

/// The real author of an archived message. The room's own spelling needs no tree.
fn author_of(message: &Stanza) -> Option<Cow<'_, str>> {
    const BEFORE_ITEM: &[u8] = b"<x xmlns='http://jabber.org/protocol/muc#user'><item";

    let mut items = message.tags("item");
    let item = items.next()?;
    let is_usual = message.inner[..message.inner.len() - item.len()].ends_with(BEFORE_ITEM);
    if is_usual
        && items.next().is_none()
        && let Some(author) = archive::attribute(item, "jid")
    {
        return Some(author);
    }

    let x = message.child("x", ns::MUC_USER)?;
    Some(
        x.get_child("item", ns::MUC_USER)?
            .attr("jid")?
            .to_owned()
            .into(),
    )
}

fn answer(iq: Stanza, room: &mut Room, step: &mut Step<'_, Room>) {
    let (Some(request), Some(from)) = (iq.child("count", ns::CONVERSATIONS), &iq.from) else {
        return;
    };
    let read = request
        .attr("read")
        .and_then(|id| id.parse().ok())
        .unwrap_or_default();
    let mut conversation = Conversation::with_position(read);
    let user = hash(from.as_bare_str());
    for update in room.transient.value::<Summary>().updates.iter().rev() {
        conversation.apply(*update, user);
    }
    let id = conversation.shown;
    let counted = el("counted", ns::CONVERSATIONS)
        .with("last", conversation.last.to_string())
        .with("shown", id.to_string())
        .with("unread", conversation.unread().to_string());
    if id == 0 || request.attr("message").is_none() {
        return send_count(iq.result((id > 0).then_some(&counted)), room, step);
    }
    room.read_archive(super::only(id), step, move |room, entries, step| {
        let entry = match room.may_read(&iq, step).and(entries) {
            Ok(mut entries) => entries.pop(),
            Err(error) => return step.refuse(&iq, error),
        };
        let result = entry
            .and_then(|(_, xml)| codecs::element(&HISTORY, &room.address, id, &xml))
            .map(|mut message| {
                room.redact(&iq, &mut message, step);
                archive::result(room.address.as_str(), id, Some(message))
            });
        send_count(iq.result(Some(&counted.children_of(result))), room, step);
    });
}

fn send_count(mut result: Stanza, room: &Room, step: &mut Step<'_, Room>) {
    let inviter = result
        .to
        .as_ref()
        .and_then(|to| room.inviter_of(&to.to_bare(), step));
    for inviter in inviter.iter() {
        author::add_inviter(&mut result, inviter);
    }
    step.route(result);
}
