//! Changes that revoke access: a new password, a revoked device, the revocation of all access.
//!
//! The batch that changes the credentials also records a [`Revocation`]. The session of the account ends the streams and the push
//! registrations, and then removes the record.

use jid::{BareJid, Jid};
use serde::{Deserialize, Serialize};

use super::records;
use super::{AccountEnvironment, AccountError, Change, Message, Outcome, PAGE_SIZE};
use crate::invitations::{INVITATIONS, ISSUED_INVITATIONS, Invitation, Token};
use crate::machine::{Order, SessionId, Timestamp};
use crate::sasl::{Credentials, tokens};
use crate::session::Resource;
use crate::store::{StoreError, Write, table};

table! {
    /// The revocations that no session has confirmed, by address and device.
    pub REVOCATIONS: Map<str, Revocation> = "revocations", Codec::JSON,
    owner: Domain, removal: Keep, moved: No, readers: None, damaged: Skip, flags: [Access];
}

/// The number of attempts to change credentials that other operations change at the same time.
pub(super) const ATTEMPTS_MAX: usize = 8;

/// The clients of an account that lose their access.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocation {
    /// Only this device: see [`tokens::is_device`].
    pub device: Option<String>,
    /// The session with this number continues.
    pub except: Option<SessionId>,
    /// Sessions that began after this time continue. Only a repeated order has a time.
    pub until: Option<Timestamp>,
}

impl Revocation {
    /// Whether the revocation applies to data that this resource has created. Older data names no resource.
    pub fn covers(&self, resource: Option<&str>) -> bool {
        self.device.as_ref().zip(resource).is_none_or(|(device, name)| tokens::is_device(name, device))
    }

    /// Whether this session ends. A session that began after `date` has its number from a wrong clock, and ends too.
    pub fn ends(&self, client: &Resource, date: Timestamp) -> bool {
        self.covers(Some(client.jid.resource().as_str()))
            && self.except != Some(client.sid)
            && self.until.is_none_or(|until| {
                client.sid.started_at() <= until || crate::archive::is_ahead(client.sid.0, date)
            })
    }

    /// The write that removes the record.
    pub(crate) fn confirmation(&self, account: &BareJid) -> Write {
        REVOCATIONS.remove(account.domain().as_str(), &self.field(account))
    }

    fn field(&self, account: &BareJid) -> String {
        self.device.as_ref().map_or_else(|| account.to_string(), |device| format!("{account}/{device}"))
    }

    /// Whether a record revokes the session that this revocation spares. That session's own record remains after a failover.
    async fn is_overruled(
        &self,
        host: &impl AccountEnvironment,
        account: &BareJid,
    ) -> Result<bool, StoreError> {
        let (domain, field) = (account.domain().as_str(), self.field(account));
        // A damaged record counts too.
        Ok(REVOCATIONS.contains(domain, &field).read(host).await?
            && REVOCATIONS.get(domain, &field).read(host).await?.is_none_or(|it| it.except != self.except))
    }

    /// The writes that record the revocation and remove the invitations.
    pub(super) async fn writes(
        &self,
        host: &impl AccountEnvironment,
        account: &BareJid,
    ) -> Result<Vec<Write>, StoreError> {
        let mut writes = self.invitation_writes(host, account).await?;
        let record = Self { until: Some(host.now()), ..self.clone() };
        writes.push(REVOCATIONS.set(account.domain().as_str(), &self.field(account), &record));
        Ok(writes)
    }

    /// The writes that remove the open invitations and their reserved names.
    pub(super) async fn invitation_writes(
        &self,
        host: &impl AccountEnvironment,
        account: &BareJid,
    ) -> Result<Vec<Write>, StoreError> {
        let removal = |(id, invitation): (String, Invitation)| {
            let is_covered = self.covers(invitation.resource.as_deref());
            let token = Token::stored(account.clone(), id);
            if is_covered { invitation_removal(&token, invitation, host.now()) } else { vec![] }
        };

        let stored = INVITATIONS.all(account).read(host).await?;
        let mut writes: Vec<_> = stored.into_iter().flat_map(removal).collect();
        if self.device.is_none() {
            writes.extend(issued_invitation_removals(host, account).await?);
        }
        Ok(writes)
    }

