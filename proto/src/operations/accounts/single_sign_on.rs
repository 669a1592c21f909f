//! Finds or creates the account of a user whom a token has identified.

use jid::BareJid;
use serde::{Deserialize, Serialize};

use super::access::ATTEMPTS_MAX;
use super::{AccountEnvironment, AccountError, Change, confirmation, mirror};
use crate::entities::machine::Timestamp;
use crate::model::accounts::revocation::ACCESS_REVOKED;
use crate::model::sasl::bearer::BearerError;
use crate::model::sasl::{Credentials, External, Source};

const TOO_OLD: &str = "the token is older than the end of the account's access";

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
    /// A second id of the user at the same issuer. An account that is bound to it admits the user too.
    #[serde(default)]
    pub alias: Option<String>,
    /// When the token was issued, if it says so.
    #[serde(default)]
    pub issued: Option<Timestamp>,
    /// The refresh token of a login in a browser, if the provider has issued one.
    #[serde(default)]
    pub refresh_token: Option<RefreshToken>,
}

/// A refresh token of an OpenID provider (RFC 6749 §1.5).
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefreshToken {
    /// The token.
    pub secret: String,
    /// The issuer and the id of the client that has got it.
    pub client: String,
    /// Its expiry, if the provider has named one.
    pub expires: Option<Timestamp>,
}

impl std::fmt::Debug for RefreshToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RefreshToken").finish_non_exhaustive()
    }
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

/// Whether no other user has had the name. Users can choose their names at a login service.
async fn may_create(host: &impl AccountEnvironment, user: &Identity) -> Result<bool, AccountError> {
    if mirror::is_unused(host, &user.account).await? {
        return Ok(true);
    }

    let external = External::new(user.source, user.id.as_deref().unwrap_or_default());
    let binding = Credentials {
        subject: user.subject.clone(),
        ..Credentials::default().mirroring(&external)
    };
    let is_identified = user.source == Source::Oidc || user.subject.is_some();
    let former = super::FormerAccount::select(&user.account)
        .read(host)
        .await?;
    Ok(is_identified && former.is_some_and(|it| it.had_binding(&binding)))
}

/// Refuses a token from before the removal of an account with its name, or from before the provider
/// ended the user's access.
async fn check_age(
    host: &impl AccountEnvironment,
    user: &Identity,
    found: Option<&Credentials>,
) -> Result<(), BearerError> {
    let removed = match found {
        Some(found) => found.generation,
        None => super::removed_at(host, &user.account)
            .await
            .map_err(AccountError::from)?,
    };
    let ended = found
        .and_then(|found| found.external.as_ref())
        .filter(|external| external.source == Source::Oidc && external.password_changed > 0)
        .map(|external| external.password_changed.saturating_mul(1_000));

    let why = match (user.issued, removed.max(ended)) {
        (Some(issued), Some(limit)) if issued.0 <= limit => TOO_OLD,
        (None, Some(_)) if found.is_none() => {
            "an account of this name was removed, and the token lacks the claim iat"
        }
        _ => return Ok(()),
    };
    Err(BearerError::Invalid(why.to_owned()))
}

/// The credentials of the user's account, which can be disabled. The first login creates or
/// binds the account. Each login is a [`confirmation`].
///
/// # Errors
/// The account is local, belongs to another source or another user, or does not exist. Or the
/// store is unavailable.
pub async fn admit(
    host: &impl AccountEnvironment,
    user: &Identity,
) -> Result<Credentials, BearerError> {
    let outcome = admit_as(host, user).await;
    if user.alias.is_none() || !matches!(outcome, Err(BearerError::Invalid(_))) {
        return outcome;
    }

    let mut other = user.clone();
    if other.subject.is_some() {
        other.subject = other.alias.take();
    } else {
        other.id = other.alias.take();
    }
    admit_as(host, &other).await
}

/// As [`admit`], for a JWT that also opens a local account. That account does not change, so it is
/// bound to no subject. Only its date shows that a token is not revoked, and not of an earlier user.
///
/// # Errors
/// As [`admit`], except for a local account whose name is not reserved.
pub async fn admit_also_local(
    host: &impl AccountEnvironment,
    user: &Identity,
) -> Result<Credentials, BearerError> {
    let refuse = |why: &str| Err(BearerError::Invalid(why.to_owned()));
    let account = &user.account;
    let Some(found) = host.exists(account).await.map_err(AccountError::from)? else {
        return admit(host, user).await;
    };

    let revoked = ACCESS_REVOKED.get(account).read(host).await;
    let revoked = revoked.map_err(AccountError::from)?.map(|date| date.0);
    let reused = found.generation.filter(|_| found.subject.is_none());
    match (user.issued, revoked.max(reused)) {
        (Some(issued), Some(limit)) if issued.0 <= limit => refuse(TOO_OLD),
        (None, Some(_)) => refuse(
            "the account's access was revoked or its name was used before, so the token needs the claim iat or the setting lifetime_seconds_max",
        ),
        _ if found.external.is_some() => admit(host, user).await,
        _ if host.options().is_reserved(account) => {
            refuse("a token opens no local account that has a role or that the settings name")
        }
        _ => Ok(found),
    }
}

/// As [`admit`], without the alias.
async fn admit_as(
    host: &impl AccountEnvironment,
    user: &Identity,
) -> Result<Credentials, BearerError> {
    let refuse = |why: &str| Err(BearerError::Invalid(why.to_owned()));
    for _ in 0..ATTEMPTS_MAX {
        let found = host
            .exists(&user.account)
            .await
            .map_err(AccountError::from)?;
        if found.is_none() && user.id.is_some() && !may_create(host, user).await? {
            return refuse(
                "another user had this name; an administrator can add the account with `muster user add --source`",
            );
        }
        check_age(host, user, found.as_ref()).await?;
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
        if user.source == Source::Oidc {
            match confirmation::confirm(host, &user.account, &found, user.issued).await {
                Ok(confirmed) => return Ok(confirmed),
                Err(AccountError::Busy) => continue,
                Err(error) if found.is_paused() => return Err(error.into()),
                // A login needs no write, so it works during an outage of the store.
                Err(_) => return Ok(found),
            }
        }
        if found.disabled || found.subject.is_some() {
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
