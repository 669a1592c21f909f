//! Limits presence in very large rooms, like `max_users_presence` of ejabberd.
//!
//! An occupant who enters beyond `room_presence_occupants_max` is *hidden*. It reads and writes
//! messages, and gets its own presence. It gets no presence of others, and they get none of it. So
//! its join costs the same in a room of any size. A visible occupant never becomes hidden, so no
//! client keeps an outdated entry in its list.

use super::affiliations::Role;
use super::broadcast::{Audience, Notice};
use super::occupants::{Occupant, Occupants};
use super::{Change, Room};
use crate::entities::machine::{Env, Machine, Step};

/// Moderators and further devices can exceed `room_presence_occupants_max` by this factor.
const RESERVE_FACTOR: usize = 2;

impl Occupants {
    /// Whether a new occupant with this role is hidden.
    fn hides(&self, role: Role, env: &Env<'_>) -> bool {
        self.session_count() >= env.options.limits.room_presence_occupants_max
            && (role != Role::Moderator || self.is_presence_reserve_used(env))
    }

    /// Whether a client that enters as `nick` is hidden. A further client of an occupant shares the
    /// state of that occupant.
    pub(super) fn hides_client(&self, nick: &str, role: Role, env: &Env<'_>) -> bool {
        self.by_nickname(nick)
            .map_or(self.hides(role, env), |it| it.is_hidden)
    }

    /// Whether so many connections are visible that the room keeps the content of
    /// no further presence.
    pub(super) fn is_presence_reserve_used(&self, env: &Env<'_>) -> bool {
        let max = env
            .options
            .limits
            .room_presence_occupants_max
            .saturating_mul(RESERVE_FACTOR);
        self.visible_session_count() >= max
    }
}

impl Room {
    /// Makes a hidden occupant visible, if the room has shrunk or the occupant has
    /// become a moderator.
    ///
    /// The room calls it when the occupant sends presence, or enters with another client.
    pub(super) fn reveal(&mut self, nick: &str, step: &mut Step<'_, Self>) {
        let hidden = self
            .occupants
            .by_nickname(nick)
            .filter(|it| it.is_hidden && !self.occupants.hides(it.role, step));
        let Some(hidden) = hidden else { return };

        let occupant = Occupant {
            is_hidden: false,
            ..hidden.clone()
        };

        // For a nickname that is in the room already, `Entered` updates that occupant.
        self.commit(Change::Entered(occupant.clone()), step);
        self.send_presence(
            &occupant,
            &occupant.shown().presence,
            &Notice::default(),
            Audience::Others,
            step,
        );

        for session in &occupant.sessions {
            self.send_occupant_list(&occupant, &session.jid, step);
        }
    }
}
