//! Checks the data that another site sends when a room moves to this site. The data is not trusted:
//! a forged subject or history would let the room send stanzas in the name of another address.

use jid::BareJid;

use super::Room;
use super::persist::{ROOM, StoredRoom};
use crate::model::archive::HISTORY;
use crate::stanza::{Kind, Stanza};

fn is_message_of(room: &BareJid, stanza: &Stanza) -> bool {
    matches!(stanza.kind, Kind::Message(_))
        && stanza.from.as_ref().is_some_and(|it| it.to_bare() == *room)
}

/// Whether a stored value has a subject or an entry of the history that is no message of this room.
/// A value that cannot be parsed gives `false`.
pub(crate) fn has_foreign_stanza(room: &BareJid, table: &str, value: &[u8]) -> bool {
    let is_foreign =
        |xml: &[u8]| Stanza::parse(xml).is_ok_and(|stanza| !is_message_of(room, &stanza));
    let subject = || serde_json::from_slice::<StoredRoom>(value).ok()?.subject;

    ([HISTORY.name, super::MISSED_MESSAGES.name].contains(&table) && is_foreign(value))
        || (table == ROOM.name && subject().is_some_and(|xml| is_foreign(xml.as_bytes())))
}

impl Room {
    /// Reads the JSON of a moved room. `None`: it is malformed, or the room would act
    /// for another address.
    pub fn read_moved(address: &BareJid, json: &[u8]) -> Option<Box<Self>> {
        // Inside `untrusted`, the decoder accepts only JIDs that are in their normalised form.
        let room: Box<Self> = jid::untrusted(|| serde_json::from_slice(json)).ok()?;

        let is_own = room.address == *address
            && room
                .occupants
                .iter()
                .all(|it| it.jid.to_bare() == *address && !it.sessions.is_empty())
            && room
                .history
                .iter()
                .all(|entry| is_message_of(address, &entry.stanza))
            && room
                .subject
                .message
                .iter()
                .all(|message| is_message_of(address, message));

        is_own.then_some(room)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::machine::Machine;
    use crate::room::affiliations::{Affiliation, Role};
    use crate::stanza::{MessageType, PresenceType};

    #[test]
    fn a_moved_room_acts_only_for_its_own_address() {
        let hall = BareJid::new("hall@conference.capulet.lit").unwrap();
        for (name, is_read) in [(hall.as_str(), true), ("admin@capulet.lit", false)] {
            let message =
                Stanza::message(MessageType::Groupchat).with_from(BareJid::new(name).unwrap());
            let session =
                json!({ "jid": "a@b/c", "presence": Stanza::presence(PresenceType::Available) });
            let occupant = json!({
                "jid": format!("{name}/n"), "user": "a@b", "sessions": [session],
                "affiliation": Affiliation::None, "role": Role::None,
            });
            for (path, value) in [
                ("/address", json!(name)),
                ("/subject/message", json!(message)),
                (
                    "/history/messages",
                    json!([{ "id": 1, "at": 1, "stanza": message }]),
                ),
                ("/occupants/by_nick", json!({ "n": occupant })),
                (
                    "/features",
                    json!([["kept-sessions", if is_read { "{}" } else { "damaged" }]]),
                ),
            ] {
                let mut room = json!(Room::new(hall.clone()));
                *room.pointer_mut(path).unwrap() = value;
                assert_eq!(
                    Room::read_moved(&hall, room.to_string().as_bytes()).is_some(),
                    is_read,
                    "{path}"
                );
            }
        }
    }
}
