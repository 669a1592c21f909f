//! Adds and revokes device passwords ([`crate::sasl::device_passwords`]).

use jid::BareJid;

use super::access::ATTEMPTS_MAX;
use super::{AccountEnvironment, AccountError, Change, Outcome, Revocation, fields};
use crate::sasl::Credentials;
use crate::sasl::device_passwords::{DEVICE_PASSWORDS_MAX, DevicePassword, EXPIRING_MAX};
use crate::sasl::tokens::{self, ClientTokens};
use crate::store::{Query, Write};

/// Adds a device password. `seen` is the account as it was before its user was authenticated.
///
/// # Errors
/// [`AccountError::TooManyDevices`], or [`AccountError::Unknown`] if the account has lost its access since `seen`.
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
        let old = host.exists(address).await?.filter(is_same).ok_or(AccountError::Unknown)?;
        let mut new = old.clone();
        new.devices.retain(|other| other.id != device.id && other.is_valid(host.now()));
        let is_alike = |other: &DevicePassword| other.expires.is_some() == device.expires.is_some();
        let count = new.devices.iter().filter(|other| is_alike(other)).count();
        match (device.expires, new.devices.iter().position(is_alike)) {
            (None, _) if count >= DEVICE_PASSWORDS_MAX => return Err(AccountError::TooManyDevices(count)),
            (Some(_), Some(oldest)) if count >= EXPIRING_MAX => drop(new.devices.remove(oldest)),
            _ => {}
        }
        new.devices.push(device.clone());
        match host.change(address, Change::SetLogins(&new, &old), vec![]).await {
            Err(AccountError::Busy) => {}
            outcome => return outcome,
        }
    }
    Err(AccountError::Busy)
}

/// Revokes a device password with its sessions, tokens, push registrations and invitations. An unknown id is no error.
///
/// # Errors
/// See [`AccountError`].
pub async fn revoke(host: &impl AccountEnvironment, address: &BareJid, id: &str) -> Outcome {
    let revocation = Revocation { device: Some(id.to_owned()), ..Revocation::default() };
    let key = || tokens::key(address.as_str());
    let is_of_device = |json: &[u8]| {
        serde_json::from_slice::<ClientTokens>(json).is_ok_and(|it| it.device_password.as_deref() == Some(id))
    };
    for _ in 0..ATTEMPTS_MAX {
        let old = host.exists(address).await?.ok_or(AccountError::Unknown)?;
        let mut new = old.clone();
        new.devices.retain(|device| device.id != id);
        let mut writes = revocation.writes(host, address).await?;
        let clients =
            fields(host, Query::Map(key())).await?.into_iter().filter(|(_, json)| is_of_device(json));
        writes.extend(clients.map(|(client, _)| Write::RemoveField(key(), client)));
        match host.change(address, Change::SetLogins(&new, &old), writes).await {
            Ok(()) => return revocation.enforce(host, address).await,
            Err(AccountError::Busy) => {}
            Err(error) => return Err(error),
        }
    }
    Err(AccountError::Busy)
}
