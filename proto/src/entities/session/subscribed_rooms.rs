//! The rooms to which an account is subscribed ([MucSub](crate::mucsub)), and the delivery of their
//! messages.
//!
//! A room stores each message once, and its subscribers' accounts store none. An account has a
//! *position* for each room: the id of the last message that it has taken for its clients. The step
//! that takes a message also moves the position, so a failover neither loses nor repeats one.
//!
//! The room's copy of a message names the id before it. If the position has reached that id, the
//! clients get the message at once. Otherwise the account is *behind*, as it may be when its first
//! client becomes available. It then reads the room's archive from its position, and passes each
//! batch through the offline store, which paces the delivery.
//!
//! An occupant gets new messages while the account is behind. The account remembers their ids, and
//! skips them in the batches. `returned_messages.rs` handles those that no client confirms.
//!
//! A block applies to the messages from its time, whenever the account reads them.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use jid::{BareJid, Jid};
use minidom::Element;
use serde::{Deserialize, Serialize};

use super::offline::delay;
use super::{Change, Resource, Session};
use crate::entities::hooks::state::by_address;
use crate::entities::hooks::{Cx, FEATURES, FeatureChange, Filter, State, States, Verdict};
use crate::entities::machine::{ClusterTime, Machine, SessionId, Step};
use crate::model::archive;
use crate::model::author;
use crate::model::mucsub::{self, Batch, Link, Node, Read, Status, SubscriberCopy, Subscription};
use crate::ns;
use crate::stanza::{Facts, IqType, Kind, MessageType, Stanza};
use crate::store::Write;
use crate::store::catalogue::Damaged;
use crate::xml::{Build, el};

// queue: Subscribed rooms whose messages an account has missed | {ROOMS_MAX} for each account | FIFO | {READ_TIMEOUT} | A further subscription is refused.

/// The number of subscriptions of an account. Other users can fill half of it.
const ROOMS_MAX: usize = 10_000;
/// The number of rooms that an account reads at a time.
const READS_MAX: usize = 16;
/// The number of messages that an account asks for at a time.
const READ_MESSAGES: usize = 100;
/// A read without an answer is repeated after this time. No answer repeats a message.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// The id of those requests, before their number.
const READ_ID: &str = "missed-messages-";
/// The id of a request that releases a room, before the last id of the messages.
const RELEASE_ID: &str = "finished-messages-";
/// The ranges of taken ids after a position. The messages of an older range arrive again.
const AHEAD_MAX: usize = 32;

/// The ids after the first number, up to the second.
pub(super) type Ids = (u64, u64);

/// One room of an account.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SubscribedRoom {
    pub(crate) position: u64,
    /// The later ids that the account has taken too, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) ahead: Vec<Ids>,
    /// `None`: the subscription has ended, or the room has yet to name it.
    pub(crate) subscription: Option<Subscription>,
    /// The user or the operator has asked for the subscription, and no other user.
    pub(crate) is_chosen: bool,
    /// The last id of a subscription that has ended.
    pub(crate) end: Option<u64>,
    /// The room keeps the messages of an ended subscription, up to this id, until the account
    /// [releases](super::returned_messages) it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) kept_until: Option<u64>,
    /// The notice of the room's destruction, as XML. It follows the message with this id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) notice: Option<(u64, String)>,
}

impl SubscribedRoom {
    /// Whether the subscription has no messages after this id.
    pub(super) fn ends_by(&self, id: u64) -> bool {
        self.end.is_some_and(|end| end <= id)
    }

    /// Whether the subscription has ended, and the account has released the room.
    pub(super) fn is_finished(&self) -> bool {
        self.ends_by(self.position) && self.kept_until.is_none()
    }

    /// The id for the release of the room, if the account has taken all that the room keeps for it.
    pub(super) fn due_release(&self) -> Option<u64> {
        self.kept_until
            .filter(|id| *id <= self.position || self.ends_by(self.position))
    }

    fn taken(&self) -> impl Iterator<Item = Ids> {
        std::iter::once((0, self.position)).chain(self.ahead.iter().copied())
    }

    /// Whether the account has taken the message with this id.
    pub(super) fn has_taken(&self, id: u64) -> bool {
        self.taken().any(|(after, last)| after < id && id <= last)
    }

