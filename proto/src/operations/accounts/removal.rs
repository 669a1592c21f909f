//! Removal of an account. The name stays blocked until every holder of a right has
//! confirmed the removal.

use std::collections::BTreeSet;

use jid::BareJid;

use super::{
    AccountEnvironment, AccountError, Change, Operation, Outcome, PAGE_SIZE, PendingOrder,
    RETRY_DELAY, Revocation, Unfinished, files, mirror,
};
use crate::entities::external::stored::UNCONFIRMED_INDEX;
use crate::entities::hooks::FEATURES;
use crate::entities::machine::{Order, Timestamp};
use crate::entities::pubsub::{PUBSUB_MEMBERSHIPS, PUBSUB_USAGE};
use crate::entities::room::{MEMBERSHIPS, PERSISTENT_ROOMS};
use crate::entities::session::offline::WAITING;
use crate::entities::session::roster::{REQUESTS, ROSTER};
use crate::model::accounts::Message;
use crate::model::accounts::records::{self, DASHBOARD_SESSIONS};
use crate::model::accounts::references::{self, REFERENCES};
use crate::model::maintenance;
use crate::model::names::{TOMBSTONE, tombstone};
use crate::model::options::HostKind;
use crate::model::profile::USER_SEARCH;
use crate::model::sasl::Credentials;
use crate::model::site::Location;
use crate::model::site::homes::HomeState;
use crate::operations::groups;
use crate::operations::lock::Lock;
use crate::operations::names;
use crate::stanza::{PresenceType, Stanza};
use crate::store::{CLUSTER, Map, Store, StoreError, Write, table};

table! {
    /// The accounts whose removal is not complete. An account of another site has the version
    /// of its home record.
    pub REMOVALS: Map<str, u64> = "removals", Codec::JSON,
    owner: Domain, removal: Keep, moved: No, readers: None, damaged: Skip, flags: [Access];
}

/// How often a holder is notified before the removal is left to [`resume`].
const ATTEMPTS_MAX: usize = 4;
/// Ends the record of a removal at another site. This site only removes the rights of that account.
const ELSEWHERE: &str = "\nelsewhere";

fn record_write(address: &BareJid) -> Write {
    REMOVALS
        .table
        .name_set()
        .set(address.domain().as_str(), address.as_str(), &())
}

/// When the previous account of this name was removed, in milliseconds since 1970.
///
/// # Errors
/// The store failed.
pub async fn removed_at(
    host: &impl AccountEnvironment,
    address: &BareJid,
) -> Result<Option<u64>, StoreError> {
    TOMBSTONE.get(tombstone(address)).read(host).await
}

/// Writes that accompany the removal of the credentials. [`crate::accounts::Operation::Purge`] must
/// follow and removes the rest.
fn closing_writes(address: &BareJid) -> Vec<Write> {
    let domain = address.domain().as_str();
    vec![
        DASHBOARD_SESSIONS.clear(address),
        WAITING.remove(domain, address),
        USER_SEARCH.remove(domain, address),
    ]
}

