//! Limits for users without an affiliation: new rooms, places and registrations. These users cannot
//! exhaust the capacity for members.
//!
//! A *stranger* is a user whom no administrator and no shared group has made a member, and who does
//! not administer the service. Users count by their [origin](crate::options::Options::quota_key),
//! because another server can invent addresses.

use jid::BareJid;
use minidom::Element;

use super::Room;
use super::affiliations::Affiliation;
use crate::entities::machine::Env;
use crate::model::authorization::Requester;
use crate::model::options::RoomCreators;
use crate::ns;
use crate::stanza::{Condition, StanzaError};

/// Members have `room_occupants_max` divided by this number as additional places.
const RESERVE_DIVISOR: usize = 20;
/// The bytes of all addresses and nicknames in a room. Its snapshot must fit into one message of a
/// link, which has 64 MiB.
const ADDRESS_BYTES_MAX: usize = 16 << 20;

impl Room {
    /// Checks that a user may create this room. `x` is the user's request to enter.
    ///
    /// # Errors
    /// `not-allowed` (XEP-0045 §10.1.1).
    pub(super) fn may_create(
        &self,
        user: &Requester,
        x: Option<&Element>,
        env: &Env<'_>,
    ) -> Result<(), StanzaError> {
        let options = env.options;
        let home = user.domain().as_str();
        let service = self.address.domain().as_str();

        // The users of one domain neither use up the quota of another, nor evade their own.
        let crosses_quota = options.domain(home).is_some_and(|own| {
            own.conference != service
                && (own.quota.rooms_max.is_some() || self.has_domain_quota(env))
        });

        // The session of a user who has logged in without an account adds `<guest/>` to the join.
        // `options.domain` is `Some` for a domain that this service hosts.
        let is_guest = x.is_some_and(|x| x.has_child("guest", ns::GUEST));
        let has_account = options.domain(home).is_some() && !is_guest && !crosses_quota;
        let creators = options
            .conference(service)
            .map(|domain| domain.room_creators)
            .unwrap_or_default();
        let may = match creators {
            RoomCreators::Admins => false,
            RoomCreators::Accounts => has_account,
            RoomCreators::Components => has_account || options.component(home).is_some(),
            RoomCreators::Anyone => true,
        };

        let text = if creators == RoomCreators::Admins {
            "This room does not exist. Only administrators can create rooms here."
        } else if crosses_quota {
            "This room does not exist. You can create rooms only at the service of your own domain."
        } else {
            "This room does not exist. You need an account on this server to create it."
        };
        if may || self.is_service_admin(user, env) {
            Ok(())
        } else {
            Err(Condition::NotAllowed.text(text))
        }
    }

    /// Whether no administrator and no shared group has made this user a member.
    pub(super) fn is_unlisted(&self, user: &BareJid) -> bool {
        let entry = self.affiliations.get(user);
        entry.is_none_or(|entry| entry.self_registered || entry.affiliation < Affiliation::Member)
            && !(self.granted.includes(user)
                && self.listed_affiliation(user) == Affiliation::Member)
    }

    /// Whether the sender of a stanza is unlisted, and does not administer the service.
    pub(super) fn is_stranger(&self, user: &Requester, env: &Env<'_>) -> bool {
        self.is_unlisted(user) && !self.is_service_admin(user, env)
    }

    /// Whether the limit of the service allows one more connection of this user. Users who
    /// are no strangers may exceed it by a reserve. The strangers of one other server may
    /// fill half of the room.
    pub(super) fn has_capacity_for(&self, user: &Requester, env: &Env<'_>) -> bool {
        let taken = self.occupants.session_count();
        let max = env.options.limits.room_occupants_max;

        if !self.is_stranger(user, env) {
            return taken < max.saturating_add(max / RESERVE_DIVISOR);
        }

        let origin = env.options.quota_key(user);
        let of_origin = || {
            self.occupants
                .session_count_of(|other| env.options.quota_key(other) == origin)
        };

        taken < max && (taken <= max / 2 || !env.options.is_foreign(user) || of_origin() <= max / 2)
    }

    /// Whether the room can keep a further address or a longer nickname of this user.
    /// Members have a reserve.
    pub(super) fn has_capacity_for_addresses(&self, user: &Requester, env: &Env<'_>) -> bool {
        let excess = self
            .occupants
            .address_bytes()
            .saturating_sub(ADDRESS_BYTES_MAX);
        excess == 0 || excess < ADDRESS_BYTES_MAX / RESERVE_DIVISOR && !self.is_stranger(user, env)
    }
}
