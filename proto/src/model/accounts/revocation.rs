//! The clients that a [`Revocation`] covers, and the writes that record it.

use jid::BareJid;

use super::orders::{ORDERS, PendingOrder};
use super::{AccountEnvironment, Outcome};
use crate::base::time::Timestamp;
use crate::model::invitations::{INVITATIONS, ISSUED_INVITATIONS, Invitation, Token};
use crate::model::order::Revocation;
use crate::model::sasl::tokens;
use crate::store::{StoreError, Write, table};

table! {
    /// A random number that each revocation replaces. A login that has given up its token compares
    /// it before it gets a session.
    pub LAST_REVOCATION: Document<u64> = "last-revocation", Codec::JSON,
    owner: Account, removal: Erase, moved: No, readers: None, damaged: Fail, backup: false;
    /// The date of the last revocation of all access. Muster cannot erase a JWT, so a login compares
    /// the date of its token with this one.
    pub ACCESS_REVOKED: Document<Timestamp> = "access-revoked", Codec::JSON,
    owner: Account, removal: Erase, moved: Last, readers: None, damaged: Fail, flags: [Access];
}

impl Revocation {
    /// Whether the revocation applies to data that this resource has created. Older data
    /// names no resource.
    pub fn covers(&self, resource: Option<&str>) -> bool {
        self.device
            .as_ref()
            .zip(resource)
            .is_none_or(|(device, name)| tokens::is_device(name, device))
    }

    /// Whether a record revokes the session that this revocation spares. That session's own record
    /// remains after a failover.
    pub(crate) async fn is_overruled(
        &self,
        host: &impl AccountEnvironment,
        account: &BareJid,
    ) -> Result<bool, StoreError> {
        let domain = account.domain().as_str();
        let field = PendingOrder::Revoke(self.clone()).field(account);
        let Some(json) = ORDERS.raw().get(domain, &field).read(host).await? else {
            return Ok(false);
        };

        // A damaged record counts too.
        let recorded = ORDERS.decode_value(domain, &field, json)?;
        Ok(!matches!(recorded, Some(PendingOrder::Revoke(other)) if other.except == self.except))
    }

    /// The writes that record the revocation and remove the invitations.
    pub(crate) async fn writes(
        &self,
        host: &impl AccountEnvironment,
        account: &BareJid,
    ) -> Result<Vec<Write>, StoreError> {
        let mut writes = self.invitation_writes(host, account).await?;
        let order = PendingOrder::Revoke(Self {
            until: Some(host.now()),
            ..self.clone()
        });
        writes.push(order.record(account));
        writes.push(LAST_REVOCATION.put(account, &host.random()));
        Ok(writes)
    }

    /// The writes that remove the open invitations and their reserved names.
    pub(crate) async fn invitation_writes(
        &self,
        host: &impl AccountEnvironment,
        account: &BareJid,
    ) -> Result<Vec<Write>, StoreError> {
        let removal = |(id, invitation): (String, Invitation)| {
            let is_covered = self.covers(invitation.resource.as_deref());
            let token = Token::stored(account.clone(), id);
            if is_covered {
                invitation_removal(&token, invitation, host.now())
            } else {
                vec![]
            }
        };

        let stored = INVITATIONS.all(account).read(host).await?;
        let mut writes: Vec<_> = stored.into_iter().flat_map(removal).collect();
        if self.device.is_none() {
            writes.extend(issued_invitation_removals(host, account).await?);
        }
        Ok(writes)
    }

    /// Sends the recorded revocation to the session.
    pub(crate) async fn enforce(
        self,
        host: &impl AccountEnvironment,
        account: &BareJid,
    ) -> Outcome {
        if !host.has_cluster() {
            return Ok(());
        }
        let outcome = PendingOrder::Revoke(self.clone()).send(host, account).await;
        // A session may have made an invitation just before its end.
        let late = self.invitation_writes(host, account).await?;
        if !late.is_empty() {
            host.write(late).await?;
        }
        outcome
    }
}

/// The writes that remove an invitation and its reserved name. A used invitation stays with
/// its owner, but the domain's index must not name a removed account.
fn invitation_removal(token: &Token, mut invitation: Invitation, now: Timestamp) -> Vec<Write> {
    if invitation.used_by.is_some() {
        return Vec::from_iter(invitation.index_removal(token));
    }
    // Another invitation may have reserved the name of an expired invitation.
    invitation.name.take_if(|_| invitation.expires <= now);
    invitation.removal_writes(token)
}

/// The writes that remove the open invitations which an administrator has made for other owners.
pub(crate) async fn issued_invitation_removals(
    host: &impl AccountEnvironment,
    administrator: &BareJid,
) -> Result<Vec<Write>, StoreError> {
    let mut writes = vec![];
    for field in ISSUED_INVITATIONS
        .all_names(administrator)
        .read(host)
        .await?
    {
        if let Some(token) = Token::from_path(&field)
            && let Some(invitation) = INVITATIONS.get(&token.owner, &token.id).read(host).await?
        {
            writes.extend(invitation_removal(&token, invitation, host.now()));
        }
        writes.push(ISSUED_INVITATIONS.remove(administrator, &field));
    }
    Ok(writes)
}
