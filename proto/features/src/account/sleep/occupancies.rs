//! The rooms that the clients of an account are in, and which of their messages
//! cause a notification.
//!
//! The account learns a nickname from the presence that the room sends, and the type of the room
//! from service discovery. It does so only if a device has a push registration.

use std::collections::BTreeMap;

use jid::{BareJid, FullJid, Jid};
use muster_proto::hooks::{Cx, FeatureChange, State};
use muster_proto::machine::SessionId;
use muster_proto::ns;
use muster_proto::session::{self, Resource, Session};
use muster_proto::stanza::{Facts, IqType, Kind, MessageType, PresenceType, Stanza};
use muster_proto::xml::el;
use serde::{Deserialize, Serialize};

use super::mentions::is_mentioned;
use super::{push, reconcile, set_occupancy, sleepers, stored};

/// The id of a query for the type of a room.
const TYPE_ID: &str = "sleep-type";
/// The id of a query that checks whether a receiver of directed presence is a room.
const PROBE_ID: &str = "sleep-probe";

/// A device as an occupant of a room.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Occupancy {
    pub(super) nick: String,
    /// The room is members-only or non-anonymous.
    pub(super) is_private: bool,
    /// The room is persistent and belongs to this site. It stores the device, so the hourly
    /// check does not load it.
    #[serde(default)]
    pub(super) is_stored: bool,
}

/// The rooms of a device.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Occupancies(BTreeMap<BareJid, Occupancy>);

impl State for Occupancies {
    type Change = (BareJid, Option<Occupancy>);
    const NAME: &'static str = "occupancies";

    fn apply(&mut self, (room, occupancy): Self::Change) {
        match occupancy {
            Some(occupancy) => self.0.insert(room, occupancy),
            None => self.0.remove(&room),
        };
    }
}

impl Occupancy {
    /// The occupant address.
    pub(super) fn address(&self, room: &BareJid) -> Option<FullJid> {
        room.with_resource_str(&self.nick).ok()
    }

    /// Whether an address of the room has this nickname.
    pub(super) fn has_nick_of(&self, address: &Jid) -> bool {
        address
            .resource()
            .is_some_and(|nick| nick.as_str() == self.nick)
    }

    /// The rule for a sleeping device: each message of another user in a private group, and
    /// mentions in a public room. The registration of the device can ask for each message.
    pub(super) fn should_notify(
        &self,
        session: &Session,
        registration: u64,
        message: &Stanza,
    ) -> bool {
        let Some(from) = &message.from else {
            return false;
        };
        let room = from.to_bare();
        let is_own = all(session).any(|(_, occupancies)| {
            occupancies
                .get(&room)
                .is_some_and(|occupancy| occupancy.has_nick_of(from))
        });
        let wants_all = self.is_private || push::wants_all(session, registration, &room);
        !is_own && (wants_all || is_mentioned(message, &session.address, &room, &self.nick))
    }
}

impl Occupancies {
    pub(super) fn get(&self, room: &BareJid) -> Option<&Occupancy> {
        self.0.get(room)
    }

    /// The occupancy in the room that an address belongs to.
    pub(super) fn of(&self, address: &Jid) -> Option<&Occupancy> {
        self.get(&address.to_bare())
    }

    pub(super) fn retain(&mut self, stays: impl Fn(&BareJid) -> bool) {
        self.0.retain(|room, _| stays(room));
    }

