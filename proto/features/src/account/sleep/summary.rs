//! The rooms of an account that is not in memory. They tell which stanzas cannot cause a notification.

use jid::{FullJid, Jid};
use muster_proto::classify::{Content, classify};
use muster_proto::machine::Timestamp;
use muster_proto::session::Session;
use muster_proto::session::sleeping::Summary;
use muster_proto::site::repair::is_check;
use muster_proto::stanza::{Facts, Kind, MessageType, PresenceType, Stanza};

use super::mentions::{is_mentioned, may_be_mentioned};
use super::{PING_ID, count, is_not_joined_error, push, self_ping, sleepers};

struct SleepingAccount {
    devices: usize,
    /// The earliest end of a sleep.
    until: Timestamp,
    /// In the order of the sleepers.
    occupants: Box<[SleepingOccupant]>,
}

/// One device in one room.
struct SleepingOccupant {
    device: FullJid,
    /// The occupant address.
    address: FullJid,
    /// A message needs no mention to cause a notification.
    wants_all: bool,
}

/// Describes an account without clients. `None`: no device sleeps.
pub(super) fn of(session: &Session) -> Option<Box<dyn Summary>> {
    let until = sleepers(session).iter().map(|sleeper| sleeper.until).min()?;
    let mut occupants = Vec::new();
    for sleeper in sleepers(session) {
        for address in sleeper.occupancies.addresses() {
            let room = address.to_bare();
            let wants_all = sleeper.occupancies.get(&room).is_some_and(|it| it.is_private)
                || push::wants_all(session, sleeper.registration, &room);
            occupants.push(SleepingOccupant { device: sleeper.jid.clone(), address, wants_all });
        }
    }
    Some(Box::new(SleepingAccount { devices: count(session), until, occupants: occupants.into() }))
}

impl Summary for SleepingAccount {
    fn devices(&self) -> usize {
        self.devices
    }

    fn ignores(&self, stanza: &Stanza) -> bool {
        let (Some(from), Some(to)) = (&stanza.from, &stanza.to) else { return false };
        let mut addressed = self.occupants.iter().filter(|it| it.device == *to);
        addressed
            .find(|it| it.address.as_bare_str() == from.as_bare_str())
            .is_some_and(|it| it.ignores(stanza, from))
    }

    fn pings(&self, date: Timestamp) -> Option<Vec<Stanza>> {
        let pings = self.occupants.iter().map(|it| self_ping(&it.device, it.address.clone()));
        (date < self.until).then(|| pings.collect())
    }
}

impl SleepingOccupant {
    fn ignores(&self, stanza: &Stanza, from: &Jid) -> bool {
        match stanza.kind {
            // The type of the room may have changed.
            Kind::Message(_) if from.is_bare() && stanza.facts.contains(Facts::MUC_USER) => false,
            Kind::Message(MessageType::Groupchat) => !self.may_notify(stanza),
            Kind::Presence(PresenceType::Available) => true,
            Kind::Presence(PresenceType::Unavailable) => self.address != *from,
            Kind::Presence(PresenceType::Probe) => is_check(stanza),
            Kind::Iq(_) => {
                stanza.is_answer() && stanza.id.as_deref() == Some(PING_ID) && !is_not_joined_error(stanza)
            }
            Kind::Message(_) | Kind::Presence(_) => false,
        }
    }

    fn may_notify(&self, message: &Stanza) -> bool {
        if matches!(
            classify(message).content,
            Content::Typing
                | Content::Receipt
                | Content::Subject
                | Content::KeyTransport
                | Content::Empty
                | Content::Other
        ) {
            return false;
        }
        let nick = self.address.resource().as_str();
        self.wants_all
            || (may_be_mentioned(message, nick)
                && is_mentioned(message, &self.device.to_bare(), &self.address.to_bare(), nick))
    }
}
