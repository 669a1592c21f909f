//! The subscribers of one room (MucSub). They write without entering it, and most are often away.

use std::ops::Range;
use std::time::Duration;

use memchr::memmem::rfind;
use muster_testbed::body::MessageTemplate;
use muster_testbed::client::{ClientId, attribute};

use super::offline::Reader;
use super::{Size, Traffic};
use crate::driver::TrafficContext;
use crate::history::{History, Kind, SUBSCRIBED_ROOM, Violation};
use crate::invariants::{REACH_SUBSCRIBERS, missed_by_subscribers};

/// The subscribers that write, and stay online.
const WRITERS: usize = 2;
/// So many that each of three nodes owns some.
const READERS: usize = 10;
const EVERY: Duration = Duration::from_millis(300);
const MESSAGE_BYTES: usize = 240;
const MUC: &str = "http://jabber.org/protocol/muc";

/// The writers come first, and the first of them creates the room.
struct Subscribers {
    first: ClientId,
    room: String,
    template: MessageTemplate,
    is_opened: bool,
    /// Empty until all clients have subscribed.
    readers: Vec<Reader>,
    next: Duration,
    turn: usize,
    /// All faults were removed, so the readers stay online.
    is_resting: bool,
    has_all_arrived: bool,
}

pub(super) fn make(first: ClientId, size: &Size) -> Box<dyn Traffic> {
    let room = format!("subscribed@{}", size.conference);
    Box::new(Subscribers {
        first,
        template: MessageTemplate::new(&room, "groupchat", MESSAGE_BYTES),
        room,
        is_opened: false,
        readers: Vec::new(),
        next: Duration::ZERO,
        turn: 0,
        is_resting: false,
        has_all_arrived: false,
    })
}

impl Subscribers {
    fn ids(&self) -> Range<ClientId> {
        self.first..self.first + self.clients()
    }

    fn create(&self, context: &mut TrafficContext<'_>) {
        let room = &self.room;
        let fields = "<field var='muc#roomconfig_persistentroom'><value>1</value></field>\
                      <field var='allow_subscription'><value>1</value></field>";
        let stanzas = [
            format!("<presence to='{room}/creator'><x xmlns='{MUC}'/></presence>"),
            format!(
                "<iq type='set' id='room' to='{room}'><query xmlns='{MUC}#owner'>\
                 <x xmlns='jabber:x:data' type='submit'>{fields}</x></query></iq>"
            ),
            format!("<presence to='{room}/creator' type='unavailable'/>"),
        ];
        for stanza in stanzas {
            context.send(self.first, stanza);
        }
    }

    fn subscribe(&self, id: ClientId, context: &mut TrafficContext<'_>) {
        let request = format!(
            "<iq type='set' id='subscribe' to='{}'><subscribe xmlns='urn:xmpp:mucsub:0' \
             nick='n{id}'><event node='urn:xmpp:mucsub:nodes:messages'/></subscribe></iq>",
            self.room
        );
        context.send(id, request);
    }

    fn subscribed(&mut self, id: ClientId, context: &mut TrafficContext<'_>) {
        let mut history = context.history();
        history.subscribers.insert(id);
        if history.subscribers.len() == self.clients() && self.readers.is_empty() {
            let rooms = &mut history.persistent_rooms;
            rooms.insert(SUBSCRIBED_ROOM, self.room.clone());

            // The readers leave one after another, so that each fault meets a login.
            let until = |reader| context.now + Duration::from_secs(reader as u64);
            let here = |reader| Reader::Here {
                until: until(reader),
            };
            self.readers = (0..READERS).map(here).collect();
        }
    }
}

impl Traffic for Subscribers {
    fn clients(&self) -> usize {
        WRITERS + READERS
    }

    fn bound(&mut self, id: ClientId, context: &mut TrafficContext<'_>) {
        context.send(id, "<presence/>");

        let reader = id.checked_sub(self.first + WRITERS);
        if let Some(reader) = reader.and_then(|it| self.readers.get_mut(it)) {
            reader.arrive(context.now);
        } else if !context.history().subscribers.contains(&id) {
            if id == self.first {
                self.create(context);
            }
            self.subscribe(id, context);
        }
    }

    fn on_stanza(&mut self, id: ClientId, stanza: &[u8], context: &mut TrafficContext<'_>) {
        let is_result = attribute(stanza, "type").as_deref() == Some("result");
        match attribute(stanza, "id").as_deref() {
            Some("room") if is_result => {
                for other in self.ids() {
                    context.open(other);
                }
            }
            Some("subscribe") if is_result => self.subscribed(id, context),
            // The history has the room's own message, without the event around it.
            _ => {
                let inner = rfind(stanza, b"<message ").unwrap_or_default();
                context.receive(id, &stanza[inner..]);
            }
        }
    }

    fn tick(&mut self, context: &mut TrafficContext<'_>) {
        if !std::mem::replace(&mut self.is_opened, true) {
            context.open(self.first);
        }
        if self.readers.is_empty() {
            return;
        }

        if context.composing && context.now >= self.next {
            self.next = context.now + EVERY;
            self.turn = (self.turn + 1) % WRITERS;
            let writer = self.first + self.turn;
            context.compose(Kind::Room, writer, SUBSCRIBED_ROOM, &mut self.template);
        }

        for (id, reader) in self.ids().skip(WRITERS).zip(&mut self.readers) {
            reader.come_and_go(id, self.is_resting, context);
        }

        self.has_all_arrived =
            self.is_resting && missed_by_subscribers(&context.history()).is_empty();
    }

    fn drain(&mut self, _: &mut TrafficContext<'_>) {
        self.is_resting = true;
    }

    fn is_answered(&self) -> bool {
        self.has_all_arrived
    }

    fn conclude(&self, history: &mut History) {
        if self.readers.is_empty() {
            history.violations.push(Violation {
                at: history.final_state.healed_at,
                invariant: REACH_SUBSCRIBERS,
                what: format!("only the clients {:?} have subscribed", history.subscribers),
            });
        }
    }
}
