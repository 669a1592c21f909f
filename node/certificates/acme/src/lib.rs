//! Certificates from a certificate authority (ACME, RFC 8555).
//!
//! Each node copies the certificates from the store. One node orders and renews them: the owner of
//! the name `acme` on the ring. After its death the next owner continues. The challenges are in the
//! store, so any node can answer them.

mod advice;
pub mod challenges;
mod http_client;
mod order;
mod renewal;
pub mod routes;
mod store;
mod stored;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use muster_actors::System;
use muster_actors::tasks::{Next, report_progress};
use muster_certificates::{Certificate, Certificates, DomainCertificate, Names};
use muster_cluster::Member;
use muster_config::{Acme, Config, is_public_name};
use muster_proto::store::StoreError;
use muster_tenant_state::domains::StoredDomains;

use store::{CERTIFICATE, NODE, NodeNames, Store, to_json};
pub use store::{CERTIFICATES, is_of_processes, key_authorization, request_renewal, reseal};

/// The path below which an authority requests the answers to its challenges.
pub const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";
/// A token that every node answers with [`PROBE_ANSWER`]. It shows that port 80 of a
/// name leads to Muster.
pub const PROBE_TOKEN: &str = "muster-doctor";
/// The answer to [`PROBE_TOKEN`].
pub const PROBE_ANSWER: &str = "Muster answers challenges here.\n";
/// The interval at which the store is read.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The same while a domain has no certificate.
const FIRST_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The task of a node that copies and renews certificates.
struct Renewer {
    system: System,
    /// The id of this node.
    node: String,
    settings: Acme,
    store: Store,
    stored: Arc<StoredDomains>,
}

/// The state of that task for one domain.
#[derive(Default)]
struct DomainState {
    /// The encrypted record that was read last, and the time of its order. `None`: it
    /// cannot be decrypted.
    last_record: Option<(Vec<u8>, Option<u64>)>,
    /// The time of the last DNS lookup of refused names, in seconds since 1970.
    dns_checked: u64,
    advice: advice::Advice,
}

/// Keeps the certificates of this node up to date as long as it runs.
pub fn start(
    system: &System,
    config: &Config,
    certificates: Arc<Certificates>,
    stored: Arc<StoredDomains>,
) {
    if config.acme.enabled {
        let store = Store::new(system);
        let node = config.node.id.clone();
        let settings = config.acme.clone();
        Renewer {
            system: system.clone(),
            node,
            settings,
            store,
            stored,
        }
        .start(certificates);
    }
}

impl Renewer {
    fn start(self, certificates: Arc<Certificates>) {
        let mut states = BTreeMap::<String, DomainState>::new();
        let mut round = stored::Round::default();
        self.system
            .tasks()
            .clone()
            .every("acme", POLL_INTERVAL, async move || {
                let mut domains = certificates.domains.iter().filter(|domain| domain.is_acme);
                let mut failure = None;
                for domain in domains.clone() {
                    let state = states.entry(domain.name.clone()).or_default();
                    let error = match self.update(domain, state).await {
                        Err(error) => Some(error.to_string()),
                        Ok(()) if matches!(state.last_record, Some((_, None))) => {
                            Some("its record in the store cannot be decrypted".to_owned())
                        }
                        Ok(()) => None,
                    };
                    failure = failure.or(error
                        .as_ref()
                        .map(|error| format!("{}: {error}", domain.name)));
                    domain.sync_error.store(error.map(Arc::new));
                    report_progress();
                }
                self.update_stored(&certificates, &mut round).await?;
                let is_complete = domains.all(|domain| domain.issued().is_some());
                let pause = if is_complete {
                    POLL_INTERVAL
                } else {
                    FIRST_POLL_INTERVAL
                };
                Ok(failure.map_or(Next::After(pause), |failure| Next::Retry(pause, failure)))
            });
    }

