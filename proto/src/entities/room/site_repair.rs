//! The part of a room in the repair after a [cut](crate::site). A cut alone removes no occupant.
//!
//! Afterwards the room and the accounts of its occupants [check](crate::site::repair) whether the
//! other side still knows the client as an occupant. Only a side that disagrees answers. The client
//! then leaves with status 333, and can enter again.
//!
//! [Kept sessions](crate::room::kept_sessions) stay in a persistent room through a restart.

use std::collections::BTreeSet;

use jid::{FullJid, Jid};
use serde::{Deserialize, Serialize};

use super::broadcast::deliver;
use super::{Room, room_lost_presence};
use crate::entities::hooks::State;
use crate::entities::machine::{Effect, Step};
use crate::model::accounts::references::is_local;
use crate::model::site::repair::{CHECK_ID, NEW_OCCUPANCY_ID, Repair, RepairStep, check};
use crate::stanza::Stanza;

/// Kept sessions of other sites that the room has restored from the store. Their clients may show
/// occupants who are gone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RestoredSessions(BTreeSet<FullJid>);

impl State for RestoredSessions {
    type Change = (FullJid, bool);
    const NAME: &'static str = "restored-sessions";

    fn apply(&mut self, (jid, is_restored): Self::Change) {
        if is_restored {
            self.0.insert(jid)
        } else {
            self.0.remove(&jid)
        };
    }
}

impl Room {
    /// Does this room's part of one step of the repair after a cut from `site`.
    ///
    /// `Refresh` sends a check to each client of that site. `Forget` removes the clients whose
    /// state is gone. The other steps do not concern rooms.
    pub(super) fn repair(
        &mut self,
        Repair { site, step: phase }: Repair,
        step: &mut Step<'_, Self>,
    ) {
        let accounts = self
            .occupants
            .iter()
            .filter(|occupant| is_local(&occupant.user, step.options));
        let sessions = accounts
            .flat_map(|occupant| &occupant.sessions)
            .map(|session| &session.jid);

        match phase {
            RepairStep::Refresh => {
                // `may_have_been_at`: that site is the account's home, or the
                // account has moved lately.
                let there = sessions.filter(|jid| step.options.may_have_been_at(jid, site));
                let there: Vec<FullJid> = there.cloned().collect();
                // The room has moved here from another site. That site did not store the sessions
                // of its own clients, which are now remote (`lost_sessions.rs`).
                if step.options.sites.homes().has_moved(self.address.as_str()) {
                    self.store_sessions(&there, step);
                }

                deliver(
                    check(self.address.clone(), CHECK_ID),
                    there.into_iter().map(Jid::from).collect(),
                    step,
                );
            }
            RepairStep::Forget(is_gone) => {
                let gone: Vec<_> = sessions
                    .filter(|jid| is_gone(&jid.to_bare()))
                    .cloned()
                    .collect();
                self.remove_sessions(gone, 333, step);
            }
            RepairStep::Doubt(_)
            | RepairStep::Probe
            | RepairStep::LeaveRooms(_)
            | RepairStep::Recovered => {}
        }
    }

    /// Handles the check that an account sends for its client. The room answers with a removal if
    /// the client is no occupant. It also removes a client that it restored from the store, because
    /// that client's list of occupants is from before the restart.
    ///
    /// The check of a sleeping device has another id than `CHECK_ID`. Such a device has no list of
    /// occupants, so it stays.
    pub(super) fn answer_check(
        &mut self,
        from: &FullJid,
        probe: &Stanza,
        step: &mut Step<'_, Self>,
    ) {
        if !self.has_client(from) {
            step.out
                .effects
                .extend(probe.to.clone().map(|occupant| removal(occupant, from)));
        } else if self.is_restored(from) && probe.id.as_deref() == Some(CHECK_ID) {
            self.remove_after_check(from, step);
        }
    }

    /// Removes a session that has lost its state, or stanzas of the room.
    pub(super) fn remove_after_check(&mut self, session: &FullJid, step: &mut Step<'_, Self>) {
        let Some(occupant) = self.occupants.by_session(session) else {
            return;
        };

        step.out
            .effects
            .push(removal(occupant.jid.clone().into(), session));
        self.remove_sessions(vec![session.clone()], 333, step);
    }

    fn is_restored(&self, session: &FullJid) -> bool {
        self.features
            .get::<RestoredSessions>()
            .is_some_and(|restored| restored.0.contains(session))
    }

    /// Records whether a session is in the room without having got its list of occupants.
    pub(super) fn set_restored(
        &mut self,
        session: &FullJid,
        is_restored: bool,
        step: &mut Step<'_, Self>,
    ) {
        if self.is_restored(session) != is_restored {
            self.change_state::<RestoredSessions>(&(session.clone(), is_restored), step);
        }
    }
}

/// Tells an entering client of another site that its earlier stay in the room has ended. Its
/// account drops this presence if there was no such stay.
///
/// A room that has lost its state can get the new join before the check. The check would then find
/// no difference, and the client would keep its outdated list of occupants.
pub(super) fn end_lost_occupancy(occupant: &FullJid, client: &FullJid, step: &mut Step<'_, Room>) {
    if !step.options.is_here(client) && is_local(&client.to_bare(), step.options) {
        step.route(
            room_lost_presence(occupant.clone().into())
                .with_to(client.clone())
                .with_id(NEW_OCCUPANCY_ID),
        );
    }
}

/// Tells a client that it is not in the room. Its account drops the presence if the client
/// knows that already.
fn removal(occupant: Jid, client: &FullJid) -> Effect<Room> {
    Effect::Route(
        room_lost_presence(occupant)
            .with_to(client.clone())
            .with_id(CHECK_ID),
    )
}
