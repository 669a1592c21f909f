//! Finds or creates the account of a user whom a token has identified.

use jid::BareJid;
use serde::{Deserialize, Serialize};

use super::access::ATTEMPTS_MAX;
use super::{AccountEnvironment, AccountError, Change, mirror};
use crate::sasl::bearer::BearerError;
use crate::sasl::{Credentials, External, Source};

/// The user of a valid token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The account that the token names.
    pub account: BareJid,
    /// The source that must manage the account.
    pub source: Source,
    /// The id of the user in that source. It creates a missing account. `None`: the
    /// account must exist.
    pub id: Option<String>,
    /// The subject of the token, if it differs from `id`. The first login binds the account to it.
    pub subject: Option<String>,
}

impl From<AccountError> for BearerError {
    fn from(error: AccountError) -> Self {
        match error {
            AccountError::Store(_)
            | AccountError::Busy
            | AccountError::Site(_)
            | AccountError::Elsewhere(_)
            | AccountError::NotPurged
            | AccountError::Unconfirmed => Self::Unavailable(error.to_string()),
            error => Self::Invalid(error.to_string()),
        }
    }
}

/// The credentials of the user's account, which can be disabled. The first login creates or
/// binds the account.
///
/// # Errors
/// The account is local, belongs to another source or another user, or does not exist. Or the
/// store is unavailable.
pub async fn admit(
    host: &impl AccountEnvironment,
    user: &Identity,
) -> Result<Credentials, BearerError> {
    let refuse = |why: &str| Err(BearerError::Invalid(why.to_owned()));
    for _ in 0..ATTEMPTS_MAX {
        let found = host
            .exists(&user.account)
            .await
            .map_err(AccountError::from)?;
        let claimed =
            found.filter(|found| !found.external.as_ref().is_some_and(External::is_unclaimed));
        let found = match (claimed, &user.id) {
            (Some(found), _) => found,
            (None, Some(id)) => {
                mirror::mirror(host, &user.account, &External::new(user.source, id)).await?
            }
            (None, None) => return refuse("the directory has no user of this name"),
        };
        let Some(external) = found
            .external
            .as_ref()
            .filter(|external| external.source == user.source)
        else {
            return refuse("an account of this name exists, and it has another kind of login");
        };
        if found.subject.is_some() && user.subject.is_none() {
            return refuse("the account is bound to a subject, and the token lacks the claim sub");
        }
        let is_other_subject = found.subject.is_some() && found.subject != user.subject;
        if is_other_subject || user.id.as_ref().is_some_and(|id| *id != external.id) {
            return refuse("the account belongs to another user who had this name before");
        }
        // The id of an OpenID user is the subject.
        if found.disabled || found.subject.is_some() || user.source == Source::Oidc {
            return Ok(found);
        }
        // Only the name connects this token with the account.
        if host.options().is_named_in_settings(&user.account) {
            return Err(AccountError::HasRole.into());
        }
        // The users of a directory do not choose their names, so their roles from groups
        // allow a first binding.
        if host.options().has_role(&user.account)
            && (user.subject.is_none() || user.source != Source::Ldap)
        {
            return refuse(
                "the account has a role, and is not bound to a subject; bind it with `muster user link --subject`",
            );
        }
        if user.subject.is_none() {
            return Ok(found);
        }
        let bound = Credentials {
            subject: user.subject.clone(),
            ..found.clone()
        };
        match host
            .change(&user.account, Change::SetLogins(&bound, &found), vec![])
            .await
        {
            Ok(()) => return Ok(bound),
            Err(AccountError::Busy) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(AccountError::Busy.into())
}
