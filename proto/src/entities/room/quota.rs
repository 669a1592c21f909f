//! Limits the number of persistent rooms of one account, and the number of rooms of a domain.
//!
//! A persistent room counts for the account that made it persistent, whoever owns it later. So
//! other users cannot use up the rooms of an account. The room adds itself to a map of that
//! account, after it has checked the size of the map.
//!
//! `query_before_change` asks the store and runs its closure with the answer. Other changes of the
//! room wait meanwhile.

use jid::BareJid;
use serde::{Deserialize, Serialize};

use super::affiliations::Affiliation;
use super::{ROOMS, Room};
use crate::entities::hooks::{State, States};
use crate::entities::machine::{Env, Step, store_error};
use crate::model::authorization::Requester;
use crate::stanza::{Condition, Stanza, StanzaError};
use crate::store::Write;

crate::store::table! {
    /// The persistent rooms that count for an account. Rooms write it.
    pub PERSISTENT_ROOMS: Map<BareJid, ()> = "persistent-rooms", Codec::EMPTY,
    owner: Account, removal: Erase, moved: No, readers: None, damaged: Skip
}

/// The reason of the reference from a room to the account for which it counts.
pub const QUOTA_REFERENCE: &str = QuotaOwner::NAME;

/// The account for which a persistent room counts. `None`: an administrator made the room.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaOwner(Option<BareJid>);

impl State for QuotaOwner {
    type Change = Option<BareJid>;
    const NAME: &'static str = "counts-for";
    const IS_RESTORED: bool = true;

    fn references(&self) -> Vec<(BareJid, String)> {
        self.0
            .iter()
            .map(|account| (account.clone(), QUOTA_REFERENCE.to_owned()))
            .collect()
    }

    fn revocations(&self, account: &BareJid) -> Vec<Option<BareJid>> {
        if self.0.as_ref() == Some(account) {
            vec![None]
        } else {
            vec![]
        }
    }

    fn apply(&mut self, account: Option<BareJid>) {
        self.0 = account;
    }
}

impl QuotaOwner {
    /// The account, among the states of a room.
    fn of(states: &States) -> Option<&BareJid> {
        states.get::<Self>()?.0.as_ref()
    }
}

impl Room {
    fn domain_rooms_max(&self, env: &Env<'_>) -> Option<u64> {
        env.options
            .conference(self.address.domain().as_str())?
            .quota
            .rooms_max
    }

    /// Whether the domain limits the number of its rooms.
    pub(super) fn has_domain_quota(&self, env: &Env<'_>) -> bool {
        self.domain_rooms_max(env).is_some()
    }

