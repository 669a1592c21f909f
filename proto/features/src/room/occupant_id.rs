//! Occupant Identifiers (XEP-0421): each occupant has an id that does not change with the nickname.
//!
//! An id is a keyed hash of the real address. Each room has its own key, so the ids do not reveal
//! that a person is in two rooms.
//!
//! An account that has the name of a removed account must get other ids. Its session adds the
//! generation of the account to presence for local rooms, and the hash includes the generation.

use std::collections::BTreeMap;

use jid::BareJid;
use minidom::Element;
use muster_proto::accounts::references;
use muster_proto::hooks::{
    AddressKind, Cx, Feature, Filter, Hooks, RoomCx, RoomEvent, RoomHookPoint, Spec, State, Verdict,
};
use muster_proto::ns;
use muster_proto::room::Room;
use muster_proto::session::{Generation, Session};
use muster_proto::stanza::{Facts, Kind, PresenceType, Stanza};
use muster_proto::xml::{Build, el};
use serde::{Deserialize, Serialize};

/// XEP-0421.
pub struct OccupantIds;

/// With more generations than this, a join removes those of absent users only when
/// they are the majority.
const CHECKED_ALWAYS_MAX: usize = 100;

/// The generations of the occupants of a room that have one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Generations(BTreeMap<BareJid, u64>);

impl State for Generations {
    /// A user, its generation, and the users who have left since the last change.
    type Change = (BareJid, u64, Vec<BareJid>);
    const NAME: &'static str = "occupant-generations";

    fn apply(&mut self, (user, generation, left): Self::Change) {
        for user in &left {
            self.0.remove(user);
        }
        self.0.insert(user, generation);
    }
}

impl Feature for OccupantIds {
    fn spec(&self) -> Spec {
        Spec::xep(
            "XEP-0421",
            "1.0.1",
            "Occupant identifiers for semi-anonymous MUCs",
        )
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.state::<Generations>();
        hooks.filter(Filter::FromClient, add_generation);
        hooks.on_room(RoomHookPoint::Joining, joining);
        hooks.room_reserve(ns::OCCUPANT_ID, "occupant-id");
        hooks.room_author(|room, user| to_xml(&of(room, user)));
        // All rooms have them (§3).
        hooks.announce(AddressKind::Rooms, &[ns::OCCUPANT_ID]);
        hooks.announce(AddressKind::Room, &[ns::OCCUPANT_ID]);
    }
}

/// Rooms of all versions remove an `<occupant-id/>` from presence, so that element
/// carries the generation.
fn add_generation(cx: &mut Cx<'_, '_>, stanza: &mut Stanza) -> Verdict {
    if stanza.kind == Kind::Presence(PresenceType::Available)
        && cx.address_kind == AddressKind::Room
    {
        stanza.remove(Facts::OCCUPANT, |child| {
            child.is("occupant-id", ns::OCCUPANT_ID)
        });
        for element in generation(cx.session).iter() {
            stanza.push(element);
        }
    }
    Verdict::Pass
}

/// The element that tells a local room the generation of an account.
pub fn generation(session: &Session) -> Option<Element> {
    let Generation(generation) = session.features.get()?;
    Some(el("occupant-id", ns::OCCUPANT_ID).with("id", generation.to_string()))
}

/// Records the generation of a local user who enters a room.
fn joining(RoomCx { room, step }: &mut RoomCx<'_, '_>, event: &RoomEvent<'_>) {
    let RoomEvent::Joining(user, presence) = *event else {
        return;
    };
    if !presence.facts.contains(Facts::OCCUPANT) || !references::is_local(user, step.options) {
        return;
    }
    let element = presence.child("occupant-id", ns::OCCUPANT_ID);
    let Some(generation) = element.and_then(|element| element.attr("id")?.parse().ok()) else {
        return;
    };
    let is_due = |count: usize| count <= CHECKED_ALWAYS_MAX || count > 2 * room.occupant_count();
    let known = room
        .features
        .get::<Generations>()
        .filter(|known| is_due(known.0.len()));
    let users = known.into_iter().flat_map(|known| known.0.keys());
    let left = users.filter(|user| !room.has_user(user)).cloned().collect();
    room.change_state::<Generations>(&(user.clone(), generation, left), step);
}

/// The id of a user in a room.
pub fn of(room: &Room, user: &BareJid) -> String {
    match room
        .features
        .get::<Generations>()
        .and_then(|known| known.0.get(user))
    {
        Some(generation) => room.digest(format!("{user} {generation}").as_bytes()),
        None => room.digest(user.as_str().as_bytes()),
    }
}

/// The `<occupant-id/>` element as XML. An id needs no escaping.
fn to_xml(id: &str) -> String {
    format!("<occupant-id xmlns='{}' id='{id}'/>", ns::OCCUPANT_ID)
}

#[cfg(test)]
mod tests;