pub(super) async fn close(host: &impl AccountEnvironment, address: &BareJid) -> Outcome {
    // A removal that the provider refuses must not be recorded.
    if host
        .options()
        .domain(address.domain().as_str())
        .is_some_and(|domain| domain.provider.is_read_only)
    {
        return Err(AccountError::ReadOnly);
    }
    let lock = Lock::take(host, address.as_str()).await?;
    let closed = async {
        let host = &lock.fence(host);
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
    if host.options().is_moving(address) {
        return Err(AccountError::moving());
    }
    if host.options().is_held(address) {
        return Err(AccountError::Held);
    }
    maintenance::check(host, address).await?;
    let mut former = super::former::record(host, address, found).await?;
    former.insert(0, record_write(address));
    // The records come first, because a batch is atomic only within one slot.
    host.write(former).await?;
    let mut writes = closing_writes(address);
    writes.extend(mirror::change_notice(address, found.external.as_ref()));
    writes.extend(crate::model::events::account_change(
        host,
        address,
        Change::Remove,
    ));
    host.change(address, Change::Remove, writes).await
}

/// Whether the removal of this account has begun and is not complete.
///
/// # Errors
/// The store failed.
pub async fn is_recorded(
    host: &impl AccountEnvironment,
    address: &BareJid,
) -> Result<bool, StoreError> {
    REMOVALS
        .contains(address.domain().as_str(), address.as_str())
        .read(host)
        .await
}

/// Purges a closed account. [`resume`] notifies the holders that do not confirm now.
pub(super) async fn purge(host: &impl AccountEnvironment, address: &BareJid) -> Outcome {
    let lock = Lock::take(host, address.as_str()).await?;
    let purged = if host.has_cluster() {
        complete(&lock.fence(host), address, &lock).await
    } else {
        erase_without_cluster(&lock.fence(host), address).await
    };
    lock.release(host).await;
    if purged.is_ok() {
        host.release_name(address).await;
    }
    files::delete_due(host, address.domain().as_str()).await?;
    match purged {
        Err(AccountError::NotPurged | AccountError::Site(_)) => Ok(()),
        outcome => outcome,
    }
}

/// Removes the rights of an account that the recovery of this site has lost, and releases its name.
///
/// # Errors
/// The store failed, or another operation is in progress.
pub async fn remove_lost(host: &impl AccountEnvironment, address: &BareJid) -> Outcome {
    let lock = Lock::take(host, address.as_str()).await?;
    let recorded = async {
        let host = &lock.fence(host);
        if host.exists(address).await?.is_some() {
            return Err(AccountError::Exists);
        }
        lock.check(host)?;
        Ok(host.write(vec![record_write(address)]).await?)
    }
    .await;
    lock.release(host).await;
    recorded?;
    purge(host, address).await
}

/// Continues all recorded removals of a domain. Returns the last failure.
pub(super) async fn resume(
    host: &impl AccountEnvironment,
    domain: &str,
) -> Result<Option<Unfinished>, StoreError> {
    let mut unfinished = None;
    let mut pages = REMOVALS.pages(domain, PAGE_SIZE);
    while let Some(names) = pages.next_names(host).await? {
        for name in &names {
            let Ok(address) = BareJid::stored(name.trim_end_matches(ELSEWHERE)) else {
                continue;
            };
            let lock = match Lock::try_take(host, address.as_str()).await {
                Ok(lock) => lock,
                Err(AccountError::Store(error)) => return Err(error),
                Err(_) => continue,
            };
            let outcome = if name.ends_with(ELSEWHERE) {
                complete_elsewhere(&lock.fence(host), &address, &lock).await
            } else {
                complete(&lock.fence(host), &address, &lock).await
            };
            if let Err(error) = outcome {
                tracing::warn!(
                    ?error,
                    "the removal of an account is not complete and will be repeated"
                );
                unfinished = Some(match error {
                    AccountError::NotPurged => Unfinished::UnconfirmedRemoval,
                    error => Unfinished::Removal(error),
                });
            }
            lock.release(host).await;
        }
    }
    Ok(unfinished)
}

/// Removes the data that a node does not need to complete the removal later.
async fn erase_without_cluster(host: &impl AccountEnvironment, address: &BareJid) -> Outcome {
    maintenance::check(host, address).await?;
    let needed = [ROSTER.name, REQUESTS.name, FEATURES.name];
    if host.exists(address).await?.is_some() {
        return Ok(());
    }
    groups::leave_all(host, address).await?;
    files::discard(host, address).await?;
    let mut writes = Revocation::default()
        .invitation_writes(host, address)
        .await?;
    writes.extend(
        records::erasure_writes(address).filter(|write| !needed.contains(&write.key().collection)),
    );
    writes.extend(
        crate::entities::session::stored_copies::removals(address)
            .read(host)
            .await?,
    );
    Ok(host.write(writes).await?)
}

/// Erases the account's messages that wait for another server or a component. Returns whether all
/// partitions have confirmed that.
async fn erase_unconfirmed(
    host: &impl AccountEnvironment,
    address: &BareJid,
) -> Result<bool, StoreError> {
    let partitions = UNCONFIRMED_INDEX.all_names(CLUSTER).read(host).await?;
    let order = |partition| Message::Order(partition, Order::Forget(address.clone()));
    let orders = Vec::from_iter(partitions.into_iter().map(order));
    Ok(orders.is_empty() || host.deliver(orders).await)
}

/// Completes the removal of an account, if one is recorded. Every step can be repeated.
///
/// Each creation begins with this call, so it fails too while the name is in maintenance.
pub(super) async fn complete(
    host: &impl AccountEnvironment,
    address: &BareJid,
    lock: &Lock,
) -> Outcome {
    maintenance::check(host, address).await?;
    if !is_recorded(host, address).await? {
        return Ok(());
    }
    host.change(
        address,
        Change::Remove,
        preparation_writes(host, address).await?,
    )
    .await?;
    groups::leave_all(host, address).await?;
    let mut is_complete = true;
    if host.has_cluster() {
        is_complete = host.deliver(vec![Message::Barrier]).await;
        is_complete &= notify(host, address, [address.to_string()].into(), lock)
            .await?
            .is_empty();
        is_complete &= erase_unconfirmed(host, address).await?;
    }
    files::discard(host, address).await?;
    let options = host.options();
    is_complete &= names::revoke(host, &address.into()).await?;
    let revoked = if options.sites.is_primary() {
        Ok(())
    } else {
        host.operate(address, Operation::RevokeRights).await
    };
    is_complete &= revoked.is_ok();
    is_complete &= notify_holders(host, address, lock).await?;
    let removed_at = host.now();
    if is_complete && options.sites.is_enabled() {
        is_complete = host
            .deliver(vec![Message::Removed(address.clone(), removed_at)])
            .await;
    }
    if let Err(AccountError::Site(why)) = revoked {
        return Err(AccountError::Site(format!(
            "The primary site must first remove the groups and roles of the previous account of this name. {why}"
        )));
    }
    if !is_complete {
        return Err(AccountError::NotPurged);
    }
    lock.check(host)?;
    // The sessions could write until they ended.
    let mut writes = closing_writes(address);
    writes.extend(records::erasure_writes(address));
    writes.push(PendingOrder::Revoke(Revocation::default()).confirmation(address));
    writes.extend(options.name_check(address, host.now()));
    writes.push(TOMBSTONE.put(tombstone(address), &removed_at.0));
    host.change(address, Change::Remove, writes).await?;
    Ok(host
        .write(vec![
            REMOVALS.remove(address.domain().as_str(), address.as_str()),
        ])
        .await?)
}

/// Removes the rights that an account of another site has here. `resume` notifies the holders that
/// do not confirm now.
///
/// `version` is that of the account's record in the home registry. A higher version belongs to a
/// new account. The store records the removal only if `condition` holds.
///
/// # Errors
/// The store failed, and the removal is not recorded.
pub async fn forget_removed(
    host: &impl AccountEnvironment,
    address: &BareJid,
    removed_at: Timestamp,
    version: u64,
    condition: Option<Write>,
) -> Result<(), StoreError> {
    let record = REMOVALS.set(
        address.domain().as_str(),
        &elsewhere_field(address),
        &version,
    );
    let writes = [TOMBSTONE.put(tombstone(address), &removed_at.0), record];
    host.write(condition.into_iter().chain(writes).collect())
        .await?;
    let Ok(lock) = Lock::try_take(host, address.as_str()).await else {
        return Ok(());
    };
    if let Err(error) = complete_elsewhere(&lock.fence(host), address, &lock).await {
        tracing::warn!(
            ?error,
            "the rights of a removed account of another site will be removed later"
        );
    }
    lock.release(host).await;
    Ok(())
}

/// As [`forget_removed`], for an account that was lost with its site. The primary site also removes
/// its roles and groups.
///
/// # Errors
/// The store failed, or the roles are not removed yet.
pub async fn forget_lost(
    host: &impl AccountEnvironment,
    address: &BareJid,
    version: u64,
) -> Outcome {
    if host.options().sites.is_primary() {
        groups::leave_all(host, address).await?;
        if !names::revoke(host, &address.into()).await? {
            return Err(AccountError::NotPurged);
        }
    }
    Ok(forget_removed(host, address, host.now(), version, None).await?)
}

/// Whether [`forget_removed`] has begun for this account, and is not complete.
///
/// # Errors
/// The store failed.
pub async fn is_being_forgotten(
    host: &impl AccountEnvironment,
    address: &BareJid,
) -> Result<bool, StoreError> {
    REMOVALS
        .contains(address.domain().as_str(), &elsewhere_field(address))
        .read(host)
        .await
}

fn elsewhere_field(address: &BareJid) -> String {
    format!("{address}{ELSEWHERE}")
}

async fn complete_elsewhere(
    host: &impl AccountEnvironment,
    address: &BareJid,
    lock: &Lock,
) -> Outcome {
    if !is_being_forgotten(host, address).await? {
        return Ok(());
    }
    let domain = address.domain().as_str();
    let field = elsewhere_field(address);
    let version = REMOVALS
        .get(domain, &field)
        .read(host)
        .await?
        .unwrap_or(u64::MAX);
    let record = REMOVALS.remove(domain, &field);
    // A replayed log can bring the notice after a new account has taken the name, at any site.
    let known = host.options().sites.homes().get(address.as_str());
    let is_taken = known.is_some_and(|it| it.state != HomeState::Removed && it.version > version);
    if is_taken || host.exists(address).await?.is_some() {
        return Ok(host.write(vec![record]).await?);
    }
    // An account that has moved has left its files here.
    files::discard(host, address).await?;
    let rooms = PERSISTENT_ROOMS.table.name_set();
    // A room that counts for the account need not list it any more.
    let mut is_complete =
        notify_all(host, address, rooms, lock).await? & notify_holders(host, address, lock).await?;
    // The primary site believes only the account's home, which has asked it before.
    if !host.options().sites.is_primary() {
        is_complete &= names::revoke(host, &address.into()).await?;
    }
    if !is_complete {
        return Err(AccountError::NotPurged);
    }
    Ok(host
        .write(vec![PUBSUB_USAGE.clear(address), record])
        .await?)
}

/// Notifies the holders in the indexes of this store. Returns whether all have confirmed.
async fn notify_holders(
    host: &impl AccountEnvironment,
    address: &BareJid,
    lock: &Lock,
) -> Result<bool, AccountError> {
    let mut is_complete = true;
    for index in [
        MEMBERSHIPS.table,
        PUBSUB_MEMBERSHIPS.table,
        REFERENCES.table,
    ] {
        is_complete &= notify_all(host, address, index.name_set(), lock).await?;
    }

    // A notice of an earlier attempt can still be on its way. It must not reach the next
    // account of this name.
    if is_complete && host.has_cluster() {
        is_complete = host
            .deliver(vec![Message::AwaitLockMessages(address.clone())])
            .await;
    }
    Ok(is_complete)
}

/// The writes that depend on data that the session removes.
async fn preparation_writes(
    host: &impl AccountEnvironment,
    address: &BareJid,
) -> Result<Vec<Write>, StoreError> {
    let mut writes = closing_writes(address);
    writes.extend(
        Revocation::default()
            .invitation_writes(host, address)
            .await?,
    );
    // Restored data can lack the references of contacts.
    let mut holders = vec![];
    for table in [ROSTER.table, REQUESTS.table, PERSISTENT_ROOMS.table] {
        holders.extend(table.name_set().all_names(address).read(host).await?);
    }
    let holders = holders
        .iter()
        .filter_map(|holder| BareJid::stored(holder).ok());
    writes.extend(
        holders.map(|holder| references::write(address, &holder, references::POSSIBLE, true)),
    );
    Ok(writes)
}

/// Notifies the holders in an index, and removes the entries of those that confirm. Returns whether
/// all have confirmed.
async fn notify_all(
    host: &impl AccountEnvironment,
    address: &BareJid,
    index: Map<str, ()>,
    lock: &Lock,
) -> Result<bool, AccountError> {
    let holder = |name: &String| name.split('\n').next().unwrap_or_default().to_owned();
    let mut pages = index.pages(address, PAGE_SIZE);
    let mut is_complete = true;
    while let Some(names) = pages.next_names(host).await? {
        if !host.has_cluster() {
            return Ok(false);
        }
        let open = notify(host, address, names.iter().map(holder).collect(), lock).await?;
        is_complete &= open.is_empty();
        let confirmed = names
            .into_iter()
            .filter(|name| !open.contains(&holder(name)));
        let writes: Vec<_> = confirmed.map(|name| index.remove(address, &name)).collect();
        if !writes.is_empty() {
            host.write(writes).await?;
        }
    }
    Ok(is_complete)
}

/// Notifies holders. Returns the holders that have not confirmed. For a holder at another
/// site, the log confirms.
async fn notify(
    host: &impl AccountEnvironment,
    address: &BareJid,
    mut open: BTreeSet<String>,
    lock: &Lock,
) -> Result<BTreeSet<String>, AccountError> {
    open.retain(|holder| notice(host, address, holder).is_some());
    let is_elsewhere = |holder: &String| {
        BareJid::stored(holder)
            .is_ok_and(|holder| matches!(host.options().location(&holder), Location::At(_)))
    };
    let elsewhere = open
        .iter()
        .filter(|holder| is_elsewhere(holder) && *holder != address.as_str());
    let notices: Vec<_> = elsewhere
        .filter_map(|holder| notice(host, address, holder))
        .collect();
    if !notices.is_empty() && !host.deliver(notices).await {
        return Err(AccountError::Unconfirmed);
    }
    open.retain(|holder| !is_elsewhere(holder));
    for attempt in 0..ATTEMPTS_MAX {
        if open.is_empty() {
            break;
        }
        let request = |holder: &String| REFERENCES.set(address, holder, &());
        match attempt {
            0 => host.write(open.iter().map(request).collect()).await?,
            _ => host.sleep(RETRY_DELAY).await,
        }
        lock.check(host)?;
        if !host
            .deliver(
                open.iter()
                    .filter_map(|holder| notice(host, address, holder))
                    .collect(),
            )
            .await
        {
            return Err(AccountError::Unconfirmed);
        }
        let left = REFERENCES.get_many(address, open).read(host).await?;
        open = left.into_iter().map(|(holder, _)| holder).collect();
    }
    Ok(open)
}

/// The message for a holder. `None`: the holder is not hosted here.
fn notice(host: &impl AccountEnvironment, address: &BareJid, holder: &str) -> Option<Message> {
    let holder = BareJid::stored(holder).ok()?;
    match (
        host.options().host(holder.domain().as_str())?,
        holder.node().is_some(),
    ) {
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
