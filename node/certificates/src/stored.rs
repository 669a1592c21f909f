//! The certificates of the domains that were added at run time. Each is presented only for the
//! names of its domain.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use arc_swap::{ArcSwap, ArcSwapOption};
use muster_config::{Config, is_public_name};
use muster_proto::options::Domain;

use super::{Certificate, Certificates, DomainCertificate, names};

/// The entries by each of their names.
pub(super) type ByName = HashMap<String, Arc<DomainCertificate>>;

impl Certificates {
    /// The entry of the stored domain that has this name in ASCII, or a service or web
    /// host of this name.
    pub fn stored_at(&self, name: &str) -> Option<Arc<DomainCertificate>> {
        self.stored.read().get(name).cloned()
    }

    /// The entries of all stored domains, sorted by name.
    pub fn stored(&self) -> Vec<Arc<DomainCertificate>> {
        let own = |(name, entry): (&String, &Arc<DomainCertificate>)| {
            (*name == entry.name).then(|| entry.clone())
        };
        let mut entries: Vec<_> = self.stored.read().iter().filter_map(own).collect();
        entries.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        entries
    }

    /// The entry of a stored domain. It is new, without a certificate, unless its names and its
    /// source are unchanged.
    pub fn set_stored(
        &self,
        config: &Config,
        domain: &Domain,
        is_uploaded: bool,
    ) -> Arc<DomainCertificate> {
        let name = jid::dns_name(&domain.name).into_owned();
        let names = names::of_domain(config, domain);
        let mut required = names.iter().filter(|(_, is_required)| **is_required);
        let is_covered = self
            .default
            .load()
            .as_ref()
            .is_some_and(|it| required.all(|(name, _)| it.covers(name)));
        let is_acme = config.acme.enabled && !is_uploaded && !is_covered && is_public_name(&name);
        let old = self.stored_at(&name).filter(|old| old.name == name);
        if let Some(old) = old
            .as_ref()
            .filter(|old| **old.names.load() == names && old.is_acme == is_acme)
        {
            return old.clone();
        }
        let entry = Arc::new(DomainCertificate {
            name,
            names: ArcSwap::from_pointee(names),
            is_acme,
            files: None,
            local_copy: None,
            current: ArcSwapOption::empty(),
            temporary: OnceLock::new(),
            status: ArcSwap::default(),
            sync_error: ArcSwapOption::empty(),
        });
        let mut by_name = self.stored.write();
        for old in old.iter() {
            for name in old.names.load().keys() {
                drop(by_name.remove(name));
            }
        }
        by_name.extend(
            entry
                .names
                .load()
                .keys()
                .map(|name| (name.clone(), entry.clone())),
        );
        entry
    }

    /// Forgets a stored domain.
    pub fn remove_stored(&self, domain: &str) {
        let name = jid::dns_name(domain);
        let Some(old) = self.stored_at(&name).filter(|old| old.name == name) else {
            return;
        };
        let mut by_name = self.stored.write();
        for name in old.names.load().keys() {
            drop(by_name.remove(name));
        }
    }
}

impl DomainCertificate {
    /// Whether the domain was added at run time.
    pub fn is_stored(&self) -> bool {
        self.local_copy.is_none()
    }

    /// Uses the certificate of the domain's record.
    pub fn replace(&self, certificate: Option<Certificate>) {
        self.current.store(certificate.map(Arc::new));
    }
}
