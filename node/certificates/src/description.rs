//! The certificate of a domain as the API shows it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Certificates, Source};

/// The certificate that this node presents for a domain.
#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct DomainCertificate {
    pub domain: String,
    /// The file, or the certificate authority.
    pub source: String,
    pub names: Vec<String>,
    /// The expiry, in seconds since 1970; null for a temporary certificate.
    pub expires: Option<u64>,
    /// Whether the last ACME attempt has failed for a required name.
    pub failing: bool,
    /// Why the last attempt has failed as a whole.
    pub error: Option<String>,
    /// The names that the certificate authority has refused, with its reasons.
    #[schema(value_type = Object)]
    pub refused: BTreeMap<String, String>,
    /// The next attempt after a failure, in seconds since 1970.
    pub next_attempt: Option<u64>,
    /// The last request to renew whose attempt has ended.
    pub handled_request: u64,
}

impl DomainCertificate {
    /// The certificate of a domain. `None`: the domain does not exist, or the node
    /// has no certificate.
    pub fn of_domain(all: &Certificates, name: &str) -> Option<Self> {
        let (name, stored) = (jid::dns_name(name), all.stored_at(&jid::dns_name(name)));
        let domain = stored
            .as_deref()
            .or_else(|| all.domains.iter().find(|domain| domain.name == name))?;
        let certificate = all.select(Some(&name))?;
        let status = domain.status.load();
        // The certificate of another domain is of no use, and its names are not for this
        // domain's administrators.
        let is_foreign = domain.is_stored() && !certificate.covers(&name);
        (!is_foreign).then(|| Self {
            domain: domain.name.clone(),
            source: certificate.origin(),
            names: certificate.names.clone(),
            expires: (certificate.source != Source::Temporary).then_some(certificate.not_after),
            failing: status.is_failing(),
            error: status.error.clone(),
            refused: status.refused.clone(),
            next_attempt: (status.failures > 0).then_some(status.next_attempt),
            handled_request: status.handled_request,
        })
    }
}
