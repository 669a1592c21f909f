//! Sessions of local users that stay in a persistent room through a restart of all nodes.
//!
//! The account of such a session stores its side too, and takes the stanzas of the room when the
//! client is gone. The room restores the sessions when it is loaded, so a restart causes no
//! joins and no presence.
//!
//! Such a session is *kept*. Its account asks for that with a `<keep/>` request, and the room
//! stores one field for each session.
//!
//! With several sites, the account of a local user can run at another site (`is_here` is then
//! false).

use jid::{FullJid, Jid};
use serde::{Deserialize, Serialize};

use super::errors::not_inside;
use super::occupants::{Occupant, OccupantSession};
use super::session_records::{Record, SessionRecords};
use super::{Change, Room};
use crate::entities::hooks::RoomEvent;
use crate::entities::machine::{Machine, Step};
use crate::model::accounts::references::is_local;
use crate::model::authorization::Requester;
use crate::ns;
use crate::stanza::{PresenceType, Stanza};

/// The kept sessions, by real address. Each is in the room, so the limit of occupants bounds them.
pub(super) type KeptSessions = SessionRecords<KeptSession>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KeptSession {
    /// The occupant JID.
    occupant: FullJid,
    /// The presence that features get as the join of the restored session, as XML.
    join: String,
}

impl Record for KeptSession {
    const STATE: &'static str = "kept-sessions";
}

impl Room {
    /// Answers the request of a local account to keep one of its sessions. No client can send
    /// from a bare address.
    ///
    /// The children of `<keep/>` are saved as the content of the session's join. The result does
    /// not wait for the store, and a temporary room keeps the record only in memory.
    pub(super) fn keep_session(&mut self, iq: &Stanza, step: &mut Step<'_, Self>) {
        let account = iq
            .from
            .as_ref()
            .filter(|from| from.is_bare())
            .map(Jid::to_bare);

        let request = || {
            let keep = iq.child("keep", ns::OCCUPANTS)?;
            let account = account.filter(|account| is_local(account, step.options))?;
            let jid = account.with_resource_str(keep.attr("resource")?).ok()?;
            let mut join = Stanza::presence(PresenceType::Available);
            join.set_children(keep.children());
            let occupant = self.occupants.by_session(&jid)?.jid.clone();

            Some((
                jid,
                KeptSession {
                    occupant,
                    join: String::from_utf8(join.to_xml()).ok()?,
                },
            ))
        };

        let Some((jid, session)) = request() else {
            return step.refuse(iq, not_inside());
        };

        self.set_record(&jid, Some(session), step);
        step.route(iq.result(None));
    }

    /// Updates the store after a session has left or changed its nickname.
    pub(super) fn update_kept_session(&mut self, jid: &FullJid, step: &mut Step<'_, Self>) {
        let Some(join) = KeptSessions::get(&self.features, jid).map(|it| it.join.clone()) else {
            return;
        };

        let occupant = self
            .occupants
            .by_session(jid)
            .map(|occupant| occupant.jid.clone());
        self.set_record(
            jid,
            occupant.map(|occupant| KeptSession { occupant, join }),
            step,
        );
    }

    /// Puts the kept sessions back into a room that was just loaded. Each gets the default role
    /// of its affiliation.
    ///
    /// `handle_stanza` calls it before each stanza, so it does nothing if the room has occupants.
    pub(super) fn restore_kept_sessions(&mut self, step: &mut Step<'_, Self>) {
        if !self.occupants.is_empty() {
            return;
        }
        let all: Vec<_> = KeptSessions::all(&self.features)
            .map(|(jid, session)| (jid.clone(), session.clone()))
            .collect();

        for (jid, KeptSession { occupant, join }) in all {
            let user = Requester::of(&jid);
            let affiliation = self.affiliation(&user, step);
            // The room may have ended between the write of a ban and the write of the departure.
            let may_enter = self.may_return(&occupant, &user, affiliation, step);
            let (Ok(join), true) = (Stanza::parse(join.as_bytes()), may_enter) else {
                self.set_record::<KeptSession>(&jid, None, step);
                continue;
            };

            self.notify_features(&RoomEvent::Joining(&user, &join), step);
            // A client at another site has not noticed the restart, so its occupant list can be
            // outdated. The mark lets the next check between the sites remove it
            // (`site_repair.rs`).
            self.set_restored(&jid, !step.options.is_here(&jid), step);

            let role = affiliation.default_role(&self.config);
            let is_hidden = self
                .occupants
                .hides_client(occupant.resource().as_str(), role, step);
            let sessions = vec![OccupantSession {
                jid,
                presence: Stanza::presence(PresenceType::Available),
            }];

            self.commit(
                Change::Entered(Occupant {
                    jid: occupant,
                    user: user.account,
                    affiliation,
                    role,
                    sessions,
                    is_hidden,
                }),
                step,
            );
        }
    }
}
