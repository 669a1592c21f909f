//! Sleeping devices: a device with a push registration stays in its rooms after its
//! session has ended.
//!
//! A room sends messages only to its occupants (XEP-0045 §7.4), on any server. So the account keeps
//! the address and the nicknames of the device, takes the stanzas of its rooms, and decides about a
//! notification. It keeps no room message: the device reads the archives of the rooms when it
//! wakes. To contacts and to all other features the device is offline.

pub(super) mod mentions;
mod occupancies;
mod stored;
mod summary;

use std::collections::BTreeSet;
use std::time::Duration;

use jid::{BareJid, FullJid, Jid};
use muster_proto::hooks::{Cx, Event, Feature, Filter, HookPoint, Hooks, Spec, State, Verdict};
use muster_proto::machine::{ClusterTime, SessionId, Timestamp};
use muster_proto::ns;
use muster_proto::session::sleeping::{self, SleepHooks};
use muster_proto::session::{self, Resource, Session, gone_presence};
use muster_proto::site::repair::{SLEEPER_CHECK_ID, check, is_check};
use muster_proto::stanza::{Facts, IqType, Kind, MessageType, PresenceType, Stanza};
use muster_proto::xml::el;
use serde::{Deserialize, Serialize};

use self::occupancies::{Occupancies, Occupancy, OwnPresence};
use super::{inbox, push};
use crate::room::mentions::{is_member_copy, is_silent_copy};

/// The time for which a device stays in a room after its session: 14 days.
const SLEEP_TIME_MAX: Duration = Duration::from_secs(14 * 24 * 60 * 60);
/// The time in which a device that is online again must join a room, or it leaves that room.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(60);
/// The ended sessions of one account that stay in their rooms. A new one takes the
/// place of the oldest.
const SLEEPERS_MAX: usize = 8;
/// The id of a self-ping (XEP-0410).
const PING_ID: &str = "sleep-ping";

/// Keeps sleeping devices in their rooms.
pub struct Sleep;

/// An ended session that is still in rooms.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Sleeper {
    /// The number of the session.
    sid: SessionId,
    /// The address by which the rooms know the device.
    jid: FullJid,
    /// The number of the device's push registration.
    registration: u64,
    occupancies: Occupancies,
    /// The device leaves its rooms at the first check from this date on.
    until: Timestamp,
    schedule: Schedule,
}

/// The next actions for a sleeper.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Schedule {
    /// While the device is online: the time at which it leaves the rooms that it
    /// has not joined again.
    leave_at: Option<ClusterTime>,
    /// Since the last self-pings, the device was woken because it lost a room.
    is_woken: bool,
}

/// The sleepers of an account, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Sleepers(Vec<Sleeper>);

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Change {
    Add(Sleeper),
    Remove(SessionId),
    Occupancy(SessionId, BareJid, Option<Occupancy>),
    Schedule(SessionId, Schedule),
}

impl State for Sleepers {
    type Change = Change;
    const NAME: &'static str = sleeping::STATE_NAME;

    fn apply(&mut self, change: Change) {
        match change {
            Change::Add(sleeper) => self.0.push(sleeper),
            Change::Remove(sid) => self.0.retain(|sleeper| sleeper.sid != sid),
            Change::Occupancy(sid, room, occupancy) => {
                if let Some(sleeper) = self.0.iter_mut().find(|sleeper| sleeper.sid == sid) {
                    sleeper.occupancies.apply((room, occupancy));
                }
            }
            Change::Schedule(sid, schedule) => {
                for it in self.0.iter_mut().filter(|it| it.sid == sid) {
                    it.schedule = schedule;
                }
            }
        }
    }

    fn next_timer(&self) -> Option<ClusterTime> {
        self.0.iter().filter_map(|it| it.schedule.leave_at).min()
    }
}