    pub(super) fn rooms(&self) -> impl Iterator<Item = &BareJid> {
        self.0.keys()
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = FullJid> {
        self.0
            .iter()
            .filter_map(|(room, occupancy)| occupancy.address(room))
    }

    /// The addresses in the rooms that can lose the device without telling it.
    pub(super) fn unstored_addresses(&self) -> impl Iterator<Item = FullJid> {
        self.0
            .iter()
            .filter(|(_, it)| !it.is_stored)
            .filter_map(|(room, occupancy)| occupancy.address(room))
    }

    /// The occupancies that the client has not given up. A room may not have confirmed a departure.
    pub(super) fn occupied_by(&self, client: &Resource) -> Self {
        Self(
            client
                .directed
                .iter()
                .filter_map(|to| Some((to.to_bare(), self.of(to)?.clone())))
                .collect(),
        )
    }

    /// Whether the address is in one of the rooms, or is their service or server.
    pub(super) fn are_served_by(&self, address: &Jid) -> bool {
        let is_host = |room: &BareJid| {
            let rest = room
                .domain()
                .as_str()
                .strip_suffix(address.domain().as_str());
            rest.is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
        };
        self.of(address).is_some() || (address.node().is_none() && self.rooms().any(is_host))
    }
}

/// The occupancies of all clients and then of all sleepers, with the numbers of their sessions.
pub(super) fn all(session: &Session) -> impl Iterator<Item = (SessionId, &Occupancies)> {
    let clients = session
        .resources
        .iter()
        .filter_map(|it| Some((it.sid, it.features.get::<Occupancies>()?)));
    clients.chain(
        sleepers(session)
            .iter()
            .map(|sleeper| (sleeper.sid, &sleeper.occupancies)),
    )
}

/// The meaning of a presence that a room sends to an occupant about that occupant.
pub(super) enum OwnPresence {
    /// The occupant is in the room. The type of the room is an estimate.
    Joined(Occupancy),
    Renamed(Occupancy),
    /// The occupant has left, was kicked or banned, or the room was destroyed.
    Removed,
    /// A shutdown or a technical problem has removed the occupant (status 332, 333).
    Lost,
}

impl OwnPresence {
    /// Reads an available or unavailable presence. Only a presence that can be the
    /// occupant's own is parsed.
    pub(super) fn read(presence: &Stanza, occupancy: Option<&Occupancy>) -> Option<Self> {
        let from = presence.from.as_ref()?;
        let occupancy = occupancy.filter(|occupancy| occupancy.has_nick_of(from));
        let is_available = presence.kind == Kind::Presence(PresenceType::Available);
        let may_be_own = if is_available {
            occupancy.is_none() && presence.inner.windows(3).any(|bytes| bytes == b"110")
        } else {
            occupancy.is_some()
        };
        let x = may_be_own
            .then(|| presence.child("x", ns::MUC_USER))
            .flatten()?;
        let has = |code| {
            x.children()
                .any(|it| it.name() == "status" && it.attr("code") == Some(code))
        };
        let item = |name| {
            x.get_child("item", ns::MUC_USER)
                .and_then(|item| item.attr(name))
        };
        Some(match (occupancy, item("nick")) {
            (None, _) => {
                let nick = from.resource().filter(|_| has("110"))?.to_string();
                // Each occupant of a members-only room has an affiliation. Status 100: the
                // room is non-anonymous.
                let is_private = has("100") || item("affiliation").is_some_and(|it| it != "none");
                Self::Joined(Occupancy {
                    nick,
                    is_private,
                    is_stored: false,
                })
            }
            (Some(occupancy), Some(nick)) if has("303") => Self::Renamed(Occupancy {
                nick: nick.into(),
                ..*occupancy
            }),
            _ if has("332") || has("333") => Self::Lost,
            _ => Self::Removed,
        })
    }
}

/// Sets or removes an occupancy of a client.
pub(super) fn set(
    cx: &mut Cx<'_, '_>,
    sid: SessionId,
    room: BareJid,
    occupancy: Option<Occupancy>,
) {
    let Some(client) = cx.session.resources.get(sid) else {
        return;
    };
    // Rooms that never confirmed a departure are removed, so the limits of directed presence
    // bound the occupancies.
    let occupancies = client
        .features
        .get::<Occupancies>()
        .filter(|occupancies| occupancies.0.len() > client.directed.len());
    let stale = occupancies.into_iter().flat_map(|occupancies| {
        let occupied = occupancies.occupied_by(client);
        occupancies
            .rooms()
            .filter(move |room| occupied.get(room).is_none())
    });
    let is_registered = push::registration_of(cx.session, client).is_some();
    let known = client
        .features
        .get::<Occupancies>()
        .and_then(|occupancies| occupancies.get(&room));
    let is_new = occupancy
        .as_ref()
        .is_some_and(|new| known.is_none_or(|known| known.nick != new.nick));
    let changes: Vec<_> = stale
        .map(|room| (room.clone(), None))
        .chain([(room.clone(), occupancy)])
        .collect();
    for change in changes {
        cx.commit(session::Change::ClientFeature(
            sid,
            FeatureChange::new::<Occupancies>(&change),
        ));
    }
    if is_registered {
        stored::write_later(cx);
        if is_new {
            stored::ask_to_keep(cx, sid, room);
        }
    }
}

/// A client has sent a stanza. At the first registration the account looks for the rooms that its
/// clients joined before.
pub(super) fn on_sent(cx: &mut Cx<'_, '_>, stanza: &Stanza) {
    let is_enable = stanza
        .payload
        .as_ref()
        .is_some_and(|it| *it.ns == *ns::PUSH && *it.name == *"enable");
    if is_enable && !push::has_registrations(cx.session) {
        let directed = cx
            .session
            .resources
            .iter()
            .flat_map(|client| &client.directed);
        let rooms: Vec<_> = directed
            .filter(|to| to.is_full())
            .map(Jid::to_bare)
            .collect();
        for room in rooms {
            // The session can end before the answer. A local room is known without it, and counts
            // as private until then.
            if cx.step.options.conference(room.domain().as_str()).is_some() {
                for (sid, nick) in untracked_clients(cx.session, &room) {
                    set(
                        cx,
                        sid,
                        room.clone(),
                        Some(Occupancy {
                            nick,
                            is_private: true,
                            is_stored: false,
                        }),
                    );
                }
            }
            query(cx, room, PROBE_ID);
        }
    }
}

/// The sessions and nicknames of the clients that have sent presence to this room, and have
/// no occupancy there.
fn untracked_clients(session: &Session, room: &BareJid) -> Vec<(SessionId, String)> {
    let is_new = |it: &&Resource| {
        it.features
            .get::<Occupancies>()
            .is_none_or(|occupancies| occupancies.get(room).is_none())
    };
    let with_nick = |client: &Resource| {
        let address = client
            .directed
            .iter()
            .rfind(|to| to.as_bare_str() == room.as_str())?;
        Some((client.sid, address.resource()?.to_string()))
    };
    session
        .resources
        .iter()
        .filter(is_new)
        .filter_map(with_nick)
        .collect()
}

/// Updates the occupancies from a stanza to the account. Returns whether the stanza answers a
/// query of this module.
pub(super) fn on_incoming(cx: &mut Cx<'_, '_>, stanza: &Stanza) -> bool {
    let Some(from) = &stanza.from else {
        return false;
    };
    let is_of_room = stanza.facts.contains(Facts::MUC_USER);
    match stanza.kind {
        Kind::Presence(PresenceType::Available | PresenceType::Unavailable) if is_of_room => {
            on_presence(cx, stanza, from);
        }
        // The configuration of the room has changed (XEP-0045 §10.2.1).
        Kind::Message(MessageType::Groupchat) if is_of_room && from.is_bare() => {
            if all(cx.session).any(|(_, occupancies)| occupancies.of(from).is_some()) {
                query(cx, from.to_bare(), TYPE_ID);
            }
        }
        Kind::Iq(IqType::Result | IqType::Error)
            if matches!(stanza.id.as_deref(), Some(TYPE_ID | PROBE_ID))
                && stanza.to.as_ref().is_some_and(Jid::is_bare) =>
        {
            on_room_info(cx, stanza, &from.to_bare());
            return true;
        }
        Kind::Message(_) | Kind::Presence(_) | Kind::Iq(_) => {}
    }
    false
}

fn on_presence(cx: &mut Cx<'_, '_>, presence: &Stanza, from: &Jid) {
    let Some(client) = cx
        .session
        .resources
        .iter()
        .find(|it| presence.to.as_ref().is_some_and(|to| it.jid == *to))
    else {
        return;
    };
    let occupancies = client.features.get::<Occupancies>();
    if occupancies.is_none() && !push::has_registrations(cx.session) {
        return;
    }
    let sid = client.sid;
    let room = from.to_bare();
    let known = occupancies.and_then(|occupancies| occupancies.get(&room));
    // A room can assign another nickname at the join (XEP-0045 §7.2.2).
    let is_requested =
        |to: &Jid| to == from || (known.is_none() && to.is_full() && to.to_bare() == room);
    match OwnPresence::read(presence, known) {
        Some(OwnPresence::Joined(occupancy)) if client.directed.iter().any(is_requested) => {
            query(cx, room.clone(), TYPE_ID);
            set(cx, sid, room, Some(occupancy));
            reconcile(cx);
        }
        Some(OwnPresence::Renamed(occupancy)) => set(cx, sid, room, Some(occupancy)),
        Some(OwnPresence::Removed | OwnPresence::Lost) => set(cx, sid, room, None),
        Some(OwnPresence::Joined(_)) | None => {}
    }
}

/// Asks a room for its features (XEP-0045 §6.4). No continuation waits, so the answer also
/// reaches a new owner.
fn query(cx: &mut Cx<'_, '_>, room: BareJid, id: &str) {
    let iq = Stanza::iq(IqType::Get, id, Some(&el("query", ns::DISCO_INFO)));
    cx.step
        .route(iq.with_from(cx.session.address.clone()).with_to(room));
}

fn on_room_info(cx: &mut Cx<'_, '_>, answer: &Stanza, room: &BareJid) {
    let Some(info) = answer.child("query", ns::DISCO_INFO) else {
        return;
    };
    let has = |feature| {
        info.children()
            .any(|it| it.name() == "feature" && it.attr("var") == Some(feature))
    };
    if !has(ns::MUC) {
        return;
    }
    let is_private = has("muc_membersonly") || has("muc_nonanonymous");
    let options = cx.step.options;
    let is_stored = has("muc_persistent")
        && options.conference(room.domain().as_str()).is_some()
        && options.is_here(room);
    let differs = |it: &&Occupancy| (it.is_private, it.is_stored) != (is_private, is_stored);
    let corrected = |(sid, occupancies): (SessionId, &Occupancies)| {
        Some((sid, occupancies.get(room).filter(differs)?.nick.clone()))
    };
    let mut changes: Vec<_> = all(cx.session).filter_map(corrected).collect();
    if answer.id.as_deref() == Some(PROBE_ID) {
        changes.extend(untracked_clients(cx.session, room));
    }
    for (sid, nick) in changes {
        let occupancy = Some(Occupancy {
            nick,
            is_private,
            is_stored,
        });
        match cx.session.resources.get(sid) {
            Some(_) => set(cx, sid, room.clone(), occupancy),
            None => set_occupancy(cx, sid, room.clone(), occupancy),
        }
    }
}
