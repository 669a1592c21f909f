//! Presence that the room sends to its occupants, with affiliation, role and status codes
//! (XEP-0045 §7.2.2).
//!
//! In a very large room, later occupants are [hidden](crate::room::hidden). All others are
//! *visible*. Independently, the configuration can exclude whole roles from broadcasts
//! (`Config::broadcasts`).
//!
//! An occupant can have several connections (`sessions`). `Occupant::shown` is the one whose
//! presence and real JID the others see.

use jid::{BareJid, FullJid, Jid};
use minidom::Element;

use super::Room;
use super::affiliations::Role;
use super::occupants::Occupant;
use super::pending_broadcasts::OccupantUpdate;
use super::versions::Versions;
use crate::entities::machine::{Effect, Env, Step};
use crate::ns;
use crate::stanza::{Facts, Kind, MessageType, PresenceType, Stanza, Trace};
use crate::xml::{Build, el, writer};

/// Additional information in a presence.
#[derive(Clone, Debug, Default)]
pub(super) struct Notice {
    /// Status codes for all receivers.
    pub codes: Vec<u16>,
    /// Additional status codes for the occupant itself, which always gets 110.
    pub own_codes: Vec<u16>,
    /// The reason for the change.
    pub reason: Option<String>,
    /// The nickname of the occupant who made the change.
    pub actor: Option<String>,
    /// The new nickname.
    pub nick: Option<String>,
    /// The destruction of the room (XEP-0045 §10.9).
    pub destroy: Option<Element>,
    /// The versions of the affiliations before and after (XEP-0463).
    pub versions: Option<Versions>,
    /// The `id` of the stanza that this presence answers; only for the occupant itself.
    pub id: Option<Box<str>>,
    /// It decides which subscribers get the presence.
    pub cause: Cause,
}

/// Why the room sends a presence.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Cause {
    /// The occupant has changed its presence, or has left.
    #[default]
    Update,
    Join,
    /// The role or the affiliation has changed.
    Rank,
}