impl Sleeper {
    /// The sleeper that a client becomes if its session ends now. It needs a
    /// registration and a room.
    fn of(session: &Session, client: &Resource, date: Timestamp) -> Option<Self> {
        let registration = push::registration_of(session, client).filter(|_| !session.anonymous)?;
        let mut occupancies = client.features.get::<Occupancies>()?.occupied_by(client);
        // A subscriber is notified of each message only while it is outside the room.
        occupancies.retain(|room| !session.gets_messages_of(room));
        occupancies.rooms().next()?;
        let jid = client.jid.clone();
        let until = date.after(SLEEP_TIME_MAX);
        Some(Self {
            sid: client.sid,
            jid,
            registration,
            occupancies,
            until,
            schedule: Schedule::default(),
        })
    }

    /// Whether a client is a later session of the same device.
    fn is_device(&self, session: &Session, client: &Resource) -> bool {
        let is_own = |number| self.registrations(session).contains(&number);
        client.jid == self.jid || push::registration_of(session, client).is_some_and(is_own)
    }

    fn registrations(&self, session: &Session) -> Vec<u64> {
        push::registrations_of(session, &self.jid, self.registration)
    }
}

impl Feature for Sleep {
    fn spec(&self) -> Spec {
        Spec {
            name: "sleep",
            version: "1",
            title: "Sleeping Devices in Rooms",
        }
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.state::<Occupancies>();
        hooks.state::<Sleepers>();
        hooks.state::<stored::NextWrite>();
        hooks.sleeping_devices(SleepHooks {
            count,
            summary: summary::of,
            device_in,
            check: on_check,
        });
        hooks.filter(Filter::ToAccount, on_incoming);
        hooks.on(HookPoint::Sent, |cx, event| {
            let Event::Sent(stanza) = event else { return };
            occupancies::on_sent(cx, stanza);
            on_sent(cx, stanza);
        });
        hooks.on(HookPoint::Closing, |cx, _| on_session_closing(cx));
        hooks.on(HookPoint::Evicted, |cx, event| {
            let Event::Evicted(name) = *event else { return };
            let is_evicted =
                |it: &Sleeper| name.is_none_or(|name| it.jid.resource().as_str() == name);
            for sid in select(cx.session, is_evicted) {
                leave_all(cx, sid);
            }
        });
        hooks.on(HookPoint::SiteRefresh, check_rooms);
        let changes = [
            HookPoint::Available,
            HookPoint::Detached,
            HookPoint::Resumed,
            HookPoint::Closed,
        ];
        for point in changes.into_iter().chain([HookPoint::Timer]) {
            hooks.on(point, |cx, event| {
                reconcile(cx);
                // A stopping node closes the connections, and does not wait for timers.
                if stored::next_write(cx)
                    .is_some_and(|at| at <= cx.step.now || matches!(event, Event::Detached))
                {
                    stored::write(cx);
                }
            });
        }
    }
}

fn sleepers(session: &Session) -> &[Sleeper] {
    session
        .features
        .get::<Sleepers>()
        .map_or(&[], |sleepers| &sleepers.0)
}

fn count(session: &Session) -> usize {
    match sleepers(session) {
        [] => 0,
        all => all
            .iter()
            .map(|sleeper| sleeper.registration)
            .collect::<BTreeSet<_>>()
            .len(),
    }
}

fn find(session: &Session, sid: SessionId) -> Option<&Sleeper> {
    sleepers(session).iter().find(|sleeper| sleeper.sid == sid)
}

fn select(session: &Session, is_selected: impl Fn(&Sleeper) -> bool) -> Vec<SessionId> {
    sleepers(session)
        .iter()
        .filter(|sleeper| is_selected(sleeper))
        .map(|sleeper| sleeper.sid)
        .collect()
}

/// A session ends. If its device has a registration, its rooms get no unavailable presence.
fn on_session_closing(cx: &mut Cx<'_, '_>) {
    let Some(client) = cx.sid.and_then(|sid| cx.session.resources.get(sid)) else {
        return;
    };
    let Some(sleeper) = Sleeper::of(cx.session, client, cx.step.date) else {
        // The store may have the client with rooms that it has left.
        if client.features.get::<Occupancies>().is_some()
            && push::registration_of(cx.session, client).is_some()
        {
            stored::write(cx);
        }
        return;
    };
    let sid = sleeper.sid;
    let addresses: Vec<_> = client
        .directed
        .iter()
        .filter(|to| sleeper.occupancies.of(to).is_some())
        .cloned()
        .collect();
    for address in addresses {
        cx.commit(session::Change::Directed(sid, address, false));
    }
    if sleepers(cx.session).len() >= SLEEPERS_MAX {
        let oldest = sleepers(cx.session)[0].sid;
        leave_all(cx, oldest);
    }
    cx.change::<Sleepers>(&Change::Add(sleeper));
    stored::write(cx);
}