    fn set_taken(&mut self, mut ranges: Vec<Ids>) {
        ranges.retain(|(after, last)| after < last);
        ranges.sort_unstable();

        let mut merged = vec![(0, 0)];
        for (after, last) in ranges {
            match merged.last_mut() {
                Some(earlier) if after <= earlier.1 => earlier.1 = last.max(earlier.1),
                _ => merged.push((after, last)),
            }
        }

        self.position = merged.remove(0).1;
        self.ahead = merged.split_off(merged.len().saturating_sub(AHEAD_MAX));
    }

    /// Makes the account read these messages again.
    pub(super) fn give_back(&mut self, ids: Ids) {
        let rest = |(after, last): Ids| [(after, last.min(ids.0)), (after.max(ids.1), last)];
        self.set_taken(self.taken().flat_map(rest).collect());
    }

    /// The write that stores or removes the record of a room.
    pub(crate) fn write(record: Option<&Self>, account: &BareJid, room: &BareJid) -> Write {
        let json = record.map(|it| serde_json::json!(it).to_string());
        FEATURES.set_or_remove(account, &Self::field(room), json.as_ref())
    }

    /// The stored field of a room.
    pub(crate) fn field(room: &BareJid) -> String {
        format!("{}\n{room}", SubscribedRooms::NAME)
    }
}

/// All rooms of an account. The store has one field for each.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SubscribedRooms(BTreeMap<BareJid, SubscribedRoom>);

impl State for SubscribedRooms {
    type Change = (BareJid, Option<SubscribedRoom>);
    const NAME: &'static str = "subscribed-rooms";
    const DAMAGED: Damaged = Damaged::Skip;
    const IS_RESTORED: bool = true;

    fn apply(&mut self, (room, record): Self::Change) {
        match record {
            Some(record) => self.0.insert(room, record),
            None => self.0.remove(&room),
        };
    }

    fn from_fields(fields: &[(&str, &str)]) -> Option<Self> {
        by_address(fields).map(Self)
    }
}

/// The rooms in which the account is behind. It is replicated, and exists only while a client takes
/// messages.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Behind {
    waiting: VecDeque<BareJid>,
    asked: BTreeMap<BareJid, OpenRead>,
    timeout: Option<ClusterTime>,
}

/// The last request to a room.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct OpenRead {
    /// Tells its answer from those to earlier requests, which can lack newer messages.
    number: u64,
    /// The newest id of the copies that have arrived since. The answer can be older than they are.
    missed: u64,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Progress {
    /// These rooms replace all others.
    Begun(Vec<BareJid>),
    /// The account has not taken the copy with this id.
    Missed(BareJid, u64),
    /// So many waiting rooms were asked, with this number of the request and this timeout.
    Asked(usize, u64, ClusterTime),
    /// A room has answered; `true`: it has more messages.
    Answered(BareJid, bool),
    TimedOut,
}

impl State for Behind {
    type Change = Progress;
    const NAME: &'static str = "rooms-behind";
    const IS_TRANSIENT: bool = true;

    fn apply(&mut self, progress: Progress) {
        match progress {
            Progress::Begun(rooms) => {
                self.waiting = rooms.into();
                self.asked.clear();
            }
            Progress::Missed(room, id) => match self.asked.get_mut(&room) {
                Some(read) => read.missed = id.max(read.missed),
                None if self.waiting.contains(&room) => {}
                None => self.waiting.push_back(room),
            },
            Progress::Asked(count, number, timeout) => {
                let read = OpenRead { number, missed: 0 };
                let rooms = self.waiting.drain(..count.min(self.waiting.len()));
                self.asked.extend(rooms.map(|room| (room, read)));
                self.timeout = Some(timeout);
            }
            Progress::Answered(room, has_more) => {
                self.asked.remove(&room);
                self.waiting.extend(has_more.then_some(room));
            }
            Progress::TimedOut => {
                let rooms = std::mem::take(&mut self.asked).into_keys();
                self.waiting.extend(rooms);
            }
        }
        self.timeout.take_if(|_| self.asked.is_empty());
    }

    fn next_timer(&self) -> Option<ClusterTime> {
        self.timeout
    }
}

/// For each room, the id of the last message that a limit has kept from an occupant.
#[derive(Clone, Debug, Default)]
struct Refused(BTreeMap<BareJid, u64>);

