//! The secrets of stored domains: passwords of their sources of accounts, keys of push services, and certificates.
//!
//! Sources read their secrets from files. So each node writes them to `domains/NAME/` in its data directory.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use muster_actors::System;
use muster_actors::storage::Storage;
use muster_proto::accounts::AccountError;
use muster_proto::push::Provider;
use muster_proto::store::StoreError;
use muster_sites::HasSite;
use serde_json::Value;

use super::{DomainRecord, StoredDomains};
use crate::certificates::Certificates;
use crate::data_dir::write_private;
use crate::secrets::load_server_secret;
use muster_config::{AccountSources, Config, FILE_SUFFIX, push_from_json, sources_from_json};

/// The purpose of an uploaded certificate, and of one from ACME.
pub const CERTIFICATE: &str = "certificate";

/// The sources of accounts of a stored domain, for a command that runs beside a node or without one.
///
/// # Errors
/// The store failed, or the secrets of the domain cannot be used.
pub async fn read_sources(
    config: &Config,
    storage: &dyn Storage,
    name: &str,
) -> Result<AccountSources, String> {
    let records = super::record::read_records(storage, [name.to_owned()].into()).await;
    let record = records.map_err(|error| error.to_string())?.into_values().flatten().next();
    if record.as_ref().is_some_and(|record| !record.secrets.is_empty()) {
        load_server_secret(config).map_err(|error| error.to_string())?;
    }
    let domains = StoredDomains::new(config, Certificates::load(config).map_err(|error| error.to_string())?);
    domains.sources_in(name, &record.unwrap_or_default(), &domains.directory(name))
}

impl StoredDomains {
    /// The domains that have sealed secrets, with their records.
    pub fn with_secrets(&self) -> BTreeMap<String, Arc<DomainRecord>> {
        let has_secrets =
            |it: &DomainRecord| !it.secrets.is_empty() || it.uploaded.is_some() || it.issued.is_some();
        self.known().records.clone().into_iter().filter(|(_, record)| has_secrets(record)).collect()
    }

    /// Reseals all domains, and returns the number of outdated ones. Other sites copy the records of the primary site.
    pub async fn reseal(&self, system: &System) -> Result<usize, AccountError> {
        let (is_primary, mut outdated) = (system.options().sites.is_primary(), 0);
        match is_primary {
            // The lock waits for a change that still has the old key.
            true => self.change(system, "", Ok::<_, AccountError>).await?,
            false => {
                system.site().copy.copy_shared().await;
                self.refresh().await?;
            }
        }
        for (name, record) in self.with_secrets() {
            let is_outdated = self.resealed(&name, (*record).clone())? != *record;
            outdated += usize::from(is_outdated);
            if is_outdated && is_primary {
                self.change(system, &name, |record| record.map(|it| self.resealed(&name, it)).transpose())
                    .await?;
            }
        }
        Ok(outdated)
    }

    fn resealed(&self, domain: &str, mut record: DomainRecord) -> Result<DomainRecord, AccountError> {
        let certificates =
            record.uploaded.iter_mut().chain(record.issued.iter_mut().map(|(sealed, _)| sealed));
        let secrets = record.secrets.iter_mut().map(|(purpose, sealed)| (purpose.as_str(), sealed));
        for (purpose, sealed) in secrets.chain(certificates.map(|sealed| (CERTIFICATE, sealed))) {
            let old = STANDARD.decode(&*sealed).unwrap_or_default();
            if let Some(new) = self.key.reseal(&format!("{domain} {purpose}"), &old)? {
                *sealed = STANDARD.encode(new);
            }
        }
        Ok(record)
    }

    /// Encrypts a secret for one domain and one purpose.
    pub fn seal(&self, domain: &str, purpose: &str, clear: &[u8]) -> Result<String, StoreError> {
        Ok(STANDARD.encode(self.key.encrypt(&format!("{domain} {purpose}"), clear)?))
    }

    pub(super) fn unseal(&self, domain: &str, purpose: &str, sealed: &str) -> Result<Vec<u8>, String> {
        let clear =
            STANDARD.decode(sealed).ok().and_then(|it| self.key.decrypt(&format!("{domain} {purpose}"), &it));
        clear.ok_or_else(|| format!("its {purpose} cannot be decrypted with the secret of this server"))
    }

    /// The directory with the secrets of a domain on this node.
    pub(super) fn directory(&self, name: &str) -> PathBuf {
        self.config.node.data.join("domains").join(&*jid::dns_name(name))
    }

    /// The checked sources of a record. Their secrets are written to this directory.
    pub(super) fn sources_in(
        &self,
        name: &str,
        record: &DomainRecord,
        directory: &Path,
    ) -> Result<AccountSources, String> {
        let Some(mut table) = record.settings.get("accounts").cloned() else {
            return Ok(AccountSources::default());
        };
        for (purpose, sealed) in &record.secrets {
            let (source, key) = purpose.split_once('.').unwrap_or_default();
            let Some(settings) = table.get_mut(source).and_then(Value::as_object_mut) else { continue };
            let (file, clear) =
                (directory.join(format!("{source}-{key}")), self.unseal(name, purpose, sealed)?);
            if std::fs::read(&file).ok().as_ref() != Some(&clear) {
                let written = std::fs::create_dir_all(directory).and_then(|()| write_private(&file, &clear));
                written.map_err(|error| format!("{} cannot be written: {error}", file.display()))?;
            }
            settings.insert(format!("{key}{FILE_SUFFIX}"), file.to_string_lossy().into());
        }
        sources_from_json(table)
    }

    /// The checked push services of a record.
    pub fn push_providers(&self, name: &str, record: &DomainRecord) -> Result<Vec<Arc<Provider>>, String> {
        let secret = |purpose: &str| self.unseal(name, purpose, record.secrets.get(purpose)?).ok();
        record.settings.get("push").map_or(Ok(vec![]), |table| push_from_json(table.clone(), &secret))
    }

    /// Checks the sources of a record that is not stored yet. The caller is the only one that changes domains.
    ///
    /// # Errors
    /// The reason why a node could not use them.
    pub fn check_sources(&self, name: &str, record: &DomainRecord) -> Result<(), String> {
        // No domain has this name, because it has no dot.
        let directory = self.directory("checked");
        let checked = self.sources_in(name, record, &directory).and_then(|settings| {
            crate::accounts::sources(name, &settings, &self.config.options.federation)
                .map(drop)
                .map_err(|error| error.to_string())
        });
        let _ = std::fs::remove_dir_all(directory);
        checked
    }
}
