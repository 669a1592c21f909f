//! Abusive clients that send requests as fast as they can. The history lists them, so invariants
//! can tell them from ordinary users.

use muster_testbed::client::ClientId;

use super::{Size, Traffic};
use crate::driver::TrafficContext;
use crate::history::History;

const MUC: &str = "<x xmlns='http://jabber.org/protocol/muc'/>";
/// Stanzas that one client may have in progress.
const IN_FLIGHT_MAX: usize = 100;
/// Bytes of a message to an offline account.
const MESSAGE_BYTES: usize = 100_000;
/// Occupants of the room that others enter and leave all the time.
const CROWD: usize = 20;

/// The request that a hostile client repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AbuseKind {
    /// Searches its archive.
    Search,
    /// Asks for the list of rooms.
    List,
    /// Enters a room and leaves it.
    Visit,
    /// Fills the store with messages for an account that is always offline.
    Fill,
    /// Changes its presence.
    Flicker,
    /// Makes rooms.
    Build,
    /// Changes its roster.
    Rename,
    /// Retracts messages that do not exist.
    Retract,
    /// Sends bursts of small messages to the room that others visit.
    Flood,
    /// Sits in the room that others visit.
    Sit,
}

const HOSTILE: [AbuseKind; 9] = [
    AbuseKind::Search,
    AbuseKind::List,
    AbuseKind::Visit,
    AbuseKind::Fill,
    AbuseKind::Flicker,
    AbuseKind::Build,
    AbuseKind::Rename,
    AbuseKind::Retract,
    AbuseKind::Flood,
];

/// The abusive clients, and the occupants of the room that they attack.
pub(super) struct Abuse {
    first: ClientId,
    kinds: Vec<AbuseKind>,
    conference: String,
    sent: u64,
    opened: bool,
}

pub(super) fn make(first: ClientId, size: &Size) -> Box<dyn Traffic> {
    let hostile = HOSTILE
        .iter()
        .cycle()
        .take(HOSTILE.len() * size.scale(1))
        .copied();
    let kinds = std::iter::repeat_n(AbuseKind::Sit, size.scale(CROWD))
        .chain(hostile)
        .collect();
    Box::new(Abuse {
        first,
        kinds,
        conference: size.conference.clone(),
        sent: 0,
        opened: false,
    })
}

impl Abuse {
    fn enter(&self, id: ClientId) -> String {
        format!(
            "<presence to='crowd@{}/v{id}'>{MUC}</presence>",
            self.conference
        )
    }

    /// The next stanza of a client.
    fn next(&mut self, id: ClientId, context: &TrafficContext<'_>) -> String {
        self.sent += 1;
        let number = self.sent;
        let conference = &self.conference;
        match self.kinds[id - self.first] {
            AbuseKind::Search => {
                format!("<iq type='set' id='x{number}'><query xmlns='urn:xmpp:mam:2'/></iq>")
            }
            AbuseKind::List => format!(
                "<iq type='get' id='x{number}' to='{conference}'><query xmlns='http://jabber.org/protocol/disco#items'/></iq>"
            ),
            AbuseKind::Visit if number.is_multiple_of(2) => {
                format!("<presence to='crowd@{conference}/v{id}' type='unavailable'/>")
            }
            AbuseKind::Visit | AbuseKind::Sit => self.enter(id),
            AbuseKind::Flood => {
                format!(
                    "<message type='groupchat' to='crowd@{conference}'><body>x</body></message>"
                )
            }
            AbuseKind::Fill => {
                let to = context.bare(self.first + self.kinds.len());
                let text = "x".repeat(MESSAGE_BYTES);
                format!("<message type='chat' to='{to}'><body>{text}</body></message>")
            }
            AbuseKind::Retract => {
                let to = context.bare(self.first);
                let retract = "<retract xmlns='urn:xmpp:message-retract:1' id='none'/>";
                format!("<message type='chat' to='{to}' id='x{number}'>{retract}</message>")
            }
            AbuseKind::Flicker => format!("<presence><status>{number}</status></presence>"),
            AbuseKind::Build => {
                format!("<presence to='room-{number}@{conference}/v{id}'>{MUC}</presence>")
            }
            AbuseKind::Rename => format!(
                "<iq type='set' id='x{number}'><query xmlns='jabber:iq:roster'><item jid='other@{conference}' name='{number}'/></query></iq>"
            ),
        }
    }
}

impl Traffic for Abuse {
    /// One more client than there are kinds of abuse, because one account is always offline.
    fn clients(&self) -> usize {
        self.kinds.len() + 1
    }

    fn bound(&mut self, id: ClientId, context: &mut TrafficContext<'_>) {
        if matches!(
            self.kinds[id - self.first],
            AbuseKind::Sit | AbuseKind::Flood
        ) {
            context.send(id, self.enter(id));
        }
    }

    /// Ignores the answers of the server.
    fn on_stanza(&mut self, _: ClientId, _: &[u8], _: &mut TrafficContext<'_>) {}

    fn tick(&mut self, context: &mut TrafficContext<'_>) {
        if !self.opened {
            self.opened = true;
            for index in 0..self.kinds.len() {
                context.open(self.first + index);
            }
        }
        for index in 0..self.kinds.len() {
            let id = self.first + index;
            let is_quiet =
                self.kinds[index] == AbuseKind::Sit || !context.composing || !context.is_online(id);
            let burst = match self.kinds[index] {
                _ if is_quiet => 0,
                AbuseKind::Flood => IN_FLIGHT_MAX,
                _ => 1,
            };
            for _ in 0..burst.min(IN_FLIGHT_MAX.saturating_sub(context.in_flight(id))) {
                let stanza = self.next(id, context);
                context.send(id, stanza);
            }
        }
    }

    fn conclude(&self, history: &mut History) {
        history.hostile = (self.first..self.first + self.clients()).collect();
    }
}
