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

use std::collections::BTreeMap;

use jid::{FullJid, Jid};
use serde::{Deserialize, Serialize};

use super::affiliations::Affiliation;
use super::errors::not_inside;
use super::join::nickname;
use super::occupants::{Occupant, OccupantSession};
use super::{Change, Room};
use crate::entities::hooks::{RoomEvent, State};
use crate::entities::machine::{Machine, Step};
use crate::model::accounts::references::is_local;
use crate::model::authorization::Requester;
use crate::ns;
use crate::stanza::{PresenceType, Stanza};
use crate::store::Write;
use crate::store::catalogue::Damaged;

/// The kept sessions, by real address. Each is in the room, so the limit of occupants bounds them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KeptSessions(BTreeMap<FullJid, KeptSession>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KeptSession {
    /// The occupant JID.
    occupant: FullJid,
    /// The presence that features get as the join of the restored session, as XML.
    join: String,
}

impl State for KeptSessions {
    type Change = (FullJid, Option<KeptSession>);
    const NAME: &'static str = "kept-sessions";
    const DAMAGED: Damaged = Damaged::Skip;

    fn apply(&mut self, (jid, session): Self::Change) {
        match session {
            Some(session) => self.0.insert(jid, session),
            None => self.0.remove(&jid),
        };
    }

    fn from_fields(fields: &[(&str, &str)]) -> Option<Self> {
        let read = |(jid, json): &(&str, &str)| {
            Some((jid.parse().ok()?, serde_json::from_str(json).ok()?))
        };
        fields.iter().map(read).collect::<Option<_>>().map(Self)
    }
}

impl Room {
    fn kept_session(&self, jid: &FullJid) -> Option<&KeptSession> {
        self.features.get::<KeptSessions>()?.0.get(jid)
    }

    /// Whether the session stays in the room when its account loses its state.
    pub(super) fn keeps(&self, jid: &FullJid) -> bool {
        self.kept_session(jid).is_some()
    }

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

        self.set_kept_session(&jid, Some(session), step);
        step.route(iq.result(None));
    }

    /// Updates the store after a session has left or changed its nickname.
    pub(super) fn update_kept_session(&mut self, jid: &FullJid, step: &mut Step<'_, Self>) {
        let Some(join) = self.kept_session(jid).map(|session| session.join.clone()) else {
            return;
        };

        let occupant = self
            .occupants
            .by_session(jid)
            .map(|occupant| occupant.jid.clone());
        self.set_kept_session(
            jid,
            occupant.map(|occupant| KeptSession { occupant, join }),
            step,
        );
    }

    fn set_kept_session(
        &mut self,
        jid: &FullJid,
        session: Option<KeptSession>,
        step: &mut Step<'_, Self>,
    ) {
        if self.kept_session(jid) != session.as_ref() {
            let json = session
                .as_ref()
                .and_then(|session| serde_json::to_string(session).ok());
            self.persist_field::<KeptSessions>(&(jid.clone(), session), jid.as_str(), json, step);
        }
    }

    /// The writes of all kept sessions, for a room that becomes persistent.
    pub(super) fn kept_session_writes(&self) -> impl Iterator<Item = Write> {
        self.features
            .get::<KeptSessions>()
            .into_iter()
            .flat_map(|kept| &kept.0)
            .map(|(jid, session)| {
                self.feature_write(
                    &format!("{}\n{jid}", KeptSessions::NAME),
                    serde_json::to_string(session).ok(),
                )
            })
    }

    /// Puts the kept sessions back into a room that was just loaded. Each gets the default role
    /// of its affiliation.
    ///
    /// `handle_stanza` calls it before each stanza, so it does nothing if the room has occupants.
    pub(super) fn restore_kept_sessions(&mut self, step: &mut Step<'_, Self>) {
        if !self.occupants.is_empty() {
            return;
        }
        let Some(KeptSessions(all)) = self.features.get().cloned() else {
            return;
        };

        let least = if self.config.members_only {
            Affiliation::Member
        } else {
            Affiliation::None
        };

        for (jid, KeptSession { occupant, join }) in all {
            let user = Requester::of(&jid);
            let affiliation = self.affiliation(&user, step);
            // The room may have ended between the write of a ban and the write of the departure.
            let may_enter = affiliation >= least
                && !self.excludes(&user, step)
                && occupant.to_bare() == self.address
                && nickname(&occupant)
                    .and_then(|nick| self.nick_is_free(&nick, &user))
                    .is_ok();
            let (Ok(join), true) = (Stanza::parse(join.as_bytes()), may_enter) else {
                self.set_kept_session(&jid, None, step);
                continue;
            };

            self.notify_features(&RoomEvent::Joining(&user, &join), step);
            // A client at another site has not noticed the restart, so its occupant list can be
            // outdated. The mark lets the next check between the sites remove it
            // (`site_repair.rs`).
            self.set_restored(&jid, !step.options.is_here(&jid), step);

            let role = affiliation.default_role(&self.config);
            let other_device = self.occupants.by_nickname(occupant.resource().as_str());
            // In a very large room a new occupant is hidden: it exchanges no
            // presence (`hidden.rs`).
            let is_hidden = other_device.map_or(self.hides(role, step), |it| it.is_hidden);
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
