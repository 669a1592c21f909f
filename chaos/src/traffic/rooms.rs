//! Rooms whose occupants talk in turn (XEP-0045); all sessions are managed.
//!
//! With sites, these rooms have occupants of all sites and a silent visitor, who enters and leaves
//! during faults. Each site also has a local room.

use std::collections::BTreeSet;
use std::time::Duration;

use muster_testbed::SITE_NAMES;
use muster_testbed::body::MessageTemplate;
use muster_testbed::client::{ClientId, attribute};

use super::{Size, Traffic};
use crate::driver::TrafficContext;
use crate::history::{FinalRoomState, History, Kind, Placement};
use crate::invariants::STATE_KEPT;

const ROOMS: usize = 3;
/// The occupants of a room that talk.
const SPEAKERS: usize = 5;
/// The interval between messages in each room.
const EVERY: Duration = Duration::from_millis(350);
/// A client that could not enter tries again after this time.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// The interval at which visitors enter or leave.
const VISIT: Duration = Duration::from_secs(4);
/// The id of a visitor's request to leave. The room repeats it in the confirmation.
const LEAVE_ID: &str = "leave";
const MESSAGE_BYTES: usize = 240;

struct Room {
    address: String,
    /// The home of all its occupants, if they have the same one.
    site: Option<usize>,
    /// The client that has last created it.
    creator: Option<ClientId>,
    template: MessageTemplate,
    next: Duration,
    turn: usize,
    /// The occupants that the room should report at rest, and those that it reports.
    expected: Vec<String>,
    reported: Option<Vec<String>>,
    asked: bool,
}

#[derive(Default)]
struct Occupant {
    room: usize,
    is_inside: bool,
    /// Whether the client is a visitor that has left.
    has_left: bool,
    /// When the client tries to enter again.
    retry_at: Option<Duration>,
    /// The clients that it sees in the room.
    seen: BTreeSet<ClientId>,
}

/// Rooms of five. The visitors follow the speakers of all rooms.
pub(super) struct Rooms {
    first: ClientId,
    rooms: Vec<Room>,
    occupants: Vec<Occupant>,
    every: Duration,
    has_sites: bool,
    next_visit: Duration,
    opened: bool,
}

pub(super) fn make(first: ClientId, size: &Size) -> Box<dyn Traffic> {
    let (shared, every) = size.scale_senders(ROOMS, 1, EVERY);
    let has_sites = size.sites > 1;
    let room = |number: usize| {
        let site = number.checked_sub(shared);
        // A site can create a room with its prefix during a cut.
        let prefix = site
            .map(|site| format!("{}-", SITE_NAMES[site]))
            .unwrap_or_default();
        let address = format!("{prefix}room-{number}@{}", size.conference);
        let template = MessageTemplate::new(&address, "groupchat", MESSAGE_BYTES);
        let next = Duration::ZERO;
        let expected = Vec::new();
        Room {
            address,
            site,
            creator: None,
            template,
            next,
            turn: 0,
            expected,
            reported: None,
            asked: false,
        }
    };
    let (local, visitors) = if has_sites {
        (size.sites, shared)
    } else {
        (0, 0)
    };
    let rooms: Vec<_> = (0..shared + local).map(room).collect();
    let speakers = (0..rooms.len() * SPEAKERS).map(|index| index / SPEAKERS);
    let occupants = speakers
        .chain(0..visitors)
        .map(|room| Occupant {
            room,
            ..Occupant::default()
        })
        .collect();
    Box::new(Rooms {
        first,
        rooms,
        occupants,
        every,
        has_sites,
        next_visit: Duration::ZERO,
        opened: false,
    })
}

impl Rooms {
    fn enter(&mut self, index: usize, context: &mut TrafficContext<'_>) {
        let id = self.first + index;
        let room = self.occupants[index].room;
        self.occupants[index] = Occupant {
            room,
            ..Occupant::default()
        };
        // The first speaker creates the room, so that the harness chooses its home.
        if self.has_sites && self.rooms[room].creator.is_none() && index != room * SPEAKERS {
            self.occupants[index].retry_at = Some(context.now + RETRY_AFTER);
            return;
        }
        let muc = "<x xmlns='http://jabber.org/protocol/muc'><history maxstanzas='0'/></x>";
        context.send(
            id,
            format!(
                "<presence to='{}/n{id}'>{muc}</presence>",
                self.rooms[room].address
            ),
        );
    }

