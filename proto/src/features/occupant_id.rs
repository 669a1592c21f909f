//! Occupant Identifiers (XEP-0421): each occupant has an id that does not change with the nickname.
//!
//! An id is a keyed hash of the real address. Each room has its own key, so the ids do not reveal that a person is in
//! two rooms. The key is state of the room: it moves with the room and is stored with a persistent one.

use std::fmt::{self, Debug, Formatter};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use jid::BareJid;
use serde::{Deserialize, Serialize};

use crate::feature::{AddressKind, Feature, Hooks, Spec, State};
use crate::machine::{Env, Out};
use crate::ns;
use crate::room::Room;
use crate::sasl::Hash;
use crate::stanza::{Facts, Stanza};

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

impl Feature for OccupantIds {
    fn spec(&self) -> Spec {
        Spec::xep("XEP-0421", "1.0.1", "Occupant identifiers for semi-anonymous MUCs")
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.state::<RoomKey>();
        // All rooms have them (§3).
        hooks.announce(AddressKind::Rooms, &[ns::OCCUPANT_ID]);
        hooks.announce(AddressKind::Room, &[ns::OCCUPANT_ID]);
    }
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
    digest(room, user.as_str().as_bytes())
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