/// The hourly check: ends the sleepers whose time has passed, and asks the rooms that can
/// have lost the others.
fn on_check(cx: &mut Cx<'_, '_>) {
    if sleepers(cx.session).is_empty() && cx.session.resources.is_empty() {
        return cx
            .step
            .persist(vec![sleeping::index_write(&cx.session.address, false)]);
    }
    reconcile(cx);
    for sid in select(cx.session, |_| true) {
        let Some(sleeper) = find(cx.session, sid) else {
            continue;
        };
        for to in sleeper.occupancies.unstored_addresses() {
            cx.step.route(self_ping(&sleeper.jid, to));
        }
        let schedule = sleeper.schedule;
        if schedule.is_woken {
            cx.change::<Sleepers>(&Change::Schedule(
                sid,
                Schedule {
                    is_woken: false,
                    ..schedule
                },
            ));
        }
    }
}

/// Asks a room whether the device still has this occupant address (XEP-0410).
fn self_ping(device: &FullJid, occupant: FullJid) -> Stanza {
    Stanza::iq(IqType::Get, PING_ID, Some(&el("ping", ns::PING)))
        .with_from(device.clone())
        .with_to(occupant)
}

/// Checks that the sleepers are still in their rooms at another site. A room answers only
/// if it has lost one.
fn check_rooms(cx: &mut Cx<'_, '_>, event: &Event<'_>) {
    let Event::SiteRefresh(site) = *event else {
        return;
    };
    let options = cx.step.options;
    for sleeper in sleepers(cx.session) {
        let rooms = sleeper
            .occupancies
            .addresses()
            .filter(|it| options.may_be_room_of(it, site));
        for room in rooms {
            cx.step
                .route(check(sleeper.jid.clone(), SLEEPER_CHECK_ID).with_to(room))
        }
    }
}

/// A registration was enabled or has ended.
pub(super) fn on_registrations_changed(cx: &mut Cx<'_, '_>) {
    reconcile(cx);
    stored::update_clients(cx);
}

/// Whether the address belongs to a room in which a device of the account sleeps.
pub(super) fn is_of_room(session: &Session, address: &Jid) -> bool {
    sleepers(session)
        .iter()
        .any(|sleeper| sleeper.occupancies.of(address).is_some())
}

fn device_in(session: &Session, room: &BareJid) -> Option<FullJid> {
    sleepers(session)
        .iter()
        .rfind(|it| it.occupancies.get(room).is_some())
        .map(|it| it.jid.clone())
}

/// The rooms in which devices of the account sleep. A room can occur several times.
pub(super) fn rooms(session: &Session) -> impl Iterator<Item = &BareJid> {
    sleepers(session)
        .iter()
        .flat_map(|sleeper| sleeper.occupancies.rooms())
}

/// Updates the sleepers after a change of the registrations or the clients, and runs their timers.
fn reconcile(cx: &mut Cx<'_, '_>) {
    for sid in select(cx.session, |_| true) {
        leave_unwanted(cx, sid);
        let session = &*cx.session;
        let now = cx.step.now;
        let Some(sleeper) = find(session, sid) else {
            continue;
        };
        let mut schedule = sleeper.schedule;
        let is_online = session
            .resources
            .available()
            .any(|it| it.is_attached() && sleeper.is_device(session, it));
        schedule.leave_at =
            is_online.then(|| schedule.leave_at.unwrap_or(now.after(REJOIN_TIMEOUT)));
        if sleeper.registrations(session).is_empty()
            || schedule.leave_at.is_some_and(|at| at <= now)
        {
            leave_all(cx, sid);
            continue;
        }
        if sleeper.until <= cx.step.date {
            wake(cx, sid);
            leave_all(cx, sid);
            continue;
        }
        if schedule != sleeper.schedule {
            cx.change::<Sleepers>(&Change::Schedule(sid, schedule));
        }
    }
}

