//! Occupants who leave or whose client is gone (XEP-0045 §7.14, §11.1, §18.1.2).
//!
//! The status code 332 tells clients that the service removes them, and 333 that an error does.
//! `announce` tells the remaining occupants, and spreads many changes over several steps.

use jid::{FullJid, Jid};

use super::affiliations::Role;
use super::broadcast::{Audience, Notice, status, unavailable};
use super::join::reflected;
use super::kept_sessions::KeptSessions;
use super::occupants::Occupant;
use super::pending_broadcasts::OccupantUpdate;
use super::{Change, Room, Stage};
use crate::entities::hooks::RoomEvent;
use crate::entities::machine::{LostAddresses, Machine, Step};
use crate::ns;
use crate::stanza::Stanza;
use crate::xml::{Build, el};

/// The presence for an occupant whose room ended with its node (XEP-0045 §11.1).
pub(crate) fn room_lost_presence(session: Jid) -> Stanza {
    let item = el("item", ns::MUC_USER)
        .with("affiliation", "none")
        .with("role", "none");
    let x = el("x", ns::MUC_USER)
        .child(item)
        .children_of([110, 333].map(status));

    unavailable().with_from(session).with(&x)
}

impl Room {
    /// A connection leaves. Presence from a sender that is not an occupant is ignored (§17.3).
    pub(super) fn leave(&mut self, from: &FullJid, stanza: &Stanza, step: &mut Step<'_, Self>) {
        // A creator who leaves before submitting the requested form is told that the room is
        // destroyed (§10.1.3). A client that did not request the form wanted an instant room, which
        // ends like any other temporary room.
        let destroy = self
            .is_being_configured()
            .then(|| el("destroy", ns::MUC_USER));
        let notice = Notice {
            id: stanza.id.clone(),
            destroy,
            ..Notice::default()
        };

        // `reflected` keeps the client's status text, and removes what only the room may add.
        self.depart(from, &reflected(stanza, step), &notice, step);
    }

    /// Handles an error from a connection. If the error says that the client is gone, the
    /// connection leaves the room (§18.1.2).
    pub(super) fn bounced(&mut self, from: &FullJid, stanza: &Stanza, step: &mut Step<'_, Self>) {
        if self.occupants.by_session(from).is_some() && self.indicates_gone(from, stanza, step) {
            self.depart(from, &unavailable(), &Notice::codes(&[333]), step);
        }
    }

    /// Removes the sessions of accounts whose state was lost with their node. Sessions that the
    /// store keeps through a restart stay (`kept_sessions.rs`).
    pub(super) fn remove_lost_users(&mut self, lost: &LostAddresses, step: &mut Step<'_, Self>) {
        let sessions = self
            .occupants
            .iter()
            .filter(|it| lost(&it.user))
            .flat_map(|it| &it.sessions);
        let gone = sessions
            .filter(|session| KeptSessions::get(&self.features, &session.jid).is_none())
            .map(|session| session.jid.clone());

        self.remove_sessions(gone.collect(), 333, step);
    }

    /// Removes all occupants, for a reload or because the domain is inactive (§11.2). A domain is
    /// inactive while it is suspended or being removed. If it is active and this is no reload,
    /// the occupants stay.
    pub(super) fn shut_down(&mut self, is_reload: bool, step: &mut Step<'_, Self>) {
        let mut gone = vec![];
        let is_inactive = step
            .options
            .unavailability(self.address.domain().as_str())
            .is_some();

        for occupant in self.occupants.iter().filter(|_| is_reload || is_inactive) {
            self.send_presence(
                occupant,
                &unavailable(),
                &Notice::codes(&[332]),
                Audience::Own,
                step,
            );
            gone.extend(occupant.sessions.iter().map(|session| session.jid.clone()));
        }

        // Messages of clients at other sites can still be on their way. The room remembers these
        // clients, so that it accepts those messages after the reload (`lost_sessions.rs`).
        for session in gone.iter().filter(|_| !is_inactive) {
            self.mark_lost(session, step);
        }

        self.remove_sessions(gone, 332, step);
    }

