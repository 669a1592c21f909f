//! The certificates of the domains, and their renewal.

use std::collections::BTreeMap;

use actix_web::http::StatusCode;
use actix_web::web::{Data, Json};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::error::ApiError;
use super::{ApiResult, WithStatus, system};
use crate::http::state::Shared;
use crate::runtime::acme::{self, RenewalRequest};
use crate::runtime::certificates::Source;

#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct CertificateList {
    pub(crate) certificates: Vec<DomainCertificate>,
}

/// The certificate that this node presents for a domain.
#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct DomainCertificate {
    pub(crate) domain: String,
    /// The file, or the certificate authority.
    pub(crate) source: String,
    pub(crate) names: Vec<String>,
    /// The expiry, in seconds since 1970; null for a temporary certificate.
    pub(crate) expires: Option<u64>,
    /// Whether the last ACME attempt has failed for a required name.
    pub(crate) failing: bool,
    /// Why the last attempt has failed as a whole.
    pub(crate) error: Option<String>,
    /// The names that the certificate authority has refused, with its reasons.
    #[schema(value_type = Object)]
    pub(crate) refused: BTreeMap<String, String>,
    /// The next attempt after a failure, in seconds since 1970.
    pub(crate) next_attempt: Option<u64>,
    /// The last request to renew whose attempt has ended.
    pub(crate) handled_request: u64,
}

#[derive(Default, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Renewal {
    /// Default: all domains that use ACME.
    domain: Option<String>,
    /// Whether a certificate that is complete and not due is replaced, too.
    force: bool,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct AcceptedRenewal {
    /// It becomes the `handled_request` of each domain.
    pub(crate) request: u64,
    pub(crate) domains: Vec<String>,
}

pub(super) async fn list(shared: Data<Shared>) -> ApiResult<CertificateList> {
    let certificates = shared.certificates.in_use().into_iter().map(|(domain, certificate)| {
        let status = domain.status.load();
        DomainCertificate {
            domain: domain.name.clone(),
            source: certificate.origin(),
            names: certificate.names.clone(),
            expires: (certificate.source != Source::Temporary).then_some(certificate.not_after),
            failing: status.is_failing(),
            error: status.error.clone(),
            refused: status.refused.clone(),
            next_attempt: (status.failures > 0).then_some(status.next_attempt),
            handled_request: status.handled_request,
        }
    });
    Ok(Json(CertificateList { certificates: certificates.collect() }))
}

pub(super) async fn renew(
    shared: Data<Shared>,
    renewal: Json<Renewal>,
) -> Result<WithStatus<AcceptedRenewal, 202>, ApiError> {
    let wanted = renewal.domain.as_deref().map(jid::dns_name);
    let domains = shared.certificates.domains.iter().filter(|domain| domain.is_acme);
    let domains = domains.filter(|domain| wanted.as_ref().is_none_or(|wanted| *wanted == domain.name));
    let domains: Vec<_> = domains.map(|domain| domain.name.clone()).collect();
    if domains.is_empty() {
        let why = "no such domain gets its certificate by ACME; see [acme] in the configuration";
        return Err(ApiError::new(StatusCode::CONFLICT, why));
    }
    let request = RenewalRequest { id: u64::from(rand::random::<u32>()) + 1, force: renewal.force };
    for domain in &domains {
        acme::request_renewal(&*system(&shared)?.storage(), domain, request).await?;
    }
    Ok(WithStatus(AcceptedRenewal { request: request.id, domains }))
}
