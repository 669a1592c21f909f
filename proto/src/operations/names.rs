//! The removal of the holder of a [name](crate::names), and the arrival of the next one.

use std::collections::BTreeSet;

use jid::BareJid;

use crate::model::accounts::{
    self, AccountEnvironment, AccountError, Message, Outcome, TOMBSTONE, tombstone,
};
use crate::model::names::{Name, generation};
use crate::model::runtime_settings::{NodeBroadcast, SETTINGS};
use crate::operations::groups;
use crate::operations::lock::Lock;
use crate::operations::rules;
use crate::store::{Codec, Store, StoreError, Write};

/// The generation of a new account, and the writes that accompany its creation.
///
/// # Errors
/// A setting still gives a right to the removed account of this name, or the store failed.
pub async fn take(
    host: &impl AccountEnvironment,
    account: &BareJid,
) -> Result<(Option<u64>, Option<Write>), AccountError> {
    let name = Name::from(account);
    let Some(generation) = generation(&name).read(host).await? else {
        return Ok((None, None));
    };

    if let Some(key) = host.options().setting_naming(&name) {
        return Err(AccountError::Domain(format!(
            "{key} still names the removed account of this name. \
             Remove the address there first. You can add it again when the new account exists."
        )));
    }
    let reuse = TOMBSTONE.put(name.reuse(), &host.now().0);
    Ok((Some(generation), Some(reuse)))
}

/// Removes a name from all settings, rules and groups of this site that give it a right. Returns
/// whether that is complete. Each step can be repeated.
///
/// A node cannot edit its file, so [`take`] checks the settings again.
///
/// # Errors
/// The store failed, or another change is in progress.
pub(crate) async fn revoke(
    host: &impl AccountEnvironment,
    name: &Name,
) -> Result<bool, AccountError> {
    let options = host.options();
    let account = match name {
        Name::Address(it) => Some(it).filter(|it| accounts::references::is_local(it, options)),
        Name::Group(_) => None,
    };

    let mut has_changed_rules = false;
    if options.sites.is_primary() {
        match account {
            Some(account) => revoke_appointments(host, account).await?,
            None => groups::unlink(host, name).await?,
        }
        has_changed_rules = rules::revoke(host, name).await?;
    }

    let is_in_settings = name.host().is_some()
        || name.is_contact(options)
        || account.is_some_and(|account| {
            options.is_named_in_settings(account) || options.setting_naming(name).is_some()
        });
    if !is_in_settings && !has_changed_rules {
        return Ok(true);
    }
    // A node that misses the message reads the rules later.
    let is_confirmed = host.deliver(vec![Message::Revoke(name.clone())]).await;
    Ok(!is_in_settings || is_confirmed && host.has_cluster())
}

/// Revokes the rights of a room, a group or a host that is being removed, and stores its tombstone.
/// The removal of an account has further steps between the two.
///
/// # Errors
/// The store failed, or a change is not confirmed. The call can be repeated.
pub async fn retire(host: &impl AccountEnvironment, name: &Name) -> Result<(), AccountError> {
    if !revoke(host, name).await? {
        return Err(AccountError::Unconfirmed);
    }

    let generation = generation(name).read(host).await?;
    let write = tombstone_write(name, host, generation);
    Ok(host.write(vec![write]).await?)
}

/// The write that records the removal of the present holder. `generation` is that holder's.
fn tombstone_write(name: &Name, host: &impl AccountEnvironment, generation: Option<u64>) -> Write {
    let next = generation.map_or(0, |it| it.saturating_add(1));
    TOMBSTONE.put(tombstone(name), &next.max(host.now().0))
}

/// Removes an account from the administrators that commands have appointed, in all domains.
async fn revoke_appointments(host: &impl AccountEnvironment, address: &BareJid) -> Outcome {
    let options = host.options();
    // A node knows the administrators of the many domains that were added at run time. The command
    // line reads them all.
    let read = options
        .domains
        .iter()
        .take_while(|domain| !domain.is_stored || !host.has_cluster());
    for domain in read.chain(options.administered_by(address)) {
        remove_administrator(host, address, &domain.name).await?;
    }
    Ok(())
}

/// Removes the account from the administrators that a command has set (XEP-0133 §4.29).
async fn remove_administrator(
    host: &impl AccountEnvironment,
    address: &BareJid,
    domain: &str,
) -> Outcome {
    const FIELD: &str = "admins";
    let others = async || {
        let mut admins: BTreeSet<String> = SETTINGS
            .with(Codec::JSON)
            .get(domain, FIELD)
            .read(host)
            .await?
            .unwrap_or_default();
        Ok::<_, StoreError>(
            admins
                .remove(address.as_str())
                .then(|| serde_json::json!(admins).to_string()),
        )
    };
    if others().await?.is_none() {
        return Ok(());
    }
    let lock = Lock::take(host, domain).await?;
    let removed = async {
        let host = &lock.fence(host);
        let Some(json) = others().await? else {
            return Ok(());
        };
        // This makes no revision, because an undo would give the role to the next user of the name.
        host.write(vec![SETTINGS.set(domain, FIELD, &json)]).await?;
        match announce(host, domain, FIELD, Some(json)).await {
            // A node or a site that does not confirm reads the settings later.
            Err(AccountError::Unconfirmed) => Ok(()),
            outcome => outcome,
        }
    }
    .await;
    lock.release(host).await;
    removed
}

pub(super) async fn announce(
    host: &impl AccountEnvironment,
    domain: &str,
    field: &str,
    json: Option<String>,
) -> Outcome {
    let changed = NodeBroadcast::Changed(domain.into(), field.into(), json.map(Into::into));
    host.deliver(vec![Message::Broadcast(changed)])
        .await
        .then_some(())
        .ok_or(AccountError::Unconfirmed)
}