    fn presence(&mut self, id: ClientId, stanza: &[u8], context: &mut TrafficContext<'_>) {
        let occupant = &mut self.occupants[id - self.first];
        let text = String::from_utf8_lossy(stanza);
        let number = occupant.room;
        let room = &self.rooms[occupant.room];
        let nick = |from: String| {
            from.strip_prefix(&room.address)?
                .strip_prefix("/n")?
                .parse::<ClientId>()
                .ok()
        };
        let Some(from) = attribute(stanza, "from")
            .and_then(nick)
            .filter(|_| !occupant.has_left)
        else {
            return;
        };
        let kind = attribute(stanza, "type");
        let is_persistent = context.history().persistent_rooms.contains_key(&number);
        if kind.is_none()
            && self.has_sites
            && is_persistent
            && room.creator == Some(from)
            && !text.contains("affiliation='owner'")
        {
            context.record_violation(
                STATE_KEPT,
                format!("{} has lost its owner: {text}", room.address),
            );
        }
        match (kind.as_deref(), from == id) {
            (None, false) => drop(occupant.seen.insert(from)),
            (Some("unavailable"), false) => drop(occupant.seen.remove(&from)),
            (None, true) => self.entered(id, text.contains("code='201'"), context),
            // The room is still locked, or the nickname is still in use.
            (Some("error"), true) if !occupant.is_inside => {
                occupant.retry_at = Some(context.now + RETRY_AFTER)
            }
            // After a recovery, a visitor can get the answers to earlier requests. The answer to
            // its last request must follow. The visitor does not enter again, so a missing answer
            // remains as a discrepancy.
            (Some("unavailable"), true)
                if occupant.is_inside && attribute(stanza, "id").as_deref() == Some(LEAVE_ID) =>
            {
                *occupant = Occupant {
                    room: number,
                    ..Occupant::default()
                };
            }
            (Some("unavailable"), true) => {
                if occupant.is_inside && !context.history().may_lose_occupants(number) {
                    let what = format!("client {id} was put out of its room: {text}");
                    context.record_violation("rooms-keep-their-occupants", what);
                }
                *occupant = Occupant {
                    room: number,
                    retry_at: Some(context.now + RETRY_AFTER),
                    ..Occupant::default()
                };
            }
            _ => {}
        }
    }

    fn entered(&mut self, id: ClientId, is_new: bool, context: &mut TrafficContext<'_>) {
        let occupant = &mut self.occupants[id - self.first];
        let number = occupant.room;
        let was_inside = occupant.is_inside;
        (occupant.is_inside, occupant.retry_at) = (true, None);
        occupant.seen.insert(id);
        if is_new {
            self.created(id, number, context);
        }
        let is_speaker = id - self.first < self.rooms.len() * SPEAKERS;
        if let Some(life) = context.session_id(id).filter(|_| is_speaker && !was_inside) {
            let history = &mut *context.history();
            match (history.sessions[life].room, &mut history.sites) {
                (None, _) => history.sessions[life].room = Some((number, context.now)),
                (Some(_), Some(sites)) => sites.reentries.push((life, context.now)),
                (Some(_), None) => {}
            }
        }
    }

    /// The creator of a room unlocks it (XEP-0045 §10.1.2).
    fn created(&mut self, id: ClientId, number: usize, context: &mut TrafficContext<'_>) {
        let room = &mut self.rooms[number];
        room.creator = Some(id);
        if let Some(sites) = &mut context.history().sites {
            sites
                .room_creations
                .push((number, context.now, sites.placements[id].home));
            sites
                .local_rooms
                .extend(room.site.map(|site| (number, site)));
        }
        // Only a persistent room has an archive that survives a restart. Every second
        // room is temporary.
        let mut fields = "";
        if number.is_multiple_of(2) {
            fields = "<field var='muc#roomconfig_persistentroom'><value>1</value></field>";
            let has_existed = context
                .history()
                .persistent_rooms
                .insert(number, room.address.clone())
                .is_some();
            if has_existed && self.has_sites {
                context.record_violation(
                    STATE_KEPT,
                    format!("the persistent room {} was created again", room.address),
                );
            }
        }
        let form = format!("<x xmlns='jabber:x:data' type='submit'>{fields}</x>");
        let query = format!("<query xmlns='http://jabber.org/protocol/muc#owner'>{form}</query>");
        context.send(
            id,
            format!(
                "<iq type='set' id='open' to='{}'>{query}</iq>",
                room.address
            ),
        );
    }

    /// Each visitor that is inside leaves, and each that has left enters.
    fn visit(&mut self, context: &mut TrafficContext<'_>) {
        self.next_visit = context.now + VISIT;
        for index in self.rooms.len() * SPEAKERS..self.occupants.len() {
            let id = self.first + index;
            let Occupant {
                room,
                is_inside,
                has_left,
                ..
            } = &self.occupants[index];
            if *has_left {
                self.enter(index, context);
            } else if *is_inside {
                let address = &self.rooms[*room].address;
                context.send(
                    id,
                    format!("<presence to='{address}/n{id}' id='{LEAVE_ID}' type='unavailable'/>"),
                );
                self.occupants[index] = Occupant {
                    room: *room,
                    has_left: true,
                    ..Occupant::default()
                };
            }
        }
    }

