//! Binds an account to a user of a source, or makes it local. The account keeps its data.
//!
//! No source can take over an account of another source, because equal names do not prove that two
//! users are one person. An administrator states that by a link.

use std::collections::BTreeMap;

use jid::BareJid;
use muster_api::addresses::GivenAddress;
use muster_config::AccountSources;
use muster_identity::{NO_ID, SUBJECT_BYTES_MAX};
use muster_proto::accounts::{AccountEnvironment, AccountError, Operation, mirror};
use muster_proto::authorization::{Principal, Scope, Target};
use muster_proto::sasl::bearer::BearerSupport;
use muster_proto::sasl::{Credentials, External, Source};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::users::{UserError, Users};

/// The number of accounts in one request.
pub const ACCOUNTS_MAX: usize = 100;
/// The text of [`UserError::NotInSource`].
pub(crate) const NO_USER: &str = "that source has no user of this name, or several";

/// The system that checks the logins of an account.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema, clap::ValueEnum,
)]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub enum SourceName {
    #[default]
    Local,
    Ldap,
    Oidc,
    Jwt,
    Http,
}

/// Accounts and their new source.
#[derive(Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LinkRequest {
    /// The new source. An account that becomes `local` has no password until one is set.
    pub source: SourceName,
    /// At most 100 accounts.
    pub accounts: Vec<LinkEntry>,
    /// Reports the results, and changes nothing.
    #[serde(default)]
    pub dry_run: bool,
    /// Also links administrators, and other accounts that the settings name. By
    /// default they are skipped.
    #[serde(default)]
    pub with_roles: bool,
    /// For `oidc`: an account without `subject` goes to the first user who logs in with its name.
    #[serde(default)]
    pub by_name: bool,
}

/// One account of a request.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LinkEntry {
    /// The address.
    #[schema(value_type = String)]
    pub jid: GivenAddress,
    /// The claim `sub` that the user's tokens must have.
    pub subject: Option<String>,
}

/// The results of a request.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct LinkReport {
    /// One entry for each account, sorted by address.
    pub accounts: Vec<LinkedAccount>,
    /// The number of entries that have failed.
    pub failed: usize,
}

/// The result for one account.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct LinkedAccount {
    /// The address.
    pub jid: String,
    /// In a dry run, the expected result.
    pub result: LinkResult,
    /// The reason of the result, or its consequence.
    pub note: Option<String>,
}

/// `unchanged`: the account belongs to this user already. `skipped`: it has a role, or the
/// source lacks its user.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub enum LinkResult {
    Linked,
    Unchanged,
    Skipped,
    Failed,
}

/// Links accounts of this site. The caller has checked that the principal may change each of them.
pub struct Linker<'a> {
    /// The accounts of this site.
    pub users: &'a Users,
    /// The administrator who asks.
    pub principal: Principal<'a>,
    /// The requested links.
    pub request: &'a LinkRequest,
    /// The settings of the sources, by domain.
    pub settings: BTreeMap<String, AccountSources>,
}

fn refusal(jid: &BareJid, why: &'static str) -> UserError {
    UserError::Source(jid.clone(), why)
}

/// Whether the account has this binding already. A request without a subject keeps the one that
/// a login has bound.
fn has_binding(old: &Credentials, new: &Credentials) -> bool {
    match (&old.external, &new.external) {
        (Some(known), Some(user)) => {
            known.source == user.source
                && (known.id == user.id || user.is_unclaimed())
                && (new.subject.is_none() || new.subject == old.subject)
        }
        (known, user) => known == user,
    }
}

