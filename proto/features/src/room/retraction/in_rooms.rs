//! Retraction in rooms: tombstones replace all versions of a message, and the room refuses later
//! corrections of it.

use std::collections::VecDeque;

use memchr::memmem;
use minidom::Element;
use muster_proto::hooks::{Hooks, RoomCx, RoomEvent, RoomFilter, RoomHookPoint, State, Verdict};
use muster_proto::ns;
use muster_proto::room::Room;
use muster_proto::room::occupants::Occupant;
use muster_proto::stanza::{Condition, Facts, Stanza};
use serde::{Deserialize, Serialize};

use super::versions::{self, Target, Version};
use super::{RETRIES_MAX, refuse_correction, retracted, retracted_id};
use crate::room::occupant_id;

/// The ids of removed messages that a room remembers. A message has two or three.
const REMOVED_MAX: usize = 1_000;

/// The ids of the last removed messages, oldest first, each as a [`versions::reference`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Removed(VecDeque<String>);

impl State for Removed {
    type Change = Vec<String>;
    const NAME: &'static str = "retracted";
    const IS_RESTORED: bool = true;

    fn apply(&mut self, names: Vec<String>) {
        self.0.extend(names);
        self.0.drain(..self.0.len().saturating_sub(REMOVED_MAX));
    }
}

pub(super) fn register(hooks: &mut Hooks) {
    hooks.state::<Removed>();
    hooks.room_filter(RoomFilter::Outgoing, check);
    hooks.on_room(RoomHookPoint::MessageSent, |cx, event| {
        if let RoomEvent::MessageSent { message, .. } = *event
            && let Some(target) = target(cx.room, message)
        {
            retract(
                cx,
                target,
                retracted(message.id.as_deref(), cx.step.date),
                RETRIES_MAX,
            );
        }
    });
}

/// Whether a message can have an element of this name. Most messages cannot, and are not parsed.
fn may_have(message: &Stanza, name: &str) -> bool {
    message.facts.intersects(Facts::OTHER | Facts::RETRACT)
        && memmem::find(&message.inner, name.as_bytes()).is_some()
}

/// The message that an occupant or a bot retracts.
fn target(room: &Room, message: &Stanza) -> Option<Target> {
    let from = message
        .from
        .as_ref()
        .filter(|from| may_have(message, "retract") && from.is_full())?;
    let (author, user) = match room.author_of(message) {
        Some(occupant) => (occupant_id::of(room, &occupant.user), &occupant.user),
        None => (from.to_string(), &room.address),
    };
    Some(Target {
        id: retracted_id(message)?,
        author: Some(author),
        requester: user.clone().into(),
    })
}

/// Refuses a correction of a removed message, and a retraction by a user who has read too
/// much of the archive.
fn check(cx: &mut RoomCx<'_, '_>, message: &mut Stanza) -> Verdict {
    if may_have(message, "replace")
        && let Some(author) = cx.room.author_of(message)
        && versions::corrected(&message.to_element())
            .is_some_and(|id| is_removed(cx.room, author, id))
    {
        return refuse_correction();
    }
    let Some(Target { requester, .. }) = target(cx.room, message) else {
        return Verdict::Pass;
    };
    let allowed = cx
        .room
        .may_search(&message.clone().with_from(requester), cx.step);
    allowed.map_or_else(Verdict::Refuse, |()| Verdict::Pass)
}

/// A client can use an id again, so the newest message with the id decides.
fn is_removed(room: &Room, author: &Occupant, id: &str) -> bool {
    let author = occupant_id::of(room, &author.user);
    let recent = room
        .recent_messages()
        .rev()
        .filter(|entry| entry.stanza.id.as_deref() == Some(id));
    match recent
        .map(|entry| entry.stanza.to_element())
        .find(|message| versions::author(message) == author)
    {
        Some(message) => message.has_child("retracted", ns::RETRACT),
        None => room
            .features
            .get::<Removed>()
            .is_some_and(|it| it.0.contains(&versions::reference(room, &author, id))),
    }
}

fn retract(cx: &mut RoomCx<'_, '_>, target: Target, retracted: Element, retries: u8) {
    versions::find(cx, target.clone(), move |cx, found| match found {
        Ok((_, versions)) => drop(remove(cx, versions, &retracted)),
        Err(error) if error.condition == Condition::ItemNotFound || retries == 0 => {}
        // The search is repeated when the earlier writes are stored, because then the store
        // is available again.
        Err(_) => cx.step.persist_then(vec![], move |room, step| {
            retract(&mut RoomCx { room, step }, target, retracted, retries - 1);
        }),
    });
}

/// Replaces the versions of a message by tombstones with this element. Returns the ids of those
/// that were no tombstones before.
pub fn remove(cx: &mut RoomCx<'_, '_>, versions: Vec<Version>, retracted: &Element) -> Vec<u64> {
    // Most corrections name the original, so its ids are forgotten last.
    let names = versions
        .iter()
        .rev()
        .flat_map(|version| version.names.iter().chain(&version.corrects));
    let mut names: Vec<_> = names.cloned().collect();
    names.drain(..names.len().saturating_sub(REMOVED_MAX));
    let tombstone = |version: Version| Some((version.id, version.tombstone_base?.with(retracted)));
    let tombstones: Vec<_> = versions.into_iter().filter_map(tombstone).collect();
    let ids: Vec<_> = tombstones.iter().map(|(id, _)| *id).collect();
    if !ids.is_empty() {
        cx.room.replace(tombstones, cx.step);
        cx.room.persist_state::<Removed>(&names, cx.step);
    }
    ids
}