/// Leaves blocked rooms, and rooms that the device has joined with a new address. The old address
/// leaves after that join, so the other occupants notice nothing (XEP-0045 §7.2.8), and a temporary
/// room is never empty.
fn leave_unwanted(cx: &mut Cx<'_, '_>, sid: SessionId) {
    let session = &*cx.session;
    let Some(sleeper) = find(session, sid) else {
        return;
    };
    let clients = session
        .resources
        .iter()
        .filter(|it| it.jid != sleeper.jid && sleeper.is_device(session, it));
    let joined: Vec<_> = clients
        .filter_map(|client| client.features.get::<Occupancies>())
        .collect();
    let is_unwanted = |room: &&BareJid| {
        joined
            .iter()
            .any(|occupancies| occupancies.get(room).is_some())
            || session.hides_presence(room, cx.step)
    };
    let rooms: Vec<_> = sleeper
        .occupancies
        .rooms()
        .filter(is_unwanted)
        .cloned()
        .collect();
    for room in rooms.iter() {
        leave(cx, sid, room);
    }
}

fn leave_all(cx: &mut Cx<'_, '_>, sid: SessionId) {
    let Some(sleeper) = find(cx.session, sid) else {
        return;
    };
    let gone = gone_presence(sleeper.jid.clone());
    for address in sleeper.occupancies.addresses() {
        cx.step.route(gone.clone().with_to(address));
    }
    remove(cx, sid);
}

fn remove(cx: &mut Cx<'_, '_>, sid: SessionId) {
    cx.change::<Sleepers>(&Change::Remove(sid));
    stored::write(cx);
}

fn set_occupancy(cx: &mut Cx<'_, '_>, sid: SessionId, room: BareJid, occupancy: Option<Occupancy>) {
    cx.change::<Sleepers>(&Change::Occupancy(sid, room, occupancy));
    stored::write_later(cx);
}

fn leave(cx: &mut Cx<'_, '_>, sid: SessionId, room: &BareJid) {
    let Some(sleeper) = find(cx.session, sid) else {
        return;
    };
    let Some(address) = sleeper
        .occupancies
        .get(room)
        .and_then(|occupancy| occupancy.address(room))
    else {
        return;
    };
    cx.step
        .route(gone_presence(sleeper.jid.clone()).with_to(address));
    remove_room(cx, sid, room);
}

/// Removes a room of a sleeper without telling the room. The sleeper ends with its last room.
fn remove_room(cx: &mut Cx<'_, '_>, sid: SessionId, room: &BareJid) {
    if find(cx.session, sid).is_some_and(|sleeper| sleeper.occupancies.rooms().all(|it| it == room))
    {
        remove(cx, sid)
    } else {
        set_occupancy(cx, sid, room.clone(), None)
    }
}

/// A fault has removed a sleeper from a room. Only the app can join again, because it knows the
/// password of the room.
fn on_room_lost(cx: &mut Cx<'_, '_>, sid: SessionId, room: &BareJid) {
    let Some(&Sleeper { schedule, .. }) = find(cx.session, sid) else {
        return;
    };
    if !schedule.is_woken {
        cx.change::<Sleepers>(&Change::Schedule(
            sid,
            Schedule {
                is_woken: true,
                ..schedule
            },
        ));
        wake(cx, sid);
    }
    remove_room(cx, sid, room);
}

fn wake(cx: &mut Cx<'_, '_>, sid: SessionId) {
    let Some((jid, number)) = find(cx.session, sid).map(|it| (it.jid.clone(), it.registration))
    else {
        return;
    };
    push::wake_sleeper(cx, &jid, number);
}

