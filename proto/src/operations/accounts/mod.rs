//! Operations on accounts: creation, changes of access, and removal.
//!
//! Registration, ad-hoc commands, the API and the command line all use these operations. An
//! operation takes several steps, and reaches the store, the provider of accounts and the
//! cluster only through an [`AccountEnvironment`]. The store records unfinished work, and
//! [`resume`] completes it.

mod access;
pub mod confirmation;
mod creation;
pub mod device_passwords;
pub mod familiar_addresses;
pub mod files;
mod former;
mod holders;
mod lockout;
pub mod mirror;
mod quota;
mod removal;
pub mod restored_contacts;
mod retirement;
mod rights;
pub mod single_sign_on;
mod suspension;

use std::time::Duration;

use jid::BareJid;

use crate::model::accounts::orders::{ORDERS, PendingOrder};
use crate::model::accounts::{
    AccountEnvironment, AccountError, Change, Operation, Outcome, Revocation, StateChange,
};
use crate::operations::groups;
pub use crate::operations::lock::{LOCK, with_lock};
use crate::store::StoreError;
use creation::Creator;
pub use creation::{create_invited, invitation, register, register_uninvited};
pub use former::FormerAccount;
pub use holders::holder_writes;
pub use lockout::Loss;
pub use quota::within_quota;
pub use removal::{
    REMOVALS, forget_lost, forget_removed, is_being_forgotten, is_recorded as is_being_removed,
    remove_lost, removed_at,
};
pub use retirement::{former_address, retired_address};
pub use rights::configure;

/// The number of entries that an operation reads and handles at once.
pub(super) const PAGE_SIZE: usize = 256;
/// The time between two attempts of a step.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Runs an operation on an account.
///
/// # Errors
/// See [`AccountError`]. After an error of the store the operation may have taken effect.
pub async fn run(
    host: &impl AccountEnvironment,
    account: &BareJid,
    operation: Operation,
) -> Outcome {
    match operation {
        Operation::Create(credentials) => {
            creation::create(host, account, &credentials, Creator::Administrator, vec![]).await
        }
        Operation::ClaimName => host.claim_name(account).await,
        Operation::SetPassword { new, by, expected } => {
            access::set_password(host, account, &new, by, expected.as_deref()).await
        }
        Operation::Disable(reason) => {
            suspension::set_state(host, account, Change::Disable(reason.as_ref())).await
        }
        Operation::Enable => suspension::set_state(host, account, Change::Enable).await,
        Operation::RevokeAccess => access::revoke_all(host, account).await,
        Operation::RevokeDevice { client, device, .. } => {
            access::revoke_device(host, account, client, device).await
        }
        Operation::Redeem(token) => creation::redeem(host, account, &token).await,
        // The next synchronisation would bring the account back. Only an
        // administrator erases its data.
        Operation::Close
            if host
                .exists(account)
                .await?
                .is_some_and(|found| found.external.is_some()) =>
        {
            Err(AccountError::ReadOnly)
        }
        Operation::Close
            if host.options().is_cluster_admin(account)
                && Loss::Account(account).locks_out(host, None).await? =>
        {
            let why = "This is the last administrator of the server. First make another account an administrator.";
            Err(AccountError::Domain(why.into()))
        }
        Operation::Close => removal::close(host, account).await,
        Operation::Purge => removal::purge(host, account).await,
        Operation::Configure(field, json, mut draft) => {
            configure(host, account.domain().as_str(), &field, json, &mut draft).await
        }
        Operation::RevokeRights => rights::revoke_all(host, account).await,
        Operation::Remove => {
            removal::close(host, account).await?;
            removal::purge(host, account).await
        }
    }
}

/// Work that [`resume`] has tried in vain. It stays recorded, and the next call tries again.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unfinished {
    /// A holder of a right of a removed account has not confirmed the removal.
    #[error("the removal of an account is not confirmed by all nodes, sites, rooms and contacts")]
    UnconfirmedRemoval,
    /// The removal of an account has failed with this error.
    #[error("the removal of an account is not complete: {0}")]
    Removal(AccountError),
    /// The store of uploaded files has not deleted a file.
    #[error("a file of a removed account cannot be deleted; check [upload] and the log")]
    FileDeletion,
}

/// Continues the operations of a domain that a fault has interrupted, or that the command line
/// began without a node. Returns one piece of work that has failed again, if there is any.
///
/// # Errors
/// The store failed. The work stays recorded.
pub async fn resume(
    host: &impl AccountEnvironment,
    domain: &str,
) -> Result<Option<Unfinished>, StoreError> {
    resume_orders(host, domain).await?;
    groups::resume(host, domain).await?;
    let removal = removal::resume(host, domain).await?;
    let deletion = files::delete_due(host, domain).await?;
    Ok(removal.or(deletion))
}

/// Repeats the orders of a domain that no session entity has confirmed.
async fn resume_orders(host: &impl AccountEnvironment, domain: &str) -> Result<(), StoreError> {
    let mut pages = ORDERS.raw().pages(domain, PAGE_SIZE);

    while let Some(mut page) = pages.next(host).await? {
        page.sort();
        let mut messages = vec![];
        let mut restored_accounts = vec![];

        for (field, json) in page {
            let parts = Vec::from_iter(field.splitn(4, '/'));
            let Some(account) = parts.get(1).and_then(|name| BareJid::stored(name).ok()) else {
                continue;
            };

            // The field stands in for a damaged value. A damaged revocation revokes all access of
            // its device or account.
            let of_field = match parts[..] {
                ["access", _, "revoke", ..] => {
                    let device = parts.get(3).map(|id| (*id).to_owned());
                    PendingOrder::Revoke(Revocation {
                        device,
                        ..Revocation::default()
                    })
                }
                ["access", _, "state", number] => {
                    let Ok(number) = number.parse() else { continue };
                    PendingOrder::CheckState(StateChange(number))
                }
                ["contacts", _] => {
                    restored_accounts.push(account);
                    continue;
                }
                _ => continue,
            };
            let order = ORDERS
                .decode_value(domain, &field, json)?
                .unwrap_or(of_field);
            messages.push(order.into_message(account));
        }

        host.deliver(messages).await;
        for account in &restored_accounts {
            restored_contacts::connect(host, account).await?;
        }
    }
    Ok(())
}