    /// Removes sessions without telling them. The others get this status code for each occupant
    /// that has no session left.
    pub(super) fn remove_sessions(
        &mut self,
        sessions: Vec<FullJid>,
        code: u16,
        step: &mut Step<'_, Self>,
    ) {
        // All of them are removed first, so that the room sends no presence to
        // connections that are gone.
        let mut gone = vec![];
        for session in sessions {
            let Some(occupant) = self.occupants.by_session(&session).cloned() else {
                continue;
            };

            self.remove_session(&occupant, &session, step);
            gone.extend((occupant.sessions.len() == 1).then_some(occupant));
        }

        let updates = gone.into_iter().map(|who| {
            // `was_shown`: the others got the presence of this role, so they must
            // see the departure.
            let was_shown = self.config.broadcasts(who.role);
            OccupantUpdate {
                notice: Notice::codes(&[code]),
                ..OccupantUpdate::of(
                    Occupant {
                        role: Role::None,
                        ..who
                    },
                    was_shown,
                )
            }
        });

        self.announce(updates.collect(), step);
        self.destroy_if_empty(step);
    }

    /// Removes one connection. The occupant leaves with its last connection.
    fn depart(
        &mut self,
        session: &FullJid,
        presence: &Stanza,
        notice: &Notice,
        step: &mut Step<'_, Self>,
    ) {
        let Some(occupant) = self.occupants.by_session(session).cloned() else {
            return;
        };

        self.send_presence(
            &occupant,
            presence,
            notice,
            Audience::Session(session),
            step,
        );

        if occupant.sessions.len() == 1 {
            self.send_presence(&occupant, presence, notice, Audience::Others, step);
            self.remove_session(&occupant, session, step);
            return self.destroy_if_empty(step);
        }

        self.remove_session(&occupant, session, step);
        let Some(rest) = self.occupants.by_nickname(occupant.nick()).cloned() else {
            return;
        };

        // The others saw the presence of the connection that has left. They now get that
        // of a remaining one.
        if occupant.shown().jid == *session {
            self.send_presence_to_all(&rest, &rest.shown().presence, &Notice::default(), step);
        }
    }

    /// Removes a connection from the state of the room, and informs the features. It
    /// sends no presence.
    fn remove_session(
        &mut self,
        occupant: &Occupant,
        session: &FullJid,
        step: &mut Step<'_, Self>,
    ) {
        self.commit(Change::Left(session.clone()), step);
        // The delivery rules need not compare new occupants with this user any more.
        if !step.options.rules.is_empty() && !self.has_user(&occupant.user) {
            self.classes.remove(&occupant.user);
        }

        // Forgets that the session stays through a restart, or was restored after one.
        self.update_kept_session(session, step);
        self.set_restored(session, false, step);
        self.notify_features(&RoomEvent::Left(&occupant.user), step);
    }

    /// Removes an occupant with all its connections, and tells only that occupant.
    ///
    /// `set_role` calls this when an occupant loses its role, for example by a kick, a ban or the
    /// loss of a required membership. The other occupants are told later, by `announce`. The
    /// presence goes to the connections in `occupant`, which is a copy, so the removal does not
    /// change its receivers.
    pub(super) fn remove(
        &mut self,
        occupant: &Occupant,
        notice: &Notice,
        step: &mut Step<'_, Self>,
    ) {
        self.send_presence(occupant, &unavailable(), notice, Audience::Own, step);
        for session in &occupant.sessions {
            self.remove_session(occupant, &session.jid, step);
        }
    }

    /// Ends the room. The data of a persistent room was removed from the store before.
    pub(super) fn destroyed(&mut self, step: &mut Step<'_, Self>) {
        let was_listed = self.is_listed();
        self.notify_features(&RoomEvent::Destroying, step);
        self.forget_subscribers(step);
        self.commit(Change::Destroyed, step);
        // Removes a public temporary room from the domain's list of rooms.
        self.relist(was_listed, step);
    }

    /// A temporary room ends with its last occupant or subscriber (§7.14). So does a new room that is still
    /// locked, because it is not stored yet.
    pub(super) fn destroy_if_empty(&mut self, step: &mut Step<'_, Self>) {
        let is_temporary = match self.stage() {
            Stage::Absent => return,
            Stage::Locked => true,
            Stage::Open => !self.is_lasting() && !self.is_needed_by_subscribers(),
        };
        // The room may become persistent by the change that is being written. `store_then` calls
        // this function again after the write.
        if !is_temporary || !self.occupants.is_empty() || self.writing.is_busy() {
            return;
        }

        // The room was stored for its subscribers.
        if self.config.persistent {
            if step.options.is_held(&self.address) {
                return;
            }
            let mut writes = self.remove_all_writes(step);
            writes.push(self.identity(step).clear());
            step.persist(writes);
        }
        self.destroyed(step);
    }
}
