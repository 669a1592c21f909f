//! Retraction in rooms: tombstones replace all versions of a message, and the room refuses later
//! corrections of it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use memchr::memmem;
use minidom::Element;
use muster_proto::hooks::{Hooks, RoomCx, RoomEvent, RoomFilter, RoomHookPoint, State, Verdict};
use muster_proto::machine::{ClusterTime, Timestamp};
use muster_proto::ns;
use muster_proto::room::Room;
use muster_proto::room::occupants::Occupant;
use muster_proto::stanza::{Condition, Facts, MessageType, Stanza, StanzaError};
use muster_proto::store::catalogue::Damaged;
use serde::{Deserialize, Serialize};

use super::room_search::{self, Entry, Target};
use super::versions::{self, Version};
use super::{correction_refusal, retracted, retracted_id};
use crate::room::occupant_id;

/// The ids of removed messages that a room remembers. A message has two or three.
const REMOVED_MAX: usize = 1_000;
/// How often a search is repeated after a failure of the store.
const RETRIES_MAX: u8 = 8;
/// The time after which a new owner node begins the searches of a dead one again.
const CHECK_PERIOD: Duration = Duration::from_secs(2);

/// The names of the last removed messages, oldest first.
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

/// A retraction that the room has passed on, and not yet carried out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Task {
    target: Target,
    /// The id of the retraction.
    id: Option<String>,
    date: Timestamp,
}

/// The tasks by their numbers. They are replicated and stored, so they survive the death of a node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Tasks {
    open: BTreeMap<u64, Task>,
    /// The time of the next check that each task has a running search. The cluster's time does not
    /// outlast a restart, so a room that has read its tasks checks at once.
    #[serde(skip)]
    due: ClusterTime,
}

impl PartialEq for Tasks {
    fn eq(&self, other: &Self) -> bool {
        self.open == other.open
    }
}

#[derive(Serialize, Deserialize)]
enum TaskChange {
    Added(u64, Task),
    Done(u64),
    Due(ClusterTime),
}

impl State for Tasks {
    type Change = TaskChange;
    const NAME: &'static str = "retracting";
    const DAMAGED: Damaged = Damaged::Skip;
    const IS_RESTORED: bool = true;

    fn apply(&mut self, change: TaskChange) {
        match change {
            TaskChange::Added(number, task) => _ = self.open.insert(number, task),
            TaskChange::Done(number) => _ = self.open.remove(&number),
            TaskChange::Due(due) => self.due = due,
        }
        if self.open.is_empty() {
            *self = Self::default();
        }
    }

    fn next_timer(&self) -> Option<ClusterTime> {
        (!self.open.is_empty()).then_some(self.due)
    }
}

/// The tasks whose searches run on this node.
#[derive(Clone, Debug, Default)]
struct Running(BTreeSet<u64>);

pub(super) fn register(hooks: &mut Hooks) {
    hooks.state::<Removed>();
    hooks.state::<Tasks>();
    hooks.room_filter(RoomFilter::Outgoing, check);
    // The tasks end with the room, so the messages for its subscribers would keep their text.
    hooks.room_filter(RoomFilter::Incoming, |cx, stanza| {
        if cx.room.features.get::<Tasks>().is_some()
            && cx.room.would_leave_messages(stanza, cx.step)
        {
            let text = "The room is still removing a retracted message. Please try again.";
            Verdict::Refuse(Condition::ResourceConstraint.text(text))
        } else {
            Verdict::Pass
        }
    });
    hooks.on_room(RoomHookPoint::MessageSent, |cx, event| {
        if let RoomEvent::MessageSent { message, is_kept } = *event
            && let Some(mut target) = target(cx.room, message)
        {
            // The retraction itself is the newest message.
            target.until -= u64::from(is_kept);
            add_task(cx, target, message);
        }
    });
    hooks.on_room(RoomHookPoint::Timer, |cx, _| restart_tasks(cx));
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
        until: room.newest_message_id(),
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
        return Verdict::Refuse(correction_refusal());
    }
    let Some(Target { requester, .. }) = target(cx.room, message) else {
        return Verdict::Pass;
    };
    let allowed = cx
        .room
        .budget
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
        .find(|message| room_search::author(message) == author)
    {
        Some(message) => message.has_child("retracted", ns::RETRACT),
        None => is_listed(room, &author, id),
    }
}

/// Whether this id of an author is among those of the last removed messages.
fn is_listed(room: &Room, author: &str, id: &str) -> bool {
    let removed = room.features.get::<Removed>();
    removed.is_some_and(|it| it.0.contains(&room_search::name(room, author, id)))
}

