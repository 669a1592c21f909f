//! Pauses the accounts whose OpenID provider has not confirmed their users for too long.
//!
//! A *confirmation* is a login with a token of the provider, or an accepted refresh token. Its time
//! is [`External::modified`]. A *paused* account is disabled and keeps all its credentials, until
//! the next confirmation.

use std::time::Duration;

use jid::BareJid;

use super::{AccountEnvironment, AccountError, Outcome, mirror};
use crate::entities::machine::Timestamp;
use crate::model::audit::SERVER;
use crate::model::sasl::{Credentials, External, ExternalState, Source};

/// An active account stores at most one confirmation in this time.
const PRECISION: Duration = Duration::from_secs(3_600);

/// The user of an account that no other system than an OpenID provider manages.
fn user(account: &Credentials) -> Option<&External> {
    let user = account.external.as_ref();
    user.filter(|it| it.source == Source::Oidc && !it.is_unclaimed())
}

fn now(host: &impl AccountEnvironment) -> Timestamp {
    host.options().retention_clock.creation_date(host.now())
}

/// The time of the last confirmation. `None`: it is unknown, or comes from a clock that was ahead.
fn last(user: &External, now: Timestamp) -> Option<Timestamp> {
    let time = Timestamp(user.modified.saturating_mul(1_000));
    (user.modified > 0 && time <= now.after(PRECISION)).then_some(time)
}

/// Whether the account has access, and no known confirmation within `period`.
pub fn is_overdue(host: &impl AccountEnvironment, account: &Credentials, period: Duration) -> bool {
    let date = host.options().retention_clock.date(host.clocks());
    let user = user(account).filter(|_| !account.disabled);

    user.is_some_and(|user| last(user, now(host)).is_none_or(|last| last.after(period) <= date))
}

/// Notes that the provider has accepted the user at this time, or now. That resumes a paused
/// account, unless the time is not newer than the stored one. Returns the account.
///
/// # Errors
/// [`AccountError::Busy`]: the account is no longer `found`.
pub async fn confirm(
    host: &impl AccountEnvironment,
    address: &BareJid,
    found: &Credentials,
    time: Option<Timestamp>,
) -> Result<Credentials, AccountError> {
    let now = now(host);
    let time = time.map_or(now, |time| time.min(now));
    let is_new = |user: &&External| match last(user, now) {
        Some(last) if user.is_active() => time > last.after(PRECISION),
        last => Some(time) > last,
    };
    let Some(user) = user(found).filter(is_new) else {
        return Ok(found.clone());
    };

    let confirmed = External {
        state: ExternalState::Active,
        modified: time.0 / 1_000,
        ..user.clone()
    };
    store(host, address, found, &confirmed).await?;
    Ok(found.mirroring(&confirmed))
}

/// Pauses an overdue account. Without a known confirmation, its period begins now instead.
///
/// # Errors
/// As [`confirm`].
pub async fn expire(
    host: &impl AccountEnvironment,
    address: &BareJid,
    found: &Credentials,
) -> Outcome {
    match user(found).and_then(|user| last(user, now(host))) {
        Some(last) => pause(host, address, found, last).await,
        None => confirm(host, address, found, None).await.map(drop),
    }
}

/// Pauses the account until a confirmation that is newer than `since`. An account of another source
/// stays as it is.
///
/// # Errors
/// As [`confirm`].
pub async fn pause(
    host: &impl AccountEnvironment,
    address: &BareJid,
    found: &Credentials,
    since: Timestamp,
) -> Outcome {
    let Some(user) = user(found) else {
        return Ok(());
    };

    let paused = External {
        state: ExternalState::Disabled,
        modified: since.0 / 1_000,
        ..user.clone()
    };
    store(host, address, found, &paused).await
}

async fn store(
    host: &impl AccountEnvironment,
    address: &BareJid,
    old: &Credentials,
    user: &External,
) -> Outcome {
    match mirror::update(host, address, old, user).await {
        // The store has recorded an unconfirmed order.
        Ok(()) | Err(AccountError::Unconfirmed) => {}
        Err(error) => return Err(error),
    }

    let paused = user.is_paused();
    if paused != old.is_paused() {
        crate::audit!(host.options(), None, SERVER, account = %address, paused, "change of access by the OpenID provider");
    }
    Ok(())
}