/// The receivers of a presence.
#[derive(Clone, Copy)]
pub(super) enum Audience<'a> {
    /// All visible occupants except the one that the presence is about.
    Others,
    /// All connections of the occupant.
    Own,
    /// A connection of the occupant.
    Session(&'a FullJid),
    /// All connections of the occupant except one.
    OwnExcept(&'a FullJid),
}

impl Notice {
    pub(super) fn codes(codes: &[u16]) -> Self {
        Self {
            codes: codes.to_vec(),
            ..Self::default()
        }
    }
}

/// An unavailable presence without further information.
pub(super) fn unavailable() -> Stanza {
    Stanza::presence(PresenceType::Unavailable)
}

/// `<status code=…/>`.
pub(super) fn status(code: u16) -> Element {
    el("status", ns::MUC_USER).with("code", code.to_string())
}

impl Room {
    /// Sends the presence of an occupant to an audience. Only receivers who may see it get the real
    /// JID; only the occupant itself gets status 110.
    pub(super) fn send_presence(
        &self,
        who: &Occupant,
        presence: &Stanza,
        notice: &Notice,
        audience: Audience<'_>,
        step: &mut Step<'_, Self>,
    ) {
        if matches!(audience, Audience::Others)
            && (who.is_hidden || !self.config.broadcasts(who.role))
        {
            return;
        }

        let mut with_real_jid = Vec::new();
        let mut without_real_jid = Vec::new();
        let mut add = |occupant: &Occupant| {
            let list = if self.config.sees_jids(occupant.role) {
                &mut with_real_jid
            } else {
                &mut without_real_jid
            };
            let wanted = |jid: &FullJid| match audience {
                Audience::Others | Audience::Own => true,
                Audience::Session(session) => jid == session,
                Audience::OwnExcept(session) => jid != session,
            };
            list.extend(
                occupant
                    .sessions
                    .iter()
                    .filter(|session| wanted(&session.jid))
                    .map(|session| Jid::from(session.jid.clone())),
            );
        };

        let own = !matches!(audience, Audience::Others);
        if own {
            add(who);
        } else {
            self.occupants
                .visible()
                .filter(|occupant| occupant.jid != who.jid)
                .for_each(add);
        }

        for (to, with_jid) in [(with_real_jid, true), (without_real_jid, false)] {
            if !to.is_empty() {
                let stanza = self.presence_of(who, presence, notice, with_jid, own, step);
                deliver(stanza, to, step);
            }
        }
        if !own {
            self.publish_presence(who, presence, notice, step);
        }
    }

    /// Sends the presence of an occupant to the others, and then to its own connections.
    pub(super) fn send_presence_to_all(
        &self,
        who: &Occupant,
        presence: &Stanza,
        notice: &Notice,
        step: &mut Step<'_, Self>,
    ) {
        self.send_presence(who, presence, notice, Audience::Others, step);
        self.send_presence(who, presence, notice, Audience::Own, step);
    }

    /// Sends the presence of the entering connection `from` to everybody else. That connection gets
    /// its own presence later, after the list of occupants.
    pub(super) fn send_join_presence(
        &self,
        who: &Occupant,
        presence: &Stanza,
        from: &FullJid,
        step: &mut Step<'_, Self>,
    ) {
        let notice = Notice {
            cause: Cause::Join,
            ..Notice::default()
        };
        self.send_presence(who, presence, &notice, Audience::Others, step);
        self.send_presence(who, presence, &notice, Audience::OwnExcept(from), step);
    }

    /// Tells the others that an occupant is gone. The occupant is still in the room, but its new
    /// role hides its presence.
    pub(super) fn hide(&self, occupant: &Occupant, step: &mut Step<'_, Self>) {
        // `broadcasts` is always true for `Role::None`, so `send_presence` does not
        // drop this presence.
        let hidden = Occupant {
            role: Role::None,
            ..occupant.clone()
        };

        self.send_presence(
            &hidden,
            &unavailable(),
            &Notice::default(),
            Audience::Others,
            step,
        );
    }

    /// Sends the presence of some users again, after a feature has changed what it adds.
    pub fn rebroadcast_presence(&mut self, users: &[BareJid], step: &mut Step<'_, Self>) {
        let mut updates = Vec::new();
        for occupant in users.iter().flat_map(|user| self.occupants.of_user(user)) {
            self.send_presence(
                occupant,
                &occupant.shown().presence,
                &Notice::default(),
                Audience::Own,
                step,
            );
            updates.push(OccupantUpdate::of(
                occupant.clone(),
                self.config.broadcasts(occupant.role),
            ));
        }

        // The occupants themselves were told above. `announce` tells the others, over several steps
        // if there are many changes. The caller applies the rate limit (`charge_rebroadcast`).
        self.announce(updates, step);
    }

    /// Sends a new occupant the presence of all others.
    pub(super) fn send_occupant_list(
        &self,
        occupant: &Occupant,
        session: &FullJid,
        step: &mut Step<'_, Self>,
    ) {
        if occupant.is_hidden {
            return;
        }

        let with_jid = self.config.sees_jids(occupant.role);
        let is_shown =
            |other: &&Occupant| other.jid != occupant.jid && self.config.broadcasts(other.role);

        for other in self.occupants.visible().filter(is_shown) {
            let notice = Notice::default();
            let stanza = self.presence_of(
                other,
                &other.shown().presence,
                &notice,
                with_jid,
                false,
                step,
            );
            step.route(stanza.with_to(session.clone()));
        }
    }

    /// Sends all occupants a message that contains only status codes (XEP-0045 §10.2.1).
    pub fn broadcast_status(&self, codes: &[u16], step: &mut Step<'_, Self>) {
        if codes.is_empty() {
            return;
        }

        let x = el("x", ns::MUC_USER).children_of(codes.iter().map(|code| status(*code)));
        let message = Stanza::message(MessageType::Groupchat)
            .with_from(self.address.clone())
            .with(&x);

        self.publish_status(&message, step);
        deliver(message, self.occupants.receivers(), step);
    }

    /// Builds the presence of an occupant as the room sends it, with the `<x/>` that has
    /// affiliation, role and status codes.
    ///
    /// `with_jid` adds the real JID. `own` means that the receiver is the occupant itself.
    pub(super) fn presence_of(
        &self,
        occupant: &Occupant,
        presence: &Stanza,
        notice: &Notice,
        with_jid: bool,
        own: bool,
        env: &Env<'_>,
    ) -> Stanza {
        let gone = presence.kind == Kind::Presence(PresenceType::Unavailable);
        // An occupant who changes its nickname keeps its role (§7.6).
        let role = if gone && notice.nick.is_none() {
            Role::None
        } else {
            occupant.role
        };

        let mut stanza = presence.clone();
        stanza.id = if own { notice.id.clone() } else { None };
        stanza.from = Some(occupant.jid.clone().into());
        // Adds the occupant id (XEP-0421). Features then add their own elements.
        self.add_author(&occupant.user, &mut stanza, env);
        for build in env.features.room().presence.iter() {
            build(self, occupant, &mut stanza);
        }

        // The element is written as text because a new occupant gets one for each other occupant.
        let mut x = Vec::with_capacity(256);
        x.extend_from_slice(b"<x xmlns='http://jabber.org/protocol/muc#user'><item");
        writer::attribute("affiliation", occupant.affiliation.name(), &mut x);
        writer::attribute("role", role.name(), &mut x);
        if with_jid {
            writer::attribute("jid", occupant.shown().jid.as_str(), &mut x);
        }
        if let Some(nick) = &notice.nick {
            writer::attribute("nick", nick, &mut x);
        }

        let actor = notice
            .actor
            .as_ref()
            .map(|nick| el("actor", ns::MUC_USER).with("nick", nick));
        let reason = notice
            .reason
            .as_ref()
            .map(|reason| el("reason", ns::MUC_USER).text_of(reason));
        if actor.is_none() && reason.is_none() {
            x.extend_from_slice(b"/>");
        } else {
            x.push(b'>');
            for child in actor.iter().chain(&reason) {
                writer::element(child, ns::MUC_USER, &mut x);
            }
            x.extend_from_slice(b"</item>");
        }

        if let Some(versions) = &notice.versions {
            writer::element(&versions.to_element(), ns::MUC_USER, &mut x);
        }
        if let Some(destroy) = &notice.destroy {
            writer::element(destroy, ns::MUC_USER, &mut x);
        }

        let own_codes = own.then(|| [110].into_iter().chain(notice.own_codes.iter().copied()));
        let mut codes: Vec<u16> = notice
            .codes
            .iter()
            .copied()
            .chain(own_codes.into_iter().flatten())
            .collect();
        codes.sort_unstable();
        for code in codes.iter() {
            x.extend_from_slice(format!("<status code='{code}'/>").as_bytes());
        }

        x.extend_from_slice(b"</x>");
        stanza.splice(&x, Facts::MUC_USER);
        stanza
    }
}

/// Sends one stanza to one or more receivers.
pub fn deliver(stanza: Stanza, mut to: Vec<Jid>, step: &mut Step<'_, Room>) {
    match to.len() {
        0 => {}
        1 => step.route(stanza.with_to(to.remove(0))),
        _ => step.out.effects.push(Effect::Fanout { stanza, to }),
    }
}

/// Marks the stanzas in `effects` with the trace of the stanza that caused them, so that message
/// tracing can follow it through the room.
pub(super) fn traced(trace: Trace, effects: &mut [Effect<Room>]) {
    for effect in effects {
        match effect {
            Effect::Route(stanza) | Effect::Fanout { stanza, .. } => stanza.trace = trace,
            Effect::Socket(..)
            | Effect::Query(..)
            | Effect::Store(..)
            | Effect::Persist(..)
            | Effect::Ask(..)
            | Effect::Order(..)
            | Effect::Connect(_) => {}
        }
    }
}
