//! Builds the [references](crate::accounts::references) of one account or room again.

use std::collections::BTreeSet;

use jid::BareJid;

use crate::entities::hooks::{FEATURES, States};
use crate::entities::room::affiliations::Affiliation;
use crate::entities::room::{AFFILIATIONS, MEMBERSHIPS, Room};
use crate::entities::session::roster::ROSTER;
use crate::entities::session::sleeping;
use crate::model::accounts::references::{CONTACT, is_local, write};
use crate::model::invitations::{INVITATIONS, Token};
use crate::model::registries::Registries;
use crate::store::{Store, StoreError, Write};

/// The writes that index all rights that a stored account or room gives, its invitations, and its
/// sleeping devices. `room` is the state of a room that moves with occupants.
///
/// # Errors
/// The store failed. A damaged value is only logged, because it moves as it is.
pub async fn holder_writes(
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
    for (id, invitation) in INVITATIONS.all(holder).read(store).await? {
        writes.extend(invitation.index_write(&Token::stored(holder.clone(), id)));
    }
    Ok(writes)
}