impl Session {
    /// The rooms of present and former subscriptions.
    pub(super) fn room_records(&self) -> impl Iterator<Item = (&BareJid, &SubscribedRoom)> {
        let all = self.features.get::<SubscribedRooms>();
        all.into_iter().flat_map(|it| &it.0)
    }

    pub(super) fn room_record(&self, room: &BareJid) -> Option<&SubscribedRoom> {
        self.features.get::<SubscribedRooms>()?.0.get(room)
    }

    /// The rooms of this server to which the user is subscribed.
    pub fn subscribed_rooms(&self) -> impl Iterator<Item = (&BareJid, &Subscription)> {
        self.room_records()
            .filter_map(|(room, it)| Some((room, it.subscription.as_ref()?)))
    }

    /// Whether the user has or had a subscription.
    pub fn has_room_records(&self) -> bool {
        self.room_records().next().is_some()
    }

    /// Whether the stanza belongs to a subscription that the account has accepted.
    pub fn has_accepted(&self, stanza: &Stanza) -> bool {
        let from = stanza.from.as_ref();
        let Some(record) = from.and_then(|it| self.room_record(&it.to_bare())) else {
            return false;
        };
        record.subscription.is_some() || record.end.is_some() && self.is_answer_of_room(stanza)
    }

    /// Whether a subscribed room answers a request about missed messages. No client gets the answer.
    pub fn is_answer_of_room(&self, stanza: &Stanza) -> bool {
        let answer = answer_number(stanza, READ_ID).or_else(|| answer_number(stanza, RELEASE_ID));
        answer.is_some_and(|(room, _)| self.room_record(&room).is_some())
    }

    /// Whether the user gets the messages of this room without being in it.
    pub fn gets_messages_of(&self, room: &BareJid) -> bool {
        let subscription = self
            .room_record(room)
            .and_then(|it| it.subscription.as_ref());
        subscription.is_some_and(|it| it.nodes.contains(Node::Messages))
    }

    /// Whether the address belongs to a room to which the user or the operator has subscribed.
    pub(super) fn has_chosen_room(&self, address: &Jid) -> bool {
        let all = self.features.get::<SubscribedRooms>();
        all.and_then(|it| it.0.get(&address.to_bare()))
            .is_some_and(|it| it.is_chosen)
    }

    /// Whether the account can keep a subscription to this room. A guest has no stored data.
    pub fn may_subscribe(&self, room: &BareJid, is_chosen: bool) -> bool {
        let places = if is_chosen { ROOMS_MAX } else { ROOMS_MAX / 2 };
        let is_known = self.room_record(room).is_some_and(|it| it.end.is_none());
        let open = self.room_records().filter(|(_, it)| it.end.is_none());
        self.exists && !self.anonymous && (is_known || open.count() < places)
    }

    /// Whether a client gets the messages to the account.
    pub(super) fn takes_messages(&self) -> bool {
        self.resources.iter().any(Resource::wants_messages)
    }

    pub(super) fn set_room(
        &mut self,
        room: &BareJid,
        mut new: Option<SubscribedRoom>,
        step: &mut Step<'_, Self>,
    ) {
        let notice = match &mut new {
            Some(SubscribedRoom {
                notice, position, ..
            }) => notice.take_if(|it| it.0 <= *position),
            None => self.room_record(room).and_then(|it| it.notice.clone()),
        };
        if let Some(notice) = notice.and_then(|(_, xml)| Stanza::parse(xml.as_bytes()).ok()) {
            step.route(notice);
        }
        if new.as_ref().is_some_and(|it| it.due_release().is_some()) {
            self.set_releasing(room, true, step);
        }

        if self.room_record(room) != new.as_ref() {
            if new.is_none() {
                self.forget_wrappers(|_, (of, _)| of == room, step);
            }
            step.persist(vec![SubscribedRoom::write(
                new.as_ref(),
                &self.address,
                room,
            )]);
            let change = FeatureChange::new::<SubscribedRooms>(&(room.clone(), new));
            self.commit(Change::Feature(change), step);
        }
    }

    /// Notes that the account needs these messages no longer.
    pub(super) fn take_ids(&mut self, room: &BareJid, ids: Ids, step: &mut Step<'_, Self>) {
        let Some(mut record) = self.room_record(room).cloned() else {
            return;
        };
        record.set_taken(record.taken().chain([ids]).collect());
        self.set_room(room, Some(record), step);
    }

