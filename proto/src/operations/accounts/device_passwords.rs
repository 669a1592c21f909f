//! Adds and revokes device passwords ([`crate::sasl::device_passwords`]).

use jid::BareJid;

use super::access::ATTEMPTS_MAX;
use super::{AccountEnvironment, AccountError, Change, Outcome, Revocation};
use crate::model::sasl::Credentials;
use crate::model::sasl::device_passwords::{DEVICE_PASSWORDS_MAX, DevicePassword, EXPIRING_MAX};
use crate::model::sasl::tokens::TOKENS;

/// Adds a device password. `seen` is the account as it was before its user was authenticated.
///
/// # Errors
/// [`AccountError::TooManyDevices`], or [`AccountError::Unknown`] if the account has lost its
/// access since `seen`.
pub async fn add(
    host: &impl AccountEnvironment,
    address: &BareJid,
    seen: &Credentials,
    device: &DevicePassword,
) -> Outcome {
    let is_same = |it: &Credentials| {
        !it.disabled && it.generation == seen.generation && it.fingerprint() == seen.fingerprint()
    };
    for _ in 0..ATTEMPTS_MAX {
        let old = host
            .exists(address)
            .await?
            .filter(is_same)
            .ok_or(AccountError::Unknown)?;
        let date = host.options().retention_clock.date(host.clocks());
        let mut new = old.clone();
        new.devices
            .retain(|other| other.id != device.id && other.is_valid(date));
        let is_alike = |other: &DevicePassword| other.expires.is_some() == device.expires.is_some();
        let count = new.devices.iter().filter(|other| is_alike(other)).count();
        match (device.expires, new.devices.iter().position(is_alike)) {
            (None, _) if count >= DEVICE_PASSWORDS_MAX => {
                return Err(AccountError::TooManyDevices(count));
            }
            (Some(_), Some(oldest)) if count >= EXPIRING_MAX => drop(new.devices.remove(oldest)),
            _ => {}
        }
        new.devices.push(device.clone());
        match host
            .change(address, Change::SetLogins(&new, &old), vec![])
            .await
        {
            Err(AccountError::Busy) => {}
            outcome => return outcome,
        }
    }
    Err(AccountError::Busy)
}

/// Revokes a device password with its sessions, tokens, push registrations and invitations. An
/// unknown id is no error.
///
/// # Errors
/// See [`AccountError`].
pub async fn revoke(host: &impl AccountEnvironment, address: &BareJid, id: &str) -> Outcome {
    let revocation = Revocation {
        device: Some(id.to_owned()),
        ..Revocation::default()
    };

    for _ in 0..ATTEMPTS_MAX {
        let old = host.exists(address).await?.ok_or(AccountError::Unknown)?;
        let mut new = old.clone();
        new.devices.retain(|device| device.id != id);
        let mut writes = revocation.writes(host, address).await?;
        let mut clients = TOKENS.all(address).read(host).await?;
        clients.retain(|(_, tokens)| tokens.device_password.as_deref() == Some(id));
        writes.extend(
            clients
                .iter()
                .map(|(client, _)| TOKENS.remove(address, client)),
        );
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