impl Linker<'_> {
    /// Creates the account of a source's user before the first login.
    ///
    /// # Errors
    /// The address is invalid, or the account cannot be created. Or the source does not answer, has
    /// no enabled user of this name, or may not have this account.
    pub async fn create(&self, entry: &LinkEntry) -> Result<BareJid, UserError> {
        let jid = self.account(entry)?;
        let new = self
            .credentials(&jid, entry, &Credentials::default())
            .await?;
        self.check_roles(&jid, &new)?;
        if new.disabled {
            return Err(refusal(&jid, "the user is disabled in that source"));
        }
        self.users.run(jid, Operation::Create(Box::new(new))).await
    }

    /// Changes the source of an account. `audit` gets the old and the new credentials, and whether
    /// the change is confirmed.
    ///
    /// # Errors
    /// The account does not exist, the caller may not make this change, or the source or the
    /// store does not answer.
    pub async fn link(
        &self,
        entry: &LinkEntry,
        audit: impl FnOnce(&Credentials, &Credentials, bool),
    ) -> Result<(LinkResult, Option<&'static str>), UserError> {
        let host = &self.users.host;
        let jid = self.account(entry)?;
        let old = mirror::read(host, &jid)
            .await?
            .ok_or_else(|| UserError::Unknown(jid.clone()))?;
        if host.options().is_reserved(&jid) && !self.request.with_roles {
            return Ok((
                LinkResult::Skipped,
                Some("the account has a role; link it separately"),
            ));
        }
        let new = match self.credentials(&jid, entry, &old).await {
            Err(UserError::NotInSource(_)) => return Ok((LinkResult::Skipped, Some(NO_USER))),
            new => new?,
        };
        if has_binding(&old, &new) {
            return Ok((LinkResult::Unchanged, None));
        }
        // Other administrators cannot set the password of such an account, and so cannot
        // read its messages.
        if old.external.is_some() && !self.administers_cluster() {
            return Err(refusal(
                &jid,
                "only an administrator of the cluster can take an account from its source",
            ));
        }
        if new.external.as_ref().is_some_and(External::is_unclaimed) && !self.request.by_name {
            return Err(refusal(
                &jid,
                "give the user's subject, or link by name if users cannot choose their names at the provider",
            ));
        }
        self.check_roles(&jid, &new)?;
        if !self.request.dry_run {
            let outcome = mirror::set_source(host, &jid, &old, &new).await;
            audit(&old, &new, outcome.is_ok());
            match outcome {
                Err(AccountError::Unconfirmed) => {
                    return Ok((
                        LinkResult::Linked,
                        Some("its sessions end as soon as their node answers"),
                    ));
                }
                outcome => outcome.map_err(|error| UserError::Unavailable(jid, error))?,
            }
        }
        let note = match &new.external {
            _ if old.disabled && !old.awaits_confirmation() => Some("the account stays disabled"),
            Some(user) => (!user.is_active()).then_some("the user is disabled in that source"),
            None => Some("the account needs a new password"),
        };
        Ok((LinkResult::Linked, note))
    }

    fn account(&self, entry: &LinkEntry) -> Result<BareJid, UserError> {
        let address = entry.jid.parsed_bare();
        let address = address.map_err(|error| UserError::malformed(entry.jid.as_str(), error))?;
        self.users.account(&address)
    }

    fn administers_cluster(&self) -> bool {
        let options = self.users.host.options();
        Scope::ALL
            .into_iter()
            .all(|scope| options.allows(self.principal, scope, Target::Cluster))
    }

    /// The credentials for the new source. They have no keys and no device passwords.
    async fn credentials(
        &self,
        jid: &BareJid,
        entry: &LinkEntry,
        old: &Credentials,
    ) -> Result<Credentials, UserError> {
        let mut subject = entry.subject.clone();
        if subject
            .as_ref()
            .is_some_and(|it| !(1..=SUBJECT_BYTES_MAX).contains(&it.len()))
        {
            return Err(refusal(jid, "the subject is empty or too long"));
        }
        let providers = &self.users.host.providers;
        let domain = jid.domain().as_str();
        let oidc = self
            .settings
            .get(domain)
            .and_then(|sources| sources.oidc.as_ref());
        if let Some(oidc) = oidc.filter(|_| self.request.source != SourceName::Jwt) {
            subject = subject.map(|subject| oidc.user_id(&subject));
        }
        let sources = providers.sources(domain);
        let bearer = providers.capabilities(domain).bearer;
        let find = |kind| sources.iter().find(|source| source.kind() == kind);
        let absent = || {
            refusal(
                jid,
                "the domain does not have that source; add it to the settings first",
            )
        };
        let kept = Credentials {
            disabled: old.disabled && !old.awaits_confirmation(),
            reason: old.reason.clone(),
            generation: old.generation,
            ..Credentials::default()
        };
        let user = match self.request.source {
            SourceName::Local if subject.is_some() => {
                return Err(refusal(jid, "a local account has no subject"));
            }
            SourceName::Local => return Ok(kept),
            // The directory can give this user a role later, which the holder of the
            // subject would get.
            SourceName::Ldap | SourceName::Http
                if subject.is_some() && !self.administers_cluster() =>
            {
                return Err(refusal(
                    jid,
                    "only an administrator of the cluster can set the subject of this user",
                ));
            }
            name @ (SourceName::Ldap | SourceName::Http) => {
                let source = find(if name == SourceName::Ldap {
                    Source::Ldap
                } else {
                    Source::Http
                });
                let found = source
                    .ok_or_else(absent)?
                    .scram_keys(jid, jid.domain().as_str().into())
                    .await;
                let found =
                    found.map_err(|outage| UserError::SourceUnavailable(outage.reason.into()))?;
                found.ok_or_else(|| UserError::NotInSource(jid.clone()))?.0
            }
            _ if find(Source::Ldap).or(find(Source::Http)).is_some() => {
                return Err(refusal(
                    jid,
                    "in this domain, tokens identify the users of ldap or http; choose that source",
                ));
            }
            SourceName::Oidc if find(Source::Oidc).is_some() => {
                External::new(Source::Oidc, subject.take().unwrap_or_default())
            }
            SourceName::Jwt if bearer == BearerSupport::AlsoAsPassword => {
                External::new(Source::Jwt, NO_ID)
            }
            SourceName::Oidc | SourceName::Jwt => return Err(absent()),
        };
        Ok(Credentials { subject, ..kept }.mirroring(&user))
    }

    /// Refuses a link that would lock out an administrator, or give a tenant's source rights
    /// outside its domain.
    fn check_roles(&self, jid: &BareJid, new: &Credentials) -> Result<(), UserError> {
        let options = self.users.host.options();
        let domain = jid.domain().as_str();
        let Some(user) = new.external.as_ref().filter(|_| options.is_reserved(jid)) else {
            return Ok(());
        };
        let has_outside_role = options.has_cluster_role(jid)
            || options
                .administered_by(jid)
                .iter()
                .any(|other| other.name != domain);
        if has_outside_role
            && options
                .domain(domain)
                .is_some_and(|domain| domain.is_stored)
        {
            return Err(refusal(
                jid,
                "the account has a role outside its hosted domain, so it must stay local",
            ));
        }
        if user.is_unclaimed() || (user.source == Source::Jwt && new.subject.is_none()) {
            return Err(refusal(
                jid,
                "the account has a role, so it needs the user's subject",
            ));
        }
        Ok(())
    }
}