    fn position_in(&self, room: &BareJid) -> u64 {
        self.room_record(room).map_or(0, |it| it.position)
    }

    /// Sends a request whose answer needs no continuation.
    pub(super) fn ask_room(&self, room: &BareJid, request: Stanza, step: &mut Step<'_, Self>) {
        step.route(
            request
                .with_from(self.address.clone())
                .with_to(room.clone()),
        );
    }

    /// Tells a room that the account needs none of its messages up to this id.
    pub(super) fn release_room(&self, room: &BareJid, id: u64, step: &mut Step<'_, Self>) {
        let payload = mucsub::pack("finished", &id);
        let request = Stanza::iq(IqType::Set, &format!("{RELEASE_ID}{id}"), Some(&payload));
        self.ask_room(room, request, step);
    }

    /// Handles the answer to that request. After an error, the next login repeats the request.
    fn finish_release(&mut self, answer: &Stanza, step: &mut Step<'_, Self>) -> bool {
        let Some((room, id)) = answer_number(answer, RELEASE_ID) else {
            return false;
        };

        let record = self
            .room_record(&room)
            .filter(|it| it.due_release() == Some(id));
        if let Some(old) = record.filter(|_| answer.kind == Kind::Iq(IqType::Result)) {
            let new = SubscribedRoom {
                kept_until: None,
                ..old.clone()
            };
            self.set_room(&room, Some(new), step);
        }
        true
    }

    fn note_progress(&mut self, progress: &Progress, step: &mut Step<'_, Self>) {
        let change = FeatureChange::new::<Behind>(progress);
        self.commit(Change::Feature(change), step);
    }

    /// Notes that the clients lack a message. Without a client, the next one reads it anyway.
    pub(super) fn note_missed(&mut self, room: &BareJid, id: u64, step: &mut Step<'_, Self>) {
        if self.takes_messages() {
            self.note_progress(&Progress::Missed(room.clone(), id), step);
        }
    }

    /// Handles the notices of rooms, which no filter may stop. Returns `false` for other messages.
    pub(super) fn handle_room_notice(
        &mut self,
        message: &Stanza,
        step: &mut Step<'_, Self>,
    ) -> bool {
        let link = Link::of_passed(message);
        let status = Status::of_notice(message);
        let removed = mucsub::removed_ids(message);
        if link.is_none() && status.is_none() && removed.is_none() {
            return false;
        }
        let Some(room) = mucsub::sending_room(message, step.options) else {
            return true;
        };

        if let Some(status) = status {
            self.follow_status(&room, status, step);
        }
        if let Some(ids) = removed {
            self.remove_wrappers(&room, &ids, step);
        }
        if let Some(link) = link {
            // The room can have an occupant whose session has ended.
            let has_client = match &message.to {
                Some(to) if to.is_bare() => self.takes_messages(),
                to => self.resources.sid_of(to.as_ref()).is_some(),
            };
            self.advance(&room, link, has_client, step);
        }
        true
    }

    /// Whether another user has made a new subscription, and may not reach the user through it.
    fn declines(&mut self, room: &BareJid, status: &Status, step: &mut Step<'_, Self>) -> bool {
        let Status::Active {
            inviter: Some(inviter),
            ..
        } = status
        else {
            return false;
        };
        let record = self.room_record(room);
        if record.is_some_and(|it| it.subscription.is_some()) {
            return false;
        }

        let mut notice = status.notice(room, &self.address);
        author::add_inviter(&mut notice, inviter);
        let mut cx = Cx::of_account(self, step);
        let features = cx.step.features;
        features.hides_presence(cx.session, room)
            || features.filter(Filter::Subscribed, &mut cx, &mut notice) != Verdict::Pass
    }

    /// Ends a subscription that the account does not keep.
    pub fn leave_room(&self, room: &BareJid, step: &mut Step<'_, Self>) {
        let request = el("unsubscribe", ns::MUCSUB);
        let request = Stanza::iq(IqType::Set, "unsubscribe", Some(&request));
        self.ask_room(room, request, step);
    }

