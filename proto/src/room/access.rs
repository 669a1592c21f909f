//! Decides who can read the content of a room: subject, archive, occupants and lists (XEP-0045 §14, "Information Leaks").

use jid::BareJid;

use super::Room;
use super::affiliations::Affiliation;
use crate::machine::Env;
use crate::stanza::{Condition, Stanza, StanzaError};

impl Room {
    /// Whether a user is in the room, administers it, or could enter it without a password.
    pub fn shows_content(&self, user: &BareJid, env: &Env<'_>) -> bool {
        let least = match (&self.config.password, self.config.members_only) {
            (Some(_), _) => Affiliation::Admin,
            (None, true) => Affiliation::Member,
            (None, false) => Affiliation::None,
        };
        self.affiliation(user, env) >= least || self.has_user(user)
    }

    /// Whether a user can read the name, the description and the picture. A public room shows them to everybody.
    pub fn shows_description(&self, user: &BareJid, env: &Env<'_>) -> bool {
        self.config.public
            || self.affiliation(user, env) >= Affiliation::Member
            || self.shows_content(user, env)
    }

    /// Checks that the sender can read the archive (XEP-0313 §5.1.2).
    ///
    /// # Errors
    /// `forbidden`, with a text for people.
    pub fn may_read(&self, iq: &Stanza, env: &Env<'_>) -> Result<(), StanzaError> {
        match iq.from.as_ref().is_some_and(|from| self.shows_content(&from.to_bare(), env)) {
            true => Ok(()),
            false => Err(Condition::Forbidden.text("You may not read the history of this room.")),
        }
    }
}