fn notify(cx: &mut Cx<'_, '_>, sid: SessionId, stanza: &Stanza) {
    let Some((jid, number)) = find(cx.session, sid).map(|it| (it.jid.clone(), it.registration))
    else {
        return;
    };
    push::notify_sleeper(cx, &jid, number, stanza);
}

/// A client has sent a stanza. It may concern a room in which an earlier session of
/// its device still is.
fn on_sent(cx: &mut Cx<'_, '_>, stanza: &Stanza) {
    let session = &*cx.session;
    let is_relevant = || {
        is_ping(stanza)
            || matches!(
                stanza.kind,
                Kind::Presence(PresenceType::Available | PresenceType::Unavailable)
            )
    };
    let sender = cx
        .sid
        .filter(|_| !sleepers(session).is_empty() && is_relevant());
    let Some(client) = sender.and_then(|sid| session.resources.get(sid)) else {
        return;
    };
    let client_sid = client.sid;
    let jid = client.jid.clone();
    for sid in select(session, |sleeper| sleeper.is_device(session, client)) {
        let Some(to) = &stanza.to else {
            if stanza.kind == Kind::Presence(PresenceType::Unavailable) {
                leave_all(cx, sid);
            }
            continue;
        };
        let (Some(sleeper), room) = (find(cx.session, sid), to.to_bare()) else {
            continue;
        };
        let Some(occupancy) = sleeper
            .occupancies
            .get(&room)
            .filter(|_| to.is_full())
            .cloned()
        else {
            continue;
        };
        match (stanza.kind, sleeper.jid == jid) {
            // The room takes this join as a request to send everything again (XEP-0045 §17.3).
            (Kind::Presence(PresenceType::Available), true) if occupancy.has_nick_of(to) => {
                remove_room(cx, sid, &room);
                occupancies::set(cx, client_sid, room, Some(occupancy));
            }
            (Kind::Presence(PresenceType::Unavailable), true) => remove_room(cx, sid, &room),
            // The room would take a join for a change of the nickname, and would
            // confirm a self-ping.
            (Kind::Presence(PresenceType::Available), true)
            | (Kind::Presence(PresenceType::Unavailable), false) => {
                leave(cx, sid, &room);
            }
            (Kind::Iq(_), true) if occupancy.has_nick_of(to) => leave(cx, sid, &room),
            _ => {}
        }
    }
}

/// Handles a message of a room before it can cause a notification. Returns whether it is the
/// copy for a member.
///
/// That copy notifies the devices that are neither in the room nor asleep there.
fn on_room_message(cx: &mut Cx<'_, '_>, message: &Stanza) -> bool {
    inbox::on_room_message(cx, message);
    push::on_retraction(cx, message);
    let is_copy = message.to.as_ref().is_some_and(Jid::is_bare) && is_member_copy(message);
    let (session, Some(from), true) = (&*cx.session, &message.from, is_copy) else {
        return false;
    };
    let is_inside = |client: &&Resource| {
        client
            .directed
            .iter()
            .any(|to| to.as_bare_str() == from.as_bare_str())
    };
    let clients = session
        .resources
        .iter()
        .filter(is_inside)
        .map(|it| push::registration_numbers(session, it.sid));
    let asleep = sleepers(session)
        .iter()
        .filter(|it| it.occupancies.of(from).is_some());
    let occupants: Vec<_> = clients
        .chain(asleep.map(|it| it.registrations(session)))
        .collect();
    if !is_silent_copy(message) {
        push::notify_member(cx, message, &occupants);
    }
    inbox::on_member_copy(cx, message);
    if cx.session.exists {
        muster_proto::events::on_received(cx, message);
    }
    true
}

