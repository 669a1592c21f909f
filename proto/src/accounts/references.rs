//! The index of the rooms and accounts that give an account a right. The removal of the account
//! notifies these holders.
//!
//! A holder adds a field for each reason: its address, a line feed, and the reason. The removal
//! adds a field with the address alone. The holder removes that field to confirm the removal.
//! Affiliations with persistent rooms have their own table.
//!
//! The index is in the store of the holder's home. A move builds it again at the new home, because
//! the old one can be removed.

use std::collections::BTreeSet;

use jid::BareJid;

use crate::hooks::{FEATURES, States};
use crate::registries::Registries;
use crate::room::affiliations::Affiliation;
use crate::room::{AFFILIATIONS, MEMBERSHIPS, Room};
use crate::session::roster::ROSTER;
use crate::session::sleeping;
use crate::store::{Store, StoreError, Write, table};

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

/// The writes that index all rights that a stored account or room gives, and its sleeping devices.
/// `room` is the state of a room that moves with occupants.
///
/// # Errors
/// The store failed. A damaged value is only logged, because it moves as it is.
pub async fn of_holder(
    store: &(impl Store + ?Sized),
    holder: &BareJid,
    room: Option<&Room>,
    registries: &Registries,
) -> Result<Vec<Write>, StoreError> {
    let mut states = States::default();
    _ = states.restore(
        holder.as_str(),
        FEATURES.table.map().all(holder).read(store).await?,
    );
    let mut all: BTreeSet<_> = states
        .references()
        .chain(room.into_iter().flat_map(Room::references))
        .collect();
    let contacts = ROSTER.all_names(holder).read(store).await?;
    all.extend(
        contacts
            .into_iter()
            .map(|contact| (contact, CONTACT.to_owned())),
    );
    all.retain(|(account, _)| account != holder && is_local(account, registries));
    let mut writes: Vec<_> = all
        .iter()
        .map(|(account, reason)| write(account, holder, reason, true))
        .collect();
    writes.extend(
        states
            .json(sleeping::STATE_NAME)
            .map(|_| sleeping::index_write(holder, true)),
    );
    for (name, value) in AFFILIATIONS.table.map().all(holder).read(store).await? {
        let entry = AFFILIATIONS
            .decode_value(holder.as_str(), &name, value)
            .ok()
            .flatten();
        let is_member = entry.is_none_or(|entry| entry.affiliation > Affiliation::None);
        let account = BareJid::stored(&name)
            .ok()
            .filter(|it| is_member && is_local(it, registries));
        writes.extend(account.map(|account| MEMBERSHIPS.set(account, holder, &())));
    }
    Ok(writes)
}
