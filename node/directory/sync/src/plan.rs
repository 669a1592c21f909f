//! The differences between the listed users and the records.

use jid::BareJid;
use muster_proto::sasl::{External, ExternalState};

use crate::listing::{Listed, Listing};
use crate::records::{Reading, Records, UserRecord};

/// An account, and what it must mirror.
pub(crate) type Update = (BareJid, External);

/// The changes of access that a listing requires.
#[derive(Default)]
pub(crate) struct Plan {
    /// Changes that the directory states explicitly. Those that end access come first.
    pub(crate) updates: Vec<Update>,
    /// Users who are missing, or whose name has another id. These changes can wait
    /// for an administrator.
    pub(crate) removals: Vec<Update>,
}

impl Plan {
    /// Compares a listing with the records. An incomplete listing causes no removal.
    pub(crate) fn new(listing: &Listing, records: &Records, reading: Reading) -> Self {
        let mut plan = Self::default();
        for (address, record) in &records.users {
            let listed = listing.position(address).map(|at| &listing.users[at]);
            let is_outdated = listed.is_some_and(|listed| is_outdated(listed, record, reading));
            let is_missing =
                listing.error.is_none() && !is_outdated && !listing.is_malformed(record);
            let removed = || (address.clone(), record.external(ExternalState::Removed));
            match listed.map(|listed| &listed.user) {
                Some(user)
                    if user.id == *record.id && !is_outdated && !record.agrees_with(user) =>
                {
                    plan.updates.push((address.clone(), user.clone()));
                }
                _ if record.is_pending => plan
                    .updates
                    .push((address.clone(), record.external(record.state))),
                Some(user) if user.id == *record.id => {}
                _ if !is_missing => {}
                Some(user) if user.is_active() => {
                    plan.removals.push((address.clone(), user.clone()))
                }
                _ if record.reading.is_in_transit(reading) => {}
                _ if record.is_active() => plan.removals.push(removed()),
                _ if record.state == ExternalState::Disabled && !listing.users.is_empty() => {
                    plan.updates.push(removed())
                }
                _ => {}
            }
        }
        plan.updates.sort_by_key(|(_, user)| user.is_active());
        plan
    }
}

/// Whether the entry comes from a server that has not received the last change yet. The time of a
/// removal is that of its reading.
fn is_outdated(listed: &Listed, record: &UserRecord, reading: Reading) -> bool {
    let is_removed = record.state == ExternalState::Removed && listed.user.id == *record.id;
    let last_change = if is_removed {
        record.reading.at
    } else {
        record.modified
    };
    record.reading.may_lag(reading) && listed.user.modified < last_change
}
