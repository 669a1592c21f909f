//! *Sleeping* accounts, which have devices that stay in rooms without a session.
//!
//! Such an account has no timer, so its entity ends. Its owner keeps a [`Summary`] and a compressed
//! snapshot, finds the account in [`SLEEPING`], and checks its rooms once an hour.

use jid::BareJid;
use muster_ids::Slot;

use super::Session;
use crate::entities::hooks::Cx;
use crate::entities::machine::{Step, Timestamp};
use crate::stanza::{IqType, Kind, Stanza};
use crate::store::Write;

crate::store::table! {
    /// The accounts with devices that stay in rooms. A record is a [`partition_name`]. A field is a
    /// [`slot_prefix`] and an address.
    pub SLEEPING: Map<str, ()> = "sleeping-by-slot", Codec::EMPTY,
    owner: Cluster, removal: Keep, moved: No, readers: None, damaged: Skip, flags: [Paged];
    /// The same accounts in an old backup. A node moves them to [`SLEEPING`].
    pub UNINDEXED: Map<BareJid, ()> = "sleeping", Codec::EMPTY,
    owner: Domain, removal: Keep, moved: Yes, readers: None, damaged: Skip
}

/// The number of records of [`SLEEPING`].
pub const PARTITIONS: u16 = 16;
const SLOTS_PER_PARTITION: u16 = Slot::COUNT / PARTITIONS;
/// The id of a [`check_request`].
const CHECK_ID: &str = "check-devices";
/// The name of the feature state that has the sleeping devices of an account.
pub const STATE_NAME: &str = "sleepers";

/// The facts about an account that its owner keeps while the account is not in memory. The account
/// can always replace them.
pub trait Summary: Send + Sync {
    /// The number of sleeping devices.
    fn devices(&self) -> usize;

    /// Whether the account would drop this stanza without any effect.
    fn ignores(&self, stanza: &Stanza) -> bool;

    /// The stanzas of a check at this date. `None`: a deadline has passed, so the account
    /// must do the check.
    fn pings(&self, date: Timestamp) -> Option<Vec<Stanza>>;
}

/// The functions of the feature that keeps devices in rooms.
#[derive(Clone, Copy)]
pub struct SleepHooks {
    /// Counts the sleeping devices, for operators.
    pub count: fn(&Session) -> usize,
    /// Describes an idle account. `None`: no device sleeps.
    pub summary: fn(&Session) -> Option<Box<dyn Summary>>,
    /// The address of a device that sleeps in this room.
    pub device_in: fn(&Session, &BareJid) -> Option<jid::FullJid>,
    /// Handles a [`check_request`].
    pub check: fn(&mut Cx<'_, '_>),
}

/// The owner of one record of [`SLEEPING`].
pub fn partition_name(partition: u16) -> String {
    format!("slots-{partition}")
}

/// The slots of a partition below [`PARTITIONS`].
pub fn partition_slots(partition: u16) -> impl Iterator<Item = Slot> {
    (partition * SLOTS_PER_PARTITION..(partition + 1) * SLOTS_PER_PARTITION).map(Slot)
}

/// The beginning of all fields of a slot. Prefixes sort like their slots.
pub fn slot_prefix(slot: Slot) -> String {
    format!("{:05} ", slot.0)
}

/// The slot and the account of a field. `None`: the field is damaged.
pub fn read_field(field: &str) -> Option<(Slot, BareJid)> {
    let (slot, account) = field.split_once(' ')?;
    Some((Slot(slot.parse().ok()?), BareJid::stored(account).ok()?))
}

/// The record and the field of an account in an index by slot.
pub(crate) fn index_entry(account: &BareJid) -> (String, String) {
    let slot = Slot::of(account.as_str().as_bytes());
    (
        partition_name(slot.0 / SLOTS_PER_PARTITION),
        slot_prefix(slot) + account.as_str(),
    )
}

/// Adds an account to [`SLEEPING`], or removes it.
pub fn index_write(account: &BareJid, is_listed: bool) -> Write {
    let (partition, field) = index_entry(account);
    SLEEPING.set_or_remove(partition, field.as_str(), is_listed.then_some(&()))
}

/// Tells an account to check the rooms and the deadlines of its sleeping devices. Only the server
/// sends from its domain.
pub fn check_request(account: &BareJid) -> Stanza {
    Stanza::iq(IqType::Result, CHECK_ID, None)
        .with_from(account.to_domain())
        .with_to(account.clone())
}

/// Whether the stanza is a [`check_request`] for this account.
pub(super) fn is_check_request(stanza: &Stanza, account: &BareJid) -> bool {
    stanza.kind == Kind::Iq(IqType::Result)
        && stanza.id.as_deref() == Some(CHECK_ID)
        && stanza
            .from
            .as_ref()
            .is_some_and(|from| from.as_str() == account.domain().as_str())
}

impl Session {
    /// Handles a `check_request`. If the domain is suspended or removed, all sessions end and the
    /// sleeping devices leave their rooms first.
    pub(super) fn check_sleeping_devices(&mut self, step: &mut Step<'_, Self>) {
        self.end_if_inactive(step);
        if let Some(hooks) = step.features.sleep_hooks() {
            (hooks.check)(&mut Cx::of_account(self, step));
        }
    }
}
