//! Changes of the settings of a domain, and the removal of an account's groups and roles. They run
//! only at the primary site.

use jid::BareJid;

use super::{AccountEnvironment, AccountError, Outcome};
use crate::model::revisions::{Revision, Stored, Subject};
use crate::model::runtime_settings::SETTINGS;
use crate::operations::groups;
use crate::operations::lock::with_lock;
use crate::operations::names::{self, announce};
use crate::store::Write;

/// Stores or removes a field of the settings of a domain, completes the draft of its revision, and
/// tells the nodes of all sites.
pub async fn configure(
    host: &impl AccountEnvironment,
    domain: &str,
    field: &str,
    json: Option<String>,
    draft: &mut Revision,
) -> Outcome {
    (draft.subject, draft.domain) = (Subject::Commands, Some(domain.to_owned()));
    let is_tenant = draft.is_tenant;
    let mut write = async |condition: Option<Write>| {
        let old = SETTINGS.raw().get(domain, field).read(host).await?;
        let value = |json| {
            (
                field.to_owned(),
                Stored::Plain(serde_json::from_slice(json).unwrap_or_default()),
            )
        };
        let values = [old.as_deref(), json.as_deref().map(str::as_bytes)]
            .map(|it| it.map(value).into_iter().collect());
        let mut writes = draft.writes(host, domain, values).await?;
        if !writes.is_empty() {
            writes.push(SETTINGS.set_or_remove(domain, field, json.as_ref()));
            host.write(condition.into_iter().chain(writes).collect())
                .await?;
        }
        Outcome::Ok(())
    };
    // With the lock, a tenant competes only once for the number of the next revision.
    if is_tenant {
        with_lock(host, domain, async |condition| write(Some(condition)).await).await??
    } else {
        write(None).await?
    }
    announce(host, domain, field, json).await
}

/// Revokes the rights of a destroyed room, or of an account that another site has closed.
pub(super) async fn revoke_all(host: &impl AccountEnvironment, address: &BareJid) -> Outcome {
    if host
        .options()
        .conference(address.domain().as_str())
        .is_some()
        && address.node().is_some()
    {
        return names::retire(host, &address.into()).await;
    }
    // The request is late, and the name has a new account.
    if host.exists(address).await?.is_some() {
        return Ok(());
    }
    groups::leave_all(host, address).await?;
    names::revoke(host, &address.into())
        .await?
        .then_some(())
        .ok_or(AccountError::Unconfirmed)
}
