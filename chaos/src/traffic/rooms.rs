//! Rooms whose occupants talk in turn (XEP-0045); all sessions are managed.

use std::time::Duration;

use memchr::memmem::find;

use super::{Size, Traffic};
use crate::client::{ClientId, attribute};
use crate::driver::TrafficContext;
use crate::history::{FinalRoomState, History, Kind};
use crate::load::body::MessageTemplate;

const ROOMS: usize = 3;
const OCCUPANTS: usize = 5;
/// The interval between messages in each room.
const EVERY: Duration = Duration::from_millis(350);
/// A client that could not enter tries again after this time.
const RETRY_AFTER: Duration = Duration::from_secs(1);
const MESSAGE_BYTES: usize = 240;

struct Room {
    address: String,
    template: MessageTemplate,
    next: Duration,
    turn: usize,
    /// The occupants that the room reports at rest.
    reported: Option<Vec<String>>,
    asked: bool,
}

/// Rooms of five.
pub(super) struct Rooms {
    first: ClientId,
    rooms: Vec<Room>,
    inside: Vec<bool>,
    /// When an occupant tries to enter again.
    retry_at: Vec<Option<Duration>>,
    expected: Vec<Vec<String>>,
    opened: bool,
}

pub(super) fn make(first: ClientId, size: &Size) -> Box<dyn Traffic> {
    let room = |number: usize| {
        let address = format!("room-{number}@{}", size.conference);
        let template = MessageTemplate::new(&address, "groupchat", MESSAGE_BYTES);
        Room { address, template, next: Duration::ZERO, turn: 0, reported: None, asked: false }
    };
    let rooms: Vec<_> = (0..size.scale(ROOMS)).map(room).collect();
    let count = rooms.len() * OCCUPANTS;
    Box::new(Rooms {
        first,
        rooms,
        inside: vec![false; count],
        retry_at: vec![None; count],
        expected: Vec::new(),
        opened: false,
    })
}

impl Rooms {
    fn enter(&mut self, id: ClientId, context: &mut TrafficContext<'_>) {
        let index = id - self.first;
        (self.inside[index], self.retry_at[index]) = (false, None);
        let room = &self.rooms[index / OCCUPANTS].address;
        let muc = "<x xmlns='http://jabber.org/protocol/muc'><history maxstanzas='0'/></x>";
        context.send(id, format!("<presence to='{room}/n{id}'>{muc}</presence>"));
    }

    fn presence(&mut self, id: ClientId, stanza: &[u8], context: &mut TrafficContext<'_>) {
        let index = id - self.first;
        let own = format!("{}/n{id}", self.rooms[index / OCCUPANTS].address);
        if attribute(stanza, "from").as_deref() != Some(own.as_str()) {
            return;
        }
        match attribute(stanza, "type").as_deref() {
            None => {
                self.inside[index] = true;
                // The creator of a room unlocks it (XEP-0045 §10.1.2).
                if find(stanza, b"code='201'").or_else(|| find(stanza, b"code=\"201\"")).is_some() {
                    let room = &self.rooms[index / OCCUPANTS].address;
                    // Only a persistent room has an archive that survives a restart. Every second room is temporary.
                    let mut fields = "";
                    if (index / OCCUPANTS).is_multiple_of(2) {
                        fields = "<field var='muc#roomconfig_persistentroom'><value>1</value></field>";
                        context.history().persistent_rooms.insert(index / OCCUPANTS, room.clone());
                    }
                    let form = format!("<x xmlns='jabber:x:data' type='submit'>{fields}</x>");
                    let query = format!("<query xmlns='http://jabber.org/protocol/muc#owner'>{form}</query>");
                    context.send(id, format!("<iq type='set' id='open' to='{room}'>{query}</iq>"));
                }
                if let Some(life) = context.session_id(id) {
                    let (room, now) = (index / OCCUPANTS, context.now);
                    context.history().sessions[life].room.get_or_insert((room, now));
                }
            }
            // The room is still locked, or the nickname is still in use.
            Some("error") if !self.inside[index] => self.retry_at[index] = Some(context.now + RETRY_AFTER),
            Some("unavailable") if self.inside[index] => {
                self.inside[index] = false;
                let what =
                    format!("client {id} was put out of its room: {}", String::from_utf8_lossy(stanza));
                context.record_violation("rooms-keep-their-occupants", what);
                self.retry_at[index] = Some(context.now + RETRY_AFTER);
            }
            _ => {}
        }
    }

    /// Reads the nicknames from a room's answer (XEP-0045 §6.5).
    fn answer(&mut self, stanza: &[u8]) {
        let Some(number) = attribute(stanza, "id").and_then(|id| id.strip_prefix("who")?.parse().ok()) else {
            return;
        };
        let Some(room): Option<&mut Room> = self.rooms.get_mut::<usize>(number) else { return };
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
        self.inside.len()
    }

    fn bound(&mut self, id: ClientId, context: &mut TrafficContext<'_>) {
        context.send(id, "<presence/>");
        self.enter(id, context);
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
            (0..self.inside.len()).for_each(|index| context.open(self.first + index));
        }
        for index in 0..self.retry_at.len() {
            if self.retry_at[index].is_some_and(|at| context.now >= at)
                && context.is_online(self.first + index)
            {
                self.enter(self.first + index, context);
            }
        }
        for (number, room) in self.rooms.iter_mut().enumerate() {
            let speaker = number * OCCUPANTS + room.turn % OCCUPANTS;
            if context.composing && context.now >= room.next {
                room.next = context.now.max(room.next + EVERY);
                room.turn += 1;
                // A room refuses messages of a client that has not entered.
                if self.inside[speaker] {
                    context.compose(Kind::Room, self.first + speaker, number, &mut room.template);
                }
            }
        }
    }

    fn query_final_state(&mut self, context: &mut TrafficContext<'_>) {
        for (number, room) in self.rooms.iter_mut().enumerate() {
            let occupants = number * OCCUPANTS..(number + 1) * OCCUPANTS;
            let in_it = |index: &usize| self.inside[*index] && context.is_online(self.first + index);
            let should: Vec<_> = occupants.clone().filter(in_it).collect();
            if let Some(asks) = should.first() {
                let (id, to) = (self.first + asks, &room.address);
                let query = "<query xmlns='http://jabber.org/protocol/disco#items'/>";
                context.send(id, format!("<iq type='get' id='who{number}' to='{to}'>{query}</iq>"));
                room.asked = true;
            }
            self.expected.push(should.into_iter().map(|index| format!("n{}", self.first + index)).collect());
        }
    }

    fn is_answered(&self) -> bool {
        self.rooms.iter().all(|room| !room.asked)
    }

    fn conclude(&self, history: &mut History) {
        for (room, expected) in self.rooms.iter().zip(&self.expected) {
            let (address, expected, actual) = (room.address.clone(), expected.clone(), room.reported.clone());
            history.final_state.rooms.push(FinalRoomState { address, expected, actual });
        }
    }
}
