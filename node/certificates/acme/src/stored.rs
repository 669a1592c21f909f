//! ACME for the domains that were added at run time. Their records hold the certificates, so no
//! node polls for them.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use muster_certificates::{Certificates, DomainCertificate};
use muster_cluster::Incarnation;
use muster_config::is_public_name;
use muster_proto::accounts::AccountError;
use muster_proto::domains::DomainState as Stage;
use muster_proto::store::StoreError;
use muster_tenant_state::domains::{CERTIFICATE, DomainRecord};

use super::renewal::{Renewal, is_ordering_elsewhere};
use super::store::{NODE, NodeNames, to_json};
use super::{DomainState, Renewer};

/// The owner of the records of the nodes that use ACME.
const NODES: &str = "acme-nodes";
/// After this time, a round gives way to the domains of the configuration file.
const ROUND_TIME_MAX: Duration = Duration::from_secs(10);
/// After this time, a round asks for no more advice. So new domains do not wait while a node asks
/// about thousands of certificates.
const ADVICE_TIME_MAX: Duration = Duration::from_secs(1);

/// The progress of this node through the stored domains.
#[derive(Default)]
pub(super) struct Round {
    /// The incarnation that has announced itself in [`NODES`].
    announced: Incarnation,
    /// The next round begins after this name.
    after: String,
    states: HashMap<String, DomainState>,
}

/// The name of a domain in addresses. `name` is in ASCII.
fn address(name: &str) -> String {
    jid::BareJid::new(name).map_or_else(|_| name.to_owned(), |jid| jid.to_string())
}

impl Renewer {
    /// Orders the certificates that are missing or due, if that is the task of this node.
    pub(super) async fn update_stored(
        &self,
        certificates: &Certificates,
        round: &mut Round,
    ) -> Result<(), StoreError> {
        // The other sites copy these certificates with the records of the domains.
        if !self.system.options().sites.is_primary() {
            return Ok(());
        }
        let members = self.members();
        let Some(me) = self.own_member(&members) else {
            return Ok(());
        };
        if round.announced != me.incarnation {
            let own = NodeNames {
                incarnation: me.incarnation,
                names: Default::default(),
            };
            self.store
                .set(NODES, &format!("{NODE}{}", self.node), to_json(&own))
                .await?;
            round.announced = own.incarnation;
        }
        let mut domains = certificates.stored();
        domains.retain(|domain| domain.is_acme);
        round
            .states
            .retain(|name, _| certificates.stored_at(name).is_some());
        if domains.is_empty() || !self.is_responsible(&self.store.read(NODES).await?.nodes) {
            return Ok(());
        }
        let start = Instant::now();
        let after = std::mem::take(&mut round.after);
        for domain in domains.iter().filter(|domain| domain.name > after) {
            let Some(record) = self.stored.record(&address(&domain.name)) else {
                continue;
            };
            if record.state != Stage::Active || is_ordering_elsewhere(&record.renewal, &members, me)
            {
                continue;
            }
            // The store lacks the certificate after a failed write.
            if domain.issued().map(|own| own.issued()) > record.issued.as_ref().map(|(_, at)| *at) {
                self.publish_stored(domain).await?;
            }
            let names = super::Names::clone(&domain.names.load())
                .into_iter()
                .filter(|(name, _)| is_public_name(name))
                .collect();
            let renewal = Renewal {
                renewer: self,
                domain,
                names,
                status: record.renewal.clone(),
                advised: None,
            };
            let state = round.states.entry(domain.name.clone()).or_default();
            let has_time = start.elapsed() < ADVICE_TIME_MAX;
            renewal
                .run(record.request, me.incarnation, state, has_time)
                .await?;
            if start.elapsed() > ROUND_TIME_MAX {
                round.after.clone_from(&domain.name);
                break;
            }
        }
        Ok(())
    }

    /// Writes the certificate of this node to the record of the domain.
    pub(super) async fn publish_stored(
        &self,
        domain: &DomainCertificate,
    ) -> Result<(), StoreError> {
        let Some((clear, at)) = domain
            .issued()
            .and_then(|own| Some((own.to_record()?, own.issued())))
        else {
            return Ok(());
        };
        let sealed = self
            .stored
            .seal(&address(&domain.name), CERTIFICATE, &clear)?;
        self.edit_record(domain, |record| {
            if record
                .issued
                .as_ref()
                .is_none_or(|(_, before)| *before < at)
            {
                record.issued = Some((sealed, at));
            }
        })
        .await
    }

    /// Changes the record of a domain, if the domain still exists.
    pub(super) async fn edit_record(
        &self,
        domain: &DomainCertificate,
        edit: impl FnOnce(&mut DomainRecord),
    ) -> Result<(), StoreError> {
        let edit = |mut record: Option<DomainRecord>| {
            record.as_mut().map(edit);
            Ok::<_, AccountError>(record)
        };
        let changed = self
            .stored
            .change(&self.system, &address(&domain.name), None, edit)
            .await;
        changed.map_err(|error| StoreError::Unavailable(error.to_string()))
    }
}
