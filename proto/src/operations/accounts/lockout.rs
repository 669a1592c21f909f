//! Finds the changes that would leave the cluster or a domain without an administrator who can
//! log in.
//!
//! The check takes no lock. It prevents one person's mistake, and the command line repairs the
//! result of two simultaneous changes.

use std::collections::BTreeSet;

use jid::BareJid;

use super::AccountEnvironment;
use crate::model::groups::{GroupId, Role};
use crate::model::sasl::Source;
use crate::operations::groups;
use crate::store::StoreError;

/// A change that can take away the access of an administrator.
#[derive(Clone, Copy)]
pub enum Loss<'a> {
    /// The account is disabled or removed.
    Account(&'a BareJid),
    /// The domain of this name is suspended or removed.
    Domain(&'a str),
    /// These members lose the role of the group. `None`: all members do.
    Group(&'a GroupId, Option<&'a [BareJid]>),
    /// The settings change.
    Settings {
        /// The new list of administrators.
        admins: &'a [BareJid],
        /// The sources of accounts that are removed, each with its domain.
        removed_sources: &'a [(String, Source)],
    },
}

impl Loss<'_> {
    /// Whether a domain has an administrator who can log in, and has none after the change.
    /// `None` stands for the cluster, whose administrators do not count for a domain.
    ///
    /// # Errors
    /// The store or the provider of an account has failed.
    pub async fn locks_out(
        self,
        host: &impl AccountEnvironment,
        domain: Option<&str>,
    ) -> Result<bool, StoreError> {
        Ok(!has_administrator(host, domain, Some(self)).await?
            && has_administrator(host, domain, None).await?)
    }
}

async fn has_administrator(
    host: &impl AccountEnvironment,
    domain: Option<&str>,
    loss: Option<Loss<'_>>,
) -> Result<bool, StoreError> {
    let options = host.options();
    let mut named = BTreeSet::from_iter(match (loss, domain) {
        (Some(Loss::Settings { admins, .. }), _) => admins.to_vec(),
        (_, Some(name)) => options
            .domain(name)
            .map(|it| it.admins.clone())
            .unwrap_or_default(),
        (_, None) => options.roles.admins.clone(),
    });
    if let Some(name) = domain {
        let settings = options.runtime_settings.for_domain(name);
        named.extend(settings.admins.iter().flat_map(|it| BareJid::stored(it)));
    }
    for account in &named {
        if can_log_in(host, account, loss).await? {
            return Ok(true);
        }
    }

    let role = domain.map_or(Role::ClusterAdmin, |_| Role::DomainAdmin);
    for account in &options.groups.role_holders() {
        if domain.is_none_or(|name| account.domain().as_str() == name)
            && keeps_role(host, account, role, loss).await?
            && can_log_in(host, account, loss).await?
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether a group gives an account this role after the change.
async fn keeps_role(
    host: &impl AccountEnvironment,
    account: &BareJid,
    role: Role,
    loss: Option<Loss<'_>>,
) -> Result<bool, StoreError> {
    let has_role = host.options().groups.has_role(account, role);
    let Some(Loss::Group(lost, members)) = loss.filter(|_| has_role) else {
        return Ok(has_role);
    };
    if members.is_some_and(|members| !members.contains(account)) {
        return Ok(true);
    }

    for id in groups::of_account(host, account).await? {
        if id != *lost && groups::get(host, &id).await?.and_then(|it| it.role) == Some(role) {
            return Ok(true);
        }
    }
    Ok(false)
}

async fn can_log_in(
    host: &impl AccountEnvironment,
    account: &BareJid,
    loss: Option<Loss<'_>>,
) -> Result<bool, StoreError> {
    let options = host.options();
    let domain = account.domain().as_str();
    let (is_lost, removed_sources) = match loss {
        Some(Loss::Account(lost)) => (lost == account, &[][..]),
        Some(Loss::Domain(lost)) => (lost == domain, &[][..]),
        Some(Loss::Settings {
            removed_sources, ..
        }) => (false, removed_sources),
        Some(Loss::Group(..)) | None => (false, &[][..]),
    };
    if is_lost || options.domain(domain).is_none() || options.unavailability(domain).is_some() {
        return Ok(false);
    }
    // Only its home knows the state of an account.
    if options.foreign_home(account).is_some() {
        return Ok(true);
    }

    let is_removed = |source| removed_sources.contains(&(domain.to_owned(), source));
    let found = host.exists(account).await?;
    Ok(
        found
            .is_some_and(|it| !it.disabled && !it.external.is_some_and(|it| is_removed(it.source))),
    )
}
