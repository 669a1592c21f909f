//! Removed accounts. A later account with the same address inherits no right in the room,
//! but a ban remains.
//!
//! The store has an index of *references*: the rooms in which an account has a right. The removal
//! of the account sends each of these rooms a notice, and the room confirms it in that index.
//! Affiliations with a persistent room are found through `MEMBERSHIPS` instead.

use jid::BareJid;

use super::affiliations::Affiliation;
use super::{Change, Room};
use crate::entities::hooks::RoomEvent;
use crate::entities::machine::{Effect, Env, Step};
use crate::model::accounts::{Operation, references};
use crate::model::rule_evaluation::owners_exempting;
use crate::stanza::Stanza;
use crate::store::Write;

impl Room {
    /// Removes everything that the room has about a removed account, except a ban. `notice` is the
    /// `unsubscribed` presence that the removal sends from the account's bare JID.
    pub(super) fn forget_account(&mut self, notice: &Stanza, step: &mut Step<'_, Self>) {
        let Some(user) = notice.from.as_ref().map(jid::Jid::to_bare) else {
            return;
        };

        // The change that is being written can contain the account.
        if self.writing.is_busy() {
            return self.defer_request(notice.clone(), step);
        }

        if self.has_user(&user) {
            let sessions = self
                .occupants
                .of_user(&user)
                .flat_map(|occupant| &occupant.sessions);
            self.remove_sessions(
                sessions.map(|session| session.jid.clone()).collect(),
                333,
                step,
            );
        }

        if self
            .affiliations
            .get(&user)
            .is_some_and(|entry| entry.affiliation != Affiliation::Outcast)
        {
            if self.config.persistent {
                step.persist(self.entry_writes(&user, None).to_vec());
            }
            self.set_affiliation(&user, None, None, step);
        }

        // The rest: the state of features, the nicknames that the room keeps for API members, the
        // records of sessions at other sites, and open invitations.
        self.notify_features(&RoomEvent::AccountRemoved(&user), step);
        self.release_nicks(&user, step);
        self.forget_subscriber(&user, step);
        self.remove_recipient(&user, step);
        self.forget_lost(&user, step);
        self.close_invitations_of(&user, step);

        if references::is_local(&user, step.options) {
            // The room no longer counts against the account's limit of persistent rooms.
            self.stop_counting_for(&user, step);
            step.persist(vec![references::confirmation(&user, &self.address)]);
        }
        self.destroy_if_empty(step);
    }

    /// Whether a group grants this persistent room, a rule exempts it, or a domain lists it as a
    /// contact.
    pub(super) fn has_rights(&self, env: &Env<'_>) -> bool {
        let name = crate::model::names::Name::from(&self.address);
        self.config.persistent
            && (!self.granted.is_empty()
                || !owners_exempting(&name, &env.options.rules).is_empty()
                || name.is_contact(env.options))
    }

    /// Revokes those rights after the destruction, so that a later room with this address lacks
    /// them. Then it answers the request.
    pub(super) fn revoke_rights(&self, iq: Stanza, step: &mut Step<'_, Self>) {
        let room = self.address.clone();
        step.operate(room, Operation::RevokeRights, move |_, outcome, step| {
            if let Err(error) = outcome {
                tracing::warn!(%error, "groups or rules still name a destroyed room");
            }
            step.route(iq.result(None));
        });
    }

    /// The references to this room, each with its reason: those of features, and the affiliations
    /// if the room is temporary.
    pub(crate) fn references(&self) -> impl Iterator<Item = (BareJid, String)> {
        let users = self
            .affiliations
            .users()
            .filter(|_| !self.config.persistent);
        users
            .map(|user| (user.clone(), references::AFFILIATION.to_owned()))
            .chain(self.features.references())
    }

    /// Updates the index by which a removal finds this room, before a change is applied.
    ///
    /// Only a temporary room has references for its affiliations. So it removes them when it
    /// becomes persistent, and adds them when it becomes temporary.
    pub(super) fn index_references(&self, change: &Change, step: &mut Step<'_, Self>) {
        let write = |user: &BareJid, exists| {
            references::write(user, &self.address, references::AFFILIATION, exists)
        };
        let all = |exists| {
            self.affiliations
                .users()
                .map(move |user| write(user, exists))
        };

        let writes: Vec<Write> = match change {
            Change::Affiliation(user, entry) if !self.config.persistent => {
                vec![write(user, entry.is_some())]
            }
            Change::Configured(new) if new.persistent != self.config.persistent => {
                all(!new.persistent).collect()
            }
            Change::Destroyed if !self.config.persistent => all(false).collect(),
            _ => return,
        };

        let is_reference = |write: &Write| write.key().collection == references::REFERENCES.name;
        match step.out.effects.last_mut() {
            _ if writes.is_empty() => {}
            // A request with many affiliations causes one batch.
            Some(Effect::Persist(batch, _)) if batch.first().is_some_and(is_reference) => {
                batch.extend(writes)
            }
            _ => step.persist(writes),
        }
    }
}
