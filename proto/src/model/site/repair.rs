//! The repair of presence and rooms after a cut, and after a site has lost its live state.
//!
//! Every step compares present states, so a step can be repeated, and needs no order
//! with other stanzas.
//!
//! - Sessions *doubt* the clients of the other site that they show as available. That site
//!   broadcasts its presence again. A client that is still doubted after [`DOUBT_TIME`]
//!   becomes unavailable.
//! - Sessions and rooms *check* each other with probes. Only a side that disagrees answers, and the
//!   occupant leaves with status 333. Each repair also checks the addresses that have moved. A room
//!   checks all its occupants at the end of its move.

use std::time::Duration;

use jid::Jid;

use super::{Location, SiteId};
use crate::model::options::Options;
use crate::model::order::LostAddresses;
use crate::stanza::{Kind, PresenceType, Stanza};

crate::store::table! {
    /// By another site and a bucket of the home registry: the generations of this site and of that
    /// one, at the last comparison of subscriptions. See [`crate::session::subscription_repair`].
    pub SITE_COMPARED: Map<str, [u64; 2]> = "site-compared", Codec::JSON,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip;
}

/// The time in which another site must repeat the presence of a doubted client.
pub const DOUBT_TIME: Duration = Duration::from_secs(20);
/// The id of a check between a client and a room, and of the unavailable presence that answers it.
pub(crate) const CHECK_ID: &str = "site-check";
/// The id of the probe with which an account tells a room of another site that a client
/// knows of its removal.
pub(crate) const REMOVED_ID: &str = "site-removed";
/// The id of the unavailable presence that precedes each new occupancy of a client of another site.
pub(crate) const NEW_OCCUPANCY_ID: &str = "site-new-occupancy";
/// The id of the check of a sleeping device. Such a device has no list of occupants that
/// could be outdated.
pub const SLEEPER_CHECK_ID: &str = "site-check-asleep";

/// One step of a repair, for a session or a room.
#[derive(Clone)]
pub struct Repair {
    /// The other site.
    pub site: SiteId,
    /// The step.
    pub step: RepairStep,
}

/// The steps of a repair. A function selects addresses of the other site.
#[derive(Clone)]
pub enum RepairStep {
    /// Doubt the presence of these accounts. While the link is down, they become
    /// unavailable at once.
    Doubt(LostAddresses),
    /// Send presence and checks to the site.
    Refresh,
    /// Send the probes that clients have skipped while the link was down, so that they get the last
    /// items of their contacts.
    Probe,
    /// Stanzas of these rooms were lost. Clients leave them, and are told to enter again.
    LeaveRooms(LostAddresses),
    /// The site was recovered without the occupants of its rooms. Clients leave these rooms, and
    /// are told to enter again.
    ///
    /// A check is not enough. The answer to a client that is still entering can be lost, and a
    /// replay gets no answer.
    Recovered,
    /// The site was removed with these accounts and rooms.
    Forget(LostAddresses),
}

/// The probe with which a client or a room checks that the other side knows it.
pub fn check(from: impl Into<Jid>, id: &str) -> Stanza {
    Stanza::presence(PresenceType::Probe)
        .with_from(from)
        .with_id(id)
}

/// Whether the stanza is a check.
pub fn is_check(stanza: &Stanza) -> bool {
    stanza.kind == Kind::Presence(PresenceType::Probe)
        && matches!(stanza.id.as_deref(), Some(CHECK_ID | SLEEPER_CHECK_ID))
}

impl Options {
    /// Whether stanzas for the address go to that other site.
    pub fn is_at(&self, address: &Jid, site: SiteId) -> bool {
        self.location(address) == Location::At(site)
    }

    /// Whether this site runs the address.
    #[inline]
    pub fn is_here(&self, address: &Jid) -> bool {
        self.location(address) == Location::Here
    }

    /// Whether that site may have run the address when it lost its state. A move can begin or end
    /// before the repair.
    pub fn may_have_been_at(&self, address: &Jid, site: SiteId) -> bool {
        self.home(address) == site || self.sites.homes().has_moved(address.to_bare().as_str())
    }

    /// Whether a room must be checked in a repair with that site. The record of a lost temporary
    /// room may be gone already.
    pub fn may_be_room_of(&self, occupant: &Jid, site: SiteId) -> bool {
        self.conference(occupant.domain().as_str()).is_some()
            && (self.may_have_been_at(occupant, site)
                || self.is_here(occupant) && !self.has_home_here(occupant))
    }

    /// Whether the registry knows the address as one of this site.
    fn has_home_here(&self, address: &Jid) -> bool {
        let record = self.sites.homes().get(address.to_bare().as_str());
        record.is_some_and(|it| {
            it.home == self.sites.me() && it.state != super::homes::HomeState::Removed
        })
    }
}