    /// Records what a room has about the user. Ends a subscription that the account cannot keep.
    fn follow_status(&mut self, room: &BareJid, status: Status, step: &mut Step<'_, Self>) {
        if self.declines(room, &status, step) {
            return self.leave_room(room, step);
        }

        let old = self.room_record(room).cloned();
        let new = match status {
            Status::Active { inviter, .. } if !self.may_subscribe(room, inviter.is_none()) => {
                return self.leave_room(room, step);
            }
            Status::Active {
                subscription,
                inviter,
                newest,
            } => {
                let unfinished = old.as_ref().filter(|it| !it.ends_by(it.position));
                Some(SubscribedRoom {
                    position: unfinished.map_or(newest, |it| it.position),
                    ahead: unfinished.map(|it| it.ahead.clone()).unwrap_or_default(),
                    subscription: Some(subscription),
                    is_chosen: inviter.is_none(),
                    end: None,
                    ..old.clone().unwrap_or_default()
                })
            }
            Status::Ended { newest } => {
                let Some(old) = old.clone() else {
                    return self.release_room(room, newest, step);
                };
                // A later subscription that the account has declined adds no messages.
                let end = old.end.map_or(newest, |end| end.min(newest));
                if old.position < end {
                    self.note_missed(room, end, step);
                }
                Some(SubscribedRoom {
                    subscription: None,
                    end: Some(end),
                    kept_until: Some(newest),
                    ..old
                })
            }
            Status::Gone => None,
        };

        if old.is_none() && new.is_some() && self.room_records().count() >= ROOMS_MAX {
            let former = self.room_records().filter(|(_, it)| it.end.is_some());
            let oldest = former.min_by_key(|(_, it)| (!it.is_finished(), it.end));
            if let Some((oldest, kept)) = oldest.map(|it| (it.0.clone(), it.1.kept_until)) {
                if let Some(id) = kept {
                    self.release_room(&oldest, id, step);
                }
                self.set_room(&oldest, None, step);
            }
        }
        self.set_room(room, new, step);
    }

    /// Takes a new message if a client can have it, and notes whether the account is behind.
    /// Returns whether it has taken the message.
    pub(super) fn advance(
        &mut self,
        room: &BareJid,
        link: Link,
        has_client: bool,
        step: &mut Step<'_, Self>,
    ) -> bool {
        // A crash can have lost the room's notice. The answer to a read repeats it.
        if self.room_record(room).is_none() {
            if self.may_subscribe(room, false) {
                self.set_room(room, Some(SubscribedRoom::default()), step);
            } else {
                self.leave_room(room, step);
            }
        }
        if self
            .room_record(room)
            .is_none_or(|it| it.has_taken(link.id))
        {
            return false;
        }

        let refused = self.transient_ref().get::<Refused>();
        let is_taken = has_client && refused.is_none_or(|it| it.0.get(room) != Some(&link.id));
        if is_taken {
            self.take_ids(room, (link.previous, link.id), step);
        }
        if self.position_in(room) < link.id {
            self.note_missed(room, link.id, step);
        }
        is_taken
    }

    /// Takes the copy of a room's message. Returns the clients that get the message, now or after
    /// the earlier ones.
    pub fn take_room_copy(
        &mut self,
        copy: &SubscriberCopy<'_>,
        step: &mut Step<'_, Self>,
    ) -> Vec<SessionId> {
        let readers = self.resources.message_receivers();
        let is_next = copy.link.previous <= self.position_in(&copy.room);
        if self.advance(&copy.room, copy.link, is_next && !readers.is_empty(), step) {
            let id = copy.link.id;
            let mut wrapper = copy.wrapper();
            archive::stamp(&mut wrapper, &self.address, Some(id));
            // An answer of the user must follow the message in the user's archive.
            if id > self.last_archive_id && !archive::is_ahead(id, step.date) {
                self.commit(Change::Archived(id), step);
            }

            // The wrapper waits in the offline store if older messages do.
            let before = self.offline.id_last();
            self.deliver_to_sessions(readers.clone(), &wrapper, step);
            if self.offline.id_last() != before {
                let stored = (self.offline.id_last(), (copy.link.previous, id));
                self.note_wrappers(&copy.room, vec![stored], step);
            }
        }
        readers
    }

