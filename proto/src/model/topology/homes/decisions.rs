//! The decisions of a registrar and of a home about one name.
//!
//! A home keeps an unused name for [`GRACE`]. So a creation can finish, and a temporary room can be
//! entered again during a cut.

use std::time::Duration;

use super::stored::StoredHome;
use super::{HomeRecord, HomeState};
use crate::base::time::Timestamp;
use crate::model::topology::{SiteId, SiteTable};

/// A home releases a name that was not needed for this time.
pub const GRACE: Duration = Duration::from_secs(10 * 60);
/// All sites keep the record of a released name for this time. It exceeds the
/// replay period of the logs.
pub const REMOVED_KEPT: Duration = Duration::from_secs(2 * 60 * 60);
/// The time after which unfinished work on a name is repeated.
pub const RETRY: Duration = Duration::from_secs(10);

/// The answer of a registrar to a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Grant {
    /// The name is in use, by the claiming site or by another one.
    InUse(HomeRecord),
    /// The name is free. This is its new record.
    Free(HomeRecord),
    /// All sites must first confirm this removal. Otherwise a site would send stanzas for the new
    /// owner to the old home.
    Unconfirmed(HomeRecord),
}

/// Answers the claim of a site. `confirmed` is the removal that all sites have confirmed.
pub fn grant(
    known: Option<HomeRecord>,
    confirmed: Option<HomeRecord>,
    claimant: SiteId,
    table: &SiteTable,
    now: Timestamp,
) -> Grant {
    match known {
        Some(known) if known.is_in_use(table) => Grant::InUse(known),
        Some(known) if known.home != claimant && Some(known) != confirmed => {
            Grant::Unconfirmed(known)
        }
        _ => {
            let version = known
                .map_or(0, |known| known.version.saturating_add(1))
                .max(now.0);
            Grant::Free(HomeRecord {
                version,
                home: claimant,
                state: HomeState::Active,
            })
        }
    }
}

/// The use of a name at its home.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    /// The store has the account or the room. Its removal asks for the next check.
    Stored,
    /// A temporary room, a reservation or an unfinished removal needs the name. It can
    /// end without a notice.
    Temporary,
    /// Nothing needs the name now.
    Unused,
}

/// The result of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Upkeep {
    /// No further check is needed.
    Done,
    /// Check again at this time.
    Wait(Timestamp),
    /// Note that the name is needed now.
    Renew,
    /// Release the name with this record.
    Release(HomeRecord),
    /// Let all sites confirm this removal, and then forget it.
    Forget(HomeRecord),
}

/// Checks a name that does not move. No name is released during a cut, because its home could
/// not claim it again.
pub fn upkeep(
    stored: &StoredHome,
    usage: Usage,
    me: SiteId,
    is_cut: bool,
    now: Timestamp,
) -> Upkeep {
    let Some(record) = stored.record().filter(|record| record.home == me) else {
        return Upkeep::Done;
    };
    let after = |time: Duration, then| {
        let due = stored.decision.used.after(time);
        if now < due { Upkeep::Wait(due) } else { then }
    };
    let unless_cut = |then| {
        if is_cut {
            Upkeep::Wait(now.after(GRACE / 10))
        } else {
            then
        }
    };
    match (record.state, usage) {
        (HomeState::Active, Usage::Stored) => Upkeep::Done,
        _ if stored.decision.record != Some(record) => Upkeep::Renew,
        (HomeState::Removed, _) => after(REMOVED_KEPT, unless_cut(Upkeep::Forget(record))),
        (_, Usage::Unused) => after(
            GRACE,
            unless_cut(Upkeep::Release(record.with_state(HomeState::Removed))),
        ),
        _ => after(GRACE / 2, Upkeep::Renew),
    }
}