    /// Continues when it is known that the service's list of rooms has space for this room.
    /// Otherwise the request is refused.
    pub(super) fn with_domain_quota(
        &mut self,
        request: Stanza,
        step: &mut Step<'_, Self>,
        then: impl FnOnce(&mut Self, Stanza, &mut Step<'_, Self>) + Send + 'static,
    ) {
        // A public temporary room that is unlocked is in the list already (`is_listed`), so it
        // needs no further space.
        let Some(rooms_max) = self.domain_rooms_max(step).filter(|_| !self.is_listed()) else {
            return then(self, request, step);
        };

        let count = ROOMS.count(self.address.domain().as_str());
        self.query_before_change(
            count,
            request,
            step,
            move |room, reply, request, step| match reply {
                Ok(count) if count >= rooms_max => {
                    let text = format!(
                        "{} has reached its quota of {rooms_max} rooms. \
                     Please destroy a room that is not needed any more, or ask your administrator.",
                        room.address.domain()
                    );
                    // XEP-0045 §10.1.1.
                    step.refuse(&request, Condition::NotAllowed.text(text));
                }
                Ok(_) => then(room, request, step),
                Err(error) => step.refuse(&request, store_error(&error)),
            },
        );
    }

    /// Continues when it is known that the account can have another persistent room. Otherwise the
    /// request is refused.
    ///
    /// The room then remembers for which account it counts. Administrators of the service have no
    /// limit.
    pub(super) fn with_quota(
        &mut self,
        user: &Requester,
        request: Stanza,
        step: &mut Step<'_, Self>,
        then: impl FnOnce(&mut Self, Stanza, &mut Step<'_, Self>) + Send + 'static,
    ) {
        if self.is_service_admin(user, step) {
            self.change_state::<QuotaOwner>(&None, step);
            return then(self, request, step);
        }

        let user = payer(user, step);
        self.query_before_change(
            PERSISTENT_ROOMS.count(&user),
            request,
            step,
            move |room, reply, request, step| match reply.map(|count| is_used_up(count, step)) {
                Ok(false) => {
                    room.change_state::<QuotaOwner>(&Some(user), step);
                    then(room, request, step);
                }
                Ok(true) => step.refuse(&request, too_many(step)),
                Err(error) => step.refuse(&request, store_error(&error)),
            },
        );
    }

    /// Finds out whether a new room can become persistent when it opens with the
    /// defaults of the service.
    ///
    /// The creator's join calls it, and does not wait for the answer.
    pub(super) fn look_up_quota(&mut self, creator: &Requester, step: &mut Step<'_, Self>) {
        if !step.options.rooms.persistent || self.is_service_admin(creator, step) {
            return;
        }

        self.query_in_background(
            PERSISTENT_ROOMS.count(payer(creator, step)),
            step,
            |room, reply, step| {
                // If the store fails, the room counts as within the limit.
                room.findings.stays_temporary = reply.is_ok_and(|count| is_used_up(count, step));
            },
        );
    }

    /// A room that becomes persistent without a request counts for its creator, who
    /// is its first owner.
    /// It counts for nobody if one of the creator's clients in the room has administrative rights.
    pub(super) fn count_for_creator(&mut self, step: &mut Step<'_, Self>) {
        let creator = self
            .affiliations
            .users_with(Affiliation::Owner)
            .next()
            .cloned();
        let creator = creator.filter(|creator| {
            let mut clients = self
                .occupants
                .of_user(creator)
                .flat_map(|occupant| &occupant.sessions);
            !clients.any(|client| self.is_service_admin(&Requester::of(&client.jid), step))
        });

        self.change_state::<QuotaOwner>(&creator.map(|creator| payer(&creator, step)), step);
    }

    /// The room does not count for a later account with the address of this removed account.
    pub(super) fn stop_counting_for(&mut self, user: &BareJid, step: &mut Step<'_, Self>) {
        if QuotaOwner::of(&self.features) == Some(user) {
            self.persist_state::<QuotaOwner>(&None, step);
        }
    }

    /// The write that counts this room.
    pub(super) fn quota_write(&self) -> Option<Write> {
        Some(PERSISTENT_ROOMS.set(QuotaOwner::of(&self.features)?, &self.address, &()))
    }

    /// The write after which this room does not count any more.
    pub(super) fn quota_release_write(&self) -> Option<Write> {
        Some(PERSISTENT_ROOMS.remove(QuotaOwner::of(&self.features)?, &self.address))
    }
}

/// The address for which the rooms of a user count. All users of another server count together.
fn payer(user: &BareJid, env: &Env<'_>) -> BareJid {
    BareJid::new(env.options.quota_key(user)).unwrap_or_else(|_| user.to_domain())
}

fn is_used_up(count: u64, env: &Env<'_>) -> bool {
    count >= env.options.limits.persistent_rooms_max as u64
}

fn too_many(env: &Env<'_>) -> StanzaError {
    let text = format!(
        "You have created {} persistent rooms, which is the limit of this server. Please destroy a room that is not needed any more.",
        env.options.limits.persistent_rooms_max
    );
    Condition::ResourceConstraint.text(text)
}
