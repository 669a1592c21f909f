//! Decides who can read the content of a room: subject, archive, occupants and lists (XEP-0045 §14,
//! "Information Leaks").
//!
//! A `Requester` is an account together with the credential of its session. Only some
//! credentials carry the administrative roles of the account, so two sessions of one user can
//! have different rights.
//!
//! `own_affiliation` comes from the room's lists and shared groups. `affiliation` is the same,
//! except that administrators of the service and the server itself count as owners. A *host
//! address* is a served domain or service without a local part, so its sender is the server.

use super::affiliations::Affiliation;
use super::occupants::Occupant;
use super::{Room, Stage};
use crate::entities::machine::Env;
use crate::model::authorization::Requester;
use crate::ns;
use crate::stanza::{Condition, Facts, Stanza, StanzaError};

impl Room {
    /// The occupants of a user, except those that have entered with a stronger credential.
    fn occupants_of(&self, user: &Requester, env: &Env<'_>) -> impl Iterator<Item = &Occupant> {
        let own = self.affiliation(user, env);
        self.occupants
            .of_user(user)
            .filter(move |occupant| occupant.affiliation <= own)
    }

    fn is_inside(&self, user: &Requester, env: &Env<'_>) -> bool {
        self.occupants_of(user, env).next().is_some()
    }

    /// The affiliation that decides on content. An administrative role counts only with
    /// the scope `content`.
    pub(super) fn reader_affiliation(&self, user: &Requester, env: &Env<'_>) -> Affiliation {
        let reads_all = env
            .options
            .reads_content(user, self.address.domain().as_str())
            || env.options.is_host_address(user);
        if reads_all {
            Affiliation::Owner
        } else {
            self.own_affiliation(user)
        }
    }

    /// Like `shows_content`, for a user with this affiliation. The operator's delivery rules can
    /// also exclude a user who is outside the room (`decide_admission`).
    pub(super) fn admits(&self, affiliation: Affiliation, user: &Requester, env: &Env<'_>) -> bool {
        // A subscriber has given the password.
        (affiliation >= self.config.reader_affiliation_min() || self.subscription(user).is_some())
            && !self.excludes(user, env)
            && !self.decide_admission(user, env).stops()
            || self.is_inside(user, env)
    }

    /// Whether a user is in the room, is subscribed to it, administers it, or could enter it
    /// without a password.
    pub fn shows_content(&self, user: &Requester, env: &Env<'_>) -> bool {
        self.admits(self.reader_affiliation(user, env), user, env)
    }

    /// Writes an audit record if an administrator of the service joins or queries a room that the
    /// administrator's own affiliation would not allow reading.
    pub fn audit_role(&self, stanza: &Stanza, env: &Env<'_>) {
        // A request to the room itself, or a stanza with the `<x/>` of a join (`Facts::MUC`).
        let is_request = stanza.is_request() && stanza.to.as_ref().is_some_and(|to| to.is_bare());
        let from = stanza
            .from
            .as_ref()
            .filter(|_| is_request || stanza.facts.contains(Facts::MUC));

        if let Some(user) = from.map(Requester::of)
            && self.own_affiliation(&user) < self.config.reader_affiliation_min()
            && env
                .options
                .administers(&user, self.address.domain().as_str())
        {
            env.options.audit_access(
                &user,
                &self.address,
                stanza.payload.as_ref().map_or("join", |it| &it.ns),
            );
        }
    }

    /// Whether a user can read the name, the description and the picture. A room shows them to
    /// everybody who finds it in the list.
    pub fn shows_description(&self, user: &Requester, env: &Env<'_>) -> bool {
        self.is_findable_by(user, env)
            || self.affiliation(user, env) >= Affiliation::Member && !self.excludes(user, env)
            || self.shows_content(user, env)
    }

    /// Whether a user sees the real addresses of occupants: now, or after entering if
    /// the user is absent.
    pub fn shows_addresses(&self, user: &Requester, env: &Env<'_>) -> bool {
        if self.is_inside(user, env) {
            self.occupants_of(user, env)
                .any(|occupant| self.config.sees_jids(occupant.role))
        } else {
            self.config
                .sees_jids(self.affiliation(user, env).default_role(&self.config))
        }
    }

    /// The occupants whose presence shows a user in the room their real addresses.
    pub fn identified_occupants(
        &self,
        user: &Requester,
        env: &Env<'_>,
    ) -> impl Iterator<Item = &Occupant> {
        // In a very large room, later occupants are hidden: they exchange no presence with others.
        // The configuration can also exclude whole roles from broadcasts.
        let is_shown = self.occupants_of(user, env).any(|own| !own.is_hidden)
            && self.shows_addresses(user, env);
        self.occupants
            .visible()
            .filter(move |occupant| is_shown && self.config.broadcasts(occupant.role))
    }

    /// Whether the room is listed, and every user who finds it and is not banned can enter it.
    ///
    /// A new room is still locked (§10.1).
    pub fn is_open_to_all(&self) -> bool {
        self.stage() != Stage::Locked
            && self.is_findable()
            && !self.config.members_only
            && self.config.password.is_none()
    }

    /// Checks that the sender can read the archive (XEP-0313 §6.1.2).
    ///
    /// # Errors
    /// `forbidden`, with a text for the user.
    pub fn may_read(&self, iq: &Stanza, env: &Env<'_>) -> Result<(), StanzaError> {
        // A filter that guards the room decides on a query of XEP-0313, and on no other way to read.
        let is_asked = iq.payload.as_ref().is_some_and(|it| *it.ns == *ns::MAM);
        let may_read = |user: Requester| {
            self.shows_content(&user, env) && (is_asked || !self.is_guarded_from(&user, env))
        };

        if iq.from.as_ref().map(Requester::of).is_some_and(may_read) {
            Ok(())
        } else {
            Err(Condition::Forbidden.text("You may not read the history of this room."))
        }
    }
}
