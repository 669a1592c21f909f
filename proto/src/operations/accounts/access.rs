//! Changes that revoke access: a new password, a revoked device, the revocation of all access.
//!
//! The batch that changes the credentials also records a [`Revocation`] as a
//! [`PendingOrder`](crate::accounts::PendingOrder). The session entity of the account ends the
//! streams and the push registrations, and then confirms the order.

use jid::BareJid;

use super::{AccountEnvironment, AccountError, Change, Outcome};
use crate::entities::machine::SessionId;
use crate::model::accounts::records;
use crate::model::accounts::revocation::ACCESS_REVOKED;
use crate::model::order::Revocation;
use crate::model::sasl::{Credentials, tokens};
use crate::store::StoreError;

/// The number of attempts to change credentials that other operations change at the same time.
pub(super) const ATTEMPTS_MAX: usize = 8;

pub(super) async fn set_password(
    host: &impl AccountEnvironment,
    address: &BareJid,
    new: &Credentials,
    by: Option<SessionId>,
    expected: Option<&Credentials>,
) -> Outcome {
    let revocation = Revocation {
        except: by,
        ..Revocation::default()
    };
    // A session must not overwrite a change that revokes this session. So it gets one attempt, and
    // only while no such record exists.
    let is_revoked =
        async || Ok::<_, StoreError>(by.is_some() && revocation.is_overruled(host, address).await?);
    for _ in 0..if by.is_some() { 1 } else { ATTEMPTS_MAX } {
        let was_revoked = is_revoked().await?;
        let old = host.exists(address).await?.ok_or(AccountError::Unknown)?;
        if was_revoked || is_revoked().await? || expected.is_some_and(|expected| *expected != old) {
            break;
        }
        let mut writes = revocation.writes(host, address).await?;
        writes.extend(records::login_removals(address));
        match host
            .change(address, Change::SetPassword(new, &old), writes)
            .await
        {
            Ok(()) => return revocation.enforce(host, address).await,
            Err(AccountError::Busy) => {}
            Err(error) => return Err(error),
        }
    }
    Err(AccountError::Busy)
}

/// Erases everything that lets a client in without the main login. The password, the subject and
/// the TOTP secret stay.
pub(super) async fn revoke_all(host: &impl AccountEnvironment, address: &BareJid) -> Outcome {
    let revocation = Revocation::default();

    for _ in 0..ATTEMPTS_MAX {
        let old = host.exists(address).await?.ok_or(AccountError::Unknown)?;
        let new = Credentials {
            devices: vec![],
            ..old.clone()
        };
        let mut writes = revocation.writes(host, address).await?;
        writes.extend(records::login_removals(address));
        writes.push(ACCESS_REVOKED.put(address, &host.now()));

        match host
            .change(address, Change::SetLogins(&new, &old), writes)
            .await
        {
            Ok(()) => return revocation.enforce(host, address).await,
            Err(AccountError::Busy) => {}
            Err(error) => return Err(error),
        }
    }
    Err(AccountError::Busy)
}

pub(super) async fn revoke_device(
    host: &impl AccountEnvironment,
    address: &BareJid,
    client: String,
    device: String,
) -> Outcome {
    let revocation = Revocation {
        device: Some(device),
        ..Revocation::default()
    };
    let mut writes = revocation.writes(host, address).await?;
    writes.push(tokens::TOKENS.remove(address, &client));
    host.write(writes).await?;
    revocation.enforce(host, address).await
}
