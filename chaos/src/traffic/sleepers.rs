//! Phones that sleep in a private group through all faults. Afterwards one message to the group
//! must notify each of them once.

use muster_testbed::client::{ClientId, attribute};

use super::phones::{ask_count, read_count, register};
use super::{Size, Traffic};
use crate::driver::TrafficContext;
use crate::history::History;

/// So many that each of three nodes owns some.
const PHONES: usize = 16;
const MUC: &str = "http://jabber.org/protocol/muc";

/// The first client writes, and the others are phones.
struct Sleepers {
    writer: ClientId,
    service: String,
    room: String,
    is_opened: bool,
    is_configured: bool,
    /// The notifications of each phone.
    counted: [u64; PHONES],
}

pub(super) fn make(writer: ClientId, size: &Size) -> Box<dyn Traffic> {
    let service = format!("pubsub.{}", size.domain);
    let room = format!("sleepers@{}", size.conference);
    Box::new(Sleepers {
        writer,
        service,
        room,
        is_opened: false,
        is_configured: false,
        counted: [0; PHONES],
    })
}

impl Sleepers {
    fn phones(&self) -> std::ops::Range<ClientId> {
        self.writer + 1..self.writer + 1 + PHONES
    }

    fn enter(&self, id: ClientId, context: &mut TrafficContext<'_>) {
        context.send(
            id,
            format!(
                "<presence to='{}/n{id}'><x xmlns='{MUC}'/></presence>",
                self.room
            ),
        );
    }
}

impl Traffic for Sleepers {
    fn clients(&self) -> usize {
        1 + PHONES
    }

    fn bound(&mut self, id: ClientId, context: &mut TrafficContext<'_>) {
        if id != self.writer {
            return register(id, &self.service, context);
        }
        self.enter(id, context);
        let fields = "<field var='muc#roomconfig_persistentroom'><value>1</value></field>\
                      <field var='muc#roomconfig_whois'><value>anyone</value></field>";
        let query = format!(
            "<query xmlns='{MUC}#owner'><x xmlns='jabber:x:data' type='submit'>{fields}</x></query>"
        );
        context.send(
            id,
            format!("<iq type='set' id='room' to='{}'>{query}</iq>", self.room),
        );
    }

    fn on_stanza(&mut self, id: ClientId, stanza: &[u8], context: &mut TrafficContext<'_>) {
        let text = String::from_utf8_lossy(stanza);
        match attribute(stanza, "id").as_deref() {
            Some("room") if !self.is_configured => {
                self.is_configured = true;
                for phone in self.phones() {
                    context.open(phone);
                }
            }
            Some("enable") => self.enter(id, context),
            Some("count") => {
                let Some(phone) = self
                    .phones()
                    .find(|it| text.contains(&format!("'push-{it}'")))
                else {
                    return;
                };
                match read_count(stanza) {
                    Some(0) => ask_count(id, phone, &self.service, context),
                    count => self.counted[phone - self.writer - 1] = count.unwrap_or(0),
                }
            }
            _ if id != self.writer && text.contains("<subject") => context.close(id),
            _ => {}
        }
    }

    fn tick(&mut self, context: &mut TrafficContext<'_>) {
        if !std::mem::replace(&mut self.is_opened, true) {
            context.open(self.writer);
        }
    }

    fn query_final_state(&mut self, context: &mut TrafficContext<'_>) {
        self.enter(self.writer, context);
        let message = format!(
            "<message to='{}' type='groupchat'><body>supper</body></message>",
            self.room
        );
        context.send(self.writer, message);
        for phone in self.phones() {
            ask_count(self.writer, phone, &self.service, context);
        }
    }

    fn is_answered(&self) -> bool {
        !self.counted.contains(&0)
    }

    fn conclude(&self, history: &mut History) {
        history.final_state.sleeper_pushes = self.phones().zip(self.counted).collect();
    }
}
