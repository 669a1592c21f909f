//! The rooms of an account that is not in memory. They tell which stanzas cannot
//! cause a notification.

use jid::{FullJid, Jid};
use muster_proto::classify::{Content, classify};
use muster_proto::machine::Timestamp;
use muster_proto::session::Session;
use muster_proto::session::sleeping::Summary;
use muster_proto::site::repair::is_check;
use muster_proto::stanza::{Facts, Kind, MessageType, PresenceType, Stanza};

use super::mentions::{is_mentioned, may_be_mentioned};
use super::{PING_ID, Sleeper, count, inbox, is_not_joined_error, push, self_ping, sleepers};
use crate::account::blocking::OccupantFilter;

struct Rooms {
    devices: usize,
    /// From this date on, the account must do its own check.
    until: Timestamp,
    /// The address of each sleeper, and its rooms. Each line is an occupant address, which can
    /// follow [`WANTS_ALL`] and [`STORED`].
    sleepers: Box<[(FullJid, Box<str>)]>,
    blocked: OccupantFilter,
}

// No address contains these characters.
const WANTS_ALL: char = '\t';
const STORED: char = '\0';

/// One device in one room.
struct SleepingOccupant<'a> {
    device: &'a FullJid,
    /// The occupant address.
    address: &'a str,
    room: &'a str,
    nick: &'a str,
    /// A message needs no mention to cause a notification, or to change a cached number
    /// of unread messages.
    wants_all: bool,
    /// The room needs no self-ping.
    is_stored: bool,
}

/// Describes an account without clients. `None`: no device sleeps.
pub(super) fn of(session: &Session) -> Option<Box<dyn Summary>> {
    // Only the account's check permits the next notification about a lost room.
    let due = |sleeper: &Sleeper| {
        if sleeper.schedule.is_woken {
            Timestamp(0)
        } else {
            sleeper.until
        }
    };
    let until = sleepers(session).iter().map(due).min()?;
    let describe = |sleeper: &Sleeper| {
        let mut lines = String::new();
        for address in sleeper.occupancies.addresses() {
            let room = address.to_bare();
            let Some(occupancy) = sleeper.occupancies.get(&room) else {
                continue;
            };
            let wants_all = occupancy.is_private
                || push::wants_all(session, sleeper.registration, &room)
                || inbox::has_cached_count(session, &room);
            lines.extend(wants_all.then_some(WANTS_ALL));
            lines.extend(occupancy.is_stored.then_some(STORED));
            lines.extend([address.as_str(), "\n"]);
        }
        (sleeper.jid.clone(), lines.into_boxed_str())
    };
    let sleepers = sleepers(session).iter().map(describe).collect();
    Some(Box::new(Rooms {
        devices: count(session),
        until,
        sleepers,
        blocked: OccupantFilter::of(session),
    }))
}

impl Rooms {
    fn occupants(&self) -> impl Iterator<Item = SleepingOccupant<'_>> {
        self.sleepers.iter().flat_map(|(device, lines)| {
            lines.lines().filter_map(move |line| {
                let address = line.trim_start_matches([WANTS_ALL, STORED]);
                let (room, nick) = address.split_once('/')?;
                let wants_all = line.starts_with(WANTS_ALL);
                let is_stored = line.contains(STORED);
                Some(SleepingOccupant {
                    device,
                    address,
                    room,
                    nick,
                    wants_all,
                    is_stored,
                })
            })
        })
    }
}

impl Summary for Rooms {
    fn devices(&self) -> usize {
        self.devices
    }

    fn ignores(&self, stanza: &Stanza) -> bool {
        let (Some(from), Some(to)) = (&stanza.from, &stanza.to) else {
            return false;
        };
        let addressed = self
            .occupants()
            .find(|it| it.room == from.as_bare_str() && *it.device == *to);
        addressed.is_some_and(|it| it.ignores(stanza, from)) && !self.blocked.selects(stanza, from)
    }

    fn pings(&self, date: Timestamp) -> Option<Vec<Stanza>> {
        let unstored = self.occupants().filter(|it| !it.is_stored);
        let pings = unstored.map(|it| Some(self_ping(it.device, it.address.parse().ok()?)));
        if date < self.until {
            pings.collect()
        } else {
            None
        }
    }
}

impl SleepingOccupant<'_> {
    fn ignores(&self, stanza: &Stanza, from: &Jid) -> bool {
        match stanza.kind {
            // The type of the room may have changed.
            Kind::Message(_) if from.is_bare() && stanza.facts.contains(Facts::MUC_USER) => false,
            Kind::Message(MessageType::Groupchat) => !self.may_notify(stanza, from),
            Kind::Presence(PresenceType::Available) => true,
            Kind::Presence(PresenceType::Unavailable) => self.address != from.as_str(),
            Kind::Presence(PresenceType::Probe) => is_check(stanza),
            Kind::Iq(_) => {
                stanza.is_answer()
                    && stanza.id.as_deref() == Some(PING_ID)
                    && !is_not_joined_error(stanza)
            }
            Kind::Message(_) | Kind::Presence(_) => false,
        }
    }

    fn may_notify(&self, message: &Stanza, from: &Jid) -> bool {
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
        self.wants_all
            || (may_be_mentioned(message, self.nick)
                && is_mentioned(message, &self.device.to_bare(), &from.to_bare(), self.nick))
    }
}
