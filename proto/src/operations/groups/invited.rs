//! Memberships that an invitation grants to a new account.
//!
//! The batch that creates the account also records its groups. So the account joins them even if
//! its node dies in between.

use std::collections::BTreeSet;

use jid::BareJid;

use super::{GROUP_CHANGES, change_members, get};
use crate::model::accounts::AccountEnvironment;
use crate::model::groups::{GroupError, GroupId};
use crate::store::{Codec, StoreError, Write};

/// The field of the record. The other records of this map begin with the id of a group,
/// which is not empty.
fn field(account: &BareJid) -> String {
    format!("\n{account}")
}

/// The write that records the groups of a new account.
pub(crate) fn record(account: &BareJid, groups: &BTreeSet<String>) -> Option<Write> {
    (!groups.is_empty()).then(|| {
        GROUP_CHANGES
            .with(Codec::JSON)
            .set(account.domain().as_str(), &field(account), groups)
    })
}

/// Reads a field of [`GROUP_CHANGES`], if [`record`] has written it.
pub(super) fn read(field: &str, json: &[u8]) -> Option<(BareJid, BTreeSet<String>)> {
    let account = BareJid::stored(field.strip_prefix('\n')?).ok()?;
    let groups = GROUP_CHANGES.with(Codec::JSON).decode_value(
        account.domain().as_str(),
        &field,
        json.into(),
    );
    Some((account, groups.ok()??))
}

/// Lets the account join the groups, and removes the record. Only the primary site changes groups.
pub(crate) async fn join(
    host: &impl AccountEnvironment,
    account: &BareJid,
    groups: &BTreeSet<String>,
) -> Result<(), StoreError> {
    if groups.is_empty() {
        return Ok(());
    }
    if host.options().sites.is_primary() {
        add(host, account, groups).await?;
    } else {
        tracing::warn!(
            "an invitation has moved away from the primary site, so its user joins no groups"
        );
    }
    host.write(vec![
        GROUP_CHANGES.remove(account.domain().as_str(), &field(account)),
    ])
    .await
}

/// Adds the account to those of the groups that still take invited users.
async fn add(
    host: &impl AccountEnvironment,
    account: &BareJid,
    groups: &BTreeSet<String>,
) -> Result<(), StoreError> {
    for id in groups
        .iter()
        .map(|id| GroupId::new(account.domain().as_str(), id))
    {
        if get(host, &id)
            .await?
            .is_some_and(|group| group.takes_invited_users())
            && let Err(GroupError::Store(error)) =
                change_members(host, &id, &[account.clone().into()], &[]).await
        {
            return Err(error);
        }
    }
    Ok(())
}