    /// Reads the records of a domain, and renews its certificate if that is the task of this node.
    async fn update(
        &self,
        domain: &DomainCertificate,
        state: &mut DomainState,
    ) -> Result<(), StoreError> {
        let mut records = self.store.read(&domain.name).await?;
        let stored = self.receive(domain, state, records.certificate.take());
        domain.status.store(Arc::new(records.status.clone()));

        let members = self.members();
        let Some(me) = self.own_member(&members) else {
            return Ok(());
        };
        let names = Names::clone(&domain.names.load())
            .into_iter()
            .filter(|(name, _)| is_public_name(name))
            .collect();
        let own = NodeNames {
            incarnation: me.incarnation,
            names,
        };
        if records.nodes.get(&self.node) != Some(&own) {
            self.store
                .set(&domain.name, &format!("{NODE}{}", self.node), to_json(&own))
                .await?;
            records.nodes.insert(self.node.clone(), own);
        }
        if !self.is_responsible(&records.nodes) {
            return Ok(());
        }

        // The store lacks the certificate after a failed write, a restore from a backup, or a
        // change of the secret.
        if domain
            .issued()
            .is_some_and(|own| Some(own.issued()) > stored)
        {
            self.publish(domain).await?;
            state.last_record = None;
        }
        let mut names = Names::new();
        for (node, record) in records.nodes {
            if !members.iter().any(|member| member.node.as_str() == node) {
                self.store
                    .remove(&domain.name, &format!("{NODE}{node}"))
                    .await?;
                continue;
            }
            for (name, is_required) in record.names {
                *names.entry(name).or_default() |= is_required;
            }
        }
        if renewal::is_ordering_elsewhere(&records.status, &members, me) {
            return Ok(());
        }
        let renewal = renewal::Renewal {
            renewer: self,
            domain,
            names,
            status: records.status,
            advised: None,
        };
        renewal
            .run(records.request, me.incarnation, state, true)
            .await
    }

    /// Uses the stored certificate unless this node has a newer one. Returns the time of its order,
    /// if it is readable.
    fn receive(
        &self,
        domain: &DomainCertificate,
        state: &mut DomainState,
        record: Option<Vec<u8>>,
    ) -> Option<u64> {
        if state.last_record.as_ref().map(|(last, _)| last) != record.as_ref() {
            state.last_record = record.map(|record| {
                let clear = self.store.key.decrypt(&domain.name, &record);
                let certificate = clear.and_then(|clear| Certificate::from_record(&clear));
                let issued = certificate.as_ref().map(Certificate::issued);
                let is_newer = |new: &Certificate| {
                    domain
                        .issued()
                        .is_none_or(|own| new.issued() >= own.issued() && new.leaf != own.leaf)
                };
                for new in certificate.into_iter().filter(is_newer) {
                    domain.install(new);
                }
                (record, issued)
            });
        }
        state.last_record.as_ref()?.1
    }

    /// Writes the certificate of this node to the store.
    async fn publish(&self, domain: &DomainCertificate) -> Result<(), StoreError> {
        if domain.is_stored() {
            return self.publish_stored(domain).await;
        }
        let Some(record) = domain
            .issued()
            .and_then(|certificate| certificate.to_record())
        else {
            return Ok(());
        };
        self.store
            .set(
                &domain.name,
                CERTIFICATE,
                self.store.key.encrypt(&domain.name, &record)?,
            )
            .await
    }

    fn members(&self) -> Vec<Member> {
        let all = self.system.members().into_iter();
        all.map(|seen| seen.member).collect()
    }

    /// `None`: the view does not list this node.
    fn own_member<'a>(&self, members: &'a [Member]) -> Option<&'a Member> {
        members
            .iter()
            .find(|member| member.node.as_str() == self.node)
    }

    /// Whether this node orders the certificates. `nodes` are those that use ACME for the domain.
    fn is_responsible(&self, nodes: &BTreeMap<String, NodeNames>) -> bool {
        self.system.owns_name_among("acme", |member| {
            nodes
                .values()
                .any(|record| record.incarnation == member.incarnation)
        })
    }
}

/// Converts any error into one of the ACME library.
fn other(error: impl std::fmt::Display) -> instant_acme::Error {
    instant_acme::Error::Other(error.to_string().into())
}
