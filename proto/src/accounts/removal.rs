//! Removal of an account. The name stays blocked until every holder of a right has confirmed the removal.

use std::collections::BTreeSet;

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use jid::BareJid;

use super::lock::Lock;
use super::{
    AccountEnvironment, AccountError, Change, Message, Outcome, Pages, RETRY_DELAY, Revocation, fields,
    files, mirror, pubsub_upgrade, references, value,
};
use super::{Operation, records, rights};
use crate::groups;
use crate::options::HostKind;
use crate::sasl::{Credentials, Hash};
use crate::session::Order;
use crate::stanza::{PresenceType, Stanza};
use crate::store::{Key, Query, StoreError, Write, collection};

/// How often a holder is notified before the removal is left to [`resume`].
const ATTEMPTS_MAX: usize = 4;
/// The reason of the references that the removal adds for contacts.
const POSSIBLE_REFERENCE: &str = "possible";

fn removals_key(domain: &str) -> Key {
    Key::new(collection::REMOVALS, domain)
}

fn tombstone(address: &BareJid) -> Key {
    Key::new(collection::TOMBSTONE, URL_SAFE_NO_PAD.encode(Hash::Sha256.digest(address.as_str().as_bytes())))
}

/// When the previous account of this name was removed, in milliseconds since 1970.
///
/// # Errors
/// The store failed.
pub async fn removed_at(
    host: &impl AccountEnvironment,
    address: &BareJid,
) -> Result<Option<u64>, StoreError> {
    let stored = value(host, Query::Document(tombstone(address))).await?;
    Ok(stored.and_then(|json| serde_json::from_slice(&json).ok()))
}

pub(super) async fn close(host: &impl AccountEnvironment, address: &BareJid) -> Outcome {
    // A removal that the provider refuses must not be recorded.
    if host.options().domain(address.domain().as_str()).is_some_and(|domain| domain.provider.is_read_only) {
        return Err(AccountError::ReadOnly);
    }
    let lock = Lock::take(host, address.as_str()).await?;
    let closed = async {
        let found = host.exists(address).await?.ok_or(AccountError::Unknown)?;
        record_and_close(host, address, &found).await
    }
    .await;
    lock.release(host).await;
    closed
}

/// Records the removal, and removes these credentials. The caller holds the lock.
pub(super) async fn record_and_close(
    host: &impl AccountEnvironment,
    address: &BareJid,
    found: &Credentials,
) -> Outcome {
    // The record comes first, because a batch is atomic only within one slot.
    let record = Write::SetField(removals_key(address.domain().as_str()), address.to_string(), vec![]);
    host.write(vec![record]).await?;
    let mut writes = records::closing_writes(address);
    writes.extend(mirror::change_notice(address, found.external.as_ref()));
    host.change(address, Change::Remove, writes).await
}

/// Whether the removal of this account has begun and is not complete.
///
/// # Errors
/// The store failed.
pub async fn is_recorded(host: &impl AccountEnvironment, address: &BareJid) -> Result<bool, StoreError> {
    Ok(value(host, Query::Field(removals_key(address.domain().as_str()), address.to_string()))
        .await?
        .is_some())
}

/// Purges a closed account. [`resume`] notifies the holders that do not confirm now.
pub(super) async fn purge(host: &impl AccountEnvironment, address: &BareJid) -> Outcome {
    let lock = Lock::take(host, address.as_str()).await?;
    let purged = match host.has_cluster() {
        true => complete(host, address, &lock).await,
        false => erase_without_cluster(host, address).await,
    };
    if purged.is_ok() && lock.check(host).is_ok() {
        host.release_name(address).await;
    }
    lock.release(host).await;
    files::delete_due(host, address.domain().as_str()).await?;
    purged.or_else(|error| if error == AccountError::NotPurged { Ok(()) } else { Err(error) })
}

/// Continues all recorded removals of a domain.
pub(super) async fn resume(host: &impl AccountEnvironment, domain: &str) -> Result<(), StoreError> {
    let mut pages = Pages::of(removals_key(domain));
    while let Some(names) = pages.next(host).await? {
        for address in names.iter().filter_map(|name| BareJid::stored(name).ok()) {
            let lock = match Lock::try_take(host, address.as_str()).await {
                Ok(lock) => lock,
                Err(AccountError::Store(error)) => return Err(error),
                Err(_) => continue,
            };
            if let Err(error) = complete(host, &address, &lock).await {
                tracing::warn!(?error, "the removal of an account is not complete and will be repeated");
            }
            lock.release(host).await;
        }
    }
    Ok(())
}

/// Removes the data that a node does not need to complete the removal later.
async fn erase_without_cluster(host: &impl AccountEnvironment, address: &BareJid) -> Outcome {
    const NEEDED: [&str; 3] = [collection::ROSTER, collection::REQUESTS, collection::FEATURES];
    if host.exists(address).await?.is_some() {
        return Ok(());
    }
    groups::leave_all(host, address).await?;
    files::discard(host, address).await?;
    let mut writes = Revocation::default().invitation_writes(host, address).await?;
    writes.extend(records::erasure_writes(address).filter(|write| !NEEDED.contains(&write.key().collection)));
    Ok(host.write(writes).await?)
}

