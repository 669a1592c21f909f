//! The differences that an app can notice after a complete import. `tests/import/comparison.py`
//! finds these differences with the real servers, and fails for one that the report does not name.

use super::Import;

/// The differences from both old servers.
const COMMON: &[&str] = &[
    "Pages of an archive have no total count.",
    "The history that a joining user gets lacks the real addresses of its authors. The room's archive has them.",
    "An invitation through a room has no text and no element jabber:x:conference.",
    "In an anonymous room, an invitation names the inviter by the nickname.",
    "Some refusals have another error condition, such as forbidden in place of not-allowed.",
    "A push gateway gets a number of messages. Unless you trust it, the text is always \"New message\".",
];

const PROSODY: &[&str] = &[
    "A blocked sender gets an error, as if the receiver did not exist.",
    "A user who may join a room without a password can read its archive without joining.",
    "Contacts can ask when a user was last online.",
];

const EJABBERD: &[&str] = &[
    "Muster has no privacy lists, no flexible retrieval of offline messages, and no archive protocol before urn:xmpp:mam:2.",
    "A stranger cannot read the archive of a room with a password before joining it.",
    "A room in which everybody can write does not call itself moderated.",
    "Service discovery lists a component also while it is not connected.",
    "Occupants learn of the ban of an absent user.",
    "Chat states in rooms have no stanza-id.",
    "A subscriber (MucSub) who was offline gets the missed messages room by room, and no chat states or presence.",
    "The own archive of a subscriber has each archived message of the room, and no other events.",
    "A subscriber needs a membership in a members-only room, and voice in a moderated one.",
];

/// A server whose own formats the import reads. An XEP-0227 export does not name its server.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OldServer {
    Prosody,
    Ejabberd,
}

impl Import<'_> {
    pub(super) fn old_server(&self) -> Option<OldServer> {
        // Ledgers store the names of the formats, so these never change.
        match self.formats.first()?.split_once("'s ")?.0 {
            "Prosody" => Some(OldServer::Prosody),
            "ejabberd" => Some(OldServer::Ejabberd),
            _ => None,
        }
    }

    pub(super) fn warn_about_differences(&self) {
        let (name, own) = match self.old_server() {
            Some(OldServer::Prosody) => ("Prosody", PROSODY),
            Some(OldServer::Ejabberd) => ("ejabberd", EJABBERD),
            None => return,
        };

        let list = [COMMON, own].concat().join("\n  - ");
        self.report.warn(format!(
            "Apps can notice these differences from {name}:\n  - {list}"
        ));
    }
}
