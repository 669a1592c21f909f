//! Accounts that another system manages. Each is a stored account without keys, whose credentials
//! have an [`External`].
//!
//! So messages and rosters never wait for the other system. An account without that marker is
//! local, and no source can change it. Only an administrator changes the source of an account:
//! see [`set_source`].

use jid::BareJid;

use super::{
    AccountEnvironment, AccountError, Change, Outcome, PendingOrder, Revocation, StateChange,
    removal, retirement,
};
use crate::model::accounts::{records, stored};
use crate::model::sasl::{Credentials, External, Source};
use crate::operations::lock::Lock;
use crate::store::{StoreError, Write, table};

table! {
    /// The state of a domain's synchronisation, and requests of administrators. Each field has
    /// JSON of its own type.
    pub SYNC_STATE: Map<str, Vec<u8>> = "sync-state", Codec::BYTES,
    owner: Domain, removal: Keep, moved: No, readers: None, damaged: Skip;
    /// The accounts from a directory that have changed outside of the synchronisation.
    pub SYNC_CHANGES: Map<BareJid, ()> = "sync-changes", Codec::EMPTY,
    owner: Domain, removal: Keep, moved: No, readers: None, damaged: Skip;
}

/// The number of attempts to change credentials that other operations change at the same time.
const ATTEMPTS_MAX: usize = 8;
/// An older version of an entry counts as a lagging replica for this many seconds. Then it counts
/// as a restored backup.
pub const LAG_SECONDS_MAX: u64 = 900;
/// The field of [`SYNC_STATE`] that exists while a mass removal waits for an administrator.
pub const HOLD: &str = "hold";

/// The write that makes the synchronisation read this account again, if the account
/// is from a directory.
pub fn change_notice(address: &BareJid, external: Option<&External>) -> Option<Write> {
    let notice = || SYNC_CHANGES.set(address.domain().as_str(), address, &());
    external
        .filter(|external| external.source == Source::Ldap)
        .map(|_| notice())
}

/// Creates or updates the account of a user who logs in. Returns its credentials,
/// which can be disabled.
///
/// Nothing is written if nothing has changed. The account of another id with this name is retired
/// first: see [`apply`].
///
/// # Errors
/// As [`apply`]. [`AccountError::Busy`] also means that the replacement of the account waits
/// for an administrator.
pub async fn mirror(
    host: &impl AccountEnvironment,
    address: &BareJid,
    external: &External,
) -> Result<Credentials, AccountError> {
    let known = read(host, address).await?.and_then(|found| found.external);
    if known.is_some_and(|known| is_replaced(&known, external))
        && SYNC_STATE
            .contains(address.domain().as_str(), HOLD)
            .read(host)
            .await?
    {
        return Err(AccountError::Busy);
    }
    of_user(apply(host, address, external).await?, external)
}

/// The credentials that [`mirror`] would return for the stored account `found`. Nothing is read or
/// written.
///
/// # Errors
/// As [`mirror`].
pub fn preview(
    host: &impl AccountEnvironment,
    address: &BareJid,
    external: &External,
    found: Option<Credentials>,
) -> Result<Credentials, AccountError> {
    if let Some(found) = found {
        match Action::of(host, address, &found, external)? {
            Action::Keep => return of_user(found, external),
            Action::Update => return Ok(found.mirroring(external)),
            Action::Replace(_) => {}
        }
    }

    check_unreserved(host, address)?;
    Ok(Credentials::default().mirroring(external))
}

/// The account, unless another user of the source still has its name.
fn of_user(found: Credentials, external: &External) -> Result<Credentials, AccountError> {
    let is_same_user = found
        .external
        .as_ref()
        .is_some_and(|stored| stored.id == external.id);
    is_same_user.then_some(found).ok_or(AccountError::Busy)
}

/// The effect of a source's report on the stored account with that name.
enum Action {
    /// The account agrees with the report, is newer, or stays with another user.
    Keep,
    /// The account belongs to this user, or is unclaimed.
    Update,
    /// The account belongs to the user with this id, who loses the name.
    Replace(String),
}