    /// Sends the recorded revocation to the session.
    pub(super) async fn enforce(self, host: &impl AccountEnvironment, account: &BareJid) -> Outcome {
        if !host.has_cluster() {
            return Ok(());
        }
        let order = Message::Order(account.clone(), Order::Revoke(self.clone()));
        let is_handled = host.deliver(vec![Message::Barrier, order]).await;
        // A session may have made an invitation just before its end.
        let late = self.invitation_writes(host, account).await?;
        if !late.is_empty() {
            host.write(late).await?;
        }
        is_handled.then_some(()).ok_or(AccountError::Unconfirmed)
    }
}

/// The writes that remove an invitation and its reserved name. A used invitation stays.
fn invitation_removal(token: &Token, mut invitation: Invitation, now: Timestamp) -> Vec<Write> {
    if invitation.used_by.is_some() {
        return vec![];
    }
    // Another invitation may have reserved the name of an expired invitation.
    invitation.name.take_if(|_| invitation.expires <= now);
    invitation.removal_writes(token)
}

/// The writes that remove the open invitations which an administrator has made for other owners.
pub(super) async fn issued_invitation_removals(
    host: &impl AccountEnvironment,
    administrator: &BareJid,
) -> Result<Vec<Write>, StoreError> {
    let mut writes = vec![];
    for field in ISSUED_INVITATIONS.all_names(administrator).read(host).await? {
        if let Some(token) = Token::from_path(&field)
            && let Some(invitation) = INVITATIONS.get(&token.owner, &token.id).read(host).await?
        {
            writes.extend(invitation_removal(&token, invitation, host.now()));
        }
        writes.push(ISSUED_INVITATIONS.remove(administrator, &field));
    }
    Ok(writes)
}

pub(super) async fn set_password(
    host: &impl AccountEnvironment,
    address: &BareJid,
    new: &Credentials,
    by: Option<SessionId>,
) -> Outcome {
    let revocation = Revocation { except: by, ..Revocation::default() };
    // A session must not overwrite a change that revokes this session. So it gets one attempt, and only while no such record exists.
    let is_revoked =
        async || Ok::<_, StoreError>(by.is_some() && revocation.is_overruled(host, address).await?);
    for _ in 0..if by.is_some() { 1 } else { ATTEMPTS_MAX } {
        let was_revoked = is_revoked().await?;
        let old = host.exists(address).await?.ok_or(AccountError::Unknown)?;
        if was_revoked || is_revoked().await? {
            break;
        }
        let mut writes = revocation.writes(host, address).await?;
        writes.extend(records::login_removals(address));
        match host.change(address, Change::SetPassword(new, &old), writes).await {
            Ok(()) => return revocation.enforce(host, address).await,
            Err(AccountError::Busy) => {}
            Err(error) => return Err(error),
        }
    }
    Err(AccountError::Busy)
}

/// Erases everything that lets a client in without the main login. The password, the subject and the TOTP secret stay.
pub(super) async fn revoke_all(host: &impl AccountEnvironment, address: &BareJid) -> Outcome {
    let revocation = Revocation::default();

    for _ in 0..ATTEMPTS_MAX {
        let old = host.exists(address).await?.ok_or(AccountError::Unknown)?;
        let new = Credentials { devices: vec![], ..old.clone() };
        let mut writes = revocation.writes(host, address).await?;
        writes.extend(records::login_removals(address));

        match host.change(address, Change::SetLogins(&new, &old), writes).await {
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
    let revocation = Revocation { device: Some(device), ..Revocation::default() };
    let mut writes = revocation.writes(host, address).await?;
    writes.push(tokens::TOKENS.remove(address, &client));
    host.write(writes).await?;
    revocation.enforce(host, address).await
}

/// Repeats the revocations that no session has confirmed.
pub(super) async fn resume(host: &impl AccountEnvironment, domain: &str) -> Result<(), StoreError> {
    let mut pages = REVOCATIONS.raw().pages(domain, PAGE_SIZE);
    let order = |(name, json): (String, Vec<u8>)| {
        let address = Jid::stored(&name).ok()?;
        // A damaged record revokes all access of its device or account.
        let all = || Revocation {
            device: address.resource().map(|it| it.as_str().into()),
            ..Revocation::default()
        };
        let revocation = REVOCATIONS.decode_value(domain, &name, json).ok()?.unwrap_or_else(all);
        Some(Message::Order(address.into_bare(), Order::Revoke(revocation)))
    };
    while let Some(page) = pages.next(host).await? {
        host.deliver(page.into_iter().filter_map(order).collect()).await;
    }
    Ok(())
}
