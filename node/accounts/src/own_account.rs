//! The change of the password that users perform on their own accounts.

use jid::BareJid;
use muster_proto::accounts::{AccountError, Operation, Outcome};
use muster_proto::options::Options;
use muster_proto::sasl::Credentials;
use muster_proto::store::StoreError;

use super::users::Users;

/// Whether the password of an account is set in this server, and not in a directory or
/// at a login service.
pub fn has_local_password(options: &Options, account: &BareJid, found: &Credentials) -> bool {
    let domain = options.domain(account.domain().as_str());
    found.external.is_none() && domain.is_some_and(|domain| !domain.provider.is_read_only)
}

/// Sets the password of a user who has proved the current one. As each new password, it
/// revokes all other access.
///
/// `seen` are the credentials before that proof. So a thief who knows the old password cannot
/// overwrite a simultaneous reset.
///
/// # Errors
/// [`AccountError::Busy`] if the credentials have changed since. Otherwise as
/// [`run`](muster_proto::accounts::run).
pub async fn change_password(
    users: &Users,
    account: &BareJid,
    seen: &Credentials,
    password: &str,
) -> Outcome {
    let new = users
        .derive(account, password)
        .await
        .map_err(|error| StoreError::Failed(error.to_string()));
    let new = new.map_err(AccountError::Store)?;

    let operation = Operation::SetPassword {
        new,
        by: None,
        expected: Some(Box::new(seen.clone())),
    };
    muster_proto::accounts::run(&users.host, account, operation).await
}
