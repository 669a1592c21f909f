//! The number of accounts that a domain may have.

use super::{AccountEnvironment, AccountError, Outcome, with_lock};
use crate::model::domains::DomainState;
use crate::store::{StoreError, Write};

/// Runs the creation of `new` accounts if the domain `name` can have them. A lock keeps
/// simultaneous creations within the quota. `count` asks the provider for the number of accounts.
/// It runs only under that lock. `creation` gets the lock's condition.
///
/// # Errors
/// [`AccountError::Domain`], or the error of the creation.
pub async fn within_quota(
    host: &impl AccountEnvironment,
    name: &str,
    new: u64,
    count: impl Future<Output = Result<u64, StoreError>>,
    creation: impl AsyncFnOnce(Option<Write>) -> Outcome,
) -> Outcome {
    let accounts_max = match host.options().domain(name) {
        Some(domain) if domain.state == DomainState::Removing => {
            return Err(AccountError::Domain(
                domain.unavailability().unwrap_or_default(),
            ));
        }
        domain => domain.and_then(|domain| domain.quota.accounts_max),
    };
    let Some(accounts_max) = accounts_max else {
        return creation(None).await;
    };
    let counted = async |condition| match count.await? {
        count if count + new > accounts_max => Err(AccountError::Domain(format!(
            "{name} has reached its quota of {accounts_max} accounts. \
                 An administrator must remove an account or raise the quota."
        ))),
        _ => creation(Some(condition)).await,
    };
    with_lock(host, &format!("{name}/quota"), counted).await?
}
