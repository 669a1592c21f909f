//! The index of the rooms and accounts that give an account a right. The removal of the account
//! notifies these holders.
//!
//! A holder adds a field for each reason: its address, a line feed, and the reason. The removal
//! adds a field with the address alone. The holder removes that field to confirm the removal.
//! Affiliations with persistent rooms have their own table.
//!
//! The index is in the store of the holder's home. A move builds it again at the new home, because
//! the old one can be removed.

use jid::BareJid;

use crate::model::registries::Registries;
use crate::store::{Write, table};

table! {
    /// The references to an account. Its removal deletes each after the holder has confirmed.
    pub REFERENCES: Map<str, ()> = "references", Codec::EMPTY,
    owner: Account, removal: Keep, moved: No, readers: None, damaged: Fail;
}

/// The roster of the holder has the account.
pub(crate) const CONTACT: &str = "contact";
/// The account that is being removed knows the holder, so the holder can have a right for it.
pub(crate) const POSSIBLE: &str = "possible";
/// A temporary room has an affiliation of the account.
pub(crate) const AFFILIATION: &str = "affiliation";

/// Whether an account of a hosted domain can have this address.
pub fn is_local(address: &BareJid, registries: &Registries) -> bool {
    address.node().is_some() && registries.domain(address.domain().as_str()).is_some()
}

/// The write that adds or removes a reference.
pub fn write(account: &BareJid, holder: &BareJid, reason: &str, exists: bool) -> Write {
    REFERENCES.set_or_remove(
        account,
        &format!("{holder}\n{reason}"),
        exists.then_some(&()),
    )
}

/// The write with which a holder confirms the removal of an account. It follows the other
/// writes of the holder.
pub(crate) fn confirmation(account: &BareJid, holder: &BareJid) -> Write {
    REFERENCES.remove(account, holder.as_str())
}
