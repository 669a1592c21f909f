//! The secrets of stored domains: passwords of their sources of accounts, keys of push
//! services, and certificates.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use muster_actors::System;
use muster_actors::storage::Storage;
use muster_base::secrets::load_server_secret;
use muster_certificates::Certificates;
use muster_config::{AccountSources, Config, FILE_SUFFIX, push_from_json, sources_from_json};
use muster_proto::accounts::AccountError;
use muster_proto::push::Provider;
use muster_proto::store::StoreError;
use muster_sites::HasSite;
use serde_json::Value;

use super::{DomainRecord, LoadError, StoredDomains};

/// The purpose of an uploaded certificate, and of one from ACME.
pub const CERTIFICATE: &str = "certificate";

/// The sources of accounts of a stored domain, for a command that runs beside a
/// node or without one.
///
/// # Errors
/// The store failed, or the secrets of the domain cannot be used.
pub async fn read_sources(
    config: &Config,
    storage: &dyn Storage,
    name: &str,
) -> Result<AccountSources, LoadError> {
    let records = super::record::read_records(storage, [name.to_owned()].into()).await;
    let record = records?.into_values().flatten().next();
    if record
        .as_ref()
        .is_some_and(|record| !record.secrets.is_empty())
    {
        load_server_secret(config)?;
    }
    let domains = StoredDomains::new(config, Certificates::load(config)?);
    domains.sources(name, &record.unwrap_or_default())
}

impl StoredDomains {
    /// The domains that have sealed secrets, with their records.
    pub fn with_secrets(&self) -> BTreeMap<String, Arc<DomainRecord>> {
        let has_secrets = |it: &DomainRecord| {
            !it.secrets.is_empty() || it.uploaded.is_some() || it.issued.is_some()
        };
        self.known()
            .records
            .clone()
            .into_iter()
            .filter(|(_, record)| has_secrets(record))
            .collect()
    }

    /// Reseals all domains, and returns the number of outdated ones. Other sites copy the records
    /// of the primary site.
    ///
    /// # Errors
    /// The store has failed, or a record cannot be sealed again.
    pub async fn reseal(&self, system: &System) -> Result<usize, AccountError> {
        let is_primary = system.options().sites.is_primary();
        let mut outdated = 0;
        if is_primary {
            // The lock waits for a change that still has the old key.
            self.change(system, "", None, Ok::<_, AccountError>).await?
        } else {
            system.site().copy.copy_shared().await;
            self.refresh().await?;
        }
        for (name, record) in self.with_secrets() {
            let is_outdated = self.resealed(&name, (*record).clone())? != *record;
            outdated += usize::from(is_outdated);
            if is_outdated && is_primary {
                self.change(system, &name, None, |record| {
                    record.map(|it| self.resealed(&name, it)).transpose()
                })
                .await?;
            }
        }
        Ok(outdated)
    }

    fn resealed(
        &self,
        domain: &str,
        mut record: DomainRecord,
    ) -> Result<DomainRecord, AccountError> {
        let certificates = record
            .uploaded
            .iter_mut()
            .chain(record.issued.iter_mut().map(|(sealed, _)| sealed));
        let secrets = record
            .secrets
            .iter_mut()
            .map(|(purpose, sealed)| (purpose.as_str(), sealed));
        for (purpose, sealed) in secrets.chain(certificates.map(|sealed| (CERTIFICATE, sealed))) {
            let old = STANDARD.decode(&*sealed).unwrap_or_default();
            if let Some(new) = self.key.reseal(&format!("{domain} {purpose}"), &old)? {
                *sealed = STANDARD.encode(new);
            }
        }
        Ok(record)
    }

    /// Encrypts a secret for one domain and one purpose.
    ///
    /// # Errors
    /// The server secret is not loaded, or OpenSSL has failed.
    pub fn seal(&self, domain: &str, purpose: &str, clear: &[u8]) -> Result<String, StoreError> {
        Ok(STANDARD.encode(self.key.encrypt(&format!("{domain} {purpose}"), clear)?))
    }

    pub(super) fn unseal(
        &self,
        domain: &str,
        purpose: &str,
        sealed: &str,
    ) -> Result<Vec<u8>, LoadError> {
        let clear = STANDARD
            .decode(sealed)
            .ok()
            .and_then(|it| self.key.decrypt(&format!("{domain} {purpose}"), &it));
        clear.ok_or_else(|| LoadError::Sealed(purpose.to_owned()))
    }

    /// The table `accounts` or `push` of a record, with its decrypted secrets.
    fn unsealed(
        &self,
        name: &str,
        record: &DomainRecord,
        section: &str,
    ) -> Result<Option<Value>, LoadError> {
        let Some(mut table) = record.settings.get(section).cloned() else {
            return Ok(None);
        };
        for (purpose, sealed) in &record.secrets {
            let (source, key) = purpose.split_once('.').unwrap_or_default();
            let Some(settings) = table.get_mut(source).and_then(Value::as_object_mut) else {
                continue;
            };
            settings.insert(
                format!("{key}{FILE_SUFFIX}"),
                self.unseal(name, purpose, sealed)?.into(),
            );
        }
        Ok(Some(table))
    }

    /// The checked sources of a record.
    pub(super) fn sources(
        &self,
        name: &str,
        record: &DomainRecord,
    ) -> Result<AccountSources, LoadError> {
        self.unsealed(name, record, "accounts")?
            .map_or(Ok(AccountSources::default()), sources_from_json)
            .map_err(LoadError::Invalid)
    }

    /// The checked push services of a record.
    ///
    /// # Errors
    /// A secret cannot be unsealed, or a setting is invalid.
    pub fn push_providers(
        &self,
        name: &str,
        record: &DomainRecord,
    ) -> Result<Vec<Arc<Provider>>, LoadError> {
        self.unsealed(name, record, "push")?
            .map_or(Ok(vec![]), push_from_json)
            .map_err(LoadError::Invalid)
    }

    /// Checks the sources of a record that is not stored yet.
    ///
    /// # Errors
    /// The reason why a node could not use them.
    pub fn check_sources(&self, name: &str, record: &DomainRecord) -> Result<(), LoadError> {
        let sources = self.sources(name, record)?;
        muster_identity::sources(name, &sources, &self.config.options.federation)?;
        Ok(())
    }
}