    /// A filter stops this stanza. If it has messages of a subscribed room, they count as taken.
    pub fn discard_room_messages(&mut self, stanza: &Stanza, step: &mut Step<'_, Self>) {
        let Some(copy) = SubscriberCopy::of(stanza, step.options) else {
            self.finish_read(stanza, false, step);
            return;
        };
        if self.room_record(&copy.room).is_some() {
            self.advance(&copy.room, copy.link, true, step);
        }
    }

    /// A limit has refused this message. If it is from a subscribed room, the account reads it
    /// later. Returns `true` for a copy, which needs no error.
    pub(super) fn defer_room_copy(&mut self, message: &Stanza, step: &mut Step<'_, Self>) -> bool {
        if let Some(copy) = SubscriberCopy::of(message, step.options) {
            self.note_missed(&copy.room, copy.link.id, step);
            return true;
        }

        // The room's notice follows, and says that the occupant has the message.
        if let Some((room, id)) = self.room_message(message) {
            self.transient().value::<Refused>().0.insert(room, id);
        }
        false
    }

    /// Delivers an event for [present clients](mucsub::is_live_event).
    pub fn deliver_room_event(&mut self, headline: &Stanza, step: &mut Step<'_, Self>) {
        let mut wrapper = mucsub::addressed(headline, &self.address);
        wrapper.kind = Kind::Message(MessageType::Normal);
        // The fact keeps an unacknowledged event out of the offline store.
        wrapper.facts |= Facts::NO_STORE;
        for sid in self.resources.message_receivers() {
            self.deliver(sid, wrapper.clone(), step);
        }
    }

    /// The first client takes messages, so each room can have some that the account has skipped.
    pub(super) fn begin_catching_up(&mut self, step: &mut Step<'_, Self>) {
        let rooms = self.room_records().filter(|(_, it)| !it.is_finished());
        let rooms: Vec<_> = rooms.map(|(room, _)| room.clone()).collect();
        if !rooms.is_empty() {
            self.note_progress(&Progress::Begun(rooms), step);
        }
    }

    /// Asks the next rooms for missed messages, once the clients have got the stored ones. Each
    /// step ends with this call.
    pub(super) fn catch_up(&mut self, step: &mut Step<'_, Self>) {
        let Some(behind) = self.features.get::<Behind>() else {
            return;
        };
        if !self.takes_messages() {
            return self.note_progress(&Progress::Begun(vec![]), step);
        }
        if behind.timeout.is_some_and(|at| at <= step.now) {
            self.note_progress(&Progress::TimedOut, step);
            return self.catch_up(step);
        }

        let free = READS_MAX.saturating_sub(behind.asked.len());
        let count = free.min(behind.waiting.len());
        if count == 0 || self.offline.count() > 0 {
            return;
        }

        let id = format!("{READ_ID}{}", step.random);
        for room in behind.waiting.iter().take(count) {
            let read = Read {
                after: self.room_record(room).map(|it| it.position),
                before: None,
                limit: READ_MESSAGES,
                newest: false,
                is_delivery: true,
            };
            let request = Stanza::iq(IqType::Get, &id, Some(&mucsub::pack("read", &read)));
            self.ask_room(room, request, step);
        }
        let asked = Progress::Asked(count, step.random, step.now.after(READ_TIMEOUT));
        self.note_progress(&asked, step);
    }

    /// Keeps the notice of a destruction that must follow missed messages. Returns whether it waits.
    fn hold_notice(&mut self, notice: &mut Stanza, step: &mut Step<'_, Self>) -> bool {
        let Some(after) = mucsub::take_predecessor(notice) else {
            return false;
        };
        let Some(room) = mucsub::sending_room(notice, step.options) else {
            return false;
        };
        let Some(old) = self.room_record(&room).filter(|it| it.position < after) else {
            return false;
        };

        notice.push(&delay(self.address.domain().as_str(), step.date, None));
        let new = SubscribedRoom {
            notice: Some((
                after,
                String::from_utf8_lossy(&notice.to_xml()).into_owned(),
            )),
            ..old.clone()
        };
        self.set_room(&room, Some(new), step);
        true
    }

    /// Handles a room's answers, and the notice of its destruction. Returns `false` if the stanza
    /// continues to the clients.
    pub fn take_missed_messages(&mut self, stanza: &mut Stanza, step: &mut Step<'_, Self>) -> bool {
        self.finish_read(stanza, true, step)
            || self.finish_release(stanza, step)
            || self.hold_notice(stanza, step)
    }

