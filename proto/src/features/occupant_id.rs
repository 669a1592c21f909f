//! Occupant Identifiers (XEP-0421): each occupant has an id that does not change with the nickname.
//!
//! An id is a keyed hash of the real address. Each room has its own key, so the ids do not reveal that a person is in
//! two rooms. The key is state of the room: it moves with the room and is stored with a persistent one.
//!
//! An account that has the name of a removed account must get other ids. Its session adds the generation of the account to
//! presence for local rooms, and the hash includes the generation.

use std::collections::BTreeMap;
use std::fmt::{self, Debug, Formatter};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use jid::BareJid;
use serde::{Deserialize, Serialize};

use crate::accounts::records;
use crate::accounts::references;
use crate::feature::{AddressKind, Cx, Feature, FeatureChange, Filter, Hooks, Spec, State, Verdict};
use crate::machine::{Env, Out};
use crate::ns;
use crate::room::Room;
use crate::sasl::Hash;
use crate::stanza::{Facts, Kind, PresenceType, Stanza};
use crate::store::Reply;

/// Bytes of the hash that make an id.
const ID_BYTES: usize = 16;

/// XEP-0421.
pub struct OccupantIds;

/// The secret of one room.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoomKey(String);

impl Debug for RoomKey {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        formatter.write_str("RoomKey")
    }
}

impl State for RoomKey {
    type Change = Self;
    const NAME: &'static str = "occupant-id";

    fn apply(&mut self, key: Self) {
        *self = key;
    }
}

/// The generation of an account: see [`crate::sasl::Credentials::generation`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Generation(u64);

impl State for Generation {
    type Change = u64;
    const NAME: &'static str = "generation";

    fn apply(&mut self, generation: u64) {
        self.0 = generation;
    }
}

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
        Spec::xep("XEP-0421", "1.0.1", "Occupant identifiers for semi-anonymous MUCs")
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.state::<RoomKey>();
        hooks.state::<Generation>();
        hooks.state::<Generations>();
        hooks.filter(Filter::FromClient, add_generation);
        // All rooms have them (§3).
        hooks.announce(AddressKind::Rooms, &[ns::OCCUPANT_ID]);
        hooks.announce(AddressKind::Room, &[ns::OCCUPANT_ID]);
    }
}

/// The change that gives a session its generation. `credentials` is the answer to [`records::look_up`].
pub(crate) fn generation(credentials: Reply) -> Option<FeatureChange> {
    Some(FeatureChange::new::<Generation>(&records::credentials(credentials).ok()??.generation?))
}

/// Rooms of all versions remove an `<occupant-id/>` from presence, so that element carries the generation.
fn add_generation(cx: &mut Cx<'_, '_>, stanza: &mut Stanza) -> Verdict {
    if stanza.kind == Kind::Presence(PresenceType::Available) && cx.place == AddressKind::Room {
        remove_forged(stanza);
        if let Some(Generation(generation)) = cx.session.features.get() {
            stanza.splice(to_xml(&generation.to_string()).as_bytes(), Facts::OCCUPANT);
        }
    }
    Verdict::Pass
}

/// Notes the generation of a local user who enters a room.
pub(crate) fn entering(
    room: &mut Room,
    user: &BareJid,
    presence: &Stanza,
    env: &Env<'_>,
    out: &mut Out<Room>,
) {
    if !presence.facts.contains(Facts::OCCUPANT) || !references::is_local(user, env.options) {
        return;
    }
    let element = presence.child("occupant-id", ns::OCCUPANT_ID);
    let Some(generation) = element.and_then(|element| element.attr("id")?.parse().ok()) else { return };
    let known = room.features.get::<Generations>().into_iter().flat_map(|known| known.0.keys());
    let left = known.filter(|user| !room.has_user(user)).cloned().collect();
    room.change_state::<Generations>(&(user.clone(), generation, left), out);
}

/// Gives a room its key, if it has none.
pub fn prepare(room: &mut Room, env: &Env<'_>, out: &mut Out<Room>) {
    if room.features.get::<RoomKey>().is_none() {
        let what = format!("key of occupant ids {} {} {}", room.address, env.now.0, env.random);
        let key = Hash::Sha256.hmac(&env.options.sasl_secret, what.as_bytes());
        room.remember_state::<RoomKey>(&RoomKey(URL_SAFE_NO_PAD.encode(key)), out);
    }
}

/// The id of a user in a room.
pub fn of(room: &Room, user: &BareJid) -> String {
    match room.features.get::<Generations>().and_then(|known| known.0.get(user)) {
        Some(generation) => digest(room, format!("{user} {generation}").as_bytes()),
        None => digest(room, user.as_str().as_bytes()),
    }
}

/// A hash that only this room can compute. Receivers cannot check it against guessed addresses.
pub(crate) fn digest(room: &Room, data: &[u8]) -> String {
    let key = room.features.get::<RoomKey>().map_or("", |key| &key.0);
    let hash = Hash::Sha256.hmac(key.as_bytes(), data);
    URL_SAFE_NO_PAD.encode(&hash[..ID_BYTES])
}

/// Adds the id of a user to a stanza that has none.
pub fn add(room: &Room, user: &BareJid, stanza: &mut Stanza) {
    stanza.splice(to_xml(&of(room, user)).as_bytes(), Facts::OCCUPANT);
}

/// The element. An id has nothing to escape.
pub fn to_xml(id: &str) -> String {
    format!("<occupant-id xmlns='{}' id='{id}'/>", ns::OCCUPANT_ID)
}

/// Removes what only a room says of its occupants (§4): ids and hats.
pub fn remove_forged(stanza: &mut Stanza) {
    stanza.remove(Facts::OCCUPANT, |child| {
        child.is("occupant-id", ns::OCCUPANT_ID) || child.is("hats", ns::HATS)
    });
}

#[cfg(test)]
mod tests;