/// Completes the removal of an account, if one is recorded. Every step can be repeated.
pub(super) async fn complete(host: &impl AccountEnvironment, address: &BareJid, lock: &Lock) -> Outcome {
    let records = removals_key(address.domain().as_str());
    if !is_recorded(host, address).await? {
        return Ok(());
    }
    host.change(address, Change::Remove, preparation_writes(host, address).await?).await?;
    groups::leave_all(host, address).await?;
    let mut is_complete = true;
    if host.has_cluster() {
        host.deliver(vec![Message::Barrier]).await;
        is_complete = notify(host, address, [address.to_string()].into(), lock).await?.is_empty();
    }
    files::discard(host, address).await?;
    let options = host.options();
    is_complete &= match options.sites.is_primary() {
        true => rights::revoke_roles(host, address).await?,
        false => host.operate(address, Operation::RevokeRights).await.is_ok(),
    };
    // Nodes in the earlier layout are in no index.
    is_complete &= pubsub_upgrade::run(host, options.domains.configured()).await.is_ok();
    for name in [collection::MEMBERSHIPS, collection::PUBSUB_MEMBERSHIPS, collection::REFERENCES] {
        let index = Key::new(name, address.as_str());
        is_complete &= notify_all(host, address, index, lock).await?;
    }
    if !is_complete {
        return Err(AccountError::NotPurged);
    }
    lock.check(host)?;
    // The sessions could write until they ended.
    let mut writes = records::closing_writes(address);
    writes.extend(records::erasure_writes(address));
    writes.push(Revocation::default().confirmation(address));
    writes.extend(options.name_check(address, host.now()));
    writes.push(Write::Put(tombstone(address), host.now().0.to_string().into_bytes()));
    host.change(address, Change::Remove, writes).await?;
    Ok(host.write(vec![Write::RemoveField(records, address.to_string())]).await?)
}

/// The writes that depend on data that the session removes.
async fn preparation_writes(
    host: &impl AccountEnvironment,
    address: &BareJid,
) -> Result<Vec<Write>, StoreError> {
    let mut writes = records::closing_writes(address);
    writes.extend(Revocation::default().invitation_writes(host, address).await?);
    // Contacts wrote no references before version 5 of the records.
    let mut holders = vec![];
    for name in [collection::ROSTER, collection::REQUESTS, collection::PERSISTENT_ROOMS] {
        let stored = fields(host, Query::Map(Key::new(name, address.as_str()))).await?;
        holders.extend(stored.into_iter().map(|(holder, _)| holder));
    }
    let holders = holders.iter().filter_map(|holder| BareJid::stored(holder).ok());
    writes.extend(holders.map(|holder| references::write(address, &holder, POSSIBLE_REFERENCE, true)));
    Ok(writes)
}

/// Notifies the holders in an index, and removes the entries of those that confirm. Returns whether all have confirmed.
async fn notify_all(
    host: &impl AccountEnvironment,
    address: &BareJid,
    index: Key,
    lock: &Lock,
) -> Result<bool, AccountError> {
    let holder = |name: &String| name.split('\n').next().unwrap_or_default().to_owned();
    let (mut pages, mut is_complete) = (Pages::of(index.clone()), true);
    while let Some(names) = pages.next(host).await? {
        if !host.has_cluster() {
            return Ok(false);
        }
        let open = notify(host, address, names.iter().map(holder).collect(), lock).await?;
        is_complete &= open.is_empty();
        let confirmed = names.into_iter().filter(|name| !open.contains(&holder(name)));
        let writes: Vec<_> = confirmed.map(|name| Write::RemoveField(index.clone(), name)).collect();
        if !writes.is_empty() {
            host.write(writes).await?;
        }
    }
    Ok(is_complete)
}

/// Notifies holders. Returns the holders that have not confirmed.
async fn notify(
    host: &impl AccountEnvironment,
    address: &BareJid,
    mut open: BTreeSet<String>,
    lock: &Lock,
) -> Result<BTreeSet<String>, AccountError> {
    open.retain(|holder| notice(host, address, holder).is_some());
    for attempt in 0..ATTEMPTS_MAX {
        if open.is_empty() {
            break;
        }
        let request = |holder: &String| Write::SetField(references::key(address), holder.clone(), vec![]);
        match attempt {
            0 => host.write(open.iter().map(request).collect()).await?,
            _ => host.sleep(RETRY_DELAY).await,
        }
        lock.check(host)?;
        if !host.deliver(open.iter().filter_map(|holder| notice(host, address, holder)).collect()).await {
            return Err(AccountError::Unconfirmed);
        }
        let left = fields(host, Query::Fields(references::key(address), open)).await?;
        open = left.into_iter().map(|(holder, _)| holder).collect();
    }
    Ok(open)
}

/// The message for a holder. `None`: the holder is not hosted here.
fn notice(host: &impl AccountEnvironment, address: &BareJid, holder: &str) -> Option<Message> {
    let holder = BareJid::stored(holder).ok()?;
    match (host.options().host(holder.domain().as_str())?, holder.node().is_some()) {
        _ if holder == *address => Some(Message::Order(holder, Order::Remove)),
        (HostKind::Users | HostKind::PubSub, true) => {
            Some(Message::Order(holder, Order::Forget(address.clone())))
        }
        (HostKind::Rooms, true) => {
            let gone = Stanza::presence(PresenceType::Unsubscribed).with_from(address.clone());
            Some(Message::Stanza(gone.with_to(holder)))
        }
        _ => None,
    }
}
