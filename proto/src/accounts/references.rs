//! The index of the rooms and accounts that give an account a right. The removal of the account notifies these holders.
//!
//! A holder adds a field for each reason: its address, a line feed, and the reason. The removal adds a field with the address alone.
//! The holder removes that field to confirm the removal. Affiliations with persistent rooms are in [`collection::MEMBERSHIPS`].

use jid::BareJid;

use crate::registries::Registries;
use crate::store::{Key, Write, collection};

/// The roster of the holder has the account.
pub(crate) const CONTACT: &str = "contact";
/// A temporary room has an affiliation of the account.
pub(crate) const AFFILIATION: &str = "affiliation";

pub(super) fn key(account: &BareJid) -> Key {
    Key::new(collection::REFERENCES, account.as_str())
}

/// Whether an account of a hosted domain can have this address.
pub fn is_local(address: &BareJid, registries: &Registries) -> bool {
    address.node().is_some() && registries.domain(address.domain().as_str()).is_some()
}

/// The write that adds or removes a reference.
pub fn write(account: &BareJid, holder: &BareJid, reason: &str, exists: bool) -> Write {
    let field = format!("{holder}\n{reason}");
    match exists {
        true => Write::SetField(key(account), field, vec![]),
        false => Write::RemoveField(key(account), field),
    }
}

/// The write with which a holder confirms the removal of an account. It follows the other writes of the holder.
pub(crate) fn confirmation(account: &BareJid, holder: &BareJid) -> Write {
    Write::RemoveField(key(account), holder.to_string())
}