    /// The clients that want to be in a room.
    fn members(&self, room: usize) -> impl Iterator<Item = ClientId> {
        let all = self.occupants.iter().enumerate();
        all.filter(move |(_, it)| it.room == room && !it.has_left)
            .map(|(index, _)| self.first + index)
    }

    /// A client that is not in its room, or whose list of occupants is wrong.
    fn discrepancy(&self, context: &TrafficContext<'_>) -> Option<String> {
        (0..self.rooms.len()).find_map(|room| {
            let members: BTreeSet<_> = self.members(room).collect();
            let seen = |id: ClientId| &self.occupants[id - self.first].seen;
            let id = members
                .iter()
                .find(|id| !context.is_online(**id) || *seen(**id) != members)?;
            Some(format!(
                "client {id} sees {:?} in room {room}, in place of {members:?}",
                seen(*id)
            ))
        })
    }

    /// Reads the nicknames from a room's answer (XEP-0045 §6.5).
    fn answer(&mut self, stanza: &[u8]) {
        let Some(number) =
            attribute(stanza, "id").and_then(|id| id.strip_prefix("who")?.parse().ok())
        else {
            return;
        };
        let Some(room): Option<&mut Room> = self.rooms.get_mut::<usize>(number) else {
            return;
        };
        let text = String::from_utf8_lossy(stanza);
        let items = text.split("<item").skip(1);
        let nick = |item: &str| {
            let jid = attribute(format!("<item{item}").as_bytes(), "jid")?;
            Some(jid.split_once('/')?.1.to_owned())
        };
        room.reported = (attribute(stanza, "type").as_deref() == Some("result"))
            .then(|| items.filter_map(nick).collect());
        room.asked = false;
    }
}

impl Traffic for Rooms {
    fn clients(&self) -> usize {
        self.occupants.len()
    }

    fn placement(&self, index: usize, sites: usize) -> Placement {
        let room = self.occupants[index].room;
        let seat = if index < self.rooms.len() * SPEAKERS {
            index % SPEAKERS
        } else {
            1
        };
        Placement::at(self.rooms[room].site.unwrap_or((room + seat) % sites))
    }

    fn bound(&mut self, id: ClientId, context: &mut TrafficContext<'_>) {
        context.send(id, "<presence/>");
        self.enter(id - self.first, context);
    }

    fn on_stanza(&mut self, id: ClientId, stanza: &[u8], context: &mut TrafficContext<'_>) {
        match stanza.get(1) {
            Some(b'm') => drop(context.receive(id, stanza)),
            Some(b'p') => self.presence(id, stanza, context),
            _ => self.answer(stanza),
        }
    }

    fn tick(&mut self, context: &mut TrafficContext<'_>) {
        if !self.opened {
            self.opened = true;
            for index in 0..self.occupants.len() {
                context.open(self.first + index);
            }
        }
        for index in 0..self.occupants.len() {
            if self.occupants[index]
                .retry_at
                .is_some_and(|at| context.now >= at)
                && context.is_online(self.first + index)
            {
                self.enter(index, context);
            }
        }
        for (number, room) in self.rooms.iter_mut().enumerate() {
            let speaker = number * SPEAKERS + room.turn % SPEAKERS;
            if context.composing && context.now >= room.next {
                room.next = context.now.max(room.next + self.every);
                room.turn += 1;
                // A room refuses messages of a client that has not entered.
                if self.occupants[speaker].is_inside {
                    context.compose(Kind::Room, self.first + speaker, number, &mut room.template);
                }
            }
        }
        if self.has_sites {
            if context.now >= self.next_visit && context.is_fault_active() {
                self.visit(context);
            }
            context.report_discrepancy("rooms", self.discrepancy(context));
        }
    }

    fn query_final_state(&mut self, context: &mut TrafficContext<'_>) {
        for number in 0..self.rooms.len() {
            let in_it =
                |id: &ClientId| self.occupants[id - self.first].is_inside && context.is_online(*id);
            let should: Vec<_> = self.members(number).filter(in_it).collect();
            let room = &mut self.rooms[number];
            if let Some(id) = should.first() {
                let query = "<query xmlns='http://jabber.org/protocol/disco#items'/>";
                context.send(
                    *id,
                    format!(
                        "<iq type='get' id='who{number}' to='{}'>{query}</iq>",
                        room.address
                    ),
                );
                room.asked = true;
            }
            room.expected = should.into_iter().map(|id| format!("n{id}")).collect();
        }
    }

    fn is_answered(&self) -> bool {
        self.rooms.iter().all(|room| !room.asked)
    }

    fn conclude(&self, history: &mut History) {
        for room in &self.rooms {
            let address = room.address.clone();
            let expected = room.expected.clone();
            let actual = room.reported.clone();
            history.final_state.rooms.push(FinalRoomState {
                address,
                expected,
                actual,
            });
        }
    }
}