/// A stanza has arrived for the account.
fn on_incoming(cx: &mut Cx<'_, '_>, stanza: &mut Stanza) -> Verdict {
    let is_of_room = stanza.kind == Kind::Message(MessageType::Groupchat);
    if is_of_room && on_room_message(cx, stanza) || occupancies::on_incoming(cx, stanza) {
        return Verdict::Drop;
    }
    let (Some(from), Some(to)) = (&stanza.from, &stanza.to) else {
        return Verdict::Pass;
    };
    let mut addressed = sleepers(cx.session)
        .iter()
        .filter(|sleeper| sleeper.jid == *to)
        .peekable();
    if addressed.peek().is_none() {
        return Verdict::Pass;
    }
    // A new session with the same address gets its own answers, for example from the
    // archive of the room.
    let is_bound = cx.session.resources.iter().any(|client| client.jid == *to);
    if is_ping(stanza)
        && !is_bound
        && addressed
            .clone()
            .any(|sleeper| sleeper.occupancies.are_served_by(from))
    {
        cx.step.route(stanza.result(None));
        return Verdict::Drop;
    }
    let room = from.to_bare();
    let Some((sleeper, occupancy)) =
        addressed.find_map(|it| Some((it, it.occupancies.get(&room)?)))
    else {
        return Verdict::Pass;
    };
    let sid = sleeper.sid;
    match stanza.kind {
        Kind::Message(MessageType::Groupchat) => {
            if occupancy.should_notify(cx.session, sleeper.registration, stanza) {
                notify(cx, sid, stanza);
            }
        }
        Kind::Presence(PresenceType::Available | PresenceType::Unavailable) => {
            match OwnPresence::read(stanza, Some(occupancy)) {
                Some(OwnPresence::Renamed(occupancy)) => {
                    set_occupancy(cx, sid, room, Some(occupancy))
                }
                Some(OwnPresence::Removed) => remove_room(cx, sid, &room),
                Some(OwnPresence::Lost) => on_room_lost(cx, sid, &room),
                Some(OwnPresence::Joined(_)) | None => {}
            }
        }
        Kind::Iq(_) if stanza.is_answer() && stanza.id.as_deref() == Some(PING_ID) => {
            if is_not_joined_error(stanza) {
                on_room_lost(cx, sid, &room);
            }
        }
        // No answer tells the room that the device is still an occupant.
        Kind::Presence(PresenceType::Probe) if is_check(stanza) => {}
        Kind::Message(_) if !is_bound && stanza.facts.contains(Facts::RESULT) => {}
        // The room sends a private message to each address with that nickname. The
        // account takes one copy.
        Kind::Message(MessageType::Chat | MessageType::Normal) if !is_bound => {
            let has_nick = |(_, occupancies): &(SessionId, &Occupancies)| {
                occupancies
                    .get(&room)
                    .is_some_and(|it| it.nick == occupancy.nick)
            };
            let first = occupancies::all(cx.session)
                .find(has_nick)
                .map_or(sid, |(first, _)| first);
            if first == sid {
                // An error from the full address would remove the device from the room
                // (XEP-0045 §18.1.2).
                stanza.to = Some(Jid::from(cx.session.address.clone()));
                return Verdict::Pass;
            }
            // The copy of a client causes no notification for other devices.
            if from.is_full() && cx.session.resources.get(first).is_some() {
                notify(cx, sid, stanza);
            }
        }
        Kind::Message(_) | Kind::Presence(_) | Kind::Iq(_) => return Verdict::Pass,
    }
    Verdict::Drop
}

fn is_ping(stanza: &Stanza) -> bool {
    stanza.kind == Kind::Iq(IqType::Get)
        && stanza
            .payload
            .as_ref()
            .is_some_and(|it| *it.ns == *ns::PING)
}

/// Whether the answer to a self-ping says that the sender is not an occupant (XEP-0410 §3.1).
/// Temporary errors say nothing.
fn is_not_joined_error(answer: &Stanza) -> bool {
    let harmless = [
        "service-unavailable",
        "feature-not-implemented",
        "item-not-found",
        "remote-server-not-found",
        "remote-server-timeout",
    ];
    answer.child("error", ns::CLIENT).is_some_and(|error| {
        error.attr("type") != Some("wait")
            && !harmless
                .iter()
                .any(|name| error.has_child(name, ns::STANZAS))
    })
}

#[cfg(test)]
mod blocking_tests;
#[cfg(test)]
mod restart_tests;
#[cfg(test)]
mod site_tests;
#[cfg(test)]
mod tests;