impl Action {
    /// Decides by the settings and the time of `host`, without the store. The errors are those
    /// of [`apply`].
    fn of(
        host: &impl AccountEnvironment,
        address: &BareJid,
        found: &Credentials,
        external: &External,
    ) -> Result<Self, AccountError> {
        // An import does not know the source of its accounts, and marks them as
        // those of a directory.
        let is_imported = |known: &External| known.is_unclaimed() && known.source == Source::Ldap;
        let known = found
            .external
            .as_ref()
            .filter(|known| known.source == external.source || is_imported(known));
        let known = known.ok_or(AccountError::Exists)?;
        if known.is_unclaimed() {
            check_unreserved(host, address)?;
        }

        let is_recent = host.now().0 / 1_000 < known.modified.saturating_add(LAG_SECONDS_MAX);
        let is_outdated = (1..known.modified).contains(&external.modified) && is_recent;
        let is_same = (&known.id, known.state) == (&external.id, external.state)
            && external.password_changed <= known.password_changed;
        // Only a user with access takes a name over, and only in a directory.
        let takes_over = external.is_active() && external.source == Source::Ldap;
        let is_other_user = known.id != external.id && !known.is_unclaimed();

        Ok(
            if is_same || is_outdated || (is_other_user && !takes_over) {
                Self::Keep
            } else if is_other_user {
                Self::Replace(known.id.clone())
            } else {
                Self::Update
            },
        )
    }
}

/// Whether the account has an id that can come from another attribute of the directory than
/// `attribute`. The other id in `external` then does not show that the name has a new user.
///
/// # Errors
/// The store failed.
pub async fn awaits_link(
    host: &impl AccountEnvironment,
    address: &BareJid,
    external: &External,
    attribute: &str,
) -> Result<bool, StoreError> {
    let known = read(host, address).await?.and_then(|found| found.external);
    if !known.is_some_and(|known| is_replaced(&known, external)) {
        return Ok(false);
    }

    let recorded = crate::model::choices::id_attribute(address.domain().as_str());
    let recorded = recorded.read(host).await?;
    Ok(!recorded.is_some_and(|name| name.eq_ignore_ascii_case(attribute)))
}

/// Whether the source of an account has another id for its name.
fn is_replaced(known: &External, new: &External) -> bool {
    known.source == new.source && known.id != new.id && !known.is_unclaimed()
}

/// Makes the account agree with its source, unless the store has a newer version of the entry.
/// Returns its credentials.
///
/// The loss of access and a new password end all sessions and tokens. If the name belonged to
/// another id, the data of that user moves to a disabled account, and the name is purged.
///
/// # Errors
/// [`AccountError::Exists`]: the account is local or belongs to another source.
/// [`AccountError::HasRole`]: the name is reserved, and not yet bound to this user. After other errors, repeat the call later.
pub async fn apply(
    host: &impl AccountEnvironment,
    address: &BareJid,
    external: &External,
) -> Result<Credentials, AccountError> {
    for _ in 0..ATTEMPTS_MAX {
        let Some(found) = read(host, address).await? else {
            create(host, address, external).await?;
            continue;
        };
        match Action::of(host, address, &found, external)? {
            Action::Keep => return Ok(found),
            Action::Replace(id) => {
                retirement::retire(host, address, &id).await?;
            }
            Action::Update => match update(host, address, &found, external).await {
                // The store has recorded an unconfirmed revocation.
                Ok(()) | Err(AccountError::Busy | AccountError::Unconfirmed) => {}
                Err(error) => return Err(error),
            },
        }
    }
    Err(AccountError::Busy)
}

