//! The names that the operator has chosen, and the checks of their domains.

use std::collections::{BTreeMap, BTreeSet};

use jid::BareJid;
use muster_actors::storage::Storage;
use muster_config::Config;
use muster_proto::domains::{DOMAINS, DomainState};
use muster_proto::options::{Domain, HostKind};
use muster_proto::store::{CLUSTER, Codec};
use muster_tenant_state::domains::DomainRecord;
use muster_tenant_state::settings::Editor;

use super::saved::SavedHolders;
use crate::backup::{BackupError, refused};

/// A selection whose domains have passed the checks.
pub(super) struct Scope {
    /// The addresses that the operator has named.
    pub(super) named: BTreeSet<String>,
    /// The chosen domains, each with its saved record if the cluster lacks the domain.
    pub(super) domains: BTreeMap<String, Option<DomainRecord>>,
    /// These domains and their services.
    hosts: BTreeSet<String>,
}

impl Scope {
    /// Checks the domains of a selection, and adds the removed ones to `config.options.domains`.
    pub(super) async fn of(
        names: &BTreeSet<BareJid>,
        saved: &SavedHolders,
        config: &Config,
        storage: &dyn Storage,
    ) -> Result<Self, BackupError> {
        let mut scope = Self {
            named: BTreeSet::new(),
            domains: BTreeMap::new(),
            hosts: BTreeSet::new(),
        };

        for name in names
            .iter()
            .filter(|name| name.node().is_none())
            .map(|name| name.as_str())
        {
            let present = config
                .options
                .domain(name)
                .map(|domain| Domain::clone(&domain));
            let (domain, record) = match present {
                Some(domain) => {
                    check_holder(&domain, saved, storage).await?;
                    (domain, None)
                }
                None => {
                    let (domain, record) = removed_domain(name, saved, config, storage).await?;
                    config
                        .options
                        .domains
                        .apply([(name.to_owned(), Some(domain.clone()))]);
                    (domain, Some(record))
                }
            };
            scope
                .hosts
                .extend(domain.hosts().map(|(host, _)| host.to_owned()));
            scope.domains.insert(name.to_owned(), record);
        }

        for address in names.iter().filter(|name| name.node().is_some()) {
            let host = address.domain().as_str();
            let found = config.options.domains.find(host);
            let found = found.filter(|(_, kind)| matches!(kind, HostKind::Users | HostKind::Rooms));
            let Some(domain) = found.map(|(domain, _)| Domain::clone(&domain)) else {
                return Err(refused(format!(
                    "this server has no accounts or rooms at {host}. If the domain was removed, restore the whole domain"
                )));
            };
            if !scope.has_domain(&domain.name) {
                check_holder(&domain, saved, storage).await?;
            }
            scope.named.insert(address.to_string());
        }
        Ok(scope)
    }

    /// Whether this whole domain is chosen.
    pub(super) fn has_domain(&self, name: &str) -> bool {
        self.domains.contains_key(name)
    }

    /// Whether this account, room or publish-subscribe node is chosen.
    pub(super) fn has_address(&self, address: &str) -> bool {
        self.named.contains(address)
            || address
                .split_once('@')
                .is_some_and(|(_, host)| self.hosts.contains(host))
    }
}

fn not_saved(name: &str) -> BackupError {
    refused(format!(
        "the backup has no domain {name}. Use another backup"
    ))
}

/// Checks that a domain of the cluster is the one in the backup. The operator alone writes the
/// configuration file.
async fn check_holder(
    domain: &Domain,
    saved: &SavedHolders,
    storage: &dyn Storage,
) -> Result<(), BackupError> {
    let name = &domain.name;
    let created = *saved.domains.get(name).ok_or_else(|| not_saved(name))?;
    if domain.state == DomainState::Removing {
        return Err(refused(format!(
            "{name} is being removed. Run the command again when its data is erased"
        )));
    }

    let present = DOMAINS
        .with(Codec::<DomainRecord>::JSON)
        .get(CLUSTER, name)
        .read(storage)
        .await?;
    if !domain.is_stored || present.map(|record| record.created) == created {
        Ok(())
    } else {
        Err(refused(format!(
            "{name} has a new holder: it was added after the backup. To restore the earlier domain, remove this one first"
        )))
    }
}

/// The options and the record of a saved domain that the cluster lacks, if the cluster can add it.
async fn removed_domain(
    name: &str,
    saved: &SavedHolders,
    config: &Config,
    storage: &dyn Storage,
) -> Result<(Domain, DomainRecord), BackupError> {
    let record = match (
        saved.domains.get(name).ok_or_else(|| not_saved(name))?,
        saved.records.get(name),
    ) {
        (None, _) => {
            return Err(refused(format!(
                "{name} was a [[domain]] of the configuration file. Add it there first"
            )));
        }
        (Some(_), Some(record)) if record.state != DomainState::Removing => record,
        (Some(_), _) => {
            return Err(refused(format!(
                "in the backup, {name} is damaged or is being removed. Use an earlier backup"
            )));
        }
    };
    // As for `muster domain add`: the token can belong to a tenant who had the name in between.
    let tokens = Editor::new(config, storage).tokens_of_domain(name).await?;
    muster_tenants::domains::check_no_tokens(name, &tokens).map_err(refused)?;
    muster_tenants::domains::check_count(&config.options).map_err(refused)?;

    let unusable = |why: String| refused(format!("{name} cannot be added again: {why}"));
    let domain = config
        .stored_domain(name, &record.settings)
        .map_err(unusable)?;
    config.check_names(&domain).map_err(unusable)?;
    Ok((
        Domain {
            state: record.state,
            ..domain
        },
        record.clone(),
    ))
}