fn add_task(cx: &mut RoomCx<'_, '_>, target: Target, retraction: &Stanza) {
    let task = Task {
        target,
        id: retraction.id.as_deref().map(str::to_owned),
        date: cx.step.date,
    };
    let last = (cx.room.features.get::<Tasks>()).and_then(|it| it.open.last_key_value());
    let number = last.map_or(0, |(number, _)| number + 1);

    let added = TaskChange::Added(number, task.clone());
    cx.room.persist_state::<Tasks>(&added, cx.step);
    if number == 0 {
        check_later(cx);
    }
    run(cx, number, task, RETRIES_MAX);
}

fn check_later(cx: &mut RoomCx<'_, '_>) {
    let due = TaskChange::Due(cx.step.now.after(CHECK_PERIOD));
    cx.room.change_state::<Tasks>(&due, cx.step);
}

fn restart_tasks(cx: &mut RoomCx<'_, '_>) {
    let Some(tasks) = (cx.room.features.get::<Tasks>()).filter(|it| it.due <= cx.step.now) else {
        return;
    };
    let mut lost = tasks.open.clone();
    let Running(running) = cx.room.transient.value();
    lost.retain(|number, _| !running.contains(number));

    check_later(cx);
    for (number, task) in lost {
        run(cx, number, task, RETRIES_MAX);
    }
}

fn run(cx: &mut RoomCx<'_, '_>, number: u64, task: Task, retries: u8) {
    cx.room.transient.value::<Running>().0.insert(number);
    room_search::find(cx, task.target.clone(), move |cx, found| {
        match found {
            Ok((_, versions)) if versions.is_empty() && is_unknown(cx.room, &task.target) => {
                let text =
                    "Nothing was retracted, because the room has no message of yours with this id.";
                report(cx, &task, &Condition::ItemNotFound.text(text));
            }
            Ok((_, versions)) => {
                remove(cx, versions, &retracted(task.id.as_deref(), task.date));
            }
            // The room was destroyed.
            Err(error) if error.condition == Condition::ItemNotFound => return,
            // The search is repeated when the earlier writes are stored, because then the store
            // is available again.
            Err(error) if error.condition != Condition::Forbidden && retries > 0 => {
                return cx.step.persist_then(vec![], move |room, step| {
                    run(&mut RoomCx { room, step }, number, task, retries - 1);
                });
            }
            Err(error) => report(cx, &task, &error),
        }

        cx.room.transient.value::<Running>().0.remove(&number);
        cx.room
            .persist_state::<Tasks>(&TaskChange::Done(number), cx.step);
    });
}

/// Whether a target that the search has not found is an error. An earlier retraction can have
/// removed its id.
fn is_unknown(room: &Room, target: &Target) -> bool {
    let author = target.author.as_deref().unwrap_or_default();
    room.remembers_all_messages() && !is_listed(room, author, &target.id)
}

/// Tells the clients of the author that the retraction has removed nothing from the archive.
fn report(cx: &mut RoomCx<'_, '_>, task: &Task, error: &StanzaError) {
    let mut retraction = Stanza::message(MessageType::Groupchat).with_to(cx.room.address.clone());
    retraction.id = task.id.as_deref().map(Into::into);

    let user = task.target.requester.to_bare();
    for client in cx.room.clients_of(&user) {
        let sent = retraction.clone().with_from(client);
        cx.step.refuse(&sent, error.clone());
    }
}

/// Replaces the versions of a message by tombstones with this element. Returns the ids of those
/// that were no tombstones before.
pub fn remove(
    cx: &mut RoomCx<'_, '_>,
    versions: Vec<Version<Entry>>,
    retracted: &Element,
) -> Vec<u64> {
    // Most corrections name the original, so its ids are forgotten last.
    let names = versions
        .iter()
        .rev()
        .flat_map(|it| it.links.names.iter().chain(&it.links.corrects));
    let mut names: Vec<_> = names.cloned().collect();
    names.drain(..names.len().saturating_sub(REMOVED_MAX));
    let tombstone =
        |it: Version<Entry>| Some((it.links.position, it.data.tombstone_base?.with(retracted)));
    let tombstones: Vec<_> = versions.into_iter().filter_map(tombstone).collect();
    let ids: Vec<_> = tombstones.iter().map(|(id, _)| *id).collect();
    if !ids.is_empty() {
        cx.room.replace(tombstones, cx.step);
        cx.room.persist_state::<Removed>(&names, cx.step);
    }
    ids
}
