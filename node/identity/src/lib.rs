//! The systems that identify users: LDAP directories, web services, OpenID providers and JWTs.
//!
//! Each is an `AccountSource`. [`provider`] builds the provider of a domain's accounts from
//! its settings.

pub mod auth_password;
pub mod cancellations;
mod http;
pub mod ldap;
pub mod logout;
pub mod refresh_tokens;
mod tokens;
mod web_client;

use std::error::Error;
use std::sync::Arc;

use muster_actors::storage::Storage;
use muster_actors::{AccountSource, Accounts, StoredAccounts};
use muster_base::setup::SetupError;
use muster_config::{AccountSources, Config};
use muster_proto::federation::Federation;

/// The id of all users of a source that has no ids. An empty id would let any source
/// claim the account.
pub const NO_ID: &str = "-";
/// The length of the claim `sub` (OpenID Connect Core §2).
pub const SUBJECT_BYTES_MAX: usize = 255;

/// A source of accounts cannot be prepared.
#[derive(Debug, thiserror::Error)]
#[error("accounts.{table} of {domain}: {problem}")]
pub struct SourceError {
    domain: String,
    table: &'static str,
    problem: Box<dyn Error + Send + Sync>,
}

impl From<SourceError> for SetupError {
    fn from(error: SourceError) -> Self {
        Self::Source(error.into())
    }
}

/// Checks that the sources of all domains in a configuration can be prepared. It
/// connects to none of them.
///
/// # Errors
/// A setting of a source is invalid, or one of its files is unusable.
pub fn check(config: &Config) -> Result<(), SourceError> {
    for (domain, settings) in &config.account_sources {
        if let Some(Err(error)) = settings
            .ldap
            .as_ref()
            .map(|it| muster_ldap::Directory::new(domain, it))
        {
            return Err(SourceError {
                domain: domain.clone(),
                table: "ldap",
                problem: error.into(),
            });
        }
        sources(
            domain,
            &AccountSources {
                ldap: None,
                ..settings.clone()
            },
            &config.options.federation,
        )?;
    }
    Ok(())
}

/// The provider of a domain, without using the network. `None`: the domain has only local accounts.
///
/// # Errors
/// A setting is invalid, or a file is unusable.
pub fn provider(
    domain: &str,
    settings: &AccountSources,
    rules: &Federation,
    storage: Arc<dyn Storage>,
) -> Result<Option<Arc<dyn Accounts>>, SourceError> {
    let sources = sources(domain, settings, rules)?;
    Ok((!sources.is_empty()).then(|| StoredAccounts::with_sources(storage, sources)))
}

/// The sources of a domain, in the order in which a login asks them. `rules` limit the addresses
/// that a source can name.
///
/// # Errors
/// A setting is invalid, or a file is unusable.
pub fn sources(
    domain: &str,
    settings: &AccountSources,
    rules: &Federation,
) -> Result<Vec<Arc<dyn AccountSource>>, SourceError> {
    let failed = |table, problem: Box<dyn Error + Send + Sync>| SourceError {
        domain: domain.to_owned(),
        table,
        problem,
    };
    let mut sources = Vec::<Arc<dyn AccountSource>>::new();
    if let Some(settings) = &settings.ldap {
        let directory = muster_ldap::Directory::new(domain, settings);
        let directory = directory.map_err(|error| failed("ldap", error.into()))?;
        directory.monitor();
        sources.push(Arc::new(ldap::LdapSource::new(directory)));
    }
    if let Some(settings) = &settings.http {
        sources.push(Arc::new(http::HttpSource::new(settings)));
    }
    if let Some(tokens) = tokens::TokenSource::new(domain, settings, rules)
        .map_err(|error| failed("jwt", error.into()))?
    {
        sources.push(Arc::new(tokens));
    }
    Ok(sources)
}