    /// Handles a room's answer to `catch_up`. Unless its messages are wanted, the account skips
    /// all that the room has. Returns `false` for other stanzas.
    fn finish_read(&mut self, answer: &Stanza, is_wanted: bool, step: &mut Step<'_, Self>) -> bool {
        let Some((room, number)) = answer_number(answer, READ_ID) else {
            return false;
        };
        let behind = self.features.get::<Behind>();
        let Some(&read) = behind.and_then(|it| it.asked.get(&room)) else {
            return true;
        };

        let is_last = number == read.number;
        let error = answer.child("error", ns::CLIENT).filter(|_| is_last);
        let has_more = match (mucsub::unpack::<Batch>(answer, "batch"), error) {
            (Some(batch), _) if !is_wanted => {
                self.take_ids(&room, (0, batch.end), step);
                false
            }
            (Some(batch), _) => self.take_batch(&room, batch, read.missed, step),
            (None, Some(error)) if error.attr("type") == Some("wait") => return true,
            (None, Some(error)) if error.has_child("item-not-found", ns::STANZAS) => {
                self.set_room(&room, None, step);
                false
            }
            // A rule stops the room. The position stays.
            (None, _) => false,
        };
        if is_last {
            self.note_progress(&Progress::Answered(room, has_more), step);
        }
        true
    }

    /// Stores the messages of a batch for the clients. Returns whether the room has more.
    fn take_batch(
        &mut self,
        room: &BareJid,
        batch: Batch,
        missed: u64,
        step: &mut Step<'_, Self>,
    ) -> bool {
        let Some(old) = self.room_record(room).cloned() else {
            return false;
        };
        // The position has returned since the request: see `returned_messages.rs`.
        if batch.after > old.position {
            return true;
        }

        // A crash can have lost the room's notice.
        match batch.status {
            Status::Active {
                subscription,
                inviter,
                ..
            } if old.subscription.is_none() => {
                let newest = old.position;
                self.follow_status(
                    room,
                    Status::Active {
                        subscription,
                        inviter,
                        newest,
                    },
                    step,
                );
            }
            status @ Status::Ended { .. } if old.end.is_none() => {
                self.follow_status(room, status, step)
            }
            _ => {}
        }
        let end = self.room_record(room).and_then(|it| it.end);

        let mut stored = Vec::new();
        let mut previous = old.position;
        for message in &batch.messages {
            if !old.has_taken(message.id)
                && end.is_none_or(|end| message.id <= end)
                && let Ok(mut wrapper) = Stanza::parse(message.xml.as_bytes())
                && !step.features.withheld_at(message.at, self, &wrapper, step)
            {
                archive::stamp(&mut wrapper, &self.address, Some(message.id));
                let domain = self.address.domain().as_str();
                wrapper.push(&delay(domain, message.at, Some("Offline Storage")));
                let offline_id = self.append_offline(wrapper, None, step);
                stored.push((offline_id, (previous, message.id)));
            }
            previous = previous.max(message.id);
        }
        self.note_wrappers(room, stored, step);

        self.take_ids(room, (0, batch.next.unwrap_or(batch.end)), step);
        self.deliver_offline(step);
        batch.next.is_some() || missed > self.position_in(room)
    }
}

/// The room and the number of the request, if this is an answer to the account with such an id.
fn answer_number(answer: &Stanza, prefix: &str) -> Option<(BareJid, u64)> {
    let is_answer = matches!(answer.kind, Kind::Iq(IqType::Result | IqType::Error))
        && answer.to.as_ref().is_some_and(Jid::is_bare);
    let from = answer
        .from
        .as_ref()
        .filter(|it| is_answer && it.is_bare())?;
    let number = answer.id.as_deref()?.strip_prefix(prefix)?.parse().ok()?;
    Some((from.to_bare(), number))
}

/// The subscriptions among the states of an account, for its export.
pub(crate) fn exported(states: &States) -> Option<Element> {
    let rooms = states.get::<SubscribedRooms>()?.0.iter();
    let items = rooms.filter_map(|(room, it)| {
        Some(
            it.subscription
                .as_ref()?
                .to_element("subscription", Some(room.as_str())),
        )
    });
    let list = el("subscriptions", ns::MUCSUB).children_of(items);
    Some(list).filter(|it| it.children().next().is_some())
}