/// Replaces the credentials `old` by those of another source or user. The data stays, and all
/// sessions and tokens end.
///
/// # Errors
/// [`AccountError::Busy`]: the account has changed meanwhile. After [`AccountError::Unconfirmed`] the sessions end later.
pub async fn set_source(
    host: &impl AccountEnvironment,
    address: &BareJid,
    old: &Credentials,
    new: &Credentials,
) -> Outcome {
    let revocation = Revocation::default();
    let mut writes = revocation.writes(host, address).await?;
    writes.extend(records::login_removals(address));
    writes.extend(
        [old, new]
            .iter()
            .find_map(|it| change_notice(address, it.external.as_ref())),
    );
    // The lock excludes a retirement and a removal.
    let change = async |condition| {
        writes.insert(0, condition);
        host.change(address, Change::Mirror(new, Some(old)), writes)
            .await
    };
    super::with_lock(host, address.as_str(), change).await??;
    revocation.enforce(host, address).await
}

/// The stored account, without the provider and the cache.
///
/// # Errors
/// The store failed.
pub async fn read(
    host: &impl AccountEnvironment,
    address: &BareJid,
) -> Result<Option<Credentials>, StoreError> {
    Ok(stored::account(
        address,
        &host.query(stored::look_up(address)).await?,
    ))
}

/// Whether no account has ever had this name. `address` has no account now.
///
/// # Errors
/// The store failed.
pub async fn is_unused(
    host: &impl AccountEnvironment,
    address: &BareJid,
) -> Result<bool, StoreError> {
    Ok(!removal::is_recorded(host, address).await?
        && removal::removed_at(host, address).await?.is_none())
}

/// Checks that a source may give this name to a user. Otherwise a user could choose the name, and
/// so get its rights.
///
/// # Errors
/// [`AccountError::HasRole`].
pub fn check_unreserved(host: &impl AccountEnvironment, address: &BareJid) -> Outcome {
    if host.options().is_reserved(address) {
        Err(AccountError::HasRole)
    } else {
        Ok(())
    }
}

/// Creates the account, unless it exists by now.
async fn create(host: &impl AccountEnvironment, address: &BareJid, external: &External) -> Outcome {
    address.check_strict().map_err(|_| AccountError::Unknown)?;
    let lock = Lock::take(host, address.as_str()).await?;
    let created = async {
        let host = &lock.fence(host);
        if read(host, address).await?.is_some() {
            return Ok(());
        }
        removal::complete(host, address, &lock).await?;
        check_unreserved(host, address)?;
        let (generation, reuse) = crate::operations::names::take(host, address).await?;
        let new = Credentials {
            generation,
            ..Credentials::default()
        }
        .mirroring(external);
        lock.check(host)?;
        let mut writes = records::creation_writes(address);
        writes.extend(reuse);
        writes.extend(change_notice(address, Some(external)));
        host.change(address, Change::Mirror(&new, None), writes)
            .await
    }
    .await;
    lock.release(host).await;
    created
}

/// Stores new facts about the same user, and revokes access if they require it.
pub(super) async fn update(
    host: &impl AccountEnvironment,
    address: &BareJid,
    old: &Credentials,
    external: &External,
) -> Outcome {
    let has_new_password = old
        .external
        .as_ref()
        .is_some_and(|old| external.password_changed > old.password_changed);
    let revocation = (has_new_password || external.is_revoked()).then(Revocation::default);
    let mut writes = Vec::from_iter(change_notice(address, Some(external)));
    if let Some(revocation) = &revocation {
        writes.extend(revocation.writes(host, address).await?);
        writes.extend(records::login_removals(address));
    }

    // The session entity ends the sessions of a paused account. One that was loaded while the
    // account was disabled sends no notifications until it learns of the change.
    let new = old.mirroring(external);
    let order = (new.is_paused() || old.disabled && !new.disabled)
        .then(|| PendingOrder::CheckState(StateChange(host.random())));
    writes.extend(order.as_ref().map(|order| order.record(address)));
    if new.is_paused() {
        writes.push(records::DASHBOARD_SESSIONS.clear(address));
    }
    host.change(address, Change::Mirror(&new, Some(old)), writes)
        .await?;

    if let Some(revocation) = revocation {
        revocation.enforce(host, address).await?;
    }
    match order {
        Some(order) => order.send(host, address).await,
        None => Ok(()),
    }
}
